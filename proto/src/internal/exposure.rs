//! What an item shard reports about the showings of its items, for `docent data-quality` and the metrics.

use docent_types::ItemId;
use docent_types::burst::SuspectedBurst;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most bursts that a summary names.
pub const MAX_REPORTED_BURSTS: usize = 10;

/// The exposure of the items of one or more shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ExposureSummary {
    /// True if the whole catalog has enough showings and clicks for lists to learn from them.
    pub is_exposure_known: bool,
    /// The days on which an item of any shard was shown, by their numbers since 1970 (UTC).
    pub days: BTreeMap<i32, DaySummary>,
    pub bursts: Vec<SuspectedBurst>,
    /// By model version. They cover the whole catalog, so all shards report the same.
    pub versions: BTreeMap<u64, VersionSummary>,
}

/// How often the stored lists of a model version have led to the goal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VersionSummary {
    pub within_visit: ListOutcomes,
    /// Only of the lists that have had a whole day.
    pub within_day: ListOutcomes,
}

/// A number of lists, and how many of them have led to the goal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ListOutcomes {
    pub lists: u64,
    pub successes: u64,
}

/// The sums of one day.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DaySummary {
    /// The number of items for each positive number of showings. With n showings it has fewer than `sqrt(2 n)` entries.
    pub items_by_showings: BTreeMap<u64, u64>,
    pub clicks: u64,
    pub new_item_showings: u64,
    /// The number of items that could have been shown. Each of a product's n variants counts `1 / n`.
    pub catalog_items: f64,
    /// The showings at the first position to established users.
    pub first_places: u64,
    /// The most of those that one item has had, and that item.
    pub most_often_first: Option<(u64, ItemId)>,
}

impl ExposureSummary {
    /// Adds the summary of another shard, and keeps the largest bursts.
    pub fn merge(&mut self, other: ExposureSummary) {
        self.is_exposure_known |= other.is_exposure_known;
        for (day, other_sums) in other.days {
            let sums = self.days.entry(day).or_default();
            for (showings, items) in other_sums.items_by_showings {
                *sums.items_by_showings.entry(showings).or_default() += items;
            }
            sums.clicks += other_sums.clicks;
            sums.new_item_showings += other_sums.new_item_showings;
            sums.catalog_items += other_sums.catalog_items;
            sums.first_places += other_sums.first_places;
            sums.most_often_first = sums.most_often_first.take().max(other_sums.most_often_first);
        }
        self.versions.extend(other.versions);
        self.bursts.extend(other.bursts);
        self.bursts.sort_by_key(|burst| std::cmp::Reverse(burst.newcomers));
        self.bursts.truncate(MAX_REPORTED_BURSTS);
    }
}

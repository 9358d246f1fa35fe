//! Counts of showings and clicks, and what one user contributes to them.
//!
//! Like the counts of likes they are signed integers, so the same types describe a change, and a sum depends neither on
//! the order nor on the sharding. They decay by whole days, so they must be counted anew when the UTC day changes.

use super::conversions::{GoalEvent, UserConversions};
use super::regression::{RegressionSums, stored_features};
use super::showings::{ExposureEvent, Showing, ShowingSource, by_stored_list, join_showings};
use super::{DAY_MS, assumed_examination, day_number, window_start_ms};
use docent_placement::hash::fingerprint;
use docent_types::click_model::{ClickFeature, ClickVector};
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::visit::VISIT_TIMEOUT_MS;
use serde::{Deserialize, Serialize};

/// The value of one showing or click of today, in the counts that are weighted.
pub const COUNT_UNIT: i64 = 4_096;
/// The first position of each bucket. Position 0 stands for an unknown one.
pub const POSITION_BUCKETS: [u32; 10] = [0, 1, 2, 3, 5, 8, 13, 21, 34, 55];

const HALF_LIFE_DAYS: f32 = 14.0;
/// One user counts for an item's rate with at most this many showings, and with one click.
const MAX_SHOWINGS_PER_ITEM: usize = 8;
/// The number of a user's newest clicked lists that count for the click model.
const MAX_FITTED_LISTS: usize = 16;
/// The weight of a user who is not established, in the sums over the whole catalog.
const NEWCOMER_WEIGHT: f32 = 0.1;
/// Bounds the logarithm of [`personal_factor`].
const MAX_LOG_PERSONAL_FACTOR: f32 = 1.5;

pub(super) fn to_count(value: f32) -> i64 {
    (value * COUNT_UNIT as f32).round() as i64
}

/// Integer sums whose default is zero.
pub trait Additive: Default + PartialEq {
    /// Adds `factor` times `other`.
    fn add_times(&mut self, other: &Self, factor: i64);
}

/// Sums by key, in ascending order of key and without zeros. A vector is far smaller than a tree with a few entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparseSums<K, V>(Vec<(K, V)>);

impl<K, V> Default for SparseSums<K, V> {
    fn default() -> Self {
        SparseSums(Vec::new())
    }
}

impl<K: Ord + Copy, V: Additive> SparseSums<K, V> {
    /// Returns the keys with their sums.
    pub fn entries(&self) -> &[(K, V)] {
        &self.0
    }

    /// Adds `factor` times `value` to the sum of a key.
    pub fn add_at(&mut self, key: K, value: &V, factor: i64) {
        let index = self.0.binary_search_by_key(&key, |(key, _)| *key).unwrap_or_else(|index| {
            self.0.insert(index, (key, V::default()));
            index
        });
        let (_, sum) = &mut self.0[index];
        sum.add_times(value, factor);
        if *sum == V::default() {
            self.0.remove(index);
        }
    }

    fn add_times(&mut self, other: &Self, factor: i64) {
        for (key, value) in &other.0 {
            self.add_at(*key, value, factor);
        }
    }
}

/// Weighted showings and their clicks, in units of [`COUNT_UNIT`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClickSums {
    pub shown: i64,
    pub clicks: i64,
    /// The clicks that led to the goal.
    pub conversions: i64,
    /// The sum of their [`GoalEvent::log_value`]s.
    pub log_values: i64,
}

impl ClickSums {
    fn of_showing(showing: &Showing, conversion: Option<&GoalEvent>, weight: f32, exposure: f32) -> ClickSums {
        ClickSums {
            shown: to_count(weight * exposure),
            clicks: to_count(weight * f32::from(showing.is_clicked)),
            conversions: conversion.map_or(0, |_| to_count(weight)),
            log_values: conversion.map_or(0, |goal| to_count(weight * goal.log_value)),
        }
    }
}

impl Additive for ClickSums {
    fn add_times(&mut self, other: &ClickSums, factor: i64) {
        self.conversions += factor * other.conversions;
        self.log_values += factor * other.log_values;
        self.shown += factor * other.shown;
        self.clicks += factor * other.clicks;
    }
}

/// The plain numbers of showings and clicks of one day, for reports. They include served lists without a click.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyExposure {
    pub shown: i64,
    pub clicks: i64,
    /// The showings at the first position to established users. New visitors may well all get the same list.
    pub first_places: i64,
}

impl Additive for DailyExposure {
    fn add_times(&mut self, other: &DailyExposure, factor: i64) {
        self.first_places += factor * other.first_places;
        self.shown += factor * other.shown;
        self.clicks += factor * other.clicks;
    }
}

/// The stored lists of one model version, and how many of them led to the goal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionOutcomes {
    pub lists: i64,
    pub successes_within_visit: i64,
    /// The lists from before yesterday, which have had a whole day.
    pub earlier_lists: i64,
    /// Those of the earlier lists that led to the goal within a day.
    pub successes_within_day: i64,
}

impl Additive for VersionOutcomes {
    fn add_times(&mut self, other: &VersionOutcomes, factor: i64) {
        self.lists += factor * other.lists;
        self.successes_within_visit += factor * other.successes_within_visit;
        self.earlier_lists += factor * other.earlier_lists;
        self.successes_within_day += factor * other.successes_within_day;
    }
}

/// How far a user's showings and clicks are believed. Format 34 reads the first two variants as `false` and `true`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UserTrust {
    #[default]
    Established,
    Newcomer,
    /// See [`docent_types::burst::HistoryDepth::Unnamed`].
    Unnamed,
}

/// Showings that share an average click rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExposureGroup {
    /// A hash of the scenario's name, or 0 if there is none or it is unknown.
    pub scenario: u16,
    /// True for served lists. Only those with a click count, so their rate is higher than that of impressions.
    pub is_served: bool,
    pub trust: UserTrust,
}

impl ExposureGroup {
    /// Returns true for users who are not established, which includes the unnamed ones.
    pub fn is_newcomer(self) -> bool {
        self.trust != UserTrust::Established
    }
}

/// The key by which showings are summed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExposureCell {
    pub group: ExposureGroup,
    /// An index into [`POSITION_BUCKETS`].
    pub position_bucket: u8,
    /// True for today and yesterday.
    pub is_recent: bool,
}

/// The sums that exist only for the whole catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogExposure {
    /// The number of likes that carry a recommendation id. They show that storing served lists is of use.
    pub attributed_likes: i64,
    /// Each user's first showing of each item, weighted by [`assumed_examination`].
    pub first_showings: ClickSums,
    /// The further showings of items that the user had not clicked on, weighted in the same way.
    pub repeated_showings: ClickSums,
    /// By [`day_number`].
    pub regression: SparseSums<i32, RegressionSums>,
    /// The same for the clicks that led to the goal.
    pub goal_regression: SparseSums<i32, RegressionSums>,
    /// By model version.
    pub versions: SparseSums<u64, VersionOutcomes>,
}

/// The exposure of one item or of the whole catalog, or a change of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExposureCounts {
    /// The evidence for click rates.
    pub cells: SparseSums<ExposureCell, ClickSums>,
    /// By [`day_number`].
    pub days: SparseSums<i32, DailyExposure>,
    /// `None` for an item, and if all sums are 0.
    pub catalog: Option<Box<CatalogExposure>>,
}

impl ExposureCounts {
    /// Returns true if all counts are 0.
    pub fn is_empty(&self) -> bool {
        *self == ExposureCounts::default()
    }

    /// Adds `factor` times `other`.
    pub fn add_times(&mut self, other: &ExposureCounts, factor: i64) {
        self.cells.add_times(&other.cells, factor);
        self.days.add_times(&other.days, factor);
        if let Some(other) = &other.catalog {
            let catalog = self.catalog.get_or_insert_default();
            catalog.attributed_likes += factor * other.attributed_likes;
            catalog.first_showings.add_times(&other.first_showings, factor);
            catalog.repeated_showings.add_times(&other.repeated_showings, factor);
            catalog.regression.add_times(&other.regression, factor);
            catalog.goal_regression.add_times(&other.goal_regression, factor);
            catalog.versions.add_times(&other.versions, factor);
            self.catalog.take_if(|catalog| **catalog == CatalogExposure::default());
        }
    }
}

/// One user's contribution to the counts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UserExposureCounts {
    /// In ascending order of item number.
    pub items: Vec<(u32, ExposureCounts)>,
    /// What the catalog's counts get in addition to the sum of `items`.
    pub catalog: ExposureCounts,
}

impl UserExposureCounts {
    /// Counts a user's exposure on the day `today`. `lists` must be ordered newest first; see also [`join_showings`]. The
    /// caller checks consent.
    pub fn new(
        events: &[ExposureEvent],
        goals: Vec<GoalEvent>,
        lists: &[StoredRecommendation],
        trust: UserTrust,
        today: i32,
        item_number: &mut dyn FnMut(&str) -> u32,
    ) -> UserExposureCounts {
        let since_ms = window_start_ms(today);
        let showings = join_showings(events, lists, since_ms, item_number);
        let recent_likes = events.iter().filter(|event| !event.is_impression && event.time_ms >= since_ms);
        let attributed_likes = recent_likes.filter(|like| like.recommendation != 0).count() as i64;
        let catalog = CatalogExposure { attributed_likes, ..CatalogExposure::default() };
        let conversions = UserConversions::new(events, &goals, &showings);
        let mut counter = UserCounter { conversions, lists, trust, today, catalog };

        let mut counts = UserExposureCounts::default();
        for item_showings in showings.chunk_by(|a, b| a.item == b.item) {
            counts.items.push((item_showings[0].item, counter.count_item(item_showings)));
        }
        // The regression has one sum for all users, in which the weight of unnamed ones could not be bounded.
        if trust != UserTrust::Unnamed {
            counter.count_stored_lists(&showings);
        }
        if counter.catalog != CatalogExposure::default() {
            counts.catalog.catalog = Some(Box::new(counter.catalog));
        }
        counts
    }
}

struct UserCounter<'a> {
    conversions: UserConversions,
    lists: &'a [StoredRecommendation],
    trust: UserTrust,
    today: i32,
    catalog: CatalogExposure,
}

impl UserCounter<'_> {
    fn user_weight(&self) -> f32 {
        if self.trust == UserTrust::Established { 1.0 } else { NEWCOMER_WEIGHT }
    }

    /// Returns the day of a time. A time in the future, caused by clock skew, counts as today.
    fn day(&self, time_ms: i64) -> i32 {
        day_number(time_ms).min(self.today)
    }

    /// Counts the chronological showings of one item.
    fn count_item(&mut self, showings: &[Showing]) -> ExposureCounts {
        let mut counts = ExposureCounts::default();
        for showing in showings {
            let first_places = i64::from(showing.position == 1 && self.trust == UserTrust::Established);
            let daily = DailyExposure { shown: 1, clicks: showing.is_clicked.into(), first_places };
            counts.days.add_at(self.day(showing.time_ms), &daily, 1);
        }

        let first_click = showings.iter().position(|showing| showing.is_clicked);
        let until_click = &showings[..first_click.map_or(showings.len(), |index| index + 1)];
        for (index, showing) in until_click.iter().take(MAX_SHOWINGS_PER_ITEM).enumerate() {
            let conversion = self.conversions.since_click(showing);
            let age_days = self.today - self.day(showing.time_ms);
            let decay = libm::exp2f(-(age_days as f32) / HALF_LIFE_DAYS);
            let sums = ClickSums::of_showing(
                showing,
                conversion,
                decay * self.user_weight(),
                assumed_examination(showing.position),
            );
            if index == 0 {
                self.catalog.first_showings.add_times(&sums, 1);
            } else {
                self.catalog.repeated_showings.add_times(&sums, 1);
            }

            // Benchmarks, crawlers and caches ask for lists that nobody looks at.
            if showing.source != ShowingSource::UnclickedList {
                let list = showing.stored_at.map(|(list, _)| &self.lists[list]);
                let exposure = list.and_then(|list| personal_factor(list, showing)).unwrap_or(1.0);
                let cell = self.cell(showing, list, age_days);
                counts.cells.add_at(cell, &ClickSums::of_showing(showing, conversion, decay, exposure), 1);
            }
        }
        counts
    }

    fn cell(&self, showing: &Showing, list: Option<&StoredRecommendation>, age_days: i32) -> ExposureCell {
        let scenario = list.and_then(|list| list.scenario.as_deref());
        ExposureCell {
            group: ExposureGroup {
                scenario: scenario.map_or(0, |name| fingerprint(name) as u16),
                is_served: showing.source != ShowingSource::Impression,
                trust: self.trust,
            },
            position_bucket: POSITION_BUCKETS.partition_point(|first| *first <= showing.position) as u8 - 1,
            is_recent: age_days <= 1,
        }
    }

    fn count_stored_lists(&mut self, showings: &[Showing]) {
        let mut groups = by_stored_list(showings);
        for (index, group) in groups.iter().take(MAX_FITTED_LISTS) {
            self.count_outcome(&self.lists[*index], group);
        }
        groups.retain(|_, group| group.iter().any(|showing| showing.is_clicked));
        for (index, mut group) in groups.into_iter().take(MAX_FITTED_LISTS) {
            let list = &self.lists[index];
            let Some(prediction) = &list.prediction else { continue };
            let day = self.day(list.timestamp_ms);
            if let Some(sums) = RegressionSums::of_list(prediction, &group, self.user_weight()) {
                self.catalog.regression.add_at(day, &sums, 1);
            }
            for showing in &mut group {
                showing.is_clicked = self.conversions.of_showing(showing).is_some();
            }
            if let Some(sums) = RegressionSums::of_list(prediction, &group, self.user_weight()) {
                self.catalog.goal_regression.add_at(day, &sums, 1);
            }
        }
    }

    fn count_outcome(&mut self, list: &StoredRecommendation, showings: &[Showing]) {
        // A crawler would make any version look bad.
        if self.trust != UserTrust::Established {
            return;
        }
        let delays_ms =
            showings.iter().filter_map(|showing| Some(self.conversions.of_showing(showing)?.time_ms - showing.time_ms));
        let delay_ms = delays_ms.min().unwrap_or(i64::MAX);
        let is_earlier = self.day(list.timestamp_ms) < self.today - 1;
        let outcomes = VersionOutcomes {
            lists: 1,
            successes_within_visit: i64::from(delay_ms < VISIT_TIMEOUT_MS),
            earlier_lists: i64::from(is_earlier),
            successes_within_day: i64::from(is_earlier && delay_ms < DAY_MS),
        };
        self.catalog.versions.add_at(list.version, &outcomes, 1);
    }
}

/// Returns by how much the click model expected this user to click more than others. Without it, an item would get the
/// credit for being shown to the right people, and the blame for being shown to the same people again.
fn personal_factor(list: &StoredRecommendation, showing: &Showing) -> Option<f32> {
    let prediction = list.prediction.as_ref()?;
    let features = stored_features(prediction, showing)?;
    let weights = &prediction.weights;
    // A model's scores can be compared only within one list.
    let by_model = [ClickFeature::ModelScore, ClickFeature::Popularity];
    let listed = prediction.features.iter().flatten();
    let list_mean =
        listed.clone().map(|item| partial_score(weights, item, by_model)).sum::<f32>() / listed.count() as f32;
    let by_user = [ClickFeature::CategoryRate, ClickFeature::Ignored];
    let log_factor =
        partial_score(weights, &features, by_model) - list_mean + partial_score(weights, &features, by_user);
    Some(libm::expf(log_factor.clamp(-MAX_LOG_PERSONAL_FACTOR, MAX_LOG_PERSONAL_FACTOR)))
}

fn partial_score(weights: &ClickVector, features: &ClickVector, selected: [ClickFeature; 2]) -> f32 {
    selected.into_iter().map(|feature| weights[feature] * features[feature]).sum()
}

//! Sums the showings of a shard's items by day, for reports.

use super::{PopularityEntry, PopularityIndex, PrefixedItemId, day_number};
use crate::products::ProductDirectory;
use crate::slot_set::SlotSet;
use docent_feedback::exposure::DailyExposure;
use docent_feedback::popularity_counts::PopularityCounts;
use docent_proto::internal::exposure::{DaySummary, ExposureSummary, ListOutcomes, VersionSummary};
use docent_types::ItemId;
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// An item is new on this many days, starting with that of its arrival.
const NEW_ITEM_DAYS: i32 = 7;
/// The number of items that are read under one hold of the lock.
const BATCH_ITEMS: usize = if cfg!(test) { 2 } else { 2_048 };

/// A pass over a shard's items in batches, between which writes and queries proceed.
#[derive(Debug)]
pub struct ExposureScan {
    popularity: Arc<RwLock<PopularityIndex>>,
    products: Option<Arc<ProductDirectory>>,
    /// The shard's slots. The index also has the items of other shards.
    slots: SlotSet,
    /// The number of variants of each product that was met.
    variant_counts: HashMap<ItemId, usize>,
    last_id: Option<ItemId>,
    is_finished: bool,
    summary: ExposureSummary,
}

impl ExposureScan {
    pub(crate) fn new(
        popularity: Arc<RwLock<PopularityIndex>>,
        products: Option<Arc<ProductDirectory>>,
        slots: SlotSet,
    ) -> Self {
        let index = popularity.read();
        let days = daily_exposure(&index.catalog_counts).iter().map(|(day, _)| (*day, DaySummary::default())).collect();
        let summary = ExposureSummary {
            is_exposure_known: index.is_exposure_known(),
            days,
            bursts: Vec::new(),
            versions: summarize_versions(&index.catalog_counts),
        };
        drop(index);
        let is_finished = summary.days.is_empty();
        ExposureScan {
            popularity,
            products,
            slots,
            variant_counts: HashMap::new(),
            last_id: None,
            is_finished,
            summary,
        }
    }

    /// Returns true if no items are left to read, which holds from the start if nothing was shown.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Reads the next batch of items.
    pub fn advance(&mut self) {
        let ids = self.popularity.read().ids_after(self.slots, self.last_id.as_ref(), BATCH_ITEMS);
        self.is_finished = ids.len() < BATCH_ITEMS;
        self.last_id = ids.last().cloned();
        let product_shares: Vec<f64> = ids.iter().map(|id| self.product_share(id)).collect();
        let index = self.popularity.read();
        for (id, product_share) in ids.iter().zip(product_shares) {
            if let Some(entry) = index.items.get(&PrefixedItemId::from(id)) {
                add_item(&mut self.summary, id, entry, product_share);
            }
        }
    }

    /// Returns the sums over the items that were read, without bursts.
    pub fn into_summary(self) -> ExposureSummary {
        self.summary
    }

    /// Lists show one variant of a product, so all of its variants together count as one item of the catalog.
    fn product_share(&mut self, id: &ItemId) -> f64 {
        let Some(products) = &self.products else { return 1.0 };
        let product_id = products.product_id(id);
        if product_id == *id {
            return 1.0;
        }
        let count = self.variant_counts.entry(product_id).or_insert_with_key(|id| products.variant_ids(id).len());
        1.0 / (*count).max(1) as f64
    }
}

fn summarize_versions(catalog: &PopularityCounts) -> BTreeMap<u64, VersionSummary> {
    let mut summaries = BTreeMap::new();
    let Some(sums) = catalog.exposure.as_ref().and_then(|exposure| exposure.catalog.as_ref()) else { return summaries };
    for (version, outcomes) in sums.versions.entries() {
        let within_visit = list_outcomes(outcomes.lists, outcomes.successes_within_visit);
        let within_day = list_outcomes(outcomes.earlier_lists, outcomes.successes_within_day);
        summaries.insert(*version, VersionSummary { within_visit, within_day });
    }
    summaries
}

fn list_outcomes(lists: i64, successes: i64) -> ListOutcomes {
    ListOutcomes { lists: lists.max(0) as u64, successes: successes.max(0) as u64 }
}

fn daily_exposure(counts: &PopularityCounts) -> &[(i32, DailyExposure)] {
    match &counts.exposure {
        Some(exposure) => exposure.days.entries(),
        None => &[],
    }
}

fn add_item(summary: &mut ExposureSummary, id: &ItemId, entry: &PopularityEntry, product_share: f64) {
    let Some(first_reported_day) = summary.days.keys().next().copied() else { return };
    let arrival_day = arrival_day(entry, first_reported_day);
    let item_days = daily_exposure(&entry.counts);
    for (day, sums) in &mut summary.days {
        let exposure = item_days.iter().find(|(item_day, exposure)| item_day == day && exposure.shown > 0);
        let was_available = entry.is_visible() && entry.published_day.is_none_or(|published| published <= *day);
        if was_available || exposure.is_some() {
            sums.catalog_items += product_share;
        }
        let Some((_, exposure)) = exposure else { continue };
        let showings = exposure.shown as u64;
        *sums.items_by_showings.entry(showings).or_default() += 1;
        sums.clicks += exposure.clicks.max(0) as u64;
        let first_places = exposure.first_places.max(0) as u64;
        sums.first_places += first_places;
        if first_places > sums.most_often_first.as_ref().map_or(0, |(count, _)| *count) {
            sums.most_often_first = Some((first_places, id.clone()));
        }
        if arrival_day.is_some_and(|arrival| day.saturating_sub(arrival) < NEW_ITEM_DAYS) {
            sums.new_item_showings += showings;
        }
    }
}

/// Returns the day on which an item became available, or else that of its first like, dislike or showing. An item
/// without a date that was already there on the first reported day may be of any age, and gets `None`.
fn arrival_day(entry: &PopularityEntry, first_reported_day: i32) -> Option<i32> {
    if entry.published_day.is_some() {
        return entry.published_day;
    }
    let feedback_days = entry.counts.buckets.iter().map(|bucket| day_number(bucket.start));
    let shown_days = daily_exposure(&entry.counts).iter().map(|(day, _)| *day);
    feedback_days.chain(shown_days).min().filter(|day| *day > first_reported_day)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::popularity::ItemStatus;
    use docent_feedback::exposure::ExposureCounts;
    use docent_placement::SlotHasher;
    use docent_types::{SLOTS, SlotRange};

    fn add(index: &mut PopularityIndex, name: &str, status: ItemStatus, published: Option<i32>, days: &[(i32, i64)]) {
        let id = ItemId::new(name).unwrap();
        index.update_entry(&id, |entry| {
            entry.status = status;
            entry.published_day = published;
        });
        for &(day, shown) in days {
            let mut exposure = ExposureCounts::default();
            exposure.days.add_at(day, &DailyExposure { shown, clicks: 1, ..Default::default() }, 1);
            let counts = PopularityCounts { exposure: Some(Box::new(exposure)), ..PopularityCounts::default() };
            index.add_counts(&id, &counts);
            index.add_catalog_counts(&counts);
        }
    }

    #[test]
    fn a_scan_spends_its_batches_only_on_the_items_of_its_shard() {
        let hasher = SlotHasher::new(&[0; 16]);
        let slots = SlotRange { first: 0, end: SLOTS / 4 };
        let mut index = PopularityIndex::new(hasher);
        let mut own_item_count = 0;
        for number in 0..40 {
            let name = format!("i{number}");
            add(&mut index, &name, ItemStatus::Visible, None, &[(100, 1)]);
            own_item_count += usize::from(slots.contains(hasher.slot(&name)));
        }

        let mut scan = ExposureScan::new(Arc::new(RwLock::new(index)), None, slots.into());
        for _ in 0..=own_item_count / BATCH_ITEMS {
            scan.advance();
        }
        assert!(scan.is_finished());
        assert_eq!(scan.into_summary().days[&100].clicks, own_item_count as u64);
    }

    #[test]
    fn each_day_has_its_own_catalog_and_its_own_new_items() {
        let mut index = PopularityIndex::default();
        add(&mut index, "ageing", ItemStatus::Visible, Some(94), &[(100, 5), (101, 5)]);
        add(&mut index, "never shown", ItemStatus::Visible, Some(101), &[]);
        add(&mut index, "sold out", ItemStatus::Hidden, Some(1), &[(100, 5)]);
        add(&mut index, "undated, late", ItemStatus::Visible, None, &[(101, 2)]);
        add(&mut index, "undated, early", ItemStatus::Visible, None, &[(100, 9)]);

        let mut scan = ExposureScan::new(Arc::new(RwLock::new(index)), None, SlotSet::ALL);
        while !scan.is_finished() {
            scan.advance();
        }
        let days = scan.into_summary().days;
        let items_by_showings = [(5, 2), (9, 1)].into();
        assert_eq!(
            days[&100],
            DaySummary { items_by_showings, clicks: 3, new_item_showings: 5, catalog_items: 4.0, ..Default::default() }
        );
        let items_by_showings = [(2, 1), (5, 1)].into();
        assert_eq!(
            days[&101],
            DaySummary { items_by_showings, clicks: 2, new_item_showings: 2, catalog_items: 4.0, ..Default::default() }
        );
    }
}

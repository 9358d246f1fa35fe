//! Computes a user shard's popularity counts from its events: either all of them, or the change between two states.

use super::chunks::EncodedCounts;
use super::products::CountedProducts;
use super::{CountBaseline, UncountedUserChanges};
use docent_feedback::exposure::{ExposureCounts, UserExposureCounts, window_start_ms};
use docent_feedback::popularity_counts::{
    BucketLayout, ItemCounts, PopularityCounts, SignalChange, SignalReader, UserSignals,
};
use docent_placement::SlotHasher;
use docent_shard::{StateView, UserShard};
use docent_types::goal::EventTypeRoles;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::schema::Schema;
use docent_types::{Result, SlotRange, UserId};
use std::collections::HashMap;
use std::sync::Arc;

/// How events are turned into counts.
pub struct CountRules<'a> {
    pub hasher: SlotHasher,
    pub schema: &'a Schema,
    pub roles: &'a EventTypeRoles,
    pub layout: BucketLayout,
    pub products: &'a CountedProducts,
}

impl CountRules<'_> {
    /// Counts all events in `slots`. Returns the counts and the number of users who have events.
    pub(super) fn count_all(&self, view: &dyn StateView, slots: SlotRange) -> Result<(EncodedCounts, u64)> {
        let mut numbering = ItemNumbering::new(self.products);
        let mut counts = CountsByNumber::default();
        let reader = self.signal_reader();
        let scanned = reader.scan(
            view,
            slots,
            window_start_ms(self.layout.day()),
            &mut |id| numbering.number_event(id, 1),
            &mut |number, signal| counts.of_item(number).add_signal(signal, self.layout),
        )?;
        for user_id in &scanned.with_exposure {
            let signals = reader.read_user(view, user_id, &mut |id| numbering.number_item(id))?;
            let lists = self.read_lists(view, user_id)?;
            let exposure = self.count_exposure(signals, &lists, &mut numbering);
            counts.replace_exposure(&UserExposureCounts::default(), &exposure);
        }
        let mut encoded = EncodedCounts::default();
        let catalog = counts.sum();
        encoded.add(counts.by_item(&numbering), catalog, self.hasher, self.layout)?;
        Ok((encoded, scanned.user_count))
    }

    /// Turns the counts of the state `before` into those of the state `after`. `users` must include everyone whose
    /// records differ between the two, each once. Returns the change in the number of users who have events.
    pub(super) fn update(
        &self,
        encoded: &mut EncodedCounts,
        before: &CountBaseline,
        after: &dyn StateView,
        users: &[(UserId, UncountedUserChanges)],
    ) -> Result<i64> {
        let reader = self.signal_reader();
        let mut numbering = ItemNumbering::new(self.products);
        let mut changes = CountsByNumber::default();
        let mut user_count_change = 0;
        for (user_id, change) in users {
            let SignalChange { old, new } = if change.has_other_changes {
                SignalChange {
                    old: reader.read_user(&*before.view, user_id, &mut |id| numbering.number_event(id, -1))?,
                    new: reader.read_user(after, user_id, &mut |id| numbering.number_event(id, 1))?,
                }
            } else {
                reader.read_change(after, user_id, before.max_sequence, &mut |id, is_new| {
                    if is_new { numbering.number_event(id, 1) } else { numbering.number_item(id) }
                })?
            };
            user_count_change += i64::from(old.items.is_empty()) - i64::from(new.items.is_empty());
            for (number, signal) in entries_not_in(&old.items, &new.items) {
                changes.of_item(*number).subtract_signal(*signal, self.layout);
            }
            for (number, signal) in entries_not_in(&new.items, &old.items) {
                changes.of_item(*number).add_signal(*signal, self.layout);
            }

            let mut lists = self.read_lists(&*before.view, user_id)?;
            let old_exposure = self.count_exposure(old, &lists, &mut numbering);
            if change.has_changed_lists || change.has_other_changes {
                lists = self.read_lists(after, user_id)?;
            }
            let new_exposure = self.count_exposure(new, &lists, &mut numbering);
            changes.replace_exposure(&old_exposure, &new_exposure);
        }
        let catalog = changes.sum();
        encoded.add(changes.by_item(&numbering), catalog, self.hasher, self.layout)?;
        Ok(user_count_change)
    }

    fn signal_reader(&self) -> SignalReader<'_> {
        SignalReader { shard: UserShard::new(self.hasher), schema: self.schema, roles: self.roles }
    }

    fn read_lists(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<StoredRecommendation>> {
        let machine = UserShard::new(self.hasher);
        machine.stored_recommendations(user_id).read_since(view, window_start_ms(self.layout.day()))
    }

    fn count_exposure(
        &self,
        signals: UserSignals,
        lists: &[StoredRecommendation],
        numbering: &mut ItemNumbering<'_>,
    ) -> UserExposureCounts {
        signals.into_exposure_counts(lists, self.layout.day(), &mut |id| numbering.number_item(id))
    }
}

/// Returns those of `entries` that `others` lacks. `others` must be sorted by item number.
fn entries_not_in<'a, T: PartialEq>(
    entries: &'a [(u32, T)],
    others: &'a [(u32, T)],
) -> impl Iterator<Item = &'a (u32, T)> {
    entries.iter().filter(move |(number, value)| match others.binary_search_by_key(number, |(other, _)| *other) {
        Ok(index) => others[index].1 != *value,
        Err(_) => true,
    })
}

/// Numbers item ids in order of first appearance. The variants of a product share the number of the first of them.
struct ItemNumbering<'a> {
    products: &'a CountedProducts,
    numbers: HashMap<Arc<str>, u32>,
    ids: Vec<Arc<str>>,
    /// The number of events of each variant, or its change.
    variant_events: HashMap<Arc<str>, i64>,
}

impl ItemNumbering<'_> {
    fn new(products: &CountedProducts) -> ItemNumbering<'_> {
        ItemNumbering { products, numbers: HashMap::new(), ids: Vec::new(), variant_events: HashMap::new() }
    }

    /// Returns the number of an event's item. `sign` is 1 for an event that is added, and -1 for one that is subtracted.
    fn number_event(&mut self, id: &str, sign: i64) -> u32 {
        let products = self.products;
        let Some(siblings) = products.siblings(id) else { return self.number(id) };
        match self.variant_events.get_mut(id) {
            Some(events) => *events += sign,
            None => {
                self.variant_events.insert(id.into(), sign);
            }
        }
        self.number(siblings[0].as_str())
    }

    /// Returns the number of an item without counting an event.
    fn number_item(&mut self, id: &str) -> u32 {
        let products = self.products;
        self.number(products.siblings(id).map_or(id, |siblings| siblings[0].as_str()))
    }

    fn number(&mut self, id: &str) -> u32 {
        if let Some(number) = self.numbers.get(id) {
            return *number;
        }
        let number = self.ids.len() as u32;
        let id = Arc::<str>::from(id);
        self.ids.push(id.clone());
        self.numbers.insert(id, number);
        number
    }
}

/// The counts of items, indexed by their numbers in an [`ItemNumbering`].
#[derive(Default)]
struct CountsByNumber {
    items: Vec<PopularityCounts>,
    /// What the catalog has in addition to the sum of its items.
    catalog_only: PopularityCounts,
}

impl CountsByNumber {
    fn of_item(&mut self, number: u32) -> &mut PopularityCounts {
        let index = number as usize;
        if self.items.len() <= index {
            self.items.resize(index + 1, PopularityCounts::default());
        }
        &mut self.items[index]
    }

    /// Replaces one user's contribution. Most items of a long history are the same in both, and are skipped.
    fn replace_exposure(&mut self, old: &UserExposureCounts, new: &UserExposureCounts) {
        for (number, exposure) in entries_not_in(&old.items, &new.items) {
            self.of_item(*number).add_exposure(exposure, -1);
        }
        for (number, exposure) in entries_not_in(&new.items, &old.items) {
            self.of_item(*number).add_exposure(exposure, 1);
        }
        if old.catalog != new.catalog {
            self.catalog_only.add_exposure(&old.catalog, -1);
            self.catalog_only.add_exposure(&new.catalog, 1);
        }
    }

    fn sum(&self) -> PopularityCounts {
        let mut sum = self.catalog_only.clone();
        for counts in &self.items {
            sum.add(counts);
        }
        sum
    }

    /// Returns the counts that are not empty. Each variant has the counts of its product and its own number of events.
    /// Only the first has the daily exposure, which reports add up over items.
    fn by_item<'a>(mut self, numbering: &'a ItemNumbering<'_>) -> ItemCounts<'a> {
        self.items.resize(numbering.ids.len(), PopularityCounts::default());
        let mut items = Vec::with_capacity(self.items.len());
        for (id, mut counts) in numbering.ids.iter().zip(self.items) {
            let Some(siblings) = numbering.products.siblings(id) else {
                items.push((&**id, counts));
                continue;
            };
            for variant in siblings {
                let event_count = numbering.variant_events.get(variant.as_str()).copied().unwrap_or(0);
                items.push((variant.as_str(), PopularityCounts { event_count, ..counts.clone() }));
                if let Some(exposure) = counts.exposure.take() {
                    counts.add_exposure(&ExposureCounts { cells: exposure.cells, ..ExposureCounts::default() }, 1);
                }
            }
        }
        items.retain(|(_, counts)| !counts.is_empty());
        items
    }
}

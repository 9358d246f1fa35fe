//! Computes a user shard's popularity counts from its events: either all of them, or the change between two states.

use super::chunks::EncodedCounts;
use super::products::CountedProducts;
use super::{CountBaseline, UncountedUserChanges};
use crate::active_users::{ActiveUsers, PositionedView};
use docent_feedback::activity::{UserActivity, scan_activities};
use docent_feedback::exposure::{ExposureCounts, UserExposureCounts, window_start_ms};
use docent_feedback::popularity_counts::{BucketLayout, ItemCounts, PopularityCounts, RoleUses, UserSignals};
use docent_placement::SlotHasher;
use docent_shard::users::enrollments::FULL_CONSENT;
use docent_shard::{StateView, UserShard};
use docent_types::goal::EventTypeRoles;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::schema::Schema;
use docent_types::{Result, SlotRange, UserId, codec};
use foldhash::fast::RandomState;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// How events are turned into counts.
pub struct CountRules<'a> {
    pub hasher: SlotHasher,
    pub schema: &'a Arc<Schema>,
    pub roles: &'a EventTypeRoles,
    pub layout: BucketLayout,
    pub products: &'a CountedProducts,
}

/// Hashes the parts of a schema on which counts may depend. A change to any other part needs no full scan.
pub fn hash_counted_schema(schema: &Schema) -> u64 {
    let Schema {
        types,
        recommendations,
        anonymity_threshold,
        product_attribute,
        goal,
        guest_ids,
        orders,
        currency,
        exchange_rates,
        checkout_is_sale,
        revision: _,
        attributes: _,
        features: _,
        collector: _,
        ancillary_items: _,
        users_are_items: _,
        series: _,
        is_daily_training_off: _,
        text_encoder: _,
        // An event that expires is deleted, which is a change of its user.
        default_keep_days: _,
        has_automatic_expiry: _,
    } = schema;
    let meanings = (types, recommendations, anonymity_threshold, product_attribute, goal, guest_ids);
    let sales = (orders, currency, exchange_rates, checkout_is_sale);
    BuildHasherDefault::<DefaultHasher>::new().hash_one(codec::encode(&(meanings, sales)))
}

impl CountRules<'_> {
    /// Counts all events in `slots`. Returns the counts and the number of users who have events.
    pub(super) fn count_all(&self, view: &dyn StateView, slots: SlotRange) -> Result<(EncodedCounts, u64)> {
        let mut numbering = ItemNumbering::new(self.products);
        let mut counts = CountsByNumber::default();
        let mut encoded = EncodedCounts::default();
        let mut user_count = 0;
        let shard = UserShard::new(self.hasher);
        // One scan for each slot costs far less than a read for each user.
        let mut current_slot = None;
        let mut users_with_lists = BTreeSet::new();
        scan_activities(&shard, view, slots, self.schema, &mut |user_id, activity| {
            user_count += u64::from(activity.event_count() > 0);
            counts.add_events(activity.items_of_events(0..=u64::MAX), 1, &mut numbering);
            encoded.record_skipped(activity.first_time_after(self.layout.latest_event_ms()));
            let signals = self.read_signals(activity, u64::MAX, &mut numbering);
            encoded.role_uses.record_events(activity, &signals);
            for (number, signal) in &signals.items {
                counts.of_item(*number).append_signal(*signal, self.layout);
            }
            let slot = shard.slot(user_id);
            if current_slot.replace(slot) != Some(slot) {
                users_with_lists = UserShard::users_with_recommendations(view, slot)?;
            }
            let has_lists = users_with_lists.contains(user_id);
            let lists = if has_lists { self.read_lists(view, user_id, &mut encoded)? } else { Vec::new() };
            let exposure =
                self.count_exposure(view, user_id, signals, &lists, &mut numbering, &mut encoded.role_uses)?;
            counts.replace_exposure(&UserExposureCounts::default(), &exposure);
            Ok(())
        })?;
        counts.items.iter_mut().for_each(PopularityCounts::sort_buckets);
        let catalog = counts.sum(&numbering);
        encoded.add(counts.by_item(&numbering), catalog, self.hasher, self.layout)?;
        Ok((encoded, user_count))
    }

    /// Turns the counts of the state `before` into those of the state `after`. `users` must include everyone whose
    /// records differ between the two, each once. Returns the change in the number of users who have events.
    pub(super) fn update(
        &self,
        encoded: &mut EncodedCounts,
        before: &CountBaseline,
        after: PositionedView<'_>,
        active_users: &ActiveUsers,
        users: &[(UserId, UncountedUserChanges)],
    ) -> Result<i64> {
        let shard = UserShard::new(self.hasher);
        let mut numbering = ItemNumbering::new(self.products);
        let mut changes = CountsByNumber::default();
        let mut user_count_change = 0;
        for (user_id, change) in users {
            let old_activity;
            let new_activity;
            if change.has_other_changes {
                old_activity = Arc::new(UserActivity::read_all(&shard, &*before.view, user_id, self.schema)?);
                new_activity = Arc::new(UserActivity::read_all(&shard, after.view, user_id, self.schema)?);
                changes.add_events(old_activity.items_of_events(0..=u64::MAX), -1, &mut numbering);
                changes.add_events(new_activity.items_of_events(0..=u64::MAX), 1, &mut numbering);
            } else {
                new_activity =
                    active_users.activity_for_count(&shard, user_id, self.schema, before.max_sequence, after)?;
                old_activity = new_activity.clone();
                let added = new_activity.items_of_events(before.max_sequence + 1..=after.max_sequence);
                changes.add_events(added, 1, &mut numbering);
            }

            let old = self.read_signals(&old_activity, before.max_sequence, &mut numbering);
            let new = self.read_signals(&new_activity, after.max_sequence, &mut numbering);
            encoded.role_uses.record_events(&new_activity, &new);
            encoded.record_skipped(new_activity.first_time_after(self.layout.latest_event_ms()));
            let had_events = old_activity.items_of_events(0..=before.max_sequence).next().is_some();
            let has_events = new_activity.items_of_events(0..=after.max_sequence).next().is_some();
            user_count_change += i64::from(has_events) - i64::from(had_events);
            for (number, signal) in signals_not_in(&old.items, &new.items) {
                changes.of_item(*number).subtract_signal(*signal, self.layout);
            }
            for (number, signal) in signals_not_in(&new.items, &old.items) {
                changes.of_item(*number).add_signal(*signal, self.layout);
            }

            let mut lists = self.read_lists(&*before.view, user_id, encoded)?;
            let old_exposure =
                self.count_exposure(&*before.view, user_id, old, &lists, &mut numbering, &mut encoded.role_uses)?;
            if change.has_changed_lists || change.has_other_changes {
                lists = self.read_lists(after.view, user_id, encoded)?;
            }
            let new_exposure =
                self.count_exposure(after.view, user_id, new, &lists, &mut numbering, &mut encoded.role_uses)?;
            changes.replace_exposure(&old_exposure, &new_exposure);
        }
        let catalog = changes.sum(&numbering);
        encoded.add(changes.by_item(&numbering), catalog, self.hasher, self.layout)?;
        Ok(user_count_change)
    }

    fn read_signals(
        &self,
        activity: &UserActivity,
        max_sequence: u64,
        numbering: &mut ItemNumbering<'_>,
    ) -> UserSignals {
        let latest_ms = self.layout.latest_event_ms();
        UserSignals::new(activity, max_sequence, latest_ms, self.schema, self.roles, &mut |id| {
            numbering.number_item(id)
        })
    }

    /// Returns the lists that count, and records in `encoded` those that do not count yet.
    fn read_lists(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        encoded: &mut EncodedCounts,
    ) -> Result<Vec<StoredRecommendation>> {
        let machine = UserShard::new(self.hasher);
        let mut lists = machine.stored_recommendations(user_id).read_since(view, window_start_ms(self.layout.day()))?;
        let future_count = lists.partition_point(|list| list.timestamp_ms > self.layout.latest_event_ms());
        encoded.record_skipped(lists.drain(..future_count).map(|list| list.timestamp_ms));
        Ok(lists)
    }

    /// The result is empty for an alias, and after any opt-out.
    fn count_exposure(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        signals: UserSignals,
        lists: &[StoredRecommendation],
        numbering: &mut ItemNumbering<'_>,
        role_uses: &mut RoleUses,
    ) -> Result<UserExposureCounts> {
        if signals.has_exposure(lists, self.layout.day())
            && let Some(user) = UserShard::new(self.hasher).user_record(view, user_id)?
            && user.consent == FULL_CONSENT
            && user.merged_into().is_none()
        {
            role_uses.record_exposure();
            return Ok(signals.into_exposure_counts(lists, self.layout.day(), &mut |id| numbering.number_item(id)));
        }
        Ok(UserExposureCounts::default())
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

/// Likewise for lists that are sorted by their whole entries, and may have several for an item.
fn signals_not_in<'a, T: Ord>(entries: &'a [T], others: &'a [T]) -> impl Iterator<Item = &'a T> {
    let mut others = others.iter().peekable();
    entries.iter().filter(move |entry| {
        while others.next_if(|other| other < entry).is_some() {}
        others.next_if(|other| other == entry).is_none()
    })
}

/// Numbers item ids in order of first appearance. The variants of a product share the number of the first of them.
struct ItemNumbering<'a> {
    products: &'a CountedProducts,
    numbers: HashMap<Arc<str>, u32, RandomState>,
    ids: Vec<Arc<str>>,
    /// The number of events of each variant, or its change.
    variant_events: HashMap<Arc<str>, i64, RandomState>,
}

impl ItemNumbering<'_> {
    fn new(products: &CountedProducts) -> ItemNumbering<'_> {
        ItemNumbering { products, numbers: HashMap::default(), ids: Vec::new(), variant_events: HashMap::default() }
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

    /// Counts an event on each of these items, or subtracts one if `sign` is -1.
    fn add_events<'a>(
        &mut self,
        item_ids: impl Iterator<Item = &'a str>,
        sign: i64,
        numbering: &mut ItemNumbering<'_>,
    ) {
        for item_id in item_ids {
            self.of_item(numbering.number_event(item_id, sign)).event_count += sign;
        }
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

    fn sum(&self, numbering: &ItemNumbering<'_>) -> PopularityCounts {
        let mut sum = self.catalog_only.clone();
        for (id, counts) in numbering.ids.iter().zip(&self.items) {
            sum.add_item_to_catalog(id, counts);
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

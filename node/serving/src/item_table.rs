//! The in-memory items of all shards that a node has of one collection: their popularity, their facets, and one index per
//! model version. A search therefore costs the same however many shards there are.
//! See `docs/design/serving.md#one-item-table`.
//!
//! | module | contents |
//! |---|---|
//! | `shard` | one replica's part of the table, which follows that replica's log |
//! | `layout` | which replica supplies the items of each slot |
//! | `indexes` | building the indexes, and the slots for which each is valid |
//! | `products` | the product of each variant |
//! | `search` | the search of any set of the table's shards |

mod indexes;
mod layout;
mod products;
mod search;
mod shard;

pub use indexes::IndexedShard;
pub use search::{PreparedSearch, SearchedShard, TableSearch};
pub use shard::ItemShardHandle;

use crate::availability::AvailabilityTracker;
use crate::filter_evaluator::{EvaluatedFilter, FilterEvaluator};
use crate::index::ModelIndex;
use crate::popularity::{ItemStatus, PopularityDecay, PopularityIndex};
use crate::received_counts::ReceivedCounts;
use crate::search_cache::SearchCache;
use crate::slot_set::{SlotSet, virtual_worker};
use crate::unliked::UnlikedItems;
use docent_index::{IndexSettings, ItemSubset, SearchEngineKind};
use docent_placement::SlotHasher;
use docent_placement::initial::VIRTUAL_WORKERS;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{CATALOG_COUNTS_WORKER, PopularityCountsChunk};
use docent_rules::field::{ItemField, MAX_LITERAL_BYTES, split_tags};
use docent_shard::items::import::store_rows::scan_store_rows;
use docent_shard::items::state_machine::{scan_deleted_items, scan_items};
use docent_shard::{ApplyEffects, InMemoryView, StateView};
use docent_types::item::ItemState;
use docent_types::limits::MAX_CATEGORIES;
use docent_types::product::ProductName;
use docent_types::{Error, ErrorKind, ItemId, Result, ShardId, Slot, SlotRange};
use indexes::TableIndex;
use layout::TableLayout;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use products::TrackedProducts;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The serving state of a node's item replicas in one collection.
#[derive(Debug)]
pub struct ItemTable {
    hasher: SlotHasher,
    /// No other lock is taken while this one is held.
    layout: RwLock<TableLayout>,
    /// Held while the items of some slots are loaded or released. Lock it before `availability`.
    loading: Mutex<()>,
    /// The number of visible items of each virtual worker.
    visible_counts: [AtomicU64; VIRTUAL_WORKERS as usize],
    settings: IndexSettings,
    engine: SearchEngineKind,
    disabled_scoring: Vec<String>,
    popularity: Arc<RwLock<PopularityIndex>>,
    filter_evaluator: FilterEvaluator,
    search_cache: SearchCache,
    /// Follows `popularity`. To avoid deadlocks, always lock it before popularity and the facets.
    unliked: RwLock<UnlikedItems>,
    /// The items' products, for each product attribute in use.
    products: RwLock<Vec<TrackedProducts>>,
    /// The products that the tombstones of variants name.
    deleted_products: Mutex<BTreeMap<ItemId, ProductName>>,
    received_counts: Mutex<ReceivedCounts>,
    /// The changes of counts that the indexes have not been given yet. This lock is also held from reading counts until
    /// the indexes have them, so that older counts never overwrite newer ones. Lock it before `popularity`.
    unpublished_counts: Mutex<UnpublishedCounts>,
    indexes: RwLock<BTreeMap<u64, TableIndex>>,
    /// The new indexes that already follow all changes, but cannot be searched until they have all live counts.
    loading_indexes: RwLock<BTreeMap<u64, TableIndex>>,
    /// The items' availability windows. This lock also serializes all changes of items, whichever shard they are in.
    availability: Mutex<AvailabilityTracker>,
}

#[derive(Debug, Default)]
struct UnpublishedCounts {
    /// The items whose counts have changed. An id may occur several times.
    item_ids: Vec<ItemId>,
    /// Whether anything has changed, if only the counts of the whole catalog.
    has_changes: bool,
}

/// The number of items whose live counts an index receives in one call. Writes may have to wait for one such call.
const LIVE_COUNTS_BATCH_ITEMS: usize = 2_048;

impl ItemTable {
    /// Creates a table without shards. `disabled_scoring` is the setting `serving.disabled_scoring`, and `now_ms` decides
    /// which items are available.
    pub fn new(
        hasher: SlotHasher,
        engine: SearchEngineKind,
        settings: IndexSettings,
        disabled_scoring: Vec<String>,
        now_ms: i64,
    ) -> ItemTable {
        ItemTable {
            hasher,
            layout: RwLock::default(),
            loading: Mutex::default(),
            visible_counts: std::array::from_fn(|_| AtomicU64::new(0)),
            settings,
            engine,
            disabled_scoring,
            popularity: Arc::new(RwLock::new(PopularityIndex::new(hasher))),
            filter_evaluator: FilterEvaluator::default(),
            search_cache: SearchCache::new(),
            unliked: RwLock::default(),
            products: RwLock::default(),
            deleted_products: Mutex::default(),
            received_counts: Mutex::default(),
            unpublished_counts: Mutex::default(),
            indexes: RwLock::default(),
            loading_indexes: RwLock::default(),
            availability: Mutex::new(AvailabilityTracker::new(now_ms)),
        }
    }

    /// Makes the items in `slots` those that `view` has. The other slots stay searchable, and their writes wait for one
    /// item at a time. The caller holds `loading`, and has told the layout that `slots` have no source.
    fn replace_items(&self, slots: SlotRange, view: &dyn StateView) -> Result<()> {
        self.invalidate_indexes(slots.into());
        let mut removed_ids = self.recorded_ids(slots.into());
        scan_items(view, slots, &mut |state| {
            removed_ids.remove(&state.item.item_id);
            let mut availability = self.availability.lock();
            let is_visible = availability.upsert_item(&state);
            self.filter_evaluator.facets_mut().upsert_item(&state.item);
            self.update_products(&state.item);
            self.update_popularity(&state.item.item_id, |popularity| popularity.upsert_item(&state.item, is_visible));
            Ok(ControlFlow::Continue(()))
        })?;
        scan_deleted_items(view, slots, &mut |deleted| {
            removed_ids.remove(&deleted.item_id);
            self.remove_item(&deleted.item_id, ItemStatus::Deleted, deleted.product.as_ref());
        })?;
        for id in &removed_ids {
            self.remove_item(id, ItemStatus::Unknown, None);
        }
        self.review_stubs(&mut self.availability.lock());

        let item_numbers = self.filter_evaluator.items_in_slots(slots.into(), self.hasher);
        self.filter_evaluator.facets_mut().remove_store_rows(&item_numbers);
        scan_store_rows(view, slots, &mut |row| self.filter_evaluator.facets_mut().set_store_row(&row))
    }

    fn remove_item(&self, id: &ItemId, status: ItemStatus, product: Option<&ProductName>) {
        let mut availability = self.availability.lock();
        availability.remove_item(id);
        self.set_status(id, status);
        self.filter_evaluator.facets_mut().remove(id);
        self.remove_from_products(id, product);
    }

    /// Returns the ids in `slots` of which the table has an item or a tombstone.
    fn recorded_ids(&self, slots: SlotSet) -> BTreeSet<ItemId> {
        let mut recorded = BTreeSet::new();
        let mut last_id = None;
        loop {
            let popularity = self.popularity();
            let mut ids = popularity.ids_after(slots, last_id.as_ref(), LIVE_COUNTS_BATCH_ITEMS);
            recorded.extend(ids.iter().filter(|id| popularity.status(id) != ItemStatus::Unknown).cloned());
            if ids.len() < LIVE_COUNTS_BATCH_ITEMS {
                return recorded;
            }
            last_id = ids.pop();
        }
    }

    /// Returns the slots of which the table may have items. They include those of closed shards until
    /// [`Self::release_closed_shards`] has run.
    pub fn slots(&self) -> SlotSet {
        self.layout.read().occupied_slots()
    }

    /// Returns true if [`Self::release_closed_shards`] has work to do.
    pub fn has_closed_shards(&self) -> bool {
        self.layout.read().first_closed_shard().is_some()
    }

    /// Removes the items and counts of closed shards, unless an open shard covers them. This may take seconds.
    pub fn release_closed_shards(&self) -> Result<()> {
        let _loading = self.loading.lock();
        loop {
            let Some(closed) = self.layout.read().first_closed_shard() else { return Ok(()) };
            // This comes first, so that the directory keeps the shard's last products until it has a copy of them.
            if !self.layout.read().is_open(closed) {
                self.stop_tracking_products(closed.into());
            }
            let unused_ranges = self.layout.read().unused_ranges(closed);
            if !unused_ranges.is_empty() {
                self.unshare_products();
            }
            for slots in unused_ranges {
                self.layout.write().clear_source(slots.into());
                self.replace_items(slots, &InMemoryView::default())?;
                self.remove_counts(slots.into())?;
            }
            self.layout.write().forget_first_closed_shard();
        }
    }

    fn remove_counts(&self, slots: SlotSet) -> Result<()> {
        for virtual_worker in slots.virtual_workers() {
            let no_counts = PopularityCountsChunk { virtual_worker, ..PopularityCountsChunk::default() };
            self.merge_counts(self.counted_user_shards().into_iter().map(|shard| (shard, &no_counts)).collect())?;
        }
        Ok(())
    }

    fn slot(&self, id: &ItemId) -> Slot {
        self.hasher.slot(id.as_str())
    }

    /// Changes one item's entry in the popularity index. Returns true if its status has changed.
    fn update_popularity(&self, id: &ItemId, change: impl FnOnce(&mut PopularityIndex)) -> bool {
        let mut popularity = self.popularity.write();
        let previous_status = popularity.status(id);
        change(&mut popularity);
        let status = popularity.status(id);
        if status == previous_status {
            return false;
        }
        let visible_count = &self.visible_counts[usize::from(virtual_worker(self.slot(id)))];
        if status == ItemStatus::Visible {
            visible_count.fetch_add(1, Ordering::Relaxed);
        } else if previous_status == ItemStatus::Visible {
            visible_count.fetch_sub(1, Ordering::Relaxed);
        }
        true
    }

    fn set_status(&self, id: &ItemId, status: ItemStatus) {
        self.update_popularity(id, |popularity| popularity.set_status(id, status));
    }

    /// Advances the clock: shows and hides items according to their availability, moves windows and decays older likes.
    pub fn advance_to(&self, now_ms: i64) {
        // Any shard's batch of changes may hold the lock, and the caller is on an async thread.
        let is_contended = self.availability.is_locked();
        let mut availability = docent_runtime::threads::block_in_place_if(is_contended, || self.availability.lock());
        let effects = availability.advance_to(now_ms);
        self.apply_adjusted_effects(&[Cow::Owned(effects)], SlotSet::ALL);
        self.review_stubs(&mut availability);
        self.popularity.write().set_time(now_ms);
        drop(availability);
        self.update_unliked();
        self.search_cache.remove_expired();
    }

    /// Hides or shows all stubs, if the catalog has become whole or has stopped being so.
    fn review_stubs(&self, availability: &mut AvailabilityTracker) {
        if let Some(effects) = availability.stubs.review(self.visible_count(SlotSet::ALL)) {
            self.apply_adjusted_effects(&[Cow::Owned(effects)], SlotSet::ALL);
        }
    }

    /// Returns the size of the cached results of searches.
    pub fn search_cache_bytes(&self) -> u64 {
        self.search_cache.used_bytes()
    }

    /// Returns the size of the cached evaluations of filters.
    pub fn filter_cache_bytes(&self) -> u64 {
        self.filter_evaluator.cache_bytes()
    }

    /// Limits both caches, and evicts what no longer fits.
    pub fn set_cache_limits(&self, search_bytes: u64, filter_bytes: u64) {
        self.search_cache.set_max_bytes(search_bytes);
        self.filter_evaluator.set_max_cache_bytes(filter_bytes);
    }

    /// Sets how much more the latest likes count for popularity, as the job of the live version has chosen it.
    pub fn set_short_memory(&self, memory: Option<PopularityDecay>) {
        let has_changed = self.popularity.write().set_short_memory(memory);
        if has_changed {
            self.search_cache.invalidate();
        }
    }

    /// Sets the number of users below which an item's likes and dislikes count neither towards its popularity nor as
    /// live counts.
    pub fn set_anonymity_threshold(&self, users: u32) {
        let has_changed = self.popularity.write().set_anonymity_threshold(users);
        if has_changed {
            self.publish_all_live_counts(&self.live_count_indexes());
            self.search_cache.invalidate();
        }
    }

    /// Applies changes of items in `slots`. The caller holds `availability`.
    fn apply_adjusted_effects(&self, effects: &[Cow<'_, ApplyEffects>], slots: SlotSet) {
        // Facets are updated before an item is shown, or a filter could pass it on its old values. A deleted item loses
        // its facets only after it is hidden.
        for state in effects.iter().flat_map(|effect| &effect.items_upserted) {
            self.filter_evaluator.facets_mut().upsert_item(&state.item);
            self.update_products(&state.item);
        }
        for row in effects.iter().flat_map(|effect| &effect.store_rows) {
            self.filter_evaluator.facets_mut().set_store_row(row);
        }
        let mut affects_searches = effects.iter().any(|effect| hides_or_shows_items(effect));
        for effect in effects {
            for ItemState { item, is_taken_down, .. } in &effect.items_upserted {
                affects_searches |=
                    self.update_popularity(&item.item_id, |popularity| popularity.upsert_item(item, !is_taken_down));
            }
            for id in &effect.items_taken_down {
                self.set_status(id, ItemStatus::Hidden);
            }
            for id in &effect.items_restored {
                self.set_status(id, ItemStatus::Visible);
            }
            for id in &effect.items_deleted {
                self.set_status(id, ItemStatus::Deleted);
            }
            for id in &effect.items_forgotten {
                self.set_status(id, ItemStatus::Unknown);
            }
        }

        for index in self.maintained_indexes(slots) {
            for effect in effects {
                affects_searches |= index.apply_effects(effect);
            }
        }
        // An index has ignored the counts of an item that it did not know.
        let live_count_indexes = self.live_count_indexes();
        if !live_count_indexes.is_empty() {
            let upserted = effects.iter().flat_map(|effect| &effect.items_upserted);
            let counted_ids = self.with_feedback(upserted.map(|state| &state.item.item_id));
            for batch in counted_ids.chunks(LIVE_COUNTS_BATCH_ITEMS) {
                self.publish_live_counts(&live_count_indexes, batch);
            }
        }

        // A later effect of the same batch may have added a deleted item again, in which case it keeps its facets.
        for effect in effects {
            for id in &effect.items_deleted {
                if matches!(self.popularity().status(id), ItemStatus::Deleted | ItemStatus::Unknown) {
                    self.filter_evaluator.facets_mut().remove(id);
                    self.remove_from_products(id, effect.deleted_products.get(id));
                }
            }
        }

        // A filter that reads a changed field is evaluated again, which gives its searches other keys.
        if affects_searches {
            self.search_cache.invalidate();
        }
    }

    fn live_count_indexes(&self) -> Vec<Arc<ModelIndex>> {
        let mut indexes = self.maintained_indexes(SlotSet::ALL);
        indexes.retain(|index| index.retriever().uses_live_counts());
        indexes
    }

    /// Returns those of `ids` that have likes or dislikes.
    fn with_feedback<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> Vec<ItemId> {
        let popularity = self.popularity();
        ids.filter(|id| popularity.has_feedback(id)).cloned().collect()
    }

    /// Gives the current counts of some items and of the whole catalog to `indexes`.
    fn publish_live_counts(&self, indexes: &[Arc<ModelIndex>], ids: &[ItemId]) {
        let publication_guard = self.unpublished_counts.lock();
        let popularity = self.popularity();
        let items: Vec<_> = ids.iter().map(|id| (id.as_str(), popularity.live_counts(id))).collect();
        let catalog = popularity.catalog_live_counts();
        drop(popularity);
        for index in indexes {
            index.retriever().update_live_counts(&items, &catalog);
        }
        // A write that waits for the lock goes before the next batch.
        MutexGuard::unlock_fair(publication_guard);
    }

    /// Gives the current counts of all items and of the whole catalog to `indexes`.
    fn publish_all_live_counts(&self, indexes: &[Arc<ModelIndex>]) {
        if indexes.is_empty() {
            return;
        }
        let mut last_id = None;
        loop {
            let mut ids = self.popularity().ids_after(SlotSet::ALL, last_id.as_ref(), LIVE_COUNTS_BATCH_ITEMS);
            self.publish_live_counts(indexes, &self.with_feedback(ids.iter()));
            if ids.len() < LIVE_COUNTS_BATCH_ITEMS {
                return;
            }
            last_id = ids.pop();
        }
    }

    /// Returns true if [`ItemTable::publish_changed_counts`] has more than one batch of items to pass on.
    pub fn has_many_unpublished_counts(&self) -> bool {
        self.unpublished_counts.lock().item_ids.len() > LIVE_COUNTS_BATCH_ITEMS
    }

    /// Gives the counts that were merged since the last call to the indexes that rank by live counts.
    pub fn publish_changed_counts(&self) {
        let UnpublishedCounts { mut item_ids, has_changes } = std::mem::take(&mut *self.unpublished_counts.lock());
        // An index that is added after this line reads all counts anyway.
        let indexes = self.live_count_indexes();
        if has_changes && item_ids.is_empty() {
            self.publish_live_counts(&indexes, &[]);
        }
        item_ids.sort_unstable();
        item_ids.dedup();
        for batch in item_ids.chunks(LIVE_COUNTS_BATCH_ITEMS) {
            self.publish_live_counts(&indexes, batch);
        }

        let catalog_likes = self.popularity().catalog_live_counts().iter().map(|bucket| bucket.likes).sum();
        self.search_cache.record_count_round(has_changes, catalog_likes);
    }

    /// Returns the evaluated filter if it is cached and still valid.
    pub fn cached_filter(&self, scan_filter: &EncodedQuery) -> Option<Arc<EvaluatedFilter>> {
        self.filter_evaluator.get_cached(scan_filter, &self.popularity)
    }

    fn popularity(&self) -> RwLockReadGuard<'_, PopularityIndex> {
        self.popularity.read()
    }

    /// Returns true if enough was shown and clicked for the click model to rank lists.
    pub fn is_exposure_known(&self) -> bool {
        self.popularity().is_exposure_known()
    }

    /// Returns true if the click model could learn from served lists, so that they are worth storing.
    pub fn wants_served_lists(&self) -> bool {
        self.popularity().wants_served_lists()
    }

    /// Fits the click model to the counts that have been merged so far. `follows_ratings` says whether ratings outweigh
    /// users' choices in the live version.
    pub fn refit_click_model(&self, follows_ratings: bool) {
        let model = self.popularity().fit_click_model(follows_ratings);
        let is_first = model.is_some() && !self.is_exposure_known();
        docent_runtime::threads::block_in_place_if(is_first, || self.popularity.write().set_click_model(model));
    }

    /// Returns what [`crate::click_rates::UserExposure::new`] needs to know about each item, or `None` for an unknown one.
    pub fn click_payloads(&self, ids: &[ItemId]) -> Vec<Option<Vec<f32>>> {
        let popularity = self.popularity();
        ids.iter().map(|id| popularity.click_payload(id)).collect()
    }

    /// Returns each item's first values for a field, without those that are too long for a filter to name.
    pub fn field_values(&self, ids: &[ItemId], name: &str, is_tags: bool) -> Vec<Vec<String>> {
        let field = ItemField::from_name(name);
        let facets = self.filter_evaluator.facets();
        let mut values_by_item = Vec::with_capacity(ids.len());
        for id in ids {
            let texts = facets.values_of(id, &field);
            let mut values: Vec<&str> = if is_tags { texts.flat_map(split_tags).collect() } else { texts.collect() };
            values.retain(|value| (1..=MAX_LITERAL_BYTES).contains(&value.len()));
            values_by_item.push(values.into_iter().take(MAX_CATEGORIES).map(str::to_owned).collect());
        }
        values_by_item
    }

    /// Applies the changes of popularity to the set of items without likes.
    fn update_unliked(&self) {
        if !self.popularity().has_unliked_changes() {
            return;
        }
        let mut unliked = self.unliked.write();
        let changes = self.popularity.write().take_unliked_changes();
        let facets = self.filter_evaluator.facets();
        for (id, is_unliked) in changes {
            if let Some(number) = facets.item_number(id.as_str()) {
                unliked.set(&id, number, is_unliked);
            }
        }
    }

    /// Returns the ids in `subset` if it is so sparse that looking them up is cheaper than walking down the popularity
    /// ranking until `n` of them are found.
    fn ids_if_sparse(&self, subset: &ItemSubset, n: usize) -> Option<Vec<ItemId>> {
        let members = subset.members();
        let facets = self.filter_evaluator.facets();
        let is_sparse = subset.member_count().pow(2) <= n.saturating_mul(members.len());
        if !is_sparse {
            return None;
        }
        Some(members.positions().map(|item_number| facets.item_id(item_number).clone()).collect())
    }

    /// Returns those of `ids` that neither exist nor are known to be deleted.
    pub fn unknown_items(&self, ids: &mut dyn Iterator<Item = &ItemId>) -> Vec<ItemId> {
        let popularity = self.popularity();
        ids.filter(|id| popularity.status(id) == ItemStatus::Unknown).cloned().collect()
    }

    /// Returns true if an item exists or has a tombstone, and the user shards have reported no events for it.
    pub fn is_known_without_events(&self, id: &ItemId) -> bool {
        let popularity = self.popularity();
        popularity.event_count(id) == 0 && popularity.status(id) != ItemStatus::Unknown
    }

    /// Returns the number of stored events for an item, as last reported by the user shards.
    pub fn event_count(&self, id: &ItemId) -> u64 {
        self.popularity().event_count(id)
    }

    /// Returns the number of items in `slots` that can be recommended.
    fn visible_count(&self, slots: SlotSet) -> u64 {
        slots.virtual_workers().map(|worker| self.visible_counts[usize::from(worker)].load(Ordering::Relaxed)).sum()
    }

    /// Returns the virtual workers (ranges of 64 slots) whose counts the table needs: those of its shards, and
    /// [`CATALOG_COUNTS_WORKER`].
    pub fn counted_virtual_workers(&self) -> impl Iterator<Item = u16> + use<> {
        self.layout.read().open_slots().virtual_workers().chain([CATALOG_COUNTS_WORKER])
    }

    /// Returns the digest of the counts received from a user shard for each virtual worker, or 0 where there are none.
    pub fn received_count_digests(&self, user_shard: ShardId) -> Vec<(u16, u64)> {
        let received_counts = self.received_counts.lock();
        self.counted_virtual_workers()
            .map(|virtual_worker| (virtual_worker, received_counts.digest(user_shard, virtual_worker)))
            .collect()
    }

    /// Returns the user shards from which this table has counts.
    pub fn counted_user_shards(&self) -> BTreeSet<ShardId> {
        self.received_counts.lock().user_shards()
    }

    /// Merges chunks, each from one user shard for one virtual worker's items. A query for popular items sees either
    /// all of the new counts or none. Models see them after [`ItemTable::publish_changed_counts`].
    ///
    /// Chunks for other shards' items, and chunks that extend counts that this table does not have, are ignored.
    ///
    /// # Errors
    /// `Corrupt` if the counts cannot be decoded, in which case nothing changes.
    pub fn merge_counts(&self, mut chunks: Vec<(ShardId, &PopularityCountsChunk)>) -> Result<()> {
        let mut received_counts = self.received_counts.lock();
        chunks.retain(|(user_shard, chunk)| {
            let is_needed = self.counted_virtual_workers().any(|worker| worker == chunk.virtual_worker);
            let is_removal = chunk.segments.is_empty();
            (is_needed || is_removal) && received_counts.accepts(*user_shard, chunk)
        });
        if chunks.is_empty() {
            return Ok(());
        }
        let changes = received_counts.changes_by(&chunks)?;
        let mut popularity = self.popularity.write();
        for (id, change) in &changes.items {
            popularity.add_counts(id, change);
        }
        popularity.add_catalog_counts(&changes.catalog);
        let rescored = if changes.catalog.buckets.is_empty() { Vec::new() } else { popularity.refit_burst_rules() };
        drop(popularity);
        for (user_shard, chunk) in chunks {
            received_counts.store(user_shard, chunk);
        }

        let has_live_count_indexes = !self.live_count_indexes().is_empty();
        let mut unpublished = self.unpublished_counts.lock();
        // Any model's cached results depend on the counts, which choose among the variants of a product.
        unpublished.has_changes = true;
        if has_live_count_indexes {
            let changed = changes.items.into_iter().filter(|(_, change)| !change.buckets.is_empty());
            unpublished.item_ids.extend(changed.map(|(id, _)| id).chain(rescored));
        }
        Ok(())
    }
}

/// Returns true if an effect takes down, restores or deletes an item.
fn hides_or_shows_items(effect: &ApplyEffects) -> bool {
    !effect.items_taken_down.is_empty() || !effect.items_restored.is_empty() || !effect.items_deleted.is_empty()
}

fn loading_counts_error() -> Error {
    Error::new(ErrorKind::Unavailable, "this replica is still loading its popularity counts; try again shortly")
}

#[cfg(test)]
mod tests;

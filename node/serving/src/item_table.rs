//! The in-memory state of an item shard's replica: popularity, and one index per model version. Both follow the log.
//! The indexes that rank by live counts also follow the popularity counts.

mod products;
mod search;

pub use search::{PreparedSearch, ShardSearch};

use crate::algorithm::{PartBytes, ShardItems};
use crate::availability::AvailabilityTracker;
use crate::filter_evaluator::{EvaluatedFilter, FilterEvaluator};
use crate::index::ModelIndex;
use crate::models::LoadedModel;
use crate::popularity::exposure_report::ExposureScan;
use crate::popularity::{ItemStatus, PopularityIndex};
use crate::products::{ProductDirectory, ShardProductAssignments};
use crate::received_counts::ReceivedCounts;
use crate::search_cache::{CachingSearcher, SearchCache};
use crate::titles::TitleIndex;
use crate::unliked::UnlikedItems;
use docent_index::{IndexSettings, ItemSubset, SearchEngineKind};
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{CATALOG_COUNTS_WORKER, PopularityCountsChunk};
use docent_shard::ApplyEffects;
use docent_shard::deleted_labels::scan_deleted_labels;
use docent_shard::item::{scan_deleted_items, scan_items};
use docent_shard::item_import::store_rows::scan_store_rows;
use docent_shard::view::StateView;
use docent_types::burst::SuspectedBurst;
use docent_types::item::ItemState;
use docent_types::scratch::ScratchSpace;
use docent_types::{Error, ErrorKind, ItemId, Result, ShardId, SlotRange};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The serving state of one replica of an item shard.
#[derive(Debug)]
pub struct ItemTable {
    slots: SlotRange,
    settings: IndexSettings,
    engine: SearchEngineKind,
    disabled_scoring: Vec<String>,
    popularity: Arc<RwLock<PopularityIndex>>,
    filter_evaluator: FilterEvaluator,
    search_cache: SearchCache,
    titles: TitleIndex,
    /// Follows `popularity`. To avoid deadlocks, always lock it before popularity and the facets.
    unliked: RwLock<UnlikedItems>,
    /// The items' products, for each product attribute in use.
    products: RwLock<BTreeMap<String, Arc<ShardProductAssignments>>>,
    received_counts: Mutex<ReceivedCounts>,
    /// The changes of counts that the indexes have not been given yet. This lock is also held from reading counts until
    /// the indexes have them, so that older counts never overwrite newer ones. Lock it before `popularity`.
    unpublished_counts: Mutex<UnpublishedCounts>,
    /// The number of rounds of fetching counts so far, or [`COMPLETE_COUNTS`] once all user shards have responded.
    count_fetch_rounds: AtomicU32,
    indexes: RwLock<BTreeMap<u64, Arc<ModelIndex>>>,
    /// The new indexes that already follow all changes, but cannot be searched until they have all live counts.
    loading_indexes: RwLock<BTreeMap<u64, Arc<ModelIndex>>>,
    /// The items' availability windows. This lock also serializes updates: it is held while effects are applied and
    /// while a new index catches up, so that the index misses none.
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

/// After this many rounds in which some user shard did not respond, popularity is served without that shard's counts.
const MAX_COUNT_FETCH_ROUNDS: u32 = 100;
/// Takes the place of the number of rounds once every user shard has responded in one of them.
const COMPLETE_COUNTS: u32 = u32::MAX;

/// A guard that keeps committed changes from being applied to the table while it is held.
pub type EffectsPauseGuard<'a> = MutexGuard<'a, AvailabilityTracker>;

impl ItemTable {
    /// Builds the serving state of a replica from its stored state. `now_ms` decides which items are available.
    pub fn open(
        slots: SlotRange,
        (engine, settings): (SearchEngineKind, IndexSettings),
        view: &dyn StateView,
        now_ms: i64,
    ) -> Result<ItemTable> {
        let table = ItemTable {
            slots,
            settings,
            engine,
            disabled_scoring: Vec::new(),
            popularity: Arc::default(),
            filter_evaluator: FilterEvaluator::default(),
            search_cache: SearchCache::new(slots),
            titles: TitleIndex::default(),
            unliked: RwLock::default(),
            products: RwLock::default(),
            received_counts: Mutex::default(),
            unpublished_counts: Mutex::default(),
            count_fetch_rounds: AtomicU32::new(0),
            indexes: RwLock::default(),
            loading_indexes: RwLock::default(),
            availability: Mutex::new(AvailabilityTracker::new(now_ms)),
        };
        table.reload(view)?;
        Ok(table)
    }

    /// Applies the setting `serving.disabled_scoring`. Call it before any version is staged.
    pub fn disable_scoring(&mut self, names: &[String]) {
        self.disabled_scoring = names.to_vec();
    }

    /// Rebuilds the state from `view`, at startup and after a snapshot was installed. Drops all indexes, which must be
    /// staged again.
    pub fn reload(&self, view: &dyn StateView) -> Result<()> {
        let mut availability = self.pause_effects();
        availability.clear();
        self.titles.clear();
        let mut popularity = self.popularity.write();
        popularity.clear_items_keeping_counts();
        let mut facets = self.filter_evaluator.facets_mut();
        facets.clear();
        scan_items(view, self.slots, &mut |state| {
            let is_visible = availability.upsert_item(&state);
            popularity.upsert_item(&state.item, is_visible);
            facets.upsert_item(&state.item);
            Ok(ControlFlow::Continue(()))
        })?;
        scan_store_rows(view, self.slots, &mut |row| facets.set_store_row(&row))?;
        scan_deleted_items(view, self.slots, &mut |id| popularity.set_status(&id, ItemStatus::Deleted))?;
        drop(facets);
        drop(popularity);
        self.reload_products();

        self.indexes.write().clear();
        self.loading_indexes.write().clear();
        Ok(())
    }

    /// Keeps committed changes from being applied to the table until the guard is dropped.
    pub fn pause_effects(&self) -> EffectsPauseGuard<'_> {
        self.availability.lock()
    }

    /// Applies the changes that committed commands made. A query that starts after this returns sees them.
    pub fn apply_effects(&self, effects: &[ApplyEffects]) {
        let mut availability = self.pause_effects();
        let adjusted_effects: Vec<Cow<'_, ApplyEffects>> =
            effects.iter().map(|effect| availability.adjust_effects(effect)).collect();
        self.apply_adjusted_effects(&adjusted_effects);
        self.titles.apply_effects(effects);
    }

    /// Advances the clock: shows and hides items according to their availability, moves windows and decays older likes.
    pub fn advance_to(&self, now_ms: i64) {
        let mut availability = self.pause_effects();
        let effects = availability.advance_to(now_ms);
        self.apply_adjusted_effects(&[Cow::Owned(effects)]);
        self.popularity.write().set_time(now_ms);
        drop(availability);
        self.update_unliked();
        self.search_cache.remove_expired();
        self.titles.clear_if_idle(now_ms);
    }

    /// Divides the memory for cached results among this many collections. Returns true if this table needs a share.
    pub fn share_search_cache(&self, busy_collection_count: usize) -> bool {
        self.search_cache.share_among(busy_collection_count)
    }

    /// Returns the index of the items' titles.
    pub fn titles(&self) -> &TitleIndex {
        &self.titles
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

    fn apply_adjusted_effects(&self, effects: &[Cow<'_, ApplyEffects>]) {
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
        let mut popularity = self.popularity.write();
        for effect in effects {
            for ItemState { item, is_taken_down, .. } in &effect.items_upserted {
                let previous_status = popularity.status(&item.item_id);
                popularity.upsert_item(item, !is_taken_down);
                affects_searches |= popularity.status(&item.item_id) != previous_status;
            }
            for id in &effect.items_taken_down {
                popularity.set_status(id, ItemStatus::Hidden);
            }
            for id in &effect.items_restored {
                popularity.set_status(id, ItemStatus::Visible);
            }
            for id in &effect.items_deleted {
                popularity.set_status(id, ItemStatus::Deleted);
            }
            for id in &effect.items_forgotten {
                popularity.set_status(id, ItemStatus::Unknown);
            }
        }
        drop(popularity);

        for index in self.maintained_indexes() {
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
        for id in effects.iter().flat_map(|effect| &effect.items_deleted) {
            if matches!(self.popularity().status(id), ItemStatus::Deleted | ItemStatus::Unknown) {
                self.filter_evaluator.facets_mut().remove(id);
                self.remove_from_products(id);
            }
        }

        // A filter that reads a changed field is evaluated again, which gives its searches other keys.
        if affects_searches {
            self.search_cache.invalidate();
        }
    }

    /// Returns the indexes that must follow changes, which include those that are still loading their live counts.
    fn maintained_indexes(&self) -> Vec<Arc<ModelIndex>> {
        // An index is installed before it leaves `loading_indexes`, so reading in this order cannot miss one.
        let mut indexes: Vec<Arc<ModelIndex>> = self.loading_indexes.read().values().cloned().collect();
        indexes.extend(self.indexes.read().values().cloned());
        indexes
    }

    fn live_count_indexes(&self) -> Vec<Arc<ModelIndex>> {
        let mut indexes = self.maintained_indexes();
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
            let mut ids = self.popularity().ids_after(last_id.as_ref(), LIVE_COUNTS_BATCH_ITEMS);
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

    /// Like [`ItemTable::index`], for searches whose results may be reused.
    fn caching_searcher(&self, version: u64) -> Result<CachingSearcher<'_>> {
        // The generation is read first, because an index that has been replaced no longer follows the changes.
        let generation = self.search_cache.generation();
        Ok(CachingSearcher { cache: &self.search_cache, generation, version, index: self.index(version)? })
    }

    /// Returns the index of a version. Fails with `Unavailable`, so that the caller tries another replica.
    pub fn index(&self, version: u64) -> Result<Arc<ModelIndex>> {
        let indexes = self.indexes.read();
        indexes.get(&version).cloned().ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("model version {version} is not loaded for this shard"))
        })
    }

    /// Returns true if a version's index is missing or should be rebuilt.
    pub fn needs_index_build(&self, version: u64) -> bool {
        self.index(version).map_or(true, |index| index.retriever().needs_rebuild())
    }

    /// Returns true if a version's index is loaded.
    pub fn has_index(&self, version: u64) -> bool {
        self.indexes.read().contains_key(&version)
    }

    /// Returns true if a version's index is loaded and, if it ranks by live counts, has received them. Before that it
    /// can be searched too, but may rank differently from the other replicas.
    pub fn is_version_ready(&self, version: u64) -> bool {
        self.index(version).is_ok_and(|index| self.has_popularity_counts() || !index.retriever().uses_live_counts())
    }

    /// Builds and installs the index of a version. `view` must return the replica's current state each time it is
    /// called.
    ///
    /// The log keeps being applied during the build. Effects are paused only near the end, while the index catches up.
    ///
    /// # Errors
    /// Those of the build, and `Unavailable` if the table was reloaded meanwhile.
    pub fn stage_version(
        &self,
        loaded: &LoadedModel,
        parts: Vec<PartBytes>,
        scratch: &dyn ScratchSpace,
        view: impl Fn() -> Result<Arc<dyn StateView>>,
    ) -> Result<()> {
        let version = loaded.version;
        let initial_view = view()?;
        let shard_items = ShardItems {
            slots: self.slots,
            engine: self.engine,
            settings: &self.settings,
            scratch: Some(scratch),
            disabled_scoring: &self.disabled_scoring,
            for_each_item: &|visit| self.for_each_item(&*initial_view, |state| visit(&state)),
        };
        let index = match &loaded.product_attribute {
            Some(attribute) => self.build_product_index(&*loaded.model, attribute, parts, &shard_items)?,
            None => ModelIndex::build(&*loaded.model, parts, &shard_items)?,
        };
        drop(initial_view);
        self.install_index(version, index, view)
    }

    /// Brings a new index up to date with the items and the live counts, and makes it searchable.
    fn install_index(
        &self,
        version: u64,
        index: ModelIndex,
        view: impl Fn() -> Result<Arc<dyn StateView>>,
    ) -> Result<()> {
        // Labels are loaded before the log is paused, so that the second pass has only the latest deletions to add.
        let now_ms = self.pause_effects().now_ms();
        self.load_deleted_labels(&index, &*view()?, now_ms)?;

        // Catch up with the changes that were applied during the build.
        let mut availability = self.pause_effects();
        let mut existing_ids = HashSet::new();
        self.for_each_item(&*view()?, |state| {
            existing_ids.insert(state.item.item_id.as_arc().clone());
            let is_visible = availability.upsert_item(&state);
            index.upsert_item(&ItemState { is_taken_down: !is_visible, ..state });
        })?;
        index.retain_items(&existing_ids);
        self.load_deleted_labels(&index, &*view()?, now_ms)?;
        // The table may have been reloaded since an earlier index of this version was searched.
        self.search_cache.invalidate();
        let index = Arc::new(index);
        if !index.retriever().uses_live_counts() {
            self.indexes.write().insert(version, index);
            return Ok(());
        }
        self.loading_indexes.write().insert(version, index.clone());
        drop(availability);

        self.publish_all_live_counts(std::slice::from_ref(&index));
        let _paused = self.pause_effects();
        if !self.loading_indexes.read().contains_key(&version) {
            let message = format!("the shard's state was replaced while model version {version} was being staged");
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        self.indexes.write().insert(version, index);
        self.loading_indexes.write().remove(&version);
        Ok(())
    }

    fn load_deleted_labels(&self, index: &ModelIndex, view: &dyn StateView, now_ms: i64) -> Result<()> {
        /// A version is expected to be trained on a deleted item's likes within this time.
        const RECENT_DELETION_MS: i64 = 7 * 86_400_000;

        scan_deleted_labels(view, self.slots, &mut |labels| {
            let is_recent =
                labels.expires_ms.is_some_and(|deleted_ms| now_ms.saturating_sub(deleted_ms) < RECENT_DELETION_MS);
            index.retriever().set_deleted_labels(labels, is_recent);
        })
    }

    fn for_each_item(&self, view: &dyn StateView, mut visit: impl FnMut(ItemState)) -> Result<()> {
        scan_items(view, self.slots, &mut |state| {
            visit(state);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Drops the index of every version for which `should_keep` returns false.
    pub fn retain_versions(&self, should_keep: impl Fn(u64) -> bool) {
        self.indexes.write().retain(|version, _| should_keep(*version));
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

    /// Fits the click model to the counts that have been merged so far.
    pub fn refit_click_model(&self) {
        let model = self.popularity().fit_click_model();
        let is_first = model.is_some() && !self.is_exposure_known();
        docent_runtime::threads::block_in_place_if(is_first, || self.popularity.write().set_click_model(model));
    }

    /// Returns what [`crate::click_rates::UserExposure::new`] needs to know about each item, or `None` for an unknown one.
    pub fn click_payloads(&self, ids: &[ItemId]) -> Vec<Option<Vec<f32>>> {
        let popularity = self.popularity();
        ids.iter().map(|id| popularity.click_payload(id)).collect()
    }

    /// Starts a pass that sums the items' showings by day.
    ///
    /// # Errors
    /// `Unavailable` until this replica has received the popularity counts.
    pub fn scan_exposure(&self, products: Option<Arc<ProductDirectory>>) -> Result<ExposureScan> {
        self.check_popularity_counts()?;
        Ok(ExposureScan::new(self.popularity.clone(), products))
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

    fn check_popularity_counts(&self) -> Result<()> {
        if !self.has_popularity_counts() {
            return Err(loading_counts_error());
        }
        Ok(())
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

    /// Returns true once every user shard has sent its counts, or the missing ones have been waited for long enough.
    pub fn has_popularity_counts(&self) -> bool {
        self.count_fetch_rounds.load(Ordering::Relaxed) >= MAX_COUNT_FETCH_ROUNDS
    }

    /// Returns true if a search would rank by counts that some user shard has not sent since this replica was opened.
    /// `model_version` is given for a search that uses nothing but that version's index.
    pub fn ranks_by_incomplete_counts(&self, model_version: Option<u64>) -> bool {
        if self.count_fetch_rounds.load(Ordering::Relaxed) == COMPLETE_COUNTS {
            return false;
        }
        model_version.is_none_or(|version| self.index(version).is_ok_and(|index| index.retriever().uses_live_counts()))
    }

    /// Records a round of fetching counts. `is_complete` means that every user shard responded.
    pub fn record_count_fetch_round(&self, is_complete: bool) {
        let previous_rounds = self.count_fetch_rounds.load(Ordering::Relaxed);
        let rounds = if is_complete { COMPLETE_COUNTS } else { previous_rounds.saturating_add(1) };
        self.count_fetch_rounds.store(rounds, Ordering::Relaxed);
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

    /// Returns up to `n` items that have events but no record.
    pub fn orphan_items(&self, n: usize) -> Vec<ItemId> {
        self.popularity().orphan_items(n)
    }

    /// Returns the `limit` largest bursts of newcomers in the last week. It visits every item of the shard.
    pub fn suspected_bursts(&self, limit: usize) -> Vec<SuspectedBurst> {
        self.popularity().suspected_bursts(limit)
    }

    /// Returns the number of stored events for an item, as last reported by the user shards.
    pub fn event_count(&self, id: &ItemId) -> u64 {
        self.popularity().event_count(id)
    }

    /// Returns the number of items that can be recommended.
    pub fn visible_count(&self) -> u64 {
        self.popularity().visible_count()
    }

    /// Returns the virtual workers (ranges of 64 slots) whose counts this shard needs: those that it contains, and
    /// [`CATALOG_COUNTS_WORKER`].
    pub fn counted_virtual_workers(&self) -> impl Iterator<Item = u16> + use<> {
        let contained = self.slots.first / SLOTS_PER_VIRTUAL_WORKER..self.slots.end / SLOTS_PER_VIRTUAL_WORKER;
        contained.chain([CATALOG_COUNTS_WORKER])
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
            is_needed && received_counts.accepts(*user_shard, chunk)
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

//! Builds the index of a model version over several shards of an [`ItemTable`], while their logs are being applied.

use super::layout::SlotSourceId;
use super::{ItemShardHandle, ItemTable};
use crate::algorithm::{PartBytes, ShardItems};
use crate::index::ModelIndex;
use crate::models::LoadedModel;
use crate::popularity::ItemStatus;
use crate::search_cache::CachingSearcher;
use crate::slot_set::SlotSet;
use docent_shard::StateView;
use docent_shard::items::deleted_labels::scan_items_and_deleted_labels;
use docent_shard::items::state_machine::scan_items;
use docent_types::item::{Item, ItemState};
use docent_types::scratch::ScratchSpace;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::ops::ControlFlow;
use std::sync::Arc;

/// A version is expected to be trained on a deleted item's likes within this time.
const RECENT_DELETION_MS: i64 = 7 * 86_400_000;

/// A version's index with the slots that it covers.
#[derive(Clone, Debug)]
pub(super) struct TableIndex {
    index: Arc<ModelIndex>,
    /// The slots whose items it was built with.
    built_slots: SlotSet,
    /// Those of them whose changes it has followed ever since.
    current_slots: SlotSet,
}

/// Returns a replica's current state each time it is called.
type ReadState<'a> = dyn Fn() -> Result<Arc<dyn StateView>> + 'a;

/// A shard for which an index is being built.
pub struct IndexedShard<'a> {
    shard: &'a ItemShardHandle,
    source_id: SlotSourceId,
    view: Box<ReadState<'a>>,
}

impl<'a> IndexedShard<'a> {
    /// `view` must return the replica's current state each time it is called. Fails with `Unavailable` unless the shard
    /// [is loaded](ItemShardHandle::is_loaded).
    pub fn new(
        shard: &'a ItemShardHandle,
        view: impl Fn() -> Result<Arc<dyn StateView>> + 'a,
    ) -> Result<IndexedShard<'a>> {
        Ok(IndexedShard { shard, source_id: shard.source_id()?, view: Box::new(view) })
    }
}

fn slots_of(shards: &[IndexedShard<'_>]) -> SlotSet {
    shards.iter().map(|indexed| indexed.shard.slots()).collect()
}

impl ItemTable {
    /// Returns the index of a version, whichever shards it has.
    pub fn index(&self, version: u64) -> Result<Arc<ModelIndex>> {
        self.index_for(version, SlotSet::default())
    }

    /// Returns the index of a version if it has the current items of `slots`, and otherwise `Unavailable`.
    pub(super) fn index_for(&self, version: u64, slots: SlotSet) -> Result<Arc<ModelIndex>> {
        match self.indexes.read().get(&version) {
            Some(found) if found.current_slots.contains_all(slots) => Ok(found.index.clone()),
            _ => {
                Err(Error::new(ErrorKind::Unavailable, format!("model version {version} is not loaded for this shard")))
            }
        }
    }

    /// Returns the slots of which a version's index has items, current or not.
    pub(super) fn indexed_slots(&self, version: u64) -> SlotSet {
        self.indexes.read().get(&version).map(|found| found.built_slots).unwrap_or_default()
    }

    /// Like [`ItemTable::index`], for searches whose results may be reused.
    pub(super) fn caching_searcher(&self, version: u64) -> Result<CachingSearcher<'_>> {
        // The generation is read first, because an index that has been replaced no longer follows the changes.
        let generation = self.search_cache.generation();
        Ok(CachingSearcher { cache: &self.search_cache, generation, version, index: self.index(version)? })
    }

    /// Drops the index of every version for which `should_keep` returns false.
    pub fn retain_versions(&self, should_keep: impl Fn(u64) -> bool) {
        self.indexes.write().retain(|version, _| should_keep(*version));
    }

    /// Returns the indexes that must follow the changes in `slots`, which include those that are still loading.
    pub(super) fn maintained_indexes(&self, slots: SlotSet) -> Vec<Arc<ModelIndex>> {
        // An index is installed before it leaves `loading_indexes`, so reading in this order cannot miss one.
        let mut all: Vec<TableIndex> = self.loading_indexes.read().values().cloned().collect();
        all.extend(self.indexes.read().values().cloned());
        all.into_iter().filter(|found| found.current_slots.overlaps(slots)).map(|found| found.index).collect()
    }

    /// Records that the items in `slots` are about to change without the indexes.
    pub(super) fn invalidate_indexes(&self, slots: SlotSet) {
        let _changes_paused = self.availability.lock();
        for indexes in [&self.loading_indexes, &self.indexes] {
            for index in indexes.write().values_mut() {
                index.current_slots = index.current_slots.without(slots);
            }
        }
        self.indexes.write().retain(|_, index| !index.current_slots.is_empty());
    }

    /// Returns true if a version's index lacks some of `slots`, has items that the table has released, or has changed
    /// so much that it should be rebuilt.
    pub fn needs_index_build(&self, version: u64, slots: SlotSet) -> bool {
        let Ok(index) = self.index_for(version, slots) else { return true };
        !self.slots().contains_all(self.indexed_slots(version)) || index.retriever().needs_rebuild()
    }

    /// Builds and installs the index of a version over `shards`, from the parts that overlap them.
    ///
    /// The logs keep being applied during the build. Near the end, each is paused while the index catches up with it.
    ///
    /// # Errors
    /// Those of the build, and `Unavailable` if a split has left the new index with fewer of the open shards than the
    /// one that it would replace.
    pub fn stage_version(
        &self,
        loaded: &LoadedModel,
        parts: Vec<PartBytes>,
        scratch: &dyn ScratchSpace,
        shards: &[IndexedShard<'_>],
    ) -> Result<()> {
        let initial_views = shards.iter().map(|indexed| (indexed.view)()).collect::<Result<Vec<_>>>()?;
        let now_ms = self.availability.lock().now_ms();
        let shard_items = ShardItems {
            slots: slots_of(shards),
            engine: self.engine,
            settings: &self.settings,
            scratch: Some(scratch),
            disabled_scoring: &self.disabled_scoring,
            for_each_item: &|visit| {
                for (indexed, view) in shards.iter().zip(&initial_views) {
                    scan_items(&**view, indexed.shard.slots, &mut |state| {
                        // An index that had to hide many expired items afterwards would need a rebuild at once.
                        let is_taken_down = state.is_taken_down || !state.item.is_available(now_ms);
                        visit(&ItemState { is_taken_down, ..state });
                        Ok(ControlFlow::Continue(()))
                    })?;
                }
                Ok(())
            },
        };
        let index = match &loaded.product_attribute {
            Some(attribute) => self.build_product_index(&*loaded.model, attribute, parts, &shard_items)?,
            None => ModelIndex::build(&*loaded.model, parts, &shard_items)?,
        };
        drop(initial_views);
        self.install_index(loaded.version, index, shards)
    }

    /// Brings a new index up to date with the items and the live counts, and makes it searchable.
    pub(super) fn install_index(&self, version: u64, index: ModelIndex, shards: &[IndexedShard<'_>]) -> Result<()> {
        let index = Arc::new(index);
        let slots = slots_of(shards);
        let loading = TableIndex { index: index.clone(), built_slots: slots, current_slots: slots };
        self.loading_indexes.write().insert(version, loading);
        let caught_up_slots = self.catch_up(&index, shards);

        let changes_paused = self.availability.lock();
        let replaced = caught_up_slots.and_then(|caught_up| self.publish_index(version, slots.without(caught_up)));
        self.loading_indexes.write().remove(&version);
        // Freeing a large index takes long.
        drop(changes_paused);
        replaced.map(drop)
    }

    /// Makes a loading index searchable, except for `outdated_slots`. Returns the index that it replaces.
    fn publish_index(&self, version: u64, outdated_slots: SlotSet) -> Result<Option<TableIndex>> {
        let mut loaded = self.loading_indexes.read()[&version].clone();
        loaded.current_slots = loaded.current_slots.without(outdated_slots);
        let served_slots = self.indexes.read().get(&version).map(|old| old.current_slots).unwrap_or_default();
        if served_slots.without(loaded.current_slots).overlaps(self.layout.read().open_slots()) {
            let message = format!("the item shards changed while model version {version} was being staged");
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let replaced = self.indexes.write().insert(version, loaded);
        self.search_cache.invalidate();
        Ok(replaced)
    }

    /// Gives an index that already follows all changes those that were applied while it was being built. Returns the
    /// slots of the shards that were neither reloaded nor split meanwhile.
    fn catch_up(&self, index: &Arc<ModelIndex>, shards: &[IndexedShard<'_>]) -> Result<SlotSet> {
        for id in index.retriever().item_ids() {
            let id = ItemId::new(id)?;
            let _changes_paused = self.availability.lock();
            let status = self.popularity().status(&id);
            if matches!(status, ItemStatus::Deleted | ItemStatus::Unknown) {
                index.retriever().delete_item(id.as_str());
            }
        }
        let mut caught_up_slots = SlotSet::default();
        for indexed in shards {
            let result = self.catch_up_with_shard(index, indexed);
            if indexed.shard.check_source(indexed.source_id).is_ok() {
                result?;
                caught_up_slots = caught_up_slots.union(indexed.shard.slots());
            }
        }
        if index.retriever().uses_live_counts() {
            self.publish_all_live_counts(std::slice::from_ref(index));
        }
        Ok(caught_up_slots)
    }

    fn catch_up_with_shard(&self, index: &ModelIndex, indexed: &IndexedShard<'_>) -> Result<()> {
        let shard = indexed.shard;
        let _effects_paused = shard.pause_effects();
        let view = (indexed.view)()?;
        let mut upsert_item = |state: ItemState| -> Result<()> {
            let mut availability = self.availability.lock();
            // Once a child has taken over, the parent's items are out of date.
            shard.check_source(indexed.source_id)?;
            let is_visible = availability.upsert_item(&state);
            index.upsert_item(&ItemState { is_taken_down: !is_visible, ..state });
            Ok(())
        };

        let now_ms = self.availability.lock().now_ms();
        let mut set_labels = |labels: &Item| {
            let is_recent =
                labels.expires_ms.is_some_and(|deleted_ms| now_ms.saturating_sub(deleted_ms) < RECENT_DELETION_MS);
            let _changes_paused = self.availability.lock();
            index.retriever().set_deleted_labels(labels, is_recent);
        };
        scan_items_and_deleted_labels(&*view, shard.slots, &mut upsert_item, &mut set_labels)
    }
}

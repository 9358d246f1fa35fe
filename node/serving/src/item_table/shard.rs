//! [`ItemShardHandle`]: one replica's part of an [`ItemTable`].

use super::layout::SlotSourceId;
use super::{ItemTable, loading_counts_error};
use crate::index::ModelIndex;
use crate::popularity::ItemStatus;
use crate::popularity::exposure_report::ExposureScan;
use crate::products::{ProductDirectory, ShardProductAssignments};
use crate::slot_set::SlotSet;
use crate::titles::TitleIndex;
use docent_shard::lifecycle::split::{SplitPhase, SplitRecord};
use docent_shard::{ApplyEffects, StateView};
use docent_types::burst::SuspectedBurst;
use docent_types::{Error, ErrorKind, ItemId, Result, SlotRange};
use parking_lot::{Mutex, MutexGuard};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// After this many rounds in which some user shard did not respond, popularity is served without that shard's counts.
const MAX_COUNT_FETCH_ROUNDS: u32 = 100;
/// Takes the place of the number of rounds once every user shard has responded in one of them.
const COMPLETE_COUNTS: u32 = u32::MAX;
/// A search by prefix lets writes proceed after reading this many ids, most of which may be those of deleted items.
const IDS_PER_LOCK: usize = 2_048;

/// Passes a replica's changes to the table that it shares with the node's other item replicas, and reads its own items
/// from there. After it is dropped, [`ItemTable::release_closed_shards`] removes them.
#[derive(Debug)]
pub struct ItemShardHandle {
    table: Arc<ItemTable>,
    pub(super) slots: SlotRange,
    /// The id under which the shard last became the source of its slots.
    source_id: Mutex<SlotSourceId>,
    /// Held while the shard's changes are applied, and while a new index reads its items. Lock it before any of the
    /// table's locks.
    applying: Mutex<()>,
    titles: TitleIndex,
    /// The number of rounds of fetching counts so far, or [`COMPLETE_COUNTS`] once all user shards have responded.
    count_fetch_rounds: AtomicU32,
}

impl Drop for ItemShardHandle {
    fn drop(&mut self) {
        self.table.layout.write().close_shard(self.slots);
    }
}

impl ItemShardHandle {
    /// Adds a replica to `table`, and loads its stored state. `split` is its split record in that state.
    pub fn open(
        table: Arc<ItemTable>,
        slots: SlotRange,
        view: &dyn StateView,
        split: SplitRecord,
    ) -> Result<ItemShardHandle> {
        let loading = table.loading.lock();
        table.layout.write().open_shard(slots);
        drop(loading);
        let shard = ItemShardHandle {
            table,
            slots,
            source_id: Mutex::default(),
            applying: Mutex::default(),
            titles: TitleIndex::default(),
            count_fetch_rounds: AtomicU32::new(0),
        };
        shard.reload(view, split)?;
        Ok(shard)
    }

    /// Replaces the shard's items, as after a snapshot was installed. No index has them until it is built again.
    ///
    /// The child of a split leaves the table to its parent until it is activated, and a parent leaves it to an active
    /// child.
    pub fn reload(&self, view: &dyn StateView, split: SplitRecord) -> Result<()> {
        let _applying = self.pause_effects();
        self.titles.clear();
        if matches!(split.phase, SplitPhase::Receiving | SplitPhase::Received) {
            return Ok(());
        }
        let _loading = self.table.loading.lock();
        // With this lock, no change from the previous source is under way.
        let changes_paused = self.table.availability.lock();
        if self.table.layout.read().has_descendant(self.slots(), &split) {
            return Ok(());
        }
        self.table.layout.write().clear_source(self.slots());
        drop(changes_paused);

        self.table.replace_items(self.slots, view)?;
        self.become_source(split);
        Ok(())
    }

    fn become_source(&self, split: SplitRecord) {
        let id = self.table.layout.write().replace_source(self.slots(), split);
        *self.source_id.lock() = id;
    }

    /// Applies the changes that committed commands made. A query that starts after this returns sees them.
    pub fn apply_effects(&self, effects: &[ApplyEffects]) {
        let _applying = self.pause_effects();
        self.titles.apply_effects(effects);
        let mut availability = self.table.availability.lock();
        if self.is_loaded() {
            let adjusted: Vec<_> = effects.iter().map(|effect| availability.adjust_effects(effect)).collect();
            self.table.apply_adjusted_effects(&adjusted, self.slots());
            self.table.review_stubs(&mut availability);
        }
    }

    /// Like [`Self::apply_effects`] for commands that include a step of a split. `view` and `split` are the state
    /// after them.
    ///
    /// A child that is activated takes over its parent's items and their indexes. Only if the parent's local replica
    /// lags behind does it have to load its own.
    pub fn apply_split_step(&self, effects: &[ApplyEffects], view: &dyn StateView, split: SplitRecord) -> Result<()> {
        if split.phase.owns_slots() && !self.is_loaded() {
            let changes_paused = self.table.availability.lock();
            if !self.table.layout.read().has_final_state_of_parent(self.slots(), &split) {
                drop(changes_paused);
                return self.reload(view, split);
            }
            // The table lacks the effects so far, so the state must not pass for the final one of a further split.
            let mut at_activation = split;
            at_activation.phase = SplitPhase::Serving;
            self.become_source(at_activation);
        }
        self.apply_effects(effects);
        if let Ok(id) = self.source_id() {
            self.table.layout.write().update_split_record(id, split);
        }
        Ok(())
    }

    /// Keeps the shard's committed changes from being applied to the table until the guard is dropped.
    pub(super) fn pause_effects(&self) -> MutexGuard<'_, ()> {
        self.applying.lock()
    }

    /// Returns true if the table has this shard's items and follows its log.
    pub fn is_loaded(&self) -> bool {
        self.source_id().is_ok()
    }

    /// Fails with `Unavailable` unless the shard [is loaded](Self::is_loaded).
    pub(super) fn source_id(&self) -> Result<SlotSourceId> {
        let id = *self.source_id.lock();
        self.check_source(id)?;
        Ok(id)
    }

    /// Fails with `Unavailable` if the shard's items have been replaced since [`Self::source_id`] returned `id`.
    pub(super) fn check_source(&self, id: SlotSourceId) -> Result<()> {
        if !self.table.layout.read().is_source(self.slots(), id) {
            let message = "this replica is reloading its items or has been split; try another replica";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    pub fn table(&self) -> &Arc<ItemTable> {
        &self.table
    }

    pub fn slots(&self) -> SlotSet {
        self.slots.into()
    }

    /// Returns true if an item id belongs to this shard.
    pub fn owns(&self, id: &str) -> bool {
        self.slots.contains(self.table.hasher.slot(id))
    }

    /// Returns the first `n` ids from `first_id` on that start with `prefix`, in ascending order. They include stubs and
    /// items that are taken down. Fails with `Unavailable` unless the shard [is loaded](Self::is_loaded).
    pub fn ids_with_prefix(&self, prefix: &str, first_id: ItemId, n: usize) -> Result<Vec<ItemId>> {
        let source_id = self.source_id()?;
        let mut ids = Vec::new();
        let mut next_id = Some(first_id);
        while let Some(start) = next_id.take() {
            let popularity = self.table.popularity();
            for (read_count, (id, slot)) in popularity.ids_from(Bound::Included(&start)).enumerate() {
                if ids.len() == n || !id.as_str().starts_with(prefix) {
                    break;
                }
                if read_count == IDS_PER_LOCK {
                    next_id = Some(id.clone());
                    break;
                }
                if self.slots.contains(slot)
                    && matches!(popularity.status(id), ItemStatus::Visible | ItemStatus::Hidden)
                {
                    ids.push(id.clone());
                }
            }
        }
        self.check_source(source_id)?;
        Ok(ids)
    }

    /// Returns the index of the items' titles.
    pub fn titles(&self) -> &TitleIndex {
        &self.titles
    }

    /// Returns the products of this shard's items; see [`ItemTable::products`]. Fails with `Unavailable` unless the shard
    /// [is loaded](Self::is_loaded).
    pub fn products(&self, attribute: &str) -> Result<Arc<ShardProductAssignments>> {
        self.source_id()?;
        Ok(self.table.products(attribute, self.slots()))
    }

    /// Returns the index of a version, which may have the items of other shards too. Fails with `Unavailable`, so that
    /// the caller tries another replica.
    pub fn index(&self, version: u64) -> Result<Arc<ModelIndex>> {
        self.table.index_for(version, self.slots())
    }

    /// Returns true if a version's index is loaded and, if it ranks by live counts, has received them. Before that it
    /// can be searched too, but may rank differently from the other replicas.
    pub fn is_version_ready(&self, version: u64) -> bool {
        self.index(version).is_ok_and(|index| self.has_popularity_counts() || !index.retriever().uses_live_counts())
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

    pub(super) fn check_popularity_counts(&self) -> Result<()> {
        if !self.has_popularity_counts() {
            return Err(loading_counts_error());
        }
        Ok(())
    }

    /// Starts a pass that sums the items' showings by day.
    ///
    /// # Errors
    /// `Unavailable` until this replica has received the popularity counts.
    pub fn scan_exposure(&self, products: Option<Arc<ProductDirectory>>) -> Result<ExposureScan> {
        self.check_popularity_counts()?;
        Ok(ExposureScan::new(self.table.popularity.clone(), products, self.slots()))
    }

    /// Returns up to `n` items that have events but no record.
    pub fn orphan_items(&self, n: usize) -> Vec<ItemId> {
        self.table.popularity().orphan_items(n, |id| self.owns(id.as_str()))
    }

    /// Returns the `limit` largest bursts of newcomers in the last week. It visits every item of the table.
    pub fn suspected_bursts(&self, limit: usize) -> Vec<SuspectedBurst> {
        self.table.popularity().suspected_bursts(limit, |id| self.owns(id.as_str()))
    }

    /// Returns the number of items that can be recommended.
    pub fn visible_count(&self) -> u64 {
        self.table.visible_count(self.slots())
    }
}

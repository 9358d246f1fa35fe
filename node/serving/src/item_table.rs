//! The in-memory state of an item shard's replica: popularity, and one index per model version. Both follow the log.

use crate::algorithm::{PartBytes, RetrievalRequest, ServingModel, ShardItems};
use crate::availability::AvailabilityTracker;
use crate::filter_evaluator::{EvaluatedFilter, FilterEvaluator, check_deadline};
use crate::index::ModelIndex;
use crate::popularity::{ItemStatus, PopularityFilter, PopularityIndex};
use docent_index::{IndexSettings, ItemSubset, SearchEngineKind};
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_runtime::Deadline;
use docent_shard::ApplyEffects;
use docent_shard::item::{scan_deleted_items, scan_items};
use docent_shard::popularity_counts::{PopularityCounts, day_number};
use docent_shard::record::decode;
use docent_shard::view::StateView;
use docent_types::item::ItemState;
use docent_types::query::ScoredItem;
use docent_types::{Error, ErrorKind, ItemId, Result, ShardId, SlotRange, TenantId};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The serving state of one replica of an item shard.
#[derive(Debug)]
pub struct ItemTable {
    slots: SlotRange,
    settings: IndexSettings,
    engine: SearchEngineKind,
    popularity: RwLock<PopularityIndex>,
    filter_evaluator: FilterEvaluator,
    /// The latest popularity counts from each user shard, in one chunk for each virtual worker (range of item slots).
    received_counts: Mutex<BTreeMap<(ShardId, u16), PopularityCountsChunk>>,
    /// The number of rounds of fetching counts so far, or [`MAX_COUNT_FETCH_ROUNDS`] once all user shards have
    /// responded.
    count_fetch_rounds: AtomicU32,
    indexes: RwLock<BTreeMap<u64, Arc<ModelIndex>>>,
    /// The items' availability windows. This lock also serializes updates: it is held while effects are applied and
    /// while a new index catches up, so that the index misses none.
    availability: Mutex<AvailabilityTracker>,
}

/// After this many rounds in which some user shard did not respond, popularity is served without that shard's counts.
const MAX_COUNT_FETCH_ROUNDS: u32 = 100;

/// The number of boost tiers searched between two checks of the deadline. An index searches them in one pass over its
/// items.
const SEARCHES_PER_PASS: usize = 8;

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
            popularity: RwLock::default(),
            filter_evaluator: FilterEvaluator::default(),
            received_counts: Mutex::default(),
            count_fetch_rounds: AtomicU32::new(0),
            indexes: RwLock::default(),
            availability: Mutex::new(AvailabilityTracker::new(now_ms)),
        };
        table.reload(view)?;
        Ok(table)
    }

    /// Rebuilds the state from `view`, at startup and after a snapshot was installed. Drops all indexes, which must be
    /// staged again.
    pub fn reload(&self, view: &dyn StateView) -> Result<()> {
        let mut availability = self.pause_effects();
        availability.clear();
        let mut popularity = self.popularity.write();
        popularity.clear_items_keeping_counts();
        let mut facets = self.filter_evaluator.facets_mut();
        facets.clear();
        scan_items(view, &TenantId::default(), self.slots, &mut |state| {
            let is_visible = availability.upsert_item(&state);
            popularity.upsert_item(&state.item.item_id, is_visible, &state.item.categories);
            facets.upsert_item(&state.item);
            Ok(ControlFlow::Continue(()))
        })?;
        scan_deleted_items(view, &TenantId::default(), self.slots, &mut |id| {
            popularity.set_status(&id, ItemStatus::Deleted)
        })?;
        drop(facets);
        drop(popularity);

        self.indexes.write().clear();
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
    }

    /// Advances the clock: shows and hides items according to their availability, and decays older likes.
    pub fn advance_to(&self, now_ms: i64) {
        let mut availability = self.pause_effects();
        let effects = availability.advance_to(now_ms);
        self.apply_adjusted_effects(&[Cow::Owned(effects)]);
        self.popularity.write().set_today(day_number(now_ms));
    }

    /// Sets the number of users below which an item's likes and dislikes do not count towards its popularity.
    pub fn set_anonymity_threshold(&self, users: u32) {
        self.popularity.write().set_anonymity_threshold(users);
    }

    fn apply_adjusted_effects(&self, effects: &[Cow<'_, ApplyEffects>]) {
        // Facets are updated before an item is shown, or a filter could pass it on its old values. A deleted item loses
        // its facets only after it is hidden.
        for state in effects.iter().flat_map(|effect| &effect.items_upserted) {
            self.filter_evaluator.facets_mut().upsert_item(&state.item);
        }
        let mut popularity = self.popularity.write();
        for effect in effects {
            for ItemState { item, is_taken_down, .. } in &effect.items_upserted {
                popularity.upsert_item(&item.item_id, !is_taken_down, &item.categories);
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
        }
        drop(popularity);

        let indexes: Vec<Arc<ModelIndex>> = self.indexes.read().values().cloned().collect();
        for index in &indexes {
            for effect in effects {
                index.apply_effects(effect);
            }
        }

        // A later effect of the same batch may have added a deleted item again, in which case it keeps its facets.
        for id in effects.iter().flat_map(|effect| &effect.items_deleted) {
            if self.popularity().status(id) == ItemStatus::Deleted {
                self.filter_evaluator.facets_mut().remove(id);
            }
        }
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

    /// Builds and installs the index of a version. `view` must return the replica's current state each time it is
    /// called.
    ///
    /// The log keeps being applied during the build. Effects are paused only at the end, while the index catches up.
    pub fn stage_version(
        &self,
        version: u64,
        model: &dyn ServingModel,
        parts: Vec<PartBytes>,
        view: impl Fn() -> Result<Arc<dyn StateView>>,
    ) -> Result<()> {
        let initial_view = view()?;
        let shard_items = ShardItems {
            slots: self.slots,
            engine: self.engine,
            settings: &self.settings,
            for_each_item: &|visit| self.for_each_item(&*initial_view, |state| visit(&state)),
        };
        let index = ModelIndex::build(model, parts, &shard_items)?;
        drop(initial_view);

        // Catch up with the changes that were applied during the build.
        let mut availability = self.pause_effects();
        let mut existing_ids = HashSet::new();
        self.for_each_item(&*view()?, |state| {
            existing_ids.insert(state.item.item_id.as_arc().clone());
            let is_visible = availability.upsert_item(&state);
            index.upsert_item(&ItemState { is_taken_down: !is_visible, ..state });
        })?;
        index.retain_items(&existing_ids);
        self.indexes.write().insert(version, Arc::new(index));
        Ok(())
    }

    fn for_each_item(&self, view: &dyn StateView, mut visit: impl FnMut(ItemState)) -> Result<()> {
        scan_items(view, &TenantId::default(), self.slots, &mut |state| {
            visit(state);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Drops the index of every version for which `should_keep` returns false.
    pub fn retain_versions(&self, should_keep: impl Fn(u64) -> bool) {
        self.indexes.write().retain(|version, _| should_keep(*version));
    }

    /// Evaluates the filter and boosts of a search.
    ///
    /// # Errors
    /// `Corrupt` if they cannot be decoded; `DeadlineExceeded` if the deadline passes first.
    pub fn evaluate_filter(&self, scan_filter: &EncodedQuery, deadline: Deadline) -> Result<Arc<EvaluatedFilter>> {
        self.filter_evaluator.get_or_evaluate(scan_filter, &self.popularity, deadline)
    }

    /// Returns the evaluated filter if it is cached and still valid.
    pub fn cached_filter(&self, scan_filter: &EncodedQuery) -> Option<Arc<EvaluatedFilter>> {
        self.filter_evaluator.get_cached(scan_filter, &self.popularity)
    }

    /// Returns the best `n` items under `version` for each search, and the number of searchable items.
    pub fn scan(
        &self,
        version: u64,
        searches: &[(RetrievalRequest<'_>, Option<&EvaluatedFilter>)],
        n: usize,
        deadline: Deadline,
    ) -> Result<(Vec<Result<Vec<ScoredItem>>>, u64)> {
        let index = self.index(version)?;

        // A search with boosts becomes one request for each boost tier.
        let mut tier_requests = Vec::new();
        for (search, evaluated) in searches {
            for subset in tier_subsets(*evaluated) {
                tier_requests.push(RetrievalRequest { allowed_items: subset, ..*search });
            }
        }

        let mut tier_results = Vec::new();
        for pass in tier_requests.chunks(SEARCHES_PER_PASS) {
            check_deadline(deadline)?;
            tier_results.extend(index.search(pass, n));
        }

        let mut remaining_results = tier_results.into_iter().map(|hits| to_scored_items(hits?));
        let mut results = Vec::with_capacity(searches.len());
        for (_, evaluated) in searches {
            // All tiers of a search are consumed even if one has failed, or the next search would receive the rest.
            let tier_count = tier_subsets(*evaluated).count();
            let search_results: Vec<_> = remaining_results.by_ref().take(tier_count).collect();
            let tier_lists: Result<Vec<_>> = search_results.into_iter().collect();
            results.push(tier_lists.map(|tier_lists| merge_tier_results(*evaluated, tier_lists, n)));
        }
        Ok((results, index.retriever().len() as u64))
    }

    fn popularity(&self) -> RwLockReadGuard<'_, PopularityIndex> {
        self.popularity.read()
    }

    /// Returns the `n` most popular items that pass the filters, and the number of visible items.
    ///
    /// # Errors
    /// `Unavailable` until this replica has received the popularity counts; `DeadlineExceeded` after the deadline.
    pub fn popular_items(
        &self,
        n: usize,
        filter: &PopularityFilter<'_>,
        evaluated: Option<&EvaluatedFilter>,
        deadline: Deadline,
    ) -> Result<(Vec<ScoredItem>, u64)> {
        if !self.has_popularity_counts() {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "this replica is still loading its popularity counts; try again shortly",
            ));
        }

        // A time window has no precomputed ranking. The lock is taken for each tier separately, so that applying writes
        // is not delayed.
        let depth = if filter.window_days.is_some() { usize::MAX } else { n };
        let mut tier_lists = Vec::new();
        for subset in tier_subsets(evaluated) {
            check_deadline(deadline)?;
            let sparse_ids = subset.and_then(|subset| self.ids_if_sparse(subset, depth));
            let tier_filter = match &sparse_ids {
                Some(ids) => PopularityFilter { candidate_ids: Some(ids), ..*filter },
                None => PopularityFilter { allowed_items: subset, ..*filter },
            };
            let top_items = self.popularity().top_items(n, &tier_filter);
            tier_lists.push(top_items);
        }

        let items = merge_tier_results(evaluated, tier_lists, n);
        Ok((items, self.popularity().visible_count()))
    }

    /// Returns the ids in `subset` if it is so sparse that looking them up is cheaper than walking down the popularity
    /// ranking until `n` of them are found.
    fn ids_if_sparse(&self, subset: &ItemSubset, n: usize) -> Option<Vec<ItemId>> {
        let members = subset.members();
        let facets = self.filter_evaluator.facets();
        let is_sparse = members.count().pow(2) <= n.saturating_mul(members.len());
        if !is_sparse {
            return None;
        }
        Some(members.positions().map(|item_number| facets.item_id(item_number).clone()).collect())
    }

    /// Returns true once every user shard has sent its counts, or the missing ones have been waited for long enough.
    pub fn has_popularity_counts(&self) -> bool {
        self.count_fetch_rounds.load(Ordering::Relaxed) >= MAX_COUNT_FETCH_ROUNDS
    }

    /// Records a round of fetching counts. `is_complete` means that every user shard responded.
    pub fn record_count_fetch_round(&self, is_complete: bool) {
        let previous_rounds = self.count_fetch_rounds.load(Ordering::Relaxed);
        let rounds = if is_complete { MAX_COUNT_FETCH_ROUNDS } else { previous_rounds.saturating_add(1) };
        self.count_fetch_rounds.store(rounds, Ordering::Relaxed);
    }

    /// Returns those of `ids` that neither exist nor are known to be deleted.
    pub fn unknown_items(&self, ids: &mut dyn Iterator<Item = &ItemId>) -> Vec<ItemId> {
        let popularity = self.popularity();
        ids.filter(|id| popularity.status(id) == ItemStatus::Unknown).cloned().collect()
    }

    /// Returns up to `n` items that have events but no record.
    pub fn orphan_items(&self, n: usize) -> Vec<ItemId> {
        self.popularity().orphan_items(n)
    }

    /// Returns the number of stored events for an item, as last reported by the user shards.
    pub fn event_count(&self, id: &ItemId) -> u64 {
        self.popularity().event_count(id)
    }

    /// Returns the number of items that can be recommended.
    pub fn visible_count(&self) -> u64 {
        self.popularity().visible_count()
    }

    /// Returns true if this shard contains the slots of this virtual worker.
    pub fn has_virtual_worker(&self, virtual_worker: u16) -> bool {
        self.virtual_workers().contains(&virtual_worker)
    }

    /// Returns the virtual workers (ranges of 64 slots) that this shard contains.
    pub fn virtual_workers(&self) -> Range<u16> {
        self.slots.first / SLOTS_PER_VIRTUAL_WORKER..self.slots.end / SLOTS_PER_VIRTUAL_WORKER
    }

    /// Returns the digest of the counts received from a user shard for each virtual worker, or 0 where there are none.
    pub fn received_count_digests(&self, user_shard: ShardId) -> Vec<(u16, u64)> {
        let received_counts = self.received_counts.lock();
        self.virtual_workers()
            .map(|virtual_worker| {
                let chunk = received_counts.get(&(user_shard, virtual_worker));
                (virtual_worker, chunk.map_or(0, |chunk| chunk.digest))
            })
            .collect()
    }

    /// Returns the user shards from which this table has counts.
    pub fn counted_user_shards(&self) -> BTreeSet<ShardId> {
        self.received_counts.lock().keys().map(|(user_shard, _)| *user_shard).collect()
    }

    /// Replaces counts, each those of one user shard for one virtual worker's items. A query sees either all of the new
    /// counts or none.
    ///
    /// # Errors
    /// `Corrupt` if the counts cannot be decoded, in which case nothing changes.
    pub fn merge_counts(&self, chunks: Vec<(ShardId, PopularityCountsChunk)>) -> Result<()> {
        let mut received_counts = self.received_counts.lock();
        let mut changes = Vec::new();
        for (user_shard, chunk) in &chunks {
            let old_counts = match received_counts.get(&(*user_shard, chunk.virtual_worker)) {
                Some(old_chunk) => decode_counts(&old_chunk.items)?,
                None => Vec::new(),
            };
            changes.push((old_counts, decode_counts(&chunk.items)?));
        }
        let mut popularity = self.popularity.write();
        for (old_counts, new_counts) in changes {
            apply_count_changes(&mut popularity, &old_counts, &new_counts)?;
        }
        drop(popularity);

        for (user_shard, chunk) in chunks {
            let key = (user_shard, chunk.virtual_worker);
            if chunk.items.is_empty() {
                received_counts.remove(&key);
            } else {
                received_counts.insert(key, chunk);
            }
        }
        Ok(())
    }
}

/// Updates the popularity of the items whose counts differ between two reports of the same user shard. Both reports
/// are sorted by item id and rarely differ, so one merging pass finds the changes.
fn apply_count_changes(
    popularity: &mut PopularityIndex,
    old_counts: &[(&str, PopularityCounts)],
    new_counts: &[(&str, PopularityCounts)],
) -> Result<()> {
    let no_counts = PopularityCounts::default();
    let mut old_entries = old_counts.iter().peekable();
    for (id, new) in new_counts {
        while let Some((removed_id, old)) = old_entries.next_if(|(old_id, _)| old_id < id) {
            popularity.replace_counts(&ItemId::new(*removed_id)?, old, &no_counts);
        }
        let old = match old_entries.next_if(|(old_id, _)| old_id == id) {
            Some((_, old)) => old,
            None => &no_counts,
        };
        if old != new {
            popularity.replace_counts(&ItemId::new(*id)?, old, new);
        }
    }
    for (removed_id, old) in old_entries {
        popularity.replace_counts(&ItemId::new(*removed_id)?, old, &no_counts);
    }
    Ok(())
}

/// Decodes the counts of a chunk, which are sorted by item id.
fn decode_counts(items: &[u8]) -> Result<Vec<(&str, PopularityCounts)>> {
    if items.is_empty() { Ok(Vec::new()) } else { decode("a user shard's popularity counts", items) }
}

/// Converts the hits of an index, whose ids are plain strings, to scored items.
fn to_scored_items(hits: Vec<docent_index::ScoredItem>) -> Result<Vec<ScoredItem>> {
    hits.into_iter().map(|hit| Ok(ScoredItem { item_id: ItemId::new(&hit.id)?, score: hit.score })).collect()
}

/// Returns the item sets to search separately. `None` means all items.
fn tier_subsets(evaluated: Option<&EvaluatedFilter>) -> impl Iterator<Item = Option<&ItemSubset>> {
    let tiers = evaluated.into_iter().flat_map(|evaluated| &evaluated.boost_tiers);
    let all_items = if evaluated.is_none() { Some(None) } else { None };
    tiers.map(|(subset, _)| Some(subset)).chain(all_items)
}

/// Merges the results for the [`tier_subsets`] into one list.
fn merge_tier_results(
    evaluated: Option<&EvaluatedFilter>,
    mut tier_lists: Vec<Vec<ScoredItem>>,
    n: usize,
) -> Vec<ScoredItem> {
    match evaluated {
        Some(evaluated) => evaluated.merge_tiers(tier_lists, n),
        None => tier_lists.pop().unwrap_or_default(),
    }
}

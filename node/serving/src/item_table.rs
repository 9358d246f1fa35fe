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
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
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
    /// The latest popularity counts from each user shard, by the items' virtual worker.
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

/// The number of boost tiers searched between two checks of the deadline. An index serves them in one pass.
const SEARCHES_PER_PASS: usize = 8;

/// While this guard is held, no effects are applied.
pub type EffectsPauseGuard<'a> = MutexGuard<'a, AvailabilityTracker>;

impl ItemTable {
    /// Builds the serving state of a replica from its stored state. `now_ms` decides which items are available.
    pub fn open(
        slots: SlotRange,
        (engine, settings): (SearchEngineKind, IndexSettings),
        view: &dyn StateView,
        now_ms: i64,
    ) -> Result<ItemTable> {
        let items = ItemTable {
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
        items.reload(view)?;
        Ok(items)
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
            popularity.upsert_item(&state.item.item_id, availability.upsert_item(&state), &state.item.categories);
            facets.upsert_item(&state.item);
            Ok(ControlFlow::Continue(()))
        })?;
        scan_deleted_items(view, &TenantId::default(), self.slots, &mut |id| {
            popularity.set_status(&id, ItemStatus::Deleted)
        })?;
        drop((facets, popularity));
        self.indexes.write().clear();
        Ok(())
    }

    /// Blocks the application of effects until the guard is dropped.
    pub fn pause_effects(&self) -> EffectsPauseGuard<'_> {
        self.availability.lock()
    }

    /// Applies the effects of committed commands. A query that starts after this returns sees them.
    pub fn apply_effects(&self, effects: &[ApplyEffects]) {
        let mut availability = self.pause_effects();
        let effects: Vec<Cow<'_, ApplyEffects>> =
            effects.iter().map(|effects| availability.adjust_effects(effects)).collect();
        self.apply_adjusted_effects(&effects);
    }

    /// Advances the clock: shows and hides items according to their availability, and decays older likes.
    pub fn advance_to(&self, now_ms: i64) {
        let mut availability = self.pause_effects();
        self.apply_adjusted_effects(&[Cow::Owned(availability.advance_to(now_ms))]);
        self.popularity.write().set_today(day_number(now_ms));
    }

    fn apply_adjusted_effects(&self, effects: &[Cow<'_, ApplyEffects>]) {
        // Facets are updated before an item is shown, or a filter could pass it on its old values. A deleted item loses
        // its facets only after it is hidden.
        let upserted = effects.iter().flat_map(|effect| &effect.items_upserted);
        upserted.for_each(|state| self.filter_evaluator.facets_mut().upsert_item(&state.item));
        let mut popularity = self.popularity.write();
        for effect in effects {
            for ItemState { item, is_taken_down, .. } in &effect.items_upserted {
                popularity.upsert_item(&item.item_id, !is_taken_down, &item.categories);
            }
            effect.items_taken_down.iter().for_each(|id| popularity.set_status(id, ItemStatus::Hidden));
            effect.items_restored.iter().for_each(|id| popularity.set_status(id, ItemStatus::Visible));
            effect.items_deleted.iter().for_each(|id| popularity.set_status(id, ItemStatus::Deleted));
        }
        drop(popularity);
        let indexes: Vec<Arc<ModelIndex>> = self.indexes.read().values().cloned().collect();
        indexes.iter().for_each(|index| effects.iter().for_each(|effect| index.apply_effects(effect)));
        for id in effects.iter().flat_map(|effect| &effect.items_deleted) {
            if self.popularity().status(id) == ItemStatus::Deleted {
                self.filter_evaluator.facets_mut().remove(id);
            }
        }
    }

    /// Returns the index of a version. Fails with `Unavailable`, so that the caller tries another replica.
    pub fn index(&self, version: u64) -> Result<Arc<ModelIndex>> {
        let indexes = self.indexes.read();
        let found = indexes.get(&version).cloned();
        found.ok_or_else(|| {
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
        let before = view()?;
        let items = |visit: &mut dyn FnMut(&ItemState)| self.for_each_item(&*before, |state| visit(&state));
        let slots = self.slots;
        let engine = self.engine;
        let settings = &self.settings;
        let index = ModelIndex::build(model, parts, &ShardItems { slots, engine, settings, for_each_item: &items })?;
        drop(before);
        let mut availability = self.pause_effects();
        let mut known = BTreeSet::new();
        self.for_each_item(&*view()?, |state| {
            known.insert(state.item.item_id.to_string());
            index.upsert_item(&ItemState { is_taken_down: !availability.upsert_item(&state), ..state });
        })?;
        index.retain_items(&known);
        self.indexes.write().insert(version, Arc::new(index));
        Ok(())
    }

    fn for_each_item(&self, view: &dyn StateView, mut visit: impl FnMut(ItemState)) -> Result<()> {
        scan_items(view, &TenantId::default(), self.slots, &mut |state| {
            visit(state);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Drops the indexes of all but these versions.
    pub fn retain_versions(&self, keep: impl Fn(u64) -> bool) {
        self.indexes.write().retain(|version, _| keep(*version));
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
        let by_tier = searches.iter().flat_map(|(search, evaluated)| {
            tier_subsets(*evaluated).map(|subset| RetrievalRequest { allowed_items: subset, ..*search })
        });
        let item = |hit: docent_index::ScoredItem| Ok(ScoredItem { item_id: ItemId::new(&hit.id)?, score: hit.score });
        let mut found = Vec::new();
        for pass in by_tier.collect::<Vec<_>>().chunks(SEARCHES_PER_PASS) {
            check_deadline(deadline)?;
            found.extend(index.search(pass, n));
        }
        let mut found = found.into_iter().map(|found| found?.into_iter().map(item).collect());
        let lists = searches.iter().map(|(_, evaluated)| {
            let own: Vec<Result<_>> = found.by_ref().take(tier_subsets(*evaluated).count()).collect();
            Ok(merge_tier_results(*evaluated, own.into_iter().collect::<Result<_>>()?, n))
        });
        Ok((lists.collect(), index.retriever().len() as u64))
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
            return Err(Error::new(ErrorKind::Unavailable, "what is popular is still being counted for this replica"));
        }
        // A time window has no precomputed ranking. The lock is taken for each tier separately, so that the log is not
        // held up.
        let depth = if filter.window_days.is_some() { usize::MAX } else { n };
        let mut lists = Vec::new();
        for subset in tier_subsets(evaluated) {
            check_deadline(deadline)?;
            lists.push(match subset.and_then(|subset| self.ids_if_sparse(subset, depth)) {
                Some(ids) => self.popularity().top_items(n, &PopularityFilter { candidate_ids: Some(&ids), ..*filter }),
                None => self.popularity().top_items(n, &PopularityFilter { allowed_items: subset, ..*filter }),
            });
        }
        Ok((merge_tier_results(evaluated, lists, n), self.popularity().visible_count()))
    }

    /// Returns the ids in `subset` if it is so sparse that looking them up is cheaper than walking down the popularity
    /// ranking until `n` of them are found.
    fn ids_if_sparse(&self, subset: &ItemSubset, n: usize) -> Option<Vec<ItemId>> {
        let members = subset.members();
        let facets = self.filter_evaluator.facets();
        let is_sparse = members.count().pow(2) <= n.saturating_mul(members.len());
        is_sparse.then(|| members.positions().map(|number| facets.item_id(number).clone()).collect())
    }

    /// Returns true once every user shard has sent its counts, or the missing ones have been waited for long enough.
    pub fn has_popularity_counts(&self) -> bool {
        self.count_fetch_rounds.load(Ordering::Relaxed) >= MAX_COUNT_FETCH_ROUNDS
    }

    /// Records a round of fetching counts. `is_complete` means that every user shard responded.
    pub fn record_count_fetch_round(&self, is_complete: bool) {
        let rounds = self.count_fetch_rounds.load(Ordering::Relaxed);
        self.count_fetch_rounds
            .store(if is_complete { MAX_COUNT_FETCH_ROUNDS } else { rounds.saturating_add(1) }, Ordering::Relaxed);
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

    /// Returns true if a virtual worker's items belong to this shard.
    pub fn has_virtual_worker(&self, worker: u16) -> bool {
        (self.slots.first / SLOTS_PER_VIRTUAL_WORKER..self.slots.end / SLOTS_PER_VIRTUAL_WORKER).contains(&worker)
    }

    /// Returns the digest of the counts received from a user shard for each virtual worker, or 0 where there are none.
    pub fn received_count_digests(&self, from: ShardId) -> Vec<(u16, u64)> {
        let received = self.received_counts.lock();
        let digest = |worker| received.get(&(from, worker)).map_or(0, |chunk| chunk.digest);
        (self.slots.first / SLOTS_PER_VIRTUAL_WORKER..self.slots.end / SLOTS_PER_VIRTUAL_WORKER)
            .map(|worker| (worker, digest(worker)))
            .collect()
    }

    /// Replaces a user shard's counts for one virtual worker's items.
    ///
    /// # Errors
    /// `Corrupt` if the counts cannot be decoded, in which case nothing changes.
    pub fn merge_counts(&self, from: ShardId, chunk: PopularityCountsChunk) -> Result<()> {
        let mut received = self.received_counts.lock();
        let before = received
            .get(&(from, chunk.virtual_worker))
            .map(|before| decode_counts(&before.items))
            .transpose()?
            .unwrap_or_default();
        let now = decode_counts(&chunk.items)?;
        let mut popularity = self.popularity.write();
        let none = PopularityCounts::default();
        let mut change = |id: &str, old, new| ItemId::new(id).map(|id| popularity.replace_counts(&id, old, new));
        // Both lists are sorted by id and rarely differ, so one merging pass finds the changes.
        let mut before = before.iter().peekable();
        for (id, new) in &now {
            while let Some((removed_id, old)) = before.next_if(|(old, _)| old < id) {
                change(removed_id, old, &none)?;
            }
            let old = before.next_if(|(old, _)| old == id).map_or(&none, |(_, old)| old);
            if old != new {
                change(id, old, new)?;
            }
        }
        before.try_for_each(|(removed_id, old)| change(removed_id, old, &none))?;
        drop(popularity);

        if chunk.items.is_empty() {
            received.remove(&(from, chunk.virtual_worker));
        } else {
            received.insert((from, chunk.virtual_worker), chunk);
        }
        Ok(())
    }
}

/// Decodes the counts of a chunk, which are sorted by item id.
fn decode_counts(items: &[u8]) -> Result<Vec<(&str, PopularityCounts)>> {
    if items.is_empty() { Ok(Vec::new()) } else { decode("part of a user shard's tallies", items) }
}

/// Returns the item sets to search separately. `None` means all items.
fn tier_subsets(evaluated: Option<&EvaluatedFilter>) -> impl Iterator<Item = Option<&ItemSubset>> {
    let tiers = evaluated.into_iter().flat_map(|evaluated| &evaluated.boost_tiers);
    tiers.map(|(subset, _)| Some(subset)).chain(evaluated.is_none().then_some(None))
}

/// Merges the results for the [`tier_subsets`] into one list.
fn merge_tier_results(
    evaluated: Option<&EvaluatedFilter>,
    mut lists: Vec<Vec<ScoredItem>>,
    n: usize,
) -> Vec<ScoredItem> {
    match evaluated {
        Some(evaluated) => evaluated.merge_tiers(lists, n),
        None => lists.pop().unwrap_or_default(),
    }
}

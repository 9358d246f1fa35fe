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
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

/// The serving state of one replica of an item shard.
#[derive(Debug)]
pub struct ItemTable {
    slots: SlotRange,
    settings: IndexSettings,
    engine: SearchEngineKind,
    popularity: RwLock<PopularityIndex>,
    filter_evaluator: FilterEvaluator,
    /// The latest tallies from each user shard, by virtual worker of the items.
    received_counts: Mutex<BTreeMap<(ShardId, u16), PopularityCountsChunk>>,
    /// Rounds of asking user shards until all had answered; [`MAX_COUNT_FETCH_ROUNDS`] from then on.
    count_fetch_rounds: AtomicU32,
    indexes: RwLock<BTreeMap<u64, Arc<ModelIndex>>>,
    /// Held while a batch's effects are entered and while a new index is brought up to date, so that it misses none.
    availability: Mutex<AvailabilityTracker>,
}

/// After so many rounds in which some user shard did not answer, popularity is told without it.
const MAX_COUNT_FETCH_ROUNDS: u32 = 100;

/// Tiers of boosts that are searched between two looks at the deadline. An index shares one pass among them.
const SEARCHES_PER_PASS: usize = 8;

/// Proof that no effects are being entered.
pub type EffectsPauseGuard<'a> = MutexGuard<'a, AvailabilityTracker>;

impl ItemTable {
    /// The serving state of a replica whose state is `view`, at this time by its clock.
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

    /// Starts anew from `view`: at the opening, and after a snapshot was installed. Indexes are dropped, to be staged again.
    pub fn reload(&self, view: &dyn StateView) -> Result<()> {
        let mut seasons = self.pause_effects();
        seasons.clear();
        let mut popularity = self.popularity.write().unwrap_or_else(PoisonError::into_inner);
        popularity.clear_items_keeping_counts();
        let mut facets = self.filter_evaluator.facets_mut();
        facets.clear();
        scan_items(view, &TenantId::default(), self.slots, &mut |state| {
            popularity.upsert_item(&state.item.item_id, seasons.upsert_item(&state), &state.item.categories);
            facets.upsert_item(&state.item);
            Ok(ControlFlow::Continue(()))
        })?;
        scan_deleted_items(view, &TenantId::default(), self.slots, &mut |id| {
            popularity.set_status(&id, ItemStatus::Deleted)
        })?;
        drop((facets, popularity));
        self.indexes.write().unwrap_or_else(PoisonError::into_inner).clear();
        Ok(())
    }

    /// Holds back new effects.
    pub fn pause_effects(&self) -> EffectsPauseGuard<'_> {
        self.availability.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enters the effects of committed commands. A query that begins after this returns sees them.
    pub fn apply_effects(&self, effects: &[ApplyEffects]) {
        let mut seasons = self.pause_effects();
        let effects: Vec<Cow<'_, ApplyEffects>> =
            effects.iter().map(|effects| seasons.adjust_effects(effects)).collect();
        self.apply_adjusted_effects(&effects);
    }

    /// Enters what a new time changes: items whose time has come or is over. Older likes count less.
    pub fn advance_to(&self, now_ms: i64) {
        let mut seasons = self.pause_effects();
        self.apply_adjusted_effects(&[Cow::Owned(seasons.advance_to(now_ms))]);
        self.popularity.write().unwrap_or_else(PoisonError::into_inner).set_today(day_number(now_ms));
    }

    fn apply_adjusted_effects(&self, effects: &[Cow<'_, ApplyEffects>]) {
        // Before an item is shown, or a filter could pass it on its old values. Deleted ones lose theirs once hidden.
        let upserted = effects.iter().flat_map(|effect| &effect.items_upserted);
        upserted.for_each(|state| self.filter_evaluator.facets_mut().upsert_item(&state.item));
        let mut popularity = self.popularity.write().unwrap_or_else(PoisonError::into_inner);
        for effect in effects {
            for ItemState { item, is_taken_down, .. } in &effect.items_upserted {
                popularity.upsert_item(&item.item_id, !is_taken_down, &item.categories);
            }
            effect.items_taken_down.iter().for_each(|id| popularity.set_status(id, ItemStatus::Hidden));
            effect.items_restored.iter().for_each(|id| popularity.set_status(id, ItemStatus::Visible));
            effect.items_deleted.iter().for_each(|id| popularity.set_status(id, ItemStatus::Deleted));
        }
        drop(popularity);
        let indexes: Vec<Arc<ModelIndex>> =
            self.indexes.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        indexes.iter().for_each(|index| effects.iter().for_each(|effect| index.apply_effects(effect)));
        for id in effects.iter().flat_map(|effect| &effect.items_deleted) {
            if self.popularity().status(id) == ItemStatus::Deleted {
                self.filter_evaluator.facets_mut().remove(id);
            }
        }
    }

    /// The index of a version; an error that says that another replica may have it.
    pub fn index(&self, version: u64) -> Result<Arc<ModelIndex>> {
        let indexes = self.indexes.read().unwrap_or_else(PoisonError::into_inner);
        let found = indexes.get(&version).cloned();
        found.ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("model version {version} is not loaded for this shard"))
        })
    }

    /// Whether a version's index is missing, or so many items came, changed or went since it was built that a new one pays.
    pub fn needs_index_build(&self, version: u64) -> bool {
        self.index(version).map_or(true, |index| index.retriever().needs_rebuild())
    }

    /// Whether a version's index is here.
    pub fn has_index(&self, version: u64) -> bool {
        self.indexes.read().unwrap_or_else(PoisonError::into_inner).contains_key(&version)
    }

    /// Builds the index of a version from its parts and the items as they are. `view` gives the state at any moment.
    ///
    /// Whatever changes while it is built is entered after, with effects held back.
    pub fn stage_version(
        &self,
        version: u64,
        model: &dyn ServingModel,
        parts: Vec<PartBytes>,
        view: impl Fn() -> Result<Arc<dyn StateView>>,
    ) -> Result<()> {
        let before = view()?;
        let items = |visit: &mut dyn FnMut(&ItemState)| self.for_each_item(&*before, |state| visit(&state));
        let (slots, engine, settings) = (self.slots, self.engine, &self.settings);
        let index = ModelIndex::build(model, parts, &ShardItems { slots, engine, settings, for_each_item: &items })?;
        drop(before);
        let mut seasons = self.pause_effects();
        let mut known = BTreeSet::new();
        self.for_each_item(&*view()?, |state| {
            known.insert(state.item.item_id.to_string());
            index.upsert_item(&ItemState { is_taken_down: !seasons.upsert_item(&state), ..state });
        })?;
        index.retain_items(&known);
        self.indexes.write().unwrap_or_else(PoisonError::into_inner).insert(version, Arc::new(index));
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
        self.indexes.write().unwrap_or_else(PoisonError::into_inner).retain(|version, _| keep(*version));
    }

    /// Evaluates the filter and boosts of a search.
    ///
    /// # Errors
    /// `Corrupt` if they cannot be decoded; `DeadlineExceeded` if the deadline passes first.
    pub fn evaluate_filter(&self, selection: &EncodedQuery, deadline: Deadline) -> Result<Arc<EvaluatedFilter>> {
        self.filter_evaluator.get_or_evaluate(selection, &self.popularity, deadline)
    }

    /// The same, if it takes no work.
    pub fn cached_filter(&self, selection: &EncodedQuery) -> Option<Arc<EvaluatedFilter>> {
        self.filter_evaluator.get_cached(selection, &self.popularity)
    }

    /// The best `n` items of `version` for each search, and the number of items to choose from.
    pub fn scan(
        &self,
        version: u64,
        searches: &[(RetrievalRequest<'_>, Option<&EvaluatedFilter>)],
        n: usize,
        deadline: Deadline,
    ) -> Result<(Vec<Result<Vec<ScoredItem>>>, u64)> {
        let index = self.index(version)?;
        let by_tier = searches.iter().flat_map(|(search, selected)| {
            tier_subsets(*selected).map(|among| RetrievalRequest { allowed_items: among, ..*search })
        });
        let item = |hit: docent_index::ScoredItem| Ok(ScoredItem { item_id: ItemId::new(&hit.id)?, score: hit.score });
        let mut found = Vec::new();
        for pass in by_tier.collect::<Vec<_>>().chunks(SEARCHES_PER_PASS) {
            check_deadline(deadline)?;
            found.extend(index.search(pass, n));
        }
        let mut found = found.into_iter().map(|found| found?.into_iter().map(item).collect());
        let lists = searches.iter().map(|(_, selected)| {
            let own: Vec<Result<_>> = found.by_ref().take(tier_subsets(*selected).count()).collect();
            Ok(merge_tier_results(*selected, own.into_iter().collect::<Result<_>>()?, n))
        });
        Ok((lists.collect(), index.retriever().len() as u64))
    }

    fn popularity(&self) -> RwLockReadGuard<'_, PopularityIndex> {
        self.popularity.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The most popular `n` items of those that are wanted, and how many there are to choose from.
    ///
    /// # Errors
    /// `Unavailable` while this replica has not heard yet what users like; `DeadlineExceeded` after the deadline.
    pub fn popular_items(
        &self,
        n: usize,
        wanted: &PopularityFilter<'_>,
        selected: Option<&EvaluatedFilter>,
        deadline: Deadline,
    ) -> Result<(Vec<ScoredItem>, u64)> {
        if !self.has_popularity_counts() {
            return Err(Error::new(ErrorKind::Unavailable, "what is popular is still being counted for this replica"));
        }
        // A window has no ranking to walk down. The lock is taken for each tier, so that the log is not held up.
        let depth = if wanted.window_days.is_some() { usize::MAX } else { n };
        let mut lists = Vec::new();
        for among in tier_subsets(selected) {
            check_deadline(deadline)?;
            lists.push(match among.and_then(|subset| self.ids_if_sparse(subset, depth)) {
                Some(ids) => self.popularity().top_items(n, &PopularityFilter { candidate_ids: Some(&ids), ..*wanted }),
                None => self.popularity().top_items(n, &PopularityFilter { allowed_items: among, ..*wanted }),
            });
        }
        Ok((merge_tier_results(selected, lists, n), self.popularity().visible_count()))
    }

    /// A subset's ids, if they are fewer than the items that a walk down the ranking would pass to find `n` of them.
    fn ids_if_sparse(&self, subset: &ItemSubset, n: usize) -> Option<Vec<ItemId>> {
        let (members, facets) = (subset.members(), self.filter_evaluator.facets());
        let is_sparse = members.count().pow(2) <= n.saturating_mul(members.len());
        is_sparse.then(|| members.positions().map(|number| facets.item_id(number).clone()).collect())
    }

    /// Whether every user shard said what its users like, or would not for long.
    pub fn has_popularity_counts(&self) -> bool {
        self.count_fetch_rounds.load(Ordering::Relaxed) >= MAX_COUNT_FETCH_ROUNDS
    }

    /// Notes a round of asking all user shards.
    pub fn record_count_fetch_round(&self, is_whole: bool) {
        let rounds = self.count_fetch_rounds.load(Ordering::Relaxed);
        self.count_fetch_rounds
            .store(if is_whole { MAX_COUNT_FETCH_ROUNDS } else { rounds.saturating_add(1) }, Ordering::Relaxed);
    }

    /// Those of `ids` that nothing is known of: neither there nor deleted.
    pub fn unknown_items(&self, ids: &mut dyn Iterator<Item = &ItemId>) -> Vec<ItemId> {
        let popularity = self.popularity();
        ids.filter(|id| popularity.status(id) == ItemStatus::Unknown).cloned().collect()
    }

    /// Some items that have events and no record, `n` at most.
    pub fn orphan_items(&self, n: usize) -> Vec<ItemId> {
        self.popularity().orphan_items(n)
    }

    /// Kept events of an item, as the user shards last said.
    pub fn event_count(&self, id: &ItemId) -> u64 {
        self.popularity().event_count(id)
    }

    /// Whether a virtual worker's items belong to this shard.
    pub fn has_virtual_worker(&self, worker: u16) -> bool {
        (self.slots.first / SLOTS_PER_VIRTUAL_WORKER..self.slots.end / SLOTS_PER_VIRTUAL_WORKER).contains(&worker)
    }

    /// Digests of the tallies received from a user shard, one per virtual worker; 0 for none.
    pub fn received_count_digests(&self, from: ShardId) -> Vec<(u16, u64)> {
        let heard = self.received_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = |worker| heard.get(&(from, worker)).map_or(0, |part| part.digest);
        (self.slots.first / SLOTS_PER_VIRTUAL_WORKER..self.slots.end / SLOTS_PER_VIRTUAL_WORKER)
            .map(|worker| (worker, digest(worker)))
            .collect()
    }

    /// Takes in what a user shard says now of a virtual worker's items.
    ///
    /// # Errors
    /// `Corrupt` for what cannot be read; nothing is taken in then.
    pub fn merge_counts(&self, from: ShardId, part: PopularityCountsChunk) -> Result<()> {
        let mut heard = self.received_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let before = heard
            .get(&(from, part.virtual_worker))
            .map(|before| decode_counts(&before.items))
            .transpose()?
            .unwrap_or_default();
        let now = decode_counts(&part.items)?;
        let mut popularity = self.popularity.write().unwrap_or_else(PoisonError::into_inner);
        let none = PopularityCounts::default();
        let mut change = |id: &str, old, new| ItemId::new(id).map(|id| popularity.replace_counts(&id, old, new));
        // Both are sorted by id: one pass over what hardly differs.
        let mut before = before.iter().peekable();
        for (id, new) in &now {
            while let Some((gone, old)) = before.next_if(|(old, _)| old < id) {
                change(gone, old, &none)?;
            }
            let old = before.next_if(|(old, _)| old == id).map_or(&none, |(_, old)| old);
            if old != new {
                change(id, old, new)?;
            }
        }
        before.try_for_each(|(gone, old)| change(gone, old, &none))?;
        drop(popularity);
        match part.items.is_empty() {
            true => drop(heard.remove(&(from, part.virtual_worker))),
            false => drop(heard.insert((from, part.virtual_worker), part)),
        }
        Ok(())
    }
}

/// The tallies of a part, sorted by id.
fn decode_counts(items: &[u8]) -> Result<Vec<(&str, PopularityCounts)>> {
    if items.is_empty() { Ok(Vec::new()) } else { decode("part of a user shard's tallies", items) }
}

/// The sets to search one by one; `None` stands for all items.
fn tier_subsets(selected: Option<&EvaluatedFilter>) -> impl Iterator<Item = Option<&ItemSubset>> {
    let tiers = selected.into_iter().flat_map(|selected| &selected.boost_tiers);
    tiers.map(|(subset, _)| Some(subset)).chain(selected.is_none().then_some(None))
}

/// One list from those of the [`subsets`].
fn merge_tier_results(
    selected: Option<&EvaluatedFilter>,
    mut lists: Vec<Vec<ScoredItem>>,
    n: usize,
) -> Vec<ScoredItem> {
    match selected {
        Some(selected) => selected.merge_tiers(lists, n),
        None => lists.pop().unwrap_or_default(),
    }
}

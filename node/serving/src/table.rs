//! The in-memory state of an item shard's replica: popularity, and one index per model version. Both follow the log.

use crate::family::{Model, Part, Search, ShardItems};
use crate::index::Index;
use crate::popularity::{Popularity, Standing, Wanted};
use crate::seasons::Seasons;
use crate::select::{Selected, Selector, check_deadline};
use docent_index::{EngineChoice, Settings, Subset};
use docent_placement::initial::WORKER_SLOTS;
use docent_proto::internal::query::Query;
use docent_proto::internal::shard::TallyPart;
use docent_runtime::Deadline;
use docent_shard::Effects;
use docent_shard::item::{deleted, items};
use docent_shard::record::decode;
use docent_shard::tally::{Tally, day_of};
use docent_shard::view::View;
use docent_types::item::ItemState;
use docent_types::query::ScoredItem;
use docent_types::{Error, ItemId, Kind, Result, ShardId, SlotRange, TenantId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

/// The serving state of one replica of an item shard.
#[derive(Debug)]
pub struct ItemTable {
    slots: SlotRange,
    settings: Settings,
    engine: EngineChoice,
    popularity: RwLock<Popularity>,
    selector: Selector,
    /// The latest tallies from each user shard, by virtual worker of the items.
    heard: Mutex<BTreeMap<(ShardId, u16), TallyPart>>,
    /// Rounds of asking user shards until all had answered; [`ROUNDS_MAX`] from then on.
    rounds: AtomicU32,
    indexes: RwLock<BTreeMap<u64, Arc<Index>>>,
    /// Held while a batch's effects are entered and while a new index is brought up to date, so that it misses none.
    following: Mutex<Seasons>,
}

/// After so many rounds in which some user shard did not answer, popularity is told without it.
const ROUNDS_MAX: u32 = 100;

/// Tiers of boosts that are searched between two looks at the deadline. An index shares one pass among them.
const SEARCHES_PER_PASS: usize = 8;

/// Proof that no effects are being entered.
pub type Paused<'a> = MutexGuard<'a, Seasons>;

impl ItemTable {
    /// The serving state of a replica whose state is `view`, at this time by its clock.
    pub fn open(
        slots: SlotRange,
        (engine, settings): (EngineChoice, Settings),
        view: &dyn View,
        now_ms: i64,
    ) -> Result<ItemTable> {
        let items = ItemTable {
            slots,
            settings,
            engine,
            popularity: RwLock::default(),
            selector: Selector::default(),
            heard: Mutex::default(),
            rounds: AtomicU32::new(0),
            indexes: RwLock::default(),
            following: Mutex::new(Seasons::at(now_ms)),
        };
        items.reload(view)?;
        Ok(items)
    }

    /// Starts anew from `view`: at the opening, and after a snapshot was installed. Indexes are dropped, to be staged again.
    pub fn reload(&self, view: &dyn View) -> Result<()> {
        let mut seasons = self.pause();
        seasons.clear();
        let mut popularity = self.popularity.write().unwrap_or_else(PoisonError::into_inner);
        popularity.forget_items();
        let mut facets = self.selector.facets_mut();
        facets.clear();
        items(view, &TenantId::default(), self.slots, &mut |state| {
            popularity.set_item(&state.item.item_id, seasons.enter(&state), &state.item.categories);
            facets.set(&state.item);
            Ok(ControlFlow::Continue(()))
        })?;
        deleted(view, &TenantId::default(), self.slots, &mut |id| popularity.set_standing(&id, Standing::Deleted))?;
        drop((facets, popularity));
        self.indexes.write().unwrap_or_else(PoisonError::into_inner).clear();
        Ok(())
    }

    /// Holds back new effects.
    pub fn pause(&self) -> Paused<'_> {
        self.following.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enters the effects of committed commands. A query that begins after this returns sees them.
    pub fn follow(&self, effects: &[Effects]) {
        let mut seasons = self.pause();
        let effects: Vec<Cow<'_, Effects>> = effects.iter().map(|effects| seasons.adjust(effects)).collect();
        self.enter(&effects);
    }

    /// Enters what a new time changes: items whose time has come or is over. Older likes count less.
    pub fn turn(&self, now_ms: i64) {
        let mut seasons = self.pause();
        self.enter(&[Cow::Owned(seasons.turn(now_ms))]);
        self.popularity.write().unwrap_or_else(PoisonError::into_inner).set_today(day_of(now_ms));
    }

    fn enter(&self, effects: &[Cow<'_, Effects>]) {
        // Before an item is shown, or a filter could pass it on its old values. Deleted ones lose theirs once hidden.
        let upserted = effects.iter().flat_map(|effect| &effect.items_upserted);
        upserted.for_each(|state| self.selector.facets_mut().set(&state.item));
        let mut popularity = self.popularity.write().unwrap_or_else(PoisonError::into_inner);
        for effect in effects {
            for ItemState { item, is_taken_down, .. } in &effect.items_upserted {
                popularity.set_item(&item.item_id, !is_taken_down, &item.categories);
            }
            effect.items_taken_down.iter().for_each(|id| popularity.set_standing(id, Standing::Hidden));
            effect.items_restored.iter().for_each(|id| popularity.set_standing(id, Standing::Shown));
            effect.items_deleted.iter().for_each(|id| popularity.set_standing(id, Standing::Deleted));
        }
        drop(popularity);
        let indexes: Vec<Arc<Index>> =
            self.indexes.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        indexes.iter().for_each(|index| effects.iter().for_each(|effect| index.follow(effect)));
        for id in effects.iter().flat_map(|effect| &effect.items_deleted) {
            if self.popularity().standing(id) == Standing::Deleted {
                self.selector.facets_mut().remove(id);
            }
        }
    }

    /// The index of a version; an error that says that another replica may have it.
    pub fn index(&self, version: u64) -> Result<Arc<Index>> {
        let indexes = self.indexes.read().unwrap_or_else(PoisonError::into_inner);
        let found = indexes.get(&version).cloned();
        found.ok_or_else(|| {
            Error::new(Kind::Unavailable, format!("model version {version} is not loaded for this shard"))
        })
    }

    /// Whether a version's index is missing, or so many items came, changed or went since it was built that a new one pays.
    pub fn wants_index(&self, version: u64) -> bool {
        self.index(version).map_or(true, |index| index.retriever().is_worn())
    }

    /// Whether a version's index is here.
    pub fn has_index(&self, version: u64) -> bool {
        self.indexes.read().unwrap_or_else(PoisonError::into_inner).contains_key(&version)
    }

    /// Builds the index of a version from its parts and the items as they are. `view` gives the state at any moment.
    ///
    /// Whatever changes while it is built is entered after, with effects held back.
    pub fn stage(
        &self,
        version: u64,
        model: &dyn Model,
        parts: Vec<Part>,
        view: impl Fn() -> Result<Arc<dyn View>>,
    ) -> Result<()> {
        let before = view()?;
        let items = |visit: &mut dyn FnMut(&ItemState)| self.each_item(&*before, |state| visit(&state));
        let (slots, engine, settings) = (self.slots, self.engine, &self.settings);
        let index = Index::build(model, parts, &ShardItems { slots, engine, settings, items: &items })?;
        drop(before);
        let mut seasons = self.pause();
        let mut known = BTreeSet::new();
        self.each_item(&*view()?, |state| {
            known.insert(state.item.item_id.to_string());
            index.enter(&ItemState { is_taken_down: !seasons.enter(&state), ..state });
        })?;
        index.keep_only(&known);
        self.indexes.write().unwrap_or_else(PoisonError::into_inner).insert(version, Arc::new(index));
        Ok(())
    }

    fn each_item(&self, view: &dyn View, mut visit: impl FnMut(ItemState)) -> Result<()> {
        items(view, &TenantId::default(), self.slots, &mut |state| {
            visit(state);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Drops the indexes of all but these versions.
    pub fn retain(&self, keep: impl Fn(u64) -> bool) {
        self.indexes.write().unwrap_or_else(PoisonError::into_inner).retain(|version, _| keep(*version));
    }

    /// Evaluates the filter and boosts of a search.
    ///
    /// # Errors
    /// `Corrupt` if they cannot be decoded; `DeadlineExceeded` if the deadline passes first.
    pub fn select(&self, selection: &Query, deadline: Deadline) -> Result<Arc<Selected>> {
        self.selector.select(selection, &self.popularity, deadline)
    }

    /// The same, if it takes no work.
    pub fn selected(&self, selection: &Query) -> Option<Arc<Selected>> {
        self.selector.cached(selection, &self.popularity)
    }

    /// The best `n` items of `version` for each search, and the number of items to choose from.
    pub fn scan(
        &self,
        version: u64,
        searches: &[(Search<'_>, Option<&Selected>)],
        n: usize,
        deadline: Deadline,
    ) -> Result<(Vec<Result<Vec<ScoredItem>>>, u64)> {
        let index = self.index(version)?;
        let by_tier =
            searches.iter().flat_map(|(search, selected)| subsets(*selected).map(|among| Search { among, ..*search }));
        let item = |hit: docent_index::ScoredItem| Ok(ScoredItem { item_id: ItemId::new(&hit.id)?, score: hit.score });
        let mut found = Vec::new();
        for pass in by_tier.collect::<Vec<_>>().chunks(SEARCHES_PER_PASS) {
            check_deadline(deadline)?;
            found.extend(index.search(pass, n));
        }
        let mut found = found.into_iter().map(|found| found?.into_iter().map(item).collect());
        let lists = searches.iter().map(|(_, selected)| {
            let own: Vec<Result<_>> = found.by_ref().take(subsets(*selected).count()).collect();
            Ok(merged(*selected, own.into_iter().collect::<Result<_>>()?, n))
        });
        Ok((lists.collect(), index.retriever().len() as u64))
    }

    fn popularity(&self) -> RwLockReadGuard<'_, Popularity> {
        self.popularity.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The most popular `n` items of those that are wanted, and how many there are to choose from.
    ///
    /// # Errors
    /// `Unavailable` while this replica has not heard yet what users like; `DeadlineExceeded` after the deadline.
    pub fn popular(
        &self,
        n: usize,
        wanted: &Wanted<'_>,
        selected: Option<&Selected>,
        deadline: Deadline,
    ) -> Result<(Vec<ScoredItem>, u64)> {
        if !self.is_counted() {
            return Err(Error::new(Kind::Unavailable, "what is popular is still being counted for this replica"));
        }
        // A window has no ranking to walk down. The lock is taken for each tier, so that the log is not held up.
        let depth = if wanted.window_days.is_some() { usize::MAX } else { n };
        let mut lists = Vec::new();
        for among in subsets(selected) {
            check_deadline(deadline)?;
            lists.push(match among.and_then(|subset| self.listed(subset, depth)) {
                Some(ids) => self.popularity().top(n, &Wanted { listed: Some(&ids), ..*wanted }),
                None => self.popularity().top(n, &Wanted { among, ..*wanted }),
            });
        }
        Ok((merged(selected, lists, n), self.popularity().shown()))
    }

    /// A subset's ids, if they are fewer than the items that a walk down the ranking would pass to find `n` of them.
    fn listed(&self, subset: &Subset, n: usize) -> Option<Vec<ItemId>> {
        let (members, facets) = (subset.members(), self.selector.facets());
        let is_sparse = members.count().pow(2) <= n.saturating_mul(members.len());
        is_sparse.then(|| members.positions().map(|number| facets.id(number).clone()).collect())
    }

    /// Whether every user shard said what its users like, or would not for long.
    pub fn is_counted(&self) -> bool {
        self.rounds.load(Ordering::Relaxed) >= ROUNDS_MAX
    }

    /// Notes a round of asking all user shards.
    pub fn note_round(&self, is_whole: bool) {
        let rounds = self.rounds.load(Ordering::Relaxed);
        self.rounds.store(if is_whole { ROUNDS_MAX } else { rounds.saturating_add(1) }, Ordering::Relaxed);
    }

    /// Those of `ids` that nothing is known of: neither there nor deleted.
    pub fn unknown(&self, ids: &mut dyn Iterator<Item = &ItemId>) -> Vec<ItemId> {
        let popularity = self.popularity();
        ids.filter(|id| popularity.standing(id) == Standing::Unknown).cloned().collect()
    }

    /// Some items that have events and no record, `n` at most.
    pub fn strangers(&self, n: usize) -> Vec<ItemId> {
        self.popularity().strangers(n)
    }

    /// Kept events of an item, as the user shards last said.
    pub fn events(&self, id: &ItemId) -> u64 {
        self.popularity().events(id)
    }

    /// Whether a virtual worker's items belong to this shard.
    pub fn has_worker(&self, worker: u16) -> bool {
        (self.slots.first / WORKER_SLOTS..self.slots.end / WORKER_SLOTS).contains(&worker)
    }

    /// Digests of the tallies received from a user shard, one per virtual worker; 0 for none.
    pub fn heard(&self, from: ShardId) -> Vec<(u16, u64)> {
        let heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = |worker| heard.get(&(from, worker)).map_or(0, |part| part.digest);
        (self.slots.first / WORKER_SLOTS..self.slots.end / WORKER_SLOTS)
            .map(|worker| (worker, digest(worker)))
            .collect()
    }

    /// Takes in what a user shard says now of a virtual worker's items.
    ///
    /// # Errors
    /// `Corrupt` for what cannot be read; nothing is taken in then.
    pub fn hear(&self, from: ShardId, part: TallyPart) -> Result<()> {
        let mut heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        let before = heard.get(&(from, part.worker)).map(|before| said(&before.items)).transpose()?.unwrap_or_default();
        let now = said(&part.items)?;
        let mut popularity = self.popularity.write().unwrap_or_else(PoisonError::into_inner);
        let none = Tally::default();
        let mut change = |id: &str, old, new| ItemId::new(id).map(|id| popularity.replace(&id, old, new));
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
            true => drop(heard.remove(&(from, part.worker))),
            false => drop(heard.insert((from, part.worker), part)),
        }
        Ok(())
    }
}

/// The tallies of a part, sorted by id.
fn said(items: &[u8]) -> Result<Vec<(&str, Tally)>> {
    if items.is_empty() { Ok(Vec::new()) } else { decode("part of a user shard's tallies", items) }
}

/// The sets to search one by one; `None` stands for all items.
fn subsets(selected: Option<&Selected>) -> impl Iterator<Item = Option<&Subset>> {
    let tiers = selected.into_iter().flat_map(|selected| &selected.tiers);
    tiers.map(|(subset, _)| Some(subset)).chain(selected.is_none().then_some(None))
}

/// One list from those of the [`subsets`].
fn merged(selected: Option<&Selected>, mut lists: Vec<Vec<ScoredItem>>, n: usize) -> Vec<ScoredItem> {
    match selected {
        Some(selected) => selected.merge(lists, n),
        None => lists.pop().unwrap_or_default(),
    }
}

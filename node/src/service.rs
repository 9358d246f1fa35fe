//! The node's side of `docent_proto::internal::shard`: what gateways ask of the shards that are here.

use crate::backup::{check_whole, restoring, standing};
use crate::digest::Taker;
use crate::outcomes;
use crate::personal::Personal;
use crate::replica_blocks;
use crate::sabotage;
use crate::served;
use crate::shards::{Hosted, ItemsRole, Shards};
use crate::snapshots;
use crate::stubs;
use crate::tallies::Tallies;
use crate::training::cut::Cuts;
use bytes::Bytes;
use docent_proto::internal::query::Query;
use docent_proto::internal::shard::{
    PerShard, Read, Request, Response, Search, ShardFilter, ShardHits, Traits, Wanted, What,
};
use docent_rpc::Handler;
use docent_runtime::threads::aside;
use docent_runtime::{Deadline, Threads};
use docent_serving::cache::By;
use docent_serving::family::{self, Kept};
use docent_serving::index::Index;
use docent_serving::pool::{Pool, Priority};
use docent_serving::popularity;
use docent_serving::select::{Selected, is_quick_to_evaluate};
use docent_serving::together::Together;
use docent_shard::View;
use docent_types::command::{ItemCommand, ItemOutcome, UserOutcome};
use docent_types::item::ItemState;
use docent_types::query::Among;
use docent_types::sabotage::{Bug, is};
use docent_types::{Error, ItemId, Kind, Position, Result, ShardId, TenantId, UserId, codec};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Most items that one shard returns: a gateway asks for what it lacks, not for everything.
const HITS_MAX: u32 = docent_types::limits::ANSWER_ITEMS_MAX;
/// Stored bytes of a page of a user's events, about.
const EVENTS_BYTES: usize = 1 << 20;

/// Items of an answer with text that is written on the thread that serves, see [`is_long_read`].
const FEW: usize = 64;
/// Bytes from which a query is long: some 500 items of a history, and a vector beside them. Most users have some dozen items.
const LONG_BYTES: usize = 6 << 10;

/// Items times bytes of the query, which stand for its dimensions, up to which a search runs on the thread that serves: 65,000 items of 64 dimensions,
/// some 0.3 ms (decision 0044).
const INLINE_WORK_MAX: usize = 1 << 24;
/// Even the shortest query may take a pass over all items.
const ITEM_WORK_MIN: usize = 128;
/// Tiers of boosts above which a search is long.
const PASSES_MAX: usize = 8;

/// Serves requests about this node's shards.
#[derive(Clone)]
pub struct ShardService {
    shards: Arc<Shards>,
    personal: Personal,
    staleness: Staleness,
    cuts: Arc<Cuts>,
    digests: Taker,
    threads: Threads,
    scans: Arc<Together<PendingSearch, PerShard<ShardHits>>>,
    pool: Arc<Pool>,
    tallies: Tallies,
}

/// Lag thresholds at which a replica marks its answers stale or refuses to answer.
#[derive(Clone, Copy, Debug)]
pub struct Staleness {
    /// Flag answers from here on.
    pub stale_after_ms: u64,
    /// Refuse from here on.
    pub refuse_after_ms: u64,
}

impl ShardService {
    /// A service over these shards.
    pub fn new(
        shards: Arc<Shards>,
        personal: Personal,
        staleness: Staleness,
        cuts: Arc<Cuts>,
        tallies: Tallies,
        threads: Threads,
    ) -> ShardService {
        let (digests, scans, pool) = (Taker::new(threads), Arc::default(), Arc::new(Pool::new(threads)));
        ShardService { shards, personal, staleness, cuts, digests, threads, scans, pool, tallies }
    }

    async fn answer(&self, request: Request, body: &[u8], deadline: Deadline) -> Result<Response> {
        match request {
            Request::WriteUsers { shard, command } => {
                let (hosted, users) = self.shards.users(shard)?;
                users.snapshots.admit(&command).await;
                if let Some(early) = sabotage::ack_early(&hosted, &command) {
                    return Ok(early);
                }
                let (position, bytes) = hosted.propose(Request::user_command(body)?, deadline).await?;
                match codec::decode("a write's outcome", &bytes)? {
                    UserOutcome::Restoring => Err(restoring(shard)),
                    outcome => Ok(Response::WroteUsers { position, outcome }),
                }
            }
            Request::WriteItems { shard, command } => self.write_items(shard, command, deadline).await,
            Request::GetUser { shard, tenant, user_id } => self.user(shard, tenant, user_id, deadline).await,
            Request::MergeState { shard, tenant, user_id } => {
                let (hosted, users) = self.shards.users(shard)?;
                check_whole(&hosted)?;
                let read = |view: &dyn View| users.machine.merge_state(view, &tenant, &user_id);
                let (state, _) = hosted.read_leader(deadline, read).await?;
                Ok(Response::MergeState(state))
            }
            Request::Snapshot { shard, snapshot_id, step } => {
                let (hosted, users) = self.shards.users(shard)?;
                Ok(Response::MergeActivity(snapshots::apply_step(&hosted, &users, snapshot_id, step, deadline).await?))
            }
            Request::UserEvents { shard, tenant, user_id, after, n } => {
                let (hosted, users) = self.shards.users(shard)?;
                check_whole(&hosted)?;
                let page = (n as usize, EVENTS_BYTES);
                let read = |view: &dyn View| users.machine.events_after(view, &tenant, &user_id, after.as_ref(), page);
                let ((events, next), _) = hosted.read_leader(deadline, read).await?;
                Ok(Response::UserEvents(events, next))
            }
            Request::UserState { shard, tenant, user_id, opinions, version, schema, context } => {
                let (hosted, users) = self.shards.users(shard)?;
                check_whole(&hosted)?;
                let state =
                    self.personal.state(&hosted, &users, &tenant, &user_id, opinions, By { schema, version }, deadline);
                Ok(Response::UserState(self.personal.situated(state.await?, version, &context)))
            }
            Request::ReplicaBlocks { shard, tenant, user_id } => {
                let (hosted, users) = self.shards.users(shard)?;
                let read = move || replica_blocks::read(&hosted, &users, &tenant, &user_id);
                Ok(Response::ReplicaBlocks(self.pool.run(Priority::Usual, read).await??))
            }
            Request::Tallies { shard, known } => {
                let (hosted, users) = self.shards.users(shard)?;
                check_whole(&hosted)?;
                Ok(Response::Tallies(self.tallies.differing(&hosted, &users.counted, &known, deadline).await?))
            }
            Request::Explain { shard, tenant, user_id, version, candidates, reasons } => {
                let (hosted, users) = self.shards.users(shard)?;
                check_whole(&hosted)?;
                let explain = self.personal.explain(
                    &hosted,
                    &users,
                    &tenant,
                    &user_id,
                    version,
                    &candidates,
                    reasons as usize,
                    deadline,
                );
                Ok(Response::Explained(explain.await?))
            }
            Request::Digest { shard, index } => {
                Ok(Response::Digest(self.digests.take(&*self.shards.get(shard)?, index, deadline).await?))
            }
            Request::Standing { shard } => Ok(Response::Standing(standing(&*self.shards.get(shard)?, deadline).await?)),
            Request::ReplicaLog { shard } => Ok(Response::ReplicaLog(self.shards.get(shard)?.log())),
            Request::Recover { shard, replica, last } => {
                Ok(Response::Recovered(self.shards.recover(shard, replica, last, deadline).await?))
            }
            Request::Cut { job, epoch, schema } => {
                self.shards.all().iter().try_for_each(|hosted| check_whole(hosted))?;
                Ok(Response::Cut(self.cuts.mark(&self.shards, (job, epoch, schema), deadline).await?))
            }
            Request::Pin { job, epoch, positions, schema } => {
                Ok(Response::Cut(self.cuts.pin(&self.shards, (job, epoch, schema), &positions, deadline).await?))
            }
            Request::Pinned { job } => Ok(Response::Cut(self.cuts.held(job))),
            other => self.answer_served(other, deadline).await,
        }
    }

    /// Reads of the recommendation store.
    async fn answer_served(&self, request: Request, deadline: Deadline) -> Result<Response> {
        match request {
            Request::Served { shard, tenant, user_id, since_ms, n } => {
                let (hosted, users) = self.shards.users(shard)?;
                let read = move |view: &dyn View| {
                    users.machine.answers(&tenant, &user_id).followed(view, since_ms, n as usize)
                };
                served::read(&hosted, self.threads, deadline, read).await.map(Response::Served)
            }
            Request::Outcomes { shard, tenant, since_ms } => {
                let (replica, personal) = (self.shards.users(shard)?, self.personal.clone());
                outcomes::count(replica, (tenant, since_ms), personal, self.threads, deadline)
                    .await
                    .map(Response::Outcomes)
            }
            other => self.answer_items(other, deadline).await,
        }
    }

    async fn write_items(&self, shard: ShardId, command: ItemCommand, deadline: Deadline) -> Result<Response> {
        let (hosted, items) = self.shards.items(shard)?;
        let Some(command) = stubs::lacking(&items.serving, command) else {
            let position = Position { shard, index: hosted.group.applied() };
            return Ok(Response::WroteItems { position, outcome: ItemOutcome::Done, holders: hosted.holders() });
        };
        let (position, bytes) = hosted.propose(codec::encode(&command), deadline).await?;
        match codec::decode("a write's outcome", &bytes)? {
            ItemOutcome::Restoring => Err(restoring(shard)),
            outcome => Ok(Response::WroteItems { position, outcome, holders: hosted.holders() }),
        }
    }

    /// A user as clients see it. The user's events are counted, of which there may be many, so not on this thread.
    async fn user(&self, shard: ShardId, tenant: TenantId, user_id: UserId, deadline: Deadline) -> Result<Response> {
        let (hosted, users) = self.shards.users(shard)?;
        check_whole(&hosted)?;
        let (view, _) = hosted.read_leader(deadline, |_| hosted.view()).await?;
        let machine = users.machine;
        let read = self.threads.blocking(move || machine.user(&*view, &tenant, &user_id)).await;
        let user = read.map_err(|error| Error::new(Kind::Internal, error.to_string()))??;
        Ok(Response::User(sabotage::user_with_cached_consent(&users, user)))
    }

    async fn answer_items(&self, request: Request, deadline: Deadline) -> Result<Response> {
        match request {
            Request::Search(search) => self.search(search, deadline).await,
            Request::Read(read) => {
                let is_long = is_long_read(&read);
                aside(is_long, || self.read(read))
            }
            Request::FoldIn { shard, basket } => {
                Ok(Response::Folded(vec![(shard, self.personal.fold_in(basket, deadline).await)]))
            }
            Request::Applied { shards } => {
                Ok(Response::Applied(shards.into_iter().map(|id| (id, self.applied(id))).collect()))
            }
            _ => Err(Error::new(Kind::Internal, "a request about users was taken for one about items")),
        }
    }

    async fn search(&self, search: Search, deadline: Deadline) -> Result<Response> {
        let (service, priority) = (self.clone(), self.priority(&search));
        let hits = match search.wanted.clone() {
            Wanted::Popular(among) => self.pool.run(priority, move || service.popular(&among, &search, deadline)).await,
            // Batched with others, a long history would keep them waiting; a short search costs less than waiting for company.
            Wanted::Model { .. } if priority != Priority::Usual => {
                let search = PendingSearch { search, deadline };
                self.pool.run(priority, move || service.scan(&[search], priority).swap_remove(0)).await
            }
            Wanted::Model { .. } => {
                let search = PendingSearch { search, deadline };
                self.scans.ask(search, &self.pool, move |searches| service.scan(searches, priority)).await
            }
        };
        hits.map(Response::Hits)
    }

    /// A window has to be looked for among all items, and an account may have a history of thousands.
    fn priority(&self, search: &Search) -> Priority {
        let unevaluated_passes = search.selection.as_ref().is_some_and(is_quick_to_evaluate).then_some(PASSES_MAX);
        let passes = match &search.selection {
            None => Some(1),
            Some(selection) => search.shards.iter().try_fold(1, |most, filter| {
                let (_, items) = self.shards.items(filter.shard).ok()?;
                let known = items.serving.selected(selection).map(|selected| selected.searches());
                Some(known.or(unevaluated_passes)?.max(most))
            }),
        };
        // A filter of many clauses that has not been evaluated yet may take a pass over all items for each clause.
        let Some(passes @ ..=PASSES_MAX) = passes else { return Priority::Low };
        match &search.wanted {
            Wanted::Popular(Among { window_days: None, category: None }) if search.selection.is_none() => {
                Priority::Inline
            }
            Wanted::Popular(Among { window_days: None, .. }) => Priority::Usual,
            Wanted::Popular(_) => Priority::Low,
            Wanted::Model { query, .. } if query.bytes() > LONG_BYTES => Priority::Low,
            Wanted::Model { version, query } => {
                let indexes = search.shards.iter().filter_map(|filter| self.index(*version, filter.shard).ok());
                let items: usize = indexes.map(|index| index.retriever().len()).sum();
                if passes * items * query.bytes().max(ITEM_WORK_MIN) <= INLINE_WORK_MAX {
                    Priority::Inline
                } else {
                    Priority::Usual
                }
            }
        }
    }

    fn popular(
        &self,
        Among { window_days, category }: &Among,
        search: &Search,
        deadline: Deadline,
    ) -> PerShard<ShardHits> {
        let popular = |ShardFilter { shard, exclude, seen }: &ShardFilter| {
            let (window_days, category) = (*window_days, category.as_deref());
            let wanted =
                popularity::Wanted { exclude, seen: seen.as_slice(), window_days, category, ..Default::default() };
            let selected = self.select(*shard, search.selection.as_ref(), deadline)?;
            let n = search.n.min(HITS_MAX) as usize;
            let (hits, rest) =
                self.found(*shard, |items| items.serving.popular(n, &wanted, selected.as_deref(), deadline))?;
            Ok(with_attribute_summary(ShardHits { hits, ..rest }, selected.as_deref()))
        };
        search.shards.iter().map(|filter| (filter.shard, popular(filter))).collect()
    }

    fn select(&self, shard: ShardId, selection: Option<&Query>, deadline: Deadline) -> Result<Option<Arc<Selected>>> {
        selection.map(|selection| self.shards.items(shard)?.1.serving.select(selection, deadline)).transpose()
    }

    fn read(&self, Read { tenant, what, shards }: Read) -> Result<Response> {
        Ok(match what {
            What::Metadata => Response::Items(each(shards, |id, ids| self.items(&tenant, id, ids))),
            What::Kept { version, question } => {
                let question: Kept = question.read()?;
                Response::Kept(each(shards, |id, ids| self.index(version, id)?.kept(ids, &question)))
            }
            What::Features { version, query } => Response::Features(each(shards, |id, ids| {
                let index = self.index(version, id)?;
                ids.iter().map(|id| index.retriever().features(&query, id.as_str())).collect()
            })),
            What::Traits { version } => Response::Traits(each(shards, |id, ids| self.traits(version, id, ids))),
            What::Alike { version } => Response::Alike(each(shards, |id, ids| {
                let index = self.index(version, id)?;
                Ok(ids.iter().map(|id| index.retriever().alike(id.as_str())).collect())
            })),
        })
    }

    fn traits(&self, version: u64, shard: ShardId, ids: &[ItemId]) -> Result<Vec<Traits>> {
        let (_, items) = self.shards.items(shard)?;
        let index = (version != 0).then(|| self.index(version, shard)).transpose()?;
        // A family without rows refuses the question.
        let mut rows = index.and_then(|index| index.kept(ids, &Kept::Row).ok()).into_iter().flatten();
        Ok(ids.iter().map(|id| Traits { row: rows.next().flatten(), events: items.serving.events(id) }).collect())
    }

    /// The replica's applied log index. Fails if the replica is too stale to serve its items.
    fn applied(&self, id: ShardId) -> Result<u64> {
        let hosted = self.shards.get(id)?;
        self.staleness.check(&hosted)?;
        Ok(hosted.group.applied())
    }

    /// Runs a batch of model searches and returns the hits of each, by shard. Compatible searches of a shard share one
    /// pass over its rows.
    fn scan(&self, searches: &[PendingSearch], priority: Priority) -> Vec<PerShard<ShardHits>> {
        let mut parts: Vec<(usize, Asked<'_>)> = Vec::new();
        let mut found: Vec<PerShard<ShardHits>> = searches.iter().map(|_| Vec::new()).collect();
        for (at, &PendingSearch { ref search, deadline }) in searches.iter().enumerate() {
            let Wanted::Model { version, query } = &search.wanted else { continue };
            let (version, n) = (*version, search.n.min(HITS_MAX) as usize);
            for &ShardFilter { shard, ref exclude, ref seen } in &search.shards {
                let selected = self.select(shard, search.selection.as_ref(), deadline);
                let search = family::Search { query, exclude, seen: seen.as_slice(), among: None };
                match selected {
                    Ok(selected) => parts.push((at, Asked { shard, version, n, search, selected, deadline })),
                    Err(error) => found[at].push((shard, Err(error))),
                }
            }
        }
        let alike = |(_, asked): &(usize, Asked<'_>)| (asked.shard, asked.version, asked.n);
        parts.sort_by_key(alike);
        for together in parts.chunk_by(|left, right| alike(left) == alike(right)) {
            if priority == Priority::Low {
                // A thread that waits for this processor would otherwise wait for the rest of a time slice.
                std::thread::yield_now();
            }
            let (shard, version, n) = alike(&together[0]);
            // The shared pass goes on for as long as any of its callers waits.
            let deadline = together.iter().map(|(_, asked)| asked.deadline).fold(together[0].1.deadline, Deadline::max);
            let searches: Vec<_> =
                together.iter().map(|(_, asked)| (asked.search, asked.selected.as_deref())).collect();
            let hits: Vec<Result<ShardHits>> = match self
                .found(shard, |items| items.serving.scan(version, &searches, n, deadline))
            {
                Ok((all, rest)) => all.into_iter().map(|hits| Ok(ShardHits { hits: hits?, ..rest.clone() })).collect(),
                Err(error) => vec![Err(error); searches.len()],
            };
            for ((at, asked), hits) in together.iter().zip(hits) {
                found[*at].push((shard, hits.map(|hits| with_attribute_summary(hits, asked.selected.as_deref()))));
            }
        }
        found
    }

    /// A shard's items under a version.
    fn index(&self, version: u64, id: ShardId) -> Result<Arc<Index>> {
        let (hosted, items) = self.shards.items(id)?;
        check_whole(&hosted)?;
        items.serving.index(version)
    }

    /// Runs `find` on a shard that is fit to answer, and fills in the rest of its answer. `find` also returns the item
    /// count.
    fn found<T>(&self, shard: ShardId, find: impl FnOnce(&ItemsRole) -> Result<(T, u64)>) -> Result<(T, ShardHits)> {
        let (hosted, items) = self.shards.items(shard)?;
        check_whole(&hosted)?;
        let is_stale = self.staleness.check(&hosted)?;
        let applied = hosted.group.applied();
        let started = tokio::time::Instant::now();
        let (found, items) = find(&items)?;
        metrics::histogram!("docent_index_search_seconds").record(started.elapsed().as_secs_f64());
        Ok((
            found,
            ShardHits { hits: Vec::new(), items, applied, is_stale, absent: Vec::new(), value_kinds: Vec::new() },
        ))
    }

    fn items(&self, tenant: &TenantId, id: ShardId, ids: &[ItemId]) -> Result<Vec<Option<ItemState>>> {
        let (hosted, items) = self.shards.items(id)?;
        check_whole(&hosted)?;
        self.staleness.check(&hosted)?;
        let item = |id: &ItemId| {
            let kept = items.records.get(id.as_arc(), By::default());
            let found = kept.map_or_else(
                || {
                    let begun = items.records.begin();
                    let found = items.machine.item(&*hosted.view()?, tenant, id)?.map(Arc::new);
                    items.records.put(begun, id.as_arc().clone(), By::default(), found.clone());
                    Ok::<_, Error>(found)
                },
                Ok,
            )?;
            Ok(found.map(|state| ItemState { events: items.serving.events(id), ..(*state).clone() }))
        };
        ids.iter().map(item).collect()
    }
}

/// A model search that waits for a thread.
struct PendingSearch {
    search: Search,
    deadline: Deadline,
}

/// The part of a search that addresses one shard.
struct Asked<'a> {
    shard: ShardId,
    version: u64,
    n: usize,
    search: family::Search<'a>,
    selected: Option<Arc<Selected>>,
    deadline: Deadline,
}

/// Adds what the shard holds of the attributes that a selection names, from which the gateway makes warnings.
fn with_attribute_summary(hits: ShardHits, selected: Option<&Selected>) -> ShardHits {
    match selected {
        Some(selected) => {
            ShardHits { absent: selected.absent.clone(), value_kinds: selected.value_kinds.clone(), ..hits }
        }
        None => hits,
    }
}

impl Staleness {
    /// Whether the replica is stale; refuses where it is far too stale to show anything.
    fn check(self, hosted: &Hosted) -> Result<bool> {
        match hosted.group.millis_since_leader_contact() {
            _ if is(Bug::StaleItemsNotRefused) => Ok(false),
            Some(ms) if ms <= self.refuse_after_ms => Ok(ms > self.stale_after_ms),
            Some(ms) => {
                let message = format!(
                    "shard {}: this replica last had all that its leader had committed {ms} ms ago; ask another",
                    hosted.id
                );
                Err(Error::new(Kind::Unavailable, message))
            }
            None => Err(Error::new(
                Kind::Unavailable,
                format!("shard {}: this replica has not caught up with its leader yet", hosted.id),
            )),
        }
    }
}

/// Whether the answer takes long enough for others to notice: items may have much text.
fn is_long_read(read: &Read) -> bool {
    match &read.what {
        What::Metadata => read.shards.iter().map(|(_, ids)| ids.len()).sum::<usize>() > FEW,
        What::Kept { question, .. } => question.bytes() > LONG_BYTES,
        What::Features { .. } => true,
        What::Traits { .. } => read.shards.iter().map(|(_, ids)| ids.len()).sum::<usize>() > 4 * FEW,
        What::Alike { .. } => false,
    }
}

fn each<T>(
    shards: Vec<(ShardId, Vec<ItemId>)>,
    answer: impl Fn(ShardId, &[ItemId]) -> Result<T>,
) -> Vec<(ShardId, Result<T>)> {
    shards.into_iter().map(|(id, ids)| (id, answer(id, &ids))).collect()
}

impl Handler for ShardService {
    fn call(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let service = self.clone();
        async move {
            let request = codec::decode("a request to a shard", &body)?;
            let is_long = matches!(&request, Request::Read(read) if is_long_read(read));
            let response = service.answer(request, &body, deadline).await?;
            Ok(aside(is_long, || codec::encode(&response)))
        }
        .boxed()
    }
}

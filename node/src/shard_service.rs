//! The node's side of `docent_proto::internal::shard`: what gateways ask of the shards that are here.

use crate::backup::{ensure_not_restoring, read_restore_status, restoring_error};
use crate::digest::Digester;
use crate::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas};
use crate::outcomes;
use crate::popularity_counter::PopularityCounter;
use crate::recommendation_store;
use crate::replica_blocks;
use crate::sabotage;
use crate::stubs;
use crate::training::snapshot::TrainingSnapshots;
use crate::user_query::UserQueryService;
use crate::user_snapshots;
use bytes::Bytes;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    ItemReadRequest, PerShard, ReadKind, RerankFeatures, RetrievalSource, SearchRequest, ShardExclusions, ShardHits,
    ShardRequest, ShardResponse,
};
use docent_rpc::RpcHandler;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_serving::algorithm::{self, ItemPayloadKind};
use docent_serving::cache::CacheVersion;
use docent_serving::filter_evaluator::{EvaluatedFilter, is_quick_to_evaluate};
use docent_serving::index::ModelIndex;
use docent_serving::popularity;
use docent_serving::scan_pool::{ScanPool, ScanPriority};
use docent_serving::search_batcher::SearchBatcher;
use docent_shard::StateView;
use docent_types::command::{ItemCommand, ItemOutcome, UserOutcome};
use docent_types::item::ItemState;
use docent_types::query::PopularityScope;
use docent_types::sabotage::{Bug, is_active};
use docent_types::{Error, ErrorKind, ItemId, LogPosition, Result, ShardId, TenantId, UserId, codec};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Most items that one shard returns: a gateway asks for what it lacks, not for everything.
const MAX_HITS_PER_SHARD: u32 = docent_types::limits::MAX_RESPONSE_ITEMS;
/// Stored bytes of a page of a user's events, about.
const EVENTS_PAGE_BYTES: usize = 1 << 20;

/// Items of an answer with text that is written on the thread that serves, see [`is_long_read`].
const MAX_INLINE_READ_ITEMS: usize = 64;
/// Bytes from which a query is long: some 500 items of a history, and a vector beside them. Most users have some dozen items.
const LONG_QUERY_BYTES: usize = 6 << 10;

/// Items times bytes of the query, which stand for its dimensions, up to which a search runs on the thread that serves: 65,000 items of 64 dimensions,
/// some 0.3 ms (decision 0044).
const MAX_INLINE_WORK: usize = 1 << 24;
/// Even the shortest query may take a pass over all items.
const MIN_WORK_PER_ITEM: usize = 128;
/// Tiers of boosts above which a search is long.
const MAX_SCAN_PASSES: usize = 8;

/// Serves requests about this node's shards.
#[derive(Clone)]
pub struct ShardService {
    replicas: Arc<LocalReplicas>,
    user_queries: UserQueryService,
    staleness: StalenessLimits,
    training_snapshots: Arc<TrainingSnapshots>,
    digester: Digester,
    threads: BlockingExecutor,
    search_batcher: Arc<SearchBatcher<PendingSearch, PerShard<ShardHits>>>,
    scan_pool: Arc<ScanPool>,
    popularity_counter: PopularityCounter,
}

/// Lag thresholds at which a replica marks its answers stale or refuses to answer.
#[derive(Clone, Copy, Debug)]
pub struct StalenessLimits {
    /// Flag answers from here on.
    pub stale_after_ms: u64,
    /// Refuse from here on.
    pub refuse_after_ms: u64,
}

impl ShardService {
    /// A service over these shards.
    pub fn new(
        shards: Arc<LocalReplicas>,
        personal: UserQueryService,
        staleness: StalenessLimits,
        cuts: Arc<TrainingSnapshots>,
        tallies: PopularityCounter,
        threads: BlockingExecutor,
    ) -> ShardService {
        let (digests, scans, pool) = (Digester::new(threads), Arc::default(), Arc::new(ScanPool::new(threads)));
        ShardService {
            replicas: shards,
            user_queries: personal,
            staleness,
            training_snapshots: cuts,
            digester: digests,
            threads,
            search_batcher: scans,
            scan_pool: pool,
            popularity_counter: tallies,
        }
    }

    async fn handle_request(&self, request: ShardRequest, body: &[u8], deadline: Deadline) -> Result<ShardResponse> {
        match request {
            ShardRequest::WriteUsers { shard, command } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                users.snapshots.wait_if_merges_paused(&command).await;
                if let Some(early) = sabotage::ack_early(&hosted, &command) {
                    return Ok(early);
                }
                let (position, bytes) = hosted.propose(ShardRequest::user_command(body)?, deadline).await?;
                match codec::decode("a write's outcome", &bytes)? {
                    UserOutcome::Restoring => Err(restoring_error(shard)),
                    outcome => Ok(ShardResponse::WroteUsers { position, outcome }),
                }
            }
            ShardRequest::WriteItems { shard, command } => self.write_items(shard, command, deadline).await,
            ShardRequest::GetUser { shard, tenant, user_id } => self.get_user(shard, tenant, user_id, deadline).await,
            ShardRequest::MergeState { shard, tenant, user_id } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                ensure_not_restoring(&hosted)?;
                let read = |view: &dyn StateView| users.machine.merge_state(view, &tenant, &user_id);
                let (state, _) = hosted.read_at_leader(deadline, read).await?;
                Ok(ShardResponse::MergeState(state))
            }
            ShardRequest::Snapshot { shard, snapshot_id, step } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                Ok(ShardResponse::MergeActivity(
                    user_snapshots::apply_step(&hosted, &users, snapshot_id, step, deadline).await?,
                ))
            }
            ShardRequest::UserEvents { shard, tenant, user_id, after, n } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                ensure_not_restoring(&hosted)?;
                let page = (n as usize, EVENTS_PAGE_BYTES);
                let read =
                    |view: &dyn StateView| users.machine.events_after(view, &tenant, &user_id, after.as_ref(), page);
                let ((events, next), _) = hosted.read_at_leader(deadline, read).await?;
                Ok(ShardResponse::UserEvents(events, next))
            }
            ShardRequest::UserState {
                shard,
                tenant,
                user_id,
                max_history_sample: opinions,
                version,
                schema_revision: schema,
                context,
            } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                ensure_not_restoring(&hosted)?;
                let state = self.user_queries.user_state(
                    &hosted,
                    &users,
                    &tenant,
                    &user_id,
                    opinions,
                    CacheVersion { schema_revision: schema, model_version: version },
                    deadline,
                );
                Ok(ShardResponse::UserState(self.user_queries.with_context(state.await?, version, &context)))
            }
            ShardRequest::ReplicaBlocks { shard, tenant, user_id } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                let read = move || replica_blocks::read(&hosted, &users, &tenant, &user_id);
                Ok(ShardResponse::ReplicaBlocks(self.scan_pool.run(ScanPriority::Normal, read).await??))
            }
            ShardRequest::GetPopularityCounts { shard, known_digests: known } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                ensure_not_restoring(&hosted)?;
                Ok(ShardResponse::PopularityCounts(
                    self.popularity_counter.changed_counts(&hosted, &users.popularity, &known, deadline).await?,
                ))
            }
            ShardRequest::Explain { shard, tenant, user_id, version, candidates, reasons } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                ensure_not_restoring(&hosted)?;
                let explain = self.user_queries.explain(
                    &hosted,
                    &users,
                    &tenant,
                    &user_id,
                    version,
                    &candidates,
                    reasons as usize,
                    deadline,
                );
                Ok(ShardResponse::Contributions(explain.await?))
            }
            ShardRequest::Digest { shard, index } => {
                Ok(ShardResponse::Digest(self.digester.compute(&*self.replicas.get(shard)?, index, deadline).await?))
            }
            ShardRequest::GetRestoreStatus { shard } => {
                Ok(ShardResponse::RestoreStatus(read_restore_status(&*self.replicas.get(shard)?, deadline).await?))
            }
            ShardRequest::ReplicaLog { shard } => Ok(ShardResponse::ReplicaLog(self.replicas.get(shard)?.log_status())),
            ShardRequest::Recover { shard, replica, last_index: last } => {
                Ok(ShardResponse::Recovered(self.replicas.recover(shard, replica, last, deadline).await?))
            }
            ShardRequest::CreateTrainingSnapshot { job, epoch, schema } => {
                self.replicas.all().iter().try_for_each(|hosted| ensure_not_restoring(hosted))?;
                Ok(ShardResponse::SnapshotPositions(
                    self.training_snapshots.create(&self.replicas, (job, epoch, schema), deadline).await?,
                ))
            }
            ShardRequest::PinTrainingSnapshot { job, epoch, positions, schema } => {
                Ok(ShardResponse::SnapshotPositions(
                    self.training_snapshots.pin(&self.replicas, (job, epoch, schema), &positions, deadline).await?,
                ))
            }
            ShardRequest::ListPinnedShards { job } => {
                Ok(ShardResponse::SnapshotPositions(self.training_snapshots.pinned_positions(job)))
            }
            other => self.handle_recommendation_store_request(other, deadline).await,
        }
    }

    /// Reads of the recommendation store.
    async fn handle_recommendation_store_request(
        &self,
        request: ShardRequest,
        deadline: Deadline,
    ) -> Result<ShardResponse> {
        match request {
            ShardRequest::ListStoredRecommendations { shard, tenant, user_id, since_ms, n } => {
                let (hosted, users) = self.replicas.user_replica(shard)?;
                let read = move |view: &dyn StateView| {
                    users.machine.stored_recommendations(&tenant, &user_id).read_with_events(view, since_ms, n as usize)
                };
                recommendation_store::read_blocking_at_leader(&hosted, self.threads, deadline, read)
                    .await
                    .map(ShardResponse::StoredRecommendations)
            }
            ShardRequest::Outcomes { shard, tenant, since_ms } => {
                let (replica, personal) = (self.replicas.user_replica(shard)?, self.user_queries.clone());
                outcomes::count_outcomes(replica, (tenant, since_ms), personal, self.threads, deadline)
                    .await
                    .map(ShardResponse::Outcomes)
            }
            other => self.handle_item_request(other, deadline).await,
        }
    }

    async fn write_items(&self, shard: ShardId, command: ItemCommand, deadline: Deadline) -> Result<ShardResponse> {
        let (hosted, items) = self.replicas.item_replica(shard)?;
        let Some(command) = stubs::without_existing_items(&items.serving, command) else {
            let position = LogPosition { shard, index: hosted.group.applied_index() };
            return Ok(ShardResponse::WroteItems {
                position,
                outcome: ItemOutcome::Done,
                holders: hosted.item_holders(),
            });
        };
        let (position, bytes) = hosted.propose(codec::encode(&command), deadline).await?;
        match codec::decode("a write's outcome", &bytes)? {
            ItemOutcome::Restoring => Err(restoring_error(shard)),
            outcome => Ok(ShardResponse::WroteItems { position, outcome, holders: hosted.item_holders() }),
        }
    }

    /// A user as clients see it. The user's events are counted, of which there may be many, so not on this thread.
    async fn get_user(
        &self,
        shard: ShardId,
        tenant: TenantId,
        user_id: UserId,
        deadline: Deadline,
    ) -> Result<ShardResponse> {
        let (hosted, users) = self.replicas.user_replica(shard)?;
        ensure_not_restoring(&hosted)?;
        let (view, _) = hosted.read_at_leader(deadline, |_| hosted.view()).await?;
        let machine = users.machine;
        let read = self.threads.run_blocking(move || machine.user(&*view, &tenant, &user_id)).await;
        let user = read.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))??;
        Ok(ShardResponse::User(sabotage::user_with_cached_consent(&users, user)))
    }

    async fn handle_item_request(&self, request: ShardRequest, deadline: Deadline) -> Result<ShardResponse> {
        match request {
            ShardRequest::Search(search) => self.search(search, deadline).await,
            ShardRequest::ReadItems(read) => {
                let is_long = is_long_read(&read);
                block_in_place_if(is_long, || self.read_items(read))
            }
            ShardRequest::FoldIn { shard, basket } => {
                Ok(ShardResponse::FoldIn(vec![(shard, self.user_queries.fold_in(basket, deadline).await)]))
            }
            ShardRequest::GetAppliedIndexes { shards } => {
                Ok(ShardResponse::AppliedIndexes(shards.into_iter().map(|id| (id, self.applied_index(id))).collect()))
            }
            _ => Err(Error::new(ErrorKind::Internal, "a request about users was taken for one about items")),
        }
    }

    async fn search(&self, search: SearchRequest, deadline: Deadline) -> Result<ShardResponse> {
        let (service, priority) = (self.clone(), self.search_priority(&search));
        let hits = match search.source.clone() {
            RetrievalSource::Popular(among) => {
                self.scan_pool.run(priority, move || service.search_popular(&among, &search, deadline)).await
            }
            // Batched with others, a long history would keep them waiting; a short search costs less than waiting for company.
            RetrievalSource::Model { .. } if priority != ScanPriority::Normal => {
                let search = PendingSearch { search, deadline };
                self.scan_pool.run(priority, move || service.scan(&[search], priority).swap_remove(0)).await
            }
            RetrievalSource::Model { .. } => {
                let search = PendingSearch { search, deadline };
                self.search_batcher
                    .submit(search, &self.scan_pool, move |searches| service.scan(searches, priority))
                    .await
            }
        };
        hits.map(ShardResponse::Hits)
    }

    /// A window has to be looked for among all items, and an account may have a history of thousands.
    fn search_priority(&self, search: &SearchRequest) -> ScanPriority {
        let unevaluated_passes =
            search.scan_filter.as_ref().is_some_and(is_quick_to_evaluate).then_some(MAX_SCAN_PASSES);
        let passes = match &search.scan_filter {
            None => Some(1),
            Some(selection) => search.shards.iter().try_fold(1, |most, filter| {
                let (_, items) = self.replicas.item_replica(filter.shard).ok()?;
                let known = items.serving.cached_filter(selection).map(|selected| selected.search_count());
                Some(known.or(unevaluated_passes)?.max(most))
            }),
        };
        // A filter of many clauses that has not been evaluated yet may take a pass over all items for each clause.
        let Some(passes @ ..=MAX_SCAN_PASSES) = passes else { return ScanPriority::Low };
        match &search.source {
            RetrievalSource::Popular(PopularityScope { window_days: None, category: None })
                if search.scan_filter.is_none() =>
            {
                ScanPriority::Inline
            }
            RetrievalSource::Popular(PopularityScope { window_days: None, .. }) => ScanPriority::Normal,
            RetrievalSource::Popular(_) => ScanPriority::Low,
            RetrievalSource::Model { query, .. } if query.size_bytes() > LONG_QUERY_BYTES => ScanPriority::Low,
            RetrievalSource::Model { version, query } => {
                let indexes = search.shards.iter().filter_map(|filter| self.model_index(*version, filter.shard).ok());
                let items: usize = indexes.map(|index| index.retriever().len()).sum();
                if passes * items * query.size_bytes().max(MIN_WORK_PER_ITEM) <= MAX_INLINE_WORK {
                    ScanPriority::Inline
                } else {
                    ScanPriority::Normal
                }
            }
        }
    }

    fn search_popular(
        &self,
        PopularityScope { window_days, category }: &PopularityScope,
        search: &SearchRequest,
        deadline: Deadline,
    ) -> PerShard<ShardHits> {
        let popular = |ShardExclusions { shard, exclude, seen }: &ShardExclusions| {
            let (window_days, category) = (*window_days, category.as_deref());
            let wanted = popularity::PopularityFilter {
                exclude,
                seen_fingerprints: seen.as_slice(),
                window_days,
                category,
                ..Default::default()
            };
            let selected = self.evaluate_filter(*shard, search.scan_filter.as_ref(), deadline)?;
            let n = search.n.min(MAX_HITS_PER_SHARD) as usize;
            let (hits, rest) = self
                .search_shard(*shard, |items| items.serving.popular_items(n, &wanted, selected.as_deref(), deadline))?;
            Ok(with_attribute_summary(ShardHits { hits, ..rest }, selected.as_deref()))
        };
        search.shards.iter().map(|filter| (filter.shard, popular(filter))).collect()
    }

    fn evaluate_filter(
        &self,
        shard: ShardId,
        selection: Option<&EncodedQuery>,
        deadline: Deadline,
    ) -> Result<Option<Arc<EvaluatedFilter>>> {
        selection
            .map(|selection| self.replicas.item_replica(shard)?.1.serving.evaluate_filter(selection, deadline))
            .transpose()
    }

    fn read_items(&self, ItemReadRequest { tenant, kind: what, shards }: ItemReadRequest) -> Result<ShardResponse> {
        Ok(match what {
            ReadKind::Metadata => {
                ShardResponse::Items(map_shards(shards, |id, ids| self.read_item_states(&tenant, id, ids)))
            }
            ReadKind::Payload { version, payload_kind: question } => {
                let question: ItemPayloadKind = question.decode()?;
                ShardResponse::Payloads(map_shards(shards, |id, ids| {
                    self.model_index(version, id)?.item_payloads(ids, &question)
                }))
            }
            ReadKind::Features { version, query } => ShardResponse::Features(map_shards(shards, |id, ids| {
                let index = self.model_index(version, id)?;
                ids.iter().map(|id| index.retriever().feature_contributions(&query, id.as_str())).collect()
            })),
            ReadKind::RerankFeatures { version } => {
                ShardResponse::RerankFeatures(map_shards(shards, |id, ids| self.rerank_features(version, id, ids)))
            }
            ReadKind::SimilarItemsQuery { version } => {
                ShardResponse::SimilarItemsQueries(map_shards(shards, |id, ids| {
                    let index = self.model_index(version, id)?;
                    Ok(ids.iter().map(|id| index.retriever().similar_items_query(id.as_str())).collect())
                }))
            }
        })
    }

    fn rerank_features(&self, version: u64, shard: ShardId, ids: &[ItemId]) -> Result<Vec<RerankFeatures>> {
        let (_, items) = self.replicas.item_replica(shard)?;
        let index = (version != 0).then(|| self.model_index(version, shard)).transpose()?;
        // A family without rows refuses the question.
        let mut rows =
            index.and_then(|index| index.item_payloads(ids, &ItemPayloadKind::Row).ok()).into_iter().flatten();
        Ok(ids
            .iter()
            .map(|id| RerankFeatures { row: rows.next().flatten(), events: items.serving.event_count(id) })
            .collect())
    }

    /// The replica's applied log index. Fails if the replica is too stale to serve its items.
    fn applied_index(&self, id: ShardId) -> Result<u64> {
        let hosted = self.replicas.get(id)?;
        self.staleness.check(&hosted)?;
        Ok(hosted.group.applied_index())
    }

    /// Runs a batch of model searches and returns the hits of each, by shard. Compatible searches of a shard share one
    /// pass over its rows.
    fn scan(&self, searches: &[PendingSearch], priority: ScanPriority) -> Vec<PerShard<ShardHits>> {
        let mut parts: Vec<(usize, ShardSearch<'_>)> = Vec::new();
        let mut found: Vec<PerShard<ShardHits>> = searches.iter().map(|_| Vec::new()).collect();
        for (at, &PendingSearch { ref search, deadline }) in searches.iter().enumerate() {
            let RetrievalSource::Model { version, query } = &search.source else { continue };
            let (version, n) = (*version, search.n.min(MAX_HITS_PER_SHARD) as usize);
            for &ShardExclusions { shard, ref exclude, ref seen } in &search.shards {
                let selected = self.evaluate_filter(shard, search.scan_filter.as_ref(), deadline);
                let search = algorithm::RetrievalRequest {
                    query,
                    exclude,
                    seen_fingerprints: seen.as_slice(),
                    allowed_items: None,
                };
                match selected {
                    Ok(selected) => parts.push((at, ShardSearch { shard, version, n, search, selected, deadline })),
                    Err(error) => found[at].push((shard, Err(error))),
                }
            }
        }
        let alike = |(_, asked): &(usize, ShardSearch<'_>)| (asked.shard, asked.version, asked.n);
        parts.sort_by_key(alike);
        for together in parts.chunk_by(|left, right| alike(left) == alike(right)) {
            if priority == ScanPriority::Low {
                // A thread that waits for this processor would otherwise wait for the rest of a time slice.
                std::thread::yield_now();
            }
            let (shard, version, n) = alike(&together[0]);
            // The shared pass goes on for as long as any of its callers waits.
            let deadline = together.iter().map(|(_, asked)| asked.deadline).fold(together[0].1.deadline, Deadline::max);
            let searches: Vec<_> =
                together.iter().map(|(_, asked)| (asked.search, asked.selected.as_deref())).collect();
            let hits: Vec<Result<ShardHits>> = match self
                .search_shard(shard, |items| items.serving.scan(version, &searches, n, deadline))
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
    fn model_index(&self, version: u64, id: ShardId) -> Result<Arc<ModelIndex>> {
        let (hosted, items) = self.replicas.item_replica(id)?;
        ensure_not_restoring(&hosted)?;
        items.serving.index(version)
    }

    /// Runs `find` on a shard that is fit to answer, and fills in the rest of its answer. `find` also returns the item
    /// count.
    fn search_shard<T>(
        &self,
        shard: ShardId,
        find: impl FnOnce(&ItemReplicaState) -> Result<(T, u64)>,
    ) -> Result<(T, ShardHits)> {
        let (hosted, items) = self.replicas.item_replica(shard)?;
        ensure_not_restoring(&hosted)?;
        let is_stale = self.staleness.check(&hosted)?;
        let applied = hosted.group.applied_index();
        let started = tokio::time::Instant::now();
        let (found, items) = find(&items)?;
        metrics::histogram!("docent_index_search_seconds").record(started.elapsed().as_secs_f64());
        Ok((
            found,
            ShardHits {
                hits: Vec::new(),
                items,
                applied_index: applied,
                is_stale,
                missing_attributes: Vec::new(),
                value_kinds: Vec::new(),
            },
        ))
    }

    fn read_item_states(&self, tenant: &TenantId, id: ShardId, ids: &[ItemId]) -> Result<Vec<Option<ItemState>>> {
        let (hosted, items) = self.replicas.item_replica(id)?;
        ensure_not_restoring(&hosted)?;
        self.staleness.check(&hosted)?;
        let item = |id: &ItemId| {
            let kept = items.record_cache.get(id.as_arc(), CacheVersion::default());
            let found = kept.map_or_else(
                || {
                    let begun = items.record_cache.start_read();
                    let found = items.machine.item(&*hosted.view()?, tenant, id)?.map(Arc::new);
                    items.record_cache.put(begun, id.as_arc().clone(), CacheVersion::default(), found.clone());
                    Ok::<_, Error>(found)
                },
                Ok,
            )?;
            Ok(found.map(|state| ItemState { events: items.serving.event_count(id), ..(*state).clone() }))
        };
        ids.iter().map(item).collect()
    }
}

/// A model search that waits for a thread.
struct PendingSearch {
    search: SearchRequest,
    deadline: Deadline,
}

/// The part of a search that addresses one shard.
struct ShardSearch<'a> {
    shard: ShardId,
    version: u64,
    n: usize,
    search: algorithm::RetrievalRequest<'a>,
    selected: Option<Arc<EvaluatedFilter>>,
    deadline: Deadline,
}

/// Adds what the shard holds of the attributes that a selection names, from which the gateway makes warnings.
fn with_attribute_summary(hits: ShardHits, selected: Option<&EvaluatedFilter>) -> ShardHits {
    match selected {
        Some(selected) => ShardHits {
            missing_attributes: selected.absent_attributes.clone(),
            value_kinds: selected.value_kinds.clone(),
            ..hits
        },
        None => hits,
    }
}

impl StalenessLimits {
    /// Whether the replica is stale; refuses where it is far too stale to show anything.
    fn check(self, hosted: &LocalReplica) -> Result<bool> {
        match hosted.group.millis_since_leader_contact() {
            _ if is_active(Bug::StaleItemsNotRefused) => Ok(false),
            Some(ms) if ms <= self.refuse_after_ms => Ok(ms > self.stale_after_ms),
            Some(ms) => {
                let message = format!(
                    "shard {}: this replica last had all that its leader had committed {ms} ms ago; ask another",
                    hosted.shard_id
                );
                Err(Error::new(ErrorKind::Unavailable, message))
            }
            None => Err(Error::new(
                ErrorKind::Unavailable,
                format!("shard {}: this replica has not caught up with its leader yet", hosted.shard_id),
            )),
        }
    }
}

/// Whether the answer takes long enough for others to notice: items may have much text.
fn is_long_read(read: &ItemReadRequest) -> bool {
    match &read.kind {
        ReadKind::Metadata => read.shards.iter().map(|(_, ids)| ids.len()).sum::<usize>() > MAX_INLINE_READ_ITEMS,
        ReadKind::Payload { payload_kind: question, .. } => question.size_bytes() > LONG_QUERY_BYTES,
        ReadKind::Features { .. } => true,
        ReadKind::RerankFeatures { .. } => {
            read.shards.iter().map(|(_, ids)| ids.len()).sum::<usize>() > 4 * MAX_INLINE_READ_ITEMS
        }
        ReadKind::SimilarItemsQuery { .. } => false,
    }
}

fn map_shards<T>(
    shards: Vec<(ShardId, Vec<ItemId>)>,
    answer: impl Fn(ShardId, &[ItemId]) -> Result<T>,
) -> Vec<(ShardId, Result<T>)> {
    shards.into_iter().map(|(id, ids)| (id, answer(id, &ids))).collect()
}

impl RpcHandler for ShardService {
    fn call(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let service = self.clone();
        async move {
            let request = codec::decode("a request to a shard", &body)?;
            let is_long = matches!(&request, ShardRequest::ReadItems(read) if is_long_read(read));
            let response = service.handle_request(request, &body, deadline).await?;
            Ok(block_in_place_if(is_long, || codec::encode(&response)))
        }
        .boxed()
    }
}

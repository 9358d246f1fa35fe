//! Handles the requests that gateways send to the shards on this node. They are defined in
//! `docent_proto::internal::shard`.

mod exposure_summary;
mod history_items;
mod legacy;
mod products;
mod request_span;
mod search;

use crate::handlers::rejected_events::RejectedEvents;
use crate::handlers::stubs;
use crate::housekeeping::split;
use crate::internal_error;
use crate::live_counts::experiments::ExperimentCounter;
use crate::live_counts::popularity_counter::PopularityCounter;
use crate::live_counts::results::{LiveResults, ResultRules};
use crate::queries::audience::AudienceReader;
use crate::queries::text_embedding::TextEmbedder;
use crate::queries::user_query::UserQueryServiceFactory;
use crate::queries::{listing, replica_blocks};
use crate::replicas::backup::{ensure_not_restoring, read_restore_status, restoring_error};
use crate::replicas::digest::Digester;
use crate::replicas::local_collection::LocalCollections;
use crate::replicas::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState, UserReplicaState};
use crate::replicas::long_reads::read_blocking_at_leader;
use crate::replicas::stored_bytes::charge_growth;
use crate::replicas::user_snapshots::{self, ReplicaSnapshots};
use crate::training::item_copies::{PinnedItemsLocation, download_items, read_item_page};
use crate::training::order_sample::sample_orders;
use crate::training::snapshot::{AttemptSpec, TrainingSnapshots};
use crate::training::variants::read_variants;
use bytes::Bytes;
use docent_gateway::admission::flood_throttle::FloodThrottle;
use docent_proto::internal::reasons::{ExplainedHistory, MeasureReasonsRequest};
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, RerankFeatures, ShardRequest, ShardResponse};
use docent_rpc::RpcHandler;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{BlockingExecutor, Clock, Deadline, Platform};
use docent_serving::algorithm::ItemPayloadKind;
use docent_serving::cache::CacheVersion;
use docent_serving::index::ModelIndex;
use docent_serving::item_table::TableSearch;
use docent_serving::scan_pool::{ScanPool, ScanPriority};
use docent_serving::search_batcher::SearchBatcher;
use docent_shard::items::import::store_rows::StoreRowId;
use docent_shard::lifecycle::split::SplitPhase;
use docent_shard::users::erasure_list::FilteredChunk;
use docent_shard::users::order_owners::{imported_placement_keys, search_orders};
use docent_shard::users::purge::read_receipt;
use docent_types::Slot;
use docent_types::backup::{BackupRecords, RestoreId};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::item::ItemState;
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::order::Order;
use docent_types::{CollectionId, Error, ErrorKind, ItemId, LogPosition, Result, ShardId, UserId, codec};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// The approximate stored size of one page of a user's events.
const EVENTS_PAGE_BYTES: usize = 1 << 20;
/// A response takes no further item at this size, which leaves room in the message for the one that exceeded it.
const FULL_ITEMS_RESPONSE_BYTES: usize = MAX_MESSAGE_BYTES / 4 * 3;

/// The number of items whose metadata may be read and encoded on the serving thread; see [`is_long_read`].
const MAX_INLINE_READ_ITEMS: usize = 64;
/// The number of floats in items' payloads that may be encoded on the serving thread.
const MAX_INLINE_PAYLOAD_VALUES: usize = 1 << 16;
/// The size above which a query counts as long: about 500 history items and a vector. Most users have a few dozen
/// items.
const LONG_QUERY_BYTES: usize = 6 << 10;

/// Serves requests about this node's shards.
#[derive(Clone)]
pub struct ShardService {
    replicas: Arc<LocalReplicas>,
    user_queries: Arc<UserQueryServiceFactory>,
    staleness: StalenessLimits,
    training_snapshots: Arc<TrainingSnapshots>,
    collections: Arc<LocalCollections>,
    embedder: TextEmbedder,
    digester: Digester,
    threads: BlockingExecutor,
    search_batcher: Arc<SearchBatcher<search::QueuedSearch, TableSearch>>,
    scan_pool: Arc<ScanPool>,
    flood_throttle: Arc<FloodThrottle>,
    popularity_counter: PopularityCounter,
    clock: Arc<dyn Clock>,
}

/// The lags at which a replica marks its results as stale, and at which it stops serving.
#[derive(Clone, Copy, Debug)]
pub struct StalenessLimits {
    /// Results are marked as stale once the last contact with the leader is older than this.
    pub stale_after_ms: u64,
    /// Requests are rejected once the last contact with the leader is older than this.
    pub refuse_after_ms: u64,
}

impl ShardService {
    /// Creates the service. Long reads and searches run on the platform's blocking threads.
    pub fn new(
        replicas: Arc<LocalReplicas>,
        user_queries: Arc<UserQueryServiceFactory>,
        staleness: StalenessLimits,
        training_snapshots: Arc<TrainingSnapshots>,
        collections: Arc<LocalCollections>,
        popularity_counter: PopularityCounter,
        embedder: TextEmbedder,
        flood_throttle: Arc<FloodThrottle>,
        platform: &Platform,
    ) -> ShardService {
        let threads = platform.threads;
        let scan_pool = user_queries.scan_pool.clone();
        ShardService {
            replicas,
            user_queries,
            staleness,
            training_snapshots,
            collections,
            embedder,
            digester: Digester::new(threads),
            threads,
            search_batcher: Arc::default(),
            scan_pool,
            flood_throttle,
            popularity_counter,
            clock: platform.clock.clone(),
        }
    }

    async fn handle_request(&self, request: ShardRequest, deadline: Deadline) -> Result<ShardResponse> {
        match request {
            ShardRequest::WriteUsers { shard, command } => self.write_users(shard, command, deadline).await,
            ShardRequest::AppendBatch(bodies) => self.append_batch(&bodies, deadline).await,
            ShardRequest::WriteItems { shard, command } => self.write_items(shard, command, deadline).await,
            ShardRequest::GetUser { shard, user_id } => self.get_user(shard, user_id, true, deadline).await,
            ShardRequest::GetUserProfile { shard, user_id } => self.get_user(shard, user_id, false, deadline).await,
            ShardRequest::GetReceipt { shard, id } => {
                let (replica, _) = self.readable_user_replica(shard)?;
                let (receipt, _) = replica.read_at_leader(deadline, |view| read_receipt(view, id)).await?;
                Ok(ShardResponse::Receipt(receipt))
            }
            ShardRequest::MergeState { shard, user_id } => {
                let (replica, users) = self.readable_user_replica(shard)?;
                let (state, _) =
                    replica.read_at_leader(deadline, |view| users.machine.merge_state(view, &user_id)).await?;
                Ok(ShardResponse::MergeState(state))
            }
            ShardRequest::Snapshot { shard, snapshot_id, step } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let activity = user_snapshots::apply_step(&replica, &users, snapshot_id, step, deadline).await?;
                Ok(ShardResponse::MergeActivity(activity))
            }
            ShardRequest::UserEvents { shard, user_id, after, n } => {
                let (replica, users) = self.readable_user_replica(shard)?;
                let limits = (n as usize, EVENTS_PAGE_BYTES);
                let read = replica.read_at_leader(deadline, |view| {
                    users.machine.events_after(view, &user_id, after.as_ref(), limits)
                });
                let ((events, next), _) = read.await?;
                Ok(ShardResponse::UserEvents(events, next))
            }
            ShardRequest::UserState {
                shard,
                user_id,
                max_history_sample,
                attribute_names,
                version,
                schema_revision,
                context,
                at_ms,
                experiment,
                user_vector,
                pending_events,
            } => {
                let (replica, users) = self.readable_user_replica(shard)?;
                self.flood_throttle.record_shard_query(shard.collection);
                let requested = CacheVersion { schema_revision, model_version: version };
                let user_queries = self.user_queries.in_collection(shard.collection)?;
                let mut state = user_queries
                    .user_state(
                        &replica,
                        &users,
                        &user_id,
                        max_history_sample,
                        &attribute_names,
                        requested,
                        user_vector,
                        &pending_events,
                        at_ms,
                        experiment,
                        deadline,
                    )
                    .await?;
                state.earlier_purchases =
                    state.earlier_purchases.map(|items| Self::with_other_variants(&user_queries.collection, items));
                Ok(ShardResponse::UserState(user_queries.with_context(state, version, &context, at_ms)))
            }
            ShardRequest::ReplicaBlocks { shard, user_id } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let read = move || replica_blocks::read(&replica, &users, &user_id);
                Ok(ShardResponse::ReplicaBlocks(
                    self.scan_pool.run(shard.collection, ScanPriority::Normal, read).await??,
                ))
            }
            ShardRequest::GetPopularityCounts { shard, known_digests } => {
                let (replica, users) = self.readable_user_replica(shard)?;
                let led_shard_count = self.replicas.led_user_shard_count(shard.collection);
                let collection = self.collections.get(shard.collection)?;

                let chunks = self
                    .popularity_counter
                    .changed_counts(&collection, &replica, &users, led_shard_count, &known_digests, deadline)
                    .await?;
                Ok(ShardResponse::PopularityCounts(chunks))
            }
            ShardRequest::Explain { shard, user_id, version, candidates, reasons, pending_events } => {
                let (replica, users) = self.readable_user_replica(shard)?;
                let user_queries = self.user_queries.in_collection(shard.collection)?;
                let contributions = user_queries
                    .explain(&replica, &users, &user_id, &pending_events, version, &candidates, reasons, deadline)
                    .await?;
                Ok(ShardResponse::Contributions(contributions))
            }
            ShardRequest::MeasureReasons(request) => Box::pin(self.measure_reasons(&request, deadline)).await,
            ShardRequest::ListStoredRecommendations { shard, user_id, since_ms, n } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let read = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
                    users.machine.stored_recommendations(&user_id).read_with_events(view, since_ms, n as usize)
                });
                Ok(ShardResponse::StoredRecommendations(read.await?))
            }
            ShardRequest::ExportUser { shard, user_id, after } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let read = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
                    users.machine.export_user(view, &user_id, after.as_ref())
                });
                Ok(ShardResponse::StoredUserPage(Box::new(read.await?)))
            }
            ShardRequest::SearchOrders { shard, keys } => {
                let (replica, _) = self.replicas.user_replica(shard)?;
                let read = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
                    Ok((search_orders(view, &keys)?, Vec::from_iter(imported_placement_keys(view)?)))
                });
                let (matches, placement_keys) = read.await?;
                if placement_keys.is_empty() {
                    return Ok(ShardResponse::OrderMatches(matches));
                }
                Ok(ShardResponse::OrderMatchesWithImports { matches, placement_keys })
            }
            ShardRequest::ReadOrders { shard, reads } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let read = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
                    users.machine.read_orders(view, &reads)
                });
                Ok(ShardResponse::HeldOrders(read.await?))
            }
            ShardRequest::PreviewOrders { shard, orders } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let read = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
                    users.machine.preview_orders(view, &orders)
                });
                Ok(ShardResponse::OrderOutcomes(read.await?))
            }
            ShardRequest::ReadReplaced { shard, user_id } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let read = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
                    users.machine.replaced_events(view, &user_id)
                });
                Ok(ShardResponse::Replaced(read.await?))
            }
            ShardRequest::ListShardRevisions => {
                let replicas = self.replicas.owning_slots();
                let revisions = replicas.iter().filter_map(|replica| self.shard_revision(replica));
                Ok(ShardResponse::ShardRevisions(revisions.collect()))
            }
            ShardRequest::GetStoredBytes { shard } => {
                self.stored_bytes(shard, deadline).await.map(ShardResponse::StoredBytes)
            }
            ShardRequest::ReadResults { shard, query } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let live = users.services.get::<LiveResults>();
                let results = Box::pin(live.read(&replica, query, self.threads, deadline)).await?;
                Ok(ShardResponse::Results(results))
            }
            ShardRequest::GetTime => Ok(ShardResponse::Time(self.clock.now_ms())),
            ShardRequest::CountExperiment { shard, request } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let collection = self.collections.get(shard.collection)?;
                let counter = ExperimentCounter::new(&collection, self.clock.clone(), self.threads);
                let counts = counter.count(&replica, users, request, deadline).await?;
                Ok(ShardResponse::ExperimentCounts(counts))
            }
            ShardRequest::SampleTraffic { shard, request } => {
                let (replica, users) = self.replicas.user_replica(shard)?;
                let collection = self.collections.get(shard.collection)?;
                let counter = ExperimentCounter::new(&collection, self.clock.clone(), self.threads);
                let sample = counter.sample_traffic(&replica, users, request, deadline).await?;
                Ok(ShardResponse::TrafficSample(Box::new(sample)))
            }

            // Listings.
            ShardRequest::ListItems(list) => listing::list_items(&self.replicas, list, self.threads, deadline).await,
            ShardRequest::ListUsers(list) => listing::list_users(&self.replicas, list, self.threads, deadline).await,
            ShardRequest::FindItems(find) => listing::find_items(&self.replicas, find, self.threads, deadline).await,
            ShardRequest::SearchTitles(search) => {
                listing::search_titles(&self.replicas, search, self.threads, deadline).await
            }
            ShardRequest::SampleEvents(list) => {
                listing::sample_events(&self.replicas, list, self.threads, deadline).await
            }

            // Audiences.
            ShardRequest::ScanAudience(scan) => {
                let reader = self.audience_reader(scan.page.shard)?;
                Ok(ShardResponse::AudiencePage(reader.scan(scan, deadline).await?))
            }
            ShardRequest::CheckAudience { shard, item_id, user_ids } => {
                let eligible_ids =
                    self.audience_reader(shard)?.eligible_users(shard, item_id, user_ids, deadline).await?;
                Ok(ShardResponse::EligibleUsers(eligible_ids))
            }

            // Reads of item shards.
            ShardRequest::Search(search) => self.search(search, deadline).await.map(ShardResponse::Hits),
            ShardRequest::SummarizeExposure { shard, with_bursts } => {
                Box::pin(self.summarize_exposure(shard, with_bursts, deadline))
                    .await
                    .map(ShardResponse::ExposureSummary)
            }
            ShardRequest::ReadProducts { shard, attribute, known_digests, first_bucket } => {
                let buckets = self.read_products(shard, &attribute, &known_digests, first_bucket);
                Ok(ShardResponse::ProductBuckets(vec![(shard, buckets)]))
            }
            ShardRequest::ReadItems(ItemReadRequest { kind: ReadKind::TextEmbedding { encoder, text }, shards }) => {
                let mut results = Vec::new();
                for (shard, _) in shards {
                    results.push((shard, self.embedder.embed(shard.collection, encoder, text.clone(), deadline).await));
                }
                Ok(ShardResponse::TextEmbeddings(results))
            }
            ShardRequest::ReadItems(read) => {
                for (shard, _) in &read.shards {
                    self.wait_for_activation(*shard, deadline).await;
                }
                block_in_place_if(is_long_read(&read), || self.read_items(read))
            }
            ShardRequest::ReadHistoryItems(request) => {
                self.read_history_items(request, deadline).await.map(ShardResponse::HistoryItems)
            }
            ShardRequest::ListRecentItems(request) => {
                self.read_recent_items(request, deadline).await.map(ShardResponse::RecentItems)
            }
            ShardRequest::ListPurchases(request) => {
                self.read_purchases(request, deadline).await.map(ShardResponse::Purchases)
            }
            ShardRequest::FindHidingEvent { shard, user_id, item_id } => {
                self.read_hiding_event(shard, user_id, item_id, deadline).await.map(ShardResponse::HidingEvent)
            }
            ShardRequest::FoldIn { shard, basket } => {
                let user_queries = self.user_queries.in_collection(shard.collection)?;
                let result = user_queries.fold_in(basket, deadline).await;
                Ok(ShardResponse::FoldIn(vec![(shard, result)]))
            }
            ShardRequest::GetAppliedIndexes { shards } => {
                let indexes = shards.into_iter().map(|shard| (shard, self.applied_index(shard))).collect();
                Ok(ShardResponse::AppliedIndexes(indexes))
            }

            ShardRequest::IsReadyToServe { shard, versions } => {
                let replica = self.replicas.get(shard)?;
                Ok(ShardResponse::IsReadyToServe(split::is_ready_to_serve(&replica, &versions)))
            }

            // Verification and recovery.
            ShardRequest::Digest { shard, index } => {
                let replica = self.replicas.get(shard)?;
                Ok(ShardResponse::Digest(self.digester.compute(&replica, index, deadline).await?))
            }
            ShardRequest::RestoreUsers { shard, restore, chunk_number, page } => {
                self.restore_users(shard, restore, chunk_number, page, deadline).await
            }
            ShardRequest::GetRestoreStatus { shard } => {
                let replica = self.replicas.get(shard)?;
                Ok(ShardResponse::RestoreStatus(read_restore_status(&replica, deadline).await?))
            }
            ShardRequest::ReplicaLog { shard } => Ok(ShardResponse::ReplicaLog(self.replicas.log_status(shard)?)),
            ShardRequest::Recover { shard, replica, last_index } => {
                Ok(ShardResponse::Recovered(self.replicas.recover(shard, replica, last_index, deadline).await?))
            }

            // Training snapshots.
            ShardRequest::CreateTrainingSnapshot { collection, job, epoch, schema } => {
                for replica in self.replicas.owning_slots_in(collection) {
                    ensure_not_restoring(&replica)?;
                }
                let now_ms = self.job_time_ms(collection, job);
                let attempt = AttemptSpec { collection, job_id: job, job_epoch: epoch, schema, now_ms };
                let positions = self.training_snapshots.create(&self.replicas, attempt, deadline).await?;
                Ok(ShardResponse::SnapshotPositions(positions))
            }
            ShardRequest::PinTrainingSnapshot { job, epoch, positions, schema } => {
                let Some(collection) = positions.first().map(|position| position.shard.collection) else {
                    return Ok(ShardResponse::SnapshotPositions(Vec::new()));
                };
                let now_ms = self.job_time_ms(collection, job);
                let attempt = AttemptSpec { collection, job_id: job, job_epoch: epoch, schema, now_ms };
                let pinned = self.training_snapshots.pin(&self.replicas, attempt, &positions, deadline).await?;
                Ok(ShardResponse::SnapshotPositions(pinned))
            }
            ShardRequest::CopyTrainingItems { job, epoch, virtual_worker, source } => {
                let source = PinnedItemsLocation { virtual_worker, node: source };
                let copy =
                    Box::pin(download_items(&*self.user_queries.peer_client, job, epoch, source, deadline)).await?;
                self.training_snapshots.add_copied_items(job, epoch, virtual_worker, copy)?;
                Ok(ShardResponse::CopiedTrainingItems)
            }
            ShardRequest::ReadTrainingItems { job, epoch, virtual_worker, after } => {
                let snapshots = self.training_snapshots.clone();
                let read = move || read_item_page(&snapshots, job, epoch, virtual_worker, &after);
                Ok(ShardResponse::TrainingItems(self.threads.run_blocking(read).await.map_err(internal_error)??))
            }
            ShardRequest::ReadTrainingVariants { job, epoch, from } => {
                let snapshots = self.training_snapshots.clone();
                let read = self.threads.run_blocking(move || read_variants(&snapshots, job, epoch, from)).await;
                let (variants, next_page) = read.map_err(internal_error)??;
                Ok(ShardResponse::TrainingVariants(variants, next_page))
            }
            ShardRequest::AddTrainingVariants { job, epoch, variants } => {
                block_in_place_if(true, || self.training_snapshots.add_variants(job, epoch, variants))?;
                Ok(ShardResponse::AddedTrainingVariants)
            }
            ShardRequest::SampleTrainingOrders { job, epoch, virtual_worker } => {
                let snapshots = self.training_snapshots.clone();
                let hasher = self.user_queries.hasher;
                let read = move || sample_orders(&snapshots, hasher, job, epoch, virtual_worker);
                Ok(ShardResponse::TrainingOrders(self.threads.run_blocking(read).await.map_err(internal_error)??))
            }
            ShardRequest::ListPinnedShards { job } => {
                Ok(ShardResponse::SnapshotPositions(self.training_snapshots.pinned_positions(job)))
            }
        }
    }

    async fn measure_reasons(&self, request: &MeasureReasonsRequest, deadline: Deadline) -> Result<ShardResponse> {
        let user_queries = self.user_queries.in_collection(request.shard.collection)?;
        let result = match &request.history {
            ExplainedHistory::User(user_id) => {
                // An error fails the whole request, so that the gateway looks for the leader.
                let (replica, users) = self.readable_user_replica(request.shard)?;
                let measured = user_queries.measure_user_reasons(&replica, &users, user_id, request, deadline).await?;
                Ok(measured)
            }
            ExplainedHistory::Basket(signals) | ExplainedHistory::Cart(signals) => {
                let basket = docent_feedback::UserHistoryView::from_signals(signals)?;
                user_queries.measure_basket_reasons(basket, request, deadline).await
            }
        };
        Ok(ShardResponse::MeasuredReasons(vec![(request.shard, result)]))
    }

    /// Returns the present for a job. It is never before the job's submission, or a node whose clock is behind would
    /// leave the newest events out.
    fn job_time_ms(&self, collection: CollectionId, job_id: u64) -> i64 {
        let state = self.collections.get(collection).ok().map(|local| local.state());
        let created_ms = state.as_ref().and_then(|state| state.jobs.get(&job_id)).map_or(0, |job| job.created_ms);
        self.clock.now_ms().max(created_ms)
    }

    fn audience_reader(&self, shard: ShardId) -> Result<AudienceReader<'_>> {
        let user_queries = self.user_queries.in_collection(shard.collection)?;
        Ok(AudienceReader { replicas: &self.replicas, user_queries, threads: self.threads })
    }

    /// Returns a number that changes whenever a shard's log or counts do, if this node leads it and the counts are
    /// current. It uses no read barrier, which would wake the shard's Raft group.
    fn shard_revision(&self, replica: &LocalReplica) -> Option<(ShardId, u64)> {
        if !replica.group.is_leader() || self.staleness.check(replica).ok()? {
            return None;
        }
        let revision = match &replica.state {
            ReplicaState::Items(_) => replica.group.applied_index(),
            ReplicaState::Users(users) => {
                let collection = self.collections.get(replica.shard_id.collection).ok()?;
                self.popularity_counter.revision(&collection, replica, users)?
            }
        };
        Some((replica.shard_id, revision))
    }

    /// Waits briefly if the shard is the child of a split and a gateway has learned of its parent's retirement first.
    async fn wait_for_activation(&self, shard: ShardId, deadline: Deadline) {
        if let Ok(replica) = self.replicas.get(shard) {
            replica.split.wait_for_activation(deadline).await;
        }
    }

    /// Returns the replica of a user shard, unless it is being restored.
    fn readable_user_replica(&self, shard: ShardId) -> Result<(Arc<LocalReplica>, Arc<UserReplicaState>)> {
        let (replica, users) = self.replicas.user_replica(shard)?;
        ensure_not_restoring(&replica)?;
        Ok((replica, users))
    }

    /// Returns the replica of an item shard, unless it is being restored.
    fn readable_item_replica(&self, shard: ShardId) -> Result<(Arc<LocalReplica>, Arc<ItemReplicaState>)> {
        let (replica, items) = self.replicas.item_replica(shard)?;
        ensure_not_restoring(&replica)?;
        if replica.is_being_filled() {
            return Err(not_caught_up_error(shard));
        }
        Ok((replica, items))
    }

    async fn write_users(&self, shard: ShardId, mut command: UserCommand, deadline: Deadline) -> Result<ShardResponse> {
        let (replica, users) = self.replicas.user_replica(shard)?;
        users.services.get::<ReplicaSnapshots>().wait_if_merges_paused(&command).await;
        if !matches!(command, UserCommand::Split(_)) {
            replica.wait_until_writable(deadline).await?;
        }
        if command.may_add_blocks() && replica.group.is_leader() {
            let collection = self.collections.get(shard.collection)?.state();
            charge_growth(&replica, &collection, |tx, index| {
                users.machine.apply(tx, index, command.clone()).map(drop)
            })?;
        }
        let rejected = RejectedEvents::find(&replica, &users, &command, deadline).await?;
        let rejected_orders = rejected.orders_in(&command);
        rejected.remove_from(&mut command)?;
        // Only the anonymous form of an erased order may enter the log.
        let holder = |order: &Order| users.machine.hasher().order_holder(order.owner.as_str());
        let mut erased_orders = Vec::from_iter(rejected_orders.iter().map(|order| (holder(order), order.clone())));
        if let UserCommand::CorrectErasedOrders(orders) = command.innermost() {
            erased_orders.clone_from(orders);
            command = UserCommand::CorrectErasedOrders(Vec::new());
        }
        if !erased_orders.is_empty() {
            let read = replica.read_at_leader(deadline, |view| users.machine.anonymize_orders(view, &erased_orders));
            let (corrections, _) = read.await?;
            if !corrections.is_empty() {
                let command = Box::new(UserCommand::CorrectErasedOrders(corrections));
                let correction =
                    UserCommand::KeepResults { slot: Slot(replica.slots.first), contributions: Vec::new(), command };
                replica.propose(codec::encode(&correction), deadline).await?;
            }
        }
        if matches!(command.innermost(), UserCommand::DeleteUser { .. }) {
            let collection = self.collections.get(shard.collection)?;
            let rules = ResultRules::current(&collection, &users);
            command = Box::pin(rules.keep_results(&replica, command, self.threads, deadline)).await?;
        }
        let payload = if command.may_change_attributes() {
            self.collections.cluster_metadata().encode_with_limits(&command)
        } else {
            codec::encode(&command)
        };
        // The memory is freed while it is still in the processor's cache, and is not held during replication.
        drop(command);
        let (position, bytes) = replica.propose(payload, deadline).await?;
        match codec::decode("a write's outcome", &bytes)? {
            UserOutcome::Restoring => Err(restoring_error(shard)),
            UserOutcome::NotServing => Err(replica.paused_write_error(deadline).await),
            outcome => {
                Ok(ShardResponse::WroteUsers { position, outcome: rejected.insert_into(outcome, &rejected_orders) })
            }
        }
    }

    /// Proposes a page of a backup without the records of erased users, which must not enter the log.
    async fn restore_users(
        &self,
        shard: ShardId,
        restore: RestoreId,
        chunk_number: u64,
        page: BackupRecords,
        deadline: Deadline,
    ) -> Result<ShardResponse> {
        let (replica, users) = self.replicas.user_replica(shard)?;
        replica.wait_until_writable(deadline).await?;
        let (filtered, index) = replica
            .read_at_leader(deadline, |view| users.machine.filter_restore_chunk(view, restore, chunk_number, &page))
            .await?;
        let chunk = match filtered {
            FilteredChunk::Propose(chunk) => chunk,
            FilteredChunk::Respond(outcome) => {
                let position = LogPosition { shard, index };
                return Ok(ShardResponse::WroteUsers { position, outcome: UserOutcome::Restore(outcome) });
            }
        };
        let (position, bytes) = replica.propose(codec::encode(&UserCommand::Restore(chunk)), deadline).await?;
        match codec::decode("a write's outcome", &bytes)? {
            UserOutcome::NotServing => Err(replica.paused_write_error(deadline).await),
            outcome => Ok(ShardResponse::WroteUsers { position, outcome }),
        }
    }

    async fn write_items(&self, shard: ShardId, command: ItemCommand, deadline: Deadline) -> Result<ShardResponse> {
        let (replica, items) = self.replicas.item_replica(shard)?;
        if !matches!(command, ItemCommand::Split(_)) {
            replica.wait_until_writable(deadline).await?;
        }
        if command.may_add_data() && replica.group.is_leader() {
            let collection = self.collections.get(shard.collection)?.state();
            charge_growth(&replica, &collection, |tx, index| {
                items.machine.apply(tx, index, command.clone()).map(drop)
            })?;
        }
        if let ItemCommand::CreateStubs { item_ids, .. } = &command {
            items.released_stubs.forget(item_ids);
        }
        let Some(command) = stubs::without_existing_items(items.serving.table(), command) else {
            let position = LogPosition { shard, index: replica.group.applied_index() };
            return Ok(ShardResponse::WroteItems {
                position,
                outcome: ItemOutcome::Done,
                holders: replica.item_holders(),
            });
        };
        let (position, bytes) =
            replica.propose(self.collections.cluster_metadata().encode_with_limits(&command), deadline).await?;
        match codec::decode("a write's outcome", &bytes)? {
            ItemOutcome::Restoring => Err(restoring_error(shard)),
            ItemOutcome::NotServing => Err(replica.paused_write_error(deadline).await),
            outcome => Ok(ShardResponse::WroteItems { position, outcome, holders: replica.item_holders() }),
        }
    }

    /// Returns the size of a shard: the count if one is kept, and otherwise an estimate.
    async fn stored_bytes(&self, shard: ShardId, deadline: Deadline) -> Result<u64> {
        let replica = self.replicas.get(shard)?;
        let (view, _) = replica.read_at_leader(deadline, |_| replica.view()).await?;
        if let Some(bytes) = replica.store.counted_bytes() {
            return Ok(bytes.total);
        }
        let estimate = move || docent_store::size::estimate_bytes(&*view, shard.keyspace, replica.slots);
        self.scan_pool.run(shard.collection, ScanPriority::Low, estimate).await?
    }

    /// Reads a user as the API shows it. This counts the user's events, which may be many, so it runs on a blocking
    /// thread.
    async fn get_user(
        &self,
        shard: ShardId,
        user_id: UserId,
        should_count_events: bool,
        deadline: Deadline,
    ) -> Result<ShardResponse> {
        let (replica, users) = self.readable_user_replica(shard)?;
        let (view, _) = replica.read_at_leader(deadline, |_| replica.view()).await?;
        let machine = users.machine;
        let read = move || {
            if should_count_events { machine.user(&*view, &user_id) } else { machine.profile(&*view, &user_id) }
        };
        let user = self.threads.run_blocking(read).await.map_err(internal_error)??;
        Ok(ShardResponse::User(user))
    }

    /// Reads one kind of data for the given items of each shard. Each shard succeeds or fails separately.
    fn read_items(&self, ItemReadRequest { kind, shards }: ItemReadRequest) -> Result<ShardResponse> {
        Ok(match kind {
            ReadKind::Metadata => self.read_metadata(shards, None),
            ReadKind::StoreMetadata { store_code } => self.read_metadata(shards, Some(&store_code)),
            ReadKind::Payload { version, payload_kind } => {
                let payload_kind: ItemPayloadKind = payload_kind.decode()?;
                ShardResponse::Payloads(map_shards(shards, |shard, ids| {
                    self.model_index(version, shard)?.item_payloads(ids, &payload_kind)
                }))
            }
            ReadKind::ClickPayload => ShardResponse::Payloads(map_shards(shards, |shard, ids| {
                let (_, items) = self.readable_item_replica(shard)?;
                Ok(items.serving.table().click_payloads(ids))
            })),
            ReadKind::Features { version, query } => ShardResponse::Features(map_shards(shards, |shard, ids| {
                let index = self.model_index(version, shard)?;
                ids.iter().map(|id| index.retriever().feature_contributions(&query, id.as_str())).collect()
            })),
            ReadKind::RerankFeatures { version } => ShardResponse::RerankFeatures(map_shards(shards, |shard, ids| {
                self.rerank_features(version, shard, ids)
            })),
            ReadKind::FieldValues { name, is_tags } => ShardResponse::FieldValues(map_shards(shards, |shard, ids| {
                let (_, items) = self.readable_item_replica(shard)?;
                Ok(items.serving.table().field_values(ids, &name, is_tags))
            })),
            ReadKind::TextEmbedding { .. } => return Err(internal_error("a text is not encoded by a read of items")),
            ReadKind::TextQuery { version, text, embedding } => {
                ShardResponse::SimilarItemsQueries(map_shards(shards, |shard, _| {
                    Ok(vec![self.model_index(version, shard)?.retriever().text_query(&text, embedding.as_ref())])
                }))
            }
            ReadKind::SimilarItemsQuery { version, evidence } => {
                ShardResponse::SimilarItemsQueries(map_shards(shards, |shard, ids| {
                    let index = self.model_index(version, shard)?;
                    Ok(ids.iter().map(|id| index.retriever().similar_items_query(id.as_str(), evidence)).collect())
                }))
            }
        })
    }

    /// Returns each item's event count and, if `version` is not 0 and the model has one, its row.
    fn rerank_features(&self, version: u64, shard: ShardId, ids: &[ItemId]) -> Result<Vec<RerankFeatures>> {
        let (_, items) = self.readable_item_replica(shard)?;
        let rows = if version == 0 {
            Vec::new()
        } else {
            // This fails for an algorithm that has no item rows. Re-ranking then does without them.
            self.model_index(version, shard)?.item_payloads(ids, &ItemPayloadKind::Row).unwrap_or_default()
        };
        let mut rows = rows.into_iter();
        Ok(ids
            .iter()
            .map(|id| RerankFeatures { row: rows.next().flatten(), events: items.serving.table().event_count(id) })
            .collect())
    }

    /// Returns the replica's applied log index. Fails if the replica is too stale to serve its items.
    fn applied_index(&self, shard: ShardId) -> Result<u64> {
        let replica = self.replicas.get(shard)?;
        // A child that is not active yet reports its index, because it may be activated before it has caught up.
        if matches!(replica.split.record().phase, SplitPhase::Retired(_)) {
            return Err(replica.split.not_serving_error());
        }
        self.staleness.check(&replica)?;
        Ok(replica.group.applied_index())
    }

    /// Returns a shard's search index for a model version.
    fn model_index(&self, version: u64, shard: ShardId) -> Result<Arc<ModelIndex>> {
        let (_, items) = self.readable_item_replica(shard)?;
        items.serving.index(version)
    }

    /// Reads items, with the attributes of a store if one is given. Once the response is full, each shard's list ends
    /// early, and the gateway asks again for the rest.
    fn read_metadata(&self, shards: Vec<(ShardId, Vec<ItemId>)>, store_code: Option<&str>) -> ShardResponse {
        let mut response_bytes = 0;
        ShardResponse::Items(map_shards(shards, |shard, ids| {
            let (replica, items) = self.readable_item_replica(shard)?;
            replica.split.ensure_owns_slots()?;
            self.staleness.check(&replica)?;
            let mut states = Vec::with_capacity(ids.len());
            for id in ids {
                if response_bytes >= FULL_ITEMS_RESPONSE_BYTES {
                    break;
                }
                let mut state = read_item_state(&replica, &items, id)?;
                if let (Some(state), Some(store_code)) = (&mut state, store_code) {
                    let row_id = StoreRowId { item_id: id.clone(), store_code: store_code.to_owned() };
                    state.item.attributes.extend(items.machine.store_row(&*replica.view()?, row_id)?.attributes);
                }
                response_bytes += codec::encoded_len(&state);
                states.push(state);
            }
            Ok(states)
        }))
    }
}

/// Reads an item through the record cache, and adds its current event count. Its embeddings are left out, because only
/// models read them.
fn read_item_state(replica: &LocalReplica, items: &ItemReplicaState, id: &ItemId) -> Result<Option<ItemState>> {
    let state = match items.record_cache.get(id.as_arc(), CacheVersion::default()) {
        Some(cached) => cached,
        None => {
            let read_start = items.record_cache.start_read();
            let stored = items.machine.item(&*replica.view()?, id)?.map(|mut state| {
                state.item.text_embeddings = Vec::new();
                Arc::new(state)
            });
            items.record_cache.put(read_start, id.as_arc().clone(), CacheVersion::default(), stored.clone());
            stored
        }
    };
    Ok(state.map(|state| ItemState { events: items.serving.table().event_count(id), ..(*state).clone() }))
}

impl StalenessLimits {
    /// Returns true if the replica's results must be marked as stale, and `Unavailable` if it must not serve at all.
    fn check(self, replica: &LocalReplica) -> Result<bool> {
        if replica.is_fresh_within(self.stale_after_ms.min(self.refuse_after_ms)) {
            return Ok(false);
        }
        let shard = replica.shard_id;
        let message = match replica.group.staleness_ms() {
            Some(lag_ms) if lag_ms <= self.refuse_after_ms => return Ok(lag_ms > self.stale_after_ms),
            Some(lag_ms) => {
                format!("shard {shard}: this replica is {lag_ms} ms behind its leader; try another replica")
            }
            None => return Err(not_caught_up_error(shard)),
        };
        Err(Error::new(ErrorKind::Unavailable, message))
    }
}

fn not_caught_up_error(shard: ShardId) -> Error {
    Error::new(ErrorKind::Unavailable, format!("shard {shard}: this replica has not caught up with its leader yet"))
}

/// Returns true if a read would noticeably delay other requests on the serving thread.
fn is_long_read(read: &ItemReadRequest) -> bool {
    let item_count: usize = read.shards.iter().map(|(_, ids)| ids.len()).sum();
    match &read.kind {
        ReadKind::Metadata | ReadKind::StoreMetadata { .. } => item_count > MAX_INLINE_READ_ITEMS,
        ReadKind::Payload { payload_kind, .. } => payload_kind.size_bytes() > LONG_QUERY_BYTES,
        ReadKind::Features { .. } => true,
        ReadKind::RerankFeatures { .. } | ReadKind::FieldValues { .. } => item_count > 4 * MAX_INLINE_READ_ITEMS,
        ReadKind::TextQuery { text, .. } => text.len() > docent_types::limits::MAX_TEXT_BYTES,
        ReadKind::SimilarItemsQuery { .. } | ReadKind::ClickPayload | ReadKind::TextEmbedding { .. } => false,
    }
}

/// Returns true if encoding a response would noticeably delay other requests on the serving thread.
fn is_long_response(response: &ShardResponse) -> bool {
    match response {
        ShardResponse::Items(shards) => count_items(shards) > MAX_INLINE_READ_ITEMS,
        ShardResponse::Features(shards) => count_items(shards) > MAX_INLINE_READ_ITEMS,
        ShardResponse::RerankFeatures(shards) => count_items(shards) > 4 * MAX_INLINE_READ_ITEMS,
        ShardResponse::Payloads(shards) => {
            let payloads = shards.iter().flat_map(|(_, result)| result).flatten().flatten();
            payloads.map(Vec::len).sum::<usize>() > MAX_INLINE_PAYLOAD_VALUES
        }
        _ => false,
    }
}

fn count_items<T>(shards: &[(ShardId, Result<Vec<T>>)]) -> usize {
    shards.iter().flat_map(|(_, result)| result).map(Vec::len).sum()
}

fn map_shards<T>(
    shards: Vec<(ShardId, Vec<ItemId>)>,
    mut read: impl FnMut(ShardId, &[ItemId]) -> Result<T>,
) -> Vec<(ShardId, Result<T>)> {
    shards.into_iter().map(|(shard, ids)| (shard, read(shard, &ids))).collect()
}

impl RpcHandler for ShardService {
    fn call(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let call = self.call_shard(body, deadline);
        async move {
            let response = call.await?;
            Ok(block_in_place_if(is_long_response(&response), || response.encode()))
        }
        .boxed()
    }

    fn call_shard(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<ShardResponse>> {
        let service = self.clone();
        async move {
            let request = ShardRequest::decode(&body)?;
            request_span::describe(&request);
            service.handle_request(request, deadline).await
        }
        .boxed()
    }
}

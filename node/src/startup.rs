//! Starts a node by building and connecting its components, and shuts it down gracefully.

use crate::handlers::examples::ExampleService;
use crate::handlers::export::ExportService;
use crate::handlers::exposure_gauges::ExposureGauges;
use crate::handlers::held_lists::HeldListService;
use crate::handlers::memory_gauges::MemoryGauges;
use crate::handlers::monitoring::{self, NodeGauges};
use crate::handlers::readiness::{self, ReadinessMonitor};
use crate::handlers::shard_service::{ShardService, StalenessLimits};
use crate::handlers::statistics::{CollectorService, StatisticsService};
use crate::housekeeping::browser_quota::{BrowserEventTrimmer, UsersNearQuota};
use crate::housekeeping::collection_monitor::{self, CollectionMonitor};
use crate::housekeeping::disk_monitor;
use crate::housekeeping::encoder_service::EncoderService;
use crate::housekeeping::erasure_list::ErasureListTask;
use crate::housekeeping::erasure_list_refresh::{ListChangeService, keep_erasure_lists_current};
use crate::housekeeping::event_expiry::EventExpiry;
use crate::housekeeping::event_folding::EventFolding;
use crate::housekeeping::purge::{PurgeReadiness, Purger};
use crate::housekeeping::recommendation_expiry::RecommendationExpiry;
use crate::housekeeping::scheduled_backup::{BackupWriter, ScheduledBackupTask};
use crate::housekeeping::split::SplitDriver;
use crate::housekeeping::store_rewrite::StoreRewriter;
use crate::housekeeping::text_encoding::TextEncoding;
use crate::housekeeping::user_vector_cleanup::UserVectorCleanup;
use crate::internal_error;
use crate::live_counts::experiments::{EnrollmentSweeper, ExperimentCountCache};
use crate::live_counts::popularity_counter::PopularityCounter;
use crate::live_counts::popularity_refresher::{CONCURRENT_RETRIES, PopularityRefresher};
use crate::live_counts::results::{LiveResults, ResultsUpdater};
use crate::membership::certificates::NodeCertificates;
use crate::membership::coordinators::{self, HeartbeatSender, RemoteCoordinators, StagedModels, StagedModelsReceiver};
use crate::membership::identity::NodeIdentity;
use crate::membership::peer_metadata::{PeerMetadataPoller, PeerMetadataService};
use crate::membership::registration::{NodeRegistration, WARNING_INTERVAL};
use crate::membership::stored_metadata::read_stored_metadata;
use crate::membership::{data_key, query_tls, stale_data_dir};
use crate::memory_budget::{MemoryParts, apply_budget, encoder_bytes};
use crate::models::part_cleanup;
use crate::models::part_store::{PartStore, PartsHandler};
use crate::models::product_refresher::ProductRefresher;
use crate::models::scratch_space::DiskScratchSpace;
use crate::models::staging::{CONCURRENT_BUILDS, ModelStager};
use crate::models::text_encoders::{EncoderDependencies, LocalEncoders};
use crate::queries::text_embedding::TextEmbedder;
use crate::queries::user_query::UserQueryServiceFactory;
use crate::replicas::local_collection::{LocalCollection, LocalCollections};
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use crate::replicas::replica_manager::{ReplicaManager, ServiceStateFactory};
use crate::replicas::service_state::ServiceStates;
use crate::replicas::user_snapshots::ReplicaSnapshots;
use crate::settings::{MIN_MEMORY_BUDGET_BYTES, NodeSettings};
use crate::training::checkpoints::DiskCheckpoints;
use crate::training::comparison::{ComparisonDependencies, ComparisonService, ComparisonStore};
use crate::training::cpu_monitor::CpuMonitor;
use crate::training::input::{DiskPartSink, ModelPartFetcher, NodeInputs};
use crate::training::item_cache::TrainingItemCache;
use crate::training::job_runner::JobRunner;
use crate::training::live_recommender::ServingRecommender;
use crate::training::memory_monitor::{MemoryMonitor, TrainingMemory, reserve_bytes};
use crate::training::snapshot::TrainingSnapshots;
use crate::training::system_memory::read_limit_bytes;
use crate::training::transport::{RpcWorkerTransport, TrainService};
use docent_algorithms::presets::ALGORITHMS;
use docent_gateway::audit::AuditWriter;
use docent_gateway::data::recommendation_store::RecommendationStore;
use docent_gateway::data::retention::RetentionCheck;
use docent_gateway::data::write_queue;
use docent_gateway::{Gateway, GatewaySettings, QueryServer};
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_placement::SlotHasher;
use docent_proto::internal::ServiceId;
use docent_raft::MultiRaft;
use docent_rpc::{GrpcPeerClient, PeerClient, RaftTransport, RpcHandler, RpcServer, StartupProbeServer, admission};
use docent_runtime::disk::DiskReserve;
use docent_runtime::net::NetworkListener;
use docent_runtime::telemetry::MetricsExporter;
use docent_runtime::{
    BackgroundRuntime, BlockingExecutor, LimitedListener, OnExit, Platform, RecentAlerts, StorageEngineKind, Supervisor,
};
use docent_security::data_key::DataKey;
use docent_security::server_tls::{CertificateFiles, ServerTls};
use docent_serving::active_users::{ActiveUserEntry, ActiveUsers};
use docent_serving::algorithm::ServableAlgorithm;
use docent_serving::cache::CachePool;
use docent_serving::scan_pool::ScanPool;
use docent_serving::shard_popularity::ShardPopularity;
use docent_store::StateStore;
use docent_train::TrainingWorker;
use docent_train::algorithm::TrainableAlgorithms;
use docent_types::item::ItemState;
use docent_types::metadata::ClusterMetadata;
use docent_types::text_encoder::runtime::{EncoderLimits, EncoderRuntime};
use docent_types::training::{AlgorithmRegistry, RawSettings, TrainSettings};
use docent_types::{CollectionId, Error, ErrorKind, NodeId, ReplicaId, Result};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};

/// Returns the names and settings of all algorithms.
pub fn algorithm_registry() -> AlgorithmRegistry {
    ALGORITHMS.iter().map(|algorithm| *algorithm as _).collect()
}

/// Returns the settings of a job that names none.
pub fn default_train_settings() -> TrainSettings {
    algorithm_registry().parse_settings(RawSettings::default()).expect("defaults lie within their ranges")
}

fn trainable_algorithms() -> TrainableAlgorithms {
    ALGORITHMS.iter().map(|algorithm| *algorithm as _).collect()
}

fn servable_algorithms() -> Vec<&'static dyn ServableAlgorithm> {
    ALGORITHMS.iter().map(|algorithm| *algorithm as _).collect()
}

/// Lists what the services keep for each replica of a user shard. The active users of all replicas share `pool`.
fn service_state_factory(pool: Arc<CachePool<ActiveUserEntry>>, quota_signal: Arc<Notify>) -> ServiceStateFactory {
    Arc::new(move |slots, changes| {
        ServiceStates::default()
            .with(ActiveUsers::new(&pool, slots, changes.clone()))
            .with(ShardPopularity::default())
            .with(ExperimentCountCache::default())
            .with(LiveResults::default())
            .with(ReplicaSnapshots::default())
            .with(UsersNearQuota::new(quota_signal.clone()))
    })
}

/// Returns the default of `memory_budget_bytes`, or `None` if the system does not report its memory.
fn default_memory_budget(platform: &Platform) -> Option<u64> {
    // A simulated node must not depend on the real machine.
    if platform.threads == BlockingExecutor::Inline {
        return None;
    }
    let limit_bytes = read_limit_bytes("/".as_ref())?;
    if limit_bytes < MIN_MEMORY_BUDGET_BYTES {
        tracing::warn!(limit_bytes, "this node may run out of memory; give it at least 512 MiB");
    }
    Some((limit_bytes - reserve_bytes(limit_bytes)).max(MIN_MEMORY_BUDGET_BYTES))
}

/// Timeout for one leadership transfer.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// File descriptors reserved for journal segments, model parts, Raft snapshots and connections between members.
const RESERVED_FILE_DESCRIPTORS: usize = 256;
/// A replica whose last contact with its leader is older than this counts as stale, and marks its results so.
const STALE_AFTER_MS: u64 = 1_000;
/// The least niceness of the threads that encode items. Beside one busy thread, it leaves them a tenth of a processor.
const MIN_ENCODER_NICENESS: u8 = 10;
/// Maximum rounds of leadership transfers at shutdown.
const MAX_LEADERSHIP_TRANSFER_ROUNDS: usize = 3;

/// A running node.
pub struct Node {
    pub id: NodeId,
    /// The address that clients connect to.
    pub query_addr: std::net::SocketAddr,
    settings: Arc<NodeSettings>,
    supervisor: Supervisor,
    gateway: Gateway,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    query_server: Arc<dyn QueryServer>,
    audit_writer: AuditWriter,
    replicas: Arc<LocalReplicas>,
    multi_raft: MultiRaft,
    journal: Journal,
    store: StateStore,
    reserve: DiskReserve,
}

/// Dependencies shared by a node's components during startup.
struct NodeDependencies {
    settings: Arc<NodeSettings>,
    memory_limits: MemoryParts,
    /// `None` for the default budget, which training already keeps to by leaving a reserve of the system's memory.
    configured_budget_bytes: Option<u64>,
    data_key: DataKey,
    /// The query port's certificate, unless it uses the cluster's own.
    certificate_files: Option<Arc<CertificateFiles>>,
    encoder_runtime: Option<Arc<dyn EncoderRuntime>>,
    query_server: Arc<dyn QueryServer>,
    supervisor: Supervisor,
    platform: Platform,
    background: BackgroundRuntime,
    meta_store: LocalMetaStore,
    peers: GrpcPeerClient,
    coordinators: RemoteCoordinators,
    recent_alerts: RecentAlerts,
    /// The nonce with which this node joined.
    nonce: u128,
    /// Whether a coordinator responded to this node's join request.
    has_reached_coordinators: bool,
}

/// The node's on-disk components.
struct NodeStorage {
    reserve: DiskReserve,
    journal: Journal,
    store: StateStore,
    part_store: Arc<PartStore>,
    scratch: Arc<DiskScratchSpace>,
}

/// The components that the node's services and background tasks share.
#[derive(Clone)]
struct SharedComponents {
    node_id: NodeId,
    hasher: SlotHasher,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    peer_client: Arc<dyn PeerClient>,
    replicas: Arc<LocalReplicas>,
    collections: Arc<LocalCollections>,
    part_store: Arc<PartStore>,
    scratch: Arc<DiskScratchSpace>,
    disk_reserve: DiskReserve,
    training_snapshots: Arc<TrainingSnapshots>,
    comparisons: Arc<ComparisonStore>,
    training_items: Arc<TrainingItemCache>,
    item_records: Arc<CachePool<Option<Arc<ItemState>>>>,
    active_users: Arc<CachePool<ActiveUserEntry>>,
    /// Tells that a user of any replica approaches the quota for browsers.
    quota_signal: Arc<Notify>,
}

/// Starts the tasks that each collection has for itself, so that a slow one holds up no other.
struct CollectionTaskSpawner {
    shared: SharedComponents,
    gateway: Gateway,
    platform: Platform,
    supervisor: Supervisor,
    exposure: ExposureGauges,
    staged: watch::Sender<BTreeMap<CollectionId, StagedModels>>,
    retry_permits: Arc<Semaphore>,
    build_permits: Arc<Semaphore>,
}

impl CollectionTaskSpawner {
    fn start(&self, collection: &Arc<LocalCollection>) {
        let Ok(gateway) = self.gateway.in_collection(collection.id) else { return };
        let shared = &self.shared;
        let stager = ModelStager {
            algorithms: servable_algorithms(),
            replicas: shared.replicas.clone(),
            collection: collection.clone(),
            part_store: shared.part_store.clone(),
            peer_client: shared.peer_client.clone(),
            scratch: shared.scratch.clone(),
            staged: self.staged.clone(),
            node: shared.node_id,
            threads: self.platform.threads,
            build_permits: self.build_permits.clone(),
        };
        self.spawn("staging", collection, Box::pin(stager.run()));
        let popularity = PopularityRefresher {
            retry_permits: self.retry_permits.clone(),
            replicas: shared.replicas.clone(),
            gateway: gateway.clone(),
            clock: self.platform.clock.clone(),
            collection: collection.clone(),
        };
        self.spawn("popularity", collection, Box::pin(popularity.run()));
        let products = ProductRefresher {
            replicas: shared.replicas.clone(),
            collection: collection.clone(),
            gateway: gateway.clone(),
            max_lag_ms: STALE_AFTER_MS,
        };
        self.spawn("products", collection, Box::pin(products.run()));
        self.spawn("exposure gauges", collection, Box::pin(self.exposure.clone().run(collection.clone(), gateway)));
    }

    /// Runs a task until its collection is deleted.
    fn spawn(&self, name: &'static str, collection: &LocalCollection, task: BoxFuture<'static, Result<()>>) {
        let deleted = collection.deleted.clone();
        let until_deleted = async move { deleted.run_until_cancelled(task).await.unwrap_or(Ok(())) };
        self.supervisor.spawn_cancellable(name, OnExit::FatalIfFailed, until_deleted);
    }
}

impl Node {
    /// Starts a node on `platform`: opens its data directory, joins the cluster, and starts serving. Replicas are
    /// opened in the background, and the gateway reports the node as not ready until they have caught up. A new node
    /// waits for the coordinators without a time limit. Without an `encoder_runtime`, it cannot run text encoders.
    ///
    /// # Errors
    /// Fails if the settings are invalid, a port is in use, the data directory is unusable, or the node is rejected.
    pub fn start(
        settings: NodeSettings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<MetricsExporter>,
        query_server: Arc<dyn QueryServer>,
        encoder_runtime: Option<Arc<dyn EncoderRuntime>>,
    ) -> BoxFuture<'static, Result<Node>> {
        // An unboxed future would be compiled again in each crate that awaits it.
        Box::pin(Self::join_and_serve(settings, platform, supervisor, metrics, query_server, encoder_runtime))
    }

    async fn join_and_serve(
        mut settings: NodeSettings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<MetricsExporter>,
        query_server: Arc<dyn QueryServer>,
        encoder_runtime: Option<Arc<dyn EncoderRuntime>>,
    ) -> Result<Node> {
        settings.validate()?;
        let configured_budget_bytes = settings.memory_budget_bytes;
        settings.memory_budget_bytes = configured_budget_bytes.or_else(|| default_memory_budget(&platform));
        let memory_limits = apply_budget(&mut settings);
        monitoring::register_counters();
        let settings = Arc::new(settings);
        let data_key = data_key::load(&settings, &*platform.disk)?;
        let certificate_files = query_tls::load_certificate_files(&settings.gateway)?;

        // Bind the ports first, so that a port in use is reported before anything is written or joined.
        let listener = listen(&platform, "internal_listen", &settings.internal_listen).await?;
        let internal_listener =
            LimitedListener::new("internal", listener, admission::connection_limits(platform.max_descriptors));
        let listener = listen(&platform, "query_listen", &settings.query_listen).await?;
        let connections_max = max_query_connections(platform.max_descriptors, settings.store.files_max);
        let recent_alerts = RecentAlerts::default();
        let query_listener = LimitedListener::new(
            "query",
            listener,
            docent_gateway::connection_limits(&settings.gateway, connections_max),
        )
        .with_alerts(recent_alerts.clone(), "gateway.connections_max");
        let probe_server = StartupProbeServer::spawn(internal_listener, &supervisor);

        let dir = &settings.data_dir;
        platform.disk.create_private_dir(dir).map_err(|error| {
            Error::invalid("data_dir", format!("cannot use data directory {}: {error}", dir.display()))
        })?;
        // The reserve is opened before any store: on a full disk it deletes its placeholder (ballast) file, so that the
        // stores can open.
        let reserve =
            DiskReserve::open(platform.disk.clone(), dir, settings.disk_reserve_bytes).map_err(internal_error)?;
        let meta_store = disk_monitor::open_meta_store(dir, &platform)?;
        // A binary that is too old for the cluster must stop before it opens the journal or the store.
        let stored_metadata = read_stored_metadata(&meta_store)?;
        stored_metadata.check_format_is_supported()?;
        let process = Arc::new(docent_rpc::ProcessIdentity::new(platform.clock.clone()));
        let identity = NodeIdentity::open(&meta_store, process.clone())?;
        let certificates = NodeCertificates::open(&settings, &platform, &meta_store, process.tls().clone())?;
        let certificates = Arc::new(certificates);
        let background = BackgroundRuntime::start("docent-bulk", platform.threads, settings.train.niceness)
            .map_err(internal_error)?;
        let peers = GrpcPeerClient::new(process, platform.net.clone(), background.clone());
        let (metadata_publisher, local_metadata) = watch::channel(Arc::new(stored_metadata));
        let coordinators = RemoteCoordinators::new(peers.clone(), settings.coordinators.clone(), local_metadata);
        let storage = open_storage(&settings, &platform, &supervisor, reserve)?;
        disk_monitor::check_identity(dir, &identity, &storage.journal)?;

        let nonce = identity.record.nonce;
        let mut registration = NodeRegistration {
            settings: settings.clone(),
            coordinators: coordinators.clone(),
            identity,
            data_key_fingerprint: data_key.fingerprint(),
            certificates: certificates.clone(),
        };
        let joined = registration.join_at_startup().await?;
        tracing::info!(node = %joined.node_id, "member of the cluster");
        let renewals = certificates.maintain(coordinators.clone(), joined.node_id, nonce);
        supervisor.spawn_cancellable("membership", OnExit::Fatal, renewals);

        let dependencies = NodeDependencies {
            settings,
            memory_limits,
            configured_budget_bytes,
            data_key,
            certificate_files,
            encoder_runtime,
            query_server,
            supervisor,
            platform,
            background,
            meta_store,
            peers,
            coordinators,
            recent_alerts,
            nonce,
            has_reached_coordinators: joined.has_reached_coordinators,
        };
        let cluster_metadata = dependencies.watch_cluster_metadata(metadata_publisher).await?;
        dependencies.record_data_key(&cluster_metadata.borrow())?;
        if !joined.has_reached_coordinators {
            let report = registration.report_changed_settings(joined.node_id, cluster_metadata.clone());
            dependencies.supervisor.spawn_cancellable("registration", OnExit::FatalIfFailed, report);
        }
        let internal_listener = probe_server.into_listener().await?;
        dependencies.build_node(joined.node_id, storage, cluster_metadata, internal_listener, query_listener, metrics)
    }

    /// Makes the node take the scheduled backups that are assigned to it, with `writer`. A node without a `backup_dir`
    /// is assigned none.
    ///
    /// # Errors
    /// `Invalid` if `backup_dir` is malformed.
    pub fn take_scheduled_backups(&self, writer: BackupWriter) -> Result<()> {
        let Some(backup_dir) = self.settings.backup_location()? else { return Ok(()) };
        let task = ScheduledBackupTask {
            node: self.id,
            backup_dir,
            writer,
            cluster_metadata: self.cluster_metadata.clone(),
            gateway: self.gateway.clone(),
            query_server: self.query_server.clone(),
            supervisor: self.supervisor.clone(),
        };
        self.supervisor.spawn_cancellable("scheduled backups", OnExit::Fatal, task.run());
        Ok(())
    }

    /// Returns the Raft groups that are open on this node.
    #[must_use]
    pub fn groups(&self) -> Vec<docent_raft::RaftGroup> {
        self.multi_raft.open_groups()
    }

    /// Returns the node's gateway, for serving requests in process.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Shuts down gracefully: fails the readiness check, transfers leaderships, finishes requests in flight, and
    /// flushes the store.
    ///
    /// Returns false if a step failed or timed out. No acknowledged write is lost either way.
    pub fn shutdown(self) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            self.gateway.drain();
            self.reserve.close();
            let step_timeout = Duration::from_millis(self.settings.shutdown_timeout_ms) / 3;
            // Transfer leaderships while still serving. Otherwise each led shard would be leaderless until an election.
            transfer_all_leaderships(&self.replicas, step_timeout).await;
            write_queue::flush(&self.gateway).await;
            // Close the groups before the tasks. Requests still in flight here then complete through other nodes.
            let are_groups_closed = tokio::time::timeout(step_timeout, self.multi_raft.shutdown()).await.is_ok();
            let are_tasks_finished = self.supervisor.shutdown(step_timeout).await;

            // The requests that were in flight have added their records after the writer's task was cancelled.
            if let Err(error) = self.audit_writer.flush().await {
                tracing::warn!(%error, "the last records of the audit log were not written");
            }
            let flush_result = self.store.flush();
            if let Err(error) = &flush_result {
                tracing::warn!(%error, "state was not flushed; it is rebuilt from the journal");
            }
            self.journal.close();
            are_tasks_finished && are_groups_closed && flush_result.is_ok()
        })
    }
}

impl NodeDependencies {
    /// Starts watching the cluster metadata from the stored copy, and waits until it describes a bootstrapped cluster.
    async fn watch_cluster_metadata(
        &self,
        publisher: watch::Sender<Arc<ClusterMetadata>>,
    ) -> Result<watch::Receiver<Arc<ClusterMetadata>>> {
        let mut receiver = publisher.subscribe();
        self.peers.identity().apply_metadata(&receiver.borrow());
        let poller = PeerMetadataPoller {
            peers: self.peers.clone(),
            coordinators: self.coordinators.clone(),
            meta_store: self.meta_store.clone(),
            publisher: publisher.clone(),
        };
        if !self.has_reached_coordinators {
            poller.poll().await?;
        }
        let watch_task =
            coordinators::watch_cluster_metadata(self.coordinators.clone(), self.meta_store.clone(), publisher);
        // Both run in one task, so that their updates cannot overtake each other.
        self.supervisor.spawn_cancellable("metadata watch", OnExit::Fatal, async move {
            tokio::select! {
                result = watch_task => result,
                result = poller.run() => result,
            }
        });

        while let Some(reason) = reason_to_wait(&mut receiver) {
            match tokio::time::timeout(WARNING_INTERVAL, receiver.changed()).await {
                Ok(changed) => changed.map_err(internal_error)?,
                Err(_) => tracing::warn!("{reason}; waiting"),
            }
        }
        Ok(receiver)
    }

    fn record_data_key(&self, metadata: &ClusterMetadata) -> Result<()> {
        let dir = &self.settings.data_dir;
        data_key::record(&self.data_key, metadata.data_key_fingerprint, dir, &*self.platform.disk)
    }

    /// Builds the node's services, starts serving on both ports, and spawns the background tasks.
    fn build_node(
        self,
        node_id: NodeId,
        storage: NodeStorage,
        cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
        internal_listener: LimitedListener,
        query_listener: LimitedListener,
        metrics: Option<MetricsExporter>,
    ) -> Result<Node> {
        let cluster = cluster_metadata.borrow().cluster.clone();
        let cluster = cluster.ok_or_else(|| internal_error("the cluster has not been bootstrapped"))?;

        let shared = SharedComponents {
            node_id,
            hasher: SlotHasher::new(&cluster.placement_key),
            collections: Arc::new(LocalCollections::new(cluster_metadata.clone())),
            cluster_metadata,
            peer_client: Arc::new(self.peers.clone()),
            replicas: Arc::default(),

            part_store: storage.part_store.clone(),
            scratch: storage.scratch.clone(),
            disk_reserve: storage.reserve.clone(),
            training_snapshots: Arc::default(),
            comparisons: Arc::default(),
            training_items: Arc::new(TrainingItemCache::new(self.memory_limits.training_items)),
            item_records: CachePool::new(self.memory_limits.item_records),
            active_users: CachePool::new(self.memory_limits.users),
            quota_signal: Arc::default(),
        };
        let multi_raft = self.build_multi_raft(&storage)?;
        multi_raft.set_disk_reserve(storage.reserve.clone());
        self.spawn_disk_monitor(&shared, &storage);

        let gateway = Gateway::new(
            (self.gateway_settings(), algorithm_registry()),
            node_id,
            self.data_key.clone(),
            shared.peer_client.clone(),
            shared.cluster_metadata.clone(),
            Arc::new(self.coordinators.clone()),
            self.platform.clock.clone(),
            self.recent_alerts.clone(),
        );
        gateway.set_local_not_ready_reason(Some("this node is starting".to_owned()));
        gateway.set_local_items(&shared.replicas);
        gateway.set_local_products(&shared.collections);
        gateway.write_queue().set_max_bytes(self.memory_limits.deferred_writes as usize);
        for pool in gateway.pools() {
            pool.held_lists.set_max_bytes(self.memory_limits.held_lists as usize / 2);
        }

        // The internal port.
        let user_queries = self.build_user_query_service(&shared);
        let encoder_service = self.start_text_encoders(&shared, &gateway);
        let worker = Arc::new(self.build_training_worker(&shared, &user_queries, &gateway)?);
        let handlers = self.build_rpc_handlers(&shared, &gateway, user_queries, worker.clone(), encoder_service);
        for (service, handler) in &handlers {
            self.peers.serve_locally(*service, handler.clone());
        }
        let identity = self.peers.identity().clone();
        let server = RpcServer::new(self.supervisor.clone(), identity, handlers, Some(multi_raft.clone()));
        server.serve(internal_listener, &self.background, Some(readiness::probe_endpoints(gateway.clone())));

        // The query port.
        let audit_writer = AuditWriter::open(
            gateway.audit_log().clone(),
            &self.settings.audit,
            &self.settings.data_dir,
            &self.platform,
        )?;
        self.supervisor.spawn_cancellable("audit log", OnExit::Fatal, audit_writer.clone().run());
        let query_addr = query_listener.local_addr().map_err(internal_error)?;
        let exposure = ExposureGauges::default();
        let gauges = NodeGauges {
            cluster: cluster.id,
            node: node_id,
            coordinators: self.coordinators.clone(),
            replicas: shared.replicas.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            exposure: exposure.clone(),
            memory: MemoryGauges {
                budget_bytes: self.settings.memory_budget_bytes,
                limits: self.memory_limits,
                store: storage.store.clone(),
                journal: storage.journal.clone(),
                gateway: gateway.clone(),
                replicas: shared.replicas.clone(),
                active_users: shared.active_users.clone(),
                item_records: shared.item_records.clone(),
                worker: worker.clone(),
                training_items: shared.training_items.clone(),
            },
            refuse_after_ms: self.settings.serving.refuse_after_ms,
        };
        self.serve_queries(&gateway, query_listener, metrics, gauges)?;

        // Start the background tasks.
        let deleted_replicas = self.spawn_replica_manager(&shared, &storage, &multi_raft, &gateway);
        let staged = self.spawn_collection_tasks(&shared, &gateway, exposure);
        self.spawn_heartbeat_sender(&shared, &gateway, staged.clone(), deleted_replicas);
        self.spawn_erasure_list_task(&shared, &gateway)?;
        let purge = self.spawn_purger(&shared, &storage, &gateway, worker.clone());
        self.spawn_training_tasks(&shared, &gateway, worker);
        self.spawn_readiness_monitor(&shared, &gateway, staged, purge);
        self.spawn_periodic_tasks(&shared, &gateway);
        self.supervisor.spawn_cancellable("flood throttle", OnExit::Fatal, gateway.flood_throttle().clone().run());

        Ok(Node {
            query_server: self.query_server.clone(),
            id: node_id,
            query_addr,
            settings: self.settings,
            supervisor: self.supervisor,
            gateway,
            audit_writer,
            cluster_metadata: shared.cluster_metadata,
            replicas: shared.replicas,
            multi_raft,
            journal: storage.journal,
            store: storage.store,
            reserve: storage.reserve,
        })
    }

    fn spawn_disk_monitor(&self, shared: &SharedComponents, storage: &NodeStorage) {
        let monitor = disk_monitor::DiskMonitor {
            clock: self.platform.clock.clone(),
            dir: self.settings.data_dir.clone(),
            reserve: storage.reserve.clone(),
            store: storage.store.clone(),
            replicas: shared.replicas.clone(),
            threads: self.platform.threads,
            recent_alerts: self.recent_alerts.clone(),
        };
        self.supervisor.spawn_cancellable("disk", OnExit::Fatal, monitor.run());
    }

    fn build_multi_raft(&self, storage: &NodeStorage) -> Result<MultiRaft> {
        let transport = Arc::new(RaftTransport::new(self.peers.clone(), self.supervisor.clone()));
        let snapshot_dir = self.settings.data_dir.join("snapshots");
        let options = self.settings.raft.clone();
        MultiRaft::new(
            storage.journal.clone(),
            &self.platform,
            snapshot_dir,
            transport,
            self.supervisor.clone(),
            options,
        )
        .map_err(internal_error)
    }

    fn training_memory(&self, shared: &SharedComponents) -> Arc<TrainingMemory> {
        Arc::new(TrainingMemory {
            configured_bytes: self.settings.train.memory_bytes_max,
            node_budget_bytes: self.configured_budget_bytes,
            replicas: shared.replicas.clone(),
            threads: self.platform.threads,
        })
    }

    fn build_training_worker(
        &self,
        shared: &SharedComponents,
        user_queries: &Arc<UserQueryServiceFactory>,
        gateway: &Gateway,
    ) -> Result<TrainingWorker> {
        let threads = match self.settings.train.threads {
            0 => self.platform.threads.parallelism(),
            threads => threads,
        };
        let dependencies = docent_train::worker::WorkerDependencies {
            algorithms: trainable_algorithms(),
            inputs: Arc::new(NodeInputs {
                training_snapshots: shared.training_snapshots.clone(),
                hasher: shared.hasher,
                item_cache: shared.training_items.clone(),
            }),
            sink: Arc::new(DiskPartSink(shared.part_store.clone())),
            source: Arc::new(ModelPartFetcher {
                part_store: shared.part_store.clone(),
                peer_client: shared.peer_client.clone(),
            }),
            live_recommender: Arc::new(ServingRecommender {
                user_queries: user_queries.clone(),
                training_snapshots: shared.training_snapshots.clone(),
                gateway: gateway.clone(),
                serving_runtime: tokio::runtime::Handle::current(),
            }),
            checkpoints: Arc::new(DiskCheckpoints::open(&self.platform, &self.settings.data_dir.join("checkpoints"))?),
            scratch: shared.scratch.clone(),
            memory: self.training_memory(shared),
            transport: Arc::new(RpcWorkerTransport(shared.peer_client.clone())),
            clock: self.platform.clock.clone(),
        };
        let options = docent_train::worker::WorkerOptions {
            node: shared.node_id.0,
            threads,
            compute: self.platform.threads,
            niceness: self.settings.train.niceness,
            sessions_max: 2,
            history_cache_bytes_max: self.settings.train.history_cache_bytes_max,
        };
        TrainingWorker::new(options, dependencies).map_err(internal_error)
    }

    /// Spawns the tasks that load text encoders and encode items, and returns the service that reports on them.
    fn start_text_encoders(&self, shared: &SharedComponents, gateway: &Gateway) -> EncoderService {
        let threads = self.platform.threads;
        let limits = EncoderLimits {
            memory_bytes: encoder_bytes(&self.settings),
            threads: match self.settings.train.threads {
                0 => threads.parallelism().div_ceil(2),
                configured => configured,
            },
            niceness: self.settings.train.niceness.max(MIN_ENCODER_NICENESS),
        };
        let encoders = Arc::new(LocalEncoders::new(EncoderDependencies {
            node: shared.node_id,
            runtime: self.encoder_runtime.clone(),
            limits,
            part_store: shared.part_store.clone(),
            peer_client: shared.peer_client.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            threads,
        }));
        let replicas = shared.replicas.clone();
        let loading = encoders.clone().run(replicas.clone(), self.recent_alerts.clone());
        self.supervisor.spawn_cancellable("text encoders", OnExit::Fatal, loading);

        let alerts = self.recent_alerts.clone();
        let encoding =
            Arc::new(TextEncoding::new(replicas.clone(), encoders.clone(), gateway.clone(), alerts, threads));
        self.supervisor.spawn_cancellable("text encoding", OnExit::Fatal, encoding.clone().run());
        EncoderService { replicas, encoders, encoding }
    }

    fn build_user_query_service(&self, shared: &SharedComponents) -> Arc<UserQueryServiceFactory> {
        Arc::new(UserQueryServiceFactory {
            node: shared.node_id,
            collections: shared.collections.clone(),
            replicas: shared.replicas.clone(),
            peer_client: shared.peer_client.clone(),
            hasher: shared.hasher,
            clock: self.platform.clock.clone(),
            data_key: Arc::new(self.data_key.clone()),
            history_max: self.settings.serving.history_max,
            scan_pool: Arc::new(ScanPool::new(self.platform.threads)),
        })
    }

    fn build_rpc_handlers(
        &self,
        shared: &SharedComponents,
        gateway: &Gateway,
        user_queries: Arc<UserQueryServiceFactory>,
        worker: Arc<TrainingWorker>,
        encoder_service: EncoderService,
    ) -> Vec<(ServiceId, Arc<dyn RpcHandler>)> {
        let serving = &self.settings.serving;
        if !serving.disabled_scoring.is_empty() {
            tracing::warn!(names = ?serving.disabled_scoring, "serving.disabled_scoring is set; lists may be worse");
        }
        let staleness = StalenessLimits { stale_after_ms: STALE_AFTER_MS, refuse_after_ms: serving.refuse_after_ms };
        let threads = self.platform.threads;
        let popularity_counter = PopularityCounter::new(shared.hasher, threads, self.platform.clock.clone());
        let shard_service = ShardService::new(
            shared.replicas.clone(),
            user_queries.clone(),
            staleness,
            shared.training_snapshots.clone(),
            shared.collections.clone(),
            popularity_counter,
            TextEmbedder { collections: shared.collections.clone(), encoders: encoder_service.encoders.clone() },
            gateway.flood_throttle().clone(),
            &self.platform,
        );
        let statistics_service = StatisticsService {
            replicas: shared.replicas.clone(),
            gateway: gateway.clone(),
            clock: self.platform.clock.clone(),
        };
        let comparison_service = ComparisonService {
            snapshots: shared.training_snapshots.clone(),
            store: shared.comparisons.clone(),
            hasher: shared.hasher,
            history_max: serving.history_max,
            threads,
        };
        vec![
            (ServiceId::Shard, Arc::new(shard_service)),
            (ServiceId::Comparisons, Arc::new(comparison_service)),
            (ServiceId::Statistics, Arc::new(statistics_service)),
            (ServiceId::Collector, Arc::new(CollectorService(gateway.clone()))),
            (ServiceId::HeldLists, Arc::new(HeldListService(gateway.clone()))),
            (ServiceId::ListChanges, Arc::new(ListChangeService(shared.replicas.clone()))),
            (ServiceId::TextEncoders, Arc::new(encoder_service)),
            (ServiceId::Examples, Arc::new(ExampleService { worker: worker.clone(), threads })),
            (ServiceId::Export, Arc::new(ExportService::new(shared.replicas.clone(), user_queries))),
            (ServiceId::MetadataWatch, Arc::new(PeerMetadataService(shared.cluster_metadata.clone()))),
            (
                ServiceId::Parts,
                Arc::new(PartsHandler { store: shared.part_store.clone(), disk_reserve: shared.disk_reserve.clone() }),
            ),
            (ServiceId::Train, Arc::new(TrainService::new(worker, self.background.clone()))),
        ]
    }

    /// Spawns the replica manager, which starts once the data directory has been checked for staleness. Returns a
    /// receiver of the replicas that it has deleted.
    fn spawn_replica_manager(
        &self,
        shared: &SharedComponents,
        storage: &NodeStorage,
        multi_raft: &MultiRaft,
        gateway: &Gateway,
    ) -> watch::Receiver<BTreeSet<ReplicaId>> {
        let (deleted_sender, deleted_receiver) = watch::channel(BTreeSet::new());
        let manager = ReplicaManager {
            node: shared.node_id,
            meta_store: self.meta_store.clone(),
            journal: storage.journal.clone(),
            multi_raft: multi_raft.clone(),
            store: storage.store.clone(),
            reserve: storage.reserve.clone(),
            replicas: shared.replicas.clone(),
            hasher: shared.hasher,
            settings: self.settings.clone(),
            gateway: gateway.clone(),
            supervisor: self.supervisor.clone(),
            threads: self.platform.threads,
            clock: self.platform.clock.clone(),
            collections: shared.collections.clone(),
            new_service_states: service_state_factory(shared.active_users.clone(), shared.quota_signal.clone()),
            item_records: shared.item_records.clone(),
            preferred_leaders: Arc::default(),
            deleted_replicas: deleted_sender,
            cancellation_times: Arc::default(),
        };
        let has_reached_coordinators = self.has_reached_coordinators;
        let coordinators = self.coordinators.clone();
        let cluster_metadata = shared.cluster_metadata.clone();
        self.supervisor.spawn_cancellable("replicas", OnExit::Fatal, async move {
            if has_reached_coordinators {
                stale_data_dir::mark_stale_replicas_lost(
                    manager.node,
                    &manager.multi_raft,
                    &manager.replicas,
                    &coordinators,
                )
                .await;
            }
            manager.run(cluster_metadata).await
        });
        deleted_receiver
    }

    /// Spawns the tasks of all present and future collections, and returns a receiver of the staged versions.
    fn spawn_collection_tasks(
        &self,
        shared: &SharedComponents,
        gateway: &Gateway,
        exposure: ExposureGauges,
    ) -> StagedModelsReceiver {
        let (staged, staged_receiver) = watch::channel(BTreeMap::new());
        let tasks = CollectionTaskSpawner {
            shared: shared.clone(),
            gateway: gateway.clone(),
            platform: self.platform.clone(),
            supervisor: self.supervisor.clone(),
            exposure,
            staged,
            retry_permits: Arc::new(Semaphore::new(CONCURRENT_RETRIES)),
            build_permits: Arc::new(Semaphore::new(CONCURRENT_BUILDS)),
        };
        let follow = collection_monitor::follow_metadata(
            shared.collections.clone(),
            shared.cluster_metadata.clone(),
            move |collection| tasks.start(&collection),
        );
        self.supervisor.spawn_cancellable("collections", OnExit::Fatal, follow);
        staged_receiver
    }

    /// Resolves the setting `serving.catalog_bytes_max`.
    fn catalog_bytes_max(&self) -> u64 {
        match (self.settings.serving.catalog_bytes_max, self.platform.threads) {
            // A simulated node must not depend on the real machine.
            (0, BlockingExecutor::Inline) => u64::MAX,
            (0, BlockingExecutor::Os) => self.settings.memory_budget_bytes.map_or(0, |bytes| bytes / 2),
            (configured_bytes, _) => configured_bytes,
        }
    }

    fn spawn_heartbeat_sender(
        &self,
        shared: &SharedComponents,
        gateway: &Gateway,
        staged: StagedModelsReceiver,
        deleted_replicas: watch::Receiver<BTreeSet<ReplicaId>>,
    ) {
        let sender = HeartbeatSender {
            node: shared.node_id,
            catalog_bytes_max: self.catalog_bytes_max(),
            nonce: self.nonce,
            build: self.platform.build.clone(),
            machine: self.settings.machine.clone().or_else(|| self.platform.machine.clone()),
            coordinators: self.coordinators.clone(),
            replicas: shared.replicas.clone(),
            recent_alerts: self.recent_alerts.clone(),
            gateway: gateway.clone(),
        };
        let heartbeats = sender.send_heartbeats(staged, deleted_replicas);
        self.supervisor.spawn_cancellable("heartbeat", OnExit::Fatal, heartbeats);
        let gateway = gateway.clone();
        let clock_check = async move { RetentionCheck::new(&gateway).follow_majority_clock().await };
        self.supervisor.spawn_cancellable("clock check", OnExit::Fatal, clock_check);
    }

    fn spawn_training_tasks(&self, shared: &SharedComponents, gateway: &Gateway, worker: Arc<TrainingWorker>) {
        let supervisor = &self.supervisor;
        // A simulated node has no operating system threads or memory to monitor.
        if self.platform.threads == BlockingExecutor::Os {
            let monitor = CpuMonitor {
                node: shared.node_id,
                worker: worker.clone(),
                coordinators: self.coordinators.clone(),
                guaranteed_percent: self.settings.train.cpu_share_percent,
            };
            supervisor.spawn_cancellable(
                "training cpu monitor",
                OnExit::Log,
                monitor.run(shared.cluster_metadata.clone()),
            );
            let monitor = MemoryMonitor {
                node: shared.node_id,
                node_budget_bytes: self.configured_budget_bytes,
                worker: worker.clone(),
            };
            supervisor.spawn_cancellable(
                "training memory monitor",
                OnExit::Log,
                monitor.run(shared.cluster_metadata.clone()),
            );
        }
        let job_runner = JobRunner {
            algorithms: trainable_algorithms(),
            node: shared.node_id,
            hasher: shared.hasher,
            gateway: gateway.clone(),
            peer_client: shared.peer_client.clone(),
            coordinators: self.coordinators.clone(),
            part_store: shared.part_store.clone(),
            training_snapshots: shared.training_snapshots.clone(),
            worker,
            checkpoint_interval: Duration::from_millis(self.settings.train.checkpoint_interval_ms),
            clock: self.platform.clock.clone(),
            comparisons: Arc::new(ComparisonDependencies {
                node: shared.node_id,
                hasher: shared.hasher,
                peer_client: shared.peer_client.clone(),
                part_store: shared.part_store.clone(),
                clock: self.platform.clock.clone(),
                store: shared.comparisons.clone(),
                algorithms: servable_algorithms(),
                engine: self.settings.serving.engine,
                index_settings: self.settings.index.clone(),
                disabled_scoring: self.settings.serving.disabled_scoring.clone(),
                scratch: shared.scratch.clone(),
                memory: self.training_memory(shared),
                threads: self.platform.threads,
            }),
        };
        supervisor.spawn(
            "training",
            OnExit::Fatal,
            job_runner.run(shared.cluster_metadata.clone(), supervisor.clone()),
        );
    }

    fn spawn_erasure_list_task(&self, shared: &SharedComponents, gateway: &Gateway) -> Result<()> {
        let task = ErasureListTask {
            node: shared.node_id,
            backup_dir: self.settings.backup_location()?,
            cluster_metadata: shared.cluster_metadata.clone(),
            coordinators: self.coordinators.clone(),
            gateway: gateway.clone(),
            disk: self.platform.disk.clone(),
            threads: self.platform.threads,
            peers: self.peers.clone(),
            replicas: shared.replicas.clone(),
            write_lock: Default::default(),
        };
        self.supervisor.spawn_cancellable("erasure list", OnExit::Fatal, keep_erasure_lists_current(task));
        Ok(())
    }

    /// Spawns the purger, and returns the handle that tells whether a purge delays readiness.
    fn spawn_purger(
        &self,
        shared: &SharedComponents,
        storage: &NodeStorage,
        gateway: &Gateway,
        worker: Arc<TrainingWorker>,
    ) -> PurgeReadiness {
        let readiness = PurgeReadiness::default();
        let store = StoreRewriter {
            store: storage.store.clone(),
            reserve: storage.reserve.clone(),
            threads: self.platform.threads,
            supervisor: self.supervisor.clone(),
        };
        let purger = Purger {
            node: shared.node_id,
            cluster_metadata: shared.cluster_metadata.clone(),
            coordinators: self.coordinators.clone(),
            gateway: gateway.clone(),
            replicas: shared.replicas.clone(),
            meta_store: self.meta_store.clone(),
            journal: storage.journal.clone(),
            store: store.clone(),
            part_store: shared.part_store.clone(),
            training_snapshots: shared.training_snapshots.clone(),
            comparisons: shared.comparisons.clone(),
            worker,
            threads: self.platform.threads,
            readiness: readiness.clone(),
            reader_timeout: Duration::from_secs(self.settings.purge_wait_s),
        };
        self.supervisor.spawn_cancellable("purge", OnExit::Fatal, purger.run());
        self.supervisor.spawn_cancellable("store garbage", OnExit::Fatal, store.run());
        readiness
    }

    fn spawn_readiness_monitor(
        &self,
        shared: &SharedComponents,
        gateway: &Gateway,
        staged: StagedModelsReceiver,
        purge: PurgeReadiness,
    ) {
        let monitor = ReadinessMonitor {
            purge,
            collections: shared.collections.clone(),
            node: shared.node_id,
            name: self.settings.name.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            replicas: shared.replicas.clone(),
            staged,
            gateway: gateway.clone(),
            max_lag_ms: STALE_AFTER_MS,
            refuse_after_ms: self.settings.serving.refuse_after_ms,
        };
        self.supervisor.spawn_cancellable("readiness", OnExit::FatalIfFailed, monitor.run());
    }

    fn spawn_periodic_tasks(&self, shared: &SharedComponents, gateway: &Gateway) {
        let supervisor = &self.supervisor;
        let monitor = CollectionMonitor {
            memory_limits: self.memory_limits,
            collections: shared.collections.clone(),
            replicas: shared.replicas.clone(),
            scratch: shared.scratch.clone(),
            gateway: gateway.clone(),
            clock: self.platform.clock.clone(),
        };
        supervisor.spawn_cancellable("collection monitor", OnExit::Fatal, monitor.run());

        let cleanup =
            part_cleanup::run(shared.part_store.clone(), shared.cluster_metadata.clone(), self.platform.threads);
        supervisor.spawn_cancellable("part cleanup", OnExit::Fatal, cleanup);

        let expiry = RecommendationExpiry {
            recent_alerts: self.recent_alerts.clone(),
            gateway: gateway.clone(),
            replicas: shared.replicas.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            clock: self.platform.clock.clone(),
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("recommendation expiry", OnExit::Fatal, expiry.run());

        let event_expiry = EventExpiry {
            recent_alerts: self.recent_alerts.clone(),
            replicas: shared.replicas.clone(),
            collections: shared.collections.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            gateway: gateway.clone(),
            clock: self.platform.clock.clone(),
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("event expiry", OnExit::Fatal, event_expiry.run());

        let event_folding = EventFolding {
            recent_alerts: self.recent_alerts.clone(),
            replicas: shared.replicas.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            threads: self.platform.threads,
            interval: Duration::from_secs(self.settings.fold_interval_s.into()),
        };
        supervisor.spawn_cancellable("event folding", OnExit::Fatal, event_folding.run());

        let trimmer = BrowserEventTrimmer {
            signal: shared.quota_signal.clone(),
            replicas: shared.replicas.clone(),
            collections: shared.collections.clone(),
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("browser quota", OnExit::Fatal, trimmer.run());

        let vector_cleanup = UserVectorCleanup {
            replicas: shared.replicas.clone(),
            gateway: gateway.clone(),
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("user vector cleanup", OnExit::Fatal, vector_cleanup.run());

        let split_driver = SplitDriver {
            replicas: shared.replicas.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            gateway: gateway.clone(),
            hasher: shared.hasher,
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("splits", OnExit::Fatal, split_driver.run());

        let size_counter = crate::replicas::stored_bytes::run(
            shared.replicas.clone(),
            shared.cluster_metadata.clone(),
            self.platform.threads,
        );
        supervisor.spawn_cancellable("stored bytes", OnExit::Fatal, size_counter);
        let event_sampler = crate::replicas::removed_events::run(
            shared.replicas.clone(),
            self.platform.clock.clone(),
            self.platform.threads,
        );
        supervisor.spawn_cancellable("removed events", OnExit::Fatal, event_sampler);
        let merge_recovery = crate::housekeeping::merge_recovery::run(shared.replicas.clone(), gateway.clone());
        supervisor.spawn_cancellable("merge recovery", OnExit::Fatal, merge_recovery);
        supervisor.spawn_cancellable("held lists", OnExit::Fatal, {
            let gateway = gateway.clone();
            async move { RecommendationStore::new(&gateway).maintain_held_lists().await }
        });
        let enrollment_sweeper = EnrollmentSweeper {
            replicas: shared.replicas.clone(),
            cluster_metadata: shared.cluster_metadata.clone(),
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("enrollment sweeper", OnExit::Fatal, enrollment_sweeper.run());
        supervisor.spawn_cancellable("write queue", OnExit::Fatal, write_queue::run_writer(gateway.clone()));
        let results_updater = ResultsUpdater {
            replicas: shared.replicas.clone(),
            collections: shared.collections.clone(),
            clock: self.platform.clock.clone(),
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("results updater", OnExit::Fatal, results_updater.run());

        if self.settings.verify_interval_s > 0 {
            let verify = crate::replicas::digest::verify_periodically(
                shared.replicas.clone(),
                gateway.clone(),
                Duration::from_secs(self.settings.verify_interval_s),
                self.recent_alerts.clone(),
                self.platform.clock.clone(),
                supervisor.clone(),
            );
            supervisor.spawn_cancellable("verify", OnExit::Fatal, verify);
        }
    }

    /// Returns the gateway's settings, with the defaults that depend on the machine filled in.
    fn gateway_settings(&self) -> GatewaySettings {
        let mut settings = self.settings.gateway.clone();
        if settings.active_queries_max == 0 {
            settings.active_queries_max = 16 * self.platform.threads.parallelism().max(2);
        }
        if settings.large_queries_in_flight_max == 0 {
            // Allow at least two, so that one query that waits for a slow node does not block all others.
            settings.large_queries_in_flight_max = (self.platform.threads.parallelism() / 2).max(2);
        }
        settings
    }

    fn serve_queries(
        &self,
        gateway: &Gateway,
        port: LimitedListener,
        metrics: Option<MetricsExporter>,
        gauges: NodeGauges,
    ) -> Result<()> {
        let tls = if let Some(files) = &self.certificate_files {
            let reloads = query_tls::reload_on_change(
                files.clone(),
                self.platform.clock.clone(),
                self.platform.threads,
                self.recent_alerts.clone(),
            );
            self.supervisor.spawn_cancellable("certificate files", OnExit::Fatal, reloads);
            Some(ServerTls::start(files.clone(), self.platform.threads)?)
        } else if self.settings.gateway.uses_tls(self.settings.is_query_port_loopback()) {
            Some(ServerTls::start(self.peers.identity().tls().server_certificate(), self.platform.threads)?)
        } else {
            None
        };
        let render = Arc::new(move || match &metrics {
            Some(metrics) => metrics.render() + &gauges.render(),
            None => String::new(),
        });
        self.query_server.start(gateway, render, port, tls, &self.supervisor);
        Ok(())
    }
}

/// Transfers the leadership of every led shard. A few more rounds cover transfers that failed or came back. It
/// stops early if no transfer succeeds, as happens when the whole cluster is shutting down.
async fn transfer_all_leaderships(replicas: &LocalReplicas, timeout: Duration) {
    let rounds = async {
        for _ in 0..MAX_LEADERSHIP_TRANSFER_ROUNDS {
            let leaders: Vec<_> = replicas.all().into_iter().filter(|replica| replica.group.is_leader()).collect();
            if leaders.is_empty() {
                return;
            }
            let successes = futures::future::join_all(leaders.iter().map(|replica| transfer_leadership(replica))).await;
            if !successes.contains(&true) {
                return;
            }
        }
    };
    if tokio::time::timeout(timeout, rounds).await.is_err() {
        tracing::debug!("timed out transferring the leadership of some shards");
    }
}

/// Transfers a shard's leadership to another voter. Returns true on success.
async fn transfer_leadership(replica: &LocalReplica) -> bool {
    let Some(successor) = replica.group.choose_successor() else { return false };
    let result = replica.group.transfer_leadership(successor, LEADERSHIP_TRANSFER_TIMEOUT).await;
    if let Err(error) = &result {
        tracing::debug!(shard = %replica.shard_id, %error, "could not transfer leadership");
    }
    result.is_ok()
}

/// Returns the number of client connections that the query port may accept: the process's file descriptors, less
/// those reserved for storage and for the internal port.
fn max_query_connections(descriptors: usize, store_files_max: usize) -> usize {
    let reserved = (store_files_max + RESERVED_FILE_DESCRIPTORS).min(descriptors / 2);
    let internal_port = admission::connection_limits(descriptors).max_client_connections.min(descriptors / 4);
    descriptors - reserved - internal_port
}

async fn listen(platform: &Platform, key: &str, addr: &str) -> Result<Box<dyn NetworkListener>> {
    let bound = platform.net.listen(addr).await;
    bound.map_err(|error| {
        let message = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("{key} {addr} is in use: stop the process that listens there or choose another port")
            }
            _ => format!("cannot listen on {key} {addr}: {error}"),
        };
        Error::new(ErrorKind::Conflict, message)
    })
}

/// Returns why the node cannot serve with the newest metadata, or `None` if it can.
fn reason_to_wait(receiver: &mut watch::Receiver<Arc<ClusterMetadata>>) -> Option<&'static str> {
    let metadata = receiver.borrow_and_update();
    if metadata.cluster.is_none() {
        Some("no coordinator has sent the cluster metadata yet")
    } else if metadata.is_too_old_to_serve() {
        Some(
            "the cluster's format is too old for a rolling upgrade: stop all members and start them with this binary, \
             so that the coordinators raise it (docs/upgrades.md)",
        )
    } else {
        None
    }
}

/// Opens the journal, the state store and the part store. The journal comes first: it is the source of truth, from
/// which the state store can be rebuilt.
fn open_storage(
    settings: &NodeSettings,
    platform: &Platform,
    supervisor: &Supervisor,
    reserve: DiskReserve,
) -> Result<NodeStorage> {
    let dir = &settings.data_dir;
    let options = settings.journal_options();
    let journal = Journal::start(options, reserve.disk(), platform, supervisor).map_err(internal_error)?;
    let store = match platform.engine {
        StorageEngineKind::Embedded => StateStore::open(dir.join("state"), &settings.store),
        StorageEngineKind::InMemory => StateStore::open_in_memory(platform.disk.clone(), dir.join("state")),
    };
    let store = store.map_err(Error::from)?;
    store.set_disk_reserve(reserve.clone());
    let part_store = Arc::new(PartStore::open(platform, &dir.join("parts"))?);
    let scratch = Arc::new(DiskScratchSpace::open(platform.disk.clone(), &dir.join("scratch"), reserve.bytes())?);
    Ok(NodeStorage { reserve, journal, store, part_store, scratch })
}

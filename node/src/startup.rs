//! Composition of a node, and its end.

use crate::disk_monitor;
use crate::export::ExportService;
use crate::histories::HistoryReader;
use crate::identity::NodeIdentity;
use crate::item_rows::ItemRowFetcher;
use crate::local_replica::{LocalReplica, LocalReplicas};
use crate::membership::{self, CLUSTER_METADATA_KEY, RemoteCoordinators, StagedModels, StagedModelsReceiver};
use crate::part_store::{PartStore, PartsHandler};
use crate::popularity_counter::PopularityCounter;
use crate::popularity_refresher::PopularityRefresher;
use crate::readiness::ReadinessMonitor;
use crate::replica_manager::ReplicaManager;
use crate::settings::NodeSettings;
use crate::shard_service::{ShardService, StalenessLimits};
use crate::staging::ModelStager;
use crate::stale_data_dir;
use crate::training::checkpoints::DiskCheckpoints;
use crate::training::cpu_monitor::CpuMonitor;
use crate::training::input::{DiskPartSink, ModelPartFetcher, NodeInputs};
use crate::training::job_runner::JobRunner;
use crate::training::snapshot::TrainingSnapshots;
use crate::training::transport::{RpcWorkerTransport, TrainService};
use crate::user_query::UserQueryService;
use docent_families::Algorithm;
use docent_gateway::{Gateway, GatewaySettings};
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_placement::SlotHasher;
use docent_proto::internal::ServiceId;
use docent_raft::MultiRaft;
use docent_rpc::{GrpcPeerClient, PeerClient, RaftTransport, RpcHandler, RpcServer, admission};
use docent_runtime::disk::DiskReserve;
use docent_runtime::net::NetworkListener;
use docent_runtime::telemetry::MetricsExporter;
use docent_runtime::{
    BackgroundRuntime, BlockingExecutor, LimitedListener, OnExit, Platform, RecentAlerts, StorageEngineKind, Supervisor,
};
use docent_serving::models::LoadedModels;
use docent_store::StateStore;
use docent_train::TrainingWorker;
use docent_train::algorithm::TrainableAlgorithms;
use docent_types::metadata::ClusterMetadata;
use docent_types::training::AlgorithmRegistry;
use docent_types::{Error, ErrorKind, NodeId, ReplicaId, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Every family of models. The first that suits a job's settings is trained where the job names none.
const ALGORITHMS: &[&dyn Algorithm] = &[
    &docent_families::hybrid::HybridAlgorithm,
    &docent_families::blend::BlendAlgorithm,
    &docent_families::ials::IalsAlgorithm,
    &docent_families::graph::GraphAlgorithm,
    &docent_families::gradient::GradientAlgorithm::Softmax,
    &docent_families::gradient::GradientAlgorithm::Tower,
    &docent_families::transitions::TransitionsAlgorithm,
];

/// The families' names and settings.
pub fn algorithm_registry() -> AlgorithmRegistry {
    ALGORITHMS.iter().map(|family| *family as _).collect()
}

fn trainable_algorithms() -> TrainableAlgorithms {
    ALGORITHMS.iter().map(|family| *family as _).collect()
}

/// Maximum time a new node waits to join its cluster.
const FIRST_JOIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time an existing member waits before it continues with its stored catalog.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for one leadership transfer.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// Descriptors for everything but the store's tables and the clients: segments of the journal, parts, snapshots, and several connections a member.
const RESERVED_FILE_DESCRIPTORS: usize = 256;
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
    replicas: Arc<LocalReplicas>,
    multi_raft: MultiRaft,
    journal: Journal,
    store: StateStore,
    reserve: DiskReserve,
}

/// Dependencies shared by a node's components during startup.
struct NodeDependencies {
    settings: Arc<NodeSettings>,
    supervisor: Supervisor,
    platform: Platform,
    background: BackgroundRuntime,
    meta_store: LocalMetaStore,
    peers: GrpcPeerClient,
    coordinators: RemoteCoordinators,
    recent_alerts: RecentAlerts,
    /// Whether the coordinators answered when this node joined or came back.
    has_reached_coordinators: bool,
}

/// The node's on-disk components.
struct NodeStorage {
    reserve: DiskReserve,
    journal: Journal,
    store: StateStore,
    part_store: Arc<PartStore>,
}

fn internal_error(error: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Internal, error.to_string())
}

impl Node {
    /// Starts a node on `platform`: opens its directory, joins or returns to its cluster, opens its replicas, serves.
    pub async fn start(
        settings: NodeSettings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<MetricsExporter>,
    ) -> Result<Node> {
        settings.validate()?;
        let settings = Arc::new(settings);
        // Ports first: one in use must fail before anything is written or joined.
        let members = listen(&platform, "internal_listen", &settings.internal_listen).await?;
        let members = LimitedListener::new("internal", members, admission::connection_limits(platform.max_descriptors));
        let query = listen(&platform, "query_listen", &settings.query_listen).await?;
        let connections_max = max_query_connections(platform.max_descriptors, settings.store.files_max);
        let hits = RecentAlerts::default();
        let query =
            LimitedListener::new("query", query, docent_gateway::connection_limits(&settings.gateway, connections_max))
                .with_alerts(hits.clone(), "gateway.connections_max");
        let dir = &settings.data_dir;
        platform.disk.create_private_dir(dir).map_err(|error| {
            Error::invalid("data_dir", format!("cannot use data directory {}: {error}", dir.display()))
        })?;
        // Before anything is opened: a disk that is full gets its ballast back, and what opens has room.
        let reserve =
            DiskReserve::open(platform.disk.clone(), dir, settings.disk_reserve_bytes).map_err(internal_error)?;
        let meta = disk_monitor::open_meta_store(dir, &platform)?;
        let process = Arc::new(docent_rpc::ProcessIdentity::default());
        let mut identity = NodeIdentity::open(&meta, process.clone())?;
        let background = BackgroundRuntime::start(platform.threads, settings.train.niceness).map_err(internal_error)?;
        let peers = GrpcPeerClient::new(process, platform.net.clone(), background.clone());
        let coordinators = RemoteCoordinators::new(peers.clone(), settings.coordinators.clone());
        let disk = open_storage(&settings, &platform, &supervisor, reserve)?;
        disk_monitor::check_identity(dir, &identity, &disk.journal)?;
        let wait = if identity.record.member.is_some() { REJOIN_TIMEOUT } else { FIRST_JOIN_TIMEOUT };
        let (id, is_heard) = membership::join(&settings, &coordinators, &mut identity, wait).await?;
        tracing::info!(node = %id, "member of the cluster");
        let ground = NodeDependencies {
            recent_alerts: hits,
            has_reached_coordinators: is_heard,
            settings,
            supervisor,
            platform,
            background,
            meta_store: meta,
            peers,
            coordinators,
        };
        let catalog = ground.watch_cluster_metadata().await?;
        ground.build_node(id, disk, catalog, members, query, metrics).await
    }

    /// The raft groups that are open here.
    #[must_use]
    pub fn groups(&self) -> Vec<docent_raft::RaftGroup> {
        self.multi_raft.open_groups()
    }

    /// This node's query port, without the port.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Ends in order: load balancers are told, leaders go elsewhere, requests at work are answered, everything is flushed. `false` if
    /// something did not end in time; nothing acked is lost either way.
    pub async fn shutdown(self) -> bool {
        self.gateway.drain();
        self.reserve.close();
        let within = Duration::from_millis(self.settings.shutdown_timeout_ms);
        // First, while everything is still served here: a shard that is led from here has no leader for the time of an election else.
        transfer_all_leaderships(&self.replicas, within / 3).await;
        // Groups first: requests still at work here go on through other nodes.
        let closed = tokio::time::timeout(within / 3, self.multi_raft.shutdown()).await.is_ok();
        let ended = self.supervisor.shutdown(within / 3).await;
        let flushed = self.store.flush();
        if let Err(error) = &flushed {
            tracing::warn!(%error, "state was not flushed; it is rebuilt from the journal");
        }
        self.journal.close();
        ended && closed && flushed.is_ok()
    }
}

impl NodeDependencies {
    /// Starts following the catalog; returns once there is one that names the cluster.
    async fn watch_cluster_metadata(&self) -> Result<watch::Receiver<Arc<ClusterMetadata>>> {
        let kept: Option<ClusterMetadata> = self.meta_store.get(CLUSTER_METADATA_KEY).map_err(internal_error)?;
        let kept = kept.unwrap_or_default();
        self.peers.identity().update_addresses(&kept);
        let (sender, mut receiver) = watch::channel(Arc::new(kept));
        let follow = membership::watch_cluster_metadata(self.coordinators.clone(), self.meta_store.clone(), sender);
        self.supervisor.spawn_cancellable("catalog watch", OnExit::Fatal, follow);
        let known = receiver.wait_for(|catalog| catalog.cluster.is_some());
        match tokio::time::timeout(FIRST_JOIN_TIMEOUT, known).await {
            Ok(Ok(_)) => {}
            _ => return Err(Error::new(ErrorKind::Unavailable, "no coordinator gave the catalog of the cluster")),
        }
        Ok(receiver)
    }

    async fn build_node(
        self,
        id: NodeId,
        disk: NodeStorage,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
        members: LimitedListener,
        query: LimitedListener,
        metrics: Option<MetricsExporter>,
    ) -> Result<Node> {
        let cluster = catalog.borrow().cluster.clone().ok_or_else(|| internal_error("the catalog names no cluster"))?;
        let hasher = SlotHasher::new(&cluster.placement_key);
        let caller: Arc<dyn PeerClient> = Arc::new(self.peers.clone());
        let (shards, models, cuts) = (
            Arc::new(LocalReplicas::default()),
            Arc::new(LoadedModels::default()),
            Arc::new(TrainingSnapshots::default()),
        );
        let host = self.build_multi_raft(&disk)?;
        host.set_disk_reserve(disk.reserve.clone());
        self.spawn_disk_monitor(&disk, &shards);
        let rows = ItemRowFetcher::new(shards.clone(), caller.clone(), catalog.clone(), hasher);
        let (history_max, clock) = (self.settings.serving.history_max, self.platform.clock.clone());
        let histories = HistoryReader::new(rows.clone(), catalog.clone(), clock, history_max, self.platform.threads);
        let personal = UserQueryService::new(models.clone(), rows, histories);
        let worker = Arc::new(self.build_training_worker(id, &cuts, &disk.part_store, &caller, hasher)?);

        let handlers =
            self.build_rpc_handlers(&shards, &personal, &cuts, &disk.part_store, worker.clone(), (hasher, &catalog));
        for (service, handler) in &handlers {
            self.peers.serve_locally(*service, handler.clone());
        }
        let identity = self.peers.identity().clone();
        let server = RpcServer::new(self.supervisor.clone(), identity, handlers, Some(host.clone()));
        server.serve(members, &self.background, None);

        let gateway = Gateway::new(
            (self.gateway_settings(), algorithm_registry()),
            id,
            caller.clone(),
            catalog.clone(),
            Arc::new(self.coordinators.clone()),
            self.platform.clock.clone(),
            self.recent_alerts.clone(),
        );
        gateway.set_local_not_ready_reason(Some("this node is starting".to_owned()));
        let query_addr = query.local_addr().map_err(internal_error)?;
        self.serve_queries(&gateway, query, metrics);

        let (settings, supervisor) = (self.settings.clone(), self.supervisor.clone());
        let replicas = ReplicaManager {
            node: id,
            meta_store: self.meta_store.clone(),
            journal: disk.journal.clone(),
            multi_raft: host.clone(),
            store: disk.store.clone(),
            replicas: shards.clone(),
            hasher,
            settings: settings.clone(),
            gateway: gateway.clone(),
            supervisor: supervisor.clone(),
            threads: self.platform.threads,
            clock: self.platform.clock.clone(),
            preferred_leaders: Arc::default(),
            deleted_replicas: watch::channel(BTreeSet::new()).0,
        };
        let buried = replicas.deleted_replicas.subscribe();
        self.spawn_replica_manager(replicas, catalog.clone());
        let staged = self.spawn_model_tasks(
            id,
            &gateway,
            &shards,
            models,
            &disk.part_store,
            &caller,
            cuts,
            worker,
            &catalog,
            buried,
        );
        let ready = ReadinessMonitor {
            node: id,
            cluster_metadata: catalog.clone(),
            replicas: shards.clone(),
            staged,
            gateway: gateway.clone(),
            max_lag_ms: settings.serving.stale_after_ms,
            refuse_after_ms: settings.serving.refuse_after_ms,
        };
        supervisor.spawn_cancellable("readiness", OnExit::FatalIfFailed, ready.run());
        self.spawn_periodic_tasks(&shards, &gateway, &catalog);
        let NodeStorage { reserve, journal, store, .. } = disk;
        Ok(Node {
            id,
            query_addr,
            settings,
            supervisor,
            gateway,
            replicas: shards,
            multi_raft: host,
            journal,
            store,
            reserve,
        })
    }

    fn spawn_disk_monitor(&self, disk: &NodeStorage, shards: &Arc<LocalReplicas>) {
        let (dir, reserve) = (self.settings.data_dir.clone(), disk.reserve.clone());
        let (store, threads) = (disk.store.clone(), self.platform.threads);
        let watch = disk_monitor::DiskMonitor {
            dir,
            reserve,
            store,
            shards: shards.clone(),
            threads,
            recent_alerts: self.recent_alerts.clone(),
        };
        self.supervisor.spawn_cancellable("disk", OnExit::Fatal, watch.run());
    }

    fn build_multi_raft(&self, disk: &NodeStorage) -> Result<MultiRaft> {
        let transport = Arc::new(RaftTransport::new(self.peers.clone(), self.supervisor.clone()));
        let snapshots = self.settings.data_dir.join("snapshots");
        let options = self.settings.raft.clone();
        MultiRaft::new(disk.journal.clone(), &self.platform, snapshots, transport, self.supervisor.clone(), options)
            .map_err(internal_error)
    }

    fn build_training_worker(
        &self,
        id: NodeId,
        cuts: &Arc<TrainingSnapshots>,
        parts: &Arc<PartStore>,
        caller: &Arc<dyn PeerClient>,
        hasher: SlotHasher,
    ) -> Result<TrainingWorker> {
        let threads = match self.settings.train.threads {
            0 => self.platform.threads.parallelism(),
            threads => threads,
        };
        let seams = docent_train::worker::WorkerDependencies {
            algorithms: trainable_algorithms(),
            inputs: Arc::new(NodeInputs { training_snapshots: cuts.clone(), hasher, item_cache: Arc::default() }),
            sink: Arc::new(DiskPartSink(parts.clone())),
            source: Arc::new(ModelPartFetcher { part_store: parts.clone(), peer_client: caller.clone() }),
            checkpoints: Arc::new(DiskCheckpoints::open(&self.platform, &self.settings.data_dir.join("checkpoints"))?),
            transport: Arc::new(RpcWorkerTransport(caller.clone())),
            clock: self.platform.clock.clone(),
        };
        let options = docent_train::worker::WorkerOptions {
            node: id.0,
            threads,
            compute: self.platform.threads,
            niceness: self.settings.train.niceness,
            sessions_max: 2,
            history_cache_bytes_max: self.settings.train.history_cache_bytes_max,
        };
        TrainingWorker::new(options, seams).map_err(internal_error)
    }

    fn build_rpc_handlers(
        &self,
        shards: &Arc<LocalReplicas>,
        personal: &UserQueryService,
        cuts: &Arc<TrainingSnapshots>,
        parts: &Arc<PartStore>,
        worker: Arc<TrainingWorker>,
        (hasher, catalog): (SlotHasher, &watch::Receiver<Arc<ClusterMetadata>>),
    ) -> Vec<(ServiceId, Arc<dyn RpcHandler>)> {
        let serving = &self.settings.serving;
        let staleness =
            StalenessLimits { stale_after_ms: serving.stale_after_ms, refuse_after_ms: serving.refuse_after_ms };
        let (threads, clock) = (self.platform.threads, self.platform.clock.clone());
        let tallies = PopularityCounter::new(hasher, catalog.clone(), threads, clock);
        let service = ShardService::new(shards.clone(), personal.clone(), staleness, cuts.clone(), tallies, threads);
        vec![
            (ServiceId::Shard, Arc::new(service)),
            (ServiceId::Export, Arc::new(ExportService::new(shards.clone(), personal.clone()))),
            (ServiceId::Parts, Arc::new(PartsHandler(parts.clone()))),
            (ServiceId::Train, Arc::new(TrainService::new(worker, self.background.clone()))),
        ]
    }

    fn spawn_model_tasks(
        &self,
        id: NodeId,
        gateway: &Gateway,
        shards: &Arc<LocalReplicas>,
        models: Arc<LoadedModels>,
        parts: &Arc<PartStore>,
        caller: &Arc<dyn PeerClient>,
        cuts: Arc<TrainingSnapshots>,
        worker: Arc<TrainingWorker>,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
        buried: watch::Receiver<BTreeSet<ReplicaId>>,
    ) -> StagedModelsReceiver {
        let supervisor = &self.supervisor;
        let (staged, told) = watch::channel(StagedModels::default());
        let ready = told.clone();
        let staging = ModelStager {
            algorithms: ALGORITHMS.iter().map(|family| *family as _).collect(),
            replicas: shards.clone(),
            models,
            part_store: parts.clone(),
            peer_client: caller.clone(),
            staged,
            node: id,
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("staging", OnExit::Fatal, staging.run(catalog.clone()));
        let every = Duration::from_millis(self.settings.heartbeat_interval_ms);
        let coordinators = self.coordinators.clone();
        let teller = membership::HeartbeatSender {
            node: id,
            interval: every,
            coordinators,
            replicas: shards.clone(),
            recent_alerts: self.recent_alerts.clone(),
        };
        let beat = teller.send_heartbeats(told, buried, catalog.clone());
        supervisor.spawn_cancellable("heartbeat", OnExit::Fatal, beat);
        if self.platform.threads == BlockingExecutor::Os {
            let monitor = CpuMonitor {
                node: id,
                worker: worker.clone(),
                coordinators: self.coordinators.clone(),
                guaranteed_percent: self.settings.train.cpu_share_percent,
            };
            supervisor.spawn_cancellable("training cpu monitor", OnExit::Log, monitor.run(catalog.clone()));
        }
        let drive = JobRunner {
            algorithms: trainable_algorithms(),
            node: id,
            gateway: gateway.clone(),
            peer_client: caller.clone(),
            coordinators: self.coordinators.clone(),
            part_store: parts.clone(),
            training_snapshots: cuts,
            worker,
            checkpoint_interval: Duration::from_millis(self.settings.train.checkpoint_interval_ms),
            clock: self.platform.clock.clone(),
        };
        supervisor.spawn("training", OnExit::Fatal, drive.run(catalog.clone(), supervisor.clone()));
        ready
    }

    /// Forgets what an old copy of the directory must not go on with, then follows the catalog.
    fn spawn_replica_manager(&self, replicas: ReplicaManager, catalog: watch::Receiver<Arc<ClusterMetadata>>) {
        let coordinators = Some(self.coordinators.clone()).filter(|_| self.has_reached_coordinators);
        let follow = async move {
            if let Some(coordinators) = coordinators {
                stale_data_dir::mark_stale_replicas_lost(
                    replicas.node,
                    &replicas.multi_raft,
                    &replicas.replicas,
                    &coordinators,
                )
                .await;
            }
            replicas.run(catalog).await
        };
        self.supervisor.spawn_cancellable("replicas", OnExit::Fatal, follow);
    }

    /// Spawns the periodic tasks.
    fn spawn_periodic_tasks(
        &self,
        shards: &Arc<LocalReplicas>,
        gateway: &Gateway,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) {
        let (settings, supervisor) = (&self.settings, &self.supervisor);
        let every = Duration::from_millis(settings.serving.popularity_interval_ms);
        let popular = PopularityRefresher {
            replicas: shards.clone(),
            gateway: gateway.clone(),
            cluster_metadata: catalog.clone(),
            clock: self.platform.clock.clone(),
            interval: every,
        };
        supervisor.spawn_cancellable("popularity", OnExit::Fatal, popular.run(supervisor.clone()));
        let (clock, threads) = (self.platform.clock.clone(), self.platform.threads);
        let expiry = crate::recommendation_store::RecommendationExpiry {
            replicas: shards.clone(),
            cluster_metadata: catalog.clone(),
            clock,
            threads,
        };
        supervisor.spawn_cancellable("answer expiry", OnExit::Fatal, expiry.run());
        let merge_recovery = crate::merge_recovery::run(shards.clone(), gateway.clone());
        supervisor.spawn_cancellable("merge recovery", OnExit::Fatal, merge_recovery);
        supervisor.spawn_cancellable("answer writer", OnExit::Fatal, gateway.clone().run_recommendation_writer());
        supervisor.spawn_cancellable("outcomes", OnExit::Fatal, gateway.clone().publish_outcomes());
        supervisor.spawn_cancellable("freshness", OnExit::Fatal, gateway.clone().probe_freshness());
        if settings.verify_interval_s > 0 {
            let every = Duration::from_secs(settings.verify_interval_s);
            let clock = self.platform.clock.clone();
            let verify =
                crate::digest::verify_periodically(shards.clone(), gateway.clone(), every, clock, supervisor.clone());
            supervisor.spawn_cancellable("verify", OnExit::Fatal, verify);
        }
    }

    /// With what depends on the machine.
    fn gateway_settings(&self) -> GatewaySettings {
        let mut settings = self.settings.gateway.clone();
        if settings.large_queries_in_flight_max == 0 {
            // Two: one that waits for a slow node does not hold up all others.
            settings.large_queries_in_flight_max = (self.platform.threads.parallelism() / 2).max(2);
        }
        settings
    }

    fn serve_queries(&self, gateway: &Gateway, port: LimitedListener, metrics: Option<MetricsExporter>) {
        let render = Arc::new(move || metrics.as_ref().map(MetricsExporter::render).unwrap_or_default());
        docent_gateway::serve(gateway.clone(), render, port, &self.supervisor);
    }
}

/// Gives every leadership away. Again where it did not work or came back, but not for long: at the end of a whole cluster there is
/// nobody to take it.
async fn transfer_all_leaderships(shards: &LocalReplicas, within: Duration) {
    let rounds = async {
        for _ in 0..MAX_LEADERSHIP_TRANSFER_ROUNDS {
            let led: Vec<_> = shards.all().into_iter().filter(|hosted| hosted.group.status().is_leader()).collect();
            if led.is_empty() {
                return;
            }
            let given = futures::future::join_all(led.iter().map(|hosted| transfer_leadership(hosted))).await;
            if !given.contains(&true) {
                return;
            }
        }
    };
    if tokio::time::timeout(within, rounds).await.is_err() {
        tracing::debug!("leadership of some shards was not handed over in time");
    }
}

/// Hands one leadership to the voter that has most of the log; whether it went.
async fn transfer_leadership(hosted: &LocalReplica) -> bool {
    let status = hosted.group.status();
    let others =
        status.voters.iter().filter(|replica| **replica != status.replica && hosted.group.has_free_space(**replica));
    let next = others.max_by_key(|replica| status.matched_indexes.get(replica).copied().flatten());
    let Some(next) = next else { return false };
    let given = hosted.group.transfer_leadership(*next, LEADERSHIP_TRANSFER_TIMEOUT).await;
    if let Err(error) = &given {
        tracing::debug!(shard = %hosted.shard_id, %error, "leadership was not handed over");
    }
    given.is_ok()
}

/// Connections of clients for which there are descriptors: what the store, the journal, the model's parts and the members' connections need is kept back.
fn max_query_connections(descriptors: usize, store_files_max: usize) -> usize {
    let kept = (store_files_max + RESERVED_FILE_DESCRIPTORS).min(descriptors / 2);
    descriptors - kept - admission::connection_limits(descriptors).max_client_connections.min(descriptors / 4)
}

async fn listen(platform: &Platform, key: &str, addr: &str) -> Result<Box<dyn NetworkListener>> {
    let bound = platform.net.listen(addr).await;
    bound.map_err(|error| {
        let message = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("{key} {addr} is in use: stop what listens there or choose another port")
            }
            _ => format!("cannot listen on {key} {addr}: {error}"),
        };
        Error::new(ErrorKind::Conflict, message)
    })
}

/// Opens what is precious first: the journal is the truth, the store is rebuilt from it.
fn open_storage(
    settings: &NodeSettings,
    platform: &Platform,
    supervisor: &Supervisor,
    reserve: DiskReserve,
) -> Result<NodeStorage> {
    let dir = &settings.data_dir;
    let limits = &settings.journal;
    let options = docent_journal::JournalOptions {
        dir: dir.join("journal"),
        segment_bytes_max: limits.segment_bytes_max,
        queue_records_max: limits.queue_records_max,
        cache_bytes_max: limits.cache_bytes_max,
    };
    let journal = Journal::start(options, reserve.disk(), platform, supervisor).map_err(internal_error)?;
    let store = match platform.engine {
        StorageEngineKind::Embedded => StateStore::open(dir.join("state"), &settings.store),
        StorageEngineKind::InMemory => StateStore::open_in_memory(platform.disk.clone(), dir.join("state")),
    };
    let store = store.map_err(Error::from)?;
    store.set_disk_reserve(reserve.clone());
    let parts = Arc::new(PartStore::open(platform, &dir.join("parts"))?);
    Ok(NodeStorage { reserve, journal, store, part_store: parts })
}

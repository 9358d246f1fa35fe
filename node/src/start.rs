//! Composition of a node, and its end.

use crate::copies;
use crate::disk;
use crate::export::ExportService;
use crate::histories::Histories;
use crate::identity::Identity;
use crate::membership::{self, CATALOG, Coordinators, Staged, StagedModels};
use crate::parts::{Parts, PartsHandler};
use crate::personal::Personal;
use crate::popular::Popular;
use crate::ready::Readiness;
use crate::replicas::Replicas;
use crate::rows::ItemRows;
use crate::service::{ShardService, Staleness};
use crate::settings::Settings;
use crate::shards::{Hosted, Shards};
use crate::staging::Staging;
use crate::tallies::Tallies;
use crate::training::checkpoints::DiskCheckpoints;
use crate::training::cpu_monitor::CpuMonitor;
use crate::training::cut::Cuts;
use crate::training::drive::Drive;
use crate::training::exchange::{TrainPeers, TrainService};
use crate::training::input::{DiskSink, NodeInputs, VersionParts};
use docent_families::Family;
use docent_gateway::{Gateway, GatewaySettings};
use docent_journal::Journal;
use docent_meta::Meta;
use docent_placement::SlotHasher;
use docent_proto::internal::Service;
use docent_raft::Host;
use docent_rpc::{Caller, Handler, Peers, RaftTransport, Server, guests};
use docent_runtime::disk::Reserve;
use docent_runtime::net::Listen;
use docent_runtime::telemetry::Metrics;
use docent_runtime::{Background, Engine, Hits, OnExit, Platform, Port, Supervisor, Threads};
use docent_serving::models::Models;
use docent_store::Store;
use docent_train::Worker;
use docent_train::family::Trainables;
use docent_types::catalog::Catalog;
use docent_types::training::Families;
use docent_types::{Error, Kind, NodeId, ReplicaId, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Every family of models. The first that suits a job's settings is trained where the job names none.
const FAMILIES: &[&dyn Family] = &[
    &docent_families::hybrid::Hybrid,
    &docent_families::blend::Blend,
    &docent_families::ials::Ials,
    &docent_families::graph::Graph,
    &docent_families::gradient::Gradient::Softmax,
    &docent_families::gradient::Gradient::Tower,
    &docent_families::transitions::Transitions,
];

/// The families' names and settings.
pub fn families() -> Families {
    FAMILIES.iter().map(|family| *family as _).collect()
}

fn trainables() -> Trainables {
    FAMILIES.iter().map(|family| *family as _).collect()
}

/// Maximum time a new node waits to join its cluster.
const JOIN_NEW: Duration = Duration::from_secs(120);
/// Maximum time an existing member waits before it continues with its stored catalog.
const JOIN_KNOWN: Duration = Duration::from_secs(3);

/// Timeout for one leadership transfer.
const HAND_OVER: Duration = Duration::from_secs(1);
/// Descriptors for everything but the store's tables and the clients: segments of the journal, parts, snapshots, and several connections a member.
const KEPT_DESCRIPTORS: usize = 256;
/// Maximum rounds of leadership transfers at shutdown.
const HAND_OVER_ROUNDS: usize = 3;

/// A running node.
pub struct Node {
    pub id: NodeId,
    /// The address that clients connect to.
    pub query_addr: std::net::SocketAddr,
    settings: Arc<Settings>,
    supervisor: Supervisor,
    gateway: Gateway,
    shards: Arc<Shards>,
    host: Host,
    journal: Journal,
    store: Store,
    reserve: Reserve,
}

/// Dependencies shared by a node's components during startup.
struct Ground {
    settings: Arc<Settings>,
    supervisor: Supervisor,
    platform: Platform,
    background: Background,
    meta: Meta,
    peers: Peers,
    coordinators: Coordinators,
    hits: Hits,
    /// Whether the coordinators answered when this node joined or came back.
    is_heard: bool,
}

/// The node's on-disk components.
struct Disk {
    reserve: Reserve,
    journal: Journal,
    store: Store,
    parts: Arc<Parts>,
}

fn internal(error: impl std::fmt::Display) -> Error {
    Error::new(Kind::Internal, error.to_string())
}

impl Node {
    /// Starts a node on `platform`: opens its directory, joins or returns to its cluster, opens its replicas, serves.
    pub async fn start(
        settings: Settings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<Metrics>,
    ) -> Result<Node> {
        settings.validate()?;
        let settings = Arc::new(settings);
        // Ports first: one in use must fail before anything is written or joined.
        let members = listen(&platform, "internal_listen", &settings.internal_listen).await?;
        let members = Port::new("internal", members, guests::limits(platform.descriptors));
        let query = listen(&platform, "query_listen", &settings.query_listen).await?;
        let connections_max = query_connections(platform.descriptors, settings.store.files_max);
        let hits = Hits::default();
        let query = Port::new("query", query, docent_gateway::limits(&settings.gateway, connections_max))
            .with_hits(hits.clone(), "gateway.connections_max");
        let dir = &settings.data_dir;
        platform.disk.create_private_dir(dir).map_err(|error| {
            Error::invalid("data_dir", format!("cannot use data directory {}: {error}", dir.display()))
        })?;
        // Before anything is opened: a disk that is full gets its ballast back, and what opens has room.
        let reserve = Reserve::open(platform.disk.clone(), dir, settings.disk_reserve_bytes).map_err(internal)?;
        let meta = disk::open_meta(dir, &platform)?;
        let process = Arc::new(docent_rpc::Identity::default());
        let mut identity = Identity::open(&meta, process.clone())?;
        let background = Background::start(platform.threads, settings.train.niceness).map_err(internal)?;
        let peers = Peers::new(process, platform.net.clone(), background.clone());
        let coordinators = Coordinators::new(peers.clone(), settings.coordinators.clone());
        let disk = open_disk(&settings, &platform, &supervisor, reserve)?;
        disk::check_identity(dir, &identity, &disk.journal)?;
        let wait = if identity.record.member.is_some() { JOIN_KNOWN } else { JOIN_NEW };
        let (id, is_heard) = membership::join(&settings, &coordinators, &mut identity, wait).await?;
        tracing::info!(node = %id, "member of the cluster");
        let ground = Ground { hits, is_heard, settings, supervisor, platform, background, meta, peers, coordinators };
        let catalog = ground.watch_catalog().await?;
        ground.compose(id, disk, catalog, members, query, metrics).await
    }

    /// The raft groups that are open here.
    #[must_use]
    pub fn groups(&self) -> Vec<docent_raft::Group> {
        self.host.groups_open()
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
        let within = Duration::from_millis(self.settings.shutdown_ms);
        // First, while everything is still served here: a shard that is led from here has no leader for the time of an election else.
        hand_over(&self.shards, within / 3).await;
        // Groups first: requests still at work here go on through other nodes.
        let closed = tokio::time::timeout(within / 3, self.host.shutdown()).await.is_ok();
        let ended = self.supervisor.shutdown(within / 3).await;
        let flushed = self.store.flush();
        if let Err(error) = &flushed {
            tracing::warn!(%error, "state was not flushed; it is rebuilt from the journal");
        }
        self.journal.close();
        ended && closed && flushed.is_ok()
    }
}

impl Ground {
    /// Starts following the catalog; returns once there is one that names the cluster.
    async fn watch_catalog(&self) -> Result<watch::Receiver<Arc<Catalog>>> {
        let kept: Option<Catalog> = self.meta.get(CATALOG).map_err(internal)?;
        let kept = kept.unwrap_or_default();
        self.peers.identity().learn_all(&kept);
        let (sender, mut receiver) = watch::channel(Arc::new(kept));
        let follow = membership::follow(self.coordinators.clone(), self.meta.clone(), sender);
        self.supervisor.spawn_cancellable("catalog watch", OnExit::Fatal, follow);
        let known = receiver.wait_for(|catalog| catalog.cluster.is_some());
        match tokio::time::timeout(JOIN_NEW, known).await {
            Ok(Ok(_)) => {}
            _ => return Err(Error::new(Kind::Unavailable, "no coordinator gave the catalog of the cluster")),
        }
        Ok(receiver)
    }

    async fn compose(
        self,
        id: NodeId,
        disk: Disk,
        catalog: watch::Receiver<Arc<Catalog>>,
        members: Port,
        query: Port,
        metrics: Option<Metrics>,
    ) -> Result<Node> {
        let cluster = catalog.borrow().cluster.clone().ok_or_else(|| internal("the catalog names no cluster"))?;
        let hasher = SlotHasher::new(&cluster.placement_key);
        let caller: Arc<dyn Caller> = Arc::new(self.peers.clone());
        let (shards, models, cuts) =
            (Arc::new(Shards::default()), Arc::new(Models::default()), Arc::new(Cuts::default()));
        let host = self.raft_host(&disk)?;
        host.keep_within(disk.reserve.clone());
        self.watch_disk(&disk, &shards);
        let rows = ItemRows::new(shards.clone(), caller.clone(), catalog.clone(), hasher);
        let (history_max, clock) = (self.settings.serving.history_max, self.platform.clock.clone());
        let histories = Histories::new(rows.clone(), catalog.clone(), clock, history_max, self.platform.threads);
        let personal = Personal::new(models.clone(), rows, histories);
        let worker = Arc::new(self.worker(id, &cuts, &disk.parts, &caller, hasher)?);

        let handlers = self.handlers(&shards, &personal, &cuts, &disk.parts, worker.clone(), (hasher, &catalog));
        for (service, handler) in &handlers {
            self.peers.serve_locally(*service, handler.clone());
        }
        let identity = self.peers.identity().clone();
        let server = Server::new(self.supervisor.clone(), identity, handlers, Some(host.clone()));
        server.serve(members, &self.background, None);

        let gateway = Gateway::new(
            (self.gateway_settings(), families()),
            id,
            caller.clone(),
            catalog.clone(),
            Arc::new(self.coordinators.clone()),
            self.platform.clock.clone(),
            self.hits.clone(),
        );
        gateway.note_lack(Some("this node is starting".to_owned()));
        let query_addr = query.local_addr().map_err(internal)?;
        self.serve_queries(&gateway, query, metrics);

        let (settings, supervisor) = (self.settings.clone(), self.supervisor.clone());
        let replicas = Replicas {
            node: id,
            meta: self.meta.clone(),
            journal: disk.journal.clone(),
            host: host.clone(),
            store: disk.store.clone(),
            shards: shards.clone(),
            hasher,
            settings: settings.clone(),
            gateway: gateway.clone(),
            supervisor: supervisor.clone(),
            threads: self.platform.threads,
            clock: self.platform.clock.clone(),
            wished: Arc::default(),
            buried: watch::channel(BTreeSet::new()).0,
        };
        let buried = replicas.buried.subscribe();
        self.spawn_replicas(replicas, catalog.clone());
        let staged =
            self.spawn_model_tasks(id, &gateway, &shards, models, &disk.parts, &caller, cuts, worker, &catalog, buried);
        let ready = Readiness {
            node: id,
            catalog: catalog.clone(),
            shards: shards.clone(),
            staged,
            gateway: gateway.clone(),
            behind_ms_max: settings.serving.stale_after_ms,
            refuse_after_ms: settings.serving.refuse_after_ms,
        };
        supervisor.spawn_cancellable("readiness", OnExit::FatalIfFailed, ready.run());
        self.spawn_rounds(&shards, &gateway, &catalog);
        let Disk { reserve, journal, store, .. } = disk;
        Ok(Node { id, query_addr, settings, supervisor, gateway, shards, host, journal, store, reserve })
    }

    fn watch_disk(&self, disk: &Disk, shards: &Arc<Shards>) {
        let (dir, reserve) = (self.settings.data_dir.clone(), disk.reserve.clone());
        let (store, threads) = (disk.store.clone(), self.platform.threads);
        let watch = disk::Watch { dir, reserve, store, shards: shards.clone(), threads, hits: self.hits.clone() };
        self.supervisor.spawn_cancellable("disk", OnExit::Fatal, watch.run());
    }

    fn raft_host(&self, disk: &Disk) -> Result<Host> {
        let transport = Arc::new(RaftTransport::new(self.peers.clone(), self.supervisor.clone()));
        let snapshots = self.settings.data_dir.join("snapshots");
        let options = self.settings.raft.clone();
        Host::new(disk.journal.clone(), &self.platform, snapshots, transport, self.supervisor.clone(), options)
            .map_err(internal)
    }

    fn worker(
        &self,
        id: NodeId,
        cuts: &Arc<Cuts>,
        parts: &Arc<Parts>,
        caller: &Arc<dyn Caller>,
        hasher: SlotHasher,
    ) -> Result<Worker> {
        let threads = match self.settings.train.threads {
            0 => self.platform.threads.parallelism(),
            threads => threads,
        };
        let seams = docent_train::worker::Parts {
            families: trainables(),
            inputs: Arc::new(NodeInputs { cuts: cuts.clone(), hasher, known: Arc::default() }),
            sink: Arc::new(DiskSink(parts.clone())),
            source: Arc::new(VersionParts { parts: parts.clone(), caller: caller.clone() }),
            checkpoints: Arc::new(DiskCheckpoints::open(&self.platform, &self.settings.data_dir.join("checkpoints"))?),
            peers: Arc::new(TrainPeers(caller.clone())),
            clock: self.platform.clock.clone(),
        };
        let options = docent_train::worker::Options {
            node: id.0,
            threads,
            compute: self.platform.threads,
            niceness: self.settings.train.niceness,
            sessions_max: 2,
            histories_bytes_max: self.settings.train.histories_bytes_max,
        };
        Worker::new(options, seams).map_err(internal)
    }

    fn handlers(
        &self,
        shards: &Arc<Shards>,
        personal: &Personal,
        cuts: &Arc<Cuts>,
        parts: &Arc<Parts>,
        worker: Arc<Worker>,
        (hasher, catalog): (SlotHasher, &watch::Receiver<Arc<Catalog>>),
    ) -> Vec<(Service, Arc<dyn Handler>)> {
        let serving = &self.settings.serving;
        let staleness = Staleness { stale_after_ms: serving.stale_after_ms, refuse_after_ms: serving.refuse_after_ms };
        let (threads, clock) = (self.platform.threads, self.platform.clock.clone());
        let tallies = Tallies::new(hasher, catalog.clone(), threads, clock);
        let service = ShardService::new(shards.clone(), personal.clone(), staleness, cuts.clone(), tallies, threads);
        vec![
            (Service::Shard, Arc::new(service)),
            (Service::Export, Arc::new(ExportService::new(shards.clone(), personal.clone()))),
            (Service::Parts, Arc::new(PartsHandler(parts.clone()))),
            (Service::Train, Arc::new(TrainService::new(worker, self.background.clone()))),
        ]
    }

    fn spawn_model_tasks(
        &self,
        id: NodeId,
        gateway: &Gateway,
        shards: &Arc<Shards>,
        models: Arc<Models>,
        parts: &Arc<Parts>,
        caller: &Arc<dyn Caller>,
        cuts: Arc<Cuts>,
        worker: Arc<Worker>,
        catalog: &watch::Receiver<Arc<Catalog>>,
        buried: watch::Receiver<BTreeSet<ReplicaId>>,
    ) -> Staged {
        let supervisor = &self.supervisor;
        let (staged, told) = watch::channel(StagedModels::default());
        let ready = told.clone();
        let staging = Staging {
            families: FAMILIES.iter().map(|family| *family as _).collect(),
            shards: shards.clone(),
            models,
            parts: parts.clone(),
            caller: caller.clone(),
            staged,
            node: id,
            threads: self.platform.threads,
        };
        supervisor.spawn_cancellable("staging", OnExit::Fatal, staging.follow(catalog.clone()));
        let every = Duration::from_millis(self.settings.heartbeat_interval_ms);
        let coordinators = self.coordinators.clone();
        let teller =
            membership::Teller { node: id, every, coordinators, shards: shards.clone(), hits: self.hits.clone() };
        let beat = teller.beat(told, buried, catalog.clone());
        supervisor.spawn_cancellable("heartbeat", OnExit::Fatal, beat);
        if self.platform.threads == Threads::Os {
            let monitor = CpuMonitor {
                node: id,
                worker: worker.clone(),
                coordinators: self.coordinators.clone(),
                guaranteed_percent: self.settings.train.cpu_share_percent,
            };
            supervisor.spawn_cancellable("training cpu monitor", OnExit::Log, monitor.run(catalog.clone()));
        }
        let drive = Drive {
            families: trainables(),
            node: id,
            gateway: gateway.clone(),
            caller: caller.clone(),
            coordinators: self.coordinators.clone(),
            parts: parts.clone(),
            cuts,
            worker,
            checkpoint_every: Duration::from_millis(self.settings.train.checkpoint_interval_ms),
            clock: self.platform.clock.clone(),
        };
        supervisor.spawn("training", OnExit::Fatal, drive.follow(catalog.clone(), supervisor.clone()));
        ready
    }

    /// Forgets what an old copy of the directory must not go on with, then follows the catalog.
    fn spawn_replicas(&self, replicas: Replicas, catalog: watch::Receiver<Arc<Catalog>>) {
        let coordinators = Some(self.coordinators.clone()).filter(|_| self.is_heard);
        let follow = async move {
            if let Some(coordinators) = coordinators {
                copies::lose_outdated(replicas.node, &replicas.host, &replicas.shards, &coordinators).await;
            }
            replicas.follow(catalog).await
        };
        self.supervisor.spawn_cancellable("replicas", OnExit::Fatal, follow);
    }

    /// Spawns the periodic tasks.
    fn spawn_rounds(&self, shards: &Arc<Shards>, gateway: &Gateway, catalog: &watch::Receiver<Arc<Catalog>>) {
        let (settings, supervisor) = (&self.settings, &self.supervisor);
        let every = Duration::from_millis(settings.serving.counts_interval_ms);
        let popular = Popular {
            shards: shards.clone(),
            gateway: gateway.clone(),
            catalog: catalog.clone(),
            clock: self.platform.clock.clone(),
            every,
        };
        supervisor.spawn_cancellable("popularity", OnExit::Fatal, popular.follow(supervisor.clone()));
        let (clock, threads) = (self.platform.clock.clone(), self.platform.threads);
        let expiry = crate::served::Expiry { shards: shards.clone(), catalog: catalog.clone(), clock, threads };
        supervisor.spawn_cancellable("answer expiry", OnExit::Fatal, expiry.run());
        let merge_recovery = crate::merge_recovery::run(shards.clone(), gateway.clone());
        supervisor.spawn_cancellable("merge recovery", OnExit::Fatal, merge_recovery);
        supervisor.spawn_cancellable("answer writer", OnExit::Fatal, gateway.clone().write_answers());
        supervisor.spawn_cancellable("outcomes", OnExit::Fatal, gateway.clone().publish_outcomes());
        supervisor.spawn_cancellable("freshness", OnExit::Fatal, gateway.clone().probe_freshness());
        if settings.verify_interval_s > 0 {
            let every = Duration::from_secs(settings.verify_interval_s);
            let clock = self.platform.clock.clone();
            let verify = crate::digest::verify(shards.clone(), gateway.clone(), every, clock, supervisor.clone());
            supervisor.spawn_cancellable("verify", OnExit::Fatal, verify);
        }
    }

    /// With what depends on the machine.
    fn gateway_settings(&self) -> GatewaySettings {
        let mut settings = self.settings.gateway.clone();
        if settings.long_lists_max == 0 {
            // Two: one that waits for a slow node does not hold up all others.
            settings.long_lists_max = (self.platform.threads.parallelism() / 2).max(2);
        }
        settings
    }

    fn serve_queries(&self, gateway: &Gateway, port: Port, metrics: Option<Metrics>) {
        let render = Arc::new(move || metrics.as_ref().map(Metrics::render).unwrap_or_default());
        docent_gateway::serve(gateway.clone(), render, port, &self.supervisor);
    }
}

/// Gives every leadership away. Again where it did not work or came back, but not for long: at the end of a whole cluster there is
/// nobody to take it.
async fn hand_over(shards: &Shards, within: Duration) {
    let rounds = async {
        for _ in 0..HAND_OVER_ROUNDS {
            let led: Vec<_> = shards.all().into_iter().filter(|hosted| hosted.group.status().is_leader()).collect();
            if led.is_empty() {
                return;
            }
            let given = futures::future::join_all(led.iter().map(|hosted| give_away(hosted))).await;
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
async fn give_away(hosted: &Hosted) -> bool {
    let status = hosted.group.status();
    let others = status.voters.iter().filter(|replica| **replica != status.replica && hosted.group.has_room(**replica));
    let next = others.max_by_key(|replica| status.matched.get(replica).copied().flatten());
    let Some(next) = next else { return false };
    let given = hosted.group.transfer_leader(*next, HAND_OVER).await;
    if let Err(error) = &given {
        tracing::debug!(shard = %hosted.id, %error, "leadership was not handed over");
    }
    given.is_ok()
}

/// Connections of clients for which there are descriptors: what the store, the journal, the model's parts and the members' connections need is kept back.
fn query_connections(descriptors: usize, store_files_max: usize) -> usize {
    let kept = (store_files_max + KEPT_DESCRIPTORS).min(descriptors / 2);
    descriptors - kept - guests::limits(descriptors).guests_max.min(descriptors / 4)
}

async fn listen(platform: &Platform, key: &str, addr: &str) -> Result<Box<dyn Listen>> {
    let bound = platform.net.listen(addr).await;
    bound.map_err(|error| {
        let message = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("{key} {addr} is in use: stop what listens there or choose another port")
            }
            _ => format!("cannot listen on {key} {addr}: {error}"),
        };
        Error::new(Kind::Conflict, message)
    })
}

/// Opens what is precious first: the journal is the truth, the store is rebuilt from it.
fn open_disk(settings: &Settings, platform: &Platform, supervisor: &Supervisor, reserve: Reserve) -> Result<Disk> {
    let dir = &settings.data_dir;
    let limits = &settings.journal;
    let options = docent_journal::Options {
        dir: dir.join("journal"),
        segment_bytes_max: limits.segment_bytes_max,
        queue_records_max: limits.queue_records_max,
        cache_bytes_max: limits.cache_bytes_max,
    };
    let journal = Journal::start(options, reserve.disk(), platform, supervisor).map_err(internal)?;
    let store = match platform.engine {
        Engine::Embedded => Store::open(dir.join("state"), &settings.store),
        Engine::Twin => Store::open_twin(platform.disk.clone(), dir.join("state")),
    };
    let store = store.map_err(Error::from)?;
    store.keep_within(reserve.clone());
    let parts = Arc::new(Parts::open(platform, &dir.join("parts"))?);
    Ok(Disk { reserve, journal, store, parts })
}

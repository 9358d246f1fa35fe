//! A running coordinator: opens its storage and Raft group, and starts its services and background tasks.

use crate::certificates::CertificateIssuer;
use crate::cluster_clock::ClusterClock;
use crate::coordinator_join::CoordinatorPeers;
use crate::data_dir::CoordinatorDataDir;
use crate::handler::CoordinatorHandler;
use crate::leader_view::LeaderView;
use crate::metadata::CoordinatorState;
use crate::metadata_watch::MetadataWatchHandler;
use crate::monitoring;
use crate::proposer::CommandProposer;
use crate::readiness::readiness_check;
use crate::reconciler::{ClusterReconciler, send_heartbeats};
use crate::recovery::{OfferCollector, RecoveryReport};
use crate::secret_rotation::SecretRotation;
use crate::settings::CoordinatorSettings;
use crate::state_file;
use crate::state_machine::MetadataStateMachine;
use docent_journal::Journal;
use docent_proto::internal::ServiceId;
use docent_raft::{MultiRaft, RaftGroup, StateMachine};
use docent_rpc::{
    GrpcPeerClient, HttpEndpoints, MetricsEndpoint, ProcessIdentity, RaftTransport, RpcServer, admission,
};
use docent_runtime::telemetry::MetricsExporter;
use docent_runtime::{BackgroundRuntime, BlockingExecutor, LimitedListener, OnExit, Platform, Supervisor, entropy};
use docent_security::api_key::authorize_metrics;
use docent_types::metadata::ClusterMetadata;
use docent_types::training::TrainSettings;
use docent_types::{ClusterId, CollectionId, Error, ErrorKind, NodeId, Result, codec};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The id of the coordinators' Raft group. Shards use higher ids (`ShardId::group`).
pub const METADATA_GROUP: u64 = 0;
/// The number of heartbeats sent per node timeout, so that losing two of them is harmless.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// The time allowed for leadership transfer at shutdown.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that the tasks of a recovery get to stop.
const RECOVERY_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running coordinator.
pub struct Coordinator {
    settings: CoordinatorSettings,
    cluster: ClusterId,
    supervisor: Supervisor,
    threads: BlockingExecutor,
    coordinator_peers: CoordinatorPeers,
    multi_raft: MultiRaft,
    group: RaftGroup,
    state_machine: Arc<MetadataStateMachine>,
    journal: Journal,
    _dir: CoordinatorDataDir,
}

impl std::fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinator")
            .field("id", &self.settings.id)
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl Coordinator {
    /// Opens the data directory, joins the other coordinators, and serves RPCs and `metrics` on `settings.listen`.
    ///
    /// Returns without waiting for a leader. Later failures are reported to `supervisor`.
    /// Coordinators know no algorithms, so the caller supplies the settings of a plain `docent train`.
    ///
    /// # Errors
    /// Fails if the settings, secret or data directory are invalid, the port is in use, or storage cannot be read. The
    /// error names the setting or path.
    pub fn start(
        settings: CoordinatorSettings,
        first_job_settings: TrainSettings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<MetricsExporter>,
    ) -> BoxFuture<'static, Result<Coordinator>> {
        // An unboxed future would be compiled again in each crate that awaits it.
        Box::pin(Self::open_and_serve(settings, first_job_settings, platform, supervisor, metrics))
    }

    async fn open_and_serve(
        settings: CoordinatorSettings,
        first_job_settings: TrainSettings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<MetricsExporter>,
    ) -> Result<Coordinator> {
        settings.validate()?;
        monitoring::register_counters();
        // Bind the port first, so that a port in use fails the start before anything is written.
        let port = listen(&settings, &platform).await?;
        let issuer = Arc::new(CertificateIssuer::load(&settings, &platform)?);
        let coordinator = Coordinator::open(settings, &issuer, &platform, &supervisor).await?;
        if metrics.is_some() {
            let measurements = monitoring::measure_disk(platform.clone(), coordinator.settings.data_dir.clone());
            supervisor.spawn_cancellable("disk", OnExit::Fatal, measurements);
        }
        coordinator.serve(first_job_settings, port, issuer, platform, metrics)?;
        let maintain_membership =
            coordinator.coordinator_peers.clone().maintain_membership(coordinator.group.clone(), supervisor.clone());
        supervisor.spawn("coordinator admission", OnExit::FatalIfFailed, maintain_membership);
        Ok(coordinator)
    }

    /// Rebuilds a stopped coordinator from the newest metadata that the running nodes or its own directory have,
    /// as the only voter of a new generation. Once it runs, the others can join it with empty data directories.
    ///
    /// It serves `settings.listen` for a few seconds, and shuts `supervisor` down at the end.
    ///
    /// # Errors
    /// `Conflict` if the running coordinators still form a majority, if a node that is not `given_up` does not
    /// send its metadata, or if the nodes' copies contradict each other. The stored state is then unchanged.
    pub fn recover(
        settings: CoordinatorSettings,
        platform: Platform,
        supervisor: Supervisor,
        given_up: BTreeSet<NodeId>,
    ) -> BoxFuture<'static, Result<RecoveryReport>> {
        Box::pin(async move {
            settings.validate()?;
            let port = listen(&settings, &platform).await?;
            let issuer = CertificateIssuer::load(&settings, &platform)?;
            let (mut storage, multi_raft, peers) =
                Coordinator::open_storage_and_raft(&settings, &issuer, &platform, &supervisor).await?;
            let collector = Arc::new(OfferCollector::default());
            let handler: Arc<dyn docent_rpc::RpcHandler> = collector.clone();
            let handlers = vec![(ServiceId::Coordinator, handler.clone()), (ServiceId::MetadataWatch, handler)];
            let server = RpcServer::new(supervisor.clone(), peers.client.identity().clone(), handlers, None);
            server.serve(port, &BackgroundRuntime::default(), None);

            let recovery = async {
                peers.check_majority_is_lost(storage.replica_id).await?;
                let mut local = storage.replay_whole_log()?;
                let recovery_file = storage.dir.recovery_file();
                let interrupted: Option<CoordinatorState> =
                    state_file::read(platform.disk.as_ref(), &recovery_file, "the state of an interrupted recovery")?;
                if let Some(interrupted) = interrupted
                    && interrupted.metadata().index > local.metadata().index
                {
                    local = interrupted;
                }
                let now_ms = platform.clock.now_ms();
                let (state, report) = collector.recover_state(peers.local_id, &local, &given_up, now_ms).await?;
                // The reset deletes what may be the only copy of the newest changes.
                state_file::write(platform.disk.as_ref(), &recovery_file, &state)?;
                storage.reset_replica(&multi_raft, &platform, settings.id).await?;
                storage.seed(&peers, &state).await?;
                state_file::remove(platform.disk.as_ref(), &recovery_file)?;
                Ok::<_, Error>(report)
            };
            let result = recovery.await;
            supervisor.shutdown(RECOVERY_SHUTDOWN_TIMEOUT).await;
            storage.journal.close();
            result
        })
    }

    /// Opens the data directory and starts Raft, without opening the metadata group yet.
    async fn open_storage_and_raft(
        settings: &CoordinatorSettings,
        issuer: &CertificateIssuer,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<(CoordinatorStorage, MultiRaft, CoordinatorPeers)> {
        let cluster = issuer.secret.cluster_id();
        let open = {
            let settings = settings.clone();
            let platform = platform.clone();
            let supervisor = supervisor.clone();
            move || open_storage(&settings, cluster, &platform, &supervisor)
        };
        let storage = platform
            .threads
            .run_blocking(open)
            .await
            .map_err(|error| internal_error("open the data directory", error))??;

        let identity = Arc::new(ProcessIdentity::new(platform.clock.clone()));
        let metadata = storage.state_machine.watch().borrow().clone();
        identity.raise_cluster_format(metadata.format());
        issuer.renew_own(identity.tls(), &metadata.admission)?;
        identity.set_cluster(cluster)?;
        identity.set_node(settings.node_id())?;
        for (node, addr) in &settings.members() {
            identity.set_address(*node, addr);
        }
        let client = GrpcPeerClient::new(identity, platform.net.clone(), BackgroundRuntime::default());

        let transport = Arc::new(RaftTransport::new(client.clone(), supervisor.clone()));
        let multi_raft = MultiRaft::new(
            storage.journal.clone(),
            platform,
            storage.dir.snapshot_dir(),
            transport,
            supervisor.clone(),
            settings.raft.clone(),
        )
        .map_err(|error| internal_error("start raft", error))?;
        let peers = CoordinatorPeers { local_id: settings.node_id(), members: settings.members(), client };
        Ok((storage, multi_raft, peers))
    }

    /// Opens the storage and the metadata group, resetting the replica if its data is stale. Serves nothing yet.
    async fn open(
        settings: CoordinatorSettings,
        issuer: &CertificateIssuer,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<Coordinator> {
        let (mut storage, multi_raft, coordinator_peers) =
            Coordinator::open_storage_and_raft(&settings, issuer, platform, supervisor).await?;
        if let Some(last_index) = last_metadata_log_index(&multi_raft)
            && let Some(reason) = coordinator_peers.stale_data_dir_reason(storage.replica_id, last_index).await
        {
            tracing::error!(
                dir = %settings.data_dir.display(),
                "{reason}; resetting it and copying the cluster metadata from the other coordinators"
            );
            storage.reset_replica(&multi_raft, platform, settings.id).await?;
        }
        let mut group = multi_raft.open_group(METADATA_GROUP, storage.replica_id, storage.state_machine.clone()).await;
        if let Err(docent_raft::GroupError::WrongReplica { ours, .. }) = group {
            // The previous process stopped in the middle of resetting its replica.
            multi_raft
                .delete_replica(METADATA_GROUP, ours)
                .await
                .map_err(|error| internal_error("remove an old log of the coordinators", error))?;
            group = multi_raft.open_group(METADATA_GROUP, storage.replica_id, storage.state_machine.clone()).await;
        }
        let group = group.map_err(|error| internal_error("open the coordinators' raft group", error))?;

        let supervisor = supervisor.clone();
        let threads = platform.threads;
        let CoordinatorStorage { dir, journal, state_machine, .. } = storage;
        Ok(Coordinator {
            settings,
            cluster: issuer.secret.cluster_id(),
            supervisor,
            threads,
            coordinator_peers,
            multi_raft,
            group,
            state_machine,
            journal,
            _dir: dir,
        })
    }

    /// Starts the RPC server, the reconciler and the heartbeat sender.
    fn serve(
        &self,
        first_job_settings: TrainSettings,
        port: LimitedListener,
        issuer: Arc<CertificateIssuer>,
        platform: Platform,
        metrics: Option<MetricsExporter>,
    ) -> Result<()> {
        let cluster_clock = Arc::new(ClusterClock::open(&self.settings, platform.clone(), self.watch_metadata()));
        self.supervisor.spawn_cancellable("cluster clock", OnExit::Fatal, cluster_clock.clone().maintain());
        let machine = self.settings.machine.clone().or(platform.machine);
        let Platform { clock, build, .. } = platform;
        let proposer = CommandProposer::new(self.group.clone(), self.state_machine.watch(), clock.clone());
        let leader_view = Arc::new(LeaderView::new(self.state_machine.clone(), clock.monotonic()));
        let drawn_key = entropy::bytes().map_err(|error| internal_error("generate a placement key", error))?;
        let policy = Arc::new(self.settings.planner_policy(self.cluster, drawn_key, first_job_settings)?);
        let rotation = SecretRotation::new(policy.local_id, &issuer.secret);
        let request_handler = Arc::new(CoordinatorHandler {
            collection: CollectionId::DEFAULT,
            policy: policy.clone(),
            proposer: proposer.clone(),
            leader_view: leader_view.clone(),
            issuer: issuer.clone(),
            rotation,
            clock: clock.clone(),
            cluster_clock: cluster_clock.clone(),
        });
        let handlers: Vec<(ServiceId, Arc<dyn docent_rpc::RpcHandler>)> = vec![
            (ServiceId::Coordinator, request_handler.clone()),
            (ServiceId::MetadataWatch, Arc::new(MetadataWatchHandler::new(self.watch_metadata()))),
        ];
        for (service, handler) in &handlers {
            self.coordinator_peers.client.serve_locally(*service, handler.clone());
        }
        let identity = self.coordinator_peers.client.identity().clone();
        let certificates = issuer.clone().maintain(identity.tls().clone(), self.state_machine.clone());
        self.supervisor.spawn_cancellable("certificates", OnExit::Fatal, certificates);
        let format_check = crate::upgrades::enforce_cluster_format(identity.clone(), self.watch_metadata());
        self.supervisor.spawn_cancellable("cluster format", OnExit::Fatal, format_check);
        let http_endpoints = HttpEndpoints {
            not_ready_reason: readiness_check(self.group.clone(), self.settings.node_timeout_ms),
            metrics: metrics.map(|metrics| self.metrics_endpoint(metrics, request_handler)),
        };
        RpcServer::new(self.supervisor.clone(), identity, handlers, Some(self.multi_raft.clone())).serve(
            port,
            &BackgroundRuntime::default(),
            Some(http_endpoints),
        );

        let local_id = policy.local_id;
        let heartbeat_interval = policy.node_timeout / HEARTBEATS_PER_TIMEOUT;
        let interval = Duration::from_millis(self.settings.reconcile_interval_ms);
        let metadata = self.watch_metadata();
        let reconciler = ClusterReconciler {
            policy,
            proposer: proposer.clone(),
            leader_view,
            metadata,
            clock: clock.clone(),
            cluster_clock,
            interval,
            rotation,
            issuer,
            build: build.clone(),
            machine: machine.clone(),
        };
        let supervisor = &self.supervisor;
        supervisor.spawn("coordinator plan", OnExit::Fatal, reconciler.run(supervisor.clone()));
        let heartbeats = send_heartbeats(
            local_id,
            build,
            machine,
            proposer,
            self.coordinator_peers.client.clone(),
            self.watch_metadata(),
            clock,
            heartbeat_interval,
            supervisor.clone(),
        );
        supervisor.spawn("coordinator heartbeat", OnExit::Fatal, heartbeats);
        Ok(())
    }

    /// Builds the metrics page, which other machines can read with an API key that has the role `metrics`.
    fn metrics_endpoint(&self, metrics: MetricsExporter, handler: Arc<CoordinatorHandler>) -> MetricsEndpoint {
        let cluster = self.cluster;
        let clock = handler.clock.clone();
        let metadata = self.watch_metadata();
        MetricsEndpoint {
            render: Arc::new(move || metrics.render() + &monitoring::render_gauges(cluster, &handler)),
            authorize: Arc::new(move |header| {
                authorize_metrics(&metadata.borrow(), Some(header.as_bytes()), clock.now_ms()).is_ok()
            }),
        }
    }

    /// Returns the cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Subscribes to the cluster metadata as this coordinator has applied it.
    pub fn watch_metadata(&self) -> watch::Receiver<Arc<ClusterMetadata>> {
        self.state_machine.watch()
    }

    /// Returns the coordinators' Raft group.
    pub fn group(&self) -> &RaftGroup {
        &self.group
    }

    /// Transfers leadership, stops all supervised tasks, and flushes the metadata so that the next start needs no
    /// replay.
    ///
    /// Returns false if a task did not stop within `timeout`. No data is lost in that case.
    pub fn shutdown(self, timeout: Duration) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            self.transfer_leadership().await;
            // Close the group first: its last writes may need the journal's task.
            let is_raft_closed = tokio::time::timeout(timeout, self.multi_raft.shutdown()).await.is_ok();
            let is_orderly = self.supervisor.shutdown(timeout).await && is_raft_closed;

            let state_machine = self.state_machine;
            let journal = self.journal;
            let dir = self._dir;
            let closed = self.threads.run_blocking(move || {
            if let Err(error) = state_machine.flush() {
                tracing::warn!(%error, "could not write the cluster metadata file; the next start replays the journal");
            }
            journal.close();
            drop(dir);
        });
            is_orderly && closed.await.is_ok()
        })
    }

    /// Transfers leadership to the most up-to-date voter, if possible, so that the others need not wait for an
    /// election.
    async fn transfer_leadership(&self) {
        if let Some(successor) = self.group.choose_successor()
            && let Err(error) = self.group.transfer_leadership(successor, LEADERSHIP_TRANSFER_TIMEOUT).await
        {
            tracing::debug!(%error, "leadership transfer failed");
        }
    }
}

/// The opened contents of the data directory.
struct CoordinatorStorage {
    dir: CoordinatorDataDir,
    journal: Journal,
    state_machine: Arc<MetadataStateMachine>,
    /// The id of the replica that owns the log.
    replica_id: u64,
}

impl CoordinatorStorage {
    /// Returns the state after the last entry of the log. It changes nothing.
    fn replay_whole_log(&self) -> Result<CoordinatorState> {
        let action = "read this coordinator's log (move data_dir away to recover without it)";
        let applied = self.state_machine.applied_state().map_err(|error| internal_error(action, error))?;
        let first_index = applied.last_entry.map_or(0, |last| last.index + 1);
        let log = self.journal.group(METADATA_GROUP);
        let entries = docent_raft::read_surviving_log(METADATA_GROUP, log, self.replica_id, first_index);

        let mut state = self.state_machine.read(CoordinatorState::clone);
        for entry in entries.map_err(|error| internal_error(action, error))? {
            if let Some(payload) = entry.payload {
                // The log also holds the commands that were rejected.
                let _outcome = state.apply(entry.index, codec::decode("a metadata command", &payload)?);
            }
        }
        Ok(state)
    }

    /// Makes this replica, which must have been reset, the only voter of a group that has `state`.
    async fn seed(&mut self, peers: &CoordinatorPeers, state: &CoordinatorState) -> Result<()> {
        let member = peers
            .raft_member(peers.local_id, self.replica_id)
            .ok_or_else(|| Error::invalid("id", "is not a position in coordinators"))?;
        let log = self.journal.group(METADATA_GROUP);
        let index = state.metadata().index;
        docent_raft::seed_sole_voter(METADATA_GROUP, log, &member, index, &*self.state_machine, codec::encode(state))
            .await
            .map_err(|error| internal_error("store the recovered cluster metadata", error))
    }

    /// Deletes the metadata and its log, and continues as a new, empty replica that the leader will fill.
    async fn reset_replica(&mut self, multi_raft: &MultiRaft, platform: &Platform, coordinator: u64) -> Result<()> {
        let old_replica_id = self.replica_id;
        self.replica_id = self.dir.reset_replica_id(platform.disk.as_ref(), coordinator)?;
        let deleted = multi_raft.delete_replica(METADATA_GROUP, old_replica_id).await;
        deleted.map_err(|error| internal_error("remove an old log of the coordinators", error))?;
        self.state_machine = Arc::new(MetadataStateMachine::open(platform.disk.clone(), self.dir.metadata_file())?);
        Ok(())
    }
}

async fn listen(settings: &CoordinatorSettings, platform: &Platform) -> Result<LimitedListener> {
    let listener = platform.net.listen(&settings.listen).await.map_err(|error| {
        let message = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("{} is in use; stop that process or change listen", settings.listen)
            }
            _ => format!("cannot listen on {}: {error}", settings.listen),
        };
        Error::invalid("listen", message)
    })?;
    Ok(LimitedListener::new("internal", listener, admission::connection_limits(platform.max_descriptors)))
}

/// Returns the index of the last entry in the metadata group's log, or `None` if there is no such log.
fn last_metadata_log_index(multi_raft: &MultiRaft) -> Option<u64> {
    multi_raft.last_log_indexes().into_iter().find(|(group, _)| *group == METADATA_GROUP).map(|(_, index)| index)
}

/// Opens the data directory, the state machine and the journal. Blocks on disk I/O.
fn open_storage(
    settings: &CoordinatorSettings,
    cluster: ClusterId,
    platform: &Platform,
    supervisor: &Supervisor,
) -> Result<CoordinatorStorage> {
    let dir = CoordinatorDataDir::open(platform.disk.as_ref(), &settings.data_dir, cluster, settings.id)?;
    let replica_id = dir.load_or_create_replica_id(platform.disk.as_ref(), settings.id)?;
    let state_machine = MetadataStateMachine::open(platform.disk.clone(), dir.metadata_file())?;
    state_machine.read(|state| state.metadata().check_format_is_supported())?;
    let options = docent_journal::JournalOptions {
        segment_bytes_max: settings.journal.segment_bytes_max,
        cache_bytes_max: settings.journal.cache_bytes_max,
        ..docent_journal::JournalOptions::new(dir.journal_dir())
    };
    let journal = Journal::start(options, platform.disk.clone(), platform, supervisor)
        .map_err(|error| internal_error("open the journal", error))?;
    Ok(CoordinatorStorage { dir, journal, state_machine: Arc::new(state_machine), replica_id })
}

/// Builds an internal error whose message includes the whole chain of causes, because [`Error`] keeps no source.
fn internal_error(action: &str, error: impl std::error::Error) -> Error {
    let mut message = format!("cannot {action}: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        message.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    Error::new(ErrorKind::Internal, message)
}

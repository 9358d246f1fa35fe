//! One running coordinator: the composition of everything here.

use crate::coordinator_join::CoordinatorPeers;
use crate::data_dir::CoordinatorDataDir;
use crate::handler::CoordinatorHandler;
use crate::leader_view::LeaderView;
use crate::metadata_watch::MetadataWatchHandler;
use crate::proposer::CommandProposer;
use crate::reconciler::{ClusterReconciler, send_heartbeats};
use crate::secret::ClusterSecret;
use crate::settings::CoordinatorSettings;
use crate::state_machine::MetadataStateMachine;
use docent_journal::Journal;
use docent_proto::internal::ServiceId;
use docent_raft::{MultiRaft, RaftGroup, StateMachine};
use docent_rpc::{GrpcPeerClient, ProcessIdentity, RaftTransport, RpcServer, admission};
use docent_runtime::telemetry::MetricsExporter;
use docent_runtime::{
    BackgroundRuntime, BlockingExecutor, Clock, LimitedListener, OnExit, Platform, Supervisor, entropy,
};
use docent_types::metadata::ClusterMetadata;
use docent_types::{ClusterId, Error, ErrorKind, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The coordinators' raft group; shards have higher ones (`ShardId::group`).
pub const METADATA_GROUP: u64 = 0;
/// Beats a time-out, so that two lost ones do no harm.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// The time allowed for leadership transfer at shutdown.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// Opens the data directory, joins the other coordinators and serves `settings.listen`, `metrics` too. Returns before there is a leader; a failure
    /// later on is told to `supervisor`.
    ///
    /// # Errors
    /// Bad settings, secret or data directory, a port in use, storage that cannot be read: each names the setting or the path.
    pub async fn start(
        settings: CoordinatorSettings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<MetricsExporter>,
    ) -> Result<Coordinator> {
        settings.validate()?;
        // The port first: one in use must fail before anything is written.
        let listener = platform.net.listen(&settings.listen).await.map_err(|error| {
            let message = match error.kind() {
                std::io::ErrorKind::AddrInUse => {
                    format!("{} is in use; stop that process or change listen", settings.listen)
                }
                _ => format!("cannot listen on {}: {error}", settings.listen),
            };
            Error::invalid("listen", message)
        })?;
        let port = LimitedListener::new("internal", listener, admission::connection_limits(platform.max_descriptors));
        let secret = ClusterSecret::read(&settings.secret_file)?;
        let coordinator = Coordinator::open(settings, secret.cluster_id(), &platform, &supervisor).await?;
        coordinator.serve(port, secret, platform.clock, metrics)?;
        let attend =
            coordinator.coordinator_peers.clone().maintain_membership(coordinator.group.clone(), supervisor.clone());
        supervisor.spawn("coordinator admission", OnExit::FatalIfFailed, attend);
        Ok(coordinator)
    }

    /// Makes a stopped coordinator the only one, because the majority is lost for good: what only the lost ones had is gone. Gives the log
    /// index from which on it is alone. Once it runs, others that start on empty directories are taken in.
    ///
    /// # Errors
    /// `Conflict` where there is nothing to go on from, or enough of the others run.
    pub async fn recover(settings: CoordinatorSettings, platform: Platform, supervisor: Supervisor) -> Result<u64> {
        settings.validate()?;
        let cluster = ClusterSecret::read(&settings.secret_file)?.cluster_id();
        let (disk, host, council) =
            Coordinator::open_storage_and_raft(&settings, cluster, &platform, &supervisor).await?;
        let last =
            host.last_log_indexes().into_iter().find(|(group, _)| *group == METADATA_GROUP).map(|(_, last)| last);
        let last = last.ok_or_else(|| {
            let dir = settings.data_dir.display();
            Error::new(
                ErrorKind::Conflict,
                format!("{dir} has no catalog: recover from a coordinator that still has one"),
            )
        })?;
        council.check_majority_is_lost(disk.replica_id).await?;
        let me = council.raft_member(settings.node_id(), disk.replica_id);
        let me = me.ok_or_else(|| Error::invalid("id", "is not a position in coordinators"))?;
        let alone = host.force_sole_voter(METADATA_GROUP, &me, last).await;
        disk.journal.close();
        alone.map_err(|error| internal_error("make this coordinator the only one", error))
    }

    /// From disk to a host without groups.
    async fn open_storage_and_raft(
        settings: &CoordinatorSettings,
        cluster: ClusterId,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<(CoordinatorStorage, MultiRaft, CoordinatorPeers)> {
        let (owned, ground, tasks) = (settings.clone(), platform.clone(), supervisor.clone());
        let opened = platform.threads.run_blocking(move || open_storage(&owned, cluster, &ground, &tasks)).await;
        let disk = opened.map_err(|error| internal_error("open the data directory", error))??;
        let identity = Arc::new(ProcessIdentity::default());
        identity.set_cluster(cluster)?;
        identity.set_node(settings.node_id())?;
        settings.members().iter().for_each(|(node, addr)| identity.set_address(*node, addr));
        let peers = GrpcPeerClient::new(identity, platform.net.clone(), BackgroundRuntime::default());
        let transport = Arc::new(RaftTransport::new(peers.clone(), supervisor.clone()));
        let raft = settings.raft.clone();
        let host = MultiRaft::new(
            disk.journal.clone(),
            platform,
            disk.dir.snapshot_dir(),
            transport,
            supervisor.clone(),
            raft,
        );
        let host = host.map_err(|error| internal_error("start raft", error))?;
        Ok((disk, host, CoordinatorPeers { local_id: settings.node_id(), members: settings.members(), client: peers }))
    }

    /// From disk to an open raft group, nothing served yet.
    async fn open(
        settings: CoordinatorSettings,
        cluster: ClusterId,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<Coordinator> {
        let (mut disk, host, council) =
            Coordinator::open_storage_and_raft(&settings, cluster, platform, supervisor).await?;
        if let Some((_, last)) = host.last_log_indexes().into_iter().find(|(group, _)| *group == METADATA_GROUP)
            && let Some(why) = council.stale_data_dir_reason(disk.replica_id, last).await
        {
            tracing::error!(dir = %settings.data_dir.display(), "{why}; it begins anew, and the others fill it");
            disk.reset_replica(&host, platform, settings.id).await?;
        }
        let mut group = host.open_group(METADATA_GROUP, disk.replica_id, disk.state_machine.clone()).await;
        if let Err(docent_raft::GroupError::WrongReplica { ours, .. }) = group {
            // It ended while it began anew.
            host.delete_replica(METADATA_GROUP, ours)
                .await
                .map_err(|error| internal_error("remove an old log of the coordinators", error))?;
            group = host.open_group(METADATA_GROUP, disk.replica_id, disk.state_machine.clone()).await;
        }
        let group = group.map_err(|error| internal_error("open the coordinators' raft group", error))?;
        let (supervisor, threads) = (supervisor.clone(), platform.threads);
        let CoordinatorStorage { dir, journal, state_machine: machine, .. } = disk;
        Ok(Coordinator {
            settings,
            cluster,
            supervisor,
            threads,
            coordinator_peers: council,
            multi_raft: host,
            group,
            state_machine: machine,
            journal,
            _dir: dir,
        })
    }

    fn serve(
        &self,
        port: LimitedListener,
        secret: ClusterSecret,
        clock: Arc<dyn Clock>,
        metrics: Option<MetricsExporter>,
    ) -> Result<()> {
        let proposer = CommandProposer::new(self.group.clone());
        let insight = Arc::new(LeaderView::new(self.state_machine.clone(), clock.monotonic()));
        let drawn_key = entropy::bytes().map_err(|error| internal_error("draw a placement key", error))?;
        let policy = Arc::new(self.settings.planner_policy(self.cluster, drawn_key)?);
        let requests = Arc::new(CoordinatorHandler {
            policy: policy.clone(),
            proposer: proposer.clone(),
            leader_view: insight.clone(),
            secret,
            clock: clock.clone(),
        });
        let handlers: Vec<(ServiceId, Arc<dyn docent_rpc::RpcHandler>)> = vec![
            (ServiceId::Coordinator, requests),
            (ServiceId::MetadataWatch, Arc::new(MetadataWatchHandler::new(self.watch_metadata()))),
        ];
        for (service, handler) in &handlers {
            self.coordinator_peers.client.serve_locally(*service, handler.clone());
        }
        let identity = self.coordinator_peers.client.identity().clone();
        let render = metrics.map(|metrics| Arc::new(move || metrics.render()) as docent_rpc::MetricsRenderer);
        RpcServer::new(self.supervisor.clone(), identity, handlers, Some(self.multi_raft.clone())).serve(
            port,
            &BackgroundRuntime::default(),
            render,
        );

        let (me, beats) = (policy.local_id, policy.node_timeout / HEARTBEATS_PER_TIMEOUT);
        let interval = Duration::from_millis(self.settings.reconcile_interval_ms);
        let catalog = self.watch_metadata();
        let reconcile = ClusterReconciler {
            policy,
            proposer: proposer.clone(),
            leader_view: insight,
            metadata: catalog,
            clock,
            interval,
        };
        let supervisor = &self.supervisor;
        supervisor.spawn("coordinator plan", OnExit::Fatal, reconcile.run(supervisor.clone()));
        let beat = send_heartbeats(me, proposer, self.coordinator_peers.client.clone(), beats, supervisor.clone());
        supervisor.spawn("coordinator heartbeat", OnExit::Fatal, beat);
        Ok(())
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The catalog as applied here, and its changes.
    pub fn watch_metadata(&self) -> watch::Receiver<Arc<ClusterMetadata>> {
        self.state_machine.watch()
    }

    /// The coordinators' raft group.
    pub fn group(&self) -> &RaftGroup {
        &self.group
    }

    /// Hands leadership over, ends every task of the supervisor, and leaves a data directory that opens without replay. `false` if
    /// some task did not end within `within`; nothing is lost by that.
    pub async fn shutdown(self, within: Duration) -> bool {
        self.transfer_leadership().await;
        // The group first: its last writes need the journal's task, where that is one.
        let closed = tokio::time::timeout(within, self.multi_raft.shutdown()).await.is_ok();
        let is_orderly = self.supervisor.shutdown(within).await && closed;
        let (machine, journal, dir) = (self.state_machine, self.journal, self._dir);
        let closed = self.threads.run_blocking(move || {
            if let Err(error) = machine.flush() {
                tracing::warn!(%error, "the catalog's file could not be written; the next start replays the journal");
            }
            journal.close();
            drop(dir);
        });
        is_orderly && closed.await.is_ok()
    }

    /// An election less for the others to wait for. Best effort: without it they hold one.
    async fn transfer_leadership(&self) {
        let status = self.group.status();
        if !status.is_leader() {
            return;
        }
        let others = status.matched_indexes.iter().filter(|(replica, _)| status.voters.contains(replica));
        if let Some((to, _)) = others.max_by_key(|(_, matched)| **matched)
            && let Err(error) = self.group.transfer_leadership(*to, LEADERSHIP_TRANSFER_TIMEOUT).await
        {
            tracing::debug!(%error, "leadership was not handed over");
        }
    }
}

/// The opened contents of the data directory.
struct CoordinatorStorage {
    dir: CoordinatorDataDir,
    journal: Journal,
    state_machine: Arc<MetadataStateMachine>,
    /// The id of the replica whose log it is.
    replica_id: u64,
}

impl CoordinatorStorage {
    /// Forgets the catalog and its log. What takes their place is another replica, which the others fill.
    async fn reset_replica(&mut self, host: &MultiRaft, platform: &Platform, coordinator: u64) -> Result<()> {
        let last = self.replica_id;
        self.replica_id = self.dir.reset_replica_id(platform.disk.as_ref(), coordinator)?;
        let destroyed = host.delete_replica(METADATA_GROUP, last).await;
        destroyed.map_err(|error| internal_error("remove an old log of the coordinators", error))?;
        self.state_machine = Arc::new(MetadataStateMachine::open(platform.disk.clone(), self.dir.metadata_file())?);
        Ok(())
    }
}

/// Everything that blocks on the disk.
fn open_storage(
    settings: &CoordinatorSettings,
    cluster: ClusterId,
    platform: &Platform,
    supervisor: &Supervisor,
) -> Result<CoordinatorStorage> {
    let dir = CoordinatorDataDir::open(platform.disk.as_ref(), &settings.data_dir, cluster, settings.id)?;
    let replica = dir.load_or_create_replica_id(platform.disk.as_ref(), settings.id)?;
    let machine = MetadataStateMachine::open(platform.disk.clone(), dir.metadata_file())?;
    let options = docent_journal::JournalOptions {
        segment_bytes_max: settings.journal.segment_bytes_max,
        cache_bytes_max: settings.journal.cache_bytes_max,
        ..docent_journal::JournalOptions::new(dir.journal_dir())
    };
    let journal = Journal::start(options, platform.disk.clone(), platform, supervisor)
        .map_err(|error| internal_error("open the journal", error))?;
    Ok(CoordinatorStorage { dir, journal, state_machine: Arc::new(machine), replica_id: replica })
}

/// The whole chain of causes, because nobody asks this error for its source any more.
fn internal_error(action: &str, error: impl std::error::Error) -> Error {
    let mut message = format!("cannot {action}: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        message.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    Error::new(ErrorKind::Internal, message)
}

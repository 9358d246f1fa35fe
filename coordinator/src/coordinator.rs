//! One running coordinator: the composition of everything here.

use crate::admission::Council;
use crate::data_dir::DataDir;
use crate::handler::Handler;
use crate::insight::Insight;
use crate::machine::CatalogMachine;
use crate::proposer::Proposer;
use crate::reconcile::{Reconcile, beat};
use crate::secret::Secret;
use crate::settings::Settings;
use crate::watching::Watching;
use docent_journal::Journal;
use docent_proto::internal::Service;
use docent_raft::{Group, Host, Machine};
use docent_rpc::{Identity, Peers, RaftTransport, Server, guests};
use docent_runtime::telemetry::Metrics;
use docent_runtime::{Background, Clock, OnExit, Platform, Port, Supervisor, Threads, entropy};
use docent_types::catalog::Catalog;
use docent_types::{ClusterId, Error, Kind, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The coordinators' raft group; shards have higher ones (`ShardId::group`).
pub const GROUP: u64 = 0;
/// Beats a time-out, so that two lost ones do no harm.
const BEATS_PER_TIMEOUT: u32 = 4;
/// The time allowed for leadership transfer at shutdown.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(1);

/// A running coordinator.
pub struct Coordinator {
    settings: Settings,
    cluster: ClusterId,
    supervisor: Supervisor,
    threads: Threads,
    council: Council,
    host: Host,
    group: Group,
    machine: Arc<CatalogMachine>,
    journal: Journal,
    _dir: DataDir,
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
        settings: Settings,
        platform: Platform,
        supervisor: Supervisor,
        metrics: Option<Metrics>,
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
        let port = Port::new("internal", listener, guests::limits(platform.descriptors));
        let secret = Secret::read(&settings.secret_file)?;
        let coordinator = Coordinator::open(settings, secret.cluster(), &platform, &supervisor).await?;
        coordinator.serve(port, secret, platform.clock, metrics)?;
        let attend = coordinator.council.clone().attend(coordinator.group.clone(), supervisor.clone());
        supervisor.spawn("coordinator admission", OnExit::FatalIfFailed, attend);
        Ok(coordinator)
    }

    /// Makes a stopped coordinator the only one, because the majority is lost for good: what only the lost ones had is gone. Gives the log
    /// index from which on it is alone. Once it runs, others that start on empty directories are taken in.
    ///
    /// # Errors
    /// `Conflict` where there is nothing to go on from, or enough of the others run.
    pub async fn recover(settings: Settings, platform: Platform, supervisor: Supervisor) -> Result<u64> {
        settings.validate()?;
        let cluster = Secret::read(&settings.secret_file)?.cluster();
        let (disk, host, council) = Coordinator::prepare(&settings, cluster, &platform, &supervisor).await?;
        let last = host.logs().into_iter().find(|(group, _)| *group == GROUP).map(|(_, last)| last);
        let last = last.ok_or_else(|| {
            let dir = settings.data_dir.display();
            Error::new(Kind::Conflict, format!("{dir} has no catalog: recover from a coordinator that still has one"))
        })?;
        council.check_lost(disk.replica).await?;
        let me = council.member(settings.node(), disk.replica);
        let me = me.ok_or_else(|| Error::invalid("id", "is not a position in coordinators"))?;
        let alone = host.force_sole_voter(GROUP, &me, last).await;
        disk.journal.close();
        alone.map_err(|error| internal("make this coordinator the only one", error))
    }

    /// From disk to a host without groups.
    async fn prepare(
        settings: &Settings,
        cluster: ClusterId,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<(Storage, Host, Council)> {
        let (owned, ground, tasks) = (settings.clone(), platform.clone(), supervisor.clone());
        let opened = platform.threads.blocking(move || storage(&owned, cluster, &ground, &tasks)).await;
        let disk = opened.map_err(|error| internal("open the data directory", error))??;
        let identity = Arc::new(Identity::default());
        identity.set_cluster(cluster)?;
        identity.set_node(settings.node())?;
        settings.members().iter().for_each(|(node, addr)| identity.learn(*node, addr));
        let peers = Peers::new(identity, platform.net.clone(), Background::default());
        let transport = Arc::new(RaftTransport::new(peers.clone(), supervisor.clone()));
        let raft = settings.raft.clone();
        let host = Host::new(disk.journal.clone(), platform, disk.dir.snapshots(), transport, supervisor.clone(), raft);
        let host = host.map_err(|error| internal("start raft", error))?;
        Ok((disk, host, Council { me: settings.node(), members: settings.members(), peers }))
    }

    /// From disk to an open raft group, nothing served yet.
    async fn open(
        settings: Settings,
        cluster: ClusterId,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<Coordinator> {
        let (mut disk, host, council) = Coordinator::prepare(&settings, cluster, platform, supervisor).await?;
        if let Some((_, last)) = host.logs().into_iter().find(|(group, _)| *group == GROUP)
            && let Some(why) = council.outdated(disk.replica, last).await
        {
            tracing::error!(dir = %settings.data_dir.display(), "{why}; it begins anew, and the others fill it");
            disk.begin_anew(&host, platform, settings.id).await?;
        }
        let mut group = host.open(GROUP, disk.replica, disk.machine.clone()).await;
        if let Err(docent_raft::Error::WrongReplica { ours, .. }) = group {
            // It ended while it began anew.
            host.destroy(GROUP, ours)
                .await
                .map_err(|error| internal("remove an old log of the coordinators", error))?;
            group = host.open(GROUP, disk.replica, disk.machine.clone()).await;
        }
        let group = group.map_err(|error| internal("open the coordinators' raft group", error))?;
        let (supervisor, threads) = (supervisor.clone(), platform.threads);
        let Storage { dir, journal, machine, .. } = disk;
        Ok(Coordinator { settings, cluster, supervisor, threads, council, host, group, machine, journal, _dir: dir })
    }

    fn serve(&self, port: Port, secret: Secret, clock: Arc<dyn Clock>, metrics: Option<Metrics>) -> Result<()> {
        let proposer = Proposer::new(self.group.clone());
        let insight = Arc::new(Insight::new(self.machine.clone(), clock.monotonic()));
        let drawn_key = entropy::bytes().map_err(|error| internal("draw a placement key", error))?;
        let policy = Arc::new(self.settings.policy(self.cluster, drawn_key)?);
        let requests = Arc::new(Handler {
            policy: policy.clone(),
            proposer: proposer.clone(),
            insight: insight.clone(),
            secret,
            clock: clock.clone(),
        });
        let handlers: Vec<(Service, Arc<dyn docent_rpc::Handler>)> =
            vec![(Service::Coordinator, requests), (Service::Catalog, Arc::new(Watching::new(self.catalog())))];
        for (service, handler) in &handlers {
            self.council.peers.serve_locally(*service, handler.clone());
        }
        let identity = self.council.peers.identity().clone();
        let render = metrics.map(|metrics| Arc::new(move || metrics.render()) as docent_rpc::Render);
        Server::new(self.supervisor.clone(), identity, handlers, Some(self.host.clone())).serve(
            port,
            &Background::default(),
            render,
        );

        let (me, beats) = (policy.me, policy.node_timeout / BEATS_PER_TIMEOUT);
        let interval = Duration::from_millis(self.settings.reconcile_interval_ms);
        let catalog = self.catalog();
        let reconcile = Reconcile { policy, proposer: proposer.clone(), insight, catalog, clock, interval };
        let supervisor = &self.supervisor;
        supervisor.spawn("coordinator plan", OnExit::Fatal, reconcile.run(supervisor.clone()));
        let beat = beat(me, proposer, self.council.peers.clone(), beats, supervisor.clone());
        supervisor.spawn("coordinator heartbeat", OnExit::Fatal, beat);
        Ok(())
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The catalog as applied here, and its changes.
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.machine.watch()
    }

    /// The coordinators' raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Hands leadership over, ends every task of the supervisor, and leaves a data directory that opens without replay. `false` if
    /// some task did not end within `within`; nothing is lost by that.
    pub async fn shutdown(self, within: Duration) -> bool {
        self.hand_over().await;
        // The group first: its last writes need the journal's task, where that is one.
        let closed = tokio::time::timeout(within, self.host.shutdown()).await.is_ok();
        let is_orderly = self.supervisor.shutdown(within).await && closed;
        let (machine, journal, dir) = (self.machine, self.journal, self._dir);
        let closed = self.threads.blocking(move || {
            if let Err(error) = machine.flush() {
                tracing::warn!(%error, "the catalog's file could not be written; the next start replays the journal");
            }
            journal.close();
            drop(dir);
        });
        is_orderly && closed.await.is_ok()
    }

    /// An election less for the others to wait for. Best effort: without it they hold one.
    async fn hand_over(&self) {
        let status = self.group.status();
        if !status.is_leader() {
            return;
        }
        let others = status.matched.iter().filter(|(replica, _)| status.voters.contains(replica));
        if let Some((to, _)) = others.max_by_key(|(_, matched)| **matched)
            && let Err(error) = self.group.transfer_leader(*to, HAND_OVER_WITHIN).await
        {
            tracing::debug!(%error, "leadership was not handed over");
        }
    }
}

/// The opened contents of the data directory.
struct Storage {
    dir: DataDir,
    journal: Journal,
    machine: Arc<CatalogMachine>,
    /// The id of the replica whose log it is.
    replica: u64,
}

impl Storage {
    /// Forgets the catalog and its log. What takes their place is another replica, which the others fill.
    async fn begin_anew(&mut self, host: &Host, platform: &Platform, coordinator: u64) -> Result<()> {
        let last = self.replica;
        self.replica = self.dir.renew(platform.disk.as_ref(), coordinator)?;
        let destroyed = host.destroy(GROUP, last).await;
        destroyed.map_err(|error| internal("remove an old log of the coordinators", error))?;
        self.machine = Arc::new(CatalogMachine::open(platform.disk.clone(), self.dir.catalog_file())?);
        Ok(())
    }
}

/// Everything that blocks on the disk.
fn storage(settings: &Settings, cluster: ClusterId, platform: &Platform, supervisor: &Supervisor) -> Result<Storage> {
    let dir = DataDir::open(platform.disk.as_ref(), &settings.data_dir, cluster, settings.id)?;
    let replica = dir.replica(platform.disk.as_ref(), settings.id)?;
    let machine = CatalogMachine::open(platform.disk.clone(), dir.catalog_file())?;
    let options = docent_journal::Options {
        segment_bytes_max: settings.journal.segment_bytes_max,
        cache_bytes_max: settings.journal.cache_bytes_max,
        ..docent_journal::Options::new(dir.journal())
    };
    let journal = Journal::start(options, platform.disk.clone(), platform, supervisor)
        .map_err(|error| internal("open the journal", error))?;
    Ok(Storage { dir, journal, machine: Arc::new(machine), replica })
}

/// The whole chain of causes, because nobody asks this error for its source any more.
fn internal(action: &str, error: impl std::error::Error) -> Error {
    let mut message = format!("cannot {action}: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        message.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    Error::new(Kind::Internal, message)
}

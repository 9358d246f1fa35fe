//! The loops of a coordinator: the leader plans and proposes, the others tell the leader that they live.

use crate::leader_view::LeaderView;
use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorCommand;
use crate::planner::{self, PlanTime, PlannerPolicy};
use crate::proposer::CommandProposer;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{CoordinatorRequest, Heartbeat};
use docent_rpc::PeerClient;
use docent_runtime::{Clock, Deadline, Supervisor};
use docent_types::metadata::ClusterMetadata;
use docent_types::quality::QualityVerdict;
use docent_types::{NodeId, Result, codec};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

/// A plan's command is proposed again by the next plan; this only bounds one try.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The state shared by the reconciliation loops.
pub(crate) struct ClusterReconciler {
    pub(crate) policy: Arc<PlannerPolicy>,
    pub(crate) proposer: CommandProposer,
    pub(crate) leader_view: Arc<LeaderView>,
    /// The catalog as applied here.
    pub(crate) metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) interval: Duration,
}

impl ClusterReconciler {
    /// Plans at every tick, change of the catalog and change of leadership, while this coordinator leads.
    pub(crate) async fn run(self, supervisor: Supervisor) -> Result<()> {
        let mut status = self.proposer.group().watch_status();
        let mut catalog = self.metadata.clone();
        let mut tick = tokio::time::interval(self.interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut led_term = None;
        loop {
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                _ = tick.tick() => {}
                changed = status.changed() => if changed.is_err() { return self.wait_for_shutdown(&supervisor).await },
                changed = catalog.changed() => if changed.is_err() { return self.wait_for_shutdown(&supervisor).await },
            }
            let term = {
                let status = status.borrow_and_update();
                status.is_leader().then_some(status.term)
            };
            catalog.mark_unchanged();
            if term != led_term && term.is_some() {
                tracing::info!(coordinator = %self.policy.local_id, term, "this coordinator leads");
                let now = self.clock.monotonic();
                self.leader_view.with_liveness(|health| *health = LivenessTracker::new(now));
            }
            led_term = term;
            if term.is_some() {
                tokio::select! {
                    () = supervisor.cancelled() => return Ok(()),
                    () = self.reconcile_once() => {}
                    () = self.watch_for_pauses() => {}
                }
            }
            update_gauges(&catalog.borrow(), term.is_some());
        }
    }

    /// One plan. Its commands stand on each other, so that the first that fails ends it; the next plan starts from what came of it.
    async fn reconcile_once(&self) {
        let now = self.clock.monotonic();
        self.compensate_for_pause(now);
        let due = self.leader_view.with_state_and_liveness(|state, health| {
            health.observe_metadata(state.metadata(), now);
            planner::next_commands(
                &self.policy,
                state,
                health,
                PlanTime { monotonic: now, wall_ms: self.clock.now_ms() },
            )
        });
        for command in due {
            self.leader_view.with_state(|state| log_command(&command, state.metadata()));
            if let Err(error) = self.proposer.propose(&command, PROPOSE_TIMEOUT).await {
                tracing::debug!(%error, ?command, "a planned change did not happen");
                return;
            }
        }
    }

    fn compensate_for_pause(&self, now: Duration) {
        if let Some(pause) =
            self.leader_view.with_state_and_liveness(|_, health| health.compensate_for_pause(now, self.interval))
        {
            tracing::info!(?pause, "this coordinator was paused; that time does not count towards any timeout");
        }
    }

    /// Never ends. Heartbeats are heard while a slow proposal is awaited, so that wait must not look like a pause.
    async fn watch_for_pauses(&self) {
        loop {
            tokio::time::sleep(self.interval).await; // the interval
            self.compensate_for_pause(self.clock.monotonic());
        }
    }

    /// The group was closed: that is the end of the process, and not for this task to tell.
    async fn wait_for_shutdown(&self, supervisor: &Supervisor) -> Result<()> {
        supervisor.cancelled().await;
        Ok(())
    }
}

/// Tells the leader at every `interval` that this coordinator lives.
pub(crate) async fn send_heartbeats<C: PeerClient>(
    me: NodeId,
    proposer: CommandProposer,
    peers: C,
    interval: Duration,
    supervisor: Supervisor,
) -> Result<()> {
    let mut tick = tokio::time::interval(interval);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let beat = codec::encode(&CoordinatorRequest::Heartbeat(Heartbeat { node: me, ..Heartbeat::default() }));
    loop {
        tokio::select! {
            () = supervisor.cancelled() => return Ok(()),
            _ = tick.tick() => {}
        }
        let status = proposer.group().status();
        let Some(leader) = status.leader.filter(|leader| leader.node != me.0) else { continue };
        let within = Deadline::after(interval);
        tokio::select! {
            () = supervisor.cancelled() => return Ok(()),
            beaten = peers.call(NodeId(leader.node), ServiceId::Coordinator, beat.clone(), within) => if let Err(error) = beaten {
                tracing::debug!(%error, leader = leader.node, "the leader did not take a heartbeat");
            },
        }
    }
}

/// Changes that a person may want to find in the log later.
fn log_command(command: &CoordinatorCommand, catalog: &ClusterMetadata) {
    match command {
        CoordinatorCommand::Bootstrap(cluster) => tracing::info!(cluster = %cluster.id, "the cluster is born"),
        CoordinatorCommand::SetAlive(changes) => changes.iter().for_each(|(member, is_alive)| {
            tracing::info!(%member, is_alive, "a member's liveness changed");
        }),
        CoordinatorCommand::PlaceShards => tracing::info!("the shards are placed"),
        CoordinatorCommand::AssignJob { job, epoch, driver } => tracing::info!(job, epoch, %driver, "a job starts"),
        CoordinatorCommand::QueueScheduledJob { name, run, .. } => {
            tracing::info!(schedule = name, run, "a scheduled job is due")
        }
        CoordinatorCommand::StartTrial { name, trial, .. } => tracing::info!(study = name, trial, "a trial begins"),
        CoordinatorCommand::FailJobAttempt { attempt, error, .. } => {
            tracing::info!(job = attempt.job, error, "a job's attempt failed")
        }
        CoordinatorCommand::Stage(version) => tracing::info!(version, "a version is staged"),
        CoordinatorCommand::AutoActivate(version) => {
            let found = catalog
                .models
                .get(version)
                .and_then(|model| catalog.compare_with_live(model))
                .map(QualityVerdict::into_text);
            tracing::info!(version, found, "a version goes live");
        }
        CoordinatorCommand::BeginMove { shard, old, to, cause } => {
            tracing::info!(%shard, old = old.map(|old| old.0), %to, cause = cause.name(), "a replica moves");
        }
        CoordinatorCommand::CancelMove(shard) => tracing::info!(%shard, "a replica's move is given up"),
        CoordinatorCommand::ObserveMembership { shard, index, replicas } => {
            let nodes: Vec<u64> = replicas.iter().map(|replica| replica.node.0).collect();
            tracing::info!(%shard, index, ?nodes, "a shard's replicas changed");
        }
        CoordinatorCommand::RemoveNode(node) => tracing::info!(%node, "a removed node is forgotten"),
        CoordinatorCommand::FailModel { version, error } => tracing::warn!(version, error, "a version failed"),
        _ => {}
    }
}

fn update_gauges(catalog: &ClusterMetadata, is_leader: bool) {
    let alive = |members: &std::collections::BTreeMap<NodeId, docent_types::metadata::ClusterMember>| {
        members.values().filter(|member| member.is_alive).count() as f64
    };
    metrics::gauge!("docent_coordinator_is_leader").set(f64::from(u8::from(is_leader)));
    metrics::gauge!("docent_cluster_nodes").set(catalog.nodes.len() as f64);
    metrics::gauge!("docent_cluster_nodes_alive").set(alive(&catalog.nodes));
    metrics::gauge!("docent_cluster_coordinators_alive").set(alive(&catalog.coordinators));
    metrics::gauge!("docent_cluster_models").set(catalog.models.len() as f64);
    metrics::gauge!("docent_cluster_live_version").set(catalog.live.map_or(0, |live| live.version) as f64);
}

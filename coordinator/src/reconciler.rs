//! A coordinator's background loops: the leader plans and proposes commands, and followers send it heartbeats.

use crate::certificates::CertificateIssuer;
use crate::cluster_clock::ClusterClock;
use crate::leader_view::LeaderView;
use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorCommand;
use crate::planner::{self, PlanTime};
use crate::planner_policy::PlannerPolicy;
use crate::proposer::CommandProposer;
use crate::secret_rotation::SecretRotation;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{CoordinatorRequest, Heartbeat};
use docent_raft::GroupStatus;
use docent_rpc::{GrpcPeerClient, PeerClient};
use docent_runtime::{Clock, Deadline, Supervisor};
use docent_types::metadata::ClusterMetadata;
use docent_types::quality::QualityVerdict;
use docent_types::upgrade::{BuildInfo, Feature};
use docent_types::{CollectionId, ErrorKind, NodeId, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

/// The time limit for one proposal. A command that fails is planned again in the next round.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A round ends after this many changes, so that its plan is never old and a node that goes down is noticed in time.
const MAX_CHANGES_PER_ROUND: usize = 32;

/// The leader's loop that proposes whatever [`planner`] finds due.
pub(crate) struct ClusterReconciler {
    pub(crate) policy: Arc<PlannerPolicy>,
    pub(crate) proposer: CommandProposer,
    pub(crate) leader_view: Arc<LeaderView>,
    /// The cluster metadata as this coordinator has applied it.
    pub(crate) metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cluster_clock: Arc<ClusterClock>,
    pub(crate) interval: Duration,
    pub(crate) issuer: Arc<CertificateIssuer>,
    pub(crate) rotation: SecretRotation,
    /// The binary that this coordinator runs.
    pub(crate) build: BuildInfo,
    /// The machine on which this coordinator runs.
    pub(crate) machine: Option<String>,
}

impl ClusterReconciler {
    /// While this coordinator is the leader, plans at every tick and at every change of the metadata or the term.
    pub(crate) async fn run(self, supervisor: Supervisor) -> Result<()> {
        let mut status = self.proposer.group().watch_status();
        let mut metadata = self.metadata.clone();
        let mut tick = tokio::time::interval(self.interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut led_term = None;
        loop {
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                _ = tick.tick() => {}
                changed = status.changed() => {
                    if changed.is_err() {
                        return self.wait_for_shutdown(&supervisor).await;
                    }
                    // The status also changes with each Raft heartbeat, which is too often to plan many collections.
                    if term_as_leader(&status.borrow()) == led_term {
                        continue;
                    }
                }
                changed = metadata.changed() => if changed.is_err() { return self.wait_for_shutdown(&supervisor).await },
            }
            let term = term_as_leader(&status.borrow_and_update());
            metadata.mark_unchanged();
            if term != led_term && term.is_some() {
                tracing::info!(coordinator = %self.policy.local_id, term, "this coordinator became the leader");
                let now = self.clock.monotonic();
                self.leader_view.with_liveness(|liveness| *liveness = LivenessTracker::new(now));
                self.cluster_clock.tracker().discard_readings();
            }
            led_term = term;
            if term.is_some() {
                tokio::select! {
                    () = supervisor.cancelled() => return Ok(()),
                    () = self.reconcile_once() => {}
                    () = self.watch_for_pauses() => {}
                }
            }
        }
    }

    /// Plans and proposes one round of commands. It goes on after a command that is rejected, because
    /// one collection's command may be rejected in every round. Any other failure ends it.
    async fn reconcile_once(&self) {
        let now = self.clock.monotonic();
        self.compensate_for_pause(now);
        let cluster_time = self.cluster_clock.tracker().time();
        let due = self.leader_view.with_state_and_liveness(|state, liveness| {
            liveness.observe_metadata(state.metadata(), now);
            // A new cluster gets its format before it is bootstrapped, and so before any node can join.
            let mut due = crate::upgrades::leader_commands(state.metadata(), self.policy.local_id, &self.build);
            let machine = self.machine.as_deref();
            due.extend(crate::machines::machine_change(state.metadata(), self.policy.local_id, machine));
            let time = PlanTime { monotonic: now, wall_ms: self.clock.now_ms() };
            due.extend(planner::next_commands(&self.policy, state, liveness, time));
            due.extend(self.rotation.next_command(state.metadata(), liveness));
            due.extend(crate::arrivals::observe_events(state.metadata(), liveness, time.wall_ms));
            if let Some(cluster_time) = cluster_time {
                due.extend(planner::due_deletions(state.metadata(), cluster_time));
            }
            due
        });
        let mut change_count = 0;
        // The bootstrap key comes first, so that it works on every node from the node's first request on.
        for command in self.plan_bootstrap_key().into_iter().chain(due) {
            self.leader_view.with_state(|state| log_command(&command, state.metadata(), CollectionId::DEFAULT));
            match self.proposer.propose(&command, PROPOSE_TIMEOUT).await {
                Ok(_) => change_count += 1,
                Err(error) => {
                    tracing::debug!(%error, ?command, "a planned command failed");
                    if !matches!(error.kind, ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Conflict) {
                        return;
                    }
                }
            }
            if change_count == MAX_CHANGES_PER_ROUND {
                return;
            }
        }
    }

    fn plan_bootstrap_key(&self) -> Option<CoordinatorCommand> {
        let hash = self.leader_view.with_state(|state| self.issuer.bootstrap_key_hash(&state.metadata().admission))?;
        if self.leader_view.with_state(|state| state.has_bootstrap_key(&hash)) {
            return None;
        }
        Some(CoordinatorCommand::SetBootstrapKey { hash, now_ms: self.clock.now_ms() })
    }

    fn compensate_for_pause(&self, now: Duration) {
        if let Some(pause) =
            self.leader_view.with_state_and_liveness(|_, liveness| liveness.compensate_for_pause(now, self.interval))
        {
            tracing::info!(?pause, "this coordinator was paused; that time does not count towards any timeout");
        }
    }

    /// Keeps the pause detector running, and never returns. Heartbeats still arrive during a slow proposal, so that
    /// wait must not be mistaken for a pause.
    async fn watch_for_pauses(&self) {
        loop {
            tokio::time::sleep(self.interval).await;
            self.compensate_for_pause(self.clock.monotonic());
        }
    }

    /// Waits for cancellation after the group has closed. The process is already stopping, so this task reports no
    /// error.
    async fn wait_for_shutdown(&self, supervisor: &Supervisor) -> Result<()> {
        supervisor.cancelled().await;
        Ok(())
    }
}

fn term_as_leader(status: &GroupStatus) -> Option<u64> {
    status.is_leader().then_some(status.term)
}

/// Sends a heartbeat to the leader every `interval` until shutdown.
pub(crate) async fn send_heartbeats(
    local_id: NodeId,
    build: BuildInfo,
    machine: Option<String>,
    proposer: CommandProposer,
    peers: GrpcPeerClient,
    metadata: watch::Receiver<Arc<ClusterMetadata>>,
    clock: Arc<dyn Clock>,
    interval: Duration,
    supervisor: Supervisor,
) -> Result<()> {
    let mut tick = tokio::time::interval(interval);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = supervisor.cancelled() => return Ok(()),
            _ = tick.tick() => {}
        }
        let status = proposer.group().status();
        let Some(leader) = status.leader.filter(|leader| leader.node != local_id.0) else { continue };
        let certificate = peers.identity().tls().certificate_status();
        let machine = machine.clone().filter(|_| metadata.borrow().supports(Feature::MachineNames));
        let heartbeat = Heartbeat {
            node: local_id,
            now_ms: Some(clock.now_ms()),
            build: Some(build.clone()),
            machine,
            certificate,
            ..Heartbeat::default()
        };
        let body = CoordinatorRequest::Heartbeat(heartbeat).encode();
        let deadline = Deadline::after(interval);
        let result = tokio::select! {
            () = supervisor.cancelled() => return Ok(()),
            result = peers.call(NodeId(leader.node), ServiceId::Coordinator, body, deadline) => result,
        };
        if let Err(error) = result {
            tracing::debug!(%error, leader = leader.node, "heartbeat to the leader failed");
        }
    }
}

/// Logs the commands that an operator may want to find later.
fn log_command(command: &CoordinatorCommand, metadata: &ClusterMetadata, collection: CollectionId) {
    let Some(collection) = metadata.collections.get(collection) else { return };
    let _span =
        (!collection.id.is_default()).then(|| tracing::info_span!("plan", collection = %collection.name).entered());
    match command {
        CoordinatorCommand::InCollection { collection, command } => log_command(command, metadata, *collection),
        CoordinatorCommand::DeleteCollection { id, .. } => {
            let name = metadata.collections.get(*id).map(|deleted| deleted.name.as_str());
            tracing::info!(collection = name, "deleting a dropped collection");
        }
        CoordinatorCommand::Bootstrap(cluster) => tracing::info!(cluster = %cluster.id, "bootstrapping the cluster"),
        CoordinatorCommand::SetAlive(changes) => {
            for (member, is_alive) in changes {
                tracing::info!(%member, is_alive, "a member's liveness changed");
            }
        }
        CoordinatorCommand::IntroduceAuthority(authority) => {
            tracing::info!(%authority, "all coordinators have the new secret; the nodes now renew their certificates")
        }
        CoordinatorCommand::RetireAuthority(authority) => {
            tracing::info!(%authority, "all members have new certificates; retiring the previous secret")
        }
        CoordinatorCommand::RaiseFormat(format) => {
            tracing::info!(format, "raising the cluster's format, which is too old for the nodes to serve")
        }
        CoordinatorCommand::PlaceShards => tracing::info!("placing the shards"),
        CoordinatorCommand::AssignJob { job, epoch, driver } => {
            tracing::info!(job, attempt = epoch, %driver, "starting a training job")
        }
        CoordinatorCommand::QueueScheduledJob { name, run, .. } => {
            tracing::info!(schedule = name, run, "a scheduled job is due")
        }
        CoordinatorCommand::QueueModelUpdate { .. } => {
            tracing::info!("queueing the daily job of a collection without a schedule")
        }
        CoordinatorCommand::QueueFullRun { .. } => {
            tracing::info!("queueing a full training run, because the last one is older than full_run_hours")
        }
        CoordinatorCommand::StartTrial { name, trial, .. } => {
            tracing::info!(study = name, trial, "starting a trial of a study")
        }
        CoordinatorCommand::FailJobAttempt { attempt, error, .. } => {
            tracing::info!(job = attempt.job, error, "a job's attempt failed")
        }
        CoordinatorCommand::Stage(version) => tracing::info!(version, "a model version is staged"),
        CoordinatorCommand::AutoActivate(version) => {
            let comparison = collection
                .models
                .get(version)
                .and_then(|model| collection.compare_with_live(model))
                .map(QualityVerdict::into_text);
            tracing::info!(version, comparison, "activating a model version");
        }
        CoordinatorCommand::BeginMove { shard, old, to, cause } => {
            let old_replica = old.map(|replica| replica.0);
            tracing::info!(%shard, old_replica, to_node = %to, cause = cause.name(), "starting a replica move");
        }
        CoordinatorCommand::SetServingPlan { collection, plan } => {
            let collection = metadata.collections.get(*collection).map(|state| state.name.as_str());
            let replicas = plan.replicas.len();
            tracing::info!(collection, groups = plan.groups.len(), replicas, "changing the serving groups");
        }
        CoordinatorCommand::CancelMove(shard) => tracing::info!(%shard, "cancelling a replica move"),
        CoordinatorCommand::ObserveMembership { shard, index, replicas } => {
            let nodes: Vec<u64> = replicas.iter().map(|replica| replica.node.0).collect();
            tracing::info!(%shard, index, ?nodes, "a shard's replicas changed");
        }
        CoordinatorCommand::QueueSplits(_) => tracing::info!("splitting the user shards, which are too large or few"),
        CoordinatorCommand::StartSplit(shard) => tracing::info!(%shard, "starting a shard split"),
        CoordinatorCommand::StartPurge { .. } => tracing::info!("starting a scheduled purge"),
        CoordinatorCommand::RemoveNode(node) => tracing::info!(%node, "removing a node from the cluster"),
        CoordinatorCommand::FailModel { version, error } => tracing::warn!(version, error, "a model version failed"),
        _ => {}
    }
}

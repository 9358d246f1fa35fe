//! Reconciles a shard's Raft membership with the cluster metadata, one step at a time, while this node's replica is the
//! leader.
//!
//! [`next_step`] is a pure function of the group's status and the metadata. Any later leader can repeat a step, so a
//! change of leader loses nothing. A leader with stale metadata does no harm either: it changes the voters only if they
//! equal the set in its metadata, and an old set never recurs because replica ids are never reused.

use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_gateway::Gateway;
use docent_meta::LocalMetaStore;
use docent_placement::leaders;
use docent_placement::moves::ShardAssignment;
use docent_raft::{GroupError, GroupStatus, RaftMember};
use docent_runtime::Supervisor;
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::{NodeState, ReplicaMove};
use docent_types::{NodeId, Result, ShardId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A replica counts as caught up when it is at most this many entries behind. It receives the rest as a voter.
const MAX_CAUGHT_UP_LAG: u64 = 64;
/// Timeout for one change of the membership.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one leadership transfer. It is short, because no repair can start while this waits for a dead successor.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a step that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a replica stays the leader before it transfers leadership merely to balance load. This stops leadership
/// from flapping after a restart.
const MIN_LEADER_TENURE: Duration = Duration::from_secs(10);

/// The leader's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileStep {
    /// There is nothing to do, or a precondition is not met yet.
    Wait,
    /// Leave joint consensus by proposing its target voters again.
    FinishJointConsensus(BTreeSet<u64>),
    /// Add a replica as a learner, so that it can catch up.
    AddLearner(ReplicaPlacement),
    /// Remove a learner that is neither a serving replica nor part of an active move.
    RemoveLearner(u64),
    /// Change the voters through joint consensus.
    ChangeVoters(BTreeSet<u64>),
    /// Transfer leadership, because this replica is being removed or its node is draining.
    TransferLeadership(u64),
    /// Transfer leadership to balance load. This waits for [`MIN_LEADER_TENURE`].
    BalanceLeadership(u64),
}

/// Returns the leader's next step towards the placement `shard`.
///
/// - `is_new_replica_ready`: whether the target of the active move has staged the live model.
/// - `preferred_leader`: the node that should lead the shard.
/// - `is_leaving`: whether this node is being drained or removed.
/// - `is_alive`: whether a node is alive. Leadership goes only to such nodes, because a transfer to any other would
///   time out.
pub fn next_step(
    status: &GroupStatus,
    shard: &ShardPlacement,
    is_new_replica_ready: bool,
    preferred_leader: Option<NodeId>,
    is_leaving: bool,
    is_alive: impl Fn(NodeId) -> bool,
) -> ReconcileStep {
    if !status.is_leader() || status.membership_index > status.commit_index {
        return ReconcileStep::Wait;
    }
    let voters: BTreeSet<u64> = status.voters.iter().copied().collect();
    if status.is_joint {
        return ReconcileStep::FinishJointConsensus(voters);
    }

    let active_move = shard.active_move.filter(|replica_move| !replica_move.is_cancelled);
    let mut learners: BTreeSet<u64> = shard.serving_replicas.iter().map(|replica| replica.id.0).collect();
    learners.extend(active_move.map(|replica_move| replica_move.new.id.0));
    let stray_learner =
        status.members.iter().find(|member| !member.is_voter && !learners.contains(&member.member.replica));
    if let Some(learner) = stray_learner {
        return ReconcileStep::RemoveLearner(learner.member.replica);
    }

    let placed_replicas: BTreeSet<u64> = shard.replicas.iter().map(|replica| replica.id.0).collect();
    // After a recovery, the voters differ until the metadata has dropped the serving replicas of the old log.
    if voters == placed_replicas
        && let Some(replica) = shard.serving_replicas.iter().find(|replica| !is_member(status, replica.id.0))
    {
        return ReconcileStep::AddLearner(*replica);
    }
    if let Some(replica_move) = active_move
        && voters == placed_replicas
    {
        return next_move_step(status, shard, replica_move, is_new_replica_ready, is_alive);
    }

    let Some(preferred_leader) = preferred_leader.filter(|node| is_alive(*node)) else { return ReconcileStep::Wait };
    if status.leader.as_ref().is_some_and(|leader| leader.node == preferred_leader.0) {
        return ReconcileStep::Wait;
    }
    match choose_successor(status, |node| node == preferred_leader) {
        Some(successor) if is_leaving => ReconcileStep::TransferLeadership(successor),
        Some(successor) => ReconcileStep::BalanceLeadership(successor),
        None => ReconcileStep::Wait,
    }
}

/// Returns the next step of a move: add the new replica as a learner, let it catch up, then swap it in for the old one.
fn next_move_step(
    status: &GroupStatus,
    shard: &ShardPlacement,
    replica_move: ReplicaMove,
    is_new_replica_ready: bool,
    is_alive: impl Fn(NodeId) -> bool,
) -> ReconcileStep {
    let new_replica_id = replica_move.new.id.0;
    if !is_member(status, new_replica_id) {
        return ReconcileStep::AddLearner(replica_move.new);
    }
    // A replica that does not know that it is a learner is deleted as soon as its node sees the move cancelled.
    let matched_index = status.matched_indexes.get(&new_replica_id).copied().flatten();
    let has_own_addition = status.voters.contains(&new_replica_id) || matched_index >= status.membership_index;
    if !has_own_addition || !is_caught_up(status, new_replica_id) || !is_new_replica_ready {
        return ReconcileStep::Wait;
    }

    let removes_leader = replica_move.old.is_some_and(|old| old.0 == status.replica);
    if !removes_leader {
        return ReconcileStep::ChangeVoters(shard.target_replicas().iter().map(|replica| replica.id.0).collect());
    }
    // A sole voter has no successor yet, so the new replica must become a voter first.
    if status.voters.len() == 1 {
        return ReconcileStep::ChangeVoters(status.voters.iter().copied().chain([new_replica_id]).collect());
    }
    choose_successor(status, is_alive).map_or(ReconcileStep::Wait, ReconcileStep::TransferLeadership)
}

/// Returns the id of the other voter with the longest log, among those that are caught up and on a node that
/// `may_lead`.
fn choose_successor(status: &GroupStatus, may_lead: impl Fn(NodeId) -> bool) -> Option<u64> {
    status
        .members
        .iter()
        .filter(|member| member.is_voter && may_lead(NodeId(member.member.node)))
        .map(|member| member.member.replica)
        .filter(|&replica| replica != status.replica && is_caught_up(status, replica))
        .max_by_key(|replica| status.matched_indexes.get(replica).copied().flatten())
}

fn is_member(status: &GroupStatus, replica: u64) -> bool {
    status.members.iter().any(|member| member.member.replica == replica)
}

fn is_caught_up(status: &GroupStatus, replica: u64) -> bool {
    if replica == status.replica {
        return true;
    }
    let matched = status.matched_indexes.get(&replica).copied().flatten();
    matched.is_some_and(|matched| status.last_index.unwrap_or(0).saturating_sub(matched) <= MAX_CAUGHT_UP_LAG)
}

/// Caches the preferred leader of each shard, so that the reconcilers of a node compute it once per metadata update.
#[derive(Default)]
pub(crate) struct PreferredLeaders {
    cached: Mutex<CachedLeaders>,
}

#[derive(Default)]
struct CachedLeaders {
    metadata_index: u64,
    candidates: LeaderCandidates,
    leaders: Arc<BTreeMap<ShardId, NodeId>>,
}

/// All that the choice of leaders depends on. Few changes of the metadata affect it.
#[derive(Default, PartialEq)]
struct LeaderCandidates {
    assignments: Vec<ShardAssignment>,
    eligible_nodes: BTreeSet<NodeId>,
}

impl PreferredLeaders {
    fn for_metadata(&self, cluster_metadata: &ClusterMetadata) -> Arc<BTreeMap<ShardId, NodeId>> {
        let mut cached = self.cached.lock();
        if cached.metadata_index != cluster_metadata.index {
            let candidates = leader_candidates(cluster_metadata);
            if cached.candidates != candidates {
                cached.leaders =
                    Arc::new(leaders::preferred_leaders(&candidates.assignments, &candidates.eligible_nodes));
                cached.candidates = candidates;
            }
            cached.metadata_index = cluster_metadata.index;
        }
        cached.leaders.clone()
    }
}

/// Leadership goes to the alive, active nodes. A replica is a candidate only if it can serve the live model.
fn leader_candidates(cluster_metadata: &ClusterMetadata) -> LeaderCandidates {
    let eligible_nodes: BTreeSet<NodeId> = cluster_metadata
        .nodes
        .values()
        .filter(|node| node.is_alive && node.state == NodeState::Active)
        .map(|node| node.id)
        .collect();
    let mut assignments = Vec::new();
    for shard in cluster_metadata.shards() {
        let nodes = shard
            .replicas
            .iter()
            .map(|replica| replica.node)
            .filter(|node| has_staged_live_model(cluster_metadata, shard.id, *node));
        assignments.push(ShardAssignment { shard: shard.id, nodes: nodes.collect() });
    }
    LeaderCandidates { assignments, eligible_nodes }
}

/// Returns true if the node's replica of the shard has staged every version that is being served.
fn has_staged_live_model(cluster_metadata: &ClusterMetadata, shard: ShardId, node: NodeId) -> bool {
    let Some(collection) = cluster_metadata.collections.get(shard.collection) else { return false };
    collection
        .serving_versions()
        .filter_map(|version| collection.models.get(&version))
        .all(|model| model.staged.contains(&(shard, node)))
}

/// The task that runs [`next_step`] for one local replica.
pub(crate) struct MembershipReconciler {
    pub(crate) local_replica: Arc<LocalReplica>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) preferred_leaders: Arc<PreferredLeaders>,
    pub(crate) gateway: Gateway,
    pub(crate) meta_store: LocalMetaStore,
    pub(crate) node: NodeId,
}

impl MembershipReconciler {
    /// Reacts to changes of the group and of the cluster metadata until the group is closed.
    pub(crate) async fn run(mut self, supervisor: Supervisor) -> Result<()> {
        let mut status_watch = self.local_replica.group.watch_status();
        let mut role_changes = self.local_replica.group.watch_role_changes();
        let mut last_reported = None;
        let mut leader_since = None;
        let mut has_recorded_log = false;
        let mut member_nodes: BTreeSet<NodeId> = BTreeSet::new();
        loop {
            let status = status_watch.borrow_and_update().clone();
            if status.is_closed {
                return Ok(());
            }
            if let Some(leader) = &status.leader {
                self.gateway.record_leader(self.local_replica.shard_id, NodeId(leader.node));
            }
            if !has_recorded_log && status.last_index.is_some() {
                // From now on, finding this replica with an empty log at startup means that the log was lost.
                let key = replica_key(self.local_replica.shard_id);
                has_recorded_log = self.meta_store.put(&key, &self.local_replica.replica_id).is_ok();
            }

            // The coordinator should learn immediately of a new leader or a newly committed membership.
            let committed_membership =
                status.membership_index.filter(|_| status.membership_index <= status.commit_index);
            let report = Some((status.is_leader(), committed_membership));
            if last_reported != report {
                last_reported = report;
                self.replicas.trigger_heartbeat();
                let current_nodes = status.members.iter().map(|member| NodeId(member.member.node)).collect();
                self.local_replica.removed_nodes.record_membership_change(&member_nodes, &current_nodes);
                member_nodes = current_nodes;
            }

            leader_since = if status.is_leader() { Some(leader_since.unwrap_or_else(Instant::now)) } else { None };
            // The future is boxed so that the task of an idle replica stays small.
            let pause = Box::pin(self.execute_next_step(&status, leader_since)).await;
            // The status changes several times with every write.
            let should_follow_log = !has_recorded_log || self.may_wait_for_catch_up(&status);
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                changed = role_changes.changed() => if changed.is_err() { return Ok(()) },
                changed = status_watch.changed(), if should_follow_log => if changed.is_err() { return Ok(()) },
                changed = self.cluster_metadata.changed(), if status.is_leader() => if changed.is_err() {
                    return Ok(());
                },
                () = sleep_or_wait_forever(pause) => {}
            }
        }
    }

    /// Returns true if the next step may depend on how far another replica has caught up.
    fn may_wait_for_catch_up(&self, status: &GroupStatus) -> bool {
        if !status.is_leader() {
            return false;
        }
        let cluster_metadata = self.cluster_metadata.borrow().clone();
        let Some(shard) = cluster_metadata.shard(self.local_replica.shard_id) else { return false };
        let preferred_leader = self.preferred_leaders.for_metadata(&cluster_metadata).get(&shard.id).copied();
        shard.active_move.is_some() || preferred_leader.is_some_and(|node| node != self.node)
    }

    /// Executes the next step. Returns the time after which to run again even if nothing changes, or `None` to wait for
    /// a change.
    async fn execute_next_step(&mut self, status: &GroupStatus, leader_since: Option<Instant>) -> Option<Duration> {
        let tenure = leader_since?.elapsed();
        let cluster_metadata = self.cluster_metadata.borrow_and_update().clone();
        let shard = cluster_metadata.hosted_shard(self.local_replica.shard_id)?;
        let is_new_replica_ready = shard
            .active_move
            .is_none_or(|replica_move| has_staged_live_model(&cluster_metadata, shard.id, replica_move.new.node));
        let preferred_leader = self.preferred_leaders.for_metadata(&cluster_metadata).get(&shard.id).copied();
        let is_leaving = cluster_metadata.nodes.get(&self.node).is_none_or(|node| node.state != NodeState::Active);
        let group = &self.local_replica.group;
        let is_alive = |node: NodeId| cluster_metadata.is_node_alive(node);
        let step = next_step(status, shard, is_new_replica_ready, preferred_leader, is_leaving, is_alive);
        let started_at = Instant::now();
        let result = match &step {
            ReconcileStep::Wait => return None,
            // A new leader would have to start the split's copy again.
            ReconcileStep::BalanceLeadership(_) if cluster_metadata.shard_split(shard.id).is_some() => {
                return None;
            }
            ReconcileStep::BalanceLeadership(_) if tenure < MIN_LEADER_TENURE => {
                return Some(MIN_LEADER_TENURE - tenure);
            }
            ReconcileStep::FinishJointConsensus(voters) | ReconcileStep::ChangeVoters(voters) => {
                group.change_voters(voters.clone(), STEP_TIMEOUT).await
            }
            ReconcileStep::AddLearner(replica) => {
                group.add_learner(to_raft_member(&cluster_metadata, replica), STEP_TIMEOUT).await
            }
            ReconcileStep::RemoveLearner(replica) => {
                if let Some(learner) = status.members.iter().find(|member| member.member.replica == *replica) {
                    self.local_replica.removed_nodes.record_removal(NodeId(learner.member.node));
                }
                group.remove_learner(*replica, STEP_TIMEOUT).await
            }
            ReconcileStep::TransferLeadership(successor) | ReconcileStep::BalanceLeadership(successor) => {
                group.transfer_leadership(*successor, LEADERSHIP_TRANSFER_TIMEOUT).await
            }
        };
        self.log_step_result(&step, result, started_at.elapsed())
    }

    fn log_step_result(
        &self,
        step: &ReconcileStep,
        result: std::result::Result<(), GroupError>,
        elapsed: Duration,
    ) -> Option<Duration> {
        let shard = self.local_replica.shard_id;
        match result {
            Ok(()) => {
                tracing::info!(%shard, ?step, ?elapsed, "changed the Raft group");
                Some(Duration::ZERO)
            }
            Err(error) => {
                tracing::debug!(%shard, ?step, %error, "could not change the Raft group; retrying");
                Some(RETRY_INTERVAL)
            }
        }
    }
}

async fn sleep_or_wait_forever(pause: Option<Duration>) {
    match pause {
        Some(pause) => tokio::time::sleep(pause).await,
        None => std::future::pending().await,
    }
}

/// Returns the meta store's key under which the id of a shard's replica is recorded once it has a log.
pub(crate) fn replica_key(shard: ShardId) -> String {
    format!("replica/{shard}")
}

/// Converts a replica's placement to a Raft member, looking up its node's address.
pub(crate) fn to_raft_member(cluster_metadata: &ClusterMetadata, replica: &ReplicaPlacement) -> RaftMember {
    let addr = cluster_metadata.nodes.get(&replica.node).map(|node| node.internal_addr.clone()).unwrap_or_default();
    RaftMember { replica: replica.id.0, node: replica.node.0, addr }
}

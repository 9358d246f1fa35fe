//! Decides which replica moves to start or cancel. Like [`crate::planner`], it is pure: the inputs are the metadata,
//! the members' reports and the target placement from `docent_placement`.

use crate::liveness::LivenessTracker;
use crate::metadata::{CoordinatorCommand, shards_on_node};
use crate::planner_policy::PlannerPolicy;
use docent_placement::initial::CandidateNode;
use docent_placement::moves::{self, MoveStep, ShardAssignment};
use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMember, ClusterMetadata, JobState, ReplicaPlacement, ShardPlacement};
use docent_types::placement::{MoveCause, NodeState, PlannedMove};
use docent_types::{NodeId, ReplicaId};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// A move that the target placement calls for, and the replica that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DesiredMove {
    pub(crate) planned: PlannedMove,
    pub(crate) replaced_replica: Option<ReplicaId>,
}

/// Remembers the last plan of moves. Its inputs seldom change, and planning would be most of an idle leader's work.
#[derive(Clone, Debug, Default)]
pub(crate) struct MovePlanCache(RefCell<(MovePlanInputs, Vec<MoveStep>)>);

#[derive(Clone, Debug, Default, PartialEq)]
struct MovePlanInputs {
    assignments: Vec<ShardAssignment>,
    candidates: Vec<CandidateNode>,
    replication: u8,
}

impl MovePlanCache {
    fn plan(&self, inputs: MovePlanInputs) -> Vec<MoveStep> {
        let (cached_inputs, steps) = &mut *self.0.borrow_mut();
        if *cached_inputs != inputs {
            *steps = moves::plan(&inputs.assignments, &inputs.candidates, inputs.replication);
            *cached_inputs = inputs;
        }
        steps.clone()
    }
}

/// Returns the placement commands that are due at `now`.
///
/// Membership updates come first, then cancellations and node removals. New moves are planned only when neither is
/// pending, so that they start from up-to-date metadata.
pub(crate) fn due_commands(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Vec<CoordinatorCommand> {
    if metadata.shards().next().is_none() {
        return Vec::new();
    }
    let observed: Vec<CoordinatorCommand> =
        metadata.shards().filter_map(|shard| membership_update(metadata, shard, liveness)).collect();
    if !observed.is_empty() {
        return observed;
    }
    let cancellations = metadata.shards().filter(|shard| should_cancel_move(metadata, shard, liveness));
    let cancellations = cancellations.map(|shard| CoordinatorCommand::CancelMove(shard.id));
    let removals = metadata.nodes.values().filter(|node| node.state == NodeState::Removed);
    let removals = removals
        .filter(|node| shards_on_node(metadata, node.id).next().is_none())
        .map(|node| CoordinatorCommand::RemoveNode(node.id));
    let due: Vec<CoordinatorCommand> = cancellations.chain(removals).collect();
    if !due.is_empty() {
        return due;
    }
    moves_to_start(policy, metadata, liveness, now)
}

/// Returns a command that records the shard's reported membership, if the metadata does not have it yet.
fn membership_update(
    metadata: &ClusterMetadata,
    shard: &ShardPlacement,
    liveness: &LivenessTracker,
) -> Option<CoordinatorCommand> {
    let membership = liveness.reported_membership(shard.id).filter(|membership| membership.is_stable)?;
    if membership.index <= shard.membership_index {
        return None;
    }
    // An unchanged set of voters matters too after a cancelled move: it proves that the new replica was not promoted.
    let awaits_confirmation =
        metadata.pending_deletions.values().any(|deletion| deletion.may_vote && deletion.shard == shard.id);
    let should_record = awaits_confirmation || replica_ids(&membership.voters) != replica_ids(&shard.replicas);
    should_record.then(|| CoordinatorCommand::ObserveMembership {
        shard: shard.id,
        index: membership.index,
        replicas: membership.voters.clone(),
    })
}

fn replica_ids(replicas: &[ReplicaPlacement]) -> BTreeSet<ReplicaId> {
    replicas.iter().map(|replica| replica.id).collect()
}

/// Returns true if a move's target can no longer host the replica. The shard's leader reports any part already done.
fn should_cancel_move(metadata: &ClusterMetadata, shard: &ShardPlacement, liveness: &LivenessTracker) -> bool {
    let Some(replica_move) = shard.active_move.filter(|replica_move| !replica_move.is_cancelled) else { return false };
    let target = metadata.nodes.get(&replica_move.new.node);
    let can_host = target.is_some_and(|node| node.is_alive && node.state == NodeState::Active);
    !can_host || liveness.is_lost(replica_move.new.id)
}

/// Returns commands for the most urgent moves that can start now, at most one per shard and within the move limit.
fn moves_to_start(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Vec<CoordinatorCommand> {
    let in_flight = metadata.shards().filter(|shard| counts_toward_move_limit(policy, shard, liveness, now)).count();
    let max_new_moves = policy.moves_in_flight_max.saturating_sub(in_flight);
    if max_new_moves == 0 {
        return Vec::new();
    }

    // Balancing is optional, so it waits for its collection's jobs and splits, and for a node that may return.
    let are_nodes_stable = metadata
        .nodes
        .values()
        .all(|node| node.is_alive || is_excluded_from_placement(policy, metadata, liveness, now, node.id));
    let may_balance = policy.auto_balance && are_nodes_stable;

    let mut commands = Vec::new();
    let mut started_shards = BTreeSet::new();
    for desired in desired_moves(policy, metadata, liveness, now) {
        if commands.len() == max_new_moves {
            break;
        }
        let DesiredMove { planned, replaced_replica } = redirect_to_alive_node(metadata, desired);
        let PlannedMove { shard, to, cause, .. } = planned;
        let is_target_alive = metadata.is_node_alive(to);
        let is_allowed = match cause {
            MoveCause::Balance => {
                may_balance && metadata.collections.get(shard.collection).is_some_and(|collection| !is_busy(collection))
            }
            MoveCause::Repair => true,
            // The shard is about to be deleted, and its children are moved instead.
            MoveCause::Drain | MoveCause::Command => metadata.shard_split(shard).is_none(),
        };
        let is_shard_ready = metadata
            .shard(shard)
            .is_some_and(|placement| placement.active_move.is_none() && has_stable_leader(placement, liveness));
        if is_target_alive && is_allowed && is_shard_ready && started_shards.insert(shard) {
            commands.push(CoordinatorCommand::BeginMove { shard, old: replaced_replica, to, cause });
        }
    }
    commands
}

fn is_busy(collection: &CollectionState) -> bool {
    !collection.shard_splits.is_empty() || collection.jobs.values().any(|job| job.state == JobState::Running)
}

/// Redirects a repair or drain whose target is down to the least loaded node that is alive.
///
/// A node that is down stays in the target placement until `repair_after` has passed, and these moves must not wait
/// that long.
fn redirect_to_alive_node(metadata: &ClusterMetadata, desired: DesiredMove) -> DesiredMove {
    let can_host = |node: &ClusterMember| node.is_alive && node.state == NodeState::Active;
    let planned = desired.planned;
    let needs_redirect = !metadata.nodes.get(&planned.to).is_some_and(can_host) && planned.cause != MoveCause::Balance;
    if !needs_redirect {
        return desired;
    }
    let Some(shard) = metadata.shard(planned.shard) else { return desired };
    let has_voter = |node: NodeId| shard.voters_and_move_target().any(|replica| replica.node == node);
    let candidates = metadata.nodes.values().filter(|node| can_host(node) && !has_voter(node.id)).map(|node| node.id);
    let to = candidates.min_by_key(|node| (shards_on_node(metadata, *node).count(), *node)).unwrap_or(planned.to);
    DesiredMove { planned: PlannedMove { to, ..planned }, ..desired }
}

/// Returns true if the shard's move counts towards `moves_in_flight_max`. A move that has no leader to execute it, or
/// that has run longer than `repair_after`, does not, so that it cannot block other moves.
fn counts_toward_move_limit(
    policy: &PlannerPolicy,
    shard: &ShardPlacement,
    liveness: &LivenessTracker,
    now: Duration,
) -> bool {
    let Some(replica_move) = shard.active_move else { return false };
    !replica_move.is_cancelled
        && liveness.time_moving(replica_move.new.id, now) < policy.repair_after
        && liveness.reported_membership(shard.id).is_some()
}

/// Returns true if a node must not hold replicas: it is draining or removed, or has been down for `repair_after`.
pub(crate) fn is_excluded_from_placement(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
    id: NodeId,
) -> bool {
    metadata.nodes.get(&id).is_none_or(|node| {
        node.state != NodeState::Active || !node.is_alive && liveness.time_dead(id, now) >= policy.repair_after
    })
}

/// Warns if a node that is to be emptied has voters for which no other node is left, in any collection.
pub(crate) fn no_spare_node_warning(metadata: &ClusterMetadata, leaving: NodeId) -> Option<String> {
    let mut stuck_count = 0;
    for shard in metadata.shards() {
        let has_voter = |node: NodeId| shard.replicas.iter().any(|replica| replica.node == node);
        let is_spare = |node: &ClusterMember| node.is_alive && node.state == NodeState::Active && !has_voter(node.id);
        if has_voter(leaving) && !metadata.nodes.values().any(is_spare) {
            stuck_count += 1;
        }
    }
    (stuck_count > 0).then(|| {
        format!(
            "{stuck_count} of the replicas on node {leaving} cannot be rebuilt, because every other active node that \
             is up has a replica of the same shard: add a node first, or those shards stay a replica short until you do"
        )
    })
}

/// Warns if balancing will follow an operator's move, which `metadata` already has, and may take it back.
pub(crate) fn rebalancing_warning(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<String> {
    let desired = desired_moves(policy, metadata, liveness, now);
    let is_unbalanced = desired.iter().any(|desired| desired.planned.cause == MoveCause::Balance);
    (policy.auto_balance && is_unbalanced).then(|| {
        "the nodes are not balanced after this move, so the cluster will move this replica back or move others; to \
         keep it there, turn off the coordinators' setting `auto_balance`"
            .to_owned()
    })
}

/// Returns true if the shard has a leader whose committed membership matches the metadata.
pub(crate) fn has_stable_leader(shard: &ShardPlacement, liveness: &LivenessTracker) -> bool {
    let membership = liveness.reported_membership(shard.id);
    membership.is_some_and(|membership| {
        membership.is_stable && replica_ids(&membership.voters) == replica_ids(&shard.replicas)
    })
}

/// Returns all moves needed to reach the target placement once the moves in progress finish, most urgent first.
pub(crate) fn desired_moves(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Vec<DesiredMove> {
    let replication = metadata.cluster.as_ref().map_or(1, |cluster| cluster.replication);
    let is_excluded = |id: NodeId| is_excluded_from_placement(policy, metadata, liveness, now, id);
    let candidates: Vec<CandidateNode> = metadata
        .nodes
        .values()
        .filter(|node| !is_excluded(node.id))
        .map(|node| CandidateNode { node: node.id, zone: node.zone.clone() })
        .collect();
    let mut assignments = Vec::new();
    for shard in metadata.shards() {
        let intact_replicas = shard.target_replicas().into_iter().filter(|replica| !liveness.is_lost(replica.id));
        assignments
            .push(ShardAssignment { shard: shard.id, nodes: intact_replicas.map(|replica| replica.node).collect() });
    }

    let mut desired = Vec::new();
    for step in liveness.move_plan_cache.plan(MovePlanInputs { assignments, candidates, replication }) {
        let Some(shard) = metadata.shard(step.shard) else { continue };
        let replaced = match step.from {
            Some(from) => shard.replicas.iter().find(|replica| replica.node == from),
            None => shard.replicas.iter().find(|replica| liveness.is_lost(replica.id)),
        };
        let cause = match step.from.and_then(|from| metadata.nodes.get(&from)) {
            Some(source) if source.state == NodeState::Draining => MoveCause::Drain,
            Some(source) if !is_excluded(source.id) => MoveCause::Balance,
            _ => MoveCause::Repair,
        };
        let from = step.from.or(replaced.map(|replica| replica.node));
        let planned = PlannedMove { shard: step.shard, from, to: step.to, cause };
        desired.push(DesiredMove { planned, replaced_replica: replaced.map(|replica| replica.id) });
    }
    desired
}

#[cfg(test)]
mod tests;

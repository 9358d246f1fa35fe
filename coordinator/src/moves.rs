//! The leader's placement decisions. Pure, like [`crate::plan`]: derives the next steps from the catalog, the members'
//! reports and the target computed by `docent_placement`.

use crate::liveness::LivenessTracker;
use crate::metadata::{CoordinatorCommand, shards_on_node};
use crate::planner::PlannerPolicy;
use docent_placement::initial::CandidateNode;
use docent_placement::moves::{self, ShardAssignment};
use docent_types::metadata::{ClusterMember, ClusterMetadata, JobState, ReplicaPlacement, ShardPlacement};
use docent_types::placement::{MoveCause, NodeState, PlannedMove, ReplicaMove};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{NodeId, ReplicaId};
use std::collections::BTreeSet;
use std::time::Duration;

/// A move that is wanted, and the replica that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DesiredMove {
    pub(crate) planned: PlannedMove,
    pub(crate) replaced_replica: Option<ReplicaId>,
}

/// The commands that are due at `now`: facts first, then what was given up, then what begins.
pub(crate) fn due_commands(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
) -> Vec<CoordinatorCommand> {
    if catalog.shards.is_empty() {
        return Vec::new();
    }
    let observed: Vec<CoordinatorCommand> =
        catalog.shards.values().filter_map(|shard| membership_update(catalog, shard, health)).collect();
    if !observed.is_empty() {
        return observed;
    }
    let cancelled = catalog.shards.values().filter(|shard| should_cancel_move(catalog, shard, health));
    let cancelled = cancelled.map(|shard| CoordinatorCommand::CancelMove(shard.id));
    let gone = catalog.nodes.values().filter(|node| node.state == NodeState::Removed);
    let gone = gone
        .filter(|node| shards_on_node(catalog, node.id).next().is_none())
        .map(|node| CoordinatorCommand::RemoveNode(node.id));
    let due: Vec<CoordinatorCommand> = cancelled.chain(gone).collect();
    if !due.is_empty() {
        return due;
    }
    moves_to_start(policy, catalog, health, now)
}

/// A command to record a membership that the shard's leader reported and the catalog lacks.
fn membership_update(
    catalog: &ClusterMetadata,
    shard: &ShardPlacement,
    health: &LivenessTracker,
) -> Option<CoordinatorCommand> {
    let membership = health.reported_membership(shard.id).filter(|membership| membership.is_stable)?;
    // The same replicas again are news for one whose move was given up: its node learns that the group is past it.
    let is_asked = catalog.pending_deletions.values().any(|grave| grave.may_vote && grave.shard == shard.id);
    let is_news = is_asked || replica_ids(&membership.voters) != replica_ids(&shard.replicas);
    (is_news && membership.index > shard.membership_index).then(|| CoordinatorCommand::ObserveMembership {
        shard: shard.id,
        index: membership.index,
        replicas: membership.voters.clone(),
    })
}

fn replica_ids(replicas: &[ReplicaPlacement]) -> BTreeSet<ReplicaId> {
    replicas.iter().map(|replica| replica.id).collect()
}

/// A change whose target cannot take the replica any more. What the group has done of it by then, its leader will report.
fn should_cancel_move(catalog: &ClusterMetadata, shard: &ShardPlacement, health: &LivenessTracker) -> bool {
    let Some(change) = shard.active_move.filter(|change| !change.is_cancelled) else { return false };
    let target = catalog.nodes.get(&change.new.node);
    let is_able = target.is_some_and(|node| node.is_alive && node.state == NodeState::Active);
    !is_able || health.is_lost(change.new.id)
}

fn moves_to_start(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
) -> Vec<CoordinatorCommand> {
    let under_way =
        catalog.shards.values().filter(|shard| counts_toward_move_limit(policy, shard, health, now)).count();
    let room = policy.moves_in_flight_max.saturating_sub(under_way);
    let is_quiet = catalog
        .nodes
        .values()
        .all(|node| node.is_alive || is_excluded_from_placement(policy, catalog, health, now, node.id))
        && !catalog.jobs.values().any(|job| job.state == JobState::Running);
    let is_due = |wanted: &DesiredMove| {
        let shard = catalog.shards.get(&wanted.planned.shard);
        let is_able = catalog.nodes.get(&wanted.planned.to).is_some_and(|node| node.is_alive);
        // What is only nicer waits until nothing else is going on.
        let is_time = wanted.planned.cause != MoveCause::Balance || policy.auto_balance && is_quiet;
        is_able && is_time && shard.is_some_and(|shard| shard.active_move.is_none() && has_stable_leader(shard, health))
    };
    let wanted =
        desired_moves(policy, catalog, health, now).into_iter().map(|wanted| redirect_to_alive_node(catalog, wanted));
    let mut begun = BTreeSet::new();
    let wanted = wanted.filter(is_due).filter(|wanted| begun.insert(wanted.planned.shard)).take(room);
    let begin = |wanted: DesiredMove| CoordinatorCommand::BeginMove {
        shard: wanted.planned.shard,
        old: wanted.replaced_replica,
        to: wanted.planned.to,
        cause: wanted.planned.cause,
    };
    wanted.map(begin).collect()
}

/// A node that has died keeps its place in the plan until it is given up. What cannot wait for it goes to another one meanwhile.
fn redirect_to_alive_node(catalog: &ClusterMetadata, wanted: DesiredMove) -> DesiredMove {
    let is_able = |node: &ClusterMember| node.is_alive && node.state == NodeState::Active;
    let planned = wanted.planned;
    let is_waiting = !catalog.nodes.get(&planned.to).is_some_and(is_able) && planned.cause != MoveCause::Balance;
    let Some(shard) =
        catalog.shards.get(&planned.shard).filter(|_| is_waiting && !is_active(Bug::DeadTargetBlocksMoves))
    else {
        return wanted;
    };
    let others = catalog.nodes.values().filter(|node| is_able(node) && !shard.is_on_node(node.id)).map(|node| node.id);
    let to = others.min_by_key(|node| (shards_on_node(catalog, *node).count(), *node)).unwrap_or(planned.to);
    DesiredMove { planned: PlannedMove { to, ..planned }, ..wanted }
}

/// Whether a change of the shard uses the budget. One that nobody carries out, or that takes longer than a dead node is waited for, must
/// not hold up the others: it goes on beside them if it can.
fn counts_toward_move_limit(
    policy: &PlannerPolicy,
    shard: &ShardPlacement,
    health: &LivenessTracker,
    now: Duration,
) -> bool {
    if is_active(Bug::DeadTargetBlocksMoves) {
        return shard.active_move.is_some();
    }
    let is_new = |change: &ReplicaMove| health.time_moving(change.new.id, now) < policy.repair_after;
    shard.active_move.filter(|change| !change.is_cancelled).is_some_and(|change| is_new(&change))
        && health.reported_membership(shard.id).is_some()
}

/// Whether a node will get no replicas and keep none: by command, or because it is dead for too long.
fn is_excluded_from_placement(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
    id: NodeId,
) -> bool {
    catalog.nodes.get(&id).is_none_or(|node| {
        node.state != NodeState::Active || !node.is_alive && health.time_dead(id, now) >= policy.repair_after
    })
}

/// Whether the shard has a leader whose group is as the catalog says.
fn has_stable_leader(shard: &ShardPlacement, health: &LivenessTracker) -> bool {
    let membership = health.reported_membership(shard.id);
    membership.is_some_and(|membership| {
        membership.is_stable && replica_ids(&membership.voters) == replica_ids(&shard.replicas)
    })
}

/// All moves that bring the cluster to rest from where the moves under way will leave it, most urgent first.
pub(crate) fn desired_moves(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
) -> Vec<DesiredMove> {
    let replication = catalog.cluster.as_ref().map_or(1, |cluster| cluster.replication);
    let is_given_up = |id: NodeId| is_excluded_from_placement(policy, catalog, health, now, id);
    let candidates: Vec<CandidateNode> = catalog
        .nodes
        .values()
        .filter(|node| !is_given_up(node.id))
        .map(|node| CandidateNode { node: node.id, zone: node.zone.clone() })
        .collect();
    let placed = |shard: &ShardPlacement| {
        let kept = shard.target_replicas().into_iter().filter(|replica| !health.is_lost(replica.id));
        ShardAssignment { shard: shard.id, nodes: kept.map(|replica| replica.node).collect() }
    };
    let placed: Vec<ShardAssignment> = catalog.shards.values().map(placed).collect();
    let changes = moves::plan(&placed, &candidates, replication);
    let wanted = |change: moves::MoveStep| {
        let replicas = &catalog.shards.get(&change.shard)?.replicas;
        let old = match change.from {
            Some(from) => replicas.iter().find(|replica| replica.node == from),
            None => replicas.iter().find(|replica| health.is_lost(replica.id)),
        };
        let cause = match change.from.and_then(|from| catalog.nodes.get(&from)) {
            Some(from) if from.state == NodeState::Draining => MoveCause::Drain,
            Some(from) if !is_given_up(from.id) => MoveCause::Balance,
            _ => MoveCause::Repair,
        };
        let from = change.from.or(old.map(|old| old.node));
        let planned = PlannedMove { shard: change.shard, from, to: change.to, cause };
        Some(DesiredMove { planned, replaced_replica: old.map(|old| old.id) })
    };
    changes.into_iter().filter_map(wanted).collect()
}

#[cfg(test)]
mod tests;

//! Detects problems that need an operator's attention. Pure: catalog + health + moment -> problems.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorState;
use crate::planner::PlannerPolicy;
use docent_types::NodeId;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::{ClusterMember, ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::NodeState;
use std::time::Duration;

/// Undeclared types that a problem names.
const MAX_LISTED_TYPES: usize = 10;

/// Everything that is wrong, the worst first.
pub(crate) fn detect(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    health: &LivenessTracker,
    now: Duration,
) -> Vec<HealthProblem> {
    let catalog = state.metadata();
    let mut problems: Vec<HealthProblem> = Vec::new();
    for shard in catalog.shards.values() {
        problems.extend(write_availability_problem(policy, catalog, shard, health, now));
        problems.extend(lagging_replica_problems(policy, catalog, shard, health, now));
        problems.extend(slow_move_problem(policy, shard, health, now));
    }
    problems.extend(coordinator_problem(policy, catalog, health, now));
    problems.extend(
        catalog.nodes.values().filter(|node| !node.is_alive).map(|node| node_down_problem(policy, node, health, now)),
    );
    problems.extend(model_problems(state));
    problems.extend(
        health
            .limits_reached()
            .filter(|(_, limits)| !limits.is_empty())
            .map(|(node, limits)| limit_reached_problem(node, limits)),
    );
    problems.extend(undeclared_types_problem(catalog, health));
    problems.sort();
    problems
}

/// The reason that a replica is currently unhealthy, if any.
fn unhealthy_reason(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    replica: &ReplicaPlacement,
    health: &LivenessTracker,
    now: Duration,
) -> Option<&'static str> {
    let is_alive = catalog.nodes.get(&replica.node).is_some_and(|node| node.is_alive);
    match (is_alive, health.is_lost(replica.id), health.time_lagging(replica.id, now)) {
        (false, ..) => Some("is silent"),
        (_, true, _) => Some("has lost its replica, which is being rebuilt"),
        (.., Some(lag)) if lag > policy.node_timeout => Some("has not caught up"),
        _ => None,
    }
}

fn write_availability_problem(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    shard: &ShardPlacement,
    health: &LivenessTracker,
    now: Duration,
) -> Option<HealthProblem> {
    let defects = shard.replicas.iter().filter_map(|replica| {
        unhealthy_reason(policy, catalog, replica, health, now).map(|why| format!("node {} {why}", replica.node))
    });
    let defects: Vec<String> = defects.collect();
    let (replicas, majority) = (shard.replicas.len(), shard.replicas.len() / 2 + 1);
    let able = replicas - defects.len();
    let problem =
        |trouble, message| Some(HealthProblem { kind: trouble, shard: Some(shard.id), member: None, message });
    let id = shard.id;
    if able < majority {
        let message = format!("shard {id} takes no writes: {}; start them again", defects.join(", "));
        return problem(HealthProblemKind::NoWrites, message);
    }
    // A new leader has to be told first.
    if health.reported_membership(id).is_none() {
        let message = format!("shard {id} takes no writes: it has no leader");
        return problem(HealthProblemKind::NoWrites, message)
            .filter(|_| health.time_as_leader(now) > policy.node_timeout);
    }
    if able == majority && !defects.is_empty() {
        let message = format!("shard {id} takes no writes after one more death: {}", defects.join(", "));
        return problem(HealthProblemKind::UnderReplicated, message);
    }
    let able_nodes = catalog.nodes.values().filter(|node| node.is_alive && node.state == NodeState::Active).count();
    let wanted = catalog.cluster.as_ref().map_or(1, |cluster| usize::from(cluster.replication)).min(able_nodes);
    let message = || format!("shard {id} has {replicas} of {wanted} replicas; the rest is on its way");
    (replicas < wanted).then(message).and_then(|message| problem(HealthProblemKind::UnderReplicated, message))
}

fn lagging_replica_problems<'a>(
    policy: &'a PlannerPolicy,
    catalog: &'a ClusterMetadata,
    shard: &'a ShardPlacement,
    health: &'a LivenessTracker,
    now: Duration,
) -> impl Iterator<Item = HealthProblem> + 'a {
    let alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
    let lagging = shard.replicas.iter().filter(move |replica| alive(replica.node));
    lagging.filter_map(move |replica| {
        let lag = health.time_lagging(replica.id, now).filter(|lag| *lag > policy.node_timeout);
        let what = match (health.is_lost(replica.id), lag) {
            (true, _) => "is lost and is being rebuilt under a new id".to_owned(),
            (false, lag) => format!("has lacked what its leader has for {} s", lag?.as_secs()),
        };
        let message = format!("the replica of shard {} on node {} {what}", shard.id, replica.node);
        Some(HealthProblem {
            kind: HealthProblemKind::ReplicaLagging,
            shard: Some(shard.id),
            member: Some(replica.node),
            message,
        })
    })
}

fn slow_move_problem(
    policy: &PlannerPolicy,
    shard: &ShardPlacement,
    health: &LivenessTracker,
    now: Duration,
) -> Option<HealthProblem> {
    let change = shard.active_move?;
    let takes = health.time_moving(change.new.id, now);
    let message = format!(
        "a replica of shard {} has been on its way to node {} for {} s; `docent shards cancel {}` cancels the move",
        shard.id,
        change.new.node,
        takes.as_secs(),
        shard.id
    );
    let problem = HealthProblem {
        kind: HealthProblemKind::SlowMove,
        shard: Some(shard.id),
        member: Some(change.new.node),
        message,
    };
    (takes > policy.repair_after).then_some(problem)
}

fn coordinator_problem(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
) -> Option<HealthProblem> {
    let defect = |member: &ClusterMember| match (member.is_alive, health.is_non_voter(member.id, now)) {
        (false, _) => Some("is silent"),
        (true, true) => Some("started with an empty directory and is catching up"),
        (true, false) => None,
    };
    let defects = catalog.coordinators.values().filter_map(|member| Some((member.id, defect(member)?)));
    let defects: Vec<(NodeId, &str)> = defects.collect();
    let able = policy.coordinators.len().saturating_sub(defects.len());
    let (trouble, effect) = match able <= policy.coordinators.len() / 2 + 1 {
        true => (HealthProblemKind::UnderReplicated, "one more failure will stop repairs, training and activation"),
        false => (HealthProblemKind::MemberDown, "the others are still working"),
    };
    let names: Vec<String> = defects.iter().map(|(id, why)| format!("coordinator {id} {why}")).collect();
    let message = format!("{}: {effect}", names.join(", "));
    defects.first().map(|(member, _)| HealthProblem { kind: trouble, shard: None, member: Some(*member), message })
}

fn node_down_problem(
    policy: &PlannerPolicy,
    node: &ClusterMember,
    health: &LivenessTracker,
    now: Duration,
) -> HealthProblem {
    let (dead, after) = (health.time_dead(node.id, now), policy.repair_after);
    let next = match after.checked_sub(dead) {
        Some(rest) if !rest.is_zero() => format!("its replicas will be rebuilt elsewhere in {} s", rest.as_secs()),
        _ => "its replicas are rebuilt where there is room".to_owned(),
    };
    let message = format!("node {} is silent; {next}", node.id);
    HealthProblem { kind: HealthProblemKind::MemberDown, shard: None, member: Some(node.id), message }
}

fn limit_reached_problem(node: NodeId, limits: &[String]) -> HealthProblem {
    let message = format!(
        "node {node} has reached {} within the last minute; docs/reference.md, Bounds, says what it does then",
        limits.join(", ")
    );
    HealthProblem { kind: HealthProblemKind::AtLimit, shard: None, member: Some(node), message }
}

/// Types that came within the last day and that nobody has declared since.
fn undeclared_types_problem(catalog: &ClusterMetadata, health: &LivenessTracker) -> Option<HealthProblem> {
    let types: Vec<String> = health
        .undeclared_types()
        .into_iter()
        .filter(|name| !catalog.schema.types.contains_key(*name))
        .map(|name| format!("{name:?}"))
        .collect();
    let more = match types.len().saturating_sub(MAX_LISTED_TYPES) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!(
        "events of undeclared types were received and have no effect: {}{more}; declare them with `docent schema show >schema.toml` and `docent schema apply schema.toml`",
        types.iter().take(MAX_LISTED_TYPES).cloned().collect::<Vec<_>>().join(", ")
    );
    let problem = HealthProblem { kind: HealthProblemKind::UndeclaredTypes, shard: None, member: None, message };
    (!types.is_empty()).then_some(problem)
}

/// The live version where a node cannot answer with it, and the newest version where it was to go live and does not.
fn model_problems(state: &CoordinatorState) -> impl Iterator<Item = HealthProblem> + '_ {
    let catalog = state.metadata();
    let refusals =
        catalog.serving_versions().flat_map(|live| state.version_rejections(live).map(move |refusal| (live, refusal)));
    let refused = refusals.map(|(live, (node, why))| HealthProblem {
        kind: HealthProblemKind::ModelLoadFailed,
        shard: None,
        member: Some(node),
        message: format!("node {node} cannot answer with live version {live}: {why}"),
    });
    let newest = catalog.models.values().next_back();
    let held_back = newest.and_then(|model| Some((model.version, catalog.held_back_reason(model)?)));
    let held_back = held_back.map(|(version, why)| HealthProblem {
        kind: HealthProblemKind::HeldBack,
        shard: None,
        member: None,
        message: format!(
            "version {version} does not go live: {why}; `docent models activate {version} --force` activates it anyway"
        ),
    });
    refused.chain(held_back)
}

#[cfg(test)]
mod tests;

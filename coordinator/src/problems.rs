//! Detects problems that need an operator's attention, as a pure function of the state, the leader's observations and
//! the time.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorState;
use crate::planner_policy::PlannerPolicy;
use crate::splits::split_advice;
use docent_types::api_key::ApiKey;
use docent_types::collection::{CollectionPhase, CollectionState};
use docent_types::health::{EXPIRY_NOTICE_MS, HealthProblem, HealthProblemKind, describe_expiry};
use docent_types::metadata::{ClusterMember, ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::NodeState;
use docent_types::{DAY_MS, Keyspace, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most undeclared event types that a message lists.
const MAX_LISTED_TYPES: usize = 10;

/// Returns all current problems, the most severe first.
pub(crate) fn detect(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    liveness: &LivenessTracker,
    now: Duration,
) -> Vec<HealthProblem> {
    let metadata = state.metadata();
    let mut problems: Vec<HealthProblem> = Vec::new();
    for collection in metadata.collections.iter() {
        let found = collection_problems(policy, state, collection, liveness, now);
        problems.extend(found.into_iter().map(|problem| name_collection(problem, metadata, collection)));
    }
    problems.extend(coordinator_problem(policy, metadata, liveness, now));
    problems.extend(
        metadata
            .nodes
            .values()
            .filter(|node| !node.is_alive)
            .map(|node| node_down_problem(policy, node, liveness, now)),
    );
    problems.extend(metadata.nodes.keys().filter_map(|node| liveness.certificate(*node)?.problem(*node)));
    problems.extend(metadata.nodes.keys().filter_map(|node| unknown_replica_problem(metadata, liveness, *node)));
    problems.extend(
        liveness
            .limits_reached()
            .filter(|(_, limits)| !limits.is_empty())
            .map(|(node, limits)| limit_reached_problem(node, limits)),
    );
    problems.extend(metadata.nodes.keys().filter_map(|node| filling_disk_problem(liveness, *node)));
    problems.extend(liveness.node_problems());
    problems.extend(crate::upgrades::problem(metadata));
    problems.sort();
    problems
}

/// Returns the problems of one collection. Of a dropped one, only the replicas matter.
fn collection_problems(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    collection: &CollectionState,
    liveness: &LivenessTracker,
    now: Duration,
) -> Vec<HealthProblem> {
    let metadata = state.metadata();
    let mut problems = Vec::new();
    for shard in collection.shards.values() {
        problems.extend(write_availability_problem(policy, metadata, shard, liveness, now));
        problems.extend(lagging_replica_problems(policy, metadata, shard, liveness, now));
        problems.extend(slow_move_problem(policy, shard, liveness, now));
        problems.extend(stalled_split_problem(metadata, shard, liveness));
    }
    match collection.phase() {
        CollectionPhase::Active => {}
        CollectionPhase::Restoring => problems.push(unfinished_restore_problem()),
        CollectionPhase::Dropped | CollectionPhase::Deleting => return problems,
    }
    problems.extend(empty_catalog_problem(policy, liveness.time_with_empty_catalog(collection.id, now)));
    problems.extend(model_problems(state, collection));
    problems.extend(crate::storage_limits::full_collection_problem(collection));
    problems.extend(undeclared_types_problem(collection, liveness));
    for keyspace in [Keyspace::Users, Keyspace::Items] {
        problems.extend(split_advice(policy, collection, liveness, keyspace));
    }
    problems
}

/// Returns the problems of the cluster's clients: events and connectors that have stopped, and keys that expire.
pub(crate) fn client_problems(metadata: &ClusterMetadata, now_ms: i64) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    for collection in metadata.collections.active() {
        let found = crate::arrivals::problems(collection, now_ms);
        problems.extend(found.into_iter().map(|problem| name_collection(problem, metadata, collection)));
    }
    for key in metadata.api_keys.values() {
        let Some(problem) = expiring_key_problem(key, now_ms) else { continue };
        let Some(id) = key.collection else {
            problems.push(problem);
            continue;
        };
        if let Some(collection) = metadata.collections.get(id).filter(|collection| collection.dropped.is_none()) {
            problems.push(name_collection(problem, metadata, collection));
        }
    }
    problems
}

/// Reports a key by its id alone, because more roles may read the status than the list of keys.
fn expiring_key_problem(key: &ApiKey, now_ms: i64) -> Option<HealthProblem> {
    /// The key of a weekly job is in use too.
    const MAX_IDLE_MS: i64 = 8 * DAY_MS;

    let expires_ms = key.expires_ms?;
    let is_in_use = key.revoked_ms.is_none() && now_ms.saturating_sub(key.last_used_ms?) <= MAX_IDLE_MS;
    let is_temporary = expires_ms.saturating_sub(key.created_ms) <= DAY_MS;
    if !is_in_use || is_temporary || expires_ms.saturating_sub(now_ms) > EXPIRY_NOTICE_MS {
        return None;
    }
    let expiry = describe_expiry(expires_ms, now_ms);
    let message =
        format!("API key {} was used recently and {expiry}; give its clients a new key, and revoke it", key.id);
    Some(HealthProblem::new(HealthProblemKind::KeyExpiring, message))
}

fn unfinished_restore_problem() -> HealthProblem {
    let message = "a restore has not finished: no model is live, and shards that lack records accept no requests";
    HealthProblem {
        kind: HealthProblemKind::RestoreUnfinished,
        shard: None,
        member: None,
        message: message.to_owned(),
        collection: None,
    }
}

/// Names the collection in a problem's field, in its message, and in the commands that the message suggests.
pub(crate) fn name_collection(
    mut problem: HealthProblem,
    metadata: &ClusterMetadata,
    collection: &CollectionState,
) -> HealthProblem {
    problem.collection = Some(collection.id);
    if !metadata.collections.has_only_default() {
        let name = &collection.name;
        let mut message = problem.message;
        // Commands about the whole cluster would refuse the flag.
        for command in ["connect", "models", "schema", "shards"] {
            message = message.replace(&format!("`docent {command}"), &format!("`docent --collection {name} {command}"));
        }
        problem.message = format!("collection {name}: {message}");
    }
    problem
}

/// Returns the age of the last heartbeat of each member that is down, unless this leader has never had one from it.
pub(crate) fn seconds_since_last_seen(
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> BTreeMap<NodeId, u64> {
    let members = metadata.coordinators.values().chain(metadata.nodes.values());
    members
        .filter(|member| !member.is_alive && liveness.has_seen(member.id))
        .map(|member| (member.id, liveness.time_since_last_seen(member.id, now).as_secs()))
        .collect()
}

/// Returns the number of a shard's replicas that can help to commit writes.
pub(crate) fn healthy_replica_count(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    shard: &ShardPlacement,
    liveness: &LivenessTracker,
    now: Duration,
) -> usize {
    shard.replicas.iter().filter(|replica| unhealthy_reason(policy, metadata, replica, liveness, now).is_none()).count()
}

/// Returns why a replica cannot help to commit writes, or `None` if it can.
fn unhealthy_reason(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    replica: &ReplicaPlacement,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<&'static str> {
    let is_alive = metadata.is_node_alive(replica.node);
    if !is_alive {
        Some("is down")
    } else if liveness.is_lost(replica.id) {
        Some("is rebuilding its replica")
    } else if liveness.time_lagging(replica.id, now).is_some_and(|lag| lag > policy.node_timeout) {
        Some(if liveness.has_full_disk(replica.node) { "has a full disk" } else { "is lagging" })
    } else {
        None
    }
}

/// Reports a shard that cannot accept writes or is under-replicated.
fn write_availability_problem(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    shard: &ShardPlacement,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<HealthProblem> {
    let mut causes = Vec::new();
    for replica in &shard.replicas {
        if let Some(reason) = unhealthy_reason(policy, metadata, replica, liveness, now) {
            causes.push(format!("node {} {reason}", replica.node));
        }
    }
    let causes_text = causes.join(", ");
    let total = shard.replicas.len();
    let healthy = total - causes.len();
    let majority = total / 2 + 1;
    let id = shard.id;
    let problem =
        |kind, message| Some(HealthProblem { kind, shard: Some(id), member: None, message, collection: None });

    if healthy < majority {
        let has_full_disk = shard.replicas.iter().any(|replica| liveness.has_full_disk(replica.node));
        let advice = if has_full_disk {
            "free disk space, and restart any node that is down"
        } else {
            "restart the affected nodes"
        };
        let message = format!("shard {id} cannot accept writes: no quorum ({causes_text}); {advice}");
        return problem(HealthProblemKind::NoWrites, message);
    }
    if liveness.reported_membership(id).is_none() {
        // The leader's report has not arrived yet if this coordinator is newly elected, or the collection is new.
        if liveness.time_observed(id.collection, now) <= policy.node_timeout {
            return None;
        }
        return problem(HealthProblemKind::NoWrites, format!("shard {id} cannot accept writes: it has no leader"));
    }
    if healthy == majority && !causes.is_empty() {
        let message =
            format!("shard {id} is under-replicated: {healthy} of {total} replicas are healthy ({causes_text})");
        return problem(HealthProblemKind::UnderReplicated, message);
    }

    let active_nodes = metadata.nodes.values().filter(|node| node.is_alive && node.state == NodeState::Active).count();
    let configured = metadata.cluster.as_ref().map_or(1, |cluster| usize::from(cluster.replication));
    if total < configured {
        let next_step = if active_nodes > total { "more are being added" } else { "add a node to hold another" };
        let message = format!("shard {id} is under-replicated: {total} of {configured} replicas; {next_step}");
        return problem(HealthProblemKind::UnderReplicated, message);
    }
    None
}

fn lagging_replica_problems<'a>(
    policy: &'a PlannerPolicy,
    metadata: &'a ClusterMetadata,
    shard: &'a ShardPlacement,
    liveness: &'a LivenessTracker,
    now: Duration,
) -> impl Iterator<Item = HealthProblem> + 'a {
    let replicas = shard.replicas.iter().chain(&shard.serving_replicas);
    let on_alive_nodes = replicas.filter(move |replica| metadata.is_node_alive(replica.node));
    on_alive_nodes.filter_map(move |replica| {
        let is_voter = shard.has_replica(replica.id);
        // A new serving replica first receives a copy of the whole shard, for which it gets as long as a move does.
        let is_being_copied = !is_voter && !liveness.has_acknowledged_entries(replica.id);
        let max_lag = if is_being_copied { policy.repair_after } else { policy.node_timeout };
        let lag = liveness.time_lagging(replica.id, now).filter(|lag| *lag > max_lag);
        let condition = if liveness.is_lost(replica.id) {
            "is lost and is being rebuilt under a new id".to_owned()
        } else {
            format!("has been lagging behind its leader for {} s", lag?.as_secs())
        };
        let role = if is_voter { "replica" } else { "serving replica" };
        let message = format!("the {role} of shard {} on node {} {condition}", shard.id, replica.node);
        Some(HealthProblem {
            kind: HealthProblemKind::ReplicaLagging,
            shard: Some(shard.id),
            member: Some(replica.node),
            message,
            collection: None,
        })
    })
}

fn slow_move_problem(
    policy: &PlannerPolicy,
    shard: &ShardPlacement,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<HealthProblem> {
    let replica_move = shard.active_move?;
    let elapsed = liveness.time_moving(replica_move.new.id, now);
    let message = format!(
        "moving a replica of shard {} to node {} has taken {} s so far; `docent shards cancel {}` cancels the move",
        shard.id,
        replica_move.new.node,
        elapsed.as_secs(),
        shard.id
    );
    let problem = HealthProblem {
        kind: HealthProblemKind::SlowMove,
        shard: Some(shard.id),
        member: Some(replica_move.new.node),
        message,
        collection: None,
    };
    (elapsed > policy.repair_after).then_some(problem)
}

/// Reports a split of `shard` that cannot continue. The replicas of a child are not repaired before the split has
/// ended.
fn stalled_split_problem(
    metadata: &ClusterMetadata,
    shard: &ShardPlacement,
    liveness: &LivenessTracker,
) -> Option<HealthProblem> {
    let split = metadata.shard_split(shard.id).filter(|split| split.has_started())?;
    let is_working =
        |replica: &&ReplicaPlacement| metadata.is_node_alive(replica.node) && !liveness.is_lost(replica.id);
    let child = split
        .children
        .iter()
        .find(|child| 2 * child.replicas.iter().filter(is_working).count() <= child.replicas.len())?;
    let id = shard.id;
    let message = format!(
        "the split of shard {id} cannot continue, and training waits for it: the new shard {} has no quorum; restart \
         its nodes, or run `docent shards cancel {id}` and split again",
        child.id
    );
    Some(HealthProblem {
        kind: HealthProblemKind::SplitStalled,
        shard: Some(id),
        member: None,
        message,
        collection: None,
    })
}

fn coordinator_problem(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<HealthProblem> {
    let mut first_affected = None;
    let mut causes = Vec::new();
    for member in metadata.coordinators.values() {
        let cause = if !member.is_alive {
            describe_down(member.id, liveness, now)
        } else if liveness.is_non_voter(member.id, now) {
            "started with an empty data directory and is catching up".to_owned()
        } else {
            continue;
        };
        first_affected.get_or_insert(member.id);
        causes.push(format!("coordinator {} {cause}", member.id));
    }
    let member = first_affected?;

    let healthy = policy.coordinators.len().saturating_sub(causes.len());
    let majority = policy.coordinators.len() / 2 + 1;
    let (kind, effect) = if healthy <= majority {
        (HealthProblemKind::UnderReplicated, "one more failure will stop repairs, training and activation")
    } else {
        (HealthProblemKind::MemberDown, "the others are still working")
    };
    Some(HealthProblem {
        kind,
        shard: None,
        member: Some(member),
        message: format!("{}: {effect}", causes.join(", ")),
        collection: None,
    })
}

/// Describes a member that is down, including when it was last seen if this leader has ever had a heartbeat from it.
fn describe_down(member: NodeId, liveness: &LivenessTracker, now: Duration) -> String {
    if liveness.has_seen(member) {
        format!("is down (last seen {} s ago)", liveness.time_since_last_seen(member, now).as_secs())
    } else {
        "is down".to_owned()
    }
}

fn node_down_problem(
    policy: &PlannerPolicy,
    node: &ClusterMember,
    liveness: &LivenessTracker,
    now: Duration,
) -> HealthProblem {
    let time_until_repair = policy.repair_after.saturating_sub(liveness.time_dead(node.id, now));
    let next_step = if time_until_repair.is_zero() {
        "its replicas are being rebuilt on other nodes where possible".to_owned()
    } else {
        format!("in {} s, its replicas will be rebuilt on other nodes where possible", time_until_repair.as_secs())
    };
    let message = format!("node {} {}; {next_step}", node.id, describe_down(node.id, liveness, now));
    HealthProblem { kind: HealthProblemKind::MemberDown, shard: None, member: Some(node.id), message, collection: None }
}

/// Reports a catalog that stays empty. The delay lets the item shards report what the first events or import created.
fn empty_catalog_problem(policy: &PlannerPolicy, empty_for: Duration) -> Option<HealthProblem> {
    if empty_for <= policy.node_timeout {
        return None;
    }
    let message = "the catalog is empty, and so is every list: all items are missing, deleted, hidden or expired";
    Some(HealthProblem {
        kind: HealthProblemKind::EmptyCatalog,
        shard: None,
        member: None,
        message: message.to_owned(),
        collection: None,
    })
}

/// Reports a node that keeps users' data which no erasure reaches, as one can that a recovery has given up.
fn unknown_replica_problem(
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    node: NodeId,
) -> Option<HealthProblem> {
    let unknown = liveness.reported_replicas(node).iter().find(|report| {
        report.shard.keyspace == Keyspace::Users
            && !metadata.is_replica_hosted(report.shard, report.replica)
            && !metadata.has_ordered_deletion(report.shard, report.replica)
    })?;
    let message = format!(
        "node {node} cannot purge a replica of shard {} that the cluster metadata does not know, so erased data may \
         remain on its disk; if no data is missing from the cluster, drain, remove and wipe that node",
        unknown.shard
    );
    Some(HealthProblem {
        kind: HealthProblemKind::PurgeStalled,
        shard: None,
        member: Some(node),
        message,
        collection: None,
    })
}

fn filling_disk_problem(liveness: &LivenessTracker, node: NodeId) -> Option<HealthProblem> {
    /// A purge needs room for a copy of the store, so the operator must act long before the disk is full.
    const WARNING_DAYS: u64 = 60;

    let days = liveness.days_until_disk_full(node).filter(|days| *days <= WARNING_DAYS)?;
    let time = if days < 2 { "less than two days".to_owned() } else { format!("about {days} days") };
    let message = format!("the disk of node {node} will be full in {time} if it keeps filling as in the last days");
    Some(HealthProblem {
        kind: HealthProblemKind::DiskFullSoon,
        shard: None,
        member: Some(node),
        message,
        collection: None,
    })
}

fn limit_reached_problem(node: NodeId, limits: &[String]) -> HealthProblem {
    let message = format!(
        "node {node} has reached {} within the last minute; see docs/reference/limits.md for the effect",
        limits.join(", ")
    );
    HealthProblem { kind: HealthProblemKind::AtLimit, shard: None, member: Some(node), message, collection: None }
}

/// Reports event types that were received within the last day and are still not declared.
fn undeclared_types_problem(collection: &CollectionState, liveness: &LivenessTracker) -> Option<HealthProblem> {
    let types: Vec<String> = liveness
        .undeclared_types(collection.id)
        .into_iter()
        .filter(|name| !collection.schema.types.contains_key(*name))
        .map(|name| format!("{name:?}"))
        .collect();
    let more = match types.len().saturating_sub(MAX_LISTED_TYPES) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!(
        "events of undeclared types were received and have no effect: {}{more}; declare them with \
         `docent schema show >schema.toml` and `docent schema apply schema.toml`",
        types.iter().take(MAX_LISTED_TYPES).cloned().collect::<Vec<_>>().join(", ")
    );
    let problem = HealthProblem {
        kind: HealthProblemKind::UndeclaredTypes,
        shard: None,
        member: None,
        message,
        collection: None,
    };
    (!types.is_empty()).then_some(problem)
}

/// Reports nodes that cannot load a serving version, and a newest version that is held back from going live.
fn model_problems(state: &CoordinatorState, collection: &CollectionState) -> impl Iterator<Item = HealthProblem> {
    let rejections = collection
        .serving_versions()
        .flat_map(|live| state.version_rejections(collection.id, live).map(move |rejection| (live, rejection)));
    let load_failures = rejections.map(|(live, (node, reason))| HealthProblem {
        kind: HealthProblemKind::ModelLoadFailed,
        shard: None,
        member: Some(node),
        message: format!("node {node} cannot serve live model version {live}: {reason}"),
        collection: None,
    });
    let newest = collection.models.values().next_back();
    let held_back = newest.and_then(|model| Some((model.version, collection.held_back_reason(model)?)));
    let held_back = held_back.map(|(version, reason)| HealthProblem {
        kind: HealthProblemKind::HeldBack,
        shard: None,
        member: None,
        message: format!(
            "model version {version} is held back: {reason}; `docent models activate {version} --force` activates it"
        ),
        collection: None,
    });
    load_failures.chain(held_back)
}

#[cfg(test)]
mod tests;

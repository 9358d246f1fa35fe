//! Detects problems that need an operator's attention. Pure: catalog + health + moment -> problems.

use crate::catalog::State;
use crate::health::Health;
use crate::plan::Policy;
use docent_types::NodeId;
use docent_types::catalog::{Catalog, Member, Replica, Shard};
use docent_types::health::{Problem, Trouble};
use docent_types::placement::NodeState;
use std::time::Duration;

/// Undeclared types that a problem names.
const TYPES_TOLD: usize = 10;

/// Everything that is wrong, the worst first.
pub(crate) fn of(policy: &Policy, state: &State, health: &Health, now: Duration) -> Vec<Problem> {
    let catalog = state.catalog();
    let mut problems: Vec<Problem> = Vec::new();
    for shard in catalog.shards.values() {
        problems.extend(writes(policy, catalog, shard, health, now));
        problems.extend(behind(policy, catalog, shard, health, now));
        problems.extend(slow_move(policy, shard, health, now));
    }
    problems.extend(coordinators(policy, catalog, health, now));
    problems.extend(catalog.nodes.values().filter(|node| !node.is_alive).map(|node| silent(policy, node, health, now)));
    problems.extend(models(state));
    problems
        .extend(health.limits().filter(|(_, limits)| !limits.is_empty()).map(|(node, limits)| at_limit(node, limits)));
    problems.extend(undeclared(catalog, health));
    problems.sort();
    problems
}

/// The reason that a replica is currently unhealthy, if any.
fn defect(
    policy: &Policy,
    catalog: &Catalog,
    replica: &Replica,
    health: &Health,
    now: Duration,
) -> Option<&'static str> {
    let is_alive = catalog.nodes.get(&replica.node).is_some_and(|node| node.is_alive);
    match (is_alive, health.is_lost(replica.id), health.behind_for(replica.id, now)) {
        (false, ..) => Some("is silent"),
        (_, true, _) => Some("has lost its replica, which is being rebuilt"),
        (.., Some(lag)) if lag > policy.node_timeout => Some("has not caught up"),
        _ => None,
    }
}

fn writes(policy: &Policy, catalog: &Catalog, shard: &Shard, health: &Health, now: Duration) -> Option<Problem> {
    let defects = shard.replicas.iter().filter_map(|replica| {
        defect(policy, catalog, replica, health, now).map(|why| format!("node {} {why}", replica.node))
    });
    let defects: Vec<String> = defects.collect();
    let (replicas, majority) = (shard.replicas.len(), shard.replicas.len() / 2 + 1);
    let able = replicas - defects.len();
    let problem = |trouble, message| Some(Problem { trouble, shard: Some(shard.id), member: None, message });
    let id = shard.id;
    if able < majority {
        let message = format!("shard {id} takes no writes: {}; start them again", defects.join(", "));
        return problem(Trouble::NoWrites, message);
    }
    // A new leader has to be told first.
    if health.membership(id).is_none() {
        let message = format!("shard {id} takes no writes: it has no leader");
        return problem(Trouble::NoWrites, message).filter(|_| health.led_for(now) > policy.node_timeout);
    }
    if able == majority && !defects.is_empty() {
        let message = format!("shard {id} takes no writes after one more death: {}", defects.join(", "));
        return problem(Trouble::Endangered, message);
    }
    let able_nodes = catalog.nodes.values().filter(|node| node.is_alive && node.state == NodeState::Active).count();
    let wanted = catalog.cluster.as_ref().map_or(1, |cluster| usize::from(cluster.replication)).min(able_nodes);
    let message = || format!("shard {id} has {replicas} of {wanted} replicas; the rest is on its way");
    (replicas < wanted).then(message).and_then(|message| problem(Trouble::Endangered, message))
}

fn behind<'a>(
    policy: &'a Policy,
    catalog: &'a Catalog,
    shard: &'a Shard,
    health: &'a Health,
    now: Duration,
) -> impl Iterator<Item = Problem> + 'a {
    let alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
    let lagging = shard.replicas.iter().filter(move |replica| alive(replica.node));
    lagging.filter_map(move |replica| {
        let lag = health.behind_for(replica.id, now).filter(|lag| *lag > policy.node_timeout);
        let what = match (health.is_lost(replica.id), lag) {
            (true, _) => "is lost and is being rebuilt under a new id".to_owned(),
            (false, lag) => format!("has lacked what its leader has for {} s", lag?.as_secs()),
        };
        let message = format!("the replica of shard {} on node {} {what}", shard.id, replica.node);
        Some(Problem { trouble: Trouble::Behind, shard: Some(shard.id), member: Some(replica.node), message })
    })
}

fn slow_move(policy: &Policy, shard: &Shard, health: &Health, now: Duration) -> Option<Problem> {
    let change = shard.change?;
    let takes = health.moving_for(change.new.id, now);
    let message = format!(
        "a replica of shard {} has been on its way to node {} for {} s; `docent shards cancel {}` cancels the move",
        shard.id,
        change.new.node,
        takes.as_secs(),
        shard.id
    );
    let problem = Problem { trouble: Trouble::SlowMove, shard: Some(shard.id), member: Some(change.new.node), message };
    (takes > policy.repair_after).then_some(problem)
}

fn coordinators(policy: &Policy, catalog: &Catalog, health: &Health, now: Duration) -> Option<Problem> {
    let defect = |member: &Member| match (member.is_alive, health.is_voteless(member.id, now)) {
        (false, _) => Some("is silent"),
        (true, true) => Some("started with an empty directory and is catching up"),
        (true, false) => None,
    };
    let defects = catalog.coordinators.values().filter_map(|member| Some((member.id, defect(member)?)));
    let defects: Vec<(NodeId, &str)> = defects.collect();
    let able = policy.coordinators.len().saturating_sub(defects.len());
    let (trouble, effect) = match able <= policy.coordinators.len() / 2 + 1 {
        true => (Trouble::Endangered, "one more failure will stop repairs, training and activation"),
        false => (Trouble::Silent, "the others are still working"),
    };
    let names: Vec<String> = defects.iter().map(|(id, why)| format!("coordinator {id} {why}")).collect();
    let message = format!("{}: {effect}", names.join(", "));
    defects.first().map(|(member, _)| Problem { trouble, shard: None, member: Some(*member), message })
}

fn silent(policy: &Policy, node: &Member, health: &Health, now: Duration) -> Problem {
    let (dead, after) = (health.dead_for(node.id, now), policy.repair_after);
    let next = match after.checked_sub(dead) {
        Some(rest) if !rest.is_zero() => format!("its replicas will be rebuilt elsewhere in {} s", rest.as_secs()),
        _ => "its replicas are rebuilt where there is room".to_owned(),
    };
    let message = format!("node {} is silent; {next}", node.id);
    Problem { trouble: Trouble::Silent, shard: None, member: Some(node.id), message }
}

fn at_limit(node: NodeId, limits: &[String]) -> Problem {
    let message = format!(
        "node {node} has reached {} within the last minute; docs/reference.md, Bounds, says what it does then",
        limits.join(", ")
    );
    Problem { trouble: Trouble::AtLimit, shard: None, member: Some(node), message }
}

/// Types that came within the last day and that nobody has declared since.
fn undeclared(catalog: &Catalog, health: &Health) -> Option<Problem> {
    let types: Vec<String> = health
        .undeclared()
        .into_iter()
        .filter(|name| !catalog.schema.types.contains_key(*name))
        .map(|name| format!("{name:?}"))
        .collect();
    let more = match types.len().saturating_sub(TYPES_TOLD) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!(
        "events of undeclared types were received and have no effect: {}{more}; declare them with `docent schema show >schema.toml` and `docent schema apply schema.toml`",
        types.iter().take(TYPES_TOLD).cloned().collect::<Vec<_>>().join(", ")
    );
    let problem = Problem { trouble: Trouble::UndeclaredTypes, shard: None, member: None, message };
    (!types.is_empty()).then_some(problem)
}

/// The live version where a node cannot answer with it, and the newest version where it was to go live and does not.
fn models(state: &State) -> impl Iterator<Item = Problem> + '_ {
    let catalog = state.catalog();
    let refusals = catalog.serving().flat_map(|live| state.refused(live).map(move |refusal| (live, refusal)));
    let refused = refusals.map(|(live, (node, why))| Problem {
        trouble: Trouble::VersionRefused,
        shard: None,
        member: Some(node),
        message: format!("node {node} cannot answer with live version {live}: {why}"),
    });
    let newest = catalog.models.values().next_back();
    let held_back = newest.and_then(|model| Some((model.version, catalog.held_back(model)?)));
    let held_back = held_back.map(|(version, why)| Problem {
        trouble: Trouble::HeldBack,
        shard: None,
        member: None,
        message: format!(
            "version {version} does not go live: {why}; `docent models activate {version} --force` activates it anyway"
        ),
    });
    refused.chain(held_back)
}

#[cfg(test)]
#[path = "problems_tests.rs"]
mod tests;

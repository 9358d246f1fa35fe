//! The leader's placement decisions. Pure, like [`crate::plan`]: derives the next steps from the catalog, the members'
//! reports and the target computed by `docent_placement`.

use crate::catalog::{Command, holds};
use crate::health::Health;
use crate::plan::Policy;
use docent_placement::initial::Candidate;
use docent_placement::moves::{self, Placed};
use docent_types::catalog::{Catalog, JobState, Member, Replica, Shard};
use docent_types::placement::{Cause, Change, NodeState, PlannedMove};
use docent_types::sabotage::{Bug, is};
use docent_types::{NodeId, ReplicaId};
use std::collections::BTreeSet;
use std::time::Duration;

/// A move that is wanted, and the replica that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) planned: PlannedMove,
    pub(crate) old: Option<ReplicaId>,
}

/// The commands that are due at `now`: facts first, then what was given up, then what begins.
pub(crate) fn due(policy: &Policy, catalog: &Catalog, health: &Health, now: Duration) -> Vec<Command> {
    if catalog.shards.is_empty() {
        return Vec::new();
    }
    let observed: Vec<Command> = catalog.shards.values().filter_map(|shard| observe(catalog, shard, health)).collect();
    if !observed.is_empty() {
        return observed;
    }
    let cancelled = catalog.shards.values().filter(|shard| is_hopeless(catalog, shard, health));
    let cancelled = cancelled.map(|shard| Command::CancelChange(shard.id));
    let gone = catalog.nodes.values().filter(|node| node.state == NodeState::Removed);
    let gone = gone.filter(|node| holds(catalog, node.id).next().is_none()).map(|node| Command::ForgetNode(node.id));
    let due: Vec<Command> = cancelled.chain(gone).collect();
    if !due.is_empty() {
        return due;
    }
    begin(policy, catalog, health, now)
}

/// A command to record a membership that the shard's leader reported and the catalog lacks.
fn observe(catalog: &Catalog, shard: &Shard, health: &Health) -> Option<Command> {
    let membership = health.membership(shard.id).filter(|membership| membership.is_settled)?;
    // The same replicas again are news for one whose move was given up: its node learns that the group is past it.
    let is_asked = catalog.graves.values().any(|grave| grave.may_vote && grave.shard == shard.id);
    let is_news = is_asked || ids(&membership.voters) != ids(&shard.replicas);
    (is_news && membership.index > shard.membership).then(|| Command::ObserveMembership {
        shard: shard.id,
        index: membership.index,
        replicas: membership.voters.clone(),
    })
}

fn ids(replicas: &[Replica]) -> BTreeSet<ReplicaId> {
    replicas.iter().map(|replica| replica.id).collect()
}

/// A change whose target cannot take the replica any more. What the group has done of it by then, its leader will report.
fn is_hopeless(catalog: &Catalog, shard: &Shard, health: &Health) -> bool {
    let Some(change) = shard.change.filter(|change| !change.is_cancelled) else { return false };
    let target = catalog.nodes.get(&change.new.node);
    let is_able = target.is_some_and(|node| node.is_alive && node.state == NodeState::Active);
    !is_able || health.is_lost(change.new.id)
}

fn begin(policy: &Policy, catalog: &Catalog, health: &Health, now: Duration) -> Vec<Command> {
    let under_way = catalog.shards.values().filter(|shard| is_under_way(policy, shard, health, now)).count();
    let room = policy.moves_at_once.saturating_sub(under_way);
    let is_quiet =
        catalog.nodes.values().all(|node| node.is_alive || is_given_up(policy, catalog, health, now, node.id))
            && !catalog.jobs.values().any(|job| job.state == JobState::Running);
    let is_due = |wanted: &Wanted| {
        let shard = catalog.shards.get(&wanted.planned.shard);
        let is_able = catalog.nodes.get(&wanted.planned.to).is_some_and(|node| node.is_alive);
        // What is only nicer waits until nothing else is going on.
        let is_time = wanted.planned.cause != Cause::Balance || policy.auto_balance && is_quiet;
        is_able && is_time && shard.is_some_and(|shard| shard.change.is_none() && is_led(shard, health))
    };
    let wanted = wanted(policy, catalog, health, now).into_iter().map(|wanted| to_the_living(catalog, wanted));
    let mut begun = BTreeSet::new();
    let wanted = wanted.filter(is_due).filter(|wanted| begun.insert(wanted.planned.shard)).take(room);
    let begin = |wanted: Wanted| Command::BeginChange {
        shard: wanted.planned.shard,
        old: wanted.old,
        to: wanted.planned.to,
        cause: wanted.planned.cause,
    };
    wanted.map(begin).collect()
}

/// A node that has died keeps its place in the plan until it is given up. What cannot wait for it goes to another one meanwhile.
fn to_the_living(catalog: &Catalog, wanted: Wanted) -> Wanted {
    let is_able = |node: &Member| node.is_alive && node.state == NodeState::Active;
    let planned = wanted.planned;
    let is_waiting = !catalog.nodes.get(&planned.to).is_some_and(is_able) && planned.cause != Cause::Balance;
    let Some(shard) = catalog.shards.get(&planned.shard).filter(|_| is_waiting && !is(Bug::DeadTargetBlocksMoves))
    else {
        return wanted;
    };
    let others = catalog.nodes.values().filter(|node| is_able(node) && !shard.is_on(node.id)).map(|node| node.id);
    let to = others.min_by_key(|node| (holds(catalog, *node).count(), *node)).unwrap_or(planned.to);
    Wanted { planned: PlannedMove { to, ..planned }, ..wanted }
}

/// Whether a change of the shard uses the budget. One that nobody carries out, or that takes longer than a dead node is waited for, must
/// not hold up the others: it goes on beside them if it can.
fn is_under_way(policy: &Policy, shard: &Shard, health: &Health, now: Duration) -> bool {
    if is(Bug::DeadTargetBlocksMoves) {
        return shard.change.is_some();
    }
    let is_new = |change: &Change| health.moving_for(change.new.id, now) < policy.repair_after;
    shard.change.filter(|change| !change.is_cancelled).is_some_and(|change| is_new(&change))
        && health.membership(shard.id).is_some()
}

/// Whether a node will get no replicas and keep none: by command, or because it is dead for too long.
fn is_given_up(policy: &Policy, catalog: &Catalog, health: &Health, now: Duration, id: NodeId) -> bool {
    catalog.nodes.get(&id).is_none_or(|node| {
        node.state != NodeState::Active || !node.is_alive && health.dead_for(id, now) >= policy.repair_after
    })
}

/// Whether the shard has a leader whose group is as the catalog says.
fn is_led(shard: &Shard, health: &Health) -> bool {
    let membership = health.membership(shard.id);
    membership.is_some_and(|membership| membership.is_settled && ids(&membership.voters) == ids(&shard.replicas))
}

/// All moves that bring the cluster to rest from where the moves under way will leave it, most urgent first.
pub(crate) fn wanted(policy: &Policy, catalog: &Catalog, health: &Health, now: Duration) -> Vec<Wanted> {
    let replication = catalog.cluster.as_ref().map_or(1, |cluster| cluster.replication);
    let is_given_up = |id: NodeId| is_given_up(policy, catalog, health, now, id);
    let candidates: Vec<Candidate> = catalog
        .nodes
        .values()
        .filter(|node| !is_given_up(node.id))
        .map(|node| Candidate { node: node.id, zone: node.zone.clone() })
        .collect();
    let placed = |shard: &Shard| {
        let kept = shard.target().into_iter().filter(|replica| !health.is_lost(replica.id));
        Placed { shard: shard.id, nodes: kept.map(|replica| replica.node).collect() }
    };
    let placed: Vec<Placed> = catalog.shards.values().map(placed).collect();
    let changes = moves::plan(&placed, &candidates, replication);
    let wanted = |change: moves::Change| {
        let replicas = &catalog.shards.get(&change.shard)?.replicas;
        let old = match change.from {
            Some(from) => replicas.iter().find(|replica| replica.node == from),
            None => replicas.iter().find(|replica| health.is_lost(replica.id)),
        };
        let cause = match change.from.and_then(|from| catalog.nodes.get(&from)) {
            Some(from) if from.state == NodeState::Draining => Cause::Drain,
            Some(from) if !is_given_up(from.id) => Cause::Balance,
            _ => Cause::Repair,
        };
        let from = change.from.or(old.map(|old| old.node));
        let planned = PlannedMove { shard: change.shard, from, to: change.to, cause };
        Some(Wanted { planned, old: old.map(|old| old.id) })
    };
    changes.into_iter().filter_map(wanted).collect()
}

#[cfg(test)]
#[path = "moves_tests.rs"]
mod tests;

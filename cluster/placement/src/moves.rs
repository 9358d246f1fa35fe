//! Plans replica moves when nodes join, leave or fail: the fewest changes that reach a stable placement.
//!
//! A placement is stable when all replicas are on candidate nodes and, in this order of priority:
//! 1. As few pairs of a shard's replicas as possible share a zone.
//! 2. The replicas of each keyspace are spread over the nodes as evenly as that allows.
//! 3. The totals over both keyspaces are as even as that allows.
//!
//! With one zone, every node then has the floor or the ceiling of the average, both per keyspace and in total. Such a
//! placement always exists: the fractional solution `x[shard][node] = replicas / nodes` meets every bound, and the
//! bounds are nested, so the problem is a network flow and also has an integral solution.
//!
//! Among the stable placements, the flow picks one that keeps the most replicas in place. Each step of the plan puts
//! one more replica in its final place, so the plan has the fewest steps, and replanning after any of them gives one
//! step fewer.
//!
//! The plan can be longer than the count of evacuated, missing and surplus replicas. If every underloaded node already
//! holds a shard, another shard's replica has to move first.
//!
//! All this holds for one collection. Several are planned one after another, each against the load of the others. Every
//! balancing plan lowers a sum of squared loads that all of them share, so repeated planning comes to an end.

use crate::balance::{BalanceNetwork, CHANGE_COST, ShardCountsByNode, by_collection};
use crate::flow::ZERO_COST;
use crate::initial::CandidateNode;
use docent_types::{NodeId, ShardId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The nodes of a shard's replicas, as they will be once the moves in progress have finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardAssignment {
    pub shard: ShardId,
    /// The nodes that hold a replica of the shard.
    pub nodes: Vec<NodeId>,
}

impl ShardAssignment {
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (ShardId, NodeId)> {
        self.nodes.iter().map(|node| (self.shard, *node))
    }
}

/// One step of a plan, which moves a replica to another node or adds a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveStep {
    pub shard: ShardId,
    /// The node that gives up its replica, or `None` if a replica is added.
    pub from: Option<NodeId>,
    /// The node that receives a replica. It does not hold this shard yet.
    pub to: NodeId,
}

type NodeSet = BTreeSet<NodeId>;
type ZonesByNode<'a> = BTreeMap<NodeId, &'a str>;

/// Returns the steps that make the placement stable, most urgent first.
///
/// Moves off nodes that may no longer hold replicas (evacuations) come first, then missing replicas, and then moves for
/// zone spread and balance. Within the first two groups, shards with the fewest replicas on candidates come first.
/// Steps of different shards may run concurrently or in any order, but the steps of one shard must run in the given
/// order.
///
/// `candidates` are the nodes that may hold replicas. A replica on any other node is evacuated, unless every candidate
/// already holds the shard. A shard grows to `replication` replicas, or to one on each candidate if there are fewer. A
/// shard with more replicas keeps its number.
pub fn plan(shards: &[ShardAssignment], candidates: &[CandidateNode], replication: u8) -> Vec<MoveStep> {
    let zones: ZonesByNode<'_> = candidates.iter().map(|candidate| (candidate.node, candidate.zone.as_str())).collect();
    let mut current = BTreeMap::<ShardId, NodeSet>::new();
    for assignment in shards {
        current.entry(assignment.shard).or_default().extend(&assignment.nodes);
    }
    let mut load = ShardCountsByNode::default();
    load.add(shards.iter().flat_map(ShardAssignment::replicas), 1);
    let mut target = BTreeMap::<ShardId, NodeSet>::new();
    for collection in by_collection(shards) {
        load.add(collection.iter().flat_map(|assignment| assignment.replicas()), -1);
        let own = collection.iter().map(|assignment| (assignment.shard, current[&assignment.shard].clone())).collect();
        for (shard, nodes) in stable_placement(&own, &zones, replication, &load) {
            load.add(nodes.iter().map(|node| (shard, *node)), 1);
            target.insert(shard, nodes);
        }
    }
    let no_nodes = NodeSet::new();
    let shard_plans = current
        .iter()
        .map(|(shard, nodes)| ShardMovePlan::new(*shard, nodes, target.get(shard).unwrap_or(&no_nodes), &zones));
    order_by_priority(shard_plans.collect(), &current, &zones)
}

/// Returns the candidates that hold each shard of one collection once the plan has been executed.
pub(crate) fn stable_placement(
    current: &BTreeMap<ShardId, NodeSet>,
    zones: &ZonesByNode<'_>,
    replication: u8,
    others: &ShardCountsByNode,
) -> BTreeMap<ShardId, NodeSet> {
    let mut network = BalanceNetwork::new(zones.keys().copied(), others);
    let mut shard_demands = Vec::new();
    for (&shard, nodes) in current {
        let shard_vertex = network.add_shard();
        let mut zone_vertices = BTreeMap::new();
        for (&node, &zone) in zones {
            let zone_vertex = *zone_vertices.entry(zone).or_insert_with(|| network.add_zone(shard_vertex));
            let cost = if nodes.contains(&node) { ZERO_COST } else { CHANGE_COST };
            network.add_candidate(zone_vertex, shard, node, cost);
        }
        let replica_count = nodes.len().max(usize::from(replication)).min(zones.len());
        shard_demands.push((shard_vertex, replica_count));
    }

    for (shard_vertex, replica_count) in shard_demands {
        for _ in 0..replica_count {
            // This always succeeds, because a shard has at least as many candidates as replicas.
            network.assign_one(shard_vertex);
        }
    }

    let mut target = BTreeMap::<ShardId, NodeSet>::new();
    for (shard, node) in network.assignments() {
        target.entry(shard).or_default().insert(node);
    }
    target
}

/// The steps of one shard. They are executed in order: first `evacuate`, then `grow`, then `balance`.
struct ShardMovePlan {
    /// The number of replicas on candidates before any step.
    alive_replicas: usize,
    evacuate: Vec<MoveStep>,
    grow: Vec<MoveStep>,
    balance: VecDeque<BalanceStep>,
}

/// A move of a replica from one candidate node to another, to balance the load.
#[derive(Clone, Copy)]
struct BalanceStep {
    step: MoveStep,
    /// By how much the move reduces the pairs of replicas that share a zone. It is never negative; see
    /// [`ShardMovePlan::plan_balancing`].
    zone_gain: i64,
}

impl ShardMovePlan {
    /// Plans the steps that take one shard's replicas from the `current` nodes to the `target` nodes.
    ///
    /// The keys of `zones` are the candidates. A replica on any other node has to be evacuated.
    fn new(shard: ShardId, current: &NodeSet, target: &NodeSet, zones: &ZonesByNode<'_>) -> ShardMovePlan {
        let (mut alive, to_evacuate): (NodeSet, NodeSet) = current.iter().partition(|node| zones.contains_key(node));
        let leaving: NodeSet = alive.difference(target).copied().collect();
        let mut arriving: NodeSet = target.difference(current).copied().collect();
        let mut plan = ShardMovePlan {
            alive_replicas: alive.len(),
            evacuate: Vec::new(),
            grow: Vec::new(),
            balance: VecDeque::new(),
        };

        // Balancing needs one arriving node for each leaving one. The other arriving nodes are used for repairs: they
        // first take over the evacuated replicas, and then receive additional ones.
        let repair_count = arriving.len().saturating_sub(leaving.len());
        let mut to_evacuate = to_evacuate.into_iter();
        for _ in 0..repair_count {
            let Some(to) = node_in_least_used_zone(&arriving, &alive, zones) else { break };
            arriving.remove(&to);
            alive.insert(to);
            match to_evacuate.next() {
                Some(from) => plan.evacuate.push(MoveStep { shard, from: Some(from), to }),
                None => plan.grow.push(MoveStep { shard, from: None, to }),
            }
        }
        plan.plan_balancing(shard, alive, leaving, arriving, zones);
        plan
    }

    /// Pairs the nodes that the shard leaves with those that it arrives on, starting with the pair that most improves
    /// the zone spread.
    ///
    /// No step worsens the spread. The number of pairs that share a zone is convex in each zone's replica count and
    /// minimal in the target placement, so some exchange towards the target never increases it (the exchange property
    /// of M-convex functions: Murota, "Discrete Convex Analysis", 2003).
    fn plan_balancing(
        &mut self,
        shard: ShardId,
        mut alive: NodeSet,
        mut leaving: NodeSet,
        mut arriving: NodeSet,
        zones: &ZonesByNode<'_>,
    ) {
        while !leaving.is_empty() {
            let exchanges = leaving.iter().flat_map(|&from| arriving.iter().map(move |&to| (from, to)));
            let gains = exchanges.map(|(from, to)| {
                // The leaving replica must not count as a neighbour of the arriving one.
                let is_same_zone = zones.get(&from) == zones.get(&to);
                let pairs_removed = count_in_same_zone(from, &alive, zones);
                let pairs_added = count_in_same_zone(to, &alive, zones) - i64::from(is_same_zone);
                (Reverse(pairs_removed - pairs_added), from, to)
            });
            let Some((Reverse(zone_gain), from, to)) = gains.min() else { break };
            alive.remove(&from);
            alive.insert(to);
            leaving.remove(&from);
            arriving.remove(&to);
            self.balance.push_back(BalanceStep { step: MoveStep { shard, from: Some(from), to }, zone_gain });
        }
    }
}

/// Returns the node among `choices` whose zone has the fewest of `replicas`. Ties go to the lowest node id.
fn node_in_least_used_zone(choices: &NodeSet, replicas: &NodeSet, zones: &ZonesByNode<'_>) -> Option<NodeId> {
    choices.iter().copied().min_by_key(|&node| (count_in_same_zone(node, replicas, zones), node))
}

/// Returns how many of `nodes`, other than `node` itself, are in the zone of `node`.
fn count_in_same_zone(node: NodeId, nodes: &NodeSet, zones: &ZonesByNode<'_>) -> i64 {
    let zone = zones.get(&node);
    nodes.iter().filter(|&&other| other != node && zones.get(&other) == zone).count() as i64
}

/// Merges the plans of all shards into one list, most urgent first.
fn order_by_priority(
    mut shard_plans: Vec<ShardMovePlan>,
    current: &BTreeMap<ShardId, NodeSet>,
    zones: &ZonesByNode<'_>,
) -> Vec<MoveStep> {
    let mut steps = repair_steps(&shard_plans);

    // Count the replicas that each candidate has after the repairs.
    let mut loads = BTreeMap::<NodeId, i64>::new();
    for &node in current.values().flatten().filter(|node| zones.contains_key(node)) {
        *loads.entry(node).or_default() += 1;
    }
    for step in &steps {
        *loads.entry(step.to).or_default() += 1;
    }

    shard_plans.retain(|plan| !plan.balance.is_empty());
    while let Some(step) = pop_best_balance_step(&mut shard_plans, &loads) {
        if let Some(from) = step.from {
            *loads.entry(from).or_default() -= 1;
        }
        *loads.entry(step.to).or_default() += 1;
        steps.push(step);
    }
    steps
}

/// Returns all evacuations and then all additions of replicas. In both groups, shards with fewer replicas on candidates
/// come first.
fn repair_steps(shard_plans: &[ShardMovePlan]) -> Vec<MoveStep> {
    let mut evacuations = Vec::new();
    let mut additions = Vec::new();
    for plan in shard_plans {
        // Each step adds a replica on a candidate, which makes the shard's next step less urgent.
        evacuations.extend(plan.evacuate.iter().zip(plan.alive_replicas..));
        additions.extend(plan.grow.iter().zip(plan.alive_replicas + plan.evacuate.len()..));
    }
    evacuations.sort_by_key(|&(step, alive_replicas)| (alive_replicas, step.shard));
    additions.sort_by_key(|&(step, alive_replicas)| (alive_replicas, step.shard));
    evacuations.into_iter().chain(additions).map(|(step, _)| *step).collect()
}

/// Removes and returns the best of the shards' next balancing steps: that with the largest zone gain, and then with the
/// largest difference in load between its two nodes.
fn pop_best_balance_step(shard_plans: &mut [ShardMovePlan], loads: &BTreeMap<NodeId, i64>) -> Option<MoveStep> {
    let load = |node: NodeId| loads.get(&node).copied().unwrap_or(0);
    let next_steps = shard_plans.iter_mut().filter_map(|plan| {
        let BalanceStep { step, zone_gain } = *plan.balance.front()?;
        let load_difference = step.from.map_or(0, load) - load(step.to);
        let priority = (Reverse(zone_gain), Reverse(load_difference), step.shard);
        Some((priority, plan))
    });
    let (_, best_plan) = next_steps.min_by_key(|(priority, _)| *priority)?;
    Some(best_plan.balance.pop_front()?.step)
}

#[cfg(test)]
mod tests;

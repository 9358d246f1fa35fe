//! The flow network that both the replica planner and the leader planner solve: an assignment of shards to nodes.
//!
//! Each additional unit on a node costs more than the previous one, first within a keyspace and then in total, so the
//! total cost is a sum of squared loads. That sum is smallest exactly when the loads are as even as the arcs allow,
//! which gives an optimal semi-matching (Harvey, Ladner, Lovasz, Tamir, "Semi-matchings for bipartite graphs and load
//! balancing", 2006).
//!
//! One network holds one collection, so the work grows only linearly with their number. A collection's own shards are
//! spread first, because it may be the only busy one. The load of the others decides among equally even choices.

use crate::flow::{ArcId, Cost, FlowNetwork, Vertex, ZERO_COST, add_costs, cost};
use crate::moves::ShardAssignment;
use docent_types::{Keyspace, NodeId, ShardId};
use std::collections::BTreeMap;

// The indexes of the components of a cost, most important first.
const ZONE_SHARING_LEVEL: usize = 0;
const KEYSPACE_LOAD_LEVEL: usize = 1;
const TOTAL_LOAD_LEVEL: usize = 2;
const CHANGE_LEVEL: usize = 3;

/// The cost of a choice that differs from the current placement.
pub(crate) const CHANGE_COST: Cost = cost(CHANGE_LEVEL, 1);

/// The number of replicas, or of leaders, that each node has in each keyspace.
#[derive(Default)]
pub(crate) struct ShardCountsByNode(BTreeMap<(Keyspace, NodeId), i64>);

impl ShardCountsByNode {
    /// Adds `amount`, which may be negative, for each assignment of a shard to a node.
    pub(crate) fn add(&mut self, assignments: impl IntoIterator<Item = (ShardId, NodeId)>, amount: i64) {
        for (shard, node) in assignments {
            *self.0.entry((shard.keyspace, node)).or_default() += amount;
        }
    }

    fn get(&self, keyspace: Keyspace, node: NodeId) -> i64 {
        self.0.get(&(keyspace, node)).copied().unwrap_or(0)
    }
}

/// Groups shards by their collection.
pub(crate) fn by_collection(shards: &[ShardAssignment]) -> impl Iterator<Item = Vec<&ShardAssignment>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for assignment in shards {
        groups.entry(assignment.shard.collection).or_default().push(assignment);
    }
    groups.into_values()
}

/// A flow network from shards to nodes, in which each unit of flow assigns a shard to a node.
pub(crate) struct BalanceNetwork {
    network: FlowNetwork,
    sink: Vertex,
    /// The vertex that collects each node's load in each keyspace.
    loads: BTreeMap<(Keyspace, NodeId), Vertex>,
    candidates: Vec<CandidateArc>,
}

/// A possible assignment of a shard to a node. It is chosen if its arc carries flow.
struct CandidateArc {
    shard: ShardId,
    node: NodeId,
    arc: ArcId,
}

impl BalanceNetwork {
    /// Creates a network with these nodes and no shards. `others` is the load of the other collections.
    pub(crate) fn new(nodes: impl Iterator<Item = NodeId>, others: &ShardCountsByNode) -> BalanceNetwork {
        let mut network = FlowNetwork::default();
        let sink = network.add_vertex();
        let mut loads = BTreeMap::new();
        for node in nodes {
            let total_load = network.add_vertex();
            let other_load = others.get(Keyspace::Users, node) + others.get(Keyspace::Items, node);
            network.add_arc(
                total_load,
                sink,
                i64::MAX,
                cost(TOTAL_LOAD_LEVEL, 2 * other_load + 1),
                cost(TOTAL_LOAD_LEVEL, 2),
            );
            for keyspace in [Keyspace::Users, Keyspace::Items] {
                let keyspace_load = network.add_vertex();
                // Successive units of flow cost 1, 3, 5 and so on, so n units cost n squared. This favors an even load.
                network.add_arc(
                    keyspace_load,
                    total_load,
                    i64::MAX,
                    add_costs(cost(KEYSPACE_LOAD_LEVEL, 1), cost(TOTAL_LOAD_LEVEL, 2 * others.get(keyspace, node))),
                    cost(KEYSPACE_LOAD_LEVEL, 2),
                );
                loads.insert((keyspace, node), keyspace_load);
            }
        }
        BalanceNetwork { network, sink, loads, candidates: Vec::new() }
    }

    /// Adds the source vertex of one shard.
    pub(crate) fn add_shard(&mut self) -> Vertex {
        self.network.add_vertex()
    }

    /// Adds a vertex for one zone of a shard. The `k`-th unit through it, counted from 0, costs the `k` new pairs of
    /// replicas that share the zone.
    pub(crate) fn add_zone(&mut self, shard_vertex: Vertex) -> Vertex {
        let zone = self.network.add_vertex();
        self.network.add_arc(shard_vertex, zone, i64::MAX, ZERO_COST, cost(ZONE_SHARING_LEVEL, 1));
        zone
    }

    /// Allows one unit from `source`, a shard's vertex or one of its zones, to assign `shard` to `node`. A node that
    /// was not given to [`Self::new`] is ignored.
    pub(crate) fn add_candidate(&mut self, source: Vertex, shard: ShardId, node: NodeId, cost: Cost) {
        if let Some(&load) = self.loads.get(&(shard.keyspace, node)) {
            let arc = self.network.add_arc(source, load, 1, cost, ZERO_COST);
            self.candidates.push(CandidateArc { shard, node, arc });
        }
    }

    /// Assigns a shard to one more node, possibly changing earlier assignments. Returns false if it has no candidate
    /// left.
    pub(crate) fn assign_one(&mut self, shard_vertex: Vertex) -> bool {
        self.network.send_unit(shard_vertex, self.sink)
    }

    /// Returns the assignments of the current solution.
    pub(crate) fn assignments(&self) -> impl Iterator<Item = (ShardId, NodeId)> + '_ {
        let chosen = self.candidates.iter().filter(|candidate| self.network.units(candidate.arc) > 0);
        chosen.map(|candidate| (candidate.shard, candidate.node))
    }
}

//! The network both planners share: shards choose nodes, and every unit a node takes in one keyspace, then in all, is dearer than
//! the one before. The sum of squares is least exactly where loads are as even as the arcs allow, which is what makes an
//! optimal semi-matching (Harvey, Ladner, Lovasz, Tamir, "Semi-matchings for bipartite graphs and load balancing", 2006).

use crate::flow::{ArcId, Cost, FlowNetwork, Vertex, ZERO_COST, cost};
use docent_types::{Keyspace, NodeId, ShardId};
use std::collections::BTreeMap;

// The levels of a cost, the weightiest first.
const ZONE_SHARING_LEVEL: usize = 0;
const KEYSPACE_LOAD_LEVEL: usize = 1;
const TOTAL_LOAD_LEVEL: usize = 2;
const CHANGE_LEVEL: usize = 3;

/// The cost of a choice that differs from the current placement.
pub(crate) const CHANGE_COST: Cost = cost(CHANGE_LEVEL, 1);

/// Shards on one side, nodes on the other.
pub(crate) struct BalanceNetwork {
    network: FlowNetwork,
    sink: Vertex,
    loads: BTreeMap<(Keyspace, NodeId), Vertex>,
    choices: Vec<(ShardId, NodeId, ArcId)>,
}

impl BalanceNetwork {
    /// Among `nodes`, no shard yet.
    pub(crate) fn new(nodes: impl Iterator<Item = NodeId>) -> BalanceNetwork {
        let mut network = FlowNetwork::default();
        let sink = network.add_vertex();
        let mut loads = BTreeMap::new();
        for node in nodes {
            let all = network.add_vertex();
            network.add_arc(all, sink, i64::MAX, cost(TOTAL_LOAD_LEVEL, 1), cost(TOTAL_LOAD_LEVEL, 2));
            for keyspace in [Keyspace::Users, Keyspace::Items] {
                let load = network.add_vertex();
                // 1 + 3 + 5 + ...: n units cost n squared.
                network.add_arc(load, all, i64::MAX, cost(KEYSPACE_LOAD_LEVEL, 1), cost(KEYSPACE_LOAD_LEVEL, 2));
                loads.insert((keyspace, node), load);
            }
        }
        BalanceNetwork { network, sink, loads, choices: Vec::new() }
    }

    /// Something that chooses: a shard.
    pub(crate) fn add_shard(&mut self) -> Vertex {
        self.network.add_vertex()
    }

    /// One zone of a chooser: unit `k` in it makes `k` pairs that share the zone.
    pub(crate) fn add_zone(&mut self, chooser: Vertex) -> Vertex {
        let zone = self.network.add_vertex();
        self.network.add_arc(chooser, zone, i64::MAX, ZERO_COST, cost(ZONE_SHARING_LEVEL, 1));
        zone
    }

    /// `chooser` may put `shard` on `node`, at most once, for `price`. A node outside those given to [`Self::new`] is no choice.
    pub(crate) fn add_candidate(&mut self, chooser: Vertex, shard: ShardId, node: NodeId, price: Cost) {
        if let Some(&load) = self.loads.get(&(shard.keyspace, node)) {
            let arc = self.network.add_arc(chooser, load, 1, price, ZERO_COST);
            self.choices.push((shard, node, arc));
        }
    }

    /// `chooser` takes one more node. False where it has all that it was offered.
    pub(crate) fn assign_one(&mut self, chooser: Vertex) -> bool {
        self.network.send_unit(chooser, self.sink)
    }

    /// The assignments in the solution.
    pub(crate) fn assignments(&self) -> impl Iterator<Item = (ShardId, NodeId)> + '_ {
        let taken = self.choices.iter().filter(|(.., arc)| self.network.units(*arc) > 0);
        taken.map(|&(shard, node, _)| (shard, node))
    }
}

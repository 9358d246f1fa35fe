//! Minimum-cost flow with convex arc costs, which both planners use.
//!
//! The algorithm is successive shortest paths with node potentials (Ahuja, Magnanti, Orlin, "Network Flows", 1993,
//! sections 9.7 and 14.5). A path may reverse units that were sent earlier, as an augmenting path does (Berge, 1957),
//! so no early choice can prevent the optimum. Flows are integral because capacities are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A cost with four levels, compared lexicographically: no amount on a later level outweighs one unit on an earlier
/// one.
pub(crate) type Cost = [i64; 4];
pub(crate) const ZERO_COST: Cost = [0; 4];

/// Returns a cost of `amount` on one level and 0 on the others.
pub(crate) const fn cost(level: usize, amount: i64) -> Cost {
    let mut cost = ZERO_COST;
    cost[level] = amount;
    cost
}

pub(crate) fn add_costs(a: Cost, b: Cost) -> Cost {
    std::array::from_fn(|level| a[level] + b[level])
}

fn subtract_costs(a: Cost, b: Cost) -> Cost {
    std::array::from_fn(|level| a[level] - b[level])
}

/// A vertex of a [`FlowNetwork`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Vertex(usize);

/// Identifies a directed arc of a [`FlowNetwork`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArcId(usize);

/// An arc on which unit `k`, counted from 0, costs `first_unit_cost + k * cost_step`. The step is never negative, so
/// the cost is convex.
struct FlowArc {
    from: Vertex,
    to: Vertex,
    units: i64,
    capacity: i64,
    first_unit_cost: Cost,
    cost_step: Cost,
}

impl FlowArc {
    fn unit_cost(&self, unit: i64) -> Cost {
        std::array::from_fn(|level| self.first_unit_cost[level] + unit * self.cost_step[level])
    }

    /// Returns the next vertex and the cost of crossing this arc from `vertex` in the residual network. From the tail
    /// this adds a unit, and from the head it removes one.
    fn residual_step(&self, vertex: Vertex) -> Option<(Vertex, Cost)> {
        if self.from == vertex {
            (self.units < self.capacity).then(|| (self.to, self.unit_cost(self.units)))
        } else {
            (self.units > 0).then(|| (self.from, subtract_costs(ZERO_COST, self.unit_cost(self.units - 1))))
        }
    }
}

/// A network together with its flow, which always has the minimum cost for the units sent so far.
#[derive(Default)]
pub(crate) struct FlowNetwork {
    arcs: Vec<FlowArc>,
    incident_arcs: Vec<Vec<ArcId>>,
    /// Keeps the cost of every residual step from `v` to `w` at or above `potential[w] - potential[v]`, so that
    /// Dijkstra's algorithm applies (Edmonds and Karp, 1972).
    potential: Vec<Cost>,
}

/// The cheapest known path to a vertex.
#[derive(Clone, Copy)]
struct PathLabel {
    cost: Cost,
    via_arc: Option<ArcId>,
    is_settled: bool,
}

impl FlowNetwork {
    /// Adds a vertex. Among paths of equal cost, the search prefers vertices that were added earlier.
    pub(crate) fn add_vertex(&mut self) -> Vertex {
        self.incident_arcs.push(Vec::new());
        self.potential.push(ZERO_COST);
        Vertex(self.incident_arcs.len() - 1)
    }

    /// Adds an arc for up to `capacity` units, of which unit `k` costs `first_unit_cost + k * cost_step`.
    ///
    /// Neither cost may be negative, and no arc may be added after the first [`Self::send_unit`], because the
    /// potentials would no longer be valid.
    pub(crate) fn add_arc(
        &mut self,
        from: Vertex,
        to: Vertex,
        capacity: i64,
        first_unit_cost: Cost,
        cost_step: Cost,
    ) -> ArcId {
        let id = ArcId(self.arcs.len());
        self.arcs.push(FlowArc { from, to, units: 0, capacity, first_unit_cost, cost_step });
        self.incident_arcs[from.0].push(id);
        self.incident_arcs[to.0].push(id);
        id
    }

    /// Returns the flow on an arc.
    pub(crate) fn units(&self, arc: ArcId) -> i64 {
        self.arcs[arc.0].units
    }

    /// Sends one unit along a cheapest path. Returns false and changes nothing if there is no path.
    pub(crate) fn send_unit(&mut self, from: Vertex, to: Vertex) -> bool {
        let labels = self.shortest_paths(from, to);
        let Some(PathLabel { cost: path_cost, is_settled: true, .. }) = labels[to.0] else { return false };
        for (potential, label) in self.potential.iter_mut().zip(&labels) {
            if let Some(label) = label
                && label.is_settled
            {
                *potential = add_costs(*potential, subtract_costs(label.cost, path_cost));
            }
        }

        // Walk the path backwards, adding a unit to forward arcs and removing one from reversed arcs.
        let mut vertex = to;
        while let Some(arc_id) = labels[vertex.0].and_then(|label| label.via_arc) {
            let arc = &mut self.arcs[arc_id.0];
            if arc.to == vertex {
                arc.units += 1;
                vertex = arc.from;
            } else {
                arc.units -= 1;
                vertex = arc.to;
            }
        }
        true
    }

    /// Runs Dijkstra's algorithm on the costs reduced by the potentials, which are never negative. It stops once `to`
    /// is settled.
    fn shortest_paths(&self, from: Vertex, to: Vertex) -> Vec<Option<PathLabel>> {
        let mut labels: Vec<Option<PathLabel>> = vec![None; self.incident_arcs.len()];
        labels[from.0] = Some(PathLabel { cost: ZERO_COST, via_arc: None, is_settled: false });
        let mut queue = BinaryHeap::from([Reverse((ZERO_COST, from))]);
        while let Some(Reverse((cost, vertex))) = queue.pop() {
            match &mut labels[vertex.0] {
                Some(label) if !label.is_settled => label.is_settled = true,
                _ => continue,
            }
            if vertex == to {
                break;
            }
            for &arc_id in &self.incident_arcs[vertex.0] {
                let Some((next, step_cost)) = self.arcs[arc_id.0].residual_step(vertex) else { continue };
                let reduced_cost =
                    subtract_costs(add_costs(step_cost, self.potential[vertex.0]), self.potential[next.0]);
                let cost = add_costs(cost, reduced_cost);
                if labels[next.0].is_none_or(|label| cost < label.cost) {
                    labels[next.0] = Some(PathLabel { cost, via_arc: Some(arc_id), is_settled: false });
                    queue.push(Reverse((cost, next)));
                }
            }
        }
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_unit_is_rerouted_for_a_later_one() {
        // a reaches x cheaply and y at a cost, and b reaches only x. The unit from b must therefore move the one from a
        // to y.
        let mut network = FlowNetwork::default();
        let [sink, a, b, x, y] = std::array::from_fn(|_| network.add_vertex());
        let ax = network.add_arc(a, x, 1, ZERO_COST, ZERO_COST);
        let ay = network.add_arc(a, y, 1, cost(3, 1), ZERO_COST);
        let bx = network.add_arc(b, x, 1, ZERO_COST, ZERO_COST);
        for node in [x, y] {
            network.add_arc(node, sink, 1, ZERO_COST, ZERO_COST);
        }
        assert!(network.send_unit(a, sink));
        assert_eq!((network.units(ax), network.units(ay)), (1, 0));
        assert!(network.send_unit(b, sink));
        assert_eq!((network.units(ax), network.units(ay), network.units(bx)), (0, 1, 1));
        assert!(!network.send_unit(b, sink), "no more flow should fit, because both nodes are full");
    }

    #[test]
    fn an_earlier_level_outweighs_any_amount_of_a_later_one() {
        let mut network = FlowNetwork::default();
        let [sink, a, x, y] = std::array::from_fn(|_| network.add_vertex());
        let expensive = network.add_arc(a, x, 1, cost(0, 1), ZERO_COST);
        let cheap = network.add_arc(a, y, 1, cost(1, 1_000_000), ZERO_COST);
        network.add_arc(x, sink, 1, ZERO_COST, ZERO_COST);
        network.add_arc(y, sink, 1, ZERO_COST, ZERO_COST);
        assert!(network.send_unit(a, sink));
        assert_eq!((network.units(expensive), network.units(cheap)), (0, 1));
    }

    #[test]
    fn convex_costs_spread_the_flow_evenly() {
        let mut network = FlowNetwork::default();
        let [sink, a, x, y] = std::array::from_fn(|_| network.add_vertex());
        let arcs = [x, y].map(|node| {
            network.add_arc(node, sink, i64::MAX, cost(1, 1), cost(1, 2));
            network.add_arc(a, node, i64::MAX, ZERO_COST, ZERO_COST)
        });
        assert!((0..7).all(|_| network.send_unit(a, sink)));
        assert_eq!(arcs.map(|arc| network.units(arc)), [4, 3]);
    }
}

//! Cheapest flow through a network whose arcs grow dearer with each unit: what both planners stand on.
//!
//! Successive shortest paths with node potentials, over convex arc costs (Ahuja, Magnanti, Orlin, "Network Flows", 1993, sections
//! 9.7 and 14.5). A path may take back units sent before, so that it is an augmenting path in the sense of Berge (1957): no
//! choice of an earlier unit stands in the way of the best whole. Flows are integral because capacities are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A cost in levels, compared level by level: no amount of a later level outweighs one unit of an earlier one.
pub(crate) type Cost = [i64; 4];
/// Nothing to pay.
pub(crate) const ZERO_COST: Cost = [0; 4];

/// `unit` on one level.
pub(crate) const fn cost(level: usize, unit: i64) -> Cost {
    let mut cost = ZERO_COST;
    cost[level] = unit;
    cost
}

fn add_costs(a: Cost, b: Cost) -> Cost {
    std::array::from_fn(|level| a[level] + b[level])
}

fn subtract_costs(a: Cost, b: Cost) -> Cost {
    std::array::from_fn(|level| a[level] - b[level])
}

/// A place that flow passes through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Vertex(usize);

/// A way from one vertex to another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArcId(usize);

/// Unit `k` (from 0) that passes costs `first + k * step`; `step` is never negative, so that the cost is convex.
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

    /// The vertex and cost of one residual step from `at`: adding a unit from the tail, or removing one from the head.
    fn residual_step(&self, at: Vertex) -> Option<(Vertex, Cost)> {
        if self.from == at {
            (self.units < self.capacity).then(|| (self.to, self.unit_cost(self.units)))
        } else {
            (self.units > 0).then(|| (self.from, subtract_costs(ZERO_COST, self.unit_cost(self.units - 1))))
        }
    }
}

/// A network and the flow in it, which is at all times the cheapest one that carries what was sent.
#[derive(Default)]
pub(crate) struct FlowNetwork {
    arcs: Vec<FlowArc>,
    incident_arcs: Vec<Vec<ArcId>>,
    /// Keeps the price of every open step from `v` to `w` at or above `potential[w] - potential[v]` (Edmonds and Karp, 1972).
    potential: Vec<Cost>,
}

/// The cheapest way to a vertex known so far.
#[derive(Clone, Copy)]
struct PathLabel {
    cost: Cost,
    via_arc: Option<ArcId>,
    is_settled: bool,
}

impl FlowNetwork {
    /// One more vertex. Among equally cheap ways the search prefers vertices made earlier.
    pub(crate) fn add_vertex(&mut self) -> Vertex {
        self.incident_arcs.push(Vec::new());
        self.potential.push(ZERO_COST);
        Vertex(self.incident_arcs.len() - 1)
    }

    /// An arc for up to `units_max` units, of which unit `k` costs `first + k * step`. Neither may be negative, and no arc
    /// may be added after the first [`Self::send`]: the potentials start from costs that are not below zero.
    pub(crate) fn add_arc(&mut self, from: Vertex, to: Vertex, units_max: i64, first: Cost, step: Cost) -> ArcId {
        let id = ArcId(self.arcs.len());
        self.arcs.push(FlowArc { from, to, units: 0, capacity: units_max, first_unit_cost: first, cost_step: step });
        self.incident_arcs[from.0].push(id);
        self.incident_arcs[to.0].push(id);
        id
    }

    /// Units that pass an arc.
    pub(crate) fn units(&self, arc: ArcId) -> i64 {
        self.arcs[arc.0].units
    }

    /// Sends one unit along a cheapest path. False, and nothing is sent, where no path is left.
    pub(crate) fn send_unit(&mut self, from: Vertex, to: Vertex) -> bool {
        let reached = self.shortest_paths(from, to);
        let Some(length) = reached[to.0].filter(|reached| reached.is_settled).map(|reached| reached.cost) else {
            return false;
        };
        for (potential, reached) in self.potential.iter_mut().zip(&reached) {
            if let Some(reached) = reached.filter(|reached| reached.is_settled) {
                *potential = add_costs(*potential, subtract_costs(reached.cost, length));
            }
        }
        let mut at = to;
        while let Some(arc) = reached[at.0].and_then(|reached| reached.via_arc) {
            let arc = &mut self.arcs[arc.0];
            let forward = arc.to == at;
            arc.units += if forward { 1 } else { -1 };
            at = if forward { arc.from } else { arc.to };
        }
        true
    }

    /// Dijkstra over prices reduced by the potentials, which are not negative; stops when `to` is settled.
    fn shortest_paths(&self, from: Vertex, to: Vertex) -> Vec<Option<PathLabel>> {
        let mut reached: Vec<Option<PathLabel>> = vec![None; self.incident_arcs.len()];
        reached[from.0] = Some(PathLabel { cost: ZERO_COST, via_arc: None, is_settled: false });
        let mut open = BinaryHeap::from([Reverse((ZERO_COST, from))]);
        while let Some(Reverse((cost, at))) = open.pop() {
            match &mut reached[at.0] {
                Some(here) if !here.is_settled => here.is_settled = true,
                _ => continue,
            }
            if at == to {
                break;
            }
            for &id in &self.incident_arcs[at.0] {
                let Some((next, price)) = self.arcs[id.0].residual_step(at) else { continue };
                let reduced = subtract_costs(add_costs(price, self.potential[at.0]), self.potential[next.0]);
                let cost = add_costs(cost, reduced);
                if reached[next.0].is_none_or(|known| cost < known.cost) {
                    reached[next.0] = Some(PathLabel { cost, via_arc: Some(id), is_settled: false });
                    open.push(Reverse((cost, next)));
                }
            }
        }
        reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_unit_makes_way_for_a_later_one() {
        // a reaches x (cheap) and y; b reaches x alone: b's unit pushes a's to y.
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
        assert!(!network.send_unit(b, sink), "both nodes are full");
    }

    #[test]
    fn an_earlier_level_outweighs_any_amount_of_a_later_one() {
        let mut network = FlowNetwork::default();
        let [sink, a, x, y] = std::array::from_fn(|_| network.add_vertex());
        let dear = network.add_arc(a, x, 1, cost(0, 1), ZERO_COST);
        let cheap = network.add_arc(a, y, 1, cost(1, 1_000_000), ZERO_COST);
        network.add_arc(x, sink, 1, ZERO_COST, ZERO_COST);
        network.add_arc(y, sink, 1, ZERO_COST, ZERO_COST);
        assert!(network.send_unit(a, sink));
        assert_eq!((network.units(dear), network.units(cheap)), (0, 1));
    }

    #[test]
    fn growing_prices_share_the_flow_out() {
        let mut network = FlowNetwork::default();
        let [sink, a, x, y] = std::array::from_fn(|_| network.add_vertex());
        let ways = [x, y].map(|node| {
            network.add_arc(node, sink, i64::MAX, cost(1, 1), cost(1, 2));
            network.add_arc(a, node, i64::MAX, ZERO_COST, ZERO_COST)
        });
        assert!((0..7).all(|_| network.send_unit(a, sink)));
        assert_eq!(ways.map(|way| network.units(way)), [4, 3]);
    }
}

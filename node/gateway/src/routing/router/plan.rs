//! Chooses which node serves which shards in a scatter-gather read.

use crate::id_generator::scramble;
use docent_types::{NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Assigns each shard to one of its candidate nodes, using few nodes. A shard without candidates is left out.
///
/// The local node gets every shard that it can serve. The others are assigned by greedy set cover: the next node is the
/// one that covers most of the remaining shards. Ties go to the node with fewer calls in flight, and then to a
/// pseudo-random one that depends on `salt`.
pub(crate) fn assign_shards_to_nodes(
    candidates_by_shard: &BTreeMap<ShardId, Vec<NodeId>>,
    local_node_id: NodeId,
    calls_in_flight: &BTreeMap<NodeId, u32>,
    salt: u64,
) -> BTreeMap<NodeId, Vec<ShardId>> {
    let mut plan: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
    let mut unassigned: BTreeMap<ShardId, &Vec<NodeId>> = BTreeMap::new();
    for (shard, candidates) in candidates_by_shard {
        if candidates.contains(&local_node_id) {
            plan.entry(local_node_id).or_default().push(*shard);
        } else {
            unassigned.insert(*shard, candidates);
        }
    }

    loop {
        let mut shards_by_node: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, candidates) in &unassigned {
            let distinct_nodes: BTreeSet<NodeId> = candidates.iter().copied().collect();
            for node in distinct_nodes {
                shards_by_node.entry(node).or_default().push(*shard);
            }
        }

        let best = shards_by_node.into_iter().min_by_key(|(node, shards)| {
            let call_count = calls_in_flight.get(node).copied().unwrap_or(0);
            let tie_breaker = scramble(node.0 ^ salt);
            (std::cmp::Reverse(shards.len()), call_count, tie_breaker)
        });
        let Some((node, shards)) = best else { return plan };
        unassigned.retain(|shard, _| !shards.contains(shard));
        plan.insert(node, shards);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;
    use proptest::prelude::*;

    fn shard(index: u16) -> ShardId {
        ShardId::in_default_collection(Keyspace::Items, index)
    }

    fn wanted(candidates: &[&[u64]]) -> BTreeMap<ShardId, Vec<NodeId>> {
        let nodes = |nodes: &&[u64]| nodes.iter().copied().map(NodeId).collect();
        (0..).map(shard).zip(candidates.iter().map(nodes)).collect()
    }

    #[test]
    fn the_local_node_serves_every_shard_that_it_hosts() {
        let plan =
            assign_shards_to_nodes(&wanted(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]), NodeId(2), &BTreeMap::new(), 7);
        assert_eq!(plan, BTreeMap::from([(NodeId(2), vec![shard(0), shard(1), shard(2)])]));
    }

    #[test]
    fn a_gateway_without_replicas_calls_few_nodes() {
        let plan = assign_shards_to_nodes(&wanted(&[&[1, 2], &[2, 3], &[2, 4]]), NodeId(9), &BTreeMap::new(), 7);
        assert_eq!(plan.keys().collect::<Vec<_>>(), [&NodeId(2)]);
    }

    #[test]
    fn equal_nodes_are_chosen_by_load_then_by_salt() {
        let load = BTreeMap::from([(NodeId(1), 5), (NodeId(3), 5)]);
        for salt in 0..20 {
            let plan = assign_shards_to_nodes(&wanted(&[&[1, 2, 3]]), NodeId(9), &load, salt);
            assert_eq!(plan.keys().collect::<Vec<_>>(), [&NodeId(2)]);
        }
        let chosen: BTreeSet<NodeId> = (0..50)
            .flat_map(|salt| {
                assign_shards_to_nodes(&wanted(&[&[1, 2, 3]]), NodeId(9), &BTreeMap::new(), salt).into_keys()
            })
            .collect();
        assert_eq!(chosen.len(), 3, "different salts should choose each of the tied nodes");
    }

    proptest! {
        #[test]
        fn every_shard_goes_to_one_of_its_candidates(
            candidates in proptest::collection::vec(proptest::collection::vec(1u64..6, 0..4), 0..12), me in 1u64..8, salt: u64
        ) {
            let slices: Vec<&[u64]> = candidates.iter().map(Vec::as_slice).collect();
            let wanted = wanted(&slices);
            let plan = assign_shards_to_nodes(&wanted, NodeId(me), &BTreeMap::new(), salt);
            let mut placed = BTreeSet::new();
            for (node, shards) in &plan {
                for shard in shards {
                    prop_assert!(wanted[shard].contains(node));
                    prop_assert!(placed.insert(*shard), "a shard was assigned to two nodes");
                    prop_assert!(*node == NodeId(me) || !wanted[shard].contains(&NodeId(me)));
                }
            }
            let coverable = wanted.values().filter(|nodes| !nodes.is_empty()).count();
            prop_assert_eq!(placed.len(), coverable);
        }
    }
}

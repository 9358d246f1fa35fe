//! Chooses each shard's leader so that no node leads more than its share.
//!
//! This is an optimal semi-matching of shards and eligible nodes (see `balance`). If an overloaded node has no shard in
//! common with an underloaded one, augmenting paths find a chain of transfers through other nodes.

use crate::balance::{BalanceNetwork, CHANGE_COST, ShardCountsByNode, by_collection};
use crate::flow::ZERO_COST;
use crate::moves::ShardAssignment;
use docent_types::{NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the preferred leader of each shard, chosen among its replicas on `eligible` nodes. Shards without such a
/// replica are omitted.
///
/// The choice minimizes, in this order: the sum of squared leader counts per keyspace, the same sum over both
/// keyspaces, and the number of shards whose leader is not their first eligible replica. Leader counts in a keyspace
/// therefore differ by at most 1 whenever the placement allows it. Several collections are decided one after another.
pub fn preferred_leaders(shards: &[ShardAssignment], eligible: &BTreeSet<NodeId>) -> BTreeMap<ShardId, NodeId> {
    let mut load = ShardCountsByNode::default();
    load.add(shards.iter().filter_map(|assignment| first_eligible(assignment, eligible)), 1);
    let mut leaders = BTreeMap::new();
    for collection in by_collection(shards) {
        load.add(collection.iter().filter_map(|assignment| first_eligible(assignment, eligible)), -1);
        let chosen = collection_leaders(&collection, eligible, &load);
        load.add(chosen.clone(), 1);
        leaders.extend(chosen);
    }
    leaders
}

/// Returns a shard with the node that leads it unless the balance needs another.
pub(crate) fn first_eligible(assignment: &ShardAssignment, eligible: &BTreeSet<NodeId>) -> Option<(ShardId, NodeId)> {
    let node = assignment.nodes.iter().find(|node| eligible.contains(node))?;
    Some((assignment.shard, *node))
}

/// Chooses the leaders of one collection, given those of the `others`.
pub(crate) fn collection_leaders(
    shards: &[&ShardAssignment],
    eligible: &BTreeSet<NodeId>,
    others: &ShardCountsByNode,
) -> BTreeMap<ShardId, NodeId> {
    let mut network = BalanceNetwork::new(eligible.iter().copied(), others);
    let mut shard_vertices = Vec::new();
    for assignment in shards {
        let shard_vertex = network.add_shard();
        let nodes = assignment.nodes.iter().filter(|&node| eligible.contains(node));
        for (rank, &node) in nodes.enumerate() {
            network.add_candidate(
                shard_vertex,
                assignment.shard,
                node,
                if rank == 0 { ZERO_COST } else { CHANGE_COST },
            );
        }
        shard_vertices.push(shard_vertex);
    }
    for shard_vertex in shard_vertices {
        // This fails for a shard without an eligible replica, which then gets no leader.
        network.assign_one(shard_vertex);
    }
    network.assignments().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;
    use proptest::prelude::*;

    type Leaders = BTreeMap<ShardId, NodeId>;

    fn assignment(keyspace: Keyspace, index: u16, nodes: &[u64]) -> ShardAssignment {
        ShardAssignment {
            shard: ShardId::in_default_collection(keyspace, index),
            nodes: nodes.iter().copied().map(NodeId).collect(),
        }
    }

    fn users(nodes: &[&[u64]]) -> Vec<ShardAssignment> {
        (0..).zip(nodes).map(|(index, nodes)| assignment(Keyspace::Users, index, nodes)).collect()
    }

    fn eligible(nodes: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        nodes.into_iter().map(NodeId).collect()
    }

    fn counts(leaders: &Leaders, keyspaces: &[Keyspace], eligible: &BTreeSet<NodeId>) -> Vec<i64> {
        let count_shards_led_by =
            |node: &NodeId| leaders.iter().filter(|(s, n)| keyspaces.contains(&s.keyspace) && *n == node).count();
        eligible.iter().map(|node| count_shards_led_by(node) as i64).collect()
    }

    fn range(counts: &[i64]) -> i64 {
        counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0)
    }

    const BOTH: [Keyspace; 2] = [Keyspace::Users, Keyspace::Items];

    /// Computes the objective of `preferred_leaders` independently: squared counts per keyspace, squared totals, and
    /// changes.
    fn objective(leaders: &Leaders, shards: &[ShardAssignment], eligible: &BTreeSet<NodeId>) -> [i64; 3] {
        let sum_of_squared_counts =
            |keyspaces| counts(leaders, keyspaces, eligible).into_iter().map(|n| n * n).sum::<i64>();
        let first = first(shards, eligible);
        let changes = leaders.iter().filter(|(shard, node)| first[shard] != **node).count();
        [
            sum_of_squared_counts(&BOTH[..1]) + sum_of_squared_counts(&BOTH[1..]),
            sum_of_squared_counts(&BOTH),
            changes as i64,
        ]
    }

    fn first(shards: &[ShardAssignment], eligible: &BTreeSet<NodeId>) -> Leaders {
        let first_eligible_node =
            |assignment: &ShardAssignment| assignment.nodes.iter().copied().find(|node| eligible.contains(node));
        shards.iter().filter_map(|assignment| Some((assignment.shard, first_eligible_node(assignment)?))).collect()
    }

    /// Enumerates every way to choose an eligible leader for each shard that has one.
    fn all_choices(shards: &[ShardAssignment], eligible: &BTreeSet<NodeId>) -> Vec<Leaders> {
        let mut choices = vec![Leaders::new()];
        for assignment in shards {
            let mut extended = Vec::new();
            for &node in assignment.nodes.iter().filter(|node| eligible.contains(node)) {
                for mut leaders in choices.iter().cloned() {
                    leaders.insert(assignment.shard, node);
                    extended.push(leaders);
                }
            }
            if !extended.is_empty() {
                choices = extended;
            }
        }
        choices
    }

    fn any_shards(shards: usize, nodes: u64) -> impl Strategy<Value = Vec<ShardAssignment>> {
        let nodes: Vec<u64> = (1..=nodes).collect();
        let replicas = (1..=3usize.min(nodes.len()))
            .prop_flat_map(move |replicas| proptest::sample::subsequence(nodes.clone(), replicas).prop_shuffle());
        proptest::collection::vec((any::<bool>(), replicas), 1..=shards).prop_map(|shards| {
            let keyspace = |users| if users { Keyspace::Users } else { Keyspace::Items };
            (0..).zip(shards).map(|(index, (users, nodes))| assignment(keyspace(users), index, &nodes)).collect()
        })
    }

    #[test]
    fn a_chain_of_transfers_is_found_where_no_single_one_helps() {
        // Node 1 leads three shards, node 2 two and node 3 none, and no shard of node 1 has a replica on node 3.
        let shards = users(&[&[1, 2], &[1, 2], &[1], &[2, 3], &[2]]);
        let leaders = preferred_leaders(&shards, &eligible(1..=3));
        assert_eq!(counts(&leaders, &BOTH, &eligible(1..=3)), [2, 2, 1]);
    }

    #[test]
    fn a_shard_without_an_eligible_replica_has_no_preferred_leader() {
        let shards = users(&[&[1, 2], &[3]]);
        let leaders = preferred_leaders(&shards, &eligible([2]));
        assert_eq!(leaders, BTreeMap::from([(shards[0].shard, NodeId(2))]));
        assert!(preferred_leaders(&shards, &eligible([])).is_empty());
    }

    #[test]
    fn the_leaders_of_a_fresh_cluster_stay() {
        for (nodes, replication) in [(1, 1), (3, 3), (4, 3), (5, 2), (7, 3)] {
            let candidates: Vec<_> =
                (1..=nodes).map(|n| crate::initial::CandidateNode { node: NodeId(n), zone: "z".into() }).collect();
            let shards: Vec<_> = crate::initial::place_shards(8, 4, replication, &candidates, 1).unwrap();
            let shards: Vec<_> = shards
                .iter()
                .map(|shard| ShardAssignment {
                    shard: shard.id,
                    nodes: shard.replicas.iter().map(|r| r.node).collect(),
                })
                .collect();
            let nodes = eligible(1..=nodes);
            let leaders = preferred_leaders(&shards, &nodes);
            assert!(range(&counts(&leaders, &BOTH, &nodes)) <= 1, "{nodes:?}");
            let initial = first(&shards, &nodes);
            if BOTH.iter().all(|keyspace| range(&counts(&initial, &[*keyspace], &nodes)) <= 1) {
                assert_eq!(leaders, initial, "{nodes:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn no_other_choice_of_leaders_is_more_even_or_equal_with_fewer_changes(
            shards in any_shards(7, 4), excluded in proptest::option::of(1u64..=4),
        ) {
            let eligible = eligible((1..=4).filter(|node| Some(*node) != excluded));
            let leaders = preferred_leaders(&shards, &eligible);
            let best = all_choices(&shards, &eligible).into_iter().map(|l| objective(&l, &shards, &eligible)).min();
            prop_assert_eq!(Some(objective(&leaders, &shards, &eligible)), best);
        }

        #[test]
        fn leaders_of_one_keyspace_differ_by_at_most_one_wherever_a_choice_does(
            shards in any_shards(7, 4),
        ) {
            let eligible = eligible(1..=4);
            let leaders = preferred_leaders(&shards, &eligible);
            for keyspace in BOTH {
                let count_range = |l: &Leaders| range(&counts(l, &[keyspace], &eligible));
                let possible = all_choices(&shards, &eligible).iter().any(|l| count_range(l) <= 1);
                prop_assert!(!possible || count_range(&leaders) <= 1, "{:?}", leaders);
            }
        }

        #[test]
        fn leaders_are_eligible_replicas_and_even_ones_stay(shards in any_shards(40, 9), excluded in 1u64..=9) {
            let eligible = eligible((1..=9).filter(|node| *node != excluded));
            let leaders = preferred_leaders(&shards, &eligible);
            let first = first(&shards, &eligible);
            prop_assert_eq!(leaders.keys().collect::<Vec<_>>(), first.keys().collect::<Vec<_>>());
            for assignment in &shards {
                let led = leaders.get(&assignment.shard);
                prop_assert!(led.is_none_or(|node| assignment.nodes.contains(node) && eligible.contains(node)));
            }
            // If the preferred leaders are listed first, the result must not change.
            let mut settled = shards.clone();
            for assignment in &mut settled {
                let led = leaders.get(&assignment.shard).copied();
                assignment.nodes.sort_by_key(|node| Some(*node) != led);
            }
            prop_assert_eq!(preferred_leaders(&settled, &eligible), leaders);
        }
    }
}

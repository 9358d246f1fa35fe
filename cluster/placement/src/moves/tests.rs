//! Checks `plan` against brute force on tiny clusters, and against a lower bound on larger ones.

use super::*;
use crate::initial::place_shards;
use docent_types::{CollectionId, Keyspace};
use proptest::prelude::*;
use proptest::sample::subsequence;

const USERS: Keyspace = Keyspace::Users;
const ITEMS: Keyspace = Keyspace::Items;

/// A placement and the nodes that may hold replicas.
#[derive(Clone, Debug)]
struct PlacementFixture {
    shards: Vec<ShardAssignment>,
    candidates: Vec<CandidateNode>,
    replication: u8,
}

impl PlacementFixture {
    fn plan(&self) -> Vec<MoveStep> {
        plan(&self.shards, &self.candidates, self.replication)
    }

    /// Executes a step as a coordinator would, and checks that it is possible.
    fn apply(&mut self, change: MoveStep) {
        assert!(self.zone(change.to).is_some(), "{change:?} targets a node that is not a candidate");
        let assignment = self.shards.iter_mut().find(|assignment| assignment.shard == change.shard).unwrap();
        assert!(!assignment.nodes.contains(&change.to), "{change:?} would put two replicas of a shard on one node");
        match change.from {
            Some(from) => {
                let place = assignment.nodes.iter().position(|&node| node == from).unwrap();
                assignment.nodes[place] = change.to;
            }
            None => assignment.nodes.push(change.to),
        }
    }

    /// Returns a copy of the placement in which the steps have been executed.
    fn after(&self, changes: &[MoveStep]) -> PlacementFixture {
        let mut cluster = self.clone();
        for &change in changes {
            cluster.apply(change);
        }
        cluster
    }

    fn zone(&self, node: NodeId) -> Option<&str> {
        self.candidates.iter().find(|c| c.node == node).map(|c| c.zone.as_str())
    }

    /// Returns the number of replicas on each candidate.
    fn loads(&self, keyspaces: &[Keyspace]) -> Vec<i64> {
        let mut loads = Vec::new();
        for candidate in &self.candidates {
            let hosted = self.shards_in(keyspaces).filter(|assignment| assignment.nodes.contains(&candidate.node));
            loads.push(hosted.count() as i64);
        }
        loads
    }

    fn shards_in(&self, keyspaces: &[Keyspace]) -> impl Iterator<Item = &ShardAssignment> {
        self.shards.iter().filter(|assignment| keyspaces.contains(&assignment.shard.keyspace))
    }

    fn sum_of_squared_loads(&self, keyspaces: &[Keyspace]) -> i64 {
        self.loads(keyspaces).into_iter().map(|load| load * load).sum()
    }

    /// Returns the number of pairs of a shard's replicas on candidates that share a zone.
    fn pairs(&self, assignment: &ShardAssignment) -> i64 {
        let mut zones = BTreeMap::<&str, i64>::new();
        for zone in assignment.nodes.iter().filter_map(|&node| self.zone(node)) {
            *zones.entry(zone).or_default() += 1;
        }
        zones.values().map(|n| n * (n - 1) / 2).sum()
    }

    /// The objective that a stable placement minimizes: shared zones, squared loads per keyspace, squared total loads.
    fn imbalance(&self) -> [i64; 3] {
        let shared_zones = self.shards.iter().map(|assignment| self.pairs(assignment)).sum();
        let per_keyspace = self.sum_of_squared_loads(&[USERS]) + self.sum_of_squared_loads(&[ITEMS]);
        let total = self.sum_of_squared_loads(&[USERS, ITEMS]);
        [shared_zones, per_keyspace, total]
    }

    /// Returns the number of replicas that a shard should end up with on candidates.
    fn target_replica_count(&self, assignment: &ShardAssignment) -> usize {
        assignment.nodes.len().max(usize::from(self.replication)).min(self.candidates.len())
    }

    fn drain(&mut self, node: u64) {
        self.candidates.retain(|candidate| candidate.node != NodeId(node));
    }

    fn join(&mut self, node: u64, zone: &str) {
        self.candidates.push(CandidateNode { node: NodeId(node), zone: zone.into() });
    }
}

fn candidates(nodes: u64, zones: u64) -> Vec<CandidateNode> {
    (1..=nodes).map(|node| CandidateNode { node: NodeId(node), zone: format!("z{}", node % zones) }).collect()
}

/// Returns the initial placement of a cluster with these numbers of user and item shards.
fn new_cluster(
    user_shards: u16,
    item_shards: u16,
    replication: u8,
    candidates: Vec<CandidateNode>,
) -> PlacementFixture {
    let mut shards = Vec::new();
    for placement in place_shards(user_shards, item_shards, replication, &candidates, 1).unwrap() {
        let nodes = placement.replicas.iter().map(|replica| replica.node).collect();
        shards.push(ShardAssignment { shard: placement.id, nodes });
    }
    PlacementFixture { shards, candidates, replication }
}

/// Returns a placement from each shard's keyspace and the nodes of its replicas.
fn cluster(shards: &[(Keyspace, &[u64])], candidates: Vec<CandidateNode>, replication: u8) -> PlacementFixture {
    let mut assignments = Vec::new();
    for (index, &(keyspace, nodes)) in (0..).zip(shards) {
        let nodes = nodes.iter().copied().map(NodeId).collect();
        assignments.push(ShardAssignment { shard: ShardId::in_default_collection(keyspace, index), nodes });
    }
    PlacementFixture { shards: assignments, candidates, replication }
}

/// Returns the difference between the highest and the lowest load.
fn load_range(loads: &[i64]) -> i64 {
    loads.iter().max().unwrap_or(&0) - loads.iter().min().unwrap_or(&0)
}

/// Returns all subsets of `nodes` that have `size` elements.
fn subsets_of_size(nodes: &[NodeId], size: usize) -> Vec<Vec<NodeId>> {
    let mut subsets = Vec::new();
    for mask in 0u32..1 << nodes.len() {
        if mask.count_ones() as usize == size {
            let positions = (0..nodes.len()).filter(|position| mask & (1 << position) != 0);
            subsets.push(positions.map(|position| nodes[position]).collect());
        }
    }
    subsets
}

/// Returns the fewest steps to a stable placement, by enumerating all placements.
fn fewest_by_brute_force(cluster: &PlacementFixture) -> usize {
    let nodes: Vec<NodeId> = cluster.candidates.iter().map(|candidate| candidate.node).collect();
    // Every way to place the shards visited so far, with the number of steps that lead to it.
    let mut placements = vec![(cluster.clone(), 0)];
    for (index, assignment) in cluster.shards.iter().enumerate() {
        let mut extended = Vec::new();
        for choice in subsets_of_size(&nodes, cluster.target_replica_count(assignment)) {
            let new_replicas = choice.iter().filter(|node| !assignment.nodes.contains(node)).count();
            for (placement, steps) in &placements {
                let mut placement = placement.clone();
                placement.shards[index].nodes = choice.clone();
                extended.push((placement, steps + new_replicas));
            }
        }
        placements = extended;
    }
    let (_, steps) = placements.iter().map(|(placement, steps)| (placement.imbalance(), *steps)).min().unwrap();
    steps
}

/// Returns a lower bound on the number of steps. The loads must be even both per keyspace and in total.
fn fewest_by_counting(cluster: &PlacementFixture) -> i64 {
    let in_total = fewest_to_balance(cluster, &[USERS, ITEMS]);
    let per_keyspace = fewest_to_balance(cluster, &[USERS]) + fewest_to_balance(cluster, &[ITEMS]);
    in_total.max(per_keyspace)
}

/// Returns a lower bound on the steps for the shards of `keyspaces`. Evacuated and missing replicas must be created,
/// overloaded nodes must lose their surplus, and underloaded nodes must be filled.
fn fewest_to_balance(cluster: &PlacementFixture, keyspaces: &[Keyspace]) -> i64 {
    let mut target_replicas = 0;
    let mut alive_replicas = 0;
    for assignment in cluster.shards_in(keyspaces) {
        target_replicas += cluster.target_replica_count(assignment) as i64;
        alive_replicas += assignment.nodes.iter().filter(|node| cluster.zone(**node).is_some()).count() as i64;
    }
    let node_count = cluster.candidates.len() as i64;
    let min_load = target_replicas / node_count;
    let max_load = (target_replicas + node_count - 1) / node_count;
    let loads = cluster.loads(keyspaces);
    let surplus: i64 = loads.iter().map(|load| (load - max_load).max(0)).sum();
    let deficit: i64 = loads.iter().map(|load| (min_load - load).max(0)).sum();
    let to_create = target_replicas - alive_replicas;
    (to_create + surplus).max(deficit)
}

/// Generates clusters in any state: with failed or draining nodes (not candidates), new nodes (candidates without
/// replicas), and too few or too many replicas.
fn any_cluster(shards: usize, nodes: u64, zones: u64, replication: u8) -> impl Strategy<Value = PlacementFixture> {
    let all: Vec<u64> = (1..=nodes).collect();
    let holders = subsequence(all.clone(), 1..=usize::from(replication).min(all.len()));
    let candidates = subsequence(candidates(nodes, zones), 1..=all.len());
    (proptest::collection::vec((any::<bool>(), holders), 1..=shards), candidates, 1..=replication).prop_map(
        |(shards, candidates, replication)| {
            let shards: Vec<_> =
                shards.iter().map(|(users, nodes)| (if *users { USERS } else { ITEMS }, nodes.as_slice())).collect();
            cluster(&shards, candidates, replication)
        },
    )
}

#[test]
fn nothing_to_plan_is_an_empty_plan() {
    assert_eq!(plan(&[], &candidates(3, 1), 3), []);
    assert_eq!(new_cluster(8, 4, 3, candidates(3, 1)).after(&[]).plan(), []);
    let mut nowhere = new_cluster(8, 4, 3, candidates(3, 1));
    nowhere.candidates.clear();
    assert_eq!(nowhere.plan(), []);
}

#[test]
fn a_replica_without_an_eligible_destination_stays() {
    let mut cluster = new_cluster(8, 4, 3, candidates(3, 1));
    cluster.drain(2);
    assert_eq!(cluster.plan(), []);
    cluster.join(4, "z0");
    let plan = cluster.plan();
    assert_eq!(plan.len(), 12);
    assert!(plan.iter().all(|change| change.from == Some(NodeId(2)) && change.to == NodeId(4)));
}

#[test]
fn the_most_urgent_moves_come_first() {
    // Nodes 8 and 9 are down. Shard 1 has no alive replica, shard 0 has one, shard 2 is missing one, and node 1 holds
    // the most.
    let cluster = cluster(
        &[(USERS, &[1, 9]), (USERS, &[8, 9]), (USERS, &[1]), (USERS, &[1, 2]), (USERS, &[1, 2]), (USERS, &[1, 2])],
        candidates(4, 1),
        2,
    );
    let plan = cluster.plan();
    let indices: Vec<u16> = plan.iter().map(|change| change.shard.index).collect();
    assert_eq!(indices[..4], [1, 0, 1, 2], "{plan:?}");
    assert!(plan[..3].iter().all(|change| change.from.is_some_and(|from| from.0 >= 8)), "{plan:?}");
    assert_eq!(plan[3].from, None);
    assert!(plan[4..].iter().all(|change| change.from == Some(NodeId(1))), "{plan:?}");
}

#[test]
fn another_replica_moves_when_the_only_underloaded_node_already_holds_the_shard() {
    // Node 9 is down. Shard 0 can only go to node 2, which is full, so another shard must move to node 1.
    let cluster = cluster(&[(USERS, &[1, 9]), (USERS, &[2]), (USERS, &[2])], candidates(2, 1), 1);
    let plan = cluster.plan();
    assert_eq!(plan.len(), 2, "{plan:?}");
    assert_eq!(cluster.after(&plan).loads(&[USERS]), [2, 2]);
}

#[test]
fn the_plan_for_the_largest_cluster_reaches_a_stable_placement() {
    let mut cluster = new_cluster(64, 64, 5, candidates(50, 5));
    for node in 1..=5 {
        cluster.drain(node);
    }
    for node in 51..=60 {
        cluster.join(node, &format!("z{}", node % 5));
    }
    let plan = cluster.plan();
    assert_eq!(plan.len() as i64, fewest_by_counting(&cluster));
    let after = cluster.after(&plan);
    assert_eq!(after.plan(), []);
    assert!(load_range(&after.loads(&[USERS, ITEMS])) <= 1);
    assert_eq!(after.imbalance()[0], 0, "with five zones, no two of five replicas should share one");
}

proptest! {
    #[test]
    fn no_plan_has_fewer_changes(cluster in any_cluster(4, 5, 1, 3)) {
        prop_assert_eq!(cluster.plan().len(), fewest_by_brute_force(&cluster));
    }

    #[test]
    fn no_plan_with_zones_has_fewer_changes(cluster in any_cluster(4, 5, 3, 3)) {
        prop_assert_eq!(cluster.plan().len(), fewest_by_brute_force(&cluster));
    }

    #[test]
    fn replanning_after_any_prefix_gives_the_remaining_steps(cluster in any_cluster(14, 9, 1, 4)) {
        let plan = cluster.plan();
        prop_assert!(plan.len() as i64 >= fewest_by_counting(&cluster));
        for done in 0..=plan.len() {
            prop_assert_eq!(cluster.after(&plan[..done]).plan().len(), plan.len() - done);
        }
    }

    #[test]
    fn with_zones_replanning_after_any_prefix_gives_the_remaining_steps(cluster in any_cluster(14, 9, 3, 5)) {
        let plan = cluster.plan();
        for done in 0..=plan.len() {
            prop_assert_eq!(cluster.after(&plan[..done]).plan().len(), plan.len() - done);
        }
    }

    #[test]
    fn after_the_plan_every_shard_is_fully_replicated_and_loads_are_even(cluster in any_cluster(20, 9, 1, 4)) {
        let after = cluster.after(&cluster.plan());
        for (assignment, before) in after.shards.iter().zip(&cluster.shards) {
            let alive = assignment.nodes.iter().filter(|node| after.zone(**node).is_some()).count();
            prop_assert_eq!(alive, cluster.target_replica_count(before));
            prop_assert!(assignment.nodes.len() <= before.nodes.len().max(usize::from(cluster.replication)));
        }
        for keyspaces in [&[USERS][..], &[ITEMS], &[USERS, ITEMS]] {
            prop_assert!(load_range(&after.loads(keyspaces)) <= 1, "{:?}: {:?}", keyspaces, after.loads(keyspaces));
        }
    }

    #[test]
    fn no_replica_moves_twice_and_none_moves_back(cluster in any_cluster(20, 9, 2, 4)) {
        let plan = cluster.plan();
        let from: Vec<_> = plan.iter().filter_map(|change| Some((change.shard, change.from?))).collect();
        prop_assert!(plan.iter().all(|change| !from.contains(&(change.shard, change.to))));
        prop_assert_eq!(from.iter().collect::<BTreeSet<_>>().len(), from.len());
    }

    #[test]
    fn no_balancing_move_worsens_a_shards_zone_spread(mut cluster in any_cluster(20, 9, 4, 5)) {
        for change in cluster.plan() {
            let i = cluster.shards.iter().position(|assignment| assignment.shard == change.shard).unwrap();
            let before = cluster.pairs(&cluster.shards[i]);
            let balances = change.from.is_some_and(|from| cluster.zone(from).is_some());
            let nodes = cluster.shards[i].nodes.clone();
            cluster.apply(change);
            let after = cluster.pairs(&cluster.shards[i]);
            if balances {
                prop_assert!(after <= before, "step {:?} raised the replica pairs that share a zone from {} to {}", change, before, after);
            } else {
                let least = cluster.candidates.iter().filter(|c| !nodes.contains(&c.node)).map(|c| {
                    let with = nodes.iter().copied().filter(|n| Some(*n) != change.from).chain([c.node]);
                    cluster.pairs(&ShardAssignment { shard: change.shard, nodes: with.collect() })
                });
                prop_assert_eq!(Some(after), least.min(), "step {:?} should target the zone with the fewest replicas", change);
            }
        }
    }

    #[test]
    fn a_new_cluster_is_stable(users in 1u16..=64, items in 1u16..=64, replication in 1u8..=5, more in 0u64..=8) {
        let cluster = new_cluster(users, items, replication, candidates(u64::from(replication) + more, 1));
        prop_assert_eq!(cluster.plan(), []);
    }

    #[test]
    fn a_join_moves_the_new_nodes_share_and_no_more(
        users in 1u16..=64, items in 1u16..=64, replication in 1u8..=5, more in 0u64..=8,
    ) {
        let mut cluster = new_cluster(users, items, replication, candidates(u64::from(replication) + more, 1));
        cluster.join(100, "z0");
        let plan = cluster.plan();
        let share = usize::from(users + items) * usize::from(replication) / cluster.candidates.len();
        prop_assert_eq!(plan.len(), share);
        prop_assert!(plan.iter().all(|change| change.to == NodeId(100) && change.from.is_some()));
    }

    #[test]
    fn the_order_of_the_input_does_not_matter(cluster in any_cluster(10, 7, 2, 3)) {
        let mut reversed = cluster.clone();
        reversed.shards.reverse();
        reversed.candidates.reverse();
        for assignment in &mut reversed.shards {
            assignment.nodes.reverse();
        }
        prop_assert_eq!(cluster.plan(), reversed.plan());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn balancing_several_collections_ends_even_if_one_of_them_cannot_move(
        placements in proptest::collection::vec((0u32..8, any::<bool>(), subsequence(vec![1, 2, 3, 4], 3)), 1..24),
        nodes in 4u64..8, zones in 1u64..4, busy in 0u32..8,
    ) {
        let candidates = (1..=nodes).map(|node| CandidateNode { node: NodeId(node), zone: (node % zones).to_string() });
        let mut cluster = PlacementFixture { shards: Vec::new(), candidates: candidates.collect(), replication: 3 };
        for (index, (collection, is_users, nodes)) in (0..).zip(placements) {
            let keyspace = if is_users { USERS } else { ITEMS };
            let shard = ShardId { collection: CollectionId(collection), keyspace, index };
            cluster.shards.push(ShardAssignment { shard, nodes: nodes.into_iter().map(NodeId).collect() });
        }
        let mut move_count = 0;
        while let Some(step) = cluster.plan().into_iter().find(|step| step.shard.collection != CollectionId(busy)) {
            cluster.apply(step);
            move_count += 1;
            prop_assert!(move_count <= 4 * cluster.shards.len(), "the plan does not come to an end");
        }
    }
}

//! The initial placement of a cluster or a collection: equal slot ranges, with replicas on distinct nodes and, if there
//! are enough, in distinct zones.

use crate::balance::ShardCountsByNode;
use crate::leaders::{collection_leaders, first_eligible};
use crate::moves::{ShardAssignment, stable_placement};
use docent_types::metadata::{ReplicaPlacement, ShardPlacement};
use docent_types::{CollectionId, Keyspace, NodeId, ReplicaId, SLOTS, ShardId, SlotRange};
use std::collections::BTreeSet;

/// The number of virtual workers in a keyspace. Shard boundaries are aligned with theirs, so a virtual worker's input
/// never spans two shards.
pub const VIRTUAL_WORKERS: u16 = 64;
/// The number of slots of one virtual worker.
pub const SLOTS_PER_VIRTUAL_WORKER: u16 = SLOTS / VIRTUAL_WORKERS;

/// A node that can hold replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandidateNode {
    pub node: NodeId,
    /// The node's failure zone.
    pub zone: String,
}

/// The reason that no valid placement exists.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// A keyspace needs at least one shard, and each shard at least one virtual worker.
    #[error("the number of shards of a keyspace must be 1 to {VIRTUAL_WORKERS}, not {0}")]
    InvalidShardCount(u16),
    /// There are fewer nodes than replicas of a shard.
    #[error("replication factor {replication} needs at least that many nodes, but the cluster has {nodes}")]
    TooFewNodes {
        /// The requested number of replicas of each shard.
        replication: u8,
        /// The number of available nodes.
        nodes: usize,
    },
}

/// Splits the slots into `shard_count` contiguous ranges on virtual-worker boundaries. Their sizes differ by at most
/// one virtual worker.
pub fn slot_ranges(shard_count: u16) -> Result<Vec<SlotRange>, PlacementError> {
    if shard_count == 0 || shard_count > VIRTUAL_WORKERS {
        return Err(PlacementError::InvalidShardCount(shard_count));
    }
    let first_slot_of = |shard: u16| {
        (u32::from(shard) * u32::from(VIRTUAL_WORKERS) / u32::from(shard_count)) as u16 * SLOTS_PER_VIRTUAL_WORKER
    };
    Ok((0..shard_count).map(|shard| SlotRange { first: first_slot_of(shard), end: first_slot_of(shard + 1) }).collect())
}

/// Places the shards of both keyspaces on the candidates. The first replica of each shard is its preferred leader, and
/// those are spread evenly too.
///
/// Replica ids count up from `first_replica_id`. The caller must ensure that they are never reused, for example by
/// multiplying the log index of the metadata entry by the maximum number of replicas that one entry can create.
///
/// # Errors
/// Fails if a shard count is out of range, or if `replication` is 0 or exceeds the number of candidates.
pub fn place_shards(
    user_shards: u16,
    item_shards: u16,
    replication: u8,
    candidates: &[CandidateNode],
    first_replica_id: u64,
) -> Result<Vec<ShardPlacement>, PlacementError> {
    if candidates.len() < usize::from(replication) || replication == 0 {
        return Err(PlacementError::TooFewNodes { replication, nodes: candidates.len() });
    }
    let mut loads = NodeLoads::new(candidates);
    let mut next_replica_id = first_replica_id;
    let mut shards = Vec::new();
    for (keyspace, count) in [(Keyspace::Users, user_shards), (Keyspace::Items, item_shards)] {
        for (index, slots) in (0u16..).zip(slot_ranges(count)?) {
            let mut replicas = Vec::new();
            for node in loads.choose(replication) {
                replicas.push(ReplicaPlacement { id: ReplicaId(next_replica_id), node });
                next_replica_id += 1;
            }
            shards.push(ShardPlacement {
                id: ShardId::in_default_collection(keyspace, index),
                slots,
                replicas,
                membership_index: 0,
                active_move: None,
                serving_replicas: Vec::new(),
            });
        }
    }
    Ok(shards)
}

/// Gives the result of [`place_shards`] to a new collection, and moves its replicas and leaders to the candidates that
/// the `existing` shards load least. The planners would choose the same, so nothing moves afterwards.
pub fn place_in_collection(
    shards: &mut [ShardPlacement],
    collection: CollectionId,
    candidates: &[CandidateNode],
    existing: &[ShardAssignment],
) {
    for shard in shards.iter_mut() {
        shard.id.collection = collection;
    }
    let mut replica_load = ShardCountsByNode::default();
    replica_load.add(existing.iter().flat_map(ShardAssignment::replicas), 1);
    let zones = candidates.iter().map(|candidate| (candidate.node, candidate.zone.as_str())).collect();
    let proposed = shards.iter().map(|shard| (shard.id, shard.replicas.iter().map(|replica| replica.node).collect()));
    // Each shard keeps the number of replicas that it has.
    let placed = stable_placement(&proposed.collect(), &zones, 1, &replica_load);
    let assignments: Vec<ShardAssignment> = placed
        .iter()
        .map(|(&shard, nodes)| ShardAssignment { shard, nodes: nodes.iter().copied().collect() })
        .collect();

    let eligible = candidates.iter().map(|candidate| candidate.node).collect();
    let mut leader_load = ShardCountsByNode::default();
    leader_load.add(existing.iter().filter_map(|assignment| first_eligible(assignment, &eligible)), 1);
    let leaders = collection_leaders(&Vec::from_iter(&assignments), &eligible, &leader_load);

    for shard in shards {
        let mut nodes = Vec::from_iter(&placed[&shard.id]);
        nodes.sort_by_key(|node| **node != leaders[&shard.id]);
        // The replica with the highest id wins the first election, so the preferred leader gets that one.
        shard.replicas.reverse();
        for (replica, node) in shard.replicas.iter_mut().zip(nodes) {
            replica.node = *node;
        }
    }
}

/// The load that has been placed on one candidate so far.
struct NodeLoad<'a> {
    candidate: &'a CandidateNode,
    replica_count: u32,
    leader_count: u32,
}

/// The loads of all candidates during the initial placement.
struct NodeLoads<'a> {
    nodes: Vec<NodeLoad<'a>>,
    has_several_zones: bool,
}

impl<'a> NodeLoads<'a> {
    fn new(candidates: &'a [CandidateNode]) -> Self {
        let mut nodes: Vec<_> =
            candidates.iter().map(|candidate| NodeLoad { candidate, replica_count: 0, leader_count: 0 }).collect();
        nodes.sort_by_key(|load| load.candidate.node);
        let zones: BTreeSet<&str> = candidates.iter().map(|candidate| candidate.zone.as_str()).collect();
        NodeLoads { nodes, has_several_zones: zones.len() > 1 }
    }

    /// Chooses the nodes for one shard, preferring unused zones and then the least loaded nodes. The node that leads
    /// the fewest shards comes first.
    fn choose(&mut self, replication: u8) -> Vec<NodeId> {
        let mut chosen: Vec<usize> = Vec::new();
        for _ in 0..replication {
            let remaining = (0..self.nodes.len()).filter(|index| !chosen.contains(index));
            let best = remaining.min_by_key(|&index| {
                let load = &self.nodes[index];
                (self.count_in_zone(&chosen, &load.candidate.zone), load.replica_count, load.candidate.node)
            });
            // `place_shards` has checked that there are at least `replication` nodes.
            let Some(best) = best else { break };
            chosen.push(best);
        }

        chosen.sort_by_key(|&index| (self.nodes[index].leader_count, self.nodes[index].candidate.node));
        if let Some(&leader) = chosen.first() {
            self.nodes[leader].leader_count += 1;
        }
        for &index in &chosen {
            self.nodes[index].replica_count += 1;
        }
        chosen.into_iter().map(|index| self.nodes[index].candidate.node).collect()
    }

    /// Returns how many of the `chosen` nodes are in `zone`, or 0 if the cluster has only one zone.
    fn count_in_zone(&self, chosen: &[usize], zone: &str) -> usize {
        if !self.has_several_zones {
            return 0;
        }
        chosen.iter().filter(|&&index| self.nodes[index].candidate.zone == zone).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn candidates(nodes: u64, zones: u64) -> Vec<CandidateNode> {
        (1..=nodes)
            .map(|node| CandidateNode { node: NodeId(node), zone: format!("z{}", node % zones.max(1)) })
            .collect()
    }

    #[test]
    fn three_nodes_share_three_replicas_evenly() {
        let shards = place_shards(8, 4, 3, &candidates(3, 1), 100).unwrap();
        assert_eq!(shards.len(), 12);
        let mut leaders = BTreeMap::<NodeId, u32>::new();
        for shard in shards.iter() {
            *leaders.entry(shard.replicas[0].node).or_default() += 1;
        }
        assert_eq!(leaders.into_values().collect::<Vec<_>>(), [4, 4, 4]);
    }

    #[test]
    fn too_few_nodes_and_invalid_shard_counts_are_rejected() {
        assert_eq!(
            place_shards(8, 4, 3, &candidates(2, 1), 0),
            Err(PlacementError::TooFewNodes { replication: 3, nodes: 2 })
        );
        assert_eq!(slot_ranges(65), Err(PlacementError::InvalidShardCount(65)));
        assert_eq!(slot_ranges(0), Err(PlacementError::InvalidShardCount(0)));
    }

    proptest! {
        #[test]
        fn ranges_cover_every_slot_once_on_worker_boundaries(shards in 1u16..=64) {
            let ranges = slot_ranges(shards).unwrap();
            prop_assert_eq!(ranges[0].first, 0);
            prop_assert_eq!(ranges[ranges.len() - 1].end, SLOTS);
            for pair in ranges.windows(2) {
                prop_assert_eq!(pair[0].end, pair[1].first);
            }
            prop_assert!(ranges.iter().all(|r| r.first % SLOTS_PER_VIRTUAL_WORKER == 0 && r.first < r.end));
        }

        #[test]
        fn replicas_are_on_distinct_nodes_and_zones_and_evenly_spread(
            nodes in 1u64..12, zones in 1u64..5, users in 1u16..32, items in 1u16..16, wanted in 1u8..5,
        ) {
            let replication = wanted.min(nodes as u8);
            let candidates = candidates(nodes, zones);
            let shards = place_shards(users, items, replication, &candidates, 1).unwrap();
            let zone_of: BTreeMap<NodeId, &str> = candidates.iter().map(|c| (c.node, c.zone.as_str())).collect();
            let zone_count = zone_of.values().collect::<BTreeSet<_>>().len();
            let mut ids = BTreeSet::new();
            let mut load = BTreeMap::<NodeId, u32>::new();
            for shard in &shards {
                let on: BTreeSet<NodeId> = shard.replicas.iter().map(|r| r.node).collect();
                prop_assert_eq!(on.len(), usize::from(replication));
                let zones: BTreeSet<&str> = on.iter().map(|n| zone_of[n]).collect();
                prop_assert_eq!(zones.len(), zone_count.min(usize::from(replication)));
                for replica in &shard.replicas {
                    ids.insert(replica.id);
                    *load.entry(replica.node).or_default() += 1;
                }
            }
            prop_assert_eq!(ids.len(), shards.len() * usize::from(replication), "replica ids should be unique");
            if zone_count == 1 {
                let loads: Vec<u32> = candidates.iter().map(|c| load.get(&c.node).copied().unwrap_or(0)).collect();
                let min = loads.iter().min().unwrap();
                let max = loads.iter().max().unwrap();
                prop_assert!(max - min <= 1, "{:?}", loads);
            }
        }
    }
}

//! Divides the nodes into *serving groups*, each of which holds a collection's whole catalog.
//! See `docs/design/serving.md#serving-groups`.
//!
//! The data sets the size of a group and the nodes set their number, as in Vespa's grouped distribution. A plan keeps
//! the groups and replicas that exist wherever they still fit, because each new replica is a copy of a whole shard.

use docent_types::placement::ServingPlan;
use docent_types::{NodeId, ShardId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A new replica must leave one in this many of a node's available bytes unused. A catalog at the limit would otherwise
/// be copied and deleted whenever its size changes a little.
const HEADROOM_DIVISOR: u64 = 10;

/// An item shard.
#[derive(Clone, Debug)]
pub struct CatalogShard {
    pub id: ShardId,
    /// The memory that one replica takes.
    pub bytes: u64,
    /// The nodes that hold the shard whatever the plan is.
    pub voters: Vec<NodeId>,
}

/// A node that may have serving replicas.
#[derive(Clone, Debug)]
pub struct ServingNode {
    pub id: NodeId,
    pub zone: String,
    /// The memory for this collection's serving replicas, including those that the node has.
    pub available_bytes: u64,
    /// If false, the node may keep its replicas and its group, but gets no new ones.
    pub accepts_replicas: bool,
}

/// Returns the plan that should follow `current`. Nodes that are not listed lose their serving replicas.
pub fn plan(shards: &[CatalogShard], nodes: &[ServingNode], current: &ServingPlan) -> ServingPlan {
    let mut planner = GroupPlanner {
        shards: shards.iter().collect(),
        current,
        ungrouped: nodes.iter().map(|node| (node.id, node)).collect(),
        next: ServingPlan::default(),
    };
    planner.shards.sort_by_key(|shard| Reverse(shard.bytes));

    for node in nodes {
        planner.try_add_group(&[node]);
    }
    for group in &current.groups {
        let members: Vec<_> = group.iter().filter_map(|id| planner.ungrouped.get(id).copied()).collect();
        planner.try_add_group(&members);
    }
    let zones: BTreeSet<&str> = nodes.iter().map(|node| node.zone.as_str()).collect();
    for zone in zones {
        planner.add_new_groups(|node| node.zone == zone);
    }
    planner.add_new_groups(|_| true);
    planner.keep_replicas_of_ungrouped_nodes();

    if planner.next.replicas.is_empty() {
        return ServingPlan::default();
    }
    planner.next.groups.sort();
    planner.next
}

struct GroupPlanner<'a> {
    /// Largest first.
    shards: Vec<&'a CatalogShard>,
    current: &'a ServingPlan,
    ungrouped: BTreeMap<NodeId, &'a ServingNode>,
    next: ServingPlan,
}

impl GroupPlanner<'_> {
    fn add_new_groups(&mut self, is_eligible: impl Fn(&ServingNode) -> bool) {
        let mut members = Vec::new();
        for node in self.ungrouped.clone().into_values() {
            if node.accepts_replicas && is_eligible(node) {
                members.push(node);
                self.try_add_group(&members);
                members.retain(|member| self.ungrouped.contains_key(&member.id));
            }
        }
    }

    /// If `candidates` can hold the catalog, makes a group of those of them that are needed for it.
    fn try_add_group(&mut self, candidates: &[&ServingNode]) {
        let Some(mut replicas) = self.place_catalog(candidates) else { return };
        let mut members = candidates.to_vec();
        for candidate in candidates {
            let others: Vec<_> = members.iter().copied().filter(|member| member.id != candidate.id).collect();
            if let Some(replicas_on_others) = self.place_catalog(&others) {
                members = others;
                replicas = replicas_on_others;
            }
        }
        for member in &members {
            self.ungrouped.remove(&member.id);
        }
        self.next.groups.push(members.iter().map(|member| member.id).collect());
        self.next.replicas.extend(replicas);
    }

    /// Returns the serving replicas with which `members` hold every shard, or `None` if they do not fit.
    fn place_catalog(&self, members: &[&ServingNode]) -> Option<Vec<(ShardId, NodeId)>> {
        let mut free_bytes: Vec<u64> = members.iter().map(|member| member.available_bytes).collect();
        let mut replicas = Vec::new();
        let mut missing = Vec::new();
        for shard in &self.shards {
            if members.iter().any(|member| shard.voters.contains(&member.id)) {
                continue;
            }
            match (0..members.len()).find(|&index| self.can_keep(shard, members[index].id, free_bytes[index])) {
                Some(index) => {
                    free_bytes[index] -= shard.bytes;
                    replicas.push((shard.id, members[index].id));
                }
                None => missing.push(shard),
            }
        }
        for shard in missing {
            let has_room = |index: &usize| {
                let headroom_bytes = members[*index].available_bytes / HEADROOM_DIVISOR;
                members[*index].accepts_replicas && free_bytes[*index].saturating_sub(headroom_bytes) >= shard.bytes
            };
            let index = (0..members.len()).filter(has_room).max_by_key(|&index| free_bytes[index])?;
            free_bytes[index] -= shard.bytes;
            replicas.push((shard.id, members[index].id));
        }
        Some(replicas)
    }

    /// Such a node still reads its own replicas, and may soon be in a group again.
    fn keep_replicas_of_ungrouped_nodes(&mut self) {
        for node in self.ungrouped.values() {
            let mut free_bytes = node.available_bytes;
            for shard in &self.shards {
                if self.can_keep(shard, node.id, free_bytes) {
                    free_bytes -= shard.bytes;
                    self.next.replicas.insert((shard.id, node.id));
                }
            }
        }
    }

    fn can_keep(&self, shard: &CatalogShard, node: NodeId, free_bytes: u64) -> bool {
        self.current.replicas.contains(&(shard.id, node)) && shard.bytes <= free_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    /// Returns six shards whose voters are on other nodes than those of [`nodes`].
    fn shards(bytes: u64) -> Vec<CatalogShard> {
        let ids = (0..6).map(|index| ShardId::in_default_collection(Keyspace::Items, index));
        ids.map(|id| CatalogShard { id, bytes, voters: vec![NodeId(1_000)] }).collect()
    }

    /// Returns nodes with 1,000 bytes each, in two alternating zones.
    fn nodes(count: u64) -> Vec<ServingNode> {
        let node = |id| ServingNode {
            id: NodeId(id),
            zone: format!("zone-{}", id % 2),
            available_bytes: 1_000,
            accepts_replicas: true,
        };
        (0..count).map(node).collect()
    }

    /// Plans, and checks that each group has the catalog, that all replicas fit, and that the plan is final.
    fn checked_plan(shards: &[CatalogShard], nodes: &[ServingNode], current: &ServingPlan) -> ServingPlan {
        let next = plan(shards, nodes, current);
        for group in &next.groups {
            for shard in shards {
                let holds = |node: &NodeId| shard.voters.contains(node) || next.replicas.contains(&(shard.id, *node));
                assert!(group.iter().any(holds), "{group:?} lacks {}", shard.id);
            }
        }
        for node in nodes {
            let held = shards.iter().filter(|shard| next.replicas.contains(&(shard.id, node.id)));
            assert!(held.map(|shard| shard.bytes).sum::<u64>() <= node.available_bytes);
        }
        assert_eq!(plan(shards, nodes, &next), next);
        next
    }

    #[test]
    fn groups_grow_and_shrink_with_the_catalog_and_stay_within_zones() {
        let mut current = ServingPlan::default();
        // At 160 bytes, a node keeps the whole catalog but is not given it.
        for (bytes, group_size) in [(100, 1), (160, 1), (250, 2), (400, 3), (160, 2), (100, 1)] {
            current = checked_plan(&shards(bytes), &nodes(48), &current);
            assert_eq!(current.groups.len(), 48 / group_size, "{bytes} bytes");
            assert!(current.groups.iter().all(|group| group.iter().all(|node| node.0 % 2 == group[0].0 % 2)));
        }
        assert_eq!(checked_plan(&shards(1_001), &nodes(48), &current), ServingPlan::default());
    }

    #[test]
    fn a_spare_node_takes_only_the_replicas_of_a_lost_one() {
        let before = checked_plan(&shards(400), &nodes(13), &ServingPlan::default());
        let after = checked_plan(&shards(400), &nodes(13)[1..], &before);
        let receivers: Vec<NodeId> = after.replicas.difference(&before.replicas).map(|(_, node)| *node).collect();
        assert_eq!(receivers, [NodeId(12), NodeId(12)]);
    }

    #[test]
    fn voters_are_not_copied_and_a_node_that_accepts_nothing_keeps_what_it_has() {
        let mut shards = shards(100);
        let mut nodes = nodes(1);
        shards[0].voters.push(NodeId(0));
        let before = checked_plan(&shards, &nodes, &ServingPlan::default());
        assert_eq!(before.replicas.len(), 5);

        shards[0].voters.pop();
        nodes[0].accepts_replicas = false;
        assert_eq!(checked_plan(&shards, &nodes, &before), ServingPlan { groups: Vec::new(), ..before });
    }
}

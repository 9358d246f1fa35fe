//! Decides which collections get serving groups, and how much memory each node has for them. Like
//! [`crate::planner`], it is pure. `docent_placement::serving_groups` forms the groups.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorCommand;
use crate::moves::{has_stable_leader, is_excluded_from_placement};
use crate::planner_policy::PlannerPolicy;
use docent_placement::serving_groups::{self, CatalogShard, ServingNode};
use docent_types::collection::{CollectionPhase, CollectionState};
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::ServingPlan;
use docent_types::{CollectionId, Keyspace, NodeId, SLOTS};
use std::collections::BTreeMap;
use std::time::Duration;

/// A collection loses its serving replicas after this long without a query.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The memory of an item without a model, from `docs/sizing.md`.
const ITEM_BYTES: u64 = 1_200;
/// The memory of an item in one version of the default model, from the same guide.
const DEFAULT_MODEL_BYTES_PER_ITEM: u64 = 1_900;
/// Beside the live version, a replica has loaded the previous or the next one.
const EXTRA_LOADED_VERSIONS: u64 = 1;

/// Returns the next change of serving groups. There is one at a time, because the collections share the nodes' memory.
pub(crate) fn due_command(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<CoordinatorCommand> {
    let mut planner = ServingPlanner { policy, metadata, liveness, now, used_bytes: BTreeMap::new() };
    for collection in metadata.collections.iter() {
        for shard in collection.shards_in_keyspace(Keyspace::Items) {
            let bytes = planner.replica_bytes(collection, shard);
            for replica in shard.all_replicas() {
                *planner.used_bytes.entry(replica.node).or_default() += bytes;
            }
        }
        for node in metadata.nodes.keys().filter(|node| has_item_replica(collection, **node)) {
            *planner.used_bytes.entry(*node).or_default() += product_model_bytes(collection);
        }
    }
    for collection in metadata.collections.iter() {
        let plan = planner.next_plan(collection);
        if plan != current_plan(collection, |_| true) {
            return Some(CoordinatorCommand::SetServingPlan { collection: collection.id, plan });
        }
    }
    None
}

/// Returns the collection's groups, and those of its serving replicas that `is_included` accepts.
fn current_plan(collection: &CollectionState, is_included: impl Fn(&ReplicaPlacement) -> bool) -> ServingPlan {
    let mut plan = ServingPlan { groups: collection.serving_groups.clone(), ..ServingPlan::default() };
    for shard in collection.shards_in_keyspace(Keyspace::Items) {
        let included = shard.serving_replicas.iter().filter(|replica| is_included(replica));
        plan.replicas.extend(included.map(|replica| (shard.id, replica.node)));
    }
    plan
}

struct ServingPlanner<'a> {
    policy: &'a PlannerPolicy,
    metadata: &'a ClusterMetadata,
    liveness: &'a LivenessTracker,
    now: Duration,
    /// The memory that each node's item replicas take, in all collections.
    used_bytes: BTreeMap<NodeId, u64>,
}

impl ServingPlanner<'_> {
    fn next_plan(&self, collection: &CollectionState) -> ServingPlan {
        let is_in_use = self.is_in_use(collection.id);
        // A new leader does not know when the last query was.
        let is_idle = !is_in_use && self.liveness.time_observed(collection.id, self.now) >= IDLE_TIMEOUT;
        let intact = current_plan(collection, |replica| !self.liveness.is_lost(replica.id));
        let may_add = is_in_use && self.policy.auto_balance && self.can_be_copied(collection);
        if is_idle || (!may_add && intact.replicas.is_empty()) {
            return ServingPlan::default();
        }

        let mut shards = Vec::new();
        for shard in collection.shards_in_keyspace(Keyspace::Items) {
            let voters = shard.voters_and_move_target().map(|replica| replica.node).collect();
            shards.push(CatalogShard { id: shard.id, bytes: self.replica_bytes(collection, shard), voters });
        }
        let mut nodes = Vec::new();
        for node in self.metadata.nodes.values() {
            if is_excluded_from_placement(self.policy, self.metadata, self.liveness, self.now, node.id) {
                continue;
            }
            let served = shards.iter().filter(|shard| intact.replicas.contains(&(shard.id, node.id)));
            let served_bytes: u64 = served.map(|shard| shard.bytes).sum();
            let mut other_bytes = self.used_bytes.get(&node.id).copied().unwrap_or(0) - served_bytes;
            if !has_item_replica(collection, node.id) {
                other_bytes += product_model_bytes(collection);
            }
            // A node that is down for a while, or has not reported yet, keeps what it has.
            let budget = self.liveness.catalog_budget(node.id);
            nodes.push(ServingNode {
                id: node.id,
                zone: node.zone.clone(),
                available_bytes: budget.map_or(served_bytes, |budget| budget.saturating_sub(other_bytes)),
                accepts_replicas: may_add && budget.is_some() && self.can_store_replicas(collection, node.id),
            });
        }
        serving_groups::plan(&shards, &nodes, &intact)
    }

    /// A cluster's only collection takes memory from no other, so it is ready before its first query.
    fn is_in_use(&self, collection: CollectionId) -> bool {
        self.metadata.collections.has_only_default()
            || self.liveness.time_since_queried(collection, self.now).is_some_and(|time| time < IDLE_TIMEOUT)
    }

    /// Returns true if there are items, and each item shard has a known size and a leader that can fill a replica.
    fn can_be_copied(&self, collection: &CollectionState) -> bool {
        let mut has_items = false;
        for shard in collection.shards_in_keyspace(Keyspace::Items) {
            let Some(item_count) = self.liveness.shard_size(shard.id) else { return false };
            if !has_stable_leader(shard, self.liveness) || collection.shard_splits.contains_key(&shard.id) {
                return false;
            }
            has_items |= item_count > 0;
        }
        has_items && collection.phase() == CollectionPhase::Active
    }

    /// A new replica needs disk space, and uses the same storage as an earlier one of its shard, which must be gone.
    fn can_store_replicas(&self, collection: &CollectionState, node: NodeId) -> bool {
        let mut deletions = self.metadata.pending_deletions.values();
        let is_deleting = deletions.any(|deletion| deletion.node == node && deletion.shard.collection == collection.id);
        let mut replicas = collection.shards.values().filter_map(|shard| shard.serving_replica_on(node));
        let has_lost_replica = replicas.any(|replica| self.liveness.is_lost(replica.id));
        !is_deleting && !has_lost_replica && !self.liveness.has_full_disk(node)
    }

    /// Estimates the memory that one replica of an item shard takes.
    fn replica_bytes(&self, collection: &CollectionState, shard: &ShardPlacement) -> u64 {
        // Item numbers have 32 bits. The limit keeps a wrong report from overflowing the sums.
        let item_count = self.liveness.shard_size(shard.id).unwrap_or(0).min(u32::MAX.into());
        let mut version_bytes = item_count * DEFAULT_MODEL_BYTES_PER_ITEM;
        if let Some(model) = collection.live_model().filter(|model| model.product_attribute.is_none()) {
            let indexed_slots = shard.slots.end - shard.slots.first;
            let part_bytes = model.size_bytes() - model.global.bytes;
            version_bytes = version_bytes.max(part_bytes / u64::from(SLOTS) * u64::from(indexed_slots));
        }
        item_count * ITEM_BYTES + loaded_version_count(collection) * version_bytes
    }
}

fn loaded_version_count(collection: &CollectionState) -> u64 {
    collection.serving_versions().count().max(1) as u64 + EXTRA_LOADED_VERSIONS
}

fn has_item_replica(collection: &CollectionState, node: NodeId) -> bool {
    collection.shards_in_keyspace(Keyspace::Items).any(|shard| shard.is_on_node(node))
}

/// Estimates the memory for a model of products, all of which a node with any item replica indexes once.
fn product_model_bytes(collection: &CollectionState) -> u64 {
    let model = collection.live_model().filter(|model| model.product_attribute.is_some());
    model.map_or(0, |model| loaded_version_count(collection) * (model.size_bytes() - model.global.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::metadata::ModelActivation;
    use docent_types::training::TrainSettings;

    #[test]
    fn only_a_live_model_of_products_takes_all_its_item_parts_for_each_loaded_version() {
        let mut log = MetadataFixture::with_nodes(3);
        let version = log.train(TrainSettings::default());
        let mut collection = log.collection().clone();
        collection.live = Some(ModelActivation { version, epoch: 1, previous: None, auto_activate_above: 0 });
        assert_eq!(product_model_bytes(&collection), 0);

        let model = collection.models.get_mut(&version).unwrap();
        model.product_attribute = Some("style".to_owned());
        model.parts[0].bytes = 1_000;
        assert_eq!(product_model_bytes(&collection), 2_000);

        collection.live = None;
        assert_eq!(product_model_bytes(&collection), 0);
    }
}

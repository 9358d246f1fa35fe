//! One request's view of the cluster metadata: the shard of each id, the replicas of each shard, and the model version.

use docent_placement::{ExperimentHasher, SlotHasher};
use docent_types::experiment::ExperimentId;
use docent_types::metadata::{ClusterMetadata, ShardPlacement};
use docent_types::pseudonym::parse_stored;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, NodeId, Result, ShardId, Slot, TenantId, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A fixed state of the cluster metadata. A request uses one view throughout, so that its model version and its
/// placement are consistent.
#[derive(Clone, Debug)]
pub struct MetadataView {
    pub cluster_metadata: Arc<ClusterMetadata>,
    hasher: SlotHasher,
}

impl MetadataView {
    /// Creates a view, or returns `Unavailable` while the cluster has no shards.
    pub(crate) fn new(cluster_metadata: Arc<ClusterMetadata>) -> Result<MetadataView> {
        let hasher = match &cluster_metadata.cluster {
            Some(cluster) if !cluster_metadata.collection.shards.is_empty() => SlotHasher::new(&cluster.placement_key),
            _ => {
                let message = "the cluster has no shards yet: it is waiting for its first nodes to join";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
        };
        Ok(MetadataView { cluster_metadata, hasher })
    }

    /// Returns the shard that owns a user.
    pub fn user_shard(&self, tenant: &TenantId, user_id: &UserId) -> Result<ShardId> {
        self.shard_for_id(Keyspace::Users, tenant, user_id.as_str())
    }

    /// Returns the slot of a user id or an item id.
    pub fn slot(&self, tenant: &TenantId, id: &str) -> Slot {
        self.hasher.slot(tenant, id)
    }

    /// Returns the shard that owns an item.
    pub fn item_shard(&self, tenant: &TenantId, item_id: &ItemId) -> Result<ShardId> {
        self.shard_for_id(Keyspace::Items, tenant, item_id.as_str())
    }

    /// Returns the shard that owns a user or an item. A user id that is not a stored pseudonym has no shard, so an
    /// operation that forgot to replace it fails before anything is sent.
    pub(crate) fn shard_for_id(&self, keyspace: Keyspace, tenant: &TenantId, id: &str) -> Result<ShardId> {
        if keyspace == Keyspace::Users && parse_stored(id).is_none() {
            return Err(Error::new(ErrorKind::Internal, "a user id was not replaced by its pseudonym"));
        }
        self.shard_for_slot(keyspace, self.hasher.slot(tenant, id))
    }

    /// Returns the shard that owns a slot.
    pub fn shard_for_slot(&self, keyspace: Keyspace, slot: Slot) -> Result<ShardId> {
        let shard = self.cluster_metadata.shard_for_slot(keyspace, slot).map(|shard| shard.id);
        shard.ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("slot {} has no shard in the cluster metadata", slot.0))
        })
    }

    /// Groups items by their shard, keeping the order.
    pub(crate) fn group_by_item_shard<T>(
        &self,
        tenant: &TenantId,
        values: impl IntoIterator<Item = T>,
        id: impl Fn(&T) -> &ItemId,
    ) -> Result<BTreeMap<ShardId, Vec<T>>> {
        let mut groups: BTreeMap<ShardId, Vec<T>> = BTreeMap::new();
        for value in values {
            groups.entry(self.item_shard(tenant, id(&value))?).or_default().push(value);
        }
        Ok(groups)
    }

    /// Returns all shards of a keyspace.
    pub fn shards(&self, keyspace: Keyspace) -> Vec<ShardId> {
        self.cluster_metadata.shards_in_keyspace(keyspace).map(|shard| shard.id).collect()
    }

    /// Returns true if a split has replaced the shard.
    pub fn is_retired(&self, shard: ShardId) -> bool {
        self.cluster_metadata.collection.retired_shards.contains_key(&shard)
    }

    /// Returns the nodes that host a replica of the shard.
    pub(crate) fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let nodes = |shard: &ShardPlacement| shard.replicas.iter().map(|replica| replica.node).collect();
        self.cluster_metadata.hosted_shard(shard).map(nodes).unwrap_or_default()
    }

    /// Returns whether the coordinators consider the node alive. This is only a hint, because it is not updated while
    /// they have no quorum.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.cluster_metadata.is_node_alive(node)
    }

    /// Returns the keyed hashes of an experiment.
    pub fn experiment_hasher(&self, experiment: ExperimentId) -> ExperimentHasher {
        ExperimentHasher::new(&self.hasher, experiment)
    }

    /// Returns the live model version, or 0 if there is none.
    pub(crate) fn model_version(&self) -> u64 {
        self.cluster_metadata.collection.live.map_or(0, |live| live.version)
    }

    /// Returns the epoch of the current activation, or 0 if no model is live.
    pub fn activation_epoch(&self) -> u64 {
        self.cluster_metadata.collection.live.map_or(0, |live| live.epoch)
    }

    /// Returns whether the replica is known to have loaded the version.
    pub fn has_staged(&self, version: u64, shard: ShardId, node: NodeId) -> bool {
        self.cluster_metadata.collection.models.get(&version).is_some_and(|model| model.staged.contains(&(shard, node)))
    }
}

//! One request's view of the catalog: where ids live, which replicas there are, which version is live.

use docent_placement::SlotHasher;
use docent_types::metadata::{ClusterMetadata, ShardPlacement};
use docent_types::{Error, ErrorKind, ItemId, Keyspace, NodeId, Result, ShardId, TenantId, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A catalog and the hash of its cluster. Fixed for a request, so that its version and its map are of one moment.
#[derive(Clone, Debug)]
pub(crate) struct MetadataView {
    pub(crate) cluster_metadata: Arc<ClusterMetadata>,
    hasher: SlotHasher,
    /// The split's version, if the request's user gets it.
    assigned_version: Option<u64>,
}

impl MetadataView {
    /// Fails while the cluster has no shards yet.
    pub(crate) fn new(catalog: Arc<ClusterMetadata>) -> Result<MetadataView> {
        let unborn = || {
            Error::new(
                ErrorKind::Unavailable,
                "the cluster has no shards yet: it is waiting for its first nodes to join",
            )
        };
        let hasher = SlotHasher::new(&catalog.cluster.as_ref().ok_or_else(unborn)?.placement_key);
        if catalog.shards.is_empty() {
            return Err(unborn());
        }
        Ok(MetadataView { cluster_metadata: catalog, hasher, assigned_version: None })
    }

    /// The home of a user.
    pub(crate) fn user_shard(&self, tenant: &TenantId, user_id: &UserId) -> Result<ShardId> {
        self.shard_for_id(Keyspace::Users, tenant, user_id.as_str())
    }

    /// The home of an item.
    pub(crate) fn item_shard(&self, tenant: &TenantId, item_id: &ItemId) -> Result<ShardId> {
        self.shard_for_id(Keyspace::Items, tenant, item_id.as_str())
    }

    fn shard_for_id(&self, keyspace: Keyspace, tenant: &TenantId, id: &str) -> Result<ShardId> {
        let slot = self.hasher.slot(tenant, id);
        let shard = self.cluster_metadata.shard_for_slot(keyspace, slot).map(|shard| shard.id);
        shard.ok_or_else(|| Error::new(ErrorKind::Unavailable, format!("slot {} has no shard in the catalog", slot.0)))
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

    /// All shards of a keyspace.
    pub(crate) fn shards(&self, keyspace: Keyspace) -> Vec<ShardId> {
        self.cluster_metadata.shards_in_keyspace(keyspace).map(|shard| shard.id).collect()
    }

    /// Nodes that host the shard, according to the catalog.
    pub(crate) fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let nodes = |shard: &ShardPlacement| shard.replicas.iter().map(|replica| replica.node).collect();
        self.cluster_metadata.shards.get(&shard).map(nodes).unwrap_or_default()
    }

    /// Whether the coordinator has heard of the node lately. A hint: without a coordinator quorum it is frozen.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.cluster_metadata.nodes.get(&node).is_some_and(|member| member.is_alive)
    }

    /// Selects the version for a user. Each version draws its own users, and a larger share includes a smaller one.
    pub(crate) fn assign_version(&mut self, tenant: &TenantId, user_id: &UserId) {
        let bucket = |version: u64| self.hasher.erasure_hash(tenant, &format!("{version}\0{user_id}")) % 100;
        let split = self.cluster_metadata.split.filter(|split| bucket(split.version) < u64::from(split.percent));
        self.assigned_version = split.map(|split| split.version);
    }

    /// The version that answers: the assigned one, else the live one, or 0 while there is none.
    pub(crate) fn model_version(&self) -> u64 {
        self.assigned_version.or(self.cluster_metadata.live.map(|live| live.version)).unwrap_or(0)
    }

    /// The live activation's epoch, 0 while there is none.
    pub(crate) fn activation_epoch(&self) -> u64 {
        self.cluster_metadata.live.map_or(0, |live| live.epoch)
    }

    /// Whether the replica is known to hold the version.
    pub(crate) fn has_staged(&self, version: u64, shard: ShardId, node: NodeId) -> bool {
        self.cluster_metadata.models.get(&version).is_some_and(|model| model.staged.contains(&(shard, node)))
    }
}

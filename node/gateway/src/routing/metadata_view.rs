//! One request's view of the cluster metadata: the shard of each id, the replicas of each shard, and the model version.

use docent_placement::{ExperimentHasher, ListSigner, OriginTag, SlotHasher};
use docent_types::collection::CollectionState;
use docent_types::experiment::ExperimentId;
use docent_types::metadata::{ClusterMetadata, ShardPlacement};
use docent_types::pseudonym::parse_stored;
use docent_types::results::OriginId;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, NodeId, Result, ShardId, Slot, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A fixed state of the cluster metadata. A request uses one view throughout, so that its model version and its
/// shards are consistent. A read looks for a shard's newer replicas only when all those of its view were tried.
#[derive(Clone, Debug)]
pub struct MetadataView {
    pub cluster_metadata: Arc<ClusterMetadata>,
    /// The request's collection. Unlike its entry in `cluster_metadata`, it reflects all splits that were met.
    pub collection: Arc<CollectionState>,
    hasher: SlotHasher,
}

impl MetadataView {
    /// Creates a view, or returns `Unavailable` while the cluster has no shards.
    pub(crate) fn new(
        cluster_metadata: Arc<ClusterMetadata>,
        collection: Arc<CollectionState>,
    ) -> Result<MetadataView> {
        let hasher = match &cluster_metadata.cluster {
            Some(cluster) if !collection.shards.is_empty() => SlotHasher::new(&cluster.placement_key),
            _ => {
                let message = "the cluster has no shards yet: it is waiting for its first nodes to join";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
        };
        Ok(MetadataView { cluster_metadata, collection, hasher })
    }

    /// Returns the shard that owns a user.
    pub fn user_shard(&self, user_id: &UserId) -> Result<ShardId> {
        self.shard_for_id(Keyspace::Users, user_id.as_str())
    }

    /// Returns the slot of a user id or an item id.
    pub fn slot(&self, id: &str) -> Slot {
        self.hasher.slot(id)
    }

    pub fn hasher(&self) -> &SlotHasher {
        &self.hasher
    }

    /// Returns the shard that owns an item.
    pub fn item_shard(&self, item_id: &ItemId) -> Result<ShardId> {
        self.shard_for_id(Keyspace::Items, item_id.as_str())
    }

    /// Returns the shard that owns a user or an item. A user id that is not a stored pseudonym has no shard, so an
    /// operation that forgot to replace it fails before anything is sent.
    pub(crate) fn shard_for_id(&self, keyspace: Keyspace, id: &str) -> Result<ShardId> {
        if keyspace == Keyspace::Users && parse_stored(id).is_none() {
            return Err(Error::new(ErrorKind::Internal, "a user id was not replaced by its pseudonym"));
        }
        self.shard_for_slot(keyspace, self.hasher.slot(id))
    }

    /// Returns the shard that owns a slot.
    pub fn shard_for_slot(&self, keyspace: Keyspace, slot: Slot) -> Result<ShardId> {
        let shard = self.collection.shard_for_slot(keyspace, slot).map(|shard| shard.id);
        shard.ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("slot {} has no shard in the cluster metadata", slot.0))
        })
    }

    /// Groups items by their shard, keeping the order.
    pub(crate) fn group_by_item_shard<T>(
        &self,
        values: impl IntoIterator<Item = T>,
        id: impl Fn(&T) -> &ItemId,
    ) -> Result<BTreeMap<ShardId, Vec<T>>> {
        let mut groups: BTreeMap<ShardId, Vec<T>> = BTreeMap::new();
        for value in values {
            groups.entry(self.item_shard(id(&value))?).or_default().push(value);
        }
        Ok(groups)
    }

    /// Returns all shards of a keyspace.
    pub fn shards(&self, keyspace: Keyspace) -> Vec<ShardId> {
        self.collection.shards_in_keyspace(keyspace).map(|shard| shard.id).collect()
    }

    /// Returns true if a split has replaced the shard.
    pub fn is_retired(&self, shard: ShardId) -> bool {
        self.collection.retired_shards.contains_key(&shard)
    }

    /// Returns the nodes that host a voter of the shard.
    pub(crate) fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let nodes = |shard: &ShardPlacement| shard.replicas.iter().map(|replica| replica.node).collect();
        self.collection.hosted_shard(shard).map(nodes).unwrap_or_default()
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

    /// Returns the signer of a user's recommendation ids.
    pub fn list_signer(&self, user_id: &UserId) -> ListSigner {
        ListSigner::new(&self.hasher, self.collection.id, user_id)
    }

    /// Writes the node that holds a list into its new id, before that is signed.
    pub fn set_list_holder(&self, new_id: &mut String, holder: NodeId) {
        docent_placement::set_list_holder(&self.hasher, new_id, holder);
    }

    /// Returns the node that keeps a served list in memory until its first event, or `None` if the id names no node.
    pub(crate) fn list_holder(&self, recommendation_id: &str) -> Option<NodeId> {
        let holder = docent_placement::list_holder(&self.hasher, recommendation_id)?;
        self.cluster_metadata.nodes.contains_key(&holder).then_some(holder)
    }

    /// Writes a list's origin into its id, after that is signed and before it is marked.
    pub fn tag_recommendation_id(&self, id: &str, origin: OriginId) -> String {
        OriginTag::append(&self.hasher, id, origin)
    }

    /// Gives a new recommendation id the mark of an experiment. Outside `default`, the id also ends with the number of
    /// its collection, which the mark covers.
    pub fn mark_recommendation_id(&self, experiment: ExperimentId, mut id: String) -> String {
        if !self.collection.id.is_default() {
            id = format!("{id}-{}", self.collection.id);
        }
        self.experiment_hasher(experiment).mark(&id)
    }

    /// Returns true if another collection issued a recommendation id that would count for an experiment of this one.
    /// A restored copy has the experiments of its origin with the same marks, so that its restored events still count.
    pub(crate) fn has_foreign_mark(&self, id: &str) -> bool {
        let issuer = id.split_once('-').map_or(Ok(0), |(_, number)| number.parse());
        let mut running = self.collection.running_experiments();
        issuer != Ok(self.collection.id.0)
            && running.any(|experiment| self.experiment_hasher(experiment.id).has_mark(id))
    }

    /// Returns the live model version, or 0 if there is none.
    pub(crate) fn model_version(&self) -> u64 {
        self.collection.live.map_or(0, |live| live.version)
    }

    /// Returns the epoch of the current activation, or 0 if no model is live.
    pub fn activation_epoch(&self) -> u64 {
        self.collection.live.map_or(0, |live| live.epoch)
    }

    /// Returns whether the replica is known to have loaded the version.
    pub fn has_staged(&self, version: u64, shard: ShardId, node: NodeId) -> bool {
        self.collection.models.get(&version).is_some_and(|model| model.staged.contains(&(shard, node)))
    }
}

//! Purges, and the receipts of erasures.

use crate::Timestamp;
use docent_types::collection::CollectionState;
use docent_types::metadata::ClusterMetadata;
use docent_types::purge::{ReceiptId, ReceiptRecord};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of an erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeleteUserResponse {
    /// Random id of the erasure's receipt. It reveals nothing about the person.
    pub receipt_id: String,
    /// False if nothing was stored under the id, because it is unknown or was erased before.
    pub was_stored: bool,
}

/// The state of the latest purge, which removes erased and deleted personal data from the files of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PurgeStatus {
    /// Number of the latest purge, counted from 1.
    pub number: u64,
    /// Start of the latest purge.
    pub started_at: Timestamp,
    /// Number of the latest purge that all nodes have finished, or 0.
    pub completed: u64,
    /// The nodes that have not finished the latest purge.
    pub pending_nodes: Vec<PendingPurge>,
    /// The nodes that write the list of erasures and opt-outs to their `backup_dir`. If there are none, purges do not
    /// write it.
    pub erasure_list_writers: Vec<ErasureListWriter>,
    /// Number of the latest purge for which one of them has written the list, or 0.
    pub erasure_list_purge: u64,
}

/// A node that has a `backup_dir`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureListWriter {
    /// Id of the node.
    pub node: u64,
    /// Whether the node is up.
    pub is_alive: bool,
    /// Why its last attempt to write the list failed. Null if it did not, or if another node has succeeded since.
    pub error: Option<String>,
}

/// A node that has not finished the latest purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingPurge {
    /// Id of the node.
    pub node: u64,
    /// Whether the node is up.
    pub is_alive: bool,
    /// Its current step, or what it is waiting for. The wording may change between releases.
    pub message: String,
}

impl PurgeStatus {
    /// Describes the latest purge, or returns `None` before the first.
    pub fn from_metadata(metadata: &ClusterMetadata) -> Option<PurgeStatus> {
        let purges = &metadata.purges;
        if purges.latest == 0 {
            return None;
        }
        let pending_nodes = purges.pending_nodes().into_iter().map(|node| PendingPurge {
            node: node.0,
            is_alive: metadata.is_node_alive(node),
            message: metadata.describe_pending_purge(node),
        });
        let writers = metadata.backups.list_writers.iter().map(|(node, error)| ErasureListWriter {
            node: node.0,
            is_alive: metadata.is_node_alive(*node),
            error: error.clone(),
        });
        Some(PurgeStatus {
            number: purges.latest,
            started_at: Timestamp(purges.started_ms?),
            completed: purges.completed,
            pending_nodes: pending_nodes.collect(),
            erasure_list_writers: writers.collect(),
            erasure_list_purge: metadata.backups.list_written_for_purge,
        })
    }
}

/// The receipt of an erasure: where the person's data has been purged, and where it may remain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureReceipt {
    /// Id of the receipt.
    pub receipt_id: String,
    /// Time of the erasure.
    pub erased_at: Timestamp,
    /// Number of the first purge that covers the erasure. It may not have started yet.
    pub purge: u64,
    /// Whether every member has purged the person's data. See also `removed_nodes` and `model_versions`.
    pub is_purged: bool,
    /// The replicas of all user shards, because the receipt does not reveal where the person was stored.
    pub replicas: Vec<ReceiptReplica>,
    /// Ids of the nodes that were removed before they had purged. Their disks may still hold the person's data.
    pub removed_nodes: Vec<u64>,
    /// The model versions that were trained before the erasure, or that descend from one that was.
    pub model_versions: Vec<u64>,
    /// The names of the scheduled backups from before the erasure that are kept past their retention period.
    #[serde(default)]
    pub kept_backups: Vec<String>,
}

/// A replica's entry in a receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReceiptReplica {
    /// Shard, such as `users/3`.
    pub shard: String,
    /// Id of the replica's node.
    pub node: u64,
    /// Whether the replica's files no longer hold the person's data.
    pub is_purged: bool,
    /// Whether the node is up.
    pub is_alive: bool,
    /// Whether the replica has left its shard, and its data awaits deletion or the next purge.
    pub is_former: bool,
}

impl ErasureReceipt {
    /// Combines a stored receipt with the current state of the cluster.
    pub fn new(
        id: ReceiptId,
        record: ReceiptRecord,
        metadata: &ClusterMetadata,
        collection: &CollectionState,
    ) -> ErasureReceipt {
        let purges = &metadata.purges;
        let purge = collection.covering_purge(record.purge);
        let mut entries: Vec<_> =
            purges.replicas.iter().filter(|(_, replica)| replica.shard.collection == collection.id).collect();
        let is_purged = entries.iter().all(|(_, replica)| replica.purged_through >= purge) && purges.latest >= purge;
        entries.sort_by_key(|(_, replica)| (replica.shard, replica.node));
        let replicas = entries.into_iter().map(|(id, replica)| ReceiptReplica {
            shard: replica.shard.to_string(),
            node: replica.node.0,
            is_purged: replica.purged_through >= purge,
            is_alive: metadata.is_node_alive(replica.node),
            is_former: !metadata.is_replica_hosted(replica.shard, *id),
        });
        let removed = purges.removed_nodes.iter().filter(|(_, purged_through)| **purged_through < purge);
        // A version that a wrong clock has dated in the future is still older than those that were registered after it.
        let last_earlier = collection.models.values().rfind(|model| model.created_ms <= record.erased_ms);
        let last_earlier_version = last_earlier.map_or(0, |model| model.version);
        let models = collection
            .models
            .values()
            .filter(|model| model.full_run_ms <= record.erased_ms || model.version <= last_earlier_version);
        let kept = &metadata.backups.activity.kept;
        let backups =
            kept.iter().filter(|backup| backup.collection == collection.name && backup.created_ms <= record.erased_ms);

        ErasureReceipt {
            receipt_id: id.to_string(),
            erased_at: Timestamp(record.erased_ms),
            purge,
            is_purged,
            replicas: replicas.collect(),
            removed_nodes: removed.map(|(node, _)| node.0).collect(),
            model_versions: models.map(|model| model.version).collect(),
            kept_backups: backups.map(|backup| backup.name.clone()).collect(),
        }
    }
}

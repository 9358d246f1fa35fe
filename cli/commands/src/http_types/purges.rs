//! Conversions of purges and of the receipts of erasures.

use docent_api::Timestamp;
use docent_api::purges::{ErasureListWriter, ErasureReceipt, PendingPurge, PurgeStatus, ReceiptReplica};
use docent_proto::v1;

/// Converts the status of a purge.
pub fn purge_status(status: &v1::PurgeStatus) -> PurgeStatus {
    let pending_nodes = status.pending_nodes.iter().map(|pending| PendingPurge {
        node: pending.node,
        is_alive: pending.is_alive,
        message: pending.message.clone(),
    });
    let writers = status.erasure_list_writers.iter().map(|writer| ErasureListWriter {
        node: writer.node,
        is_alive: writer.is_alive,
        error: writer.error.clone(),
    });
    PurgeStatus {
        number: status.number,
        started_at: Timestamp(status.started_ms),
        completed: status.completed,
        pending_nodes: pending_nodes.collect(),
        erasure_list_writers: writers.collect(),
        erasure_list_purge: status.erasure_list_purge,
    }
}

/// Converts the receipt of an erasure.
pub fn erasure_receipt(receipt: &v1::ErasureReceipt) -> ErasureReceipt {
    let replicas = receipt.replicas.iter().map(|replica| ReceiptReplica {
        shard: replica.shard.clone(),
        node: replica.node,
        is_purged: replica.is_purged,
        is_alive: replica.is_alive,
        is_former: replica.is_former,
    });
    ErasureReceipt {
        receipt_id: receipt.receipt_id.clone(),
        erased_at: Timestamp(receipt.erased_ms),
        purge: receipt.purge,
        is_purged: receipt.is_purged,
        replicas: replicas.collect(),
        removed_nodes: receipt.removed_nodes.clone(),
        model_versions: receipt.model_versions.clone(),
    }
}

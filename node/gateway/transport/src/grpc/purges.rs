//! Converts purges and the receipts of erasures to their gRPC messages.

use docent_api::purges::{ErasureReceipt, PurgeStatus};
use docent_proto::v1;

pub(super) fn encode_purge_status(status: PurgeStatus) -> v1::PurgeStatus {
    let pending_nodes = status.pending_nodes.into_iter().map(|pending| v1::PendingPurge {
        node: pending.node,
        is_alive: pending.is_alive,
        message: pending.message,
    });
    let writers = status.erasure_list_writers.into_iter().map(|writer| v1::ErasureListWriter {
        node: writer.node,
        is_alive: writer.is_alive,
        error: writer.error,
    });
    v1::PurgeStatus {
        number: status.number,
        started_ms: status.started_at.0,
        completed: status.completed,
        pending_nodes: pending_nodes.collect(),
        erasure_list_writers: writers.collect(),
        erasure_list_purge: status.erasure_list_purge,
    }
}

pub(super) fn encode_receipt(receipt: ErasureReceipt) -> v1::ErasureReceipt {
    let replicas = receipt.replicas.into_iter().map(|replica| v1::ReceiptReplica {
        shard: replica.shard,
        node: replica.node,
        is_purged: replica.is_purged,
        is_alive: replica.is_alive,
        is_former: replica.is_former,
    });
    v1::ErasureReceipt {
        receipt_id: receipt.receipt_id,
        erased_ms: receipt.erased_at.0,
        purge: receipt.purge,
        is_purged: receipt.is_purged,
        replicas: replicas.collect(),
        removed_nodes: receipt.removed_nodes,
        model_versions: receipt.model_versions,
        kept_backups: receipt.kept_backups,
    }
}

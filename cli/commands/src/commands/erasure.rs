//! `docent users erase` and `docent users receipt`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_api::purges::DeleteUserResponse;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;

/// Erases a person and prints the id of the receipt.
pub async fn erase(flags: &GlobalFlags, cluster: &ClusterClient, user: &str) -> Result<()> {
    let request = v1::DeleteUserRequest { user_id: user.to_owned() };
    let v1::DeleteUserResponse { receipt_id, was_stored } =
        cluster.call_idempotent(GrpcClient::delete_user, request).await?;
    if flags.is_json() {
        output::print_json(&DeleteUserResponse { receipt_id, was_stored });
        return Ok(());
    }
    if was_stored {
        output::print_line(format!("erased all data of user {user}"));
    } else {
        output::print_line(format!("nothing was stored about user {user}: the id is unknown or was erased before"));
    }
    output::print_line(format!("receipt {receipt_id}"));
    output::print_note("the next purge removes the data from the disks; `docent users receipt ID` shows when it has");
    Ok(())
}

/// Prints where an erased person's data has been purged, and where it may remain.
pub async fn show_receipt(flags: &GlobalFlags, cluster: &ClusterClient, receipt_id: &str) -> Result<()> {
    let request = v1::GetErasureReceiptRequest { receipt_id: receipt_id.to_owned() };
    let receipt = cluster.call_idempotent(GrpcClient::get_erasure_receipt, request).await?;
    if flags.is_json() {
        output::print_json(&receipt);
        return Ok(());
    }

    output::print_line(format!("receipt  {}", receipt.receipt_id));
    output::print_line(format!("erased   {}", output::format_time(receipt.erased_ms)));
    if receipt.is_purged {
        output::print_line(format!("purged   on all members, by purge {}", receipt.purge));
    } else {
        let purge = receipt.purge;
        output::print_line(format!("purged   not everywhere: it needs purge {purge}; `docent purge` starts one now"));
    }
    if receipt.model_versions.is_empty() {
        output::print_line("models   no version predates the erasure");
    } else {
        let versions = join_numbers(&receipt.model_versions);
        output::print_line(format!(
            "models   trained before the erasure, or continued from such a version: {versions}"
        ));
    }
    if !receipt.kept_backups.is_empty() {
        let names = receipt.kept_backups.join(", ");
        output::print_line(format!("backups  from before the erasure, and kept past their retention: {names}"));
    }
    if !receipt.removed_nodes.is_empty() {
        let nodes = join_numbers(&receipt.removed_nodes);
        output::print_line(format!("removed  nodes that left before they had purged; wipe their disks: {nodes}"));
    }
    output::print_table(&["node", "state", "replicas"], &[], replica_rows(&receipt.replicas));
    Ok(())
}

/// Returns one row for the replicas of each node that are in the same state.
fn replica_rows(replicas: &[v1::ReceiptReplica]) -> Vec<Vec<String>> {
    let mut groups = std::collections::BTreeMap::<(u64, &str), Vec<&str>>::new();
    for replica in replicas {
        groups.entry((replica.node, replica_state(replica))).or_default().push(&replica.shard);
    }
    groups
        .into_iter()
        .map(|((node, state), shards)| vec![node.to_string(), state.to_owned(), shards.join(", ")])
        .collect()
}

fn replica_state(replica: &v1::ReceiptReplica) -> &'static str {
    match (replica.is_purged, replica.is_alive, replica.is_former) {
        (true, _, _) => "purged",
        (false, true, false) => "not purged yet",
        (false, true, true) => "former replicas, not purged yet",
        (false, false, false) => "not purged: the node is down",
        (false, false, true) => "former replicas, not purged: the node is down",
    }
}

fn join_numbers(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

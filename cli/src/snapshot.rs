//! Runs a backup or an export on one snapshot of all user shards, so that merges during it lose nothing.

use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::Result;
use crate::output;
use docent_proto::v1;
use docent_types::ErrorKind;

/// How often the work starts again because its snapshot was lost with a node.
const MAX_ATTEMPTS: u32 = 3;

/// Takes a snapshot, runs `work` on it and releases it. If the snapshot is lost, `work` starts again on a new one.
///
/// # Errors
/// Those of `work`, or the cluster's if no snapshot can be taken.
pub async fn with_snapshot<T>(cluster: &ClusterClient, work: impl AsyncFn(&v1::Snapshot) -> Result<T>) -> Result<T> {
    let mut tries = 0;
    loop {
        tries += 1;
        let create = |mut client: GrpcClient| async move { client.create_snapshot(v1::CreateSnapshotRequest {}).await };
        let snapshot = cluster.call(CallRetryPolicy::Idempotent, create).await.map_err(client::to_cli_error)?;
        let result = work(&snapshot).await;

        let release = |mut client: GrpcClient| {
            let request = snapshot.clone();
            async move { client.release_snapshot(request).await }
        };
        if let Err(error) = cluster.call(CallRetryPolicy::Idempotent, release).await {
            output::print_note(format!("the snapshot was not released and will expire by itself: {error}"));
        }
        match result {
            Err(failure) if failure.error.kind == ErrorKind::NotFound && tries < MAX_ATTEMPTS => {
                output::print_note("the snapshot was lost with a node; starting again on a new one");
            }
            result => return result,
        }
    }
}

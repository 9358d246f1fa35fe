//! Runs a backup or an export on one snapshot of all user shards, so that merges during it lose nothing.

use crate::observer::BackupObserver;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::{Error, ErrorKind};

/// The maximum number of attempts when the snapshot is lost because a node failed.
const MAX_ATTEMPTS: u32 = 3;

/// Takes a snapshot, runs `work` on it and releases it. If the snapshot is lost, `work` starts again on a new one.
///
/// # Errors
/// Returns the error of `work`, or the cluster's error if no snapshot can be taken.
pub async fn with_snapshot<T, E: From<Error> + AsRef<Error>>(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    work: impl AsyncFn(&v1::Snapshot) -> Result<T, E>,
) -> Result<T, E> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        let snapshot = cluster.call_idempotent(GrpcClient::create_snapshot, v1::CreateSnapshotRequest {}).await?;
        let result = work(&snapshot).await;

        if let Err(error) = cluster.call_idempotent(GrpcClient::release_snapshot, snapshot).await {
            observer.note(&format!("cannot release the snapshot, which will expire automatically: {error}"));
        }
        match result {
            Err(failure) if failure.as_ref().kind == ErrorKind::NotFound && attempt < MAX_ATTEMPTS => {
                observer.note("a node that held the snapshot became unavailable; restarting with a new snapshot");
            }
            result => return result,
        }
    }
}

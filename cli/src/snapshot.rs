//! Runs a backup or an export on one snapshot of all user shards, so that merges during it lose nothing.

use crate::client::{self, Client, Cluster, Repeat};
use crate::failure::Result;
use crate::show;
use docent_proto::v1;
use docent_types::Kind;

/// How often the work starts again because its snapshot was lost with a node.
const TRIES_MAX: u32 = 3;

/// Takes a snapshot, runs `work` on it and releases it. If the snapshot is lost, `work` starts again on a new one.
///
/// # Errors
/// Those of `work`, or the cluster's if no snapshot can be taken.
pub async fn with_snapshot<T>(cluster: &Cluster, work: impl AsyncFn(&v1::Snapshot) -> Result<T>) -> Result<T> {
    let mut tries = 0;
    loop {
        tries += 1;
        let create = |mut client: Client| async move { client.create_snapshot(v1::CreateSnapshotRequest {}).await };
        let snapshot = cluster.call(Repeat::Safe, create).await.map_err(client::failure)?;
        let result = work(&snapshot).await;

        let release = |mut client: Client| {
            let request = snapshot.clone();
            async move { client.release_snapshot(request).await }
        };
        if let Err(error) = cluster.call(Repeat::Safe, release).await {
            show::note(format!("the snapshot was not released and will expire by itself: {error}"));
        }
        match result {
            Err(failure) if failure.error.kind == Kind::NotFound && tries < TRIES_MAX => {
                show::note("the snapshot was lost with a node; starting again on a new one");
            }
            result => return result,
        }
    }
}

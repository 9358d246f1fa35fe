//! Takes a scheduled backup inside a node, and applies the retention. It uses the same calls as `docent backup create`.

use crate::error::{BackupError, Result};
use crate::manifest::BackupManifest;
use crate::observer::LogObserver;
use crate::{create, expire, restore};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_storage::Location;
use docent_types::{Error, ErrorKind};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The start of the name of every scheduled backup. The retention removes no others.
pub const SCHEDULED_PREFIX: &str = "scheduled-";
/// The timeout of one call to the node.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which an empty cluster is checked for data.
const DATA_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Writes a backup and removes the expired ones. It blocks, and must run on a blocking thread of the node's runtime.
///
/// `connection` leads to the node's gRPC API, and `number` makes the backup's name unique. Earlier scheduled backups
/// expire after `retention_s` seconds. Closing `cancellation` abandons the work.
///
/// # Errors
/// Fails if the backup was not written, was not recorded, or if an expired one could not be removed.
pub fn write_scheduled_backup(
    connection: DuplexStream,
    dir: &Location,
    number: u64,
    retention_s: u64,
    cancellation: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let work = async {
        let cluster = ClusterClient::from_connection(connection, CALL_TIMEOUT).await?;
        // The hints of these errors are for somebody at a terminal.
        back_up_and_expire(&cluster, dir, number, retention_s).await.map_err(|failure| *failure.error)
    };
    Handle::current().block_on(async {
        tokio::select! {
            biased;
            _ = cancellation => Err(Error::new(ErrorKind::Unavailable, "the backup was cancelled")),
            result = work => result,
        }
    })
}

async fn back_up_and_expire(cluster: &ClusterClient, dir: &Location, number: u64, retention_s: u64) -> Result<()> {
    // If its volume is not mounted, creating the directory would put the backups on the node's own disk.
    if let Location::Local(path) = dir
        && !path.is_dir()
    {
        return Err(BackupError::failed(format!("backup_dir {dir} does not exist or is not a directory")));
    }
    while !has_data_to_back_up(cluster).await? {
        tokio::time::sleep(DATA_POLL_INTERVAL).await;
    }

    let now_ms = SystemClock::default().now_ms();
    let name = format!("{SCHEDULED_PREFIX}{}-{number}", create::default_name(now_ms));
    let (location, manifest) = create::create_backup(cluster, &LogObserver, dir, &name, now_ms).await?;
    tracing::info!(%location, bytes = manifest.total_bytes(), "wrote a scheduled backup");
    create::record_backup(cluster, &location, &manifest).await?;

    let cutoff_ms = now_ms.saturating_sub_unsigned(retention_s.saturating_mul(1_000));
    remove_expired(dir, cutoff_ms, &manifest).map_err(|failure| {
        let cause = failure.error.message;
        BackupError::failed(format!("{location} was written, but expired backups were not removed: {cause}"))
    })
}

/// Returns false while the cluster is empty or being restored. An empty cluster may be the replacement of a lost one,
/// with the same `backup_dir`, and its backup would look like the newest of that one.
async fn has_data_to_back_up(cluster: &ClusterClient) -> Result<bool> {
    let request = v1::DescribePlacementRequest { with_key: false };
    let placement = cluster.call_idempotent(GrpcClient::describe_placement, request).await?;
    if placement.is_restoring && placement.live_model.is_none() {
        return Ok(false);
    }
    let statuses = restore::fetch_restore_statuses(cluster, &placement.shards).await?;
    let is_empty = statuses.values().all(|status| status.state == "empty");
    Ok(!is_empty && statuses.values().all(|status| status.state != "restoring"))
}

fn remove_expired(dir: &Location, cutoff_ms: i64, newest: &BackupManifest) -> Result<()> {
    let plan = expire::plan_scheduled_expiry(dir, cutoff_ms, newest)?;
    for note in &plan.notes {
        tracing::info!("{note}");
    }
    for location in &plan.expired {
        expire::remove_backup(location)?;
        tracing::info!(%location, "removed an expired backup");
    }
    for abandoned in &plan.abandoned {
        if expire::remove_abandoned(abandoned)? {
            tracing::info!(location = %abandoned.files, "removed an incomplete backup");
        }
    }
    Ok(())
}

//! Takes a scheduled backup inside a node, and applies the retention. It uses the same calls as `docent backup create`.

use crate::collections::{self, CollectionSelection, fetch_placement};
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, StoredBackup};
use crate::observer::LogObserver;
use crate::{create, expire, restore};
use docent_client::ClusterClient;
use docent_object_storage::Location;
use docent_proto::v1;
use docent_types::backup::schedule::{BackupSchedule, KeptBackup};
use docent_types::cluster_time::ClusterTimeSource;
use docent_types::collection::CollectionName;
use docent_types::{Error, ErrorKind};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The start of the name of every scheduled backup. The retention removes no others.
pub const SCHEDULED_PREFIX: &str = "scheduled-";
/// The timeout of one call to the node.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which an empty cluster is checked for data, for each collection that it has.
const DATA_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Backs up every collection that has data, and removes their expired backups. It blocks, and must run on a blocking
/// thread of the node's runtime. Returns the backups that stay although they have expired.
///
/// `connection` leads to the node's gRPC API, and `number` makes the backup's name unique. Closing `cancellation`
/// abandons the work.
///
/// # Errors
/// Fails if the backup was not written, was not recorded, or if an expired one could not be removed.
pub fn write_scheduled_backup(
    connection: DuplexStream,
    dir: &Location,
    number: u64,
    schedule: BackupSchedule,
    time_source: ClusterTimeSource,
    cancellation: oneshot::Receiver<()>,
) -> Result<Vec<KeptBackup>, Error> {
    let work = async {
        let cluster = ClusterClient::from_connection(connection, CALL_TIMEOUT).await?;
        // The hints of these errors are for somebody at a terminal.
        back_up_and_expire(&cluster, dir, number, schedule, time_source).await.map_err(|failure| *failure.error)
    };
    Handle::current().block_on(async {
        tokio::select! {
            biased;
            _ = cancellation => Err(Error::new(ErrorKind::Unavailable, "the backup was cancelled")),
            result = work => result,
        }
    })
}

async fn back_up_and_expire(
    cluster: &ClusterClient,
    dir: &Location,
    number: u64,
    schedule: BackupSchedule,
    time_source: ClusterTimeSource,
) -> Result<Vec<KeptBackup>> {
    // If its volume is not mounted, creating the directory would put the backups on the node's own disk.
    if let Location::Local(path) = dir
        && !path.is_dir()
    {
        return Err(BackupError::failed(format!("backup_dir {dir} does not exist or is not a directory")));
    }
    loop {
        let selection = CollectionSelection::fetch(cluster).await?;
        let time = time_source().await;
        let run = ScheduledRun {
            dir,
            covered_collections: find_collections_with_data(cluster, &selection.included).await,
            number,
            schedule,
            started_ms: time.latest_ms,
            cutoff_ms: time.confirmed_ms.saturating_sub_unsigned(schedule.retention_s.saturating_mul(1_000)),
            reuses_backups: selection.included.len() > 1,
        };
        let outcomes = selection.run_for_each(cluster, async |client, name| run.back_up(client, name).await).await;
        let cluster_id = fetch_placement(cluster).await?.cluster_id;
        remove_expired(&expire::plan_expiry_of_deleted_collections(dir, run.cutoff_ms, &cluster_id)?)?;
        let mut backups = Vec::new();
        let mut kept = Vec::new();
        for outcome in outcomes?.into_iter().flatten() {
            backups.push((outcome.location, outcome.manifest));
            kept.extend(outcome.kept);
        }
        if !backups.is_empty() {
            create::record_backups(cluster, dir, &backups).await?;
            return Ok(kept);
        }
        tokio::time::sleep(DATA_POLL_INTERVAL * selection.included.len() as u32).await;
    }
}

/// Returns those of `names` that are due for a backup. One that cannot be asked counts as due, and its backup then
/// reports the error.
async fn find_collections_with_data(cluster: &ClusterClient, names: &[CollectionName]) -> Vec<CollectionName> {
    let mut found = Vec::new();
    for name in names {
        let client = collections::client_for(cluster, name);
        let has_data = match fetch_placement(&client).await {
            Ok(placement) => has_data_to_back_up(&client, &placement).await.unwrap_or(true),
            Err(_) => true,
        };
        if has_data {
            found.push(name.clone());
        }
    }
    found
}

/// One attempt to back up all collections.
struct ScheduledRun<'a> {
    dir: &'a Location,
    covered_collections: Vec<CollectionName>,
    number: u64,
    schedule: BackupSchedule,
    started_ms: i64,
    /// The time before which backups have passed the retention.
    cutoff_ms: i64,
    /// Whether a recent backup of a collection is enough. Otherwise the retries for one collection that keeps failing
    /// would fill the location with backups of the others.
    reuses_backups: bool,
}

/// A collection's newest backup, and those that stay past the retention.
struct CollectionOutcome {
    location: Location,
    manifest: BackupManifest,
    kept: Vec<KeptBackup>,
}

impl ScheduledRun<'_> {
    /// Backs up one collection and applies the retention to it. Returns `None` if it has no data.
    async fn back_up(&self, cluster: &ClusterClient, collection: &CollectionName) -> Result<Option<CollectionOutcome>> {
        if !self.covered_collections.contains(collection) {
            return Ok(None);
        }
        let placement = fetch_placement(cluster).await?;
        if !has_data_to_back_up(cluster, &placement).await? {
            return Ok(None);
        }
        let folder = collections::create_folder(self.dir, collection)?;
        let (location, manifest) = match self.find_reusable_backup(&folder, &placement)? {
            Some(backup) => (backup.location, backup.manifest),
            None => {
                let name = format!("{SCHEDULED_PREFIX}{}-{}", create::default_name(self.started_ms), self.number);
                create::create_backup(
                    cluster,
                    &LogObserver,
                    self.dir,
                    &name,
                    self.started_ms,
                    &self.covered_collections,
                )
                .await?
            }
        };
        tracing::info!(%location, bytes = manifest.total_bytes(), "wrote a scheduled backup");

        let plan = expire::plan_scheduled_expiry(&folder, self.cutoff_ms, &manifest);
        let kept = plan.and_then(|plan| remove_expired(&plan).map(|()| plan.kept)).map_err(|failure| {
            let cause = failure.error.message;
            BackupError::failed(format!("{location} was written, but expired backups were not removed: {cause}"))
        })?;
        Ok(Some(CollectionOutcome { location, manifest, kept }))
    }

    /// Returns the collection's last scheduled backup if it is from the last half of an interval.
    fn find_reusable_backup(&self, folder: &Location, placement: &v1::Placement) -> Result<Option<StoredBackup>> {
        if !self.reuses_backups {
            return Ok(None);
        }
        // Names sort by time, and later ones than this come from a wrong clock.
        let name_limit = format!("{SCHEDULED_PREFIX}{}", create::default_name(self.started_ms.saturating_add(1_000)));
        let paths = manifest::list_backups(folder)?;
        let last =
            paths.into_iter().rfind(|path| path.name().starts_with(SCHEDULED_PREFIX) && path.name() < name_limit);
        let Some(Ok(backup)) = last.as_ref().map(manifest::read) else { return Ok(None) };
        let age_s = self.started_ms.abs_diff(backup.manifest.created_ms) / 1_000;
        let is_own = Vec::<String>::from(backup.manifest.lineage.clone()) == placement.lineage;
        Ok((is_own && age_s < self.schedule.interval_s / 2).then_some(backup))
    }
}

/// Returns false while the collection is empty or lacks restored records. An empty one may be the replacement of a
/// lost one, with the same `backup_dir`, and its backup would look like the newest of that one.
async fn has_data_to_back_up(cluster: &ClusterClient, placement: &v1::Placement) -> Result<bool> {
    let statuses = restore::fetch_restore_statuses(cluster, &placement.shards).await?;
    let is_empty = statuses.values().all(|status| status.state == "empty");
    Ok(!is_empty && statuses.values().all(|status| status.state != "restoring"))
}

fn remove_expired(plan: &expire::ExpiryPlan) -> Result<()> {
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

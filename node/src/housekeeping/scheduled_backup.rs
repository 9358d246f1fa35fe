//! Takes the scheduled backups that the coordinators assign to this node, and reports their outcomes.
//!
//! The binary supplies the function that writes a backup. It is the code of `docent backup create`, and reaches the
//! cluster through the public API on a connection within the process.

use crate::internal_error;
use docent_gateway::data::retention::RetentionCheck;
use docent_gateway::{Gateway, QueryServer};
use docent_object_storage::Location;
use docent_runtime::{BlockingExecutor, Supervisor};
use docent_types::backup::schedule::{BackupSchedule, KeptBackup};
use docent_types::cluster_time::ClusterTimeSource;
use docent_types::metadata::ClusterMetadata;
use docent_types::{NodeId, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::{oneshot, watch};

/// The pause before a report is sent again.
const REPORT_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Backs up every collection, removes the expired backups and returns those that stay nevertheless. It may block.
pub type BackupWriter = fn(ScheduledBackup) -> Result<Vec<KeptBackup>>;

/// What a [`BackupWriter`] needs for one backup.
pub struct ScheduledBackup {
    /// The number of the attempt, which is unique within the cluster.
    pub number: u64,
    /// The node's `backup_dir`.
    pub dir: Location,
    pub schedule: BackupSchedule,
    pub time_source: ClusterTimeSource,
    /// A gRPC connection to this node, with all roles.
    pub connection: DuplexStream,
    /// Is closed when the node stops or the attempt is no longer wanted. The writer must then return.
    pub cancellation: oneshot::Receiver<()>,
}

/// The task that takes scheduled backups.
pub(crate) struct ScheduledBackupTask {
    pub(crate) node: NodeId,
    pub(crate) backup_dir: Location,
    pub(crate) writer: BackupWriter,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) gateway: Gateway,
    pub(crate) query_server: Arc<dyn QueryServer>,
    pub(crate) supervisor: Supervisor,
}

impl ScheduledBackupTask {
    /// Runs for the life of the node. An attempt that a restart has interrupted begins again.
    pub(crate) async fn run(self) -> Result<()> {
        let mut metadata_watch = self.cluster_metadata.clone();
        loop {
            let metadata = metadata_watch.borrow_and_update().clone();
            let activity = &metadata.backups.activity;
            let own_attempt = activity.running_attempt().filter(|attempt| attempt.node == self.node);
            if let (Some(attempt), Some(schedule)) = (own_attempt, activity.schedule) {
                tokio::select! {
                    () = self.take_backup(attempt.number, schedule) => {}
                    () = self.wait_until_ended(attempt.number) => {}
                }
                // The same attempt must not begin again while this node's metadata lacks the report.
                self.wait_until_ended(attempt.number).await;
            }
            if metadata_watch.changed().await.is_err() {
                return Ok(());
            }
        }
    }

    /// Returns once the metadata no longer shows the attempt as running, or its watch has closed.
    async fn wait_until_ended(&self, number: u64) {
        let mut metadata_watch = self.cluster_metadata.clone();
        let has_ended = |metadata: &Arc<ClusterMetadata>| {
            metadata.backups.activity.running_attempt().is_none_or(|attempt| attempt.number != number)
        };
        let _ = metadata_watch.wait_for(has_ended).await;
    }

    async fn take_backup(&self, number: u64, schedule: BackupSchedule) {
        let outcome = self.write_backup(number, schedule).await;
        if let Err(error) = &outcome {
            tracing::warn!(attempt = number, dir = %self.backup_dir, %error, "the scheduled backup failed");
        }
        while let Err(error) = self.gateway.finish_backup_attempt(number, outcome.clone()).await {
            tracing::debug!(%error, "could not report the outcome of a scheduled backup; retrying");
            tokio::time::sleep(REPORT_RETRY_PAUSE).await;
        }
    }

    async fn write_backup(&self, number: u64, schedule: BackupSchedule) -> Result<Vec<KeptBackup>> {
        let (_cancel_on_drop, cancellation) = oneshot::channel();
        let connection = self.query_server.connect_in_process(&self.gateway, &self.supervisor);
        let gateway = self.gateway.clone();
        let time_source: ClusterTimeSource = Box::new(move || {
            let gateway = gateway.clone();
            Box::pin(async move { RetentionCheck::new(&gateway).wait_for_cluster_time().await })
        });
        let dir = self.backup_dir.clone();
        let backup = ScheduledBackup { number, dir, schedule, time_source, connection, cancellation };
        let writer = self.writer;
        BlockingExecutor::Os.run_blocking(move || writer(backup)).await.map_err(internal_error)?
    }
}

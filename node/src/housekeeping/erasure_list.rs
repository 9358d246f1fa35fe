//! Writes the erasure list to `backup_dir` after each purge has started (decision 0068).
//!
//! Every node with that setting registers in the cluster metadata. The live one with the lowest id writes the list. If
//! it fails, it keeps trying, and the next one tries too.

use crate::internal_error;
use crate::membership::coordinators::RemoteCoordinators;
use docent_gateway::Gateway;
use docent_gateway::data::erasure_list::ErasureListExporter;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_runtime::disk::Disk;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_security::erasure_list::ErasureListPart;
use docent_storage::Location;
use docent_storage::erasure_list::{ErasureListPublisher, PublishedList};
use docent_types::backup::BackupReport;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::TryStreamExt;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause after the first failure. It doubles with each further one.
const MIN_RETRY_PAUSE: Duration = Duration::from_secs(1);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(60);
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(2);
/// A file operation that takes longer is reported as a failure, so that other nodes try.
const DISK_TIMEOUT: Duration = Duration::from_secs(60);

/// The task that writes the erasure list.
pub(crate) struct ErasureListTask {
    pub(crate) node: NodeId,
    pub(crate) backup_dir: Option<Location>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) gateway: Gateway,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) threads: BlockingExecutor,
}

impl ErasureListTask {
    /// Runs for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let mut metadata_watch = self.cluster_metadata.clone();
        let mut retry_pause = MIN_RETRY_PAUSE;
        loop {
            let metadata = metadata_watch.borrow_and_update().clone();
            let has_backup_dir = self.backup_dir.is_some();
            let is_registered = metadata.backups.list_writers.contains_key(&self.node);
            let result = if is_registered != has_backup_dir {
                self.report(BackupReport::Configured { node: self.node, has_backup_dir }).await
            } else if let Some(dir) = &self.backup_dir
                && should_write(&metadata, self.node)
            {
                self.write_and_report(dir, &metadata).await
            } else if metadata_watch.changed().await.is_ok() {
                continue;
            } else {
                return Ok(());
            };

            if let Err(error) = result {
                tracing::debug!(%error, "could not write the erasure list or report on it; retrying");
                tokio::time::sleep(retry_pause).await;
                retry_pause = MAX_RETRY_PAUSE.min(retry_pause * 2);
            } else {
                retry_pause = MIN_RETRY_PAUSE;
            }
        }
    }

    async fn write_and_report(&self, dir: &Location, metadata: &ClusterMetadata) -> Result<()> {
        let purge = metadata.purges.latest;
        match self.write_list(dir).await {
            Ok(published) => {
                tracing::info!(purge, path = %published.location, "wrote the erasure list");
                for warning in &published.warnings {
                    tracing::warn!("{warning}");
                }
                self.report(BackupReport::ListWritten { purge }).await
            }
            Err(error) => {
                let message = format!("{dir}: {}", error.message);
                if metadata.backups.list_writers.get(&self.node).and_then(Option::as_ref) != Some(&message) {
                    self.report(BackupReport::ListFailed { node: self.node, purge, message }).await?;
                }
                Err(error)
            }
        }
    }

    async fn write_list(&self, dir: &Location) -> Result<PublishedList> {
        let disk = self.disk.clone();
        let dir = dir.clone();
        let mut writer = self.on_disk(move || ErasureListPublisher::create(disk, &dir)).await?;
        let mut parts = ErasureListExporter::new(&self.gateway).export_erasure_list().await?;
        loop {
            match parts.try_next().await? {
                Some(ErasureListPart::Page(page)) => {
                    writer = self.on_disk(move || writer.write_page(&page).map(|()| writer)).await?;
                }
                Some(ErasureListPart::Header(header)) => return self.on_disk(move || writer.finish(&header)).await,
                None => return Err(internal_error("the erasure list ended without its header")),
            }
        }
    }

    /// Runs a file operation. One that hangs is not abandoned, or each retry would block another thread.
    async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
        let mut operation = std::pin::pin!(self.threads.run_blocking(work));
        let result = loop {
            if let Ok(result) = tokio::time::timeout(DISK_TIMEOUT, &mut operation).await {
                break result;
            }
            let purge = self.cluster_metadata.borrow().purges.latest;
            let message = "the file system does not respond".to_owned();
            if let Err(error) = self.report(BackupReport::ListFailed { node: self.node, purge, message }).await {
                tracing::debug!(%error, "could not report that backup_dir does not respond");
            }
        };
        result.and_then(|inner| inner).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Error::new(ErrorKind::Unavailable, "another process is writing a list there"),
            _ => Error::new(ErrorKind::Unavailable, error.to_string()),
        })
    }

    /// Sends a report, and waits until the local cluster metadata includes it.
    async fn report(&self, report: BackupReport) -> Result<()> {
        let request = CoordinatorRequest::ReportBackups(report);
        let response = self.coordinators.call(&request, Deadline::after(COORDINATOR_TIMEOUT)).await?;
        let CoordinatorResponse::MetadataIndex(index) = response else {
            return Err(internal_error("the coordinator sent an unexpected response"));
        };
        self.cluster_metadata.clone().wait_for(|metadata| metadata.index >= index).await.map_err(internal_error)?;
        Ok(())
    }
}

/// Returns true if the latest purge has no list yet, and every writer with a lower id is down or has failed.
fn should_write(metadata: &ClusterMetadata, node: NodeId) -> bool {
    let mut earlier_writers = metadata.backups.list_writers.range(..node);
    metadata.backups.list_written_for_purge < metadata.purges.latest
        && earlier_writers.all(|(writer, error)| error.is_some() || !metadata.is_node_alive(*writer))
}

//! Writes the erasure list of each collection to `backup_dir` after each purge has started.
//!
//! Every node with that setting registers in the cluster metadata. The live one with the lowest id writes the list. If
//! it fails, it keeps trying, and the next one tries too. All of them mark the backups of deleted collections.
//!
//! A collection is deleted only after its last list has been saved, because its backups outlast it.

use crate::internal_error;
use crate::membership::coordinators::RemoteCoordinators;
use crate::replicas::local_replica::LocalReplicas;
use docent_gateway::Gateway;
use docent_gateway::data::erasure_list::ErasureListExporter;
use docent_object_storage::Location;
use docent_object_storage::collection_folders::{collection_folder, create_collection_folder, mark_deleted};
use docent_object_storage::erasure_list::{ErasureListPublisher, PublishedList};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_rpc::GrpcPeerClient;
use docent_runtime::disk::Disk;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_security::erasure_list::ErasureListPart;
use docent_types::backup::{BackupReport, UNFINISHED_RESTORE_FIELD};
use docent_types::collection::{CollectionChange, CollectionId, CollectionState, DeletionStep, FinalErasureList};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// The pause after the first failure. It doubles with each further one.
const MIN_RETRY_PAUSE: Duration = Duration::from_secs(1);
pub(super) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(60);
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(2);
/// A file operation that takes longer is reported as a failure, so that other nodes try.
const DISK_TIMEOUT: Duration = Duration::from_secs(60);

/// The purge for which this node has last written each collection's list. A retry skips those that are current.
type WrittenLists = BTreeMap<CollectionId, u64>;

/// The task that writes the erasure list.
pub(crate) struct ErasureListTask {
    pub(crate) node: NodeId,
    pub(crate) backup_dir: Option<Location>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) gateway: Gateway,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) threads: BlockingExecutor,
    pub(crate) peers: GrpcPeerClient,
    pub(crate) replicas: Arc<LocalReplicas>,
    /// Held while a list is written. A purge would report a folder that this node has locked itself as a failure.
    pub(crate) write_lock: Mutex<()>,
}

impl ErasureListTask {
    /// Runs for the life of the node.
    pub(super) async fn follow_purges(&self) -> Result<()> {
        let mut metadata_watch = self.cluster_metadata.clone();
        let mut retry_pause = MIN_RETRY_PAUSE;
        let mut written = WrittenLists::new();
        let mut previous = metadata_watch.borrow().clone();
        loop {
            let metadata = metadata_watch.borrow_and_update().clone();
            self.mark_deleted_collections(&previous, &metadata).await;
            previous = metadata.clone();
            let has_backup_dir = self.backup_dir.is_some();
            let is_registered = metadata.backups.list_writers.contains_key(&self.node);
            let final_lists = self.save_final_lists(&metadata).await;
            let result = if is_registered != has_backup_dir {
                self.report(BackupReport::Configured { node: self.node, has_backup_dir }).await
            } else if let Some(dir) = &self.backup_dir
                && should_write(&metadata, self.node)
            {
                self.write_and_report(dir, &metadata, &mut written).await
            } else if final_lists.is_err() {
                final_lists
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

    /// Lets the backups of the collections that were deleted since `previous` expire.
    async fn mark_deleted_collections(&self, previous: &ClusterMetadata, metadata: &ClusterMetadata) {
        let (Some(dir), Some(cluster)) = (&self.backup_dir, &metadata.cluster) else { return };
        // A collection can also vanish in a recovery from older metadata, and then its backups are needed.
        if metadata.purges.after_deleted_collection <= previous.purges.after_deleted_collection {
            return;
        }
        for collection in previous.collections.iter() {
            if metadata.collections.get(collection.id).is_some() {
                continue;
            }
            let folder = collection_folder(dir, &collection.name);
            let lineage = collection.lineage(cluster.id);
            if let Err(error) = self.on_disk(move || mark_deleted(&folder, &lineage)).await {
                tracing::warn!(collection = %collection.name, %error, "a deleted collection's backups may not expire");
            }
        }
    }

    async fn write_and_report(
        &self,
        dir: &Location,
        metadata: &ClusterMetadata,
        written: &mut WrittenLists,
    ) -> Result<()> {
        let purge = metadata.purges.latest;
        match self.write_lists(dir, metadata, written).await {
            Ok(()) => self.report(BackupReport::ListWritten { purge }).await,
            Err(error) => {
                let message = error.message.clone();
                if metadata.backups.list_writers.get(&self.node).and_then(Option::as_ref) != Some(&message) {
                    self.report(BackupReport::ListFailed { node: self.node, purge, message }).await?;
                }
                Err(error)
            }
        }
    }

    /// Writes the lists that the latest purge lacks. One collection's failure does not keep the others from theirs.
    async fn write_lists(&self, dir: &Location, metadata: &ClusterMetadata, written: &mut WrittenLists) -> Result<()> {
        let purge = metadata.purges.latest;
        written.retain(|_, written_for| *written_for == purge);
        let mut result = Ok(());
        // A dropped collection's last erasures must outlast it, because its backups do.
        for collection in metadata.collections.iter() {
            if written.contains_key(&collection.id) {
                continue;
            }
            match self.write_list(Some(dir), collection).await {
                Ok(_) => {
                    written.insert(collection.id, purge);
                }
                Err(error) => {
                    let folder = collection_folder(dir, &collection.name);
                    result = Err(Error::new(error.kind, format!("{folder}: {}", error.message)));
                }
            }
        }
        result
    }

    /// Saves and reports the lists of the collections that wait for their deletion.
    ///
    /// Every node with a `backup_dir` tries, because any of them may be down or unable to write. If there is no such
    /// node, the first live one reports the lists without storing them.
    async fn save_final_lists(&self, metadata: &ClusterMetadata) -> Result<()> {
        let first_live_node = metadata.nodes.keys().find(|node| metadata.is_node_alive(**node));
        let reports_without_storing = metadata.backups.list_writers.is_empty() && first_live_node == Some(&self.node);
        if self.backup_dir.is_none() && !reports_without_storing {
            return Ok(());
        }
        let mut result = Ok(());
        for collection in metadata.collections.iter() {
            if let Some(DeletionStep::Closed { closed_ms }) = collection.dropped.map(|dropped| dropped.deletion) {
                result = result.and(self.save_final_list(collection, closed_ms).await);
            }
        }
        result
    }

    async fn save_final_list(&self, collection: &CollectionState, closed_ms: i64) -> Result<()> {
        let list = self.write_list(self.backup_dir.as_ref(), collection).await?;
        let change = CollectionChange::RecordFinalErasures { id: collection.id, closed_ms, list };
        self.gateway.change_cluster_metadata(CoordinatorRequest::ChangeCollections(change)).await
    }

    /// Reads a collection's list, and writes it to its folder of `dir` if there is one.
    pub(super) async fn write_list(
        &self,
        dir: Option<&Location>,
        collection: &CollectionState,
    ) -> Result<FinalErasureList> {
        let _guard = self.write_lock.lock().await;
        let gateway = self.gateway.in_collection(collection.id)?;
        // The folder is locked before the list is read, so that an older list cannot replace a newer one.
        let mut writer = None;
        if let Some(dir) = dir.cloned() {
            let disk = self.disk.clone();
            let name = collection.name.clone();
            let create = move || ErasureListPublisher::create(disk, &create_collection_folder(&dir, &name)?);
            writer = Some(self.on_disk(create).await?);
        }
        let mut parts = match ErasureListExporter::new(&gateway).export_erasure_list().await {
            Err(error) if error.field.as_deref() == Some(UNFINISHED_RESTORE_FIELD) => {
                return Ok(FinalErasureList::Unknown);
            }
            parts => parts?,
        };
        let header = loop {
            match parts.try_next().await? {
                Some(ErasureListPart::Page(page)) => {
                    if let Some(mut open) = writer.take() {
                        writer = Some(self.on_disk(move || open.write_page(&page).map(|()| open)).await?);
                    }
                }
                Some(ErasureListPart::Header(header)) => break *header,
                None => return Err(internal_error("the erasure list ended without its header")),
            }
        };
        let list = match header.summary.pages {
            0 => FinalErasureList::Empty,
            _ => FinalErasureList::Digest(header.summary.entries_digest),
        };
        if let Some(writer) = writer {
            let PublishedList { location, warnings } = self.on_disk(move || writer.finish(&header)).await?;
            tracing::info!(path = %location, "wrote the erasure list");
            for warning in warnings {
                tracing::warn!("{warning}");
            }
        }
        Ok(list)
    }

    /// Runs a file operation. One that hangs is not abandoned, or each retry would block another thread.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut operation = std::pin::pin!(self.threads.run_blocking(work));
        let result = loop {
            if let Ok(result) = tokio::time::timeout(DISK_TIMEOUT, &mut operation).await {
                break result;
            }
            self.replicas.can_write_erasure_lists.store(false, Ordering::Relaxed);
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

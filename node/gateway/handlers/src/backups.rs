//! Streams the encrypted state of an entire shard for a backup, and restores it into an empty shard of another
//! cluster or collection.

mod erasure_list;
pub mod serving_state;

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::snapshot::{SnapshotAccess, UserSnapshot};
use docent_gateway::routing::router::RetryPolicy;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::shard::{
    BackupTrailer, ExportKind, ExportPage, RestoreStatus, ShardRequest, ShardResponse, unexpected_shard_response,
};
use docent_runtime::{Deadline, entropy};
use docent_security::backup_key::{BackupKey, MAX_PAGE_BYTES, PageContext};
use docent_types::backup::{BackupRecords, BackupReport, ClusterLineage, RestoreId, restored_backup_id};
use docent_types::command::{
    ItemCommand, ItemOutcome, RestoreChunk, RestoreEnd, RestoreOutcome, UserCommand, UserOutcome,
};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, SlotRange, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;

/// The size limit of a page of a backup's settings before it is encrypted.
const MAX_SETTINGS_PAGE_BYTES: usize = 1 << 20;

/// A page of a shard's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardStatePage {
    /// [`BackupRecords`], sealed for their [`PageContext::Shard`].
    Sealed(Vec<u8>),
    /// The last page, with the digest of the complete state.
    End(BackupTrailer),
}

/// One step of a shard's restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardRestoreStep {
    /// Closes the shard to all other writes. `source` is the lineage of the cluster that was backed up.
    Begin { restore: RestoreId, source: ClusterLineage },
    /// Restores the page with this number, counted from 0.
    Page { restore: RestoreId, page: u64, sealed: Vec<u8> },
    /// Completes the restore after all chunks have been written.
    End(RestoreEnd),
}

/// The steps of a backup and of a restore.
#[derive(Clone, Copy)]
pub struct BackupHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> BackupHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the cluster metadata, from which a backup records the cluster's configuration and shards.
    ///
    /// # Errors
    /// `Unavailable` while the cluster has no shards.
    pub fn describe_placement(self) -> BoxFuture<'a, Result<Arc<ClusterMetadata>>> {
        self.gateway
            .admit(Operation::DescribePlacement, async move { Ok(self.gateway.metadata_view()?.cluster_metadata) })
    }

    /// Streams the complete state of a shard: a user shard as of `snapshot`, or an item shard as it is now. The pages
    /// are encrypted, and can be restored only under `backup_id`.
    ///
    /// # Errors
    /// `Invalid` for a user shard without a snapshot; `NotFound` if the snapshot has expired; `Overloaded` if too many
    /// exports are running; `Unavailable` if the shard has no leader or is being restored. An error ends the stream.
    pub fn backup_shard(
        self,
        backup_id: u64,
        shard: ShardId,
        snapshot: Option<UserSnapshot>,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<ShardStatePage>>>> {
        Box::pin(async move {
            let deadline = Deadline::after(Duration::from_millis(self.gateway.settings().export_deadline_ms));
            let open = async {
                let slots = self.shard_slots(shard)?;
                if shard.keyspace == Keyspace::Users && snapshot.is_none() {
                    return Err(Error::invalid(
                        "snapshot",
                        "a user shard is backed up from a snapshot; call CreateSnapshot first",
                    ));
                }
                let open_deadline = deadline.at_most(Duration::from_millis(self.gateway.settings().write_deadline_ms));
                let chunks = SnapshotAccess::new(self.gateway)
                    .open_export(shard, ExportKind::State, snapshot.as_ref(), open_deadline)
                    .await?;
                Ok((chunks, slots))
            };
            let ((chunks, slots), permit) = self.gateway.admit_export(Operation::BackupShard, open).await?;
            // The transport does not time out a stream that stalls, so each page gets its own timeout.
            let page_timeout = Duration::from_millis(self.gateway.settings().write_deadline_ms);
            let pages = futures::stream::try_unfold(chunks, move |mut chunks| async move {
                let next = async { chunks.next().await.transpose() };
                let bytes = deadline.at_most(page_timeout).run_with_timeout("the next page of a backup", next).await?;
                Ok::<_, Error>(bytes.map(|bytes| (bytes, chunks)))
            });
            let key = self.gateway.backup_key();
            let pages = pages.enumerate().map(move |(page, bytes)| {
                let _permit = &permit;
                let context = PageContext::Shard { backup_id, keyspace: shard.keyspace, slots, page: page as u64 };
                seal_state_page(&key, shard, context, &bytes?)
            });
            Ok(pages.boxed())
        })
    }

    /// Asks a shard's leader for its restore status.
    ///
    /// # Errors
    /// `Invalid` for an unknown shard; `Unavailable` if the shard has no leader.
    pub fn restore_status(self, shard: ShardId) -> BoxFuture<'a, Result<RestoreStatus>> {
        let work = async move {
            self.shard_slots(shard)?;
            let request = ShardRequest::GetRestoreStatus { shard };
            match self
                .gateway
                .router()
                .call_leader(shard, &request, RetryPolicy::Read, self.gateway.write_deadline())
                .await?
            {
                ShardResponse::RestoreStatus(status) => Ok(status),
                _ => Err(unexpected_shard_response(shard)),
            }
        };
        self.gateway.admit(Operation::GetRestoreStatus, work)
    }

    /// Applies one step of a shard's restore. Steps are idempotent, so they can be retried.
    ///
    /// # Errors
    /// `Conflict` if the shard is not empty, is being restored from another backup, or expects another chunk. `Corrupt`
    /// if a page is not authentic or not in its place, or if the restored state does not match the backup's digest.
    pub fn restore_shard(self, shard: ShardId, step: ShardRestoreStep) -> BoxFuture<'a, Result<RestoreStatus>> {
        let work = async move {
            let slots = self.shard_slots(shard)?;
            match step {
                ShardRestoreStep::Begin { restore, source } => {
                    let request = chunk_request(shard, restore, 0, BackupRecords::default());
                    let status = self.send_restore_step(shard, restore, request).await?;
                    if matches!(status, RestoreStatus::Restoring(..)) {
                        self.record_lineage(&source).await?;
                    }
                    Ok(status)
                }
                ShardRestoreStep::Page { restore, page, sealed } => {
                    if sealed.len() > MAX_PAGE_BYTES {
                        return Err(Error::invalid("records", format!("a chunk has at most {MAX_PAGE_BYTES} bytes")));
                    }
                    let backup_id = restored_backup_id(restore);
                    let context = PageContext::Shard { backup_id, keyspace: shard.keyspace, slots, page };
                    let records =
                        codec::decode("a page of a backup", &self.gateway.backup_key().open(context, &sealed)?)?;
                    self.send_restore_step(shard, restore, chunk_request(shard, restore, page + 1, records)).await
                }
                ShardRestoreStep::End(end) => self.send_restore_step(shard, end.backup, end_request(shard, end)).await,
            }
        };
        self.gateway.admit(Operation::RestoreShard, work)
    }

    async fn send_restore_step(
        self,
        shard: ShardId,
        restore: RestoreId,
        request: ShardRequest,
    ) -> Result<RestoreStatus> {
        match self
            .gateway
            .router()
            .call_leader(shard, &request, RetryPolicy::Deduplicated, self.gateway.write_deadline())
            .await?
        {
            ShardResponse::WroteUsers { outcome: UserOutcome::Restore(outcome), .. }
            | ShardResponse::WroteItems { outcome: ItemOutcome::Restore(outcome), .. } => {
                to_restore_status(shard, restore, outcome)
            }
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Records that this collection descends from `source`, so that its erasure lists apply to that one's backups.
    async fn record_lineage(self, source: &ClusterLineage) -> Result<()> {
        let view = self.gateway.metadata_view()?;
        let current = view.cluster_metadata.cluster.as_ref().map(|cluster| view.collection.lineage(cluster.id));
        if current.is_some_and(|current| current == source.with_descendant(current.latest())) {
            return Ok(());
        }
        let random = entropy::u128().map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
        let id = ClusterLineage::restored_id(self.gateway.clock().now_ms(), random);
        let report = BackupReport::restoring(source.with_descendant(id));
        self.gateway.change_cluster_metadata(CoordinatorRequest::ReportBackups(report)).await
    }

    /// Encrypts a page of a backup's settings, and binds it to the manifest with this hash.
    ///
    /// # Errors
    /// `Invalid` if the page has more than 1 MiB.
    pub fn seal_backup_settings(
        self,
        manifest_hash: [u8; 32],
        page: u64,
        plain: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>>> {
        let work = async move {
            if plain.len() > MAX_SETTINGS_PAGE_BYTES {
                return Err(Error::invalid("content", format!("a page has at most {MAX_SETTINGS_PAGE_BYTES} bytes")));
            }
            self.gateway.backup_key().seal(PageContext::Settings { manifest_hash, page }, plain)
        };
        self.gateway.admit(Operation::SealBackupSettings, work)
    }

    /// Decrypts a page of a backup's settings. No page with personal data can be opened this way.
    ///
    /// # Errors
    /// `Corrupt` if the page or the manifest was altered, or if the backup has another data key.
    pub fn open_backup_settings(
        self,
        manifest_hash: [u8; 32],
        page: u64,
        sealed: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>>> {
        let work = async move { self.gateway.backup_key().open(PageContext::Settings { manifest_hash, page }, sealed) };
        self.gateway.admit(Operation::OpenBackupSettings, work)
    }

    /// Returns the slots of a shard, or an error if it does not exist.
    fn shard_slots(self, shard: ShardId) -> Result<SlotRange> {
        let view = self.gateway.metadata_view()?;
        if view.is_retired(shard) {
            return Err(Error::shard_retired(shard));
        }
        let placement = view.collection.hosted_shard(shard);
        let placement = placement.ok_or_else(|| Error::invalid("shard", format!("there is no shard {shard}")))?;
        Ok(placement.slots)
    }
}

/// Encrypts the records of a page that a shard has sent.
fn seal_state_page(key: &BackupKey, shard: ShardId, context: PageContext, bytes: &[u8]) -> Result<ShardStatePage> {
    match codec::decode("a page of a backup", bytes)? {
        ExportPage::State(records) => Ok(ShardStatePage::Sealed(key.seal(context, &codec::encode(&records))?)),
        ExportPage::BackupTrailer(end) => Ok(ShardStatePage::End(end)),
        _ => Err(unexpected_shard_response(shard)),
    }
}

fn chunk_request(shard: ShardId, restore: RestoreId, chunk_number: u64, page: BackupRecords) -> ShardRequest {
    match shard.keyspace {
        Keyspace::Users => ShardRequest::RestoreUsers { shard, restore, chunk_number, page },
        Keyspace::Items => {
            let chunk = RestoreChunk { backup: restore, chunk_number, records: page.records, unfiltered: None };
            ShardRequest::WriteItems { shard, command: ItemCommand::Restore(chunk) }
        }
    }
}

fn end_request(shard: ShardId, end: RestoreEnd) -> ShardRequest {
    match shard.keyspace {
        Keyspace::Users => ShardRequest::WriteUsers { shard, command: UserCommand::RestoreDone(end) },
        Keyspace::Items => ShardRequest::WriteItems { shard, command: ItemCommand::RestoreDone(end) },
    }
}

pub(crate) fn to_restore_status(shard: ShardId, backup: RestoreId, outcome: RestoreOutcome) -> Result<RestoreStatus> {
    let reject = |kind, message: String| Err(Error::new(kind, format!("shard {shard} {message}")));
    match outcome {
        RestoreOutcome::NextChunk(next) => Ok(RestoreStatus::Restoring(backup, next)),
        RestoreOutcome::Complete => Ok(RestoreStatus::Restored(backup)),
        RestoreOutcome::NotEmpty => reject(
            ErrorKind::Conflict,
            "has data of its own, and a restore never overwrites: restore into a new, empty cluster".to_owned(),
        ),
        RestoreOutcome::OtherBackup => reject(
            ErrorKind::Conflict,
            "is being restored from another backup: finish that one, or start a new, empty cluster".to_owned(),
        ),
        RestoreOutcome::OutOfOrder(next) => {
            reject(ErrorKind::Conflict, format!("expects chunk {next} of the backup next"))
        }
        RestoreOutcome::CorruptRecord(record_index) => reject(
            ErrorKind::Corrupt,
            format!(
                "rejected a chunk: its record {record_index} is corrupt or does not belong to this shard under this placement key"
            ),
        ),
        RestoreOutcome::WrongDigest => reject(
            ErrorKind::Corrupt,
            "does not match the backup after receiving all its chunks, and stays closed: start a new, empty cluster"
                .to_owned(),
        ),
    }
}

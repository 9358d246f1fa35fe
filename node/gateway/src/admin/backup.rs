//! Streams the state of an entire shard for a backup, and restores it into an empty shard of another cluster.

use crate::data::snapshot::UserSnapshot;
use crate::gateway::Gateway;
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use docent_api::operations::Operation;
use docent_proto::internal::shard::{
    BackupTrailer, ExportKind, ExportPage, RestoreStatus, ShardRequest, ShardResponse,
};
use docent_runtime::Deadline;
use docent_types::command::{
    BackupId, ItemCommand, ItemOutcome, RestoreChunk, RestoreEnd, RestoreOutcome, UserCommand, UserOutcome,
};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, codec};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of the records in one restore chunk. A single block list can take 2.5 MiB, and Raft accepts proposals
/// of up to 4 MiB.
const MAX_RESTORE_CHUNK_BYTES: usize = 3 << 20;

/// A page of a shard's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardStatePage {
    /// Framed records, in key order.
    Records(Vec<u8>),
    /// The last page, with the digest of the complete state.
    End(BackupTrailer),
}

/// One step of a shard's restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardRestoreStep {
    Chunk(RestoreChunk),
    /// Completes the restore after all chunks have been written.
    End(RestoreEnd),
}

/// Returns a hash that shows whether two clusters have the same placement key, without revealing the key.
pub fn placement_key_fingerprint(placement_key: &[u8; 16]) -> [u8; 32] {
    blake3::derive_key("docent 2026-11 proof of a placement key", placement_key)
}

impl Gateway {
    /// Returns the cluster metadata, from which a backup records the cluster's configuration and shards.
    ///
    /// # Errors
    /// `Unavailable` while the cluster has no shards.
    pub async fn describe_placement(&self) -> Result<Arc<ClusterMetadata>> {
        self.admit(Operation::DescribePlacement, async { Ok(self.metadata_view()?.cluster_metadata) }).await
    }

    /// Streams the complete state of a shard: a user shard as of `snapshot`, or an item shard as it is now.
    ///
    /// # Errors
    /// `Invalid` for a user shard without a snapshot; `NotFound` if the snapshot has expired; `Overloaded` if too many
    /// exports are running; `Unavailable` if the shard has no leader or is being restored. An error ends the stream.
    pub async fn backup_shard(
        &self,
        shard: ShardId,
        snapshot: Option<UserSnapshot>,
    ) -> Result<BoxStream<'static, Result<ShardStatePage>>> {
        let deadline = Deadline::after(Duration::from_millis(self.settings().export_deadline_ms));
        let open = async {
            self.check_shard_exists(shard)?;
            if shard.keyspace == Keyspace::Users && snapshot.is_none() {
                return Err(Error::invalid(
                    "snapshot",
                    "a user shard is backed up from a snapshot; call CreateSnapshot first",
                ));
            }
            let open_deadline = deadline.at_most(Duration::from_millis(self.settings().write_deadline_ms));
            self.open_export(shard, ExportKind::State, snapshot.as_ref(), open_deadline).await
        };
        let (chunks, permit) = self.admit_export(Operation::BackupShard, open).await?;
        // The transport does not time out a stream that stalls, so each page gets its own timeout.
        let page_timeout = Duration::from_millis(self.settings().write_deadline_ms);
        let pages = futures::stream::try_unfold(chunks, move |mut chunks| async move {
            let next = async { chunks.next().await.transpose() };
            let bytes = deadline.at_most(page_timeout).run_with_timeout("the next page of a backup", next).await?;
            Ok::<_, Error>(bytes.map(|bytes| (bytes, chunks)))
        });
        let pages = pages.and_then(move |bytes| {
            let _permit = &permit;
            std::future::ready(decode_state_page(shard, &bytes))
        });
        Ok(pages.boxed())
    }

    /// Asks a shard's leader for its restore status.
    ///
    /// # Errors
    /// `Invalid` for an unknown shard; `Unavailable` if the shard has no leader.
    pub async fn restore_status(&self, shard: ShardId) -> Result<RestoreStatus> {
        let work = async {
            self.check_shard_exists(shard)?;
            let request = ShardRequest::GetRestoreStatus { shard };
            match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, self.write_deadline()).await? {
                ShardResponse::RestoreStatus(status) => Ok(status),
                _ => Err(unexpected_shard_response(shard)),
            }
        };
        self.admit(Operation::GetRestoreStatus, work).await
    }

    /// Applies one step of a shard's restore. Steps are idempotent, so they can be retried.
    ///
    /// # Errors
    /// `Conflict` if the shard is not empty, is being restored from another backup, or expects another chunk. `Corrupt`
    /// if a record cannot belong to this shard, or if the restored state does not match the backup's digest.
    pub async fn restore_shard(&self, shard: ShardId, step: ShardRestoreStep) -> Result<RestoreStatus> {
        let work = async {
            self.check_shard_exists(shard)?;
            let backup = match &step {
                ShardRestoreStep::Chunk(chunk) if chunk.records.len() > MAX_RESTORE_CHUNK_BYTES => {
                    return Err(Error::invalid(
                        "records",
                        format!("a chunk has at most {MAX_RESTORE_CHUNK_BYTES} bytes"),
                    ));
                }
                ShardRestoreStep::Chunk(chunk) => chunk.backup,
                ShardRestoreStep::End(end) => end.backup,
            };
            let request = build_restore_request(shard, step);
            let response = self
                .inner
                .router
                .call_leader(shard, &request, RetryPolicy::Deduplicated, self.write_deadline())
                .await?;
            let outcome = match response {
                ShardResponse::WroteUsers { outcome: UserOutcome::Restore(outcome), .. }
                | ShardResponse::WroteItems { outcome: ItemOutcome::Restore(outcome), .. } => outcome,
                _ => return Err(unexpected_shard_response(shard)),
            };
            to_restore_status(shard, backup, outcome)
        };
        self.admit(Operation::RestoreShard, work).await
    }

    fn check_shard_exists(&self, shard: ShardId) -> Result<()> {
        let view = self.metadata_view()?;
        if view.is_retired(shard) {
            return Err(Error::shard_retired(shard));
        }
        if view.cluster_metadata.hosted_shard(shard).is_none() {
            return Err(Error::invalid("shard", format!("there is no shard {shard}")));
        }
        Ok(())
    }
}

fn decode_state_page(shard: ShardId, bytes: &[u8]) -> Result<ShardStatePage> {
    match codec::decode("a page of a backup", bytes)? {
        ExportPage::State(records) => Ok(ShardStatePage::Records(records)),
        ExportPage::BackupTrailer(end) => Ok(ShardStatePage::End(end)),
        _ => Err(unexpected_shard_response(shard)),
    }
}

fn build_restore_request(shard: ShardId, step: ShardRestoreStep) -> ShardRequest {
    match (shard.keyspace, step) {
        (Keyspace::Users, ShardRestoreStep::Chunk(chunk)) => {
            ShardRequest::WriteUsers { shard, command: UserCommand::Restore(chunk) }
        }
        (Keyspace::Users, ShardRestoreStep::End(end)) => {
            ShardRequest::WriteUsers { shard, command: UserCommand::RestoreDone(end) }
        }
        (Keyspace::Items, ShardRestoreStep::Chunk(chunk)) => {
            ShardRequest::WriteItems { shard, command: ItemCommand::Restore(chunk) }
        }
        (Keyspace::Items, ShardRestoreStep::End(end)) => {
            ShardRequest::WriteItems { shard, command: ItemCommand::RestoreDone(end) }
        }
    }
}

fn to_restore_status(shard: ShardId, backup: BackupId, outcome: RestoreOutcome) -> Result<RestoreStatus> {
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

//! Whole shards out, as one position of their logs each, and into the empty shards of another cluster.

use crate::admin::verify::unexpected_shard_response;
use crate::data::snapshot::UserSnapshot;
use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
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

/// Framed records of a part at most: one block list may have 2.5 MiB, and a proposal takes 4.
const MAX_RESTORE_CHUNK_BYTES: usize = 3 << 20;

/// A page of a shard's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardStatePage {
    /// Framed records, in key order.
    Records(Vec<u8>),
    /// The last page.
    End(BackupTrailer),
}

/// One step of a shard's restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardRestoreStep {
    Chunk(RestoreChunk),
    /// All parts are in.
    End(RestoreEnd),
}

/// Tells whether two clusters have the same placement key, without giving it away.
pub fn placement_key_fingerprint(placement_key: &[u8; 16]) -> [u8; 32] {
    blake3::derive_key("docent 2026-11 proof of a placement key", placement_key)
}

impl Gateway {
    /// The catalog, for its cluster and its shards.
    ///
    /// # Errors
    /// `Unavailable` while the cluster has no shards.
    pub async fn describe_placement(&self) -> Result<Arc<ClusterMetadata>> {
        self.admit_query("describe_placement", async { Ok(self.metadata_view()?.cluster_metadata) }).await
    }

    /// The whole state of a shard: a user shard as of `snapshot`, an item shard as it is now.
    ///
    /// # Errors
    /// `Invalid` for a user shard without a snapshot; `NotFound` if the snapshot is gone;
    /// `Overloaded`; `Unavailable` without a leader or while the shard is restored. An error in the stream ends it.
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
            let opening = deadline.at_most(Duration::from_millis(self.settings().write_deadline_ms));
            self.open_export(shard, ExportKind::State, snapshot.as_ref(), opening).await
        };
        let (chunks, permit) = self.admit_export("backup_shard", open).await?;
        // A stream that stalls is ours to bound.
        let stall = Duration::from_millis(self.settings().write_deadline_ms);
        let pages = futures::stream::try_unfold(chunks, move |mut chunks| async move {
            let next = async { chunks.next().await.transpose() };
            let bytes = deadline.at_most(stall).run_with_timeout("the next page of a backup", next).await?;
            Ok::<_, Error>(bytes.map(|bytes| (bytes, chunks)))
        });
        let pages = pages.and_then(move |bytes| {
            let _held = &permit;
            std::future::ready(decode_state_page(shard, &bytes))
        });
        Ok(pages.boxed())
    }

    /// Asks a shard's leader for its restore status.
    ///
    /// # Errors
    /// `Invalid` for a shard that is not there; `Unavailable` without a leader.
    pub async fn restore_status(&self, shard: ShardId) -> Result<RestoreStatus> {
        let work = async {
            self.check_shard_exists(shard)?;
            match self
                .inner
                .router
                .call_leader(shard, &ShardRequest::GetRestoreStatus { shard }, RetryPolicy::Read, self.write_deadline())
                .await?
            {
                ShardResponse::RestoreStatus(standing) => Ok(standing),
                _ => Err(unexpected_shard_response(shard)),
            }
        };
        self.admit_query("get_restore_status", work).await
    }

    /// One step of a shard's restore. A repeat does nothing, so it may be sent until it is answered.
    ///
    /// # Errors
    /// `Conflict` where the shard is not empty, is restored from another backup, or wants another part; `Corrupt` where the part cannot be
    /// of this shard, or the whole is not what the backup says.
    pub async fn restore_shard(&self, shard: ShardId, step: ShardRestoreStep) -> Result<RestoreStatus> {
        let work = async {
            self.check_shard_exists(shard)?;
            let backup = match &step {
                ShardRestoreStep::Chunk(part) if part.records.len() > MAX_RESTORE_CHUNK_BYTES => {
                    return Err(Error::invalid(
                        "records",
                        format!("a part has at most {MAX_RESTORE_CHUNK_BYTES} bytes"),
                    ));
                }
                ShardRestoreStep::Chunk(part) => part.backup,
                ShardRestoreStep::End(end) => end.backup,
            };
            let request = build_restore_request(shard, step);
            let outcome = match self
                .inner
                .router
                .call_leader(shard, &request, RetryPolicy::Deduplicated, self.write_deadline())
                .await?
            {
                ShardResponse::WroteUsers { outcome: UserOutcome::Restore(outcome), .. }
                | ShardResponse::WroteItems { outcome: ItemOutcome::Restore(outcome), .. } => outcome,
                _ => return Err(unexpected_shard_response(shard)),
            };
            to_restore_status(shard, backup, outcome)
        };
        self.admit_write("restore_shard", work).await
    }

    fn check_shard_exists(&self, shard: ShardId) -> Result<()> {
        match self.metadata_view()?.cluster_metadata.shards.contains_key(&shard) {
            true => Ok(()),
            false => Err(Error::invalid("shard", format!("there is no shard {shard}"))),
        }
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
        (Keyspace::Users, ShardRestoreStep::Chunk(part)) => {
            ShardRequest::WriteUsers { shard, command: UserCommand::Restore(part) }
        }
        (Keyspace::Users, ShardRestoreStep::End(end)) => {
            ShardRequest::WriteUsers { shard, command: UserCommand::RestoreDone(end) }
        }
        (Keyspace::Items, ShardRestoreStep::Chunk(part)) => {
            ShardRequest::WriteItems { shard, command: ItemCommand::Restore(part) }
        }
        (Keyspace::Items, ShardRestoreStep::End(end)) => {
            ShardRequest::WriteItems { shard, command: ItemCommand::RestoreDone(end) }
        }
    }
}

fn to_restore_status(shard: ShardId, backup: BackupId, outcome: RestoreOutcome) -> Result<RestoreStatus> {
    let refuse = |kind, message: String| Err(Error::new(kind, format!("shard {shard} {message}")));
    match outcome {
        RestoreOutcome::NextChunk(next) => Ok(RestoreStatus::Restoring(backup, next)),
        RestoreOutcome::Complete => Ok(RestoreStatus::Restored(backup)),
        RestoreOutcome::NotEmpty => refuse(
            ErrorKind::Conflict,
            "has data of its own, and a restore never overwrites: restore into a new, empty cluster".to_owned(),
        ),
        RestoreOutcome::OtherBackup => refuse(
            ErrorKind::Conflict,
            "is being restored from another backup: finish that one, or start a new, empty cluster".to_owned(),
        ),
        RestoreOutcome::OutOfOrder(next) => {
            refuse(ErrorKind::Conflict, format!("expects part {next} of the backup next"))
        }
        RestoreOutcome::CorruptRecord(place) => refuse(
            ErrorKind::Corrupt,
            format!(
                "refused a part: its record {place} is damaged or does not belong to this shard under this placement key"
            ),
        ),
        RestoreOutcome::WrongDigest => refuse(
            ErrorKind::Corrupt,
            "does not match the backup after receiving all its parts, and stays closed: start a new, empty cluster"
                .to_owned(),
        ),
    }
}

//! A shard's state out, for a backup, and what a shard is while one goes in.

use crate::local_replica::LocalReplica;
use crate::state_machine::applied_index;
use docent_proto::internal::shard::{BackupTrailer, ExportPage, RestoreStatus, StateDigest};
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_shard::digest::DigestBuilder;
use docent_shard::restore;
use docent_shard::view::StateView;
use docent_store::ShardView;
use docent_types::{Error, Result, ShardId, codec};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Payload of one page: with its frame it fits the 1 MiB of a chunk.
const PAGE_BYTES: usize = (1 << 20) - 64;

/// Retry delay suggested to clients during a restore.
const RETRY_AFTER_MS: u32 = 1_000;

/// The error for a write to a shard under restore. The write went through the log, so no other replica would answer
/// differently.
pub fn restoring_error(shard: ShardId) -> Error {
    let message = format!("shard {shard} is being restored from a backup and answers when all of it is in");
    Error::unavailable_for(message, RETRY_AFTER_MS)
}

/// Refuses to read a shard of which a part is missing.
pub fn ensure_not_restoring(hosted: &LocalReplica) -> Result<()> {
    if hosted.is_complete.load(Ordering::Relaxed) {
        return Ok(());
    }
    let view = hosted.store.view().map_err(Error::from)?;
    match restore::restore_status(&view, hosted.shard_id.keyspace)? {
        // Another replica may be further.
        restore::StoredRestoreStatus::Restoring(..) => {
            return Err(Error { retry_after_ms: None, ..restoring_error(hosted.shard_id) });
        }
        restore::StoredRestoreStatus::Empty => {}
        restore::StoredRestoreStatus::Restored(_) | restore::StoredRestoreStatus::Live => {
            hosted.is_complete.store(true, Ordering::Relaxed)
        }
    }
    Ok(())
}

/// The offset from this shard's log indexes to the stamps of its records.
pub fn sequence_base(view: &dyn StateView, shard: ShardId) -> Result<u64> {
    Ok(restore::read_lineage(view, shard.keyspace)?.map_or(0, |lineage| lineage.sequence_base))
}

/// Reads the shard's restore status on the leader.
pub async fn read_restore_status(hosted: &LocalReplica, deadline: Deadline) -> Result<RestoreStatus> {
    let read = |view: &dyn StateView| restore::restore_status(view, hosted.shard_id.keyspace);
    let (standing, _) = hosted.read_at_leader(deadline, read).await?;
    Ok(match standing {
        restore::StoredRestoreStatus::Empty => RestoreStatus::Empty,
        restore::StoredRestoreStatus::Restoring(backup, next) => RestoreStatus::Restoring(backup, next),
        restore::StoredRestoreStatus::Restored(backup) => RestoreStatus::Restored(backup),
        restore::StoredRestoreStatus::Live => RestoreStatus::Live,
    })
}

/// The progress of streaming a shard's state.
enum BackupCursor {
    After(Option<Vec<u8>>, DigestBuilder),
    Trailer(DigestBuilder),
    End,
}

/// The whole state of a shard, as `view` shows it.
pub fn state_pages(hosted: &LocalReplica, view: Arc<ShardView>) -> Result<ChunkStream> {
    let position = applied_index(view.applied().map_err(Error::from)?)?;
    let stamp = sequence_base(&*view, hosted.shard_id)?.saturating_add(position);
    let pages = futures::stream::try_unfold(BackupCursor::After(None, DigestBuilder::default()), move |at| {
        let view = view.clone();
        async move {
            let (page, next) = match at {
                BackupCursor::After(after, mut digester) => {
                    let mut visit = |key: &[u8], value: &[u8]| digester.add(key, value);
                    let page = restore::read_backup_page(&*view, after.as_deref(), PAGE_BYTES, &mut visit)?;
                    let next = match page.last_key {
                        Some(last) => BackupCursor::After(Some(last), digester),
                        None => BackupCursor::Trailer(digester),
                    };
                    (ExportPage::State(page.records), next)
                }
                BackupCursor::Trailer(digester) => {
                    let docent_shard::ShardDigest { record_count: records, content, state } = digester.finish();
                    let end = BackupTrailer {
                        log_index: position,
                        max_sequence: stamp,
                        digest: StateDigest { records, content, state },
                    };
                    (ExportPage::BackupTrailer(end), BackupCursor::End)
                }
                BackupCursor::End => return Ok::<_, Error>(None),
            };
            Ok(Some((codec::encode(&page), next)))
        }
    });
    Ok(pages.boxed())
}

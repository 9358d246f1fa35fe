//! Streams a shard's state for a backup, and reports the status of a shard that is being restored.

use crate::replicas::local_replica::LocalReplica;
use crate::replicas::state_machine::applied_index;
use bytes::Bytes;
use docent_proto::internal::shard::{BackupTrailer, ExportPage, RestoreStatus, StateDigest};
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_shard::lifecycle::digest::DigestBuilder;
use docent_shard::lifecycle::restore;
use docent_shard::{StateView, UserShard};
use docent_store::ShardView;
use docent_types::backup::BackupRecords;
use docent_types::{Error, Result, ShardId, codec};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The size limit of the records of one page.
const PAGE_BYTES: usize = (1 << 20) - 64;

/// Retry delay suggested to clients during a restore.
const RETRY_AFTER_MS: u32 = 1_000;

/// Returns the error for a write to a shard that is being restored. The write went through the log, so every replica
/// would reject it too.
pub fn restoring_error(shard: ShardId) -> Error {
    let message =
        format!("shard {shard} is being restored from a backup and is unavailable until the restore is complete");
    Error::unavailable_for(message, RETRY_AFTER_MS)
}

/// Fails with `Unavailable` while the replica holds only part of a backup.
pub fn ensure_not_restoring(replica: &LocalReplica) -> Result<()> {
    if replica.is_complete.load(Ordering::Relaxed) {
        return Ok(());
    }
    let view = replica.store.view().map_err(Error::from)?;
    match restore::restore_status(&view, replica.shard_id.keyspace)? {
        // Without a retry delay the caller tries another replica, which may have finished already.
        restore::StoredRestoreStatus::Restoring(..) => {
            return Err(Error { retry_after_ms: None, ..restoring_error(replica.shard_id) });
        }
        restore::StoredRestoreStatus::Empty => {}
        restore::StoredRestoreStatus::Restored(_) | restore::StoredRestoreStatus::Live => {
            replica.is_complete.store(true, Ordering::Relaxed)
        }
    }
    Ok(())
}

/// Returns the offset that is added to this shard's log indexes to give the sequence numbers of its events. It is zero
/// unless the shard was restored from a backup or created by a split.
pub fn sequence_base(view: &dyn StateView, shard: ShardId) -> Result<u64> {
    let restored = restore::read_lineage(view, shard.keyspace)?.map_or(0, |lineage| lineage.sequence_base);
    let split = docent_shard::lifecycle::split::read_split_record(view, shard.keyspace)?.unwrap_or_default();
    Ok(restored.saturating_add(split.sequence_base()))
}

/// Returns the highest sequence number that a record of `view` can have. It never decreases for a slot, even across
/// splits and restores.
pub fn max_sequence(view: &ShardView, shard: ShardId) -> Result<u64> {
    let log_index = applied_index(view.applied().map_err(Error::from)?)?;
    Ok(sequence_base(view, shard)?.saturating_add(log_index))
}

/// Reads the shard's restore status on the leader.
pub async fn read_restore_status(replica: &LocalReplica, deadline: Deadline) -> Result<RestoreStatus> {
    let read = |view: &dyn StateView| restore::restore_status(view, replica.shard_id.keyspace);
    let (status, _) = replica.read_at_leader(deadline, read).await?;
    Ok(match status {
        restore::StoredRestoreStatus::Empty => RestoreStatus::Empty,
        restore::StoredRestoreStatus::Restoring(backup, next) => RestoreStatus::Restoring(backup, next),
        restore::StoredRestoreStatus::Restored(backup) => RestoreStatus::Restored(backup),
        restore::StoredRestoreStatus::Live => RestoreStatus::Live,
    })
}

/// The progress of streaming a shard's state.
enum BackupCursor {
    /// The next page holds the records after this key, or the first records if there is none.
    After(Option<Vec<u8>>, DigestBuilder),
    /// All records have been sent, and the trailer with their digest is next.
    Trailer(DigestBuilder),
    End,
}

/// Streams all records of `view` as encoded [`ExportPage`]s, followed by a trailer with their digest.
/// `users` is the state machine of a user shard, and `None` for an item shard.
pub fn state_pages(replica: &LocalReplica, view: Arc<ShardView>, users: Option<UserShard>) -> Result<ChunkStream> {
    let log_index = applied_index(view.applied().map_err(Error::from)?)?;
    let max_sequence = max_sequence(&view, replica.shard_id)?;
    let start = BackupCursor::After(None, DigestBuilder::default());
    let pages = futures::stream::try_unfold(start, move |cursor| {
        let view = view.clone();
        async move { next_page(&*view, users, cursor, log_index, max_sequence) }
    });
    Ok(pages.boxed())
}

/// Returns the encoded page at `cursor` and the cursor after it, or `None` once the trailer has been sent.
fn next_page(
    view: &dyn StateView,
    users: Option<UserShard>,
    cursor: BackupCursor,
    log_index: u64,
    max_sequence: u64,
) -> Result<Option<(Bytes, BackupCursor)>> {
    match cursor {
        BackupCursor::After(after, mut digest_builder) => {
            let page = restore::read_backup_page(view, after.as_deref(), PAGE_BYTES, &mut |key, value| {
                digest_builder.add_content(key, value)
            })?;
            let next = match page.last_key {
                Some(last_key) => BackupCursor::After(Some(last_key), digest_builder),
                None => BackupCursor::Trailer(digest_builder),
            };
            let mut records = BackupRecords { records: page.records, ..BackupRecords::default() };
            if let Some(users) = users {
                records.erasure_times = users.erasure_times(view, &records.records)?;
            }
            Ok(Some((codec::encode(&ExportPage::State(records)), next)))
        }
        BackupCursor::Trailer(digest_builder) => {
            let docent_shard::ShardDigest { record_count, content, state } = digest_builder.finish();
            let digest = StateDigest { records: record_count, content, state };
            let trailer = BackupTrailer { log_index, max_sequence, digest };
            Ok(Some((codec::encode(&ExportPage::BackupTrailer(trailer)), BackupCursor::End)))
        }
        BackupCursor::End => Ok(None),
    }
}

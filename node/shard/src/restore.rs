//! A shard out of a backup: pages of raw records on the way out, and the rules by which an empty shard takes them in again.
//!
//! A restored record keeps its *stamp* (where in the old cluster's log it was kept). The new log begins low, so everything written
//! after the restore is stamped `base + log index`, where `base` is the newest stamp that the backup can hold: later stays newer.
//! An item shard's counts are left out: they carry the old cluster's positions, and the user shards publish theirs anew.

use crate::digest::ContentHashChain;
use crate::item_import::UndoRecord;
use crate::key::{self, RecordKind};
use crate::record::{DeletedRecord, ErasedRecord, EventRecord, ItemRecord, UserRecord, decode, encode};
use crate::view::{StateView, Transaction};
use bytes::Bytes;
use docent_placement::SlotHasher;
use docent_types::command::{BackupId, RestoreChunk, RestoreEnd, RestoreOutcome};
use docent_types::error::Result;
use docent_types::{EventId, ItemId, Keyspace, TenantId, UserId};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// `[key length u16 LE][value length u32 LE]` before each record of a page.
const RECORD_HEADER_BYTES: usize = 6;

/// The backup that a shard was restored from, and the progress of the restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreLineage {
    /// Of which backup.
    pub backup: BackupId,
    /// The next part.
    pub next_chunk: u64,
    /// Whether all parts are in and the shard is alive.
    pub is_complete: bool,
    /// The offset from log indexes to stamps.
    pub sequence_base: u64,
    /// Records of content so far, and their digest.
    record_count: u64,
    content_digest: [u8; 32],
    /// The last key; empty while nothing was put.
    last_key: Vec<u8>,
}

/// A shard's restore status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredRestoreStatus {
    /// Nothing was ever written.
    Empty,
    /// A restore is under way.
    Restoring(BackupId, u64),
    /// A restore is complete.
    Restored(BackupId),
    /// It has records of its own.
    Live,
}

/// The lineage of a shard; `None` where it was never restored.
pub fn read_lineage(view: &dyn StateView, keyspace: Keyspace) -> Result<Option<RestoreLineage>> {
    view.get(&key::lineage(keyspace))?.map(|bytes| decode("lineage", &bytes)).transpose()
}

/// Reads the shard's restore status.
pub fn restore_status(view: &dyn StateView, keyspace: Keyspace) -> Result<StoredRestoreStatus> {
    Ok(match read_lineage(view, keyspace)? {
        Some(lineage) if lineage.is_complete => StoredRestoreStatus::Restored(lineage.backup),
        Some(lineage) => StoredRestoreStatus::Restoring(lineage.backup, lineage.next_chunk),
        None if is_empty(view)? => StoredRestoreStatus::Empty,
        None => StoredRestoreStatus::Live,
    })
}

fn is_empty(view: &dyn StateView) -> Result<bool> {
    let mut is_empty = true;
    view.scan(b"", None, &mut |_, _| {
        is_empty = false;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(is_empty)
}

/// Called for each record of a page.
pub type BackupRecordVisitor<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Result<()>;

/// Records on their way into a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPage {
    /// Framed records.
    pub records: Vec<u8>,
    /// The key to resume after; `None` on the last page.
    pub last_key: Option<Vec<u8>>,
}

/// The records after `after`, up to `bytes_max` bytes but at least one; `see` sees each. The lineage stays here, and which counts are published: the
/// item shards of another cluster know none.
pub fn read_backup_page(
    view: &dyn StateView,
    after: Option<&[u8]>,
    bytes_max: usize,
    see: BackupRecordVisitor<'_>,
) -> Result<BackupPage> {
    // The least key above another is that key and a zero byte.
    let from = after.map_or_else(Vec::new, |after| [after, &[0]].concat());
    let mut page = BackupPage::default();
    let mut last = Vec::new();
    view.scan(&from, None, &mut |key, value| {
        if key::parse(key).is_some_and(|parts| is_excluded_from_backup(parts.kind)) {
            return Ok(ControlFlow::Continue(()));
        }
        if !page.records.is_empty() && page.records.len() + RECORD_HEADER_BYTES + key.len() + value.len() > bytes_max {
            page.last_key = Some(std::mem::take(&mut last));
            return Ok(ControlFlow::Break(()));
        }
        see(key, value)?;
        write_frame(&mut page.records, key, value);
        key.clone_into(&mut last);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}

/// Whether a backup is without it.
fn is_excluded_from_backup(kind: RecordKind) -> bool {
    use RecordKind::*;
    // Stored answers must not outlive their retention, and name model versions that a backup lacks.
    matches!(kind, StoredRecommendation | RecommendationWindow)
        // A backup is taken when no merge or erasure is half done.
        || matches!(kind, MergeActivity | PendingErasures)
        || matches!(kind, IngestCount | UserLineage | ItemLineage | WriteOutcome | WriteExpiry | ItemWriteOutcome | ItemWriteExpiry)
}

/// Keys have at most a few kilobytes and values at most a few megabytes, by the limits of docent-types.
fn write_frame(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    records.extend_from_slice(&(key.len() as u16).to_le_bytes());
    records.extend_from_slice(&(value.len() as u32).to_le_bytes());
    records.extend_from_slice(key);
    records.extend_from_slice(value);
}

fn read_frame(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (head, rest) = bytes.split_at_checked(RECORD_HEADER_BYTES)?;
    let key_bytes = usize::from(u16::from_le_bytes(head[..2].try_into().ok()?));
    let value_bytes = u32::from_le_bytes(head[2..].try_into().ok()?) as usize;
    let (key, rest) = rest.split_at_checked(key_bytes)?;
    let (value, rest) = rest.split_at_checked(value_bytes)?;
    Some((key, value, rest))
}

/// Takes a part in: all of it or nothing.
pub(crate) fn apply_chunk(
    tx: &mut Transaction<'_>,
    keyspace: Keyspace,
    hasher: SlotHasher,
    part: &RestoreChunk,
) -> Result<RestoreOutcome> {
    let known = read_lineage(tx, keyspace)?;
    let mut now = match lineage_for_chunk(tx, known, part.backup, part.chunk_number)? {
        Ok(now) => now,
        Err(outcome) => return Ok(outcome),
    };
    let mut chain = ContentHashChain { record_count: now.record_count, digest: now.content_digest };
    let (mut rest, mut place) = (part.records.as_slice(), 0u32);
    let mut puts: Vec<(&[u8], &[u8])> = Vec::new();
    while !rest.is_empty() {
        let Some((key, value, after)) = read_frame(rest) else { return Ok(RestoreOutcome::CorruptRecord(place)) };
        let last = puts.last().map_or(now.last_key.as_slice(), |(key, _)| key);
        if key <= last || !is_valid_record(keyspace, hasher, key, value) {
            return Ok(RestoreOutcome::CorruptRecord(place));
        }
        chain.add(key, value)?;
        puts.push((key, value));
        (rest, place) = (after, place + 1);
    }
    if let Some((last, _)) = puts.last() {
        last.to_vec().clone_into(&mut now.last_key);
    }
    for (key, value) in puts {
        tx.put(key.to_vec(), Bytes::copy_from_slice(value));
    }
    (now.record_count, now.content_digest, now.next_chunk) = (chain.record_count, chain.digest, now.next_chunk + 1);
    tx.put(key::lineage(keyspace), encode(&now));
    Ok(RestoreOutcome::NextChunk(now.next_chunk))
}

/// The lineage of the restore if it can accept part `seq` now, otherwise the outcome to report.
fn lineage_for_chunk(
    view: &dyn StateView,
    known: Option<RestoreLineage>,
    backup: BackupId,
    seq: u64,
) -> Result<std::result::Result<RestoreLineage, RestoreOutcome>> {
    let new = || RestoreLineage {
        backup,
        next_chunk: 0,
        is_complete: false,
        sequence_base: 0,
        record_count: 0,
        content_digest: ContentHashChain::default().digest,
        last_key: Vec::new(),
    };
    Ok(match known {
        None if !is_empty(view)? => Err(RestoreOutcome::NotEmpty),
        None if seq == 0 => Ok(new()),
        None => Err(RestoreOutcome::OutOfOrder(0)),
        Some(known) if known.backup != backup => match (known.is_complete, known.last_key.is_empty(), seq) {
            (true, ..) => Err(RestoreOutcome::NotEmpty),
            // The other restore put nothing in yet: it gives way.
            (false, true, 0) => Ok(new()),
            _ => Err(RestoreOutcome::OtherBackup),
        },
        Some(known) if known.is_complete => Err(RestoreOutcome::Complete),
        Some(known) if seq < known.next_chunk => Err(RestoreOutcome::NextChunk(known.next_chunk)),
        Some(known) if seq > known.next_chunk => Err(RestoreOutcome::OutOfOrder(known.next_chunk)),
        Some(known) => Ok(known),
    })
}

/// Ends the restore where everything is in.
pub(crate) fn finish_restore(tx: &mut Transaction<'_>, keyspace: Keyspace, end: &RestoreEnd) -> Result<RestoreOutcome> {
    let known = read_lineage(tx, keyspace)?;
    let Some(known) = known else { return Ok(RestoreOutcome::OutOfOrder(0)) };
    let now = match lineage_for_chunk(tx, Some(known), end.backup, end.chunk_count)? {
        Ok(now) if now.backup == end.backup && now.next_chunk == end.chunk_count => now,
        // A step that is behind: parts came after it.
        Ok(_) | Err(RestoreOutcome::NextChunk(_)) => return Ok(RestoreOutcome::WrongDigest),
        Err(outcome) => return Ok(outcome),
    };
    if (now.record_count, now.content_digest) != (end.record_count, end.content_digest) {
        return Ok(RestoreOutcome::WrongDigest);
    }
    let whole = RestoreLineage { is_complete: true, sequence_base: end.max_sequence, last_key: Vec::new(), ..now };
    tx.put(key::lineage(keyspace), encode(&whole));
    Ok(RestoreOutcome::Complete)
}

/// Whether these bytes are a record of such a shard, under the slot that its id hashes to here.
fn is_valid_record(keyspace: Keyspace, hasher: SlotHasher, key: &[u8], value: &[u8]) -> bool {
    let Some(parts) = key::parse(key) else { return false };
    if parts.kind == RecordKind::ImportedErasureKeys {
        return keyspace == Keyspace::Users
            && key == key::imported_erasure_keys()
            && decode::<Vec<[u8; 16]>>("list of erasure hash keys", value).is_ok();
    }
    let Ok(tenant) = TenantId::new(parts.tenant) else { return false };
    let at_home = |id: &str| hasher.slot(&tenant, id) == parts.slot;
    let named =
        |check: &dyn Fn(&str, &[u8]) -> bool| key::split_id(parts.suffix).is_ok_and(|(id, rest)| check(&id, rest));
    let is_user = |id: &str| UserId::new(id).is_ok() && at_home(id);
    let is_item = |id: &str| ItemId::new(id).is_ok() && at_home(id);
    let is_event_id = |rest: &[u8]| std::str::from_utf8(rest).is_ok_and(|id| EventId::new(id).is_ok());
    let is_item_list = |ids: Vec<&str>| ids.into_iter().all(|id| ItemId::new(id).is_ok());
    parts.kind.keyspace() == keyspace
        && match parts.kind {
            RecordKind::User => {
                named(&|id, rest| is_user(id) && rest.is_empty()) && decode::<UserRecord>("user", value).is_ok()
            }
            RecordKind::Blocks => {
                named(&|id, rest| is_user(id) && rest.is_empty())
                    && decode::<Vec<&str>>("block list", value).is_ok_and(is_item_list)
            }
            RecordKind::Event => {
                named(&|id, rest| is_user(id) && is_event_id(rest))
                    && decode::<EventRecord<'_>>("event", value).is_ok_and(|event| ItemId::new(event.item_id).is_ok())
            }
            RecordKind::Item => {
                named(&|id, rest| is_item(id) && rest.is_empty()) && decode::<ItemRecord>("item", value).is_ok()
            }
            RecordKind::Deleted => {
                named(&|id, rest| is_item(id) && rest.is_empty())
                    && decode::<DeletedRecord>("deleted item", value).is_ok()
            }
            RecordKind::ImportUndo => {
                named(&|id, rest| is_item(id) && rest.is_empty()) && decode::<UndoRecord>("undo log", value).is_ok()
            }
            // Which slot it belongs to nobody can tell without the id.
            RecordKind::Erased => {
                parts.slot.0 < key::SHARD_WIDE.0
                    && parts.suffix.len() == size_of::<u64>()
                    && decode::<ErasedRecord>("mark of an erased user", value).is_ok()
            }
            RecordKind::ImportedErasure => {
                parts.slot == key::SHARD_WIDE
                    && parts.suffix.len() == size_of::<[u8; 16]>() + size_of::<u64>()
                    && decode::<ErasedRecord>("mark of an erased user", value).is_ok()
            }
            RecordKind::ImportedErasureKeys | RecordKind::MergeActivity | RecordKind::PendingErasures => false,
            RecordKind::UserLineage
            | RecordKind::ItemLineage
            | RecordKind::StoredRecommendation
            | RecordKind::RecommendationWindow => false,
            RecordKind::IngestCount => false,
            RecordKind::WriteOutcome
            | RecordKind::WriteExpiry
            | RecordKind::ItemWriteOutcome
            | RecordKind::ItemWriteExpiry => false,
        }
}

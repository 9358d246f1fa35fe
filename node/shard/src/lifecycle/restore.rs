//! Reads a shard's records for a backup, and restores an empty shard from them in chunks.
//!
//! A restored event keeps its sequence number from the old cluster's log, but the new log starts again at a low index.
//! Later writes are therefore sequenced at `sequence_base + log index`, where `sequence_base` is the highest sequence
//! number that the backup can contain. This keeps new events ordered after restored ones.

use crate::events::fold_state::read_fold_state;
use crate::events::{Scanned, StoredAs, block_key, parse_suffix, scan_with_events, split_event_key};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{decode, encode};
use crate::lifecycle::digest::ContentHashChain;
use crate::state::view::{StateView, Transaction};
use docent_placement::SlotHasher;
use docent_types::backup::{RestoreId, restored_backup_id};
use docent_types::command::{RestoreChunk, RestoreEnd, RestoreOutcome};
use docent_types::error::Result;
use docent_types::event::validate_name;
use docent_types::event_record::EventRecord;
use docent_types::{ItemId, Keyspace, UserId};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// The size of the header before each record of a page: `[key length u16 LE][value length u32 LE]`.
const RECORD_HEADER_BYTES: usize = 6;

/// The backup that a shard was restored from, and the progress of the restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreLineage {
    pub backup: RestoreId,
    /// The number of the chunk that is expected next.
    pub next_chunk: u64,
    /// Whether all chunks have been applied and verified, so that the shard accepts other commands.
    pub is_complete: bool,
    /// The offset from log indexes to sequence numbers.
    pub sequence_base: u64,
    /// The number of records that `content_digest` covers so far.
    pub(crate) record_count: u64,
    pub(crate) content_digest: [u8; 32],
    /// Whether entries of an erasure list have been stored.
    has_erasure_list: bool,
    /// The last key restored so far; empty before the first record and once the restore is complete.
    last_key: Vec<u8>,
}

/// A shard's restore status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredRestoreStatus {
    /// Nothing was ever written.
    Empty,
    /// A restore is in progress. The number is that of the chunk expected next.
    Restoring(RestoreId, u64),
    /// A restore is complete.
    Restored(RestoreId),
    /// The shard has records and was never restored.
    Live,
}

/// Reads the record of which backup a shard was restored from (its lineage). Returns `None` if no restore has been
/// started on it.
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

/// Returns true if the shard has no data. Purging it, counting served lists or scanning it for expired events adds
/// none, and splitting it gives two empty ones.
fn is_empty(view: &dyn StateView) -> Result<bool> {
    let mut is_empty = true;
    view.scan(b"", None, &mut |key, _| {
        let kind = key::parse(key).map(|parsed| parsed.kind);
        if matches!(
            kind,
            Some(
                RecordKind::UserSplit
                    | RecordKind::ItemSplit
                    | RecordKind::Purge
                    | RecordKind::EventExpiry
                    | RecordKind::Fold
                    | RecordKind::Results
            )
        ) {
            return Ok(ControlFlow::Continue(()));
        }
        is_empty = false;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(is_empty)
}

/// The value of a record of a page.
#[derive(Clone, Copy)]
pub enum BackupValue<'a> {
    Stored(&'a [u8]),
    /// The events of a block, which have been decoded already.
    Events(&'a [EventRecord<'a>]),
}

/// Called with the key and the value of each record of a page.
pub type BackupRecordVisitor<'v> = &'v mut dyn FnMut(&[u8], BackupValue<'_>) -> Result<()>;

/// One page of a shard's records, for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPage {
    /// The records, each preceded by the lengths of its key and value.
    pub records: Vec<u8>,
    /// The key to resume after; `None` on the last page.
    pub last_key: Option<Vec<u8>>,
}

/// Reads the page of records that follows the key `after`, and calls `visit` for each. A page has at most `max_bytes`
/// bytes, but always at least one record if any remain. Records that only have meaning in this cluster are skipped.
///
/// A shard that writes blocks gives all its events as blocks under their last ids, single ones included.
pub fn read_backup_page(
    view: &dyn StateView,
    after: Option<&[u8]>,
    max_bytes: usize,
    visit: BackupRecordVisitor<'_>,
) -> Result<BackupPage> {
    let mut page = BackupPage::default();
    let mut last_key = Vec::new();
    let mut add_record = |key: &[u8], value: &[u8], events: Option<&[EventRecord<'_>]>| {
        if key::parse(key).is_some_and(|parsed| is_excluded_from_backup(parsed.kind)) {
            return Ok(ControlFlow::Continue(()));
        }
        if !page.records.is_empty() && page.records.len() + RECORD_HEADER_BYTES + key.len() + value.len() > max_bytes {
            page.last_key = Some(std::mem::take(&mut last_key));
            return Ok(ControlFlow::Break(()));
        }
        visit(key, events.map_or(BackupValue::Stored(value), BackupValue::Events))?;
        write_frame(&mut page.records, key, value);
        key.clone_into(&mut last_key);
        Ok(ControlFlow::Continue(()))
    };
    if read_fold_state(view)?.is_none() {
        view.scan(&after.map_or_else(Vec::new, key::next_key), None, &mut |key, value| add_record(key, value, None))?;
    } else {
        scan_with_events(view, &after.map_or_else(Vec::new, place_after), None, &mut |scanned| match scanned {
            Scanned::Record { key, value } => add_record(key, value, None),
            Scanned::Events(run) => {
                let mut later_events = run.records;
                for (last_id, block) in run.blocks() {
                    let events =
                        later_events.split_off(..later_events.partition_point(|event| event.event_id <= last_id));
                    if add_record(&block_key(run.user_prefix, last_id.as_bytes()), &block, events)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                Ok(ControlFlow::Continue(()))
            }
        })?;
    }
    Ok(page)
}

/// Returns where a scan with events continues after a record of a backup.
fn place_after(record_key: &[u8]) -> Vec<u8> {
    match split_event_key(record_key).map(|(prefix, suffix)| (prefix, parse_suffix(suffix))) {
        Some((prefix, StoredAs::Block { last_id })) => key::next_key(&[prefix, last_id].concat()),
        _ => key::next_key(record_key),
    }
}

/// A kind that is not excluded must be known to its shard's [`RestoreTarget::is_valid_value`].
fn is_excluded_from_backup(kind: RecordKind) -> bool {
    use RecordKind::*;
    match kind {
        // Stored recommendations are not backed up. They must not outlive their retention period, and most refer to
        // model versions that a backup lacks.
        StoredRecommendation | RecommendationWindow => true,
        // A restored experiment counts its results from the enrollments.
        Enrollments => false,
        // These totals cannot be derived from the events.
        Results | ErasedOrder => false,
        // An import can be undone after a restore.
        ReplacedEvent => false,
        // Only these lead from an erased order to the mark of its owner.
        OrderHint | ImportedPlacementKeys => false,
        // These records are not needed, because a backup is taken when no merge or erasure is in progress.
        MergeActivity | PendingErasures => true,
        // Purges and receipts describe the disks of this cluster.
        Purge | Receipt => true,
        // A restored shard is scanned for expired events from the start.
        EventExpiry => true,
        // A restore derives these from the events and the items.
        Fold | UserImportSlots | ItemImportSlots => true,
        // These records describe this cluster's log, and mean nothing in another cluster.
        IngestCount | UserLineage | ItemLineage | WriteOutcome | WriteExpiry | ItemWriteOutcome | ItemWriteExpiry => {
            true
        }
        UserSplit | ItemSplit | UserWriteTimes | ItemWriteTimes => true,
        User | Blocks | Event | Erased | ImportedErasure | ImportedErasureKeys | Item | Deleted | ImportUndo
        | StoreRow | UserVector => false,
    }
}

/// Appends a record to a page. The lengths fit their fields because of the limits in `docent_types::limits`.
pub(crate) fn write_frame(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    records.extend_from_slice(&(key.len() as u16).to_le_bytes());
    records.extend_from_slice(&(value.len() as u32).to_le_bytes());
    records.extend_from_slice(key);
    records.extend_from_slice(value);
}

/// Splits off the first record. Returns its key, its value and the remaining bytes, or `None` if it is truncated.
pub(crate) fn read_frame(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (header, rest) = bytes.split_at_checked(RECORD_HEADER_BYTES)?;
    let key_bytes = usize::from(u16::from_le_bytes(header[..2].try_into().ok()?));
    let value_bytes = u32::from_le_bytes(header[2..].try_into().ok()?) as usize;
    let (key, rest) = rest.split_at_checked(key_bytes)?;
    let (value, rest) = rest.split_at_checked(value_bytes)?;
    Some((key, value, rest))
}

/// The part of a restore that differs between user shards and item shards.
pub(crate) trait RestoreTarget {
    const KEYSPACE: Keyspace;

    /// Returns true if backups contain records of the key's kind and `value` decodes as one.
    fn is_valid_value(key: &key::ParsedKey<'_>, value: &[u8]) -> bool;

    /// Stores the keys and values of a chunk. `is_first` is true if no record has been restored before.
    fn put_records(tx: &mut Transaction<'_>, records: &[(&[u8], &[u8])], is_first: bool) -> Result<()>;
}

/// Validates and applies one chunk of a backup. Either all of its records are written or none.
pub(crate) fn apply_chunk<Target: RestoreTarget>(
    tx: &mut Transaction<'_>,
    hasher: SlotHasher,
    chunk: &RestoreChunk,
) -> Result<RestoreOutcome> {
    let keyspace = Target::KEYSPACE;
    let stored_lineage = read_lineage(tx, keyspace)?;
    let mut lineage = match lineage_for_chunk(tx, stored_lineage, chunk.backup, chunk.chunk_number)? {
        Ok(lineage) => lineage,
        Err(outcome) => return Ok(outcome),
    };

    let mut chain = ContentHashChain { record_count: lineage.record_count, digest: lineage.content_digest };
    let mut remaining = chunk.records.as_slice();
    let mut records: Vec<(&[u8], &[u8])> = Vec::new();
    while !remaining.is_empty() {
        let record_index = records.len() as u32;
        let Some((key, value, rest)) = read_frame(remaining) else {
            return Ok(RestoreOutcome::CorruptRecord(record_index));
        };
        let previous_key = records.last().map_or(lineage.last_key.as_slice(), |(key, _)| key);
        if key <= previous_key || !is_valid_record::<Target>(hasher, key, value) {
            return Ok(RestoreOutcome::CorruptRecord(record_index));
        }
        chain.add(key, value)?;
        records.push((key, value));
        remaining = rest;
    }

    Target::put_records(tx, &records, lineage.last_key.is_empty())?;
    if let Some((last_key, _)) = records.last() {
        lineage.last_key = last_key.to_vec();
    }
    if let Some(unfiltered) = chunk.unfiltered {
        chain = ContentHashChain { record_count: unfiltered.record_count, digest: unfiltered.content_digest };
    }
    lineage.record_count = chain.record_count;
    lineage.content_digest = chain.digest;
    lineage.next_chunk += 1;
    tx.put(key::lineage(keyspace), encode(&lineage));
    Ok(RestoreOutcome::NextChunk(lineage.next_chunk))
}

/// Lets `store` write entries of an erasure list, if the shard is closed for this restore and has no records of it yet.
pub(crate) fn store_listed_entries(
    tx: &mut Transaction<'_>,
    keyspace: Keyspace,
    restore: RestoreId,
    store: impl FnOnce(&mut Transaction<'_>) -> Result<()>,
) -> Result<RestoreOutcome> {
    let stored = read_lineage(tx, keyspace)?;
    let mut lineage = match lineage_for_chunk(tx, stored, restore, 1)? {
        Ok(lineage) => lineage,
        Err(RestoreOutcome::NextChunk(next)) => return Ok(RestoreOutcome::OutOfOrder(next)),
        Err(outcome) => return Ok(outcome),
    };
    store(tx)?;
    lineage.has_erasure_list = true;
    tx.put(key::lineage(keyspace), encode(&lineage));
    Ok(RestoreOutcome::NextChunk(lineage.next_chunk))
}

/// Returns the restore's progress record if the shard can accept this chunk now, and otherwise the outcome to report.
pub(crate) fn lineage_for_chunk(
    view: &dyn StateView,
    stored: Option<RestoreLineage>,
    backup: RestoreId,
    chunk_number: u64,
) -> Result<std::result::Result<RestoreLineage, RestoreOutcome>> {
    let initial = RestoreLineage {
        backup,
        next_chunk: 0,
        is_complete: false,
        sequence_base: 0,
        record_count: 0,
        content_digest: ContentHashChain::default().digest,
        has_erasure_list: false,
        last_key: Vec::new(),
    };
    Ok(match stored {
        None if !is_empty(view)? => Err(RestoreOutcome::NotEmpty),
        None if chunk_number == 0 => Ok(initial),
        None => Err(RestoreOutcome::OutOfOrder(0)),
        Some(stored) if stored.backup != backup => {
            let is_same_backup = restored_backup_id(stored.backup) == restored_backup_id(backup);
            let has_other_data = !stored.last_key.is_empty() || (stored.has_erasure_list && !is_same_backup);
            if stored.is_complete {
                Err(RestoreOutcome::NotEmpty)
            } else if !has_other_data && chunk_number == 0 {
                // The other restore has written nothing that this one would not, so this one can replace it.
                Ok(RestoreLineage { has_erasure_list: stored.has_erasure_list, ..initial })
            } else {
                Err(RestoreOutcome::OtherBackup)
            }
        }
        Some(stored) if stored.is_complete => Err(RestoreOutcome::Complete),
        Some(stored) if chunk_number < stored.next_chunk => Err(RestoreOutcome::NextChunk(stored.next_chunk)),
        Some(stored) if chunk_number > stored.next_chunk => Err(RestoreOutcome::OutOfOrder(stored.next_chunk)),
        Some(stored) => Ok(stored),
    })
}

/// Completes the restore if the numbers of chunks and records and the content digest match the backup's.
pub(crate) fn finish_restore(tx: &mut Transaction<'_>, keyspace: Keyspace, end: &RestoreEnd) -> Result<RestoreOutcome> {
    let stored = read_lineage(tx, keyspace)?;
    let Some(stored) = stored else { return Ok(RestoreOutcome::OutOfOrder(0)) };
    let lineage = match lineage_for_chunk(tx, Some(stored), end.backup, end.chunk_count)? {
        Ok(lineage) if lineage.backup == end.backup && lineage.next_chunk == end.chunk_count => lineage,
        // The shard has applied more chunks than the backup has.
        Ok(_) | Err(RestoreOutcome::NextChunk(_)) => return Ok(RestoreOutcome::WrongDigest),
        Err(outcome) => return Ok(outcome),
    };
    if (lineage.record_count, lineage.content_digest) != (end.record_count, end.content_digest) {
        return Ok(RestoreOutcome::WrongDigest);
    }
    let completed =
        RestoreLineage { is_complete: true, sequence_base: end.max_sequence, last_key: Vec::new(), ..lineage };
    tx.put(key::lineage(keyspace), encode(&completed));
    if keyspace == Keyspace::Users {
        // A pass over the empty shard has not seen the restored events.
        tx.delete(key::expiry_progress());
    }
    Ok(RestoreOutcome::Complete)
}

/// Returns true if a record may be restored: it is well formed, belongs in a backup of this keyspace, and is in the
/// slot that its id hashes to in this cluster.
fn is_valid_record<Target: RestoreTarget>(hasher: SlotHasher, key: &[u8], value: &[u8]) -> bool {
    let Some(parsed) = key::parse(key) else { return false };
    if parsed.kind.keyspace() != Target::KEYSPACE {
        return false;
    }
    if parsed.kind == RecordKind::ImportedErasureKeys {
        return key == key::imported_erasure_keys() && Target::is_valid_value(&parsed, value);
    }
    if parsed.kind == RecordKind::ImportedPlacementKeys {
        return key == key::imported_placement_keys() && Target::is_valid_value(&parsed, value);
    }
    let has_namespace = key.starts_with(&key::prefix(parsed.slot, parsed.kind));
    if matches!(parsed.kind, RecordKind::Results | RecordKind::OrderHint | RecordKind::ErasedOrder) {
        return has_namespace && Target::is_valid_value(&parsed, value);
    }
    has_namespace && has_valid_slot_and_suffix(hasher, &parsed) && Target::is_valid_value(&parsed, value)
}

/// Validates the slot and the suffix of a key that has the namespace.
fn has_valid_slot_and_suffix(hasher: SlotHasher, parsed: &key::ParsedKey<'_>) -> bool {
    match parsed.kind {
        // The key contains only a hash of the id, so its slot cannot be recomputed.
        RecordKind::Erased => parsed.slot.0 < key::SHARD_WIDE.0 && parsed.suffix.len() == size_of::<u64>(),
        RecordKind::ImportedErasure => {
            parsed.slot == key::SHARD_WIDE && parsed.suffix.len() == size_of::<[u8; 16]>() + size_of::<u64>()
        }
        kind => {
            let Ok((id, rest)) = key::split_id(parsed.suffix) else { return false };
            let is_valid_id = match kind.keyspace() {
                Keyspace::Users => UserId::new(&*id).is_ok(),
                Keyspace::Items => ItemId::new(&*id).is_ok(),
            };
            let is_valid_rest = if matches!(kind, RecordKind::Event | RecordKind::ReplacedEvent) {
                // The rest is compared with the ids in the value.
                true
            } else if kind == RecordKind::UserVector {
                rest.len() == size_of::<u64>()
            } else if kind == RecordKind::StoreRow {
                std::str::from_utf8(rest).is_ok_and(|code| validate_name("store_code", code).is_ok())
            } else {
                rest.is_empty()
            };
            is_valid_id && is_valid_rest && hasher.slot(&id) == parsed.slot
        }
    }
}

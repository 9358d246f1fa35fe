//! Digests of a shard's state, used to compare replicas with each other and a restored shard with its backup.
//!
//! One pass over the records computes two digests:
//!
//! - The **state** digest is the BLAKE3 hash of every record as stored. Replicas at the same log index must agree on
//!   it.
//! - The **content** digest covers only the data that clients wrote: users, block lists, events, enrollments, items,
//!   undo logs and tombstones. It omits whatever depends on the log that carried the data, such as the sequence numbers
//!   of events and the restore lineage. It is a hash chain in key order,
//!   `next = blake3(previous, key length, key, value)`, so that a restore can compute it one chunk at a time. Each event
//!   counts as a single record, so folding does not change the digest.

use crate::events::{EventMerger, Scanned, for_each_stored_record, split_event_key};
use crate::layout::key::{self, RecordKind};
use crate::lifecycle::restore::BackupValue;
use crate::state::view::StateView;
use docent_placement::impressions::for_each_event_by_id;
use docent_types::error::Result;
use docent_types::event_record::EventRecord;
use docent_types::legacy::write_digest_content;
use std::ops::ControlFlow;

/// A digest of a shard's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardDigest {
    /// The number of records that the content digest covers.
    pub record_count: u64,
    /// The digest of the data that clients wrote. It survives a backup and restore.
    pub content: [u8; 32],
    /// The digest of every stored byte.
    pub state: [u8; 32],
}

/// The content digest of the records added so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContentHashChain {
    pub(crate) record_count: u64,
    pub(crate) digest: [u8; 32],
}

impl ContentHashChain {
    /// Adds the next record. Keys must be added in ascending order.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let parsed_key = key::parse(key).ok_or_else(key::malformed_key)?;
        match parsed_key.kind {
            RecordKind::User
            | RecordKind::Blocks
            | RecordKind::Enrollments
            | RecordKind::UserVector
            | RecordKind::ReplacedEvent
            | RecordKind::Item
            | RecordKind::Erased
            | RecordKind::Deleted
            | RecordKind::ImportedErasure
            | RecordKind::ImportedErasureKeys
            | RecordKind::StoreRow
            | RecordKind::ImportUndo => self.extend_chain(key, value),
            RecordKind::Event => {
                let (user_prefix, suffix) = split_event_key(key).ok_or_else(key::malformed_key)?;
                let mut buffer = Vec::new();
                for_each_stored_record(suffix, value, |record| self.add_event(user_prefix, record, &mut buffer))?;
            }
            // Backups contain these totals, but queries change them although no client has written anything.
            RecordKind::Results | RecordKind::ErasedOrder => {}
            // Backups contain these too, but the same events can have different hints.
            RecordKind::OrderHint | RecordKind::ImportedPlacementKeys => {}
            // Backups do not contain these records.
            RecordKind::UserLineage
            | RecordKind::ItemLineage
            | RecordKind::UserSplit
            | RecordKind::ItemSplit
            | RecordKind::StoredRecommendation
            | RecordKind::RecommendationWindow
            | RecordKind::IngestCount
            | RecordKind::Purge
            | RecordKind::Receipt
            | RecordKind::EventExpiry
            | RecordKind::Fold
            | RecordKind::UserImportSlots
            | RecordKind::ItemImportSlots
            | RecordKind::MergeActivity
            | RecordKind::PendingErasures
            | RecordKind::UserWriteTimes
            | RecordKind::ItemWriteTimes
            | RecordKind::WriteOutcome
            | RecordKind::WriteExpiry
            | RecordKind::ItemWriteOutcome
            | RecordKind::ItemWriteExpiry => {}
        }
        Ok(())
    }

    fn extend_chain(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.digest).update(&(key.len() as u32).to_le_bytes()).update(key).update(value);
        self.digest = *hasher.finalize().as_bytes();
        self.record_count += 1;
    }

    /// Like [`Self::extend_chain`], with one call of the hash function, which is faster for so few bytes.
    fn add_event(&mut self, user_prefix: &[u8], record: &EventRecord<'_>, buffer: &mut Vec<u8>) -> Result<()> {
        // The standing is derived from other events, and the migration adds it.
        if record.order().is_some_and(|line| line.marks.standing.is_some()) {
            let mut unsettled = record.clone();
            unsettled.kind.change_order(|line| line.marks.standing = None);
            return self.add_event(user_prefix, &unsettled, buffer);
        }
        buffer.clear();
        buffer.extend_from_slice(&self.digest);
        buffer.extend_from_slice(&((user_prefix.len() + record.event_id.len()) as u32).to_le_bytes());
        buffer.extend_from_slice(user_prefix);
        buffer.extend_from_slice(record.event_id.as_bytes());
        for_each_event_by_id(record, |event| {
            write_digest_content(event, record.is_list(), buffer);
            Ok(())
        })?;
        self.digest = *blake3::hash(buffer).as_bytes();
        self.record_count += 1;
        Ok(())
    }

    fn add_events(&mut self, user_prefix: &[u8], records: &[EventRecord<'_>]) -> Result<()> {
        let mut buffer = Vec::new();
        records.iter().try_for_each(|record| self.add_event(user_prefix, record, &mut buffer))
    }

    fn add_scanned(&mut self, scanned: Scanned<'_>) -> Result<ControlFlow<()>> {
        match scanned {
            Scanned::Record { key, value } => self.add(key, value)?,
            Scanned::Events(run) => self.add_events(run.user_prefix, run.records)?,
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Computes a [`ShardDigest`] from the records of a backup, which has each user's events in the order of their ids.
#[derive(Clone, Debug, Default)]
pub struct DigestBuilder {
    content: ContentHashChain,
    state: blake3::Hasher,
}

impl DigestBuilder {
    /// Adds the next record. Keys must be added in ascending order.
    ///
    /// # Errors
    /// Returns `Corrupt` if the record is malformed.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.add_state(key, value);
        self.content.add(key, value)
    }

    fn add_state(&mut self, key: &[u8], value: &[u8]) {
        self.state.update(&(key.len() as u32).to_le_bytes()).update(key);
        self.state.update(&(value.len() as u32).to_le_bytes()).update(value);
    }

    /// Like [`Self::add`], but leaves the record out of the state digest, which a backup does not store.
    pub fn add_content(&mut self, key: &[u8], value: BackupValue<'_>) -> Result<()> {
        match value {
            BackupValue::Stored(value) => self.content.add(key, value),
            BackupValue::Events(records) => {
                self.content.add_events(split_event_key(key).ok_or_else(key::malformed_key)?.0, records)
            }
        }
    }

    /// Returns the digest of the records added so far.
    pub fn finish(&self) -> ShardDigest {
        let ContentHashChain { record_count, digest } = self.content;
        ShardDigest { record_count, content: digest, state: *self.state.finalize().as_bytes() }
    }
}

/// Computes the digest of all records in `view`. Returns `None` if `is_cancelled`, which is polled before each record,
/// returns true.
///
/// # Errors
/// Fails if the store cannot be read, or with `Corrupt` if a record is malformed.
pub fn compute_digest(view: &dyn StateView, is_cancelled: &dyn Fn() -> bool) -> Result<Option<ShardDigest>> {
    let mut builder = DigestBuilder::default();
    let mut merger = EventMerger::new(view, b"");
    let mut was_cancelled = false;
    view.scan(b"", None, &mut |key, value| {
        was_cancelled = is_cancelled();
        if was_cancelled {
            return Ok(ControlFlow::Break(()));
        }
        builder.add_state(key, value);
        merger.accept(key, value, &mut |scanned| builder.content.add_scanned(scanned))
    })?;
    let _ = merger.finish(&mut |scanned| builder.content.add_scanned(scanned))?;
    Ok(if was_cancelled { None } else { Some(builder.finish()) })
}

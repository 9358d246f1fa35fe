//! Digests of a shard's state, used to compare replicas with each other and a restored shard with its backup.
//!
//! One pass over the records computes two digests:
//!
//! - The **state** digest is the BLAKE3 hash of every record as stored. Replicas at the same log index must agree on
//!   it.
//! - The **content** digest covers only the data that clients wrote: users, block lists, events, enrollments, items,
//!   undo logs and tombstones. It omits whatever depends on the log that carried the data, such as the sequence numbers
//!   of events and the restore lineage. It is a hash chain in key order,
//!   `next = blake3(previous, key length, key, value)`, so that a restore can compute it one chunk at a time.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{EventRecord, EventSequence, corruption_error, skip_first_field, try_decode};
use crate::state::view::StateView;
use docent_types::codec::BASE_FORMAT;
use docent_types::error::Result;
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
        let parsed_key = key::parse(key).ok_or_else(|| {
            corruption_error("a stored key is malformed, or was written by a newer version of Docent")
        })?;
        match parsed_key.kind {
            RecordKind::User
            | RecordKind::Blocks
            | RecordKind::Enrollments
            | RecordKind::UserVector
            | RecordKind::Item
            | RecordKind::Erased
            | RecordKind::Deleted
            | RecordKind::ImportedErasure
            | RecordKind::ImportedErasureKeys
            | RecordKind::StoreRow
            | RecordKind::ImportUndo => self.extend_chain(key, &[value]),
            RecordKind::Event => {
                let packed = try_decode::<EventRecord<'_>>(value).filter(EventRecord::is_packed);
                if let Some(record) = packed {
                    self.extend_chain(key, &[packed_content(&record)?.as_slice()]);
                } else {
                    let without_sequence = skip_first_field::<EventSequence>("event", value)?;
                    self.extend_chain(key, &[&[BASE_FORMAT], without_sequence]);
                }
            }
            // Backups contain these totals, but queries change them although no client has written anything.
            RecordKind::Results => {}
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

    fn extend_chain(&mut self, key: &[u8], value_pieces: &[&[u8]]) {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.digest).update(&(key.len() as u32).to_le_bytes()).update(key);
        for piece in value_pieces {
            hasher.update(piece);
        }
        self.digest = *hasher.finalize().as_bytes();
        self.record_count += 1;
    }
}

/// Returns the impressions of a packed record without their sequence numbers, and regardless of their order of arrival.
fn packed_content(record: &EventRecord<'_>) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    record.for_each_event_by_id("", |_, event| {
        content.extend_from_slice(skip_first_field::<EventSequence>("event", &event.encode())?);
        Ok(())
    })?;
    Ok(content)
}

/// Computes a [`ShardDigest`] one record at a time.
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
        self.state.update(&(key.len() as u32).to_le_bytes()).update(key);
        self.state.update(&(value.len() as u32).to_le_bytes()).update(value);
        self.content.add(key, value)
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
    let mut was_cancelled = false;
    view.scan(b"", None, &mut |key, value| {
        was_cancelled = is_cancelled();
        if was_cancelled {
            return Ok(ControlFlow::Break(()));
        }
        builder.add(key, value)?;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(if was_cancelled { None } else { Some(builder.finish()) })
}

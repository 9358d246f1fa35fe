//! The part of both state machines that splits a shard: the phases of a parent and of a child, and the
//! reading and storing of the records that go from one to the other.

use crate::layout::key::{self, RecordKind, SHARD_WIDE};
use crate::layout::record::{decode, encode};
use crate::lifecycle::restore;
use crate::state::view::{StateView, Transaction};
use docent_placement::SlotHasher;
use docent_types::merge::MergeActivity;
use docent_types::split::{CopiedRecords, SplitChunk, SplitCommand, SplitCommandOutcome, SplitCopyMilestone, SplitId};
use docent_types::{Keyspace, Result, Slot, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// A shard's place in a split. A child goes from `Receiving` to `Serving`, and may later become a parent itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitPhase {
    /// A child is being filled, and serves nothing.
    Receiving,
    /// A child has the final state of its sealed parent, and waits for the parent to retire.
    Received,
    /// The shard owns its slots, and no split is being attempted.
    #[default]
    Serving,
    /// A parent serves as usual while its records are copied.
    Copying { attempt: u64 },
    /// A parent serves reads, but rejects writes.
    Sealed { attempt: u64 },
    /// A parent has handed its slots to the children of this split, and never serves again.
    Retired(SplitId),
}

impl SplitPhase {
    /// Returns true if the shard's state is the authoritative one for its slots.
    pub fn owns_slots(self) -> bool {
        matches!(self, SplitPhase::Serving | SplitPhase::Copying { .. } | SplitPhase::Sealed { .. })
    }

    /// Returns true if the shard applies clients' writes in this phase. Split commands are applied in every phase.
    pub fn accepts_writes(self) -> bool {
        matches!(self, SplitPhase::Serving | SplitPhase::Copying { .. })
    }
}

/// Everything that a shard stores about splits. A shard that has never been part of one has no such record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitRecord {
    pub phase: SplitPhase,
    /// The number of ancestors that the shard has.
    pub generation: u8,
    /// The newest split of this shard that was cancelled.
    pub cancelled: Option<SplitId>,
    /// Whether the shard is a child that has not received every record once yet.
    pub is_partial: bool,
    /// On a child, the last chunk of copied records that it has applied, as the parent's attempt and the chunk's number
    /// within it. Chunks that are repeated or delayed are recognized by it.
    last_chunk: (u64, u64),
    /// Added to log indexes to give positions in the ring of idempotency keys. A child continues where its parent
    /// stopped, or it could evict the parent's newest keys first and apply a retried write twice.
    ring_offset: u64,
}

impl SplitRecord {
    /// Returns the record of a child before its first chunk.
    pub fn empty_child() -> SplitRecord {
        SplitRecord { phase: SplitPhase::Receiving, is_partial: true, ..SplitRecord::default() }
    }

    /// Returns true if `parent` is the record of this shard's parent, on a replica that has the state with which this
    /// shard began. Both shards must have a slot in common.
    pub fn continues_from(&self, parent: &SplitRecord) -> bool {
        let is_final = match parent.phase {
            SplitPhase::Retired(_) => true,
            SplitPhase::Sealed { attempt } => attempt == self.last_chunk.0,
            _ => false,
        };
        is_final && parent.generation + 1 == self.generation
    }

    /// Returns the offset from the shard's log indexes to its sequence numbers that is due to splits.
    pub fn sequence_base(&self) -> u64 {
        docent_types::split::sequence_base(self.generation)
    }

    /// Returns the position in the ring of idempotency keys that belongs to the entry at `log_index`.
    pub fn ring_position(&self, log_index: u64) -> u64 {
        self.ring_offset.wrapping_add(log_index)
    }
}

/// Reads a shard's split record, if it has one.
pub fn read_split_record(view: &dyn StateView, keyspace: Keyspace) -> Result<Option<SplitRecord>> {
    view.get(&key::split_record(keyspace))?.map(|bytes| decode("split record", &bytes)).transpose()
}

/// The outcome of a split command, and the records that it changed.
pub(crate) struct AppliedSplitCommand {
    pub(crate) outcome: SplitCommandOutcome,
    /// The keys of the copied records whose values have changed.
    pub(crate) changed_keys: Vec<Vec<u8>>,
}

/// Applies a split command at `log_index`.
pub(crate) fn apply_command(
    tx: &mut Transaction<'_>,
    keyspace: Keyspace,
    log_index: u64,
    command: SplitCommand,
) -> Result<AppliedSplitCommand> {
    let is_for_child = matches!(command, SplitCommand::Copy(_) | SplitCommand::Activate);
    let initial = if is_for_child { SplitRecord::empty_child() } else { SplitRecord::default() };
    let mut record = read_split_record(tx, keyspace)?.unwrap_or(initial);
    let is_restoring = restore::read_lineage(tx, keyspace)?.is_some_and(|lineage| !lineage.is_complete);
    let is_inactive_child = matches!(record.phase, SplitPhase::Receiving | SplitPhase::Received);
    let without_effect = |outcome| Ok(AppliedSplitCommand { outcome, changed_keys: Vec::new() });

    let mut changed_keys = Vec::new();
    match command {
        // The rest of the backup would be sent to a retired shard, and the children would stay incomplete.
        SplitCommand::Begin(_) | SplitCommand::Seal { .. } if is_restoring => {
            return without_effect(SplitCommandOutcome::Restoring);
        }
        SplitCommand::Begin(split) if record.phase.owns_slots() && record.cancelled < Some(split) => {
            record.phase = SplitPhase::Copying { attempt: log_index };
        }
        SplitCommand::Seal { attempt } if record.phase == (SplitPhase::Copying { attempt }) => {
            record.phase = SplitPhase::Sealed { attempt };
        }
        SplitCommand::Retire { attempt, split } if record.phase == (SplitPhase::Sealed { attempt }) => {
            record.phase = SplitPhase::Retired(split);
        }
        SplitCommand::Stop { cancelled } if record.phase.owns_slots() => {
            record.phase = SplitPhase::Serving;
            record.cancelled = record.cancelled.max(cancelled);
        }
        SplitCommand::Copy(chunk) if is_inactive_child && chunk.attempt >= record.last_chunk.0 => {
            let is_repeated = (chunk.attempt, chunk.number) <= record.last_chunk;
            if is_repeated {
                return without_effect(SplitCommandOutcome::Done);
            }
            record_chunk(&mut record, log_index, &chunk);
            changed_keys = store_records(tx, keyspace, chunk.records)?;
        }
        SplitCommand::Activate if is_inactive_child => {
            record.phase = SplitPhase::Serving;
            record.is_partial = false;
        }
        SplitCommand::Activate => return without_effect(SplitCommandOutcome::Done),
        _ => return without_effect(SplitCommandOutcome::Superseded),
    }
    tx.put(key::split_record(keyspace), encode(&record));
    Ok(AppliedSplitCommand { outcome: SplitCommandOutcome::Done, changed_keys })
}

fn record_chunk(record: &mut SplitRecord, log_index: u64, chunk: &SplitChunk) {
    record.last_chunk = (chunk.attempt, chunk.number);
    record.phase = SplitPhase::Receiving;
    record.is_partial &= chunk.milestone.is_none();
    if let Some(SplitCopyMilestone::Complete { generation, ring_position }) = chunk.milestone {
        record.phase = SplitPhase::Received;
        record.generation = generation;
        record.ring_offset = ring_position.wrapping_sub(log_index);
    }
}

/// Makes a child's records equal to the copied ones, and returns the keys that changed. A repeated copy therefore
/// writes only what has changed since the last attempt.
fn store_records(tx: &mut Transaction<'_>, keyspace: Keyspace, records: CopiedRecords) -> Result<Vec<Vec<u8>>> {
    let mut writes: BTreeMap<Vec<u8>, Option<Vec<u8>>> = records.writes.into_iter().collect();
    if let Some((from, to)) = &records.complete_range {
        tx.scan(from, Some(to), &mut |stored_key, stored_value| {
            match writes.get(stored_key) {
                Some(value) if value.as_deref() == Some(stored_value) => drop(writes.remove(stored_key)),
                Some(_) => {}
                None => drop(writes.insert(stored_key.to_vec(), None)),
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    writes.remove(&key::split_record(keyspace));

    let changed_keys = writes.keys().cloned().collect();
    for (record_key, value) in writes {
        match value {
            Some(value) => tx.put(record_key, value.into()),
            None => tx.delete(record_key),
        }
    }
    Ok(changed_keys)
}

/// Reads the records of a parent that belong to one child: those of the child's slots, and the shard-wide ones.
///
/// The pages may come from different views of the parent, provided that every key that changes in the meantime is
/// passed to [`ChildRecordReader::read_changes`].
#[derive(Clone, Debug)]
pub struct ChildRecordReader {
    keyspace: Keyspace,
    hasher: SlotHasher,
    slots: SlotRange,
    is_lower_half: bool,
    /// The key at which the next page starts.
    next_key: Vec<u8>,
}

impl ChildRecordReader {
    /// Creates a reader for the child with `slots`, of a parent with `parent_slots`.
    pub fn new(keyspace: Keyspace, hasher: SlotHasher, parent_slots: SlotRange, slots: SlotRange) -> ChildRecordReader {
        let is_lower_half = slots.first == parent_slots.first;
        ChildRecordReader { keyspace, hasher, slots, is_lower_half, next_key: key::slot_start(keyspace, slots.first) }
    }

    /// Returns true once all pages have been read.
    pub fn is_finished(&self) -> bool {
        self.next_key == self.end_key()
    }

    /// Returns the number of the child's slots whose pages have been read.
    pub fn finished_slot_count(&self) -> u16 {
        let is_finished = |slot: &u16| key::slot_start(self.keyspace, slot + 1) <= self.next_key;
        (self.slots.first..self.slots.end).take_while(is_finished).count() as u16
    }

    fn end_key(&self) -> Vec<u8> {
        key::slot_start(self.keyspace, SHARD_WIDE.0 + 1)
    }

    /// Reads the next page, which exceeds `max_bytes` by at most one record.
    pub fn read_page(&mut self, view: &dyn StateView, max_bytes: usize) -> Result<CopiedRecords> {
        let slots_end_key = key::slot_start(self.keyspace, self.slots.end);
        let is_in_slots = self.next_key < slots_end_key;
        let range_end = if is_in_slots { slots_end_key } else { self.end_key() };

        let mut writes = Vec::new();
        let mut bytes = 0;
        let mut stopped_at = None;
        view.scan(&self.next_key, Some(&range_end), &mut |record_key, value| {
            if bytes >= max_bytes {
                stopped_at = Some(record_key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            bytes += record_key.len() + value.len();
            writes.push((record_key.to_vec(), self.value_for_child(record_key, value)?));
            Ok(ControlFlow::Continue(()))
        })?;

        let page_end = stopped_at.clone().unwrap_or_else(|| range_end.clone());
        let next_key = match stopped_at {
            Some(record_key) => record_key,
            None if is_in_slots => key::slot_start(self.keyspace, SHARD_WIDE.0),
            None => range_end,
        };
        let page_start = std::mem::replace(&mut self.next_key, next_key);
        Ok(CopiedRecords { complete_range: Some((page_start, page_end)), writes })
    }

    /// Reads the current values of the first of `keys`, until they exceed `max_bytes`. Returns them with the number of
    /// keys that were dealt with. The keys of the other child, and those that a later page will cover, are skipped.
    pub fn read_changes(
        &self,
        view: &dyn StateView,
        keys: &[Vec<u8>],
        max_bytes: usize,
    ) -> Result<(CopiedRecords, usize)> {
        let mut records = CopiedRecords::default();
        let mut bytes = 0;
        for (index, record_key) in keys.iter().enumerate() {
            if bytes >= max_bytes {
                return Ok((records, index));
            }
            let is_for_child = key::parse(record_key).is_some_and(|parsed| self.receives_slot(parsed.slot));
            if !is_for_child || *record_key >= self.next_key {
                continue;
            }
            let value = match view.get(record_key)? {
                Some(value) => self.value_for_child(record_key, &value)?,
                None => None,
            };
            bytes += record_key.len() + value.as_ref().map_or(0, Vec::len);
            records.writes.push((record_key.clone(), value));
        }
        Ok((records, keys.len()))
    }

    fn receives_slot(&self, slot: Slot) -> bool {
        slot == SHARD_WIDE || self.slots.contains(slot)
    }

    /// Returns what the child stores for a record of the parent, or `None` if it stores nothing.
    ///
    /// Both children get the outcomes of idempotent writes and the imported erasure marks, whose slots are unknown.
    fn value_for_child(&self, record_key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(match key::parse(record_key).map(|parsed| parsed.kind) {
            Some(RecordKind::UserSplit | RecordKind::ItemSplit | RecordKind::ItemImportSlots) => None,
            Some(RecordKind::MergeActivity) => {
                // The version is inherited, so a snapshot of the parent can tell whether a merge has touched the child.
                let mut activity: MergeActivity = decode("list of pending merges", value)?;
                activity.pending.retain(|id| self.slots.contains(self.hasher.slot(id.as_str())));
                Some(encode(&activity).to_vec())
            }
            Some(RecordKind::IngestCount) => {
                // Schedules compare the sum over all shards, which a split must not change.
                let count: u64 = decode("count of accepted events", value)?;
                let share = if self.is_lower_half { count.div_ceil(2) } else { count / 2 };
                Some(encode(&share).to_vec())
            }
            _ => Some(value.to_vec()),
        })
    }
}

//! The size of a shard: the bytes of the keys and values in its slots, before compression.
//!
//! An exact count costs one more read for each written record, so it is kept only on request, and only in memory.

use docent_shard::layout::key;
use docent_shard::state::growth::bytes_charged_to_browsers;
use docent_shard::{StateView, WriteBatch};
use docent_types::collection::StoredBytes;
use docent_types::{Keyspace, Result, SLOTS, SlotRange};
use std::ops::ControlFlow;

/// The records that one step of a count reads. Commits wait meanwhile, for a few milliseconds.
const RECORDS_PER_STEP: usize = 5_000;
/// An estimate reads about this many records.
const SAMPLED_RECORDS: usize = 200_000;

/// The exact size of the records before a key that advances through the shard.
#[derive(Clone)]
pub(crate) struct SizeCounter {
    bytes: StoredBytes,
    next_key: Vec<u8>,
    end_key: Vec<u8>,
}

impl SizeCounter {
    pub(crate) fn new(keyspace: Keyspace) -> SizeCounter {
        let (next_key, end_key) = key::slot_bounds(keyspace, SlotRange { first: 0, end: SLOTS });
        SizeCounter { bytes: StoredBytes::default(), next_key, end_key }
    }

    /// Returns the shard's size, once all of it has been counted.
    pub(crate) fn total_bytes(&self) -> Option<StoredBytes> {
        (self.next_key == self.end_key).then_some(self.bytes)
    }

    /// Counts some more records of the current state.
    pub(crate) fn advance(&mut self, view: &dyn StateView) -> Result<()> {
        let from = std::mem::replace(&mut self.next_key, self.end_key.clone());
        let mut record_count = 0;
        view.scan(&from, Some(&self.end_key), &mut |key, value| {
            if record_count == RECORDS_PER_STEP {
                self.next_key = key.to_vec();
                return Ok(ControlFlow::Break(()));
            }
            record_count += 1;
            self.bytes.total += record_bytes(key, value);
            self.bytes.of_browsers += browser_bytes(key, value);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Accounts for a batch that is about to be committed on top of `view`.
    pub(crate) fn record_writes(&mut self, view: &dyn StateView, batch: &WriteBatch) -> Result<()> {
        for (key, value) in batch.iter().take_while(|(key, _)| *key < self.next_key.as_slice()) {
            if let Some(value) = value {
                self.bytes.total += record_bytes(key, value);
                self.bytes.of_browsers += browser_bytes(key, value);
            }
            if let Some(old_value) = view.get(key)? {
                self.bytes.total -= record_bytes(key, &old_value);
                self.bytes.of_browsers -= browser_bytes(key, &old_value);
            }
        }
        Ok(())
    }
}

/// Returns the size of a small shard. That of a large one is extrapolated from its first slots, which are a random
/// sample because ids are hashed.
pub fn estimate_bytes(view: &dyn StateView, keyspace: Keyspace, slots: SlotRange) -> Result<u64> {
    let (from, to) = key::slot_bounds(keyspace, slots);
    let mut bytes = 0;
    let mut record_count = 0;
    let mut previous_slot = slots.first;
    let mut sample_end = slots.end;
    view.scan(&from, Some(&to), &mut |key, value| {
        let slot = key::parse(key).map_or(previous_slot, |parsed| parsed.slot.0);
        if record_count >= SAMPLED_RECORDS && slot != previous_slot {
            sample_end = slot;
            return Ok(ControlFlow::Break(()));
        }
        previous_slot = slot;
        record_count += 1;
        bytes += record_bytes(key, value);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes * u64::from(slots.end - slots.first) / u64::from(sample_end - slots.first).max(1))
}

fn record_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

fn browser_bytes(key: &[u8], value: &[u8]) -> u64 {
    bytes_charged_to_browsers(key, value) as u64
}

//! Estimates how much of the store's files is garbage, and decides when a rewrite should release it.
//!
//! fjall removes an overwritten or deleted record only when further writes cause a compaction, and starts a new journal
//! only after 64 MB. Both stay indefinitely once the writes have ended.

use crate::engine::{RecordWrite, Result, StorageEngine, StoreUsage, TableKind};
use parking_lot::Mutex;
use std::ops::AddAssign;
use std::sync::atomic::{AtomicUsize, Ordering};

/// One write in this many reads the record that it replaces. It is prime, so that no short pattern of writes aligns
/// with it.
const SAMPLING_STRIDE: usize = 61;
/// The size at which fjall starts a new journal.
const FULL_JOURNAL_BYTES: u64 = 64_000_000;
/// Less garbage than this is never worth a rewrite.
const MIN_GARBAGE_BYTES: u64 = 8 << 20;
/// A rewrite copies at most this many bytes for each byte of garbage.
const MAX_COPIED_BYTES_PER_GARBAGE_BYTE: u64 = 8;
/// Garbage stays while the current writes would produce as much within this many checks. That is also the shortest
/// interval between two rewrites under steady writes.
const MIN_CHECKS_TO_REFILL: u64 = 200;

/// The sizes of the keys and values that commits have changed, before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitVolume {
    pub written_bytes: u64,
    /// The records that were overwritten or deleted, estimated from a sample.
    pub replaced_bytes: u64,
}

impl CommitVolume {
    fn garbage_bytes(self) -> u64 {
        self.replaced_bytes + self.written_bytes.min(FULL_JOURNAL_BYTES)
    }
}

impl AddAssign for CommitVolume {
    fn add_assign(&mut self, other: CommitVolume) {
        self.written_bytes += other.written_bytes;
        self.replaced_bytes += other.replaced_bytes;
    }
}

/// Counts the garbage of a whole store.
#[derive(Default)]
pub(crate) struct GarbageCounter {
    write_count: AtomicUsize,
    since_rewrite: Mutex<CommitVolume>,
    since_check: Mutex<CommitVolume>,
}

impl GarbageCounter {
    /// Starts with the garbage of a store that was just opened, as far as its memtables and tombstones show it.
    pub(crate) fn new(usage: StoreUsage) -> GarbageCounter {
        let volume = CommitVolume { written_bytes: usage.memtable_bytes, replaced_bytes: usage.deleted_bytes };
        GarbageCounter { since_rewrite: Mutex::new(volume), ..GarbageCounter::default() }
    }

    /// Counts writes that are about to be committed, and returns their volume.
    pub(crate) fn record(
        &self,
        engine: &dyn StorageEngine,
        table: TableKind,
        writes: &[RecordWrite],
    ) -> Result<CommitVolume> {
        let mut volume = CommitVolume::default();
        for (key, value) in writes {
            volume.written_bytes += (key.len() + value.as_ref().map_or(0, |value| value.len())) as u64;
        }

        let earlier_count = self.write_count.fetch_add(writes.len(), Ordering::Relaxed);
        let first_sampled = SAMPLING_STRIDE - 1 - earlier_count % SAMPLING_STRIDE;
        if first_sampled < writes.len() {
            let snapshot = engine.snapshot();
            for (key, _) in writes.iter().skip(first_sampled).step_by(SAMPLING_STRIDE) {
                if let Some(replaced) = snapshot.get(table, key)? {
                    volume.replaced_bytes += ((key.len() + replaced.len()) * SAMPLING_STRIDE) as u64;
                }
            }
        }

        *self.since_rewrite.lock() += volume;
        *self.since_check.lock() += volume;
        Ok(volume)
    }

    /// Runs `rewrite`. If it succeeds, only the commits since its start still count.
    pub(crate) fn reset_by(&self, rewrite: impl FnOnce() -> Result<()>) -> Result<()> {
        let earlier = std::mem::take(&mut *self.since_rewrite.lock());
        rewrite().inspect_err(|_| *self.since_rewrite.lock() += earlier)
    }

    /// See [`crate::StateStore::is_rewrite_due`].
    pub(crate) fn is_rewrite_due(&self, engine: &dyn StorageEngine) -> Result<bool> {
        let recent = std::mem::take(&mut *self.since_check.lock());
        let garbage_bytes = self.since_rewrite.lock().garbage_bytes();
        if garbage_bytes < MIN_GARBAGE_BYTES.max(recent.garbage_bytes().saturating_mul(MIN_CHECKS_TO_REFILL)) {
            return Ok(false);
        }
        Ok(garbage_bytes >= engine.usage()?.disk_bytes / MAX_COPIED_BYTES_PER_GARBAGE_BYTE)
    }
}

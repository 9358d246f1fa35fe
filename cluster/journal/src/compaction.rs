//! Compaction, which removes every obsolete record from the disk. It seals the active segment, and has garbage
//! collection relocate the live records of all sealed segments and delete them.
//!
//! It runs on request, and when a short journal is mostly obsolete. Garbage collection alone would leave the active
//! segment and two more, however little of them is live.

use crate::JournalError;
use crate::writer::{JournalWriter, PendingCompletion};

/// Fewer obsolete bytes than this are not worth a new segment, whose preallocation writes half as much.
const MIN_DEAD_BYTES: u64 = 8 << 20;

/// The compactions that callers are waiting for.
#[derive(Default)]
pub(crate) struct Compaction {
    pub(crate) completions: Vec<PendingCompletion>,
    /// The newest segment to delete. It is `None` until the segment that was active at the last request is sealed.
    pub(crate) last_segment: Option<u64>,
}

impl Compaction {
    pub(crate) fn request(&mut self, completion: PendingCompletion) {
        self.completions.push(completion);
        self.last_segment = None;
    }

    pub(crate) fn finish(&mut self, result: &Result<(), JournalError>) {
        self.last_segment = None;
        for completion in self.completions.drain(..) {
            completion.complete(result.clone());
        }
    }
}

impl JournalWriter {
    /// Returns true if the journal is short, and a compaction would free more bytes than it copies.
    fn is_compaction_worthwhile(&self) -> bool {
        let live_bytes = self.disk_index.total_live_bytes();
        live_bytes < 2 * self.options.segment_bytes_max
            && self.dead_bytes() >= live_bytes.max(MIN_DEAD_BYTES)
            && self.pinned_groups.is_empty()
            && !self.memory_index.lock().is_full
    }

    /// Seals the active segment if a compaction is requested or worthwhile. On a full disk, only the compaction fails.
    pub(crate) fn begin_compaction(&mut self) -> Result<(), JournalError> {
        if self.compaction.completions.is_empty() && self.is_compaction_worthwhile() {
            self.compaction.request(PendingCompletion::new(None));
        }
        if self.compaction.completions.is_empty() || self.compaction.last_segment.is_some() {
            return Ok(());
        }
        let last_segment = self.active_segment.segment.id;
        self.sync()?;
        match self.start_next_segment() {
            Ok(()) => self.compaction.last_segment = Some(last_segment),
            Err(error @ JournalError::DiskFull { .. }) => self.compaction.finish(&Err(error)),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Completes the compaction once its segments are gone, and otherwise queues the next one's records. While that
    /// queue is not empty, the writer continues without waiting for writes.
    pub(crate) fn continue_compaction(&mut self) {
        let Some(last_segment) = self.compaction.last_segment else { return };
        if self.sealed_segments.first_key_value().is_none_or(|(oldest, _)| *oldest > last_segment) {
            self.compaction.finish(&Ok(()));
            return;
        }
        self.plan_relocation();
        if self.relocation_queue.is_empty() {
            let group = self.pinned_groups.first().copied().unwrap_or_default();
            let reason = "the journal cannot be compacted until this quarantined group has been removed".to_owned();
            self.compaction.finish(&Err(JournalError::Rejected { group, reason }));
        }
    }
}

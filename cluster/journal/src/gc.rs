//! Garbage collection: segments are deleted oldest first, once they hold no live record.
//!
//! A group that writes little would keep its few records in an old segment for ever, and with it all segments behind.
//! So when more than half of the log is dead, what is live in the oldest segment is written again at the end.

use std::collections::VecDeque;

use crate::JournalError;
use crate::disk_index::LiveRecord;
use crate::memory_index::{EntryKey, WrittenEntry};
use crate::record::{JournalRecordKind, RecordHeader};
use crate::writer::JournalWriter;

/// Bytes moved between two batches: bounds what moving adds to a caller's wait (a few ms).
const MAX_RELOCATION_STEP_BYTES: usize = 512 * 1024;

impl JournalWriter {
    /// Unlinks dead segments and, if that is due, moves a step's worth of live records out of the oldest.
    pub(crate) fn collect_garbage(&mut self) -> Result<(), JournalError> {
        if self.sealed_segments.is_empty() {
            return Ok(());
        }
        self.plan_relocation();
        if !self.relocation_queue.is_empty() {
            self.relocate_batch()?;
        }
        self.delete_dead_segments()
    }

    fn delete_dead_segments(&mut self) -> Result<(), JournalError> {
        while let Some((&oldest, _)) = self.sealed_segments.first_key_value() {
            if self.disk_index.live_bytes(oldest) > 0 {
                break;
            }
            // What made its records dead must be durable before they go.
            self.sync()?;
            let segment = self.memory_index.lock().segment(oldest);
            self.memory_index.lock().remove_segment(oldest);
            if let Some(segment) = segment {
                self.disk.remove(&segment.path).map_err(|error| JournalError::io("remove", &segment.path, error))?;
            }
            // One by one: were a later name to vanish before an earlier one, that would look like a lost segment.
            self.disk
                .sync_dir(&self.options.dir)
                .map_err(|error| JournalError::io("sync", &self.options.dir, error))?;
            self.sealed_segments.remove(&oldest);
            self.disk_index.remove_segment(oldest);
            metrics::gauge!("docent_journal_segments").set(self.sealed_segments.len() as f64 + 1.0);
        }
        Ok(())
    }

    /// Starts to move the oldest segment's live records when dead bytes outweigh live ones, and two segments' worth at
    /// least: then each byte moved frees more than one.
    fn plan_relocation(&mut self) {
        if !self.relocation_queue.is_empty() {
            return;
        }
        let Some((&oldest, _)) = self.sealed_segments.first_key_value() else { return };
        let live = self.disk_index.total_live_bytes();
        let dead = (self.sealed_segments.values().sum::<u64>() + self.active_segment.end).saturating_sub(live);
        if self.pinned_segment == Some(oldest)
            || dead < live.max(2 * self.options.segment_bytes_max)
            || self.disk_index.live_bytes(oldest) == 0
        {
            return;
        }
        let live: VecDeque<LiveRecord> = self.disk_index.live_records(oldest).collect();
        if live.iter().any(|live| self.pinned_groups.contains(&live.group)) {
            self.pinned_segment = Some(oldest);
            return;
        }
        self.relocation_queue = live;
    }

    fn relocate_batch(&mut self) -> Result<(), JournalError> {
        self.prepare_for_write()?;
        while self.buffer.len() < MAX_RELOCATION_STEP_BYTES {
            let Some(live) = self.relocation_queue.pop_front() else { break };
            if self.disk_index.is_live(&live) {
                self.relocate_record(&live)?;
            }
        }
        self.flush()?;
        self.sync()
    }

    fn relocate_record(&mut self, live: &LiveRecord) -> Result<(), JournalError> {
        let Some(segment) = self.memory_index.lock().segment(live.location.start.segment) else { return Ok(()) };
        match segment.read_record(live.location)? {
            Some((head, value)) if head.group == live.group && head.index == live.index => {
                let head = RecordHeader { kind: live.kind, ..head };
                let loc = self.buffer_record(&head, &value);
                if live.kind == JournalRecordKind::RelocatedEntry {
                    let whose = EntryKey::RelocatedFrom(live.location);
                    self.written_entries.push(WrittenEntry {
                        group: live.group,
                        index: live.index,
                        location: loc,
                        key: whose,
                    });
                }
            }
            _ => {
                let reason = format!("a record in {} is damaged", segment.path.display());
                self.memory_index.lock().quarantine(live.group, &reason);
                self.pinned_groups.insert(live.group);
            }
        }
        Ok(())
    }
}

//! Garbage collection: segments are deleted oldest first, once they hold no live record.
//!
//! A group that rarely writes would keep its few records in an old segment forever, and so prevent the deletion of all
//! later segments. Therefore, when more than half of the journal consists of obsolete records, the oldest segment's
//! live records are relocated: they are written again at the end of the journal.

use std::collections::VecDeque;

use crate::JournalError;
use crate::disk_index::LiveRecord;
use crate::memory_index::{EntryKey, WrittenEntry};
use crate::record::{JournalRecordKind, RecordHeader};
use crate::writer::JournalWriter;

/// The maximum number of bytes that garbage collection copies between two batches of writes. This limits the delay for
/// callers to a few milliseconds.
const MAX_RELOCATION_STEP_BYTES: usize = 512 * 1024;

impl JournalWriter {
    /// Relocates one batch of live records if that is due, and deletes the oldest segments that have no live records.
    pub(crate) fn collect_garbage(&mut self) -> Result<(), JournalError> {
        if self.sealed_segments.is_empty() {
            return Ok(());
        }
        self.plan_relocation();
        if !self.relocation_queue.is_empty() {
            self.relocate_batch()?;
        }
        self.delete_dead_segments()?;
        // With an empty queue the writer waits for the next write, so an idle journal would keep its other segments.
        // On a full disk, the remaining space is left to callers' writes.
        if !self.memory_index.lock().is_full {
            self.plan_relocation();
        }
        Ok(())
    }

    /// Returns the size of the obsolete records in all segments.
    pub(crate) fn dead_bytes(&self) -> u64 {
        let total_bytes = self.sealed_segments.values().sum::<u64>() + self.active_segment.end;
        total_bytes.saturating_sub(self.disk_index.total_live_bytes())
    }

    fn delete_dead_segments(&mut self) -> Result<(), JournalError> {
        while let Some((&oldest, _)) = self.sealed_segments.first_key_value() {
            if self.disk_index.live_bytes(oldest) > 0 {
                break;
            }
            // The records that superseded this segment's must be durable before it is deleted.
            self.sync()?;
            let segment = self.memory_index.lock().segment(oldest);
            self.memory_index.lock().remove_segment(oldest);
            if let Some(segment) = segment {
                self.disk.remove(&segment.path).map_err(|error| JournalError::io("remove", &segment.path, error))?;
            }
            // Sync after each deletion. If a crash undid an earlier deletion but not a later one, recovery would see a
            // missing segment.
            self.disk
                .sync_dir(&self.options.dir)
                .map_err(|error| JournalError::io("sync", &self.options.dir, error))?;
            self.sealed_segments.remove(&oldest);
            self.disk_index.remove_segment(oldest);
            metrics::gauge!("docent_journal_segments").set(self.sealed_segments.len() as f64 + 1.0);
        }
        Ok(())
    }

    /// Queues the oldest segment's live records for relocation once the dead bytes exceed both the live bytes and the
    /// size of two segments. At that point each relocated byte frees more than one byte.
    /// A compaction relocates its segments regardless.
    pub(crate) fn plan_relocation(&mut self) {
        if !self.relocation_queue.is_empty() {
            return;
        }
        let Some((&oldest, _)) = self.sealed_segments.first_key_value() else { return };
        let live_bytes = self.disk_index.total_live_bytes();
        let dead_bytes = self.dead_bytes();
        let is_being_compacted = Some(oldest) <= self.compaction.last_segment;
        let is_worthwhile = is_being_compacted || dead_bytes >= live_bytes.max(2 * self.options.segment_bytes_max);
        if self.pinned_segment == Some(oldest) || !is_worthwhile || self.disk_index.live_bytes(oldest) == 0 {
            return;
        }

        let records: VecDeque<LiveRecord> = self.disk_index.live_records(oldest).collect();
        if records.iter().any(|record| self.pinned_groups.contains(&record.group)) {
            self.pinned_segment = Some(oldest);
            return;
        }
        self.relocation_queue = records;
    }

    fn relocate_batch(&mut self) -> Result<(), JournalError> {
        self.prepare_for_write()?;
        while self.buffer.len() < MAX_RELOCATION_STEP_BYTES {
            let Some(record) = self.relocation_queue.pop_front() else { break };
            if self.disk_index.is_live(&record) {
                self.relocate_record(&record)?;
            }
        }
        self.flush()?;
        self.sync()
    }

    /// Copies a record into the write buffer. If it is corrupt, quarantines its group instead.
    fn relocate_record(&mut self, record: &LiveRecord) -> Result<(), JournalError> {
        let Some(segment) = self.memory_index.lock().segment(record.location.start.segment) else { return Ok(()) };
        match segment.read_record(record.location)? {
            Some((header, payload)) if header.group == record.group && header.index == record.index => {
                let header = RecordHeader { kind: record.kind, ..header };
                let location = self.buffer_record(&header, &payload);
                if record.kind == JournalRecordKind::RelocatedEntry {
                    self.written_entries.push(WrittenEntry {
                        group: record.group,
                        index: record.index,
                        location,
                        key: EntryKey::RelocatedFrom(record.location),
                    });
                }
            }
            _ => {
                let reason = format!("a record in {} is damaged", segment.path.display());
                self.memory_index.lock().quarantine(record.group, &reason);
                self.pinned_groups.insert(record.group);
            }
        }
        Ok(())
    }
}

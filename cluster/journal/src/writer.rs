//! The writer, which implements group commit. It takes a batch from the queue, encodes it, does one write and one sync,
//! and then calls the batch's callbacks in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use crossbeam::channel::{Receiver, TryRecvError};
use docent_runtime::disk::{Disk, DiskLock};

use crate::compaction::Compaction;
use crate::disk_index::{DiskIndex, LiveRecord, RecordLocation};
use crate::memory_index::{EntryKey, MemoryIndex, TicketedEntry, WrittenEntry};
use crate::record::{self, JournalRecordKind, RecordHeader, RecordOffset};
use crate::segment::ActiveSegment;
use crate::{GroupId, JournalError, JournalOptions};

/// Called exactly once with the result of a write. `Ok` means that the write and all earlier writes of its group are
/// durable. After `Err`, the write may or may not be durable.
///
/// It runs on the writer's thread, or on the caller's if the write is rejected immediately. It must therefore be quick,
/// must not block and must not call the journal.
pub type CompletionCallback = Box<dyn FnOnce(Result<(), JournalError>) + Send + 'static>;

/// A batch takes no more writes once it has this size, which bounds the latency of its first write.
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// An operation queued for the writer.
pub(crate) enum JournalOp {
    Append(Vec<TicketedEntry>),
    Vote(Bytes),
    Committed(Bytes),
    TruncateFrom(u64),
    Purge {
        through: u64,
        marker: Bytes,
    },
    Remove,
    /// Starts a compaction, which completes later than the rest of its batch.
    Compact,
    Close,
}

/// A write's callback, if it has one. If this is dropped before it is completed, the callback receives
/// [`JournalError::Closed`], so that no caller waits forever.
pub(crate) struct PendingCompletion(Option<CompletionCallback>);

impl PendingCompletion {
    pub(crate) fn new(callback: Option<CompletionCallback>) -> Self {
        Self(callback)
    }

    fn needs_sync(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn complete(mut self, result: Result<(), JournalError>) {
        if let Some(callback) = self.0.take() {
            callback(result);
        }
    }
}

impl Drop for PendingCompletion {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback(Err(JournalError::Closed));
        }
    }
}

/// An element of the writer's queue.
pub(crate) struct QueuedWrite {
    pub(crate) group: GroupId,
    pub(crate) op: JournalOp,
    pub(crate) completion: PendingCompletion,
}

impl QueuedWrite {
    fn encoded_bytes(&self) -> usize {
        match &self.op {
            JournalOp::Append(entries) => {
                entries.iter().map(|ticketed| record::record_size(ticketed.entry.payload.len())).sum()
            }
            JournalOp::Vote(value) | JournalOp::Committed(value) | JournalOp::Purge { marker: value, .. } => {
                record::record_size(value.len())
            }
            JournalOp::TruncateFrom(_) | JournalOp::Remove | JournalOp::Compact | JournalOp::Close => {
                record::RECORD_HEADER_BYTES
            }
        }
    }
}

/// Queued writes that are written and synced together.
pub(crate) struct JournalBatch {
    pub(crate) writes: Vec<QueuedWrite>,
    /// True if the journal closes after this batch.
    pub(crate) is_last: bool,
}

/// The state of the writer, which only its own thread or task accesses.
pub(crate) struct JournalWriter {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: JournalOptions,
    pub(crate) memory_index: Arc<MemoryIndex>,
    pub(crate) queue: Receiver<QueuedWrite>,
    pub(crate) disk_index: DiskIndex,
    /// The end offset of each segment before the active one, by id.
    pub(crate) sealed_segments: BTreeMap<u64, u64>,
    pub(crate) active_segment: ActiveSegment,
    /// The quarantined groups. Their records may be unreadable, so garbage collection does not copy them and cannot
    /// delete their segments.
    pub(crate) pinned_groups: BTreeSet<GroupId>,
    /// The live records of the oldest segment that are waiting to be relocated.
    pub(crate) relocation_queue: VecDeque<LiveRecord>,
    /// The oldest segment, if it holds records of a quarantined group. Garbage collection skips it until a group is
    /// removed.
    pub(crate) pinned_segment: Option<u64>,
    pub(crate) compaction: Compaction,
    /// Encoded records that have not been written yet.
    pub(crate) buffer: Vec<u8>,
    pub(crate) buffered_record_count: u64,
    /// The locations of the entries in `buffer`, which are reported to the memory index after the write.
    pub(crate) written_entries: Vec<WrittenEntry>,
    /// True if everything written to the active segment has been synced.
    pub(crate) is_synced: bool,
    /// True if no sync-floor record, which tells recovery how much of the segment was synced, has been written since
    /// the last sync.
    pub(crate) is_sync_floor_due: bool,
    pub(crate) _lock: Box<dyn DiskLock>,
}

impl JournalWriter {
    /// Runs until the journal is closed or all handles are gone.
    pub(crate) fn run(mut self) {
        loop {
            let JournalBatch { writes, is_last } = self.next_batch();
            let write_result = self.write_batch(&writes);
            self.sync_and_complete(writes, write_result);
            if is_last {
                break;
            }
            self.run_maintenance_step(Self::maintain_between_batches);
        }
        self.run_maintenance_step(Self::finish);
    }

    /// Waits for a write and returns a batch that starts with it. If records are waiting for relocation, it does not
    /// wait, and the batch may be empty.
    fn next_batch(&mut self) -> JournalBatch {
        let first = if self.relocation_queue.is_empty() {
            self.queue.recv().map_err(|_| TryRecvError::Disconnected)
        } else {
            self.queue.try_recv()
        };
        self.collect_batch(first)
    }

    /// Returns a batch of `first` and the writes that are already queued behind it.
    pub(crate) fn collect_batch(&self, first: Result<QueuedWrite, TryRecvError>) -> JournalBatch {
        let first = match first {
            Ok(write) => write,
            Err(error) => return JournalBatch { writes: Vec::new(), is_last: error.is_disconnected() },
        };

        let mut writes = Vec::new();
        let mut batch_bytes = 0;
        let mut next = Some(first);
        while let Some(write) = next {
            if matches!(write.op, JournalOp::Close) {
                return JournalBatch { writes, is_last: true };
            }
            batch_bytes += write.encoded_bytes();
            writes.push(write);
            next = if batch_bytes < MAX_BATCH_BYTES { self.queue.try_recv().ok() } else { None };
        }
        JournalBatch { writes, is_last: false }
    }

    /// Encodes and writes a batch without syncing it.
    pub(crate) fn write_batch(&mut self, batch: &[QueuedWrite]) -> Result<(), JournalError> {
        if batch.is_empty() {
            return Ok(());
        }
        if let Some(error) = self.failure() {
            return Err(error);
        }
        self.prepare_for_write()?;
        for write in batch {
            self.encode_write(write);
        }
        self.flush()
    }

    /// Syncs a written batch if any of its writes has a callback, and then calls the callbacks.
    pub(crate) fn sync_and_complete(&mut self, batch: Vec<QueuedWrite>, write_result: Result<(), JournalError>) {
        let needs_sync = batch.iter().any(|write| write.completion.needs_sync());
        let result = if write_result.is_ok() && needs_sync { self.sync() } else { write_result };
        if let Err(error) = &result {
            self.poison(error);
        }
        for write in batch {
            if matches!(write.op, JournalOp::Compact) && result.is_ok() {
                self.compaction.request(write.completion);
            } else {
                write.completion.complete(result.clone());
            }
        }
    }

    /// Runs `step` unless the journal has failed. An error stops the journal, as a failed write does.
    pub(crate) fn run_maintenance_step(&mut self, step: fn(&mut Self) -> Result<(), JournalError>) {
        if self.failure().is_some() {
            return;
        }
        if let Err(error) = step(self) {
            self.poison(&error);
        }
    }

    /// Returns the error that stopped the journal. Closing does not count, because writes queued before it still
    /// complete.
    fn failure(&self) -> Option<JournalError> {
        self.memory_index.lock().stop_error.clone().filter(|error| !matches!(error, JournalError::Closed))
    }

    /// Makes all later writes fail, because the contents of the disk are unknown after a failed write or sync.
    fn poison(&mut self, error: &JournalError) {
        self.relocation_queue.clear();
        self.compaction.finish(&Err(error.clone()));
        if self.failure().is_some() {
            return;
        }
        let source = std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default();
        tracing::error!(error = %error, source, "a write or sync failed; the journal stops accepting writes");
        self.memory_index.lock().stop_error = Some(match error {
            JournalError::DiskFull { .. } => error.clone(),
            _ => JournalError::Poisoned { reason: format!("{error}{source}") },
        });
    }

    /// Starts a new segment if the active one is full, and buffers a sync-floor record if one is due. This must precede
    /// the encoding of a batch, because each record's checksum covers its position.
    pub(crate) fn prepare_for_write(&mut self) -> Result<(), JournalError> {
        if self.active_segment.end >= self.options.segment_bytes_max {
            self.sync()?;
            match self.start_next_segment() {
                Ok(()) => {}
                // Keep appending to the current segment while its preallocated space lasts.
                Err(JournalError::DiskFull { .. }) => self.set_disk_full(true),
                Err(error) => return Err(error),
            }
        }

        if std::mem::take(&mut self.is_sync_floor_due) {
            let header = RecordHeader {
                kind: JournalRecordKind::SyncFloor,
                group: 0,
                sequence: 0,
                index: self.active_segment.end,
                term: 0,
            };
            self.buffer_record(&header, &Bytes::new());
        }
        Ok(())
    }

    /// Seals the active segment, which must be synced, and starts the next.
    pub(crate) fn start_next_segment(&mut self) -> Result<(), JournalError> {
        let id = self.active_segment.segment.id + 1;
        let next = ActiveSegment::create(self.disk.as_ref(), &self.options, id, self.active_segment.end)?;
        let sealed = std::mem::replace(&mut self.active_segment, next);
        self.sealed_segments.insert(sealed.segment.id, sealed.end);
        self.memory_index.lock().add_segment(&self.active_segment.segment);
        self.is_sync_floor_due = false;
        metrics::gauge!("docent_journal_segments").set(self.sealed_segments.len() as f64 + 1.0);
        Ok(())
    }

    fn encode_write(&mut self, write: &QueuedWrite) {
        let group = write.group;
        match &write.op {
            JournalOp::Append(entries) => {
                for ticketed in entries {
                    self.buffer_entry(group, ticketed);
                }
            }
            JournalOp::Vote(vote) => self.buffer_control_record(group, JournalRecordKind::Vote, 0, vote),
            JournalOp::Committed(log_id) => self.buffer_control_record(group, JournalRecordKind::Committed, 0, log_id),
            JournalOp::TruncateFrom(index) => {
                self.buffer_control_record(group, JournalRecordKind::Truncate, *index, &Bytes::new());
            }
            JournalOp::Purge { through, marker } => {
                self.buffer_control_record(group, JournalRecordKind::Purge, *through, marker);
            }
            JournalOp::Remove => {
                self.buffer_control_record(group, JournalRecordKind::Remove, 0, &Bytes::new());
                self.pinned_groups.remove(&group);
                self.pinned_segment = None;
            }
            JournalOp::Compact => {}
            // `collect_batch` never puts this into a batch.
            JournalOp::Close => {}
        }
    }

    fn buffer_entry(&mut self, group: GroupId, ticketed: &TicketedEntry) {
        let TicketedEntry { entry, ticket } = ticketed;
        let header =
            RecordHeader { kind: JournalRecordKind::Entry, group, sequence: 0, index: entry.index, term: entry.term };
        let location = self.buffer_record(&header, &entry.payload);
        self.written_entries.push(WrittenEntry { group, index: entry.index, location, key: EntryKey::Ticket(*ticket) });
    }

    /// Buffers a record that is not a log entry.
    fn buffer_control_record(&mut self, group: GroupId, kind: JournalRecordKind, index: u64, payload: &Bytes) {
        self.buffer_record(&RecordHeader { kind, group, sequence: 0, index, term: 0 }, payload);
    }

    /// Encodes a record at the end of the buffer, adds it to the disk index and returns its location. The sequence
    /// number in `header` is replaced by the group's next one.
    pub(crate) fn buffer_record(&mut self, header: &RecordHeader, payload: &Bytes) -> RecordLocation {
        let sequence =
            if header.kind == JournalRecordKind::SyncFloor { 0 } else { self.disk_index.next_sequence(header.group) };
        let header = RecordHeader { sequence, ..*header };
        let start = RecordOffset {
            segment: self.active_segment.segment.id,
            offset: self.active_segment.end + self.buffer.len() as u64,
        };
        let size_bytes = record::encode(&mut self.buffer, start, &header, payload);
        let location = RecordLocation { start, size_bytes };

        // The disk index keeps small values in memory, but not the payloads of entries.
        let is_entry = matches!(header.kind, JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry);
        let cached_value = if is_entry { Bytes::new() } else { payload.clone() };
        self.disk_index.apply(&header, location, Some(cached_value));
        self.buffered_record_count += 1;
        location
    }

    /// Writes the buffer to the active segment without syncing, and reports its entries' locations to the memory index.
    pub(crate) fn flush(&mut self) -> Result<(), JournalError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let has_free_space = self.active_segment.preallocate(&self.options, self.buffer.len() as u64)?;
        self.set_disk_full(!has_free_space);
        self.is_synced = false;
        self.active_segment.append(&self.buffer)?;

        metrics::counter!("docent_journal_bytes_total").increment(self.buffer.len() as u64);
        metrics::counter!("docent_journal_records_total").increment(self.buffered_record_count);
        metrics::histogram!("docent_journal_batch_records").record(self.buffered_record_count as f64);

        self.buffered_record_count = 0;
        self.buffer.clear();
        self.buffer.shrink_to(MAX_BATCH_BYTES);
        self.memory_index.lock().record_locations(&self.written_entries);
        self.written_entries.clear();
        Ok(())
    }

    /// Syncs the active segment if it has unsynced writes.
    pub(crate) fn sync(&mut self) -> Result<(), JournalError> {
        if !self.is_synced {
            let sync_time = self.active_segment.segment.sync()?;
            metrics::histogram!("docent_journal_sync_seconds").record(sync_time.as_secs_f64());
            self.is_synced = true;
            self.is_sync_floor_due = true;
        }
        Ok(())
    }

    fn set_disk_full(&mut self, is_full: bool) {
        let mut state = self.memory_index.lock();
        if state.is_full != is_full {
            state.is_full = is_full;
            metrics::gauge!("docent_journal_full").set(f64::from(u8::from(is_full)));
            if is_full {
                tracing::error!(dir = %self.options.dir.display(), "no disk space for the journal: free space soon");
            }
        }
    }

    /// Collects garbage and, if no writes are waiting, writes a sync-floor record, which tells recovery how far the
    /// last sync reached.
    pub(crate) fn maintain_between_batches(&mut self) -> Result<(), JournalError> {
        self.begin_compaction()?;
        self.collect_garbage()?;
        self.continue_compaction();
        // On a full disk, save the remaining space for callers' writes.
        if self.is_sync_floor_due && self.queue.is_empty() && !self.memory_index.lock().is_full {
            self.prepare_for_write()?;
            self.flush()?;
        }
        Ok(())
    }

    /// Shuts down cleanly: syncs all writes, then writes and syncs a sync-floor record, which tells recovery that they
    /// are all durable.
    pub(crate) fn finish(&mut self) -> Result<(), JournalError> {
        self.sync()?;
        self.prepare_for_write()?;
        self.flush()?;
        self.sync()
    }
}

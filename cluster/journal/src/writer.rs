//! The thread that writes: drains the queue, encodes the batch, one write, one sync, then the completions in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use crossbeam::channel::{Receiver, TryRecvError};
use docent_runtime::disk::{Disk, DiskLock};
use docent_runtime::sabotage::{self, Bug};

use crate::disk_index::{DiskIndex, LiveRecord, RecordLocation};
use crate::memory_index::{EntryKey, MemoryIndex, TicketedEntry, WrittenEntry};
use crate::record::{self, JournalRecordKind, RecordHeader, RecordOffset};
use crate::segment::ActiveSegment;
use crate::{CompletionCallback, GroupId, JournalError, JournalOptions};

/// A batch is closed at this size, so that its first caller does not wait for all that come behind.
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// An operation queued for the writer.
pub(crate) enum JournalOp {
    Append(Vec<TicketedEntry>),
    Vote(Bytes),
    Committed(Bytes),
    TruncateFrom(u64),
    Purge { through: u64, marker: Bytes },
    Remove,
    Close,
}

/// A caller waiting for the disk. Whatever happens, it is answered: dropped unanswered, it hears that the journal closed.
pub(crate) struct PendingCompletion(Option<CompletionCallback>);

impl PendingCompletion {
    pub(crate) fn new(done: Option<CompletionCallback>) -> Self {
        Self(done)
    }

    fn needs_sync(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn complete(mut self, result: Result<(), JournalError>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl Drop for PendingCompletion {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(JournalError::Closed));
        }
    }
}

/// One element of the queue.
pub(crate) struct QueuedWrite {
    pub(crate) group: GroupId,
    pub(crate) op: JournalOp,
    pub(crate) completion: PendingCompletion,
}

impl QueuedWrite {
    fn encoded_bytes(&self) -> usize {
        match &self.op {
            JournalOp::Append(entries) => entries.iter().map(|it| record::record_size(it.entry.payload.len())).sum(),
            JournalOp::Vote(value) | JournalOp::Committed(value) | JournalOp::Purge { marker: value, .. } => {
                record::record_size(value.len())
            }
            JournalOp::TruncateFrom(_) | JournalOp::Remove | JournalOp::Close => record::RECORD_HEADER_BYTES,
        }
    }
}

/// The writer's own state; nobody else touches it.
pub(crate) struct JournalWriter {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: JournalOptions,
    pub(crate) memory_index: Arc<MemoryIndex>,
    pub(crate) queue: Receiver<QueuedWrite>,
    pub(crate) disk_index: DiskIndex,
    /// Ends of the segments before the tail's.
    pub(crate) sealed_segments: BTreeMap<u64, u64>,
    pub(crate) active_segment: ActiveSegment,
    /// Groups whose records must not be moved: they cannot be read.
    pub(crate) pinned_groups: BTreeSet<GroupId>,
    /// Records of the oldest segment that are being moved out of it.
    pub(crate) relocation_queue: VecDeque<LiveRecord>,
    /// The oldest segment, when a pinned group keeps it: not looked at again until a group is removed.
    pub(crate) pinned_segment: Option<u64>,
    pub(crate) buffer: Vec<u8>,
    /// Records in the buffer.
    pub(crate) buffered_record_count: u64,
    pub(crate) written_entries: Vec<WrittenEntry>,
    pub(crate) is_synced: bool,
    /// A sync that no sync-floor record tells of yet.
    pub(crate) is_sync_floor_due: bool,
    pub(crate) _lock: Box<dyn DiskLock>,
}

impl JournalWriter {
    /// Runs until the journal is closed or all handles are gone.
    pub(crate) fn run(mut self) {
        loop {
            let (batch, is_last) = self.next_batch();
            let written = self.write_batch(&batch);
            self.sync_and_complete(batch, written);
            if is_last {
                break;
            }
            self.run_maintenance_step(Self::maintain_between_batches);
        }
        self.run_maintenance_step(Self::finish);
    }

    /// Waits for a command, then takes what else is there. With records to move it does not wait.
    fn next_batch(&mut self) -> (Vec<QueuedWrite>, bool) {
        let first = match self.relocation_queue.is_empty() {
            true => self.queue.recv().map_err(|_| TryRecvError::Disconnected),
            false => self.queue.try_recv(),
        };
        self.collect_batch(first)
    }

    /// A batch that begins with `first`, of what is there; and whether it is the last.
    pub(crate) fn collect_batch(&self, first: Result<QueuedWrite, TryRecvError>) -> (Vec<QueuedWrite>, bool) {
        let first = match first {
            Ok(command) => command,
            Err(error) => return (Vec::new(), error.is_disconnected()),
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut next = Some(first);
        while let Some(command) = next {
            if matches!(command.op, JournalOp::Close) {
                return (batch, true);
            }
            bytes += command.encoded_bytes();
            batch.push(command);
            next = if bytes < MAX_BATCH_BYTES { self.queue.try_recv().ok() } else { None };
        }
        (batch, false)
    }

    /// Writes a batch; nothing of it is durable yet.
    pub(crate) fn write_batch(&mut self, batch: &[QueuedWrite]) -> Result<(), JournalError> {
        if batch.is_empty() {
            return Ok(());
        }
        if let Some(error) = self.failure() {
            return Err(error);
        }
        self.prepare_for_write()?;
        for command in batch {
            self.encode_write(command);
        }
        self.flush()
    }

    /// Syncs a batch that was written, if somebody waits for that, and answers.
    pub(crate) fn sync_and_complete(&mut self, batch: Vec<QueuedWrite>, written: Result<(), JournalError>) {
        let needs_sync = batch.iter().any(|command| command.completion.needs_sync());
        let result = written.and_then(|()| if needs_sync { self.sync() } else { Ok(()) });
        if let Err(error) = &result {
            self.poison(error);
        }
        for command in batch {
            command.completion.complete(result.clone());
        }
    }

    /// Does something between batches; a failure stops the journal like any other.
    pub(crate) fn run_maintenance_step(&mut self, step: fn(&mut Self) -> Result<(), JournalError>) {
        if self.failure().is_some() {
            return;
        }
        if let Err(error) = step(self) {
            self.poison(&error);
        }
    }

    /// Closed is not failed: what was queued before is still written.
    fn failure(&self) -> Option<JournalError> {
        self.memory_index.lock().stop_error.clone().filter(|error| !matches!(error, JournalError::Closed))
    }

    /// After a failed write or sync nobody knows what the disk holds: every later call is answered with an error.
    fn poison(&mut self, error: &JournalError) {
        self.relocation_queue.clear();
        if self.failure().is_some() {
            return;
        }
        let source = std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default();
        tracing::error!(error = %error, source, "the journal stops");
        self.memory_index.lock().stop_error = Some(match error {
            JournalError::DiskFull { .. } => error.clone(),
            _ => JournalError::Poisoned { reason: format!("{error}{source}") },
        });
    }

    /// Opens the next segment when this one is long enough; tells of the last sync. Before anything is encoded, because
    /// a record knows its place.
    pub(crate) fn prepare_for_write(&mut self) -> Result<(), JournalError> {
        if self.active_segment.end >= self.options.segment_bytes_max {
            self.sync()?;
            let id = self.active_segment.segment.id + 1;
            match ActiveSegment::create(self.disk.as_ref(), &self.options, id, self.active_segment.end) {
                Ok(next) => {
                    let old = std::mem::replace(&mut self.active_segment, next);
                    self.sealed_segments.insert(old.segment.id, old.end);
                    self.memory_index.lock().add_segment(&self.active_segment.segment);
                    self.is_sync_floor_due = false;
                    metrics::gauge!("docent_journal_segments").set(self.sealed_segments.len() as f64 + 1.0);
                }
                // The old one may grow on as long as its room lasts.
                Err(JournalError::DiskFull { .. }) => self.set_disk_full(true),
                Err(error) => return Err(error),
            }
        }
        if std::mem::take(&mut self.is_sync_floor_due) {
            let head = RecordHeader {
                kind: JournalRecordKind::SyncFloor,
                group: 0,
                sequence: 0,
                index: self.active_segment.end,
                term: 0,
            };
            self.buffer_record(&head, &Bytes::new());
        }
        Ok(())
    }

    fn encode_write(&mut self, command: &QueuedWrite) {
        let group = command.group;
        let plain = |kind, index| RecordHeader { kind, group, sequence: 0, index, term: 0 };
        match &command.op {
            JournalOp::Append(entries) => {
                for TicketedEntry { entry, ticket } in entries {
                    let head = RecordHeader { term: entry.term, ..plain(JournalRecordKind::Entry, entry.index) };
                    let loc = self.buffer_record(&head, &entry.payload);
                    self.written_entries.push(WrittenEntry {
                        group,
                        index: entry.index,
                        location: loc,
                        key: EntryKey::Ticket(*ticket),
                    });
                }
            }
            JournalOp::Vote(value) => drop(self.buffer_record(&plain(JournalRecordKind::Vote, 0), value)),
            JournalOp::Committed(value) => drop(self.buffer_record(&plain(JournalRecordKind::Committed, 0), value)),
            JournalOp::TruncateFrom(index) => {
                drop(self.buffer_record(&plain(JournalRecordKind::Truncate, *index), &Bytes::new()))
            }
            JournalOp::Purge { through, marker } => {
                drop(self.buffer_record(&plain(JournalRecordKind::Purge, *through), marker))
            }
            JournalOp::Remove => {
                self.buffer_record(&plain(JournalRecordKind::Remove, 0), &Bytes::new());
                self.pinned_groups.remove(&group);
                self.pinned_segment = None;
            }
            // Taken out of the batch by `next_batch`.
            JournalOp::Close => {}
        }
    }

    /// Encodes a record behind the ones in the buffer; its sequence is filled in here.
    pub(crate) fn buffer_record(&mut self, head: &RecordHeader, value: &Bytes) -> RecordLocation {
        let seq = if head.kind == JournalRecordKind::SyncFloor { 0 } else { self.disk_index.next_sequence(head.group) };
        let head = RecordHeader { sequence: seq, ..*head };
        let place = RecordOffset {
            segment: self.active_segment.segment.id,
            offset: self.active_segment.end + self.buffer.len() as u64,
        };
        let size = record::encode(&mut self.buffer, place, &head, value);
        let loc = RecordLocation { start: place, size_bytes: size };
        let kept = if matches!(head.kind, JournalRecordKind::Entry | JournalRecordKind::RelocatedEntry) {
            Bytes::new()
        } else {
            value.clone()
        };
        self.disk_index.apply(&head, loc, Some(kept));
        self.buffered_record_count += 1;
        loc
    }

    /// Writes the buffer and reports the places of its entries.
    pub(crate) fn flush(&mut self) -> Result<(), JournalError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let has_room = self.active_segment.preallocate(&self.options, self.buffer.len() as u64)?;
        self.set_disk_full(!has_room);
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

    pub(crate) fn sync(&mut self) -> Result<(), JournalError> {
        if !self.is_synced {
            let took = match sabotage::is_active(Bug::SkippedFsync) {
                false => self.active_segment.segment.sync()?,
                true => Default::default(),
            };
            metrics::histogram!("docent_journal_sync_seconds").record(took.as_secs_f64());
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

    /// Between batches: collect old segments; with nobody waiting, tell of the last sync.
    pub(crate) fn maintain_between_batches(&mut self) -> Result<(), JournalError> {
        self.collect_garbage()?;
        // The room that is left on a full disk is for callers.
        if self.is_sync_floor_due && self.queue.is_empty() && !self.memory_index.lock().is_full {
            self.prepare_for_write()?;
            self.flush()?;
        }
        Ok(())
    }

    /// The orderly end: all that was written is durable, and so is the record that says so.
    pub(crate) fn finish(&mut self) -> Result<(), JournalError> {
        self.sync()?;
        self.prepare_for_write()?;
        self.flush()?;
        self.sync()
    }
}

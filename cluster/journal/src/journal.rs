//! The public handles: [`Journal`] for the whole node, and [`GroupLog`] for one Raft group.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use crossbeam::channel;
use docent_runtime::disk::Disk;
use docent_runtime::telemetry::register_counter;
use parking_lot::Mutex;

use crate::memory_index::{MemoryIndex, MemoryIndexState, TicketedEntry};
use crate::queue::WriterQueue;
use crate::record::{MAX_PAYLOAD_BYTES, record_size};
use crate::recovery::{self, RecoveredSegment};
use crate::segment::ActiveSegment;
use crate::stepped_writer::SteppedWriter;
use crate::writer::{JournalOp, JournalWriter, PendingCompletion, QueuedWrite};
use crate::{CompletionCallback, GroupId, GroupLogState, JournalEntry, JournalError, JournalOptions};

/// The maximum size of the entries in one queued write. A larger append is split into several.
const MAX_APPEND_RUN_BYTES: usize = 4 * 1024 * 1024;

/// A node's journal. Clones share it. It closes when the last clone and the last [`GroupLog`] have been dropped.
#[derive(Clone)]
pub struct Journal {
    inner: Arc<JournalInner>,
}

struct JournalInner {
    memory_index: Arc<MemoryIndex>,
    queue: WriterQueue,
    /// One lock per group, held from updating the memory index until the write is queued, so that memory and disk see
    /// the group's writes in the same order.
    group_locks: Mutex<BTreeMap<GroupId, Arc<Mutex<()>>>>,
    /// The writer's thread. It is `None` once the journal is closed, or if a [`SteppedWriter`] does the writing.
    writer_thread: Mutex<Option<JoinHandle<()>>>,
}

impl Journal {
    /// Opens or creates the journal in `options.dir`, rebuilds every group's index from the segments, and starts the
    /// writer thread. Everything that was recovered is durable when this returns. It blocks for about a second per GiB.
    ///
    /// # Errors
    /// Returns [`JournalError::Locked`] if the directory is in use, [`JournalError::UnsupportedFormat`] if a newer
    /// version wrote it, or [`JournalError::InvalidSetting`], [`JournalError::DiskFull`] or [`JournalError::Io`].
    /// Corruption is not an error here: the affected groups are quarantined.
    pub fn open(options: JournalOptions, disk: Arc<dyn Disk>) -> Result<Self, JournalError> {
        register_counter("docent_journal_bytes_total", &[]);
        register_counter("docent_journal_records_total", &[]);
        let dir = options.dir.clone();
        let (memory_index, queue, writer) = recover_and_build_writer(options, disk)?;
        let thread = thread::Builder::new()
            .name("journal-writer".to_owned())
            .spawn(move || writer.run())
            .map_err(|error| JournalError::io("start the writer thread for", &dir, error))?;
        Ok(Journal::from_parts(memory_index, WriterQueue::for_thread(queue), Some(thread)))
    }

    /// Opens the journal like [`Journal::open`], but without a writer thread. The caller drives the returned
    /// [`SteppedWriter`] instead. When the queue is full, writes fail, because blocking the only thread would deadlock.
    ///
    /// # Errors
    /// The same as for [`Journal::open`].
    pub fn open_stepped(options: JournalOptions, disk: Arc<dyn Disk>) -> Result<(Self, SteppedWriter), JournalError> {
        let (memory_index, queue, writer) = recover_and_build_writer(options, disk)?;
        let (queue, stepped_writer) = SteppedWriter::with_queue(queue, writer);
        Ok((Journal::from_parts(memory_index, queue, None), stepped_writer))
    }

    fn from_parts(memory_index: Arc<MemoryIndex>, queue: WriterQueue, thread: Option<JoinHandle<()>>) -> Journal {
        let inner =
            JournalInner { memory_index, queue, group_locks: Mutex::default(), writer_thread: Mutex::new(thread) };
        Journal { inner: Arc::new(inner) }
    }

    /// Returns a handle to the log of a new or existing group. It does no I/O.
    #[must_use]
    pub fn group(&self, id: GroupId) -> GroupLog {
        GroupLog { id, group_lock: self.inner.group_lock(id), inner: Arc::clone(&self.inner) }
    }

    /// Returns the ids of all groups that have state in the journal, including quarantined ones, in ascending order.
    #[must_use]
    pub fn group_ids(&self) -> Vec<GroupId> {
        self.inner.memory_index.lock().group_ids()
    }

    /// Removes all state of a group, even a quarantined one. The removal is durable when `on_complete` is called with
    /// `Ok`.
    pub fn remove_group(&self, id: GroupId, on_complete: CompletionCallback) {
        let group_lock = self.inner.group_lock(id);
        self.inner.submit(id, &group_lock, Some(on_complete), |state| {
            state.remove_group(id)?;
            Ok(vec![JournalOp::Remove])
        });
    }

    /// Rewrites the journal so that no file holds a record that was purged, truncated or removed before this call.
    /// Writes continue meanwhile. `on_complete` gets an error if the disk is full or a group is quarantined.
    pub fn compact(&self, on_complete: CompletionCallback) {
        // A change that is already visible may not be queued yet. Its group stays locked until it is.
        let group_locks: Vec<_> = self.inner.group_locks.lock().values().cloned().collect();
        for group_lock in group_locks {
            drop(group_lock.lock());
        }
        let completion = PendingCompletion::new(Some(on_complete));
        if let Err((error, completion)) = self.inner.enqueue(0, vec![JournalOp::Compact], completion) {
            completion.complete(Err(error));
        }
    }

    /// Returns the size of the log entries that are cached in memory, in bytes.
    #[must_use]
    pub fn cache_bytes(&self) -> u64 {
        self.inner.memory_index.lock().cache_bytes
    }

    /// Estimates the size, in bytes, of the in-memory index from log entries to their positions on disk.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.inner.memory_index.lock().index_bytes()
    }

    /// Returns true if the disk is full apart from the journal's preallocated space (an eighth of a segment, at most 4
    /// MiB). Callers should then reject new proposals, so that votes and other small records still fit. It becomes
    /// false again when a later write finds free space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.inner.memory_index.lock().is_full
    }

    /// Returns the error that stopped the journal, if any. The process should then exit.
    #[must_use]
    pub fn failure(&self) -> Option<JournalError> {
        self.inner.memory_index.lock().stop_error.clone().filter(|error| !matches!(error, JournalError::Closed))
    }

    /// Stops accepting writes, completes and syncs the queued ones, and unlocks the directory. It blocks until the
    /// writer thread has finished. A second call does nothing.
    pub fn close(&self) {
        self.inner.close();
    }
}

/// Locks the directory and runs recovery. Returns the memory index, the sending end of the write queue, and a writer
/// that continues after the last recovered record.
fn recover_and_build_writer(
    options: JournalOptions,
    disk: Arc<dyn Disk>,
) -> Result<(Arc<MemoryIndex>, channel::Sender<QueuedWrite>, JournalWriter), JournalError> {
    options.validate()?;
    disk.create_dir_all(&options.dir).map_err(|error| JournalError::io("create", &options.dir, error))?;
    let lock = disk.lock(&options.dir.join("lock")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => JournalError::Locked { dir: options.dir.clone() },
        _ => JournalError::io("lock", &options.dir, error),
    })?;

    let mut recovered = recovery::recover(disk.as_ref(), &options.dir)?;
    let active_segment = match recovered.tail.take() {
        Some(segment) => segment,
        None => {
            let first = ActiveSegment::create(disk.as_ref(), &options, 1, 0)?;
            recovered.segments.insert(1, RecoveredSegment { file: Arc::clone(&first.segment), end: first.end });
            first
        }
    };
    let sealed_segments = recovered
        .segments
        .iter()
        .filter(|(id, _)| **id != active_segment.segment.id)
        .map(|(id, segment)| (*id, segment.end))
        .collect();

    let memory_index = Arc::new(MemoryIndex::new(&recovered, options.cache_bytes_max));
    let (sender, queue) = channel::bounded(options.queue_records_max);
    let writer = JournalWriter {
        sealed_segments,
        pinned_groups: recovered.quarantined.keys().copied().collect(),
        disk_index: recovered.disk_index,
        active_segment,
        memory_index: Arc::clone(&memory_index),
        queue,
        disk,
        options,
        relocation_queue: Default::default(),
        pinned_segment: None,
        compaction: Default::default(),
        buffer: Vec::new(),
        buffered_record_count: 0,
        written_entries: Vec::new(),
        is_synced: true,
        is_sync_floor_due: true,
        _lock: lock,
    };
    Ok((memory_index, sender, writer))
}

impl JournalInner {
    fn group_lock(&self, id: GroupId) -> Arc<Mutex<()>> {
        Arc::clone(self.group_locks.lock().entry(id).or_default())
    }

    /// Applies `change` to the memory index and queues the operations that it returns, which make the change durable.
    /// `on_complete` is attached to the last operation, or called immediately if the change is rejected.
    fn submit(
        &self,
        group: GroupId,
        group_lock: &Mutex<()>,
        on_complete: Option<CompletionCallback>,
        change: impl FnOnce(&mut MemoryIndexState) -> Result<Vec<JournalOp>, JournalError>,
    ) {
        let completion = PendingCompletion::new(on_complete);
        let group_guard = group_lock.lock();
        let ops = change(&mut self.memory_index.lock());
        let queued = match ops {
            Ok(ops) => self.enqueue(group, ops, completion),
            Err(error) => Err((error, completion)),
        };

        // The callback must run without any of the journal's locks held.
        drop(group_guard);
        if let Err((error, completion)) = queued {
            completion.complete(Err(error));
        }
    }

    /// Queues `ops` for the writer. On failure it returns the completion, so that the caller can run it after
    /// unlocking.
    fn enqueue(
        &self,
        group: GroupId,
        mut ops: Vec<JournalOp>,
        completion: PendingCompletion,
    ) -> Result<(), (JournalError, PendingCompletion)> {
        // Even without operations, the completion goes through the queue so that it follows the group's earlier writes.
        let last_op = ops.pop().unwrap_or(JournalOp::Append(Vec::new()));
        for op in ops {
            let write = QueuedWrite { group, op, completion: PendingCompletion::new(None) };
            if self.queue.send(write).is_err() {
                return Err((JournalError::Closed, completion));
            }
        }
        self.queue
            .send(QueuedWrite { group, op: last_op, completion })
            .map_err(|unsent| (JournalError::Closed, unsent.completion))
    }

    fn close(&self) {
        self.memory_index.lock().stop_error.get_or_insert(JournalError::Closed);
        let thread = self.writer_thread.lock().take();
        if thread.is_some() || self.queue.is_task_driven() {
            // This fails only if the writer has already stopped.
            let _ = self.queue.send(QueuedWrite {
                group: 0,
                op: JournalOp::Close,
                completion: PendingCompletion::new(None),
            });
        }
        let Some(thread) = thread else { return };
        // A callback on the writer thread may drop the last handle. That thread cannot join itself, and exits after its
        // current batch.
        if thread.thread().id() != thread::current().id() && thread.join().is_err() {
            tracing::error!("the journal's writer thread panicked");
        }
    }
}

impl Drop for JournalInner {
    fn drop(&mut self) {
        self.close();
    }
}

/// The log of one Raft group. Clones share it.
///
/// A group's writes take effect in the order of the calls. They are visible to reads immediately, and durable when
/// their callback is called with `Ok`. If the queue is full, a call blocks until the writer catches up.
///
/// Any callback can receive [`JournalError::Poisoned`], [`JournalError::DiskFull`], [`JournalError::Io`],
/// [`JournalError::Closed`] or [`JournalError::Quarantined`], and [`JournalError::Rejected`] if the call is invalid.
#[derive(Clone)]
pub struct GroupLog {
    id: GroupId,
    group_lock: Arc<Mutex<()>>,
    inner: Arc<JournalInner>,
}

impl GroupLog {
    /// Returns the group's id.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns the group's state, including writes that are not yet durable.
    #[must_use]
    pub fn state(&self) -> GroupLogState {
        self.inner.memory_index.lock().log_state(self.id)
    }

    /// Returns the lowest index such that the entries from it up to and including `through` take at most `bytes` on
    /// disk. It does no I/O.
    #[must_use]
    pub fn first_index_within_bytes(&self, through: u64, bytes: u64) -> u64 {
        self.inner.memory_index.lock().first_index_within_bytes(self.id, through, bytes)
    }

    /// Appends entries with consecutive indexes. The first must follow the last entry, or the purge point if there are
    /// no entries. In a new log it can have any index.
    pub fn append(&self, entries: Vec<JournalEntry>, on_complete: CompletionCallback) {
        let largest_payload_bytes = entries.iter().map(|entry| entry.payload.len()).max().unwrap_or(0);
        let id = self.id;
        self.submit(Some(on_complete), |state| {
            check_payload_size(id, largest_payload_bytes)?;
            let appended = state.append(id, entries)?;
            Ok(split_into_runs(appended))
        });
    }

    /// Stores the group's Raft vote, replacing the previous one.
    pub fn save_vote(&self, vote: Bytes, on_complete: CompletionCallback) {
        let id = self.id;
        self.submit(Some(on_complete), |state| {
            check_payload_size(id, vote.len())?;
            state.writable_group(id)?.vote = Some(vote.clone());
            Ok(vec![JournalOp::Vote(vote)])
        });
    }

    /// Replaces the committed log id. Without a callback, the write causes no sync and becomes durable with the next
    /// one.
    pub fn save_committed(&self, committed: Bytes, on_complete: Option<CompletionCallback>) {
        let id = self.id;
        self.submit(on_complete, |state| {
            check_payload_size(id, committed.len())?;
            state.writable_group(id)?.committed = Some(committed.clone());
            Ok(vec![JournalOp::Committed(committed)])
        });
    }

    /// Removes all entries after `keep_through`. It is rejected if `keep_through` is below the purge point.
    pub fn truncate_after(&self, keep_through: u64, on_complete: CompletionCallback) {
        self.truncate_from(keep_through.saturating_add(1), on_complete);
    }

    /// Removes all entries, but keeps the purge point, the vote and the committed log id.
    pub fn truncate_all(&self, on_complete: CompletionCallback) {
        let from = self.state().purged.map_or(0, |purged| purged.index.saturating_add(1));
        self.truncate_from(from, on_complete);
    }

    fn truncate_from(&self, from: u64, on_complete: CompletionCallback) {
        let id = self.id;
        self.submit(Some(on_complete), |state| {
            let group = state.writable_group(id)?;
            if let Some(purged) = &group.purged
                && from <= purged.index
            {
                let reason = format!("cannot truncate from index {from}: the log is purged through {}", purged.index);
                return Err(JournalError::Rejected { group: id, reason });
            }
            group.truncate_from(from);
            Ok(vec![JournalOp::TruncateFrom(from)])
        });
    }

    /// Removes all entries up to and including `through`, which can be beyond the last entry after a snapshot was
    /// installed. `marker` is stored in the [`PurgePoint`]. A purge below the current purge point does nothing.
    pub fn purge_to(&self, through: u64, marker: Bytes, on_complete: CompletionCallback) {
        let id = self.id;
        self.submit(Some(on_complete), |state| {
            check_payload_size(id, marker.len())?;
            let group = state.writable_group(id)?;
            if through == u64::MAX {
                return Err(JournalError::Rejected {
                    group: id,
                    reason: "cannot purge through index u64::MAX".to_owned(),
                });
            }
            if group.purged.as_ref().is_some_and(|purged| through < purged.index) {
                return Ok(Vec::new());
            }
            group.purge(through, marker.clone());
            Ok(vec![JournalOp::Purge { through, marker }])
        });
    }

    /// Reads all entries in `range`, from the cache or from disk, where their checksums are verified. Reading still
    /// works after a write has failed.
    ///
    /// # Errors
    /// Returns [`JournalError::MissingEntry`] if an entry does not exist, [`JournalError::Quarantined`] if one is
    /// corrupt, or [`JournalError::Io`].
    pub fn read(&self, range: Range<u64>) -> Result<Vec<JournalEntry>, JournalError> {
        self.inner.memory_index.read(self.id, range)
    }

    fn submit(
        &self,
        on_complete: Option<CompletionCallback>,
        change: impl FnOnce(&mut MemoryIndexState) -> Result<Vec<JournalOp>, JournalError>,
    ) {
        self.inner.submit(self.id, &self.group_lock, on_complete, change);
    }
}

/// Splits entries into append operations of at most [`MAX_APPEND_RUN_BYTES`]. A larger entry gets an operation of its
/// own.
fn split_into_runs(entries: Vec<TicketedEntry>) -> Vec<JournalOp> {
    let mut ops = Vec::with_capacity(1);
    let mut run = Vec::new();
    let mut run_bytes = 0;
    for ticketed in entries {
        let entry_bytes = record_size(ticketed.entry.payload.len());
        if !run.is_empty() && run_bytes + entry_bytes > MAX_APPEND_RUN_BYTES {
            ops.push(JournalOp::Append(std::mem::take(&mut run)));
            run_bytes = 0;
        }
        run_bytes += entry_bytes;
        run.push(ticketed);
    }
    ops.push(JournalOp::Append(run));
    ops
}

fn check_payload_size(group: GroupId, bytes: usize) -> Result<(), JournalError> {
    if bytes > MAX_PAYLOAD_BYTES {
        let reason = format!("a record of {bytes} bytes exceeds the limit of {MAX_PAYLOAD_BYTES}");
        return Err(JournalError::Rejected { group, reason });
    }
    Ok(())
}

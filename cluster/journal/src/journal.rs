//! The handles: [`Journal`] for the node, [`GroupLog`] for one raft group.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use crossbeam::channel;
use docent_runtime::disk::Disk;

use crate::memory_index::{MemoryIndex, MemoryIndexState};
use crate::queue::WriterQueue;
use crate::record::{MAX_PAYLOAD_BYTES, record_size};
use crate::recovery::{self, RecoveredJournal};
use crate::segment::ActiveSegment;
use crate::stepped_writer::SteppedWriter;
use crate::writer::{JournalOp, JournalWriter, PendingCompletion, QueuedWrite};
use crate::{JournalError, JournalOptions};

/// A raft group's number on this node. Never reused by the owner; the journal itself would allow it after a removal.
pub type GroupId = u64;

/// Called once: `Ok` after the record and all before it in its group are durable, `Err` when that is not known.
///
/// Runs where the writer does (at once, on the caller's, when the call is refused), so it must be quick, must not block
/// and must not call the journal.
pub type CompletionCallback = Box<dyn FnOnce(Result<(), JournalError>) + Send + 'static>;

/// Largest run of entries that one queue element carries; a longer append is split.
const MAX_APPEND_RUN_BYTES: usize = 4 * 1024 * 1024;

/// One raft log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalEntry {
    /// Position in the group's log, below `u64::MAX`.
    pub index: u64,
    /// Term of the leader that made it.
    pub term: u64,
    /// Opaque; at most 16 MiB.
    pub payload: Bytes,
}

/// The point through which a group's log was purged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgePoint {
    /// The last index that is gone.
    pub index: u64,
    /// Opaque data supplied by the owner (a serialised log id).
    pub marker: Bytes,
}

/// A group as of its newest call; after [`Journal::open`], as of what is durable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupLogState {
    /// Newest vote.
    pub vote: Option<Bytes>,
    /// Newest committed log id.
    pub committed: Option<Bytes>,
    /// Newest purge.
    pub purged: Option<PurgePoint>,
    /// Index and term of the last entry; `None` without entries, even where some were purged.
    pub last_entry: Option<(u64, u64)>,
    /// Index of the first entry that is still there.
    pub first_index: Option<u64>,
    /// The reason that the group is unusable: synced records are damaged or missing. Only [`Journal::remove_group`]
    /// still works.
    pub quarantine_reason: Option<String>,
}

/// The node's journal. Clones are handles to one; it closes with the last of them, [`GroupLog`]s included.
#[derive(Clone)]
pub struct Journal {
    inner: Arc<JournalInner>,
}

struct JournalInner {
    memory_index: Arc<MemoryIndex>,
    queue: WriterQueue,
    /// One lock per group, held from the visible change until the command is queued: both see one order.
    group_locks: Mutex<BTreeMap<GroupId, Arc<Mutex<()>>>>,
    /// The writer's, unless it is driven in [`SteppedWriter`].
    writer_thread: Mutex<Option<JoinHandle<()>>>,
}

impl Journal {
    /// Opens or creates the journal in `options.dir`: scans the segments and rebuilds every group's index. When it
    /// returns, all that is reported is durable. Blocks (about a second per GiB).
    ///
    /// # Errors
    /// [`JournalError::Locked`] if somebody has the directory, [`JournalError::UnsupportedFormat`] for a file of a newer version,
    /// [`JournalError::InvalidSetting`], [`JournalError::DiskFull`], [`JournalError::Io`]. Damage is not an error here: it quarantines its groups.
    pub fn open(options: JournalOptions, disk: Arc<dyn Disk>) -> Result<Self, JournalError> {
        let dir = options.dir.clone();
        let (visible, queue, writer) = recover_and_build_writer(options, disk)?;
        let thread = thread::Builder::new()
            .name("journal-writer".to_owned())
            .spawn(move || writer.run())
            .map_err(|error| JournalError::io("start the writer thread for", &dir, error))?;
        Ok(Journal::from_parts(visible, WriterQueue::for_thread(queue), Some(thread)))
    }

    /// As [`Journal::open`], without a thread: what is queued is written when the [`SteppedWriter`] are taken. Where the queue is full, the journal
    /// refuses instead of blocking its only thread for ever.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub fn open_stepped(options: JournalOptions, disk: Arc<dyn Disk>) -> Result<(Self, SteppedWriter), JournalError> {
        let (visible, queue, writer) = recover_and_build_writer(options, disk)?;
        let (queue, steps) = SteppedWriter::with_queue(queue, writer);
        Ok((Journal::from_parts(visible, queue, None), steps))
    }

    fn from_parts(visible: Arc<MemoryIndex>, queue: WriterQueue, thread: Option<JoinHandle<()>>) -> Journal {
        let inner = JournalInner {
            memory_index: visible,
            queue,
            group_locks: Mutex::default(),
            writer_thread: Mutex::new(thread),
        };
        Journal { inner: Arc::new(inner) }
    }

    /// The log of a group, new or not. No I/O.
    #[must_use]
    pub fn group(&self, id: GroupId) -> GroupLog {
        GroupLog { id, group_lock: self.inner.group_lock(id), inner: Arc::clone(&self.inner) }
    }

    /// Groups that have anything in the journal, quarantined ones included, in ascending order.
    #[must_use]
    pub fn group_ids(&self) -> Vec<GroupId> {
        self.inner.memory_index.lock().group_ids()
    }

    /// Forgets everything of the group, a quarantined one's too. Durable when `done` fires.
    pub fn remove_group(&self, id: GroupId, done: CompletionCallback) {
        let order = self.inner.group_lock(id);
        self.inner.submit(id, &order, Some(done), |state| state.remove_group(id).map(|()| vec![JournalOp::Remove]));
    }

    /// Whether the disk has no room beyond what is set aside (an eighth of a segment, at most 4 MiB): refuse new
    /// proposals now, so that votes and the like still fit. It turns false again by itself when there is room.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.inner.memory_index.lock().is_full
    }

    /// The error that stopped the journal, if any; the process should then exit.
    #[must_use]
    pub fn failure(&self) -> Option<JournalError> {
        self.inner.memory_index.lock().stop_error.clone().filter(|error| !matches!(error, JournalError::Closed))
    }

    /// Takes no more calls, answers those queued, syncs, lets go of the directory. Blocks; a second call does nothing.
    pub fn close(&self) {
        self.inner.close();
    }
}

/// Recovers what is on disk; the writer that goes on from there, and the queue to it.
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
    let RecoveredJournal { disk_index: written, mut segments, tail, quarantined } =
        recovery::recover(disk.as_ref(), &options.dir)?;
    let tail = match tail {
        Some(tail) => tail,
        None => {
            let tail = ActiveSegment::create(disk.as_ref(), &options, 1, 0)?;
            segments.insert(1, (Arc::clone(&tail.segment), tail.end));
            tail
        }
    };
    let recovered = RecoveredJournal { disk_index: written, segments, tail: None, quarantined };
    let visible = Arc::new(MemoryIndex::new(&recovered, options.cache_bytes_max));
    let (sender, queue) = channel::bounded(options.queue_records_max);
    let before_tail = |(id, (_, end)): (&u64, &(_, u64))| (*id != tail.segment.id).then_some((*id, *end));
    let writer = JournalWriter {
        sealed_segments: recovered.segments.iter().filter_map(before_tail).collect(),
        pinned_groups: recovered.quarantined.keys().copied().collect(),
        disk_index: recovered.disk_index,
        active_segment: tail,
        memory_index: Arc::clone(&visible),
        queue,
        disk,
        options,
        relocation_queue: Default::default(),
        pinned_segment: None,
        buffer: Vec::new(),
        buffered_record_count: 0,
        written_entries: Vec::new(),
        is_synced: true,
        is_sync_floor_due: true,
        _lock: lock,
    };
    Ok((visible, sender, writer))
}

impl JournalInner {
    fn group_lock(&self, id: GroupId) -> Arc<Mutex<()>> {
        Arc::clone(lock(&self.group_locks).entry(id).or_default())
    }

    /// Changes what is visible and queues what makes it durable, in one order per group. The last of the commands
    /// carries `done`; a refused change answers it at once.
    fn submit(
        &self,
        group: GroupId,
        order: &Mutex<()>,
        done: Option<CompletionCallback>,
        change: impl FnOnce(&mut MemoryIndexState) -> Result<Vec<JournalOp>, JournalError>,
    ) {
        let waiting = PendingCompletion::new(done);
        let ordered = lock(order);
        let ops = change(&mut self.memory_index.lock());
        let unsent = match ops {
            Ok(ops) => self.enqueue(group, ops, waiting),
            Err(error) => Err((error, waiting)),
        };
        // The callback runs without our locks.
        drop(ordered);
        if let Err((error, waiting)) = unsent {
            waiting.complete(Err(error));
        }
    }

    fn enqueue(
        &self,
        group: GroupId,
        mut ops: Vec<JournalOp>,
        waiting: PendingCompletion,
    ) -> Result<(), (JournalError, PendingCompletion)> {
        let last = ops.pop().unwrap_or(JournalOp::Append(Vec::new()));
        for op in ops {
            let command = QueuedWrite { group, op, completion: PendingCompletion::new(None) };
            if self.queue.send(command).is_err() {
                return Err((JournalError::Closed, waiting));
            }
        }
        self.queue
            .send(QueuedWrite { group, op: last, completion: waiting })
            .map_err(|unsent| (JournalError::Closed, unsent.completion))
    }

    fn close(&self) {
        self.memory_index.lock().stop_error.get_or_insert(JournalError::Closed);
        let thread = lock(&self.writer_thread).take();
        if thread.is_some() || self.queue.is_task_driven() {
            // Fails only if the writer is gone, which is what we want.
            let _ = self.queue.send(QueuedWrite {
                group: 0,
                op: JournalOp::Close,
                completion: PendingCompletion::new(None),
            });
        }
        let Some(thread) = thread else { return };
        // A last handle dropped by a callback, on the writer thread itself: it ends after this batch, nobody waits.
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One group's log. Clones are handles to one. Calls of one group take effect in the order they are made; a full queue
/// blocks the caller until the writer has caught up.
///
/// Every call's `done` may get [`JournalError::Poisoned`] (an earlier write or sync failed), [`JournalError::DiskFull`], [`JournalError::Io`],
/// [`JournalError::Closed`], [`JournalError::Quarantined`]; [`JournalError::Rejected`] when the call breaks the log's rules.
#[derive(Clone)]
pub struct GroupLog {
    id: GroupId,
    group_lock: Arc<Mutex<()>>,
    inner: Arc<JournalInner>,
}

impl GroupLog {
    /// The group's number.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The group as of the newest call, durable or not.
    #[must_use]
    pub fn state(&self) -> GroupLogState {
        self.inner.memory_index.lock().log_state(self.id)
    }

    /// The first of the entries up to and including `through` that together take at most `bytes` on disk. No I/O.
    #[must_use]
    pub fn first_index_within_bytes(&self, through: u64, bytes: u64) -> u64 {
        self.inner.memory_index.lock().first_index_within_bytes(self.id, through, bytes)
    }

    /// Adds entries; their indexes run on from the last entry, or from the purge, or from anywhere in an empty log.
    /// [`GroupLog::read`] sees them at once.
    pub fn append(&self, entries: Vec<JournalEntry>, done: CompletionCallback) {
        let oversize = entries.iter().map(|entry| entry.payload.len()).find(|bytes| *bytes > MAX_PAYLOAD_BYTES);
        let id = self.id;
        self.submit(Some(done), |state| {
            check_payload_size(id, oversize.unwrap_or(0))?;
            let mut runs = vec![JournalOp::Append(Vec::new())];
            let mut bytes = 0;
            for ticketed in state.append(id, entries)? {
                bytes += record_size(ticketed.entry.payload.len());
                match runs.last_mut() {
                    Some(JournalOp::Append(run)) if run.is_empty() || bytes <= MAX_APPEND_RUN_BYTES => {
                        run.push(ticketed)
                    }
                    _ => {
                        bytes = record_size(ticketed.entry.payload.len());
                        runs.push(JournalOp::Append(vec![ticketed]));
                    }
                }
            }
            Ok(runs)
        });
    }

    /// Replaces the vote.
    pub fn save_vote(&self, vote: Bytes, done: CompletionCallback) {
        let id = self.id;
        self.submit(Some(done), |state| {
            check_payload_size(id, vote.len())?;
            state.writable_group(id)?.vote = Some(vote.clone());
            Ok(vec![JournalOp::Vote(vote)])
        });
    }

    /// Replaces the committed log id. Without `done` it is written in its turn and rides on the next sync.
    pub fn save_committed(&self, committed: Bytes, done: Option<CompletionCallback>) {
        let id = self.id;
        self.submit(done, |state| {
            check_payload_size(id, committed.len())?;
            state.writable_group(id)?.committed = Some(committed.clone());
            Ok(vec![JournalOp::Committed(committed)])
        });
    }

    /// Keeps `keep_through` and removes everything above. Below the purge it is refused.
    pub fn truncate_after(&self, keep_through: u64, done: CompletionCallback) {
        self.truncate_from(keep_through.saturating_add(1), done);
    }

    /// Removes every entry that is there; the purge mark, vote and committed log id stay.
    pub fn truncate_all(&self, done: CompletionCallback) {
        let from = self.state().purged.map_or(0, |purged| purged.index.saturating_add(1));
        self.truncate_from(from, done);
    }

    fn truncate_from(&self, from: u64, done: CompletionCallback) {
        let id = self.id;
        self.submit(Some(done), |state| {
            let group = state.writable_group(id)?;
            if let Some(purged) = group.purged.as_ref().filter(|purged| from <= purged.index) {
                let reason = format!("truncation from {from} on, where {} is purged", purged.index);
                return Err(JournalError::Rejected { group: id, reason });
            }
            group.truncate_from(from);
            Ok(vec![JournalOp::TruncateFrom(from)])
        });
    }

    /// Removes everything up to and including `through`, which may lie above the last entry (a snapshot was installed).
    /// `marker` comes back in [`PurgePoint`]. Below an earlier purge it changes nothing.
    pub fn purge_to(&self, through: u64, marker: Bytes, done: CompletionCallback) {
        let id = self.id;
        self.submit(Some(done), |state| {
            check_payload_size(id, marker.len())?;
            let group = state.writable_group(id)?;
            if through == u64::MAX {
                return Err(JournalError::Rejected { group: id, reason: "purge of the largest index".to_owned() });
            }
            if group.purged.as_ref().is_some_and(|purged| through < purged.index) {
                return Ok(Vec::new());
            }
            group.purge(through, marker.clone());
            Ok(vec![JournalOp::Purge { through, marker }])
        });
    }

    /// The entries of `range`, all of them, from memory or disk (checksums verified). Works also after a failure.
    ///
    /// # Errors
    /// [`JournalError::MissingEntry`] if one is not there, [`JournalError::Quarantined`] if one is damaged, [`JournalError::Io`].
    pub fn read(&self, range: Range<u64>) -> Result<Vec<JournalEntry>, JournalError> {
        self.inner.memory_index.read(self.id, range)
    }

    fn submit(
        &self,
        done: Option<CompletionCallback>,
        change: impl FnOnce(&mut MemoryIndexState) -> Result<Vec<JournalOp>, JournalError>,
    ) {
        self.inner.submit(self.id, &self.group_lock, done, change);
    }
}

fn check_payload_size(group: GroupId, bytes: usize) -> Result<(), JournalError> {
    if bytes > MAX_PAYLOAD_BYTES {
        let reason = format!("{bytes} bytes in one record, {MAX_PAYLOAD_BYTES} are the most");
        return Err(JournalError::Rejected { group, reason });
    }
    Ok(())
}

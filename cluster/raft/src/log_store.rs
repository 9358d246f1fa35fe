//! Implements openraft's log store on one group of the node's journal.
//!
//! A journal index is the Raft index plus one. Raft's log starts at 0, and the offset lets `truncate_after(0)` mean
//! "keep nothing".
//!
//! The journal writes a group's votes and entries in the order of the calls, and reports completion only after the
//! sync. Nothing is acknowledged before that, and nothing is applied before that either (see [`SyncedIndexWatch`]).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use docent_journal::{CompletionCallback, GroupLog, JournalEntry};
use futures::{Stream, StreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Duration, Instant};

use crate::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::{GroupError, LogEntryId, record};

/// The number of entries that a size-limited read fetches first. It then estimates from their sizes how many more fit.
const FIRST_READ_ENTRIES: u64 = 4;
/// The maximum number of entries that a size-limited read fetches from the journal in one call.
const MAX_READ_ENTRIES: u64 = 512;

/// The journal index of the last entry that is durable on this replica, or `None` once the journal has failed.
pub(crate) type SyncedIndexWatch = watch::Receiver<Option<u64>>;

/// The log of one group. Clones share it: openraft writes through one and reads through the others.
#[derive(Clone)]
pub(crate) struct JournalLogStore {
    replica: u64,
    journal: GroupLog,
    /// The last *durable* vote. openraft's log readers compare it with their own to detect a change of leader.
    vote: Arc<Mutex<Option<Vote>>>,
    /// See [`SyncedIndexWatch`].
    synced_index: watch::Sender<Option<u64>>,
    /// The approximate maximum size of a size-limited read.
    max_read_bytes: u64,
    /// The shortest time between two records of the commit index, each of which wakes the journal's writer. After a
    /// power loss, the entries beyond the recorded index are applied only once there is a leader.
    pub(crate) commit_record_interval: Duration,
    commit_recorded_at: Option<Instant>,
}

impl JournalLogStore {
    /// Opens a group's log. Fails if it is quarantined or belongs to a different replica id.
    pub(crate) fn open(
        group: u64,
        replica: u64,
        journal: GroupLog,
        max_read_bytes: u64,
    ) -> Result<JournalLogStore, GroupError> {
        let state = journal.state();
        if let Some(reason) = state.quarantine_reason {
            return Err(GroupError::Quarantined { group, reason });
        }

        let mut vote = None;
        if let Some(bytes) = &state.vote {
            let (stored_replica, stored_vote) = record::decode_vote(bytes)?;
            if stored_replica != replica {
                return Err(GroupError::WrongReplica { group, ours: stored_replica, theirs: replica });
            }
            vote = Some(stored_vote);
        }

        // Everything that the journal has recovered is durable.
        let purged_index = state.purged.map(|purged| purged.index);
        let last_index = state.last_entry.map(|(index, _)| index).max(purged_index);
        let synced_index = watch::Sender::new(Some(last_index.unwrap_or(0)));
        Ok(JournalLogStore {
            replica,
            journal,
            vote: Arc::new(Mutex::new(vote)),
            synced_index,
            max_read_bytes,
            commit_record_interval: Duration::ZERO,
            commit_recorded_at: None,
        })
    }

    /// Subscribes to the index up to which the log is durable.
    pub(crate) fn watch_synced_index(&self) -> SyncedIndexWatch {
        self.synced_index.subscribe()
    }

    /// Returns true if this replica has ever voted or followed a leader.
    pub(crate) fn has_vote(&self) -> bool {
        self.vote.lock().is_some()
    }

    /// Reads those entries in the range of Raft indexes `start..end` that exist.
    pub(crate) fn read(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let state = self.journal.state();
        let (Some(first), Some((last, _))) = (state.first_index, state.last_entry) else { return Ok(Vec::new()) };
        let range = Self::journal_index(start).max(first)..Self::journal_index(end).min(last.saturating_add(1));
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let entries = self.journal.read(range).map_err(io::Error::other)?;
        entries
            .iter()
            .map(|entry| record::decode_entry(entry.index - 1, entry.term, &entry.payload).map_err(io::Error::other))
            .collect()
    }

    /// Reads entries from `start..end` until they total about `max_read_bytes`. It returns at least one, if one exists.
    fn read_limited(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0_u64;
        let mut next_index = start;
        let mut block_entries = FIRST_READ_ENTRIES;
        while next_index < end && bytes < self.max_read_bytes {
            let block = self.read(next_index, end.min(next_index + block_entries))?;
            if block.is_empty() {
                break;
            }
            next_index += block.len() as u64;
            bytes += block.iter().map(estimated_entry_bytes).sum::<u64>();
            entries.extend(block);
            let mean_entry_bytes = (bytes / entries.len() as u64).max(1);
            block_entries = (self.max_read_bytes.saturating_sub(bytes) / mean_entry_bytes).clamp(1, MAX_READ_ENTRIES);
        }
        Ok(entries)
    }

    /// Reads the next block of `next_index..end` for [`RaftLogReader::entries_stream`]. Returns the block and the index
    /// after it, which is `None` after an error. Returns `None` at the end of the stream.
    fn next_block(&self, next_index: Option<u64>, end: u64) -> Option<(Vec<io::Result<Entry>>, Option<u64>)> {
        let start = next_index.filter(|index| *index < end)?;
        let block = match self.read_limited(start, end) {
            Ok(block) => block,
            Err(error) => return Some((vec![Err(error)], None)),
        };
        if block.first()?.log_id.index != start {
            let error = io::Error::other(format!("cannot apply entry {start}: it is missing from the log"));
            return Some((vec![Err(error)], None));
        }

        let next_index = start + block.len() as u64;
        Some((block.into_iter().map(Ok).collect(), Some(next_index)))
    }

    /// Converts a Raft index to a journal index.
    pub(crate) fn journal_index(raft_index: u64) -> u64 {
        raft_index.saturating_add(1)
    }

    /// Converts a journal index to a Raft index.
    pub(crate) fn raft_index(journal_index: u64) -> u64 {
        journal_index.saturating_sub(1)
    }

    /// Returns the id of the last entry, even if it has been purged.
    pub(crate) fn last_log_id(&self) -> io::Result<Option<LogId>> {
        let state = self.journal.state();
        let purged = self.decode_purge_marker(&state)?;
        let Some((journal_index, _)) = state.last_entry else { return Ok(purged) };
        let raft_index = journal_index - 1;
        let last_entry = self.read(raft_index, raft_index + 1)?.pop();
        Ok(last_entry.map(|entry| entry.log_id).max(purged))
    }

    /// Returns the id of the last purged entry, if any.
    pub(crate) fn last_purged_log_id(&self) -> io::Result<Option<LogId>> {
        self.decode_purge_marker(&self.journal.state())
    }

    fn decode_purge_marker(&self, state: &docent_journal::GroupLogState) -> io::Result<Option<LogId>> {
        let purged = state.purged.as_ref().map(|purged| record::decode("purge marker", &purged.marker));
        purged.transpose().map_err(io::Error::other)
    }
}

/// Returns the id of the last entry of a group's log, even if it has been purged. It does no I/O.
pub(crate) fn last_entry_id(journal: &GroupLog) -> Option<LogEntryId> {
    let state = journal.state();
    if let Some((journal_index, term)) = state.last_entry {
        return Some(LogEntryId { term, index: journal_index - 1 });
    }

    // Decoding cannot fail, because the same marker was decoded when the group was opened.
    let id: LogId = record::decode("purge marker", &state.purged?.marker).ok()?;
    Some(LogEntryId { term: id.leader_id.term, index: id.index })
}

/// Converts a Raft entry to the form in which the journal stores it.
pub(crate) fn to_journal_entry(entry: &Entry) -> JournalEntry {
    JournalEntry {
        index: JournalLogStore::journal_index(entry.log_id.index),
        term: entry.log_id.leader_id.term,
        payload: record::encode_entry(entry),
    }
}

/// Returns the approximate size of an entry in a message.
pub(crate) fn estimated_entry_bytes(entry: &Entry) -> u64 {
    const OVERHEAD_BYTES: u64 = 32;
    let payload = match &entry.payload {
        openraft::EntryPayload::Normal(payload) => payload.0.len() as u64,
        _ => 0,
    };
    payload + OVERHEAD_BYTES
}

/// Starts a journal write by calling `operation` with a completion callback, and waits until the write is durable.
pub(crate) async fn write_durably(operation: impl FnOnce(CompletionCallback)) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    operation(Box::new(move |result| {
        // Sending fails only if the caller's future was dropped.
        sender.send(result).ok();
    }));
    match receiver.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the journal was closed before the write was synced")),
    }
}

impl RaftLogReader<TypeConfig> for JournalLogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open_bounds(&range);
        self.read(start, end)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.vote.lock())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read_limited(start, end)
    }

    /// Streams the entries to apply in blocks, because after a restart or stall the range may be the whole log. A gap
    /// is an error: openraft would count the missing entries as applied.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open_bounds(&range);
        let log = self.clone();
        let blocks = stream::unfold(Some(start), move |next_index| std::future::ready(log.next_block(next_index, end)));
        Box::pin(blocks.flat_map(stream::iter))
    }
}

/// Converts a range to an inclusive start and an exclusive end.
fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogStorage<TypeConfig> for JournalLogStore {
    type LogReader = JournalLogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_purged_log_id = self.decode_purge_marker(&self.journal.state())?;
        Ok(LogState { last_purged_log_id, last_log_id: self.last_log_id()? })
    }

    async fn get_log_reader(&mut self) -> JournalLogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let bytes = record::encode_vote(self.replica, vote);
        write_durably(|done| self.journal.save_vote(bytes, done)).await?;
        *self.vote.lock() = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if self.commit_recorded_at.is_some_and(|time| time.elapsed() < self.commit_record_interval) {
            return Ok(());
        }
        self.commit_recorded_at = Some(Instant::now());
        // This needs no sync of its own. An outdated value is safe, because the next leader supplies the current one.
        self.journal.save_committed(record::encode(&committed), None);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        match self.journal.state().committed {
            Some(bytes) => record::decode("committed record", &bytes).map_err(io::Error::other),
            None => Ok(None),
        }
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<JournalEntry> = entries.into_iter().map(|entry| to_journal_entry(&entry)).collect();
        let last_index = entries.last().map(|entry| entry.index);
        let synced_index = self.synced_index.clone();
        let on_complete: CompletionCallback = Box::new(move |result| {
            // Publish the synced index first, because openraft may apply the entries as soon as it is notified.
            if let Some(last_index) = last_index {
                synced_index.send_modify(|synced| *synced = result.is_ok().then_some(last_index));
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.journal.append(entries, on_complete);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let keep_through = last_log_id.map_or(0, |id| Self::journal_index(id.index));
        // The simulation counts these events to check that its schedules cause truncations.
        tracing::trace!(target: "docent_raft::truncated", replica = self.replica, keep_through);
        write_durably(|done| self.journal.truncate_after(keep_through, done)).await?;
        // The entries that will replace the removed ones are not synced yet.
        self.synced_index.send_modify(|synced| *synced = synced.map(|last| last.min(keep_through)));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let marker = record::encode(&log_id);
        let purge = write_durably(|done| self.journal.purge_to(Self::journal_index(log_id.index), marker, done));
        // openraft handles no message until this returns, so the sync is not awaited. Later writes are ordered after
        // the purge, and one that a crash loses is repeated.
        futures::FutureExt::now_or_never(purge).unwrap_or(Ok(()))
    }
}

//! openraft's log store over one group of the node's journal.
//!
//! Journal indexes are raft indexes plus one: raft's log starts at 0, and "keep nothing" must be sayable in
//! `truncate_after`. The journal keeps one queue, so votes and entries of a group stay in the order they were given,
//! and fires a completion only after the sync; nothing here acknowledges earlier than that, and nothing is applied earlier ([`SyncedIndexWatch`]).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, PoisonError};

use docent_journal::{CompletionCallback, GroupLog};
use docent_runtime::sabotage::{self, Bug};
use futures::Stream;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::{oneshot, watch};

use crate::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::{GroupError, LogEntryId, record};

/// Entries of the first read of a size-limited read; later ones go by the sizes seen.
const FIRST_READ_ENTRIES: u64 = 4;
/// Entries of any one read of the journal.
const MAX_READ_ENTRIES: u64 = 512;

/// The last entry that the disk surely has, by the journal's index; `None` once the journal has failed.
pub(crate) type SyncedIndexWatch = watch::Receiver<Option<u64>>;

/// The log of one group. Clones share it; openraft reads through clones while it writes through one.
#[derive(Clone)]
pub(crate) struct JournalLogStore {
    replica: u64,
    journal: GroupLog,
    /// The last *durable* vote; readers fence themselves by it.
    vote: Arc<Mutex<Option<Vote>>>,
    /// See [`SyncedIndexWatch`].
    synced_index: watch::Sender<Option<u64>>,
    /// Bytes of one size-limited read.
    max_read_bytes: u64,
}

impl JournalLogStore {
    /// Opens the group's part of the journal, refusing damage and another replica's life.
    pub(crate) fn open(
        group: u64,
        replica: u64,
        journal: GroupLog,
        read_bytes_max: u64,
    ) -> Result<JournalLogStore, GroupError> {
        let state = journal.state();
        if let Some(reason) = state.quarantine_reason {
            return Err(GroupError::Quarantined { group, reason });
        }
        let mut vote = None;
        if let Some(bytes) = &state.vote {
            let (ours, stored) = record::decode_vote(bytes)?;
            if ours != replica {
                return Err(GroupError::WrongReplica { group, ours, theirs: replica });
            }
            vote = Some(stored);
        }
        // What a journal reports when it is opened is durable.
        let purged = state.purged.map(|purged| purged.index);
        let synced = watch::Sender::new(Some(state.last_entry.map(|(last, _)| last).max(purged).unwrap_or(0)));
        Ok(JournalLogStore {
            replica,
            journal,
            vote: Arc::new(Mutex::new(vote)),
            synced_index: synced,
            max_read_bytes: read_bytes_max,
        })
    }

    /// Subscribes to the durable end of the log, for the applier.
    pub(crate) fn watch_synced_index(&self) -> SyncedIndexWatch {
        self.synced_index.subscribe()
    }

    /// Whether this replica voted, or followed a leader, in an earlier life.
    pub(crate) fn has_vote(&self) -> bool {
        self.vote.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Reads `start..end` as far as it is there.
    fn read(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let state = self.journal.state();
        let (Some(first), Some((last, _))) = (state.first_index, state.last_entry) else { return Ok(Vec::new()) };
        let range = to_journal_index(start).max(first)..to_journal_index(end).min(last.saturating_add(1));
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let entries = self.journal.read(range).map_err(io::Error::other)?;
        entries
            .iter()
            .map(|entry| record::decode_entry(entry.index - 1, entry.term, &entry.payload).map_err(io::Error::other))
            .collect()
    }

    /// Reads from `start`, until `end` or about `read_bytes_max`; at least one entry if there is one.
    fn read_limited(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0_u64;
        let mut next = start;
        let mut count = FIRST_READ_ENTRIES;
        while next < end && bytes < self.max_read_bytes {
            let block = self.read(next, end.min(next + count))?;
            if block.is_empty() {
                break;
            }
            next += block.len() as u64;
            bytes += block.iter().map(estimated_entry_bytes).sum::<u64>();
            entries.extend(block);
            let mean = (bytes / entries.len() as u64).max(1);
            count = (self.max_read_bytes.saturating_sub(bytes) / mean).clamp(1, MAX_READ_ENTRIES);
        }
        Ok(entries)
    }

    /// The journal's index of a raft index.
    pub(crate) fn journal_index(index: u64) -> u64 {
        to_journal_index(index)
    }

    /// The raft index of one of the journal's.
    pub(crate) fn raft_index(position: u64) -> u64 {
        position.saturating_sub(1)
    }

    /// The last entry, purged or not.
    pub(crate) fn last_log_id(&self) -> io::Result<Option<LogId>> {
        let state = self.journal.state();
        let purged = self.decode_purge_marker(&state)?;
        let Some((last, _)) = state.last_entry.filter(|_| state.first_index.is_some()) else { return Ok(purged) };
        Ok(self.read(last - 1, last)?.pop().map(|entry| entry.log_id).max(purged))
    }

    /// The last entry that is gone, if any is.
    pub(crate) fn last_purged_log_id(&self) -> io::Result<Option<LogId>> {
        self.decode_purge_marker(&self.journal.state())
    }

    fn decode_purge_marker(&self, state: &docent_journal::GroupLogState) -> io::Result<Option<LogId>> {
        let purged = state.purged.as_ref().map(|purged| record::decode("purge marker", &purged.marker));
        purged.transpose().map_err(io::Error::other)
    }
}

/// The last entry of a group's log, purged or not.
pub(crate) fn last_entry_id(journal: &GroupLog) -> Option<LogEntryId> {
    let state = journal.state();
    let purged = || {
        // The journal's owner has read this marker when it opened the log.
        let id: LogId = record::decode("purge marker", &state.purged.as_ref()?.marker).ok()?;
        Some(LogEntryId { term: id.leader_id.term, index: id.index })
    };
    state.last_entry.map(|(last, term)| LogEntryId { term, index: last - 1 }).or_else(purged)
}

/// The journal's index of a raft index.
fn to_journal_index(index: u64) -> u64 {
    index.saturating_add(1)
}

/// Roughly what an entry takes in a message.
pub(crate) fn estimated_entry_bytes(entry: &Entry) -> u64 {
    const OVERHEAD: u64 = 32;
    let payload = match &entry.payload {
        openraft::EntryPayload::Normal(payload) => payload.0.len() as u64,
        _ => 0,
    };
    payload + OVERHEAD
}

/// Gives the journal one durable operation and waits for its sync.
async fn write_durably(operation: impl FnOnce(CompletionCallback)) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    operation(Box::new(move |result| {
        // The receiver is gone only when openraft itself was dropped.
        sender.send(result).ok();
    }));
    match receiver.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the journal was closed before it synced")),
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
        Ok(*self.vote.lock().unwrap_or_else(PoisonError::into_inner))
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
        let blocks = futures::stream::unfold(Some(start), move |next| {
            let log = log.clone();
            async move {
                let next = next.filter(|next| *next < end)?;
                match log.read_limited(next, end) {
                    Ok(block) if block.is_empty() => None,
                    Ok(block) if block[0].log_id.index != next => {
                        Some((vec![Err(io::Error::other(format!("entry {next} to apply is not in the log")))], None))
                    }
                    Ok(block) => {
                        let after = next + block.len() as u64;
                        Some((block.into_iter().map(Ok).collect::<Vec<_>>(), Some(after)))
                    }
                    Err(error) => Some((vec![Err(error)], None)),
                }
            }
        });
        Box::pin(futures::StreamExt::flat_map(blocks, futures::stream::iter))
    }
}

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
        if !sabotage::is_active(Bug::VoteNotSaved) {
            write_durably(|done| self.journal.save_vote(bytes, done)).await?;
        }
        *self.vote.lock().unwrap_or_else(PoisonError::into_inner) = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Rides with the next sync: older than the truth is safe, it only means more to hear from the next leader.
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
        let entries = entries.into_iter().map(|entry| docent_journal::JournalEntry {
            index: to_journal_index(entry.log_id.index),
            term: entry.log_id.leader_id.term,
            payload: record::encode_entry(&entry),
        });
        let entries: Vec<_> = entries.collect();
        let (last, synced) = (entries.last().map(|entry| entry.index), self.synced_index.clone());
        let done: CompletionCallback = Box::new(move |result| {
            // Before openraft hears of it, which may then have it applied.
            if let Some(last) = last {
                synced.send_modify(|synced| *synced = result.is_ok().then_some(last));
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.journal.append(entries, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let keep_through = last_log_id.map_or(0, |id| to_journal_index(id.index));
        if sabotage::is_active(Bug::TruncateForgotten) {
            return Ok(());
        }
        // For simulations, which count what they have seen happen.
        tracing::trace!(target: "docent_raft::truncated", replica = self.replica, keep_through);
        write_durably(|done| self.journal.truncate_after(keep_through, done)).await?;
        // What takes the place of the removed entries is not synced yet.
        self.synced_index.send_modify(|synced| *synced = synced.map(|last| last.min(keep_through)));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let marker = record::encode(&log_id);
        write_durably(|done| self.journal.purge_to(to_journal_index(log_id.index), marker, done)).await
    }
}

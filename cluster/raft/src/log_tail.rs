//! Reads the entries that a replica has in its log and has not applied yet. This needs no leader.
//!
//! Every acknowledged write is in the log or the state of a majority. A reader that queries enough replicas to
//! intersect every majority therefore sees it, though it cannot distinguish it from an entry that will never be
//! committed.

use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;

use crate::log_store::{self, JournalLogStore};
use crate::{CommittedCommand, RaftGroup, record};

/// A replica that has more entries to apply than this is too far behind to be worth reading.
const MAX_TAIL_ENTRIES: u64 = 1_024;
/// A replica whose unapplied entries have more bytes than this is also too far behind to be worth reading.
const MAX_TAIL_BYTES: usize = 16 << 20;

/// The end of one replica's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTail {
    /// The entries in order, committed or not.
    pub commands: Vec<CommittedCommand>,
    /// The ids of the voters in ascending order, according to the newest membership in the log. There is one set, or
    /// two during a change of voters, when a write needs a majority of each.
    pub voter_sets: Vec<Vec<u64>>,
}

impl RaftGroup {
    /// Reads all entries after the log index `applied_index`.
    ///
    /// Returns `None` if there are too many entries, or if they are being replaced by a snapshot or by a new leader's
    /// entries.
    pub fn log_tail(&self, applied_index: u64) -> Option<LogTail> {
        let journal = self.journal();
        let last_index = log_store::last_entry_id(journal)?.index;
        if last_index.saturating_sub(applied_index) > MAX_TAIL_ENTRIES {
            return None;
        }

        let mut commands = Vec::new();
        let mut bytes = 0;
        let mut newest_membership = None;
        for index in applied_index + 1..=last_index {
            let journal_index = JournalLogStore::journal_index(index);
            let stored = journal.read(journal_index..journal_index + 1).ok()?.pop()?;
            bytes += stored.payload.len();
            if bytes > MAX_TAIL_BYTES {
                return None;
            }
            match record::decode_entry(index, stored.term, &stored.payload).ok()?.payload {
                EntryPayload::Normal(payload) => {
                    commands.push(CommittedCommand { index, term: stored.term, payload: Some(payload.0) })
                }
                EntryPayload::Membership(membership) => newest_membership = Some(membership),
                EntryPayload::Blank => {}
            }
        }

        let membership = newest_membership
            .unwrap_or_else(|| self.raft().metrics().borrow_watched().membership_config.membership().clone());
        let voter_sets = membership.get_joint_config().iter().map(|voters| voters.iter().copied().collect()).collect();
        Some(LogTail { commands, voter_sets })
    }
}

//! Disaster recovery for a group that has permanently lost its majority: a surviving replica becomes the only voter.
//!
//! This deliberately breaks Raft's guarantees. Writes that were committed without the survivor are lost, and if the
//! lost replicas returned with their data, they would form a second group. The caller must ensure that they never
//! return, and that an operator has made the decision.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use docent_journal::GroupLog;
use openraft::storage::RaftLogStorage;
use openraft::{Membership, RaftLogReader};

use crate::log_store::{self, JournalLogStore};
use crate::options::MAX_APPEND_BYTES;
use crate::type_config::{Entry, EntryPayload, LeaderId, LogId, ReplicaAddress, StoredMembership, Vote};
use crate::{CommittedCommand, GroupError, RaftMember, StateMachine, StateMachineError, record};

/// The number of blank entries that are written with one sync.
const BLANK_ENTRIES_PER_WRITE: u64 = 10_000;

/// Appends a membership with `member` as the only voter to its log, as if the last leader had proposed it, and returns
/// the entry's index. Committing it also commits all earlier entries, including any that never reached a majority.
///
/// A log that ends before `known_membership_index` is filled with blank entries up to there.
pub(crate) async fn force_sole_voter(
    group: u64,
    group_log: GroupLog,
    member: &RaftMember,
    expected_last_index: u64,
    known_membership_index: u64,
    max_read_bytes: u64,
) -> Result<u64, GroupError> {
    let storage_error = |error: std::io::Error| GroupError::Storage { group, message: error.to_string() };
    let rejection = |message: String| GroupError::Membership { group, message };

    let mut log = JournalLogStore::open(group, member.replica, group_log.clone(), max_read_bytes)?;
    let Some(last) = log.last_log_id().map_err(storage_error)? else {
        return Err(rejection("the replica's log is empty".to_owned()));
    };
    if last.index != expected_last_index {
        let message =
            format!("the log ends at index {}, not {expected_last_index}; inspect the replicas again", last.index);
        return Err(rejection(message));
    }

    let membership = sole_voter_membership(group, member)?;
    // The membership also precedes the blank entries, so that a crash cannot leave them in a member of the old group.
    let first_index = last.index + 1;
    let final_index = last.index.max(known_membership_index) + 1;
    let mut entries = Vec::new();
    for index in first_index..=final_index {
        let is_membership = index == first_index || index == final_index;
        let payload = if is_membership { EntryPayload::Membership(membership.clone()) } else { EntryPayload::Blank };
        entries.push(log_store::to_journal_entry(&Entry { log_id: LogId::new(last.leader_id, index), payload }));
        if index == final_index || index.is_multiple_of(BLANK_ENTRIES_PER_WRITE) {
            let batch = std::mem::take(&mut entries);
            log_store::write_durably(|done| group_log.append(batch, done)).await.map_err(storage_error)?;
        }
    }

    // A replica whose vote is still for the lost leader would wait for that leader's lease and an election timeout.
    let term = log.read_vote().await.map_err(storage_error)?.map_or(0, |vote| vote.leader_id.term);
    let own_vote = Vote::new(term.max(last.leader_id.term) + 1, member.replica);
    log.save_vote(&own_vote).await.map_err(storage_error)?;
    Ok(final_index)
}

/// Returns the consecutive entries from `first_index` on in the log of a group that is not open. As in every recovery,
/// all of them count as committed.
///
/// # Errors
/// Returns [`GroupError::WrongReplica`], [`GroupError::Quarantined`] or [`GroupError::Storage`].
pub fn read_surviving_log(
    group: u64,
    group_log: GroupLog,
    replica: u64,
    first_index: u64,
) -> Result<Vec<CommittedCommand>, GroupError> {
    let storage_error = |error: std::io::Error| GroupError::Storage { group, message: error.to_string() };
    let log = JournalLogStore::open(group, replica, group_log, MAX_APPEND_BYTES)?;
    let mut commands = Vec::new();
    for (index, entry) in (first_index..).zip(log.read(first_index, u64::MAX).map_err(storage_error)?) {
        if entry.log_id.index != index {
            break;
        }
        let payload = match entry.payload {
            EntryPayload::Normal(payload) => Some(payload.0),
            _ => None,
        };
        commands.push(CommittedCommand { index, term: entry.log_id.leader_id.term, payload });
    }
    Ok(commands)
}

/// Makes a new, empty replica the only voter of a group whose state at `index` is `snapshot`. The earlier log counts
/// as purged, so replicas that join later receive a snapshot. The group must not be open, and installing the state
/// blocks the thread.
///
/// # Errors
/// Returns [`GroupError::Storage`] or [`GroupError::StateMachine`].
pub async fn seed_sole_voter(
    group: u64,
    group_log: GroupLog,
    member: &RaftMember,
    index: u64,
    state_machine: &dyn StateMachine,
    snapshot: Bytes,
) -> Result<(), GroupError> {
    let storage_error = |error: std::io::Error| GroupError::Storage { group, message: error.to_string() };
    let mut log = JournalLogStore::open(group, member.replica, group_log, MAX_APPEND_BYTES)?;
    log.save_vote(&Vote::new_committed(1, member.replica)).await.map_err(storage_error)?;

    let log_id = LogId::new(LeaderId { term: 1, node_id: member.replica }, index);
    let membership = StoredMembership::new(Some(log_id), sole_voter_membership(group, member)?);
    let applied = record::encode_applied(Some(log_id), &membership);
    let chunks = std::iter::once(Ok::<_, StateMachineError>(snapshot));
    state_machine
        .install_snapshot(applied, Box::new(chunks))
        .map_err(|source| GroupError::StateMachine { group, source })?;
    log.purge(log_id).await.map_err(storage_error)
}

fn sole_voter_membership(group: u64, member: &RaftMember) -> Result<Membership<u64, ReplicaAddress>, GroupError> {
    let voters = BTreeSet::from([member.replica]);
    let addresses = BTreeMap::from([(member.replica, ReplicaAddress::from_member(member))]);
    Membership::new(vec![voters], addresses)
        .map_err(|error| GroupError::Membership { group, message: error.to_string() })
}

//! Disaster recovery for a group that has permanently lost its majority: a surviving replica becomes the only voter.
//!
//! This deliberately breaks Raft's guarantees. Writes that were committed without the survivor are lost, and if the
//! lost replicas returned with their data, they would form a second group. The caller must ensure that they never
//! return, and that an operator has made the decision.

use std::collections::{BTreeMap, BTreeSet};

use docent_journal::GroupLog;
use openraft::Membership;

use crate::log_store::{self, JournalLogStore};
use crate::type_config::{Entry, EntryPayload, LogId, ReplicaAddress};
use crate::{GroupError, RaftMember};

/// Appends a membership with `member` as the only voter to its log, as if the last leader had proposed it, and returns
/// the entry's index. Committing it also commits all earlier entries, including any that never reached a majority.
pub(crate) async fn force_sole_voter(
    group: u64,
    group_log: GroupLog,
    member: &RaftMember,
    expected_last_index: u64,
    max_read_bytes: u64,
) -> Result<u64, GroupError> {
    let storage_error = |error: std::io::Error| GroupError::Storage { group, message: error.to_string() };
    let rejection = |message: String| GroupError::Membership { group, message };

    let log = JournalLogStore::open(group, member.replica, group_log.clone(), max_read_bytes)?;
    let Some(last) = log.last_log_id().map_err(storage_error)? else {
        return Err(rejection("the replica's log is empty".to_owned()));
    };
    if last.index != expected_last_index {
        let message =
            format!("the log ends at index {}, not {expected_last_index}; inspect the replicas again", last.index);
        return Err(rejection(message));
    }

    let voters = BTreeSet::from([member.replica]);
    let addresses = BTreeMap::from([(member.replica, ReplicaAddress::from_member(member))]);
    let membership = Membership::new(vec![voters], addresses).map_err(|error| rejection(error.to_string()))?;
    let log_id = LogId::new(last.leader_id, last.index + 1);
    let entry = log_store::to_journal_entry(&Entry { log_id, payload: EntryPayload::Membership(membership) });
    log_store::write_durably(|done| group_log.append(vec![entry], done)).await.map_err(storage_error)?;
    Ok(log_id.index)
}

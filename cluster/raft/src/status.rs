//! A group's status, for routing, health checks and the coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::InstantOf;
use openraft::{Instant as _, ServerState};

use crate::RaftMember;
use crate::type_config::{OpenraftFatal, OpenraftMetrics, Raft, TypeConfig};

/// A replica's current role in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RaftRole {
    /// Receives the log but does not vote. An uninitialized replica is a learner too.
    #[default]
    Learner,
    /// Receives the log and votes.
    Follower,
    /// Campaigns in an election.
    Candidate,
    /// Accepts proposals as long as a quorum responds.
    Leader,
}

/// A replica in the group's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMemberStatus {
    pub member: RaftMember,
    /// True for a voter and false for a learner.
    pub is_voter: bool,
}

/// The state of a group as this replica sees it. It can be outdated at any time, so correctness must never depend on
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupStatus {
    pub group: u64,
    /// The id of the local replica.
    pub replica: u64,
    pub role: RaftRole,
    pub leader: Option<RaftMember>,
    pub term: u64,
    /// The index of the last entry in the log, which may not be durable yet.
    pub last_index: Option<u64>,
    /// The highest index that this replica knows to be committed.
    pub commit_index: Option<u64>,
    /// The index of the last entry applied on this replica.
    pub applied_index: Option<u64>,
    /// The index of the last entry that the latest snapshot covers.
    pub snapshot_index: Option<u64>,
    /// The index of the last entry purged from the log.
    pub purged_index: Option<u64>,
    /// The index of the entry that holds the current membership.
    pub membership_index: Option<u64>,
    /// The replicas in the latest membership of this replica's log, which may not be committed yet.
    pub members: Arc<[RaftMemberStatus]>,
    /// True while a change of voters is in joint consensus. Passing `voters` to [`crate::RaftGroup::change_voters`]
    /// completes it.
    pub is_joint: bool,
    /// The voters' replica ids. In joint consensus, these are the new voters.
    pub voters: Arc<[u64]>,
    /// On the leader: milliseconds since a quorum last acknowledged it, as of the last change of this status. The
    /// heartbeats of a sleeping group count only in [`crate::RaftGroup::millis_since_leader_contact`].
    pub millis_since_quorum_ack: Option<u64>,
    /// On the leader: the highest index known to be replicated on each other replica, or `None` if that is not known
    /// yet.
    pub matched_indexes: BTreeMap<u64, Option<u64>>,
    /// On the leader: the highest index that is durable in its own log.
    pub durable_index: Option<u64>,
    /// The error that stopped the group permanently. The process must exit when this is set.
    pub fatal_error: Option<String>,
    /// True once the group has stopped.
    pub is_closed: bool,
}

impl GroupStatus {
    /// Returns true if this replica believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == RaftRole::Leader
    }

    /// Returns true if the two statuses differ in role, leader, term or membership, or in whether that is committed.
    pub(crate) fn has_other_roles_than(&self, other: &GroupStatus) -> bool {
        self.role != other.role
            || self.leader != other.leader
            || self.term != other.term
            || self.membership_index != other.membership_index
            || (self.membership_index <= self.commit_index) != (other.membership_index <= other.commit_index)
    }

    /// Returns each replica's id, including the leader's, with the highest committed index that it has acknowledged. It
    /// is empty unless this replica is the leader.
    ///
    /// A replica's log never becomes shorter than this, unless its disk loses synced data or its data directory is
    /// replaced by an older copy.
    pub fn acknowledged_indexes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let commit_index = if self.is_leader() { self.commit_index } else { None };
        let others = self.matched_indexes.iter().filter_map(|(replica, matched)| Some((*replica, (*matched)?)));
        let own = self.durable_index.map(|index| (self.replica, index));
        others.chain(own).filter_map(move |(replica, index)| Some((replica, index.min(commit_index?))))
    }
}

/// The log positions that compaction needs from openraft's metrics.
pub(crate) struct LogProgress {
    pub(crate) applied_index: Option<u64>,
    pub(crate) snapshot_index: Option<u64>,
    pub(crate) purged_index: Option<u64>,
}

impl LogProgress {
    pub(crate) fn from_raft(raft: &Raft) -> Self {
        let receiver = raft.metrics();
        let metrics = receiver.borrow_watched();
        Self {
            applied_index: metrics.last_applied.map(|id| id.index),
            snapshot_index: metrics.snapshot.map(|id| id.index),
            purged_index: metrics.purged.map(|id| id.index),
        }
    }
}

/// Converts openraft's metrics to a status. If the membership has not changed since `previous`, its member lists are
/// reused.
pub(crate) fn from_metrics(group: u64, metrics: &OpenraftMetrics, previous: &GroupStatus) -> GroupStatus {
    let role = match metrics.state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Learner | ServerState::Shutdown => RaftRole::Learner,
    };

    let membership_index = metrics.membership_config.log_id().as_ref().map(|id| id.index);
    // The term must match too, because a new leader can replace the entry at the same index.
    let is_same_membership = membership_index.is_some()
        && membership_index == previous.membership_index
        && previous.term == metrics.current_term;
    let members = if is_same_membership { Arc::clone(&previous.members) } else { member_statuses(metrics) };
    let voters = if is_same_membership { Arc::clone(&previous.voters) } else { target_voters(metrics) };
    let leader = metrics.current_leader.and_then(|replica| {
        members.iter().find(|status| status.member.replica == replica).map(|status| status.member.clone())
    });

    let mut matched_indexes = BTreeMap::new();
    let mut durable_index = None;
    for (&replica, matched) in metrics.replication.iter().flatten() {
        let matched_index = matched.map(|id| id.index);
        if replica == metrics.id {
            durable_index = matched_index;
        } else {
            matched_indexes.insert(replica, matched_index);
        }
    }

    let fatal_error = match &metrics.running_state {
        Ok(()) | Err(OpenraftFatal::Stopped) => None,
        Err(error) => Some(error.to_string()),
    };
    GroupStatus {
        group,
        replica: metrics.id,
        role,
        leader,
        term: metrics.current_term,
        last_index: metrics.last_log_index,
        commit_index: metrics.local_committed.map(|id| id.index),
        applied_index: metrics.last_applied.map(|id| id.index),
        snapshot_index: metrics.snapshot.map(|id| id.index),
        purged_index: metrics.purged.map(|id| id.index),
        membership_index,
        members,
        voters,
        is_joint: metrics.membership_config.get_joint_config().len() > 1,
        millis_since_quorum_ack: millis_since_quorum_ack(metrics),
        matched_indexes,
        durable_index,
        fatal_error,
        is_closed: matches!(metrics.running_state, Err(OpenraftFatal::Stopped)),
    }
}

/// Logs an error for each replica that has lost entries that it had acknowledged to this leader. openraft replicates
/// them again automatically.
pub(crate) fn report_log_regressions(previous: &GroupStatus, current: &GroupStatus) {
    let is_same_leadership = previous.is_leader() && current.is_leader() && previous.term == current.term;
    if !is_same_leadership {
        return;
    }

    for (&replica, previous_index) in &previous.matched_indexes {
        if current.matched_indexes.get(&replica).is_some_and(|current_index| current_index < previous_index) {
            let member = current.members.iter().find(|member| member.member.replica == replica);
            let node = member.map_or(0, |member| member.member.node);
            tracing::error!(
                group = current.group,
                replica,
                node,
                acknowledged = *previous_index,
                "a replica has lost entries that it had acknowledged: its disk loses synced writes, or its data \
                 directory is an older copy"
            );
        }
    }
}

/// Returns the voters, or during joint consensus the new voters.
fn target_voters(metrics: &OpenraftMetrics) -> Arc<[u64]> {
    let configs = metrics.membership_config.get_joint_config();
    configs.last().map(|voters| voters.iter().copied().collect()).unwrap_or_default()
}

fn member_statuses(metrics: &OpenraftMetrics) -> Arc<[RaftMemberStatus]> {
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    let members = membership.nodes().map(|(replica, peer)| RaftMemberStatus {
        member: peer.to_member(*replica),
        is_voter: voters.contains(replica),
    });
    members.collect()
}

/// Returns the applied index from openraft's current metrics, which may be newer than the published status.
pub(crate) fn current_applied_index(raft: &Raft) -> Option<u64> {
    raft.metrics().borrow_watched().last_applied.map(|id| id.index)
}

/// On a leader, returns the milliseconds since a quorum acknowledged it. This is always 0 for a sole voter.
pub(crate) fn millis_since_quorum_ack(metrics: &OpenraftMetrics) -> Option<u64> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    if is_sole_voter(metrics) {
        return Some(0);
    }
    let acked = metrics.last_quorum_acked?;
    Some(u64::try_from(acked.elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// On a leader, returns the time at which it sent the newest message that `replica` has acknowledged.
pub(crate) fn last_acknowledged_at(metrics: &OpenraftMetrics, replica: u64) -> Option<InstantOf<TypeConfig>> {
    let sent_at = (*metrics.heartbeat.as_ref()?.get(&replica)?)?;
    Some(sent_at.into_inner())
}

pub(crate) fn is_sole_voter(metrics: &OpenraftMetrics) -> bool {
    is_voter(metrics) && metrics.membership_config.get_joint_config().iter().flatten().all(|voter| *voter == metrics.id)
}

/// Returns true if this replica votes. Every read asks this, and openraft's `voter_ids` would allocate a set.
pub(crate) fn is_voter(metrics: &OpenraftMetrics) -> bool {
    metrics.membership_config.get_joint_config().iter().any(|voters| voters.contains(&metrics.id))
}

//! A group's status, for routing, health checks and the coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState};

use tokio::time::Instant;

use crate::RaftMember;
use crate::type_config::{OpenraftFatal, OpenraftMetrics, Raft};

/// Part that a replica plays now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RaftRole {
    /// Receives the log, has no vote (also before it is initialised).
    #[default]
    Learner,
    /// Receives the log and votes.
    Follower,
    /// Stands for election.
    Candidate,
    /// Leads: accepts proposals while a quorum answers.
    Leader,
}

/// One replica as the membership has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMemberStatus {
    pub member: RaftMember,
    /// Whether it votes; a learner does not.
    pub is_voter: bool,
}

/// A group as seen from this replica. Old as soon as it is read; never a basis for correctness.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupStatus {
    pub group: u64,
    /// The id of the local replica.
    pub replica: u64,
    pub role: RaftRole,
    pub leader: Option<RaftMember>,
    pub term: u64,
    /// Last entry in the log, durable or not.
    pub last_index: Option<u64>,
    /// Last entry known committed here.
    pub commit_index: Option<u64>,
    /// Last entry applied here.
    pub applied_index: Option<u64>,
    /// Last entry in the last snapshot.
    pub snapshot_index: Option<u64>,
    /// Last entry purged from the journal.
    pub purged_index: Option<u64>,
    /// Index of the membership below.
    pub membership_index: Option<u64>,
    /// The membership this replica goes by.
    pub members: Arc<[RaftMemberStatus]>,
    /// Whether a change of voters is half done (joint): [`crate::RaftGroup::change_replicas`] to `voters` finishes it.
    pub is_joint: bool,
    /// The voters of the membership; of a joint one, those that it leads to.
    pub voters: Arc<[u64]>,
    /// On the leader: milliseconds since a quorum last acknowledged it, as of the last change of this status.
    pub millis_since_quorum_ack: Option<u64>,
    /// On the leader: last entry known to be on each other replica; `None` when nothing is known yet.
    pub matched_indexes: BTreeMap<u64, Option<u64>>,
    /// On the leader: last entry that is durable here.
    pub durable_index: Option<u64>,
    /// The error that stopped the group permanently. The process must exit when this is set.
    pub fatal_error: Option<String>,
    /// Whether the group was closed in an orderly way.
    pub is_closed: bool,
}

impl GroupStatus {
    /// Whether this replica believes that it leads.
    pub fn is_leader(&self) -> bool {
        self.role == RaftRole::Leader
    }

    /// On the leader: how far each replica, itself included, has acknowledged what is committed. No log of one of them is ever shorter again,
    /// unless its disk or its directory is older than it was.
    pub fn acknowledged_indexes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let matched = self.matched_indexes.iter().filter_map(|(replica, matched)| Some((*replica, (*matched)?)));
        let all = matched.chain(self.durable_index.map(|durable| (self.replica, durable)));
        let committed = self.commit_index.filter(|_| self.is_leader());
        all.filter_map(move |(replica, matched)| Some((replica, matched.min(committed?))))
    }
}

/// Log positions reported by openraft, for housekeeping.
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

/// The status that openraft's metrics amount to. `before` lends its member list where the membership is the same.
pub(crate) fn from_metrics(group: u64, metrics: &OpenraftMetrics, before: &GroupStatus) -> GroupStatus {
    let role = match metrics.state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Learner | ServerState::Shutdown => RaftRole::Learner,
    };
    let membership_index = metrics.membership_config.log_id().as_ref().map(|id| id.index);
    let is_same = membership_index.is_some()
        && membership_index == before.membership_index
        && before.term == metrics.current_term;
    let (members, voters) = match is_same {
        true => (Arc::clone(&before.members), Arc::clone(&before.voters)),
        false => (member_statuses(metrics), target_voters(metrics)),
    };
    let leader = metrics.current_leader.and_then(|replica| {
        members.iter().find(|status| status.member.replica == replica).map(|status| status.member.clone())
    });
    let matched = metrics.replication.iter().flatten();
    let durable = matched.clone().find(|(replica, _)| **replica == metrics.id).and_then(|(_, id)| id.as_ref());
    let fatal = match &metrics.running_state {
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
        matched_indexes: matched
            .filter(|(replica, _)| **replica != metrics.id)
            .map(|(replica, id)| (*replica, id.map(|id| id.index)))
            .collect(),
        durable_index: durable.map(|id| id.index),
        fatal_error: fatal,
        is_closed: matches!(metrics.running_state, Err(OpenraftFatal::Stopped)),
    }
}

/// Says loudly which replicas have lost what they had acknowledged to this leader. They are filled again at once.
pub(crate) fn report_log_regressions(before: &GroupStatus, now: &GroupStatus) {
    if !(before.is_leader() && now.is_leader() && before.term == now.term) {
        return;
    }
    for (replica, had) in &before.matched_indexes {
        if now.matched_indexes.get(replica).is_some_and(|has| has < had) {
            let (group, replica) = (now.group, *replica);
            let member = now.members.iter().find(|member| member.member.replica == replica);
            let node = member.map_or(0, |member| member.member.node);
            tracing::error!(
                group,
                replica,
                node,
                acknowledged = *had,
                "a replica has lost entries that it had acknowledged: its disk does not keep what it syncs, or its directory is an older copy"
            );
        }
    }
}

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

/// As [`millis_since_quorum_ack`], by openraft's metrics as they are now.
pub(crate) fn current_millis_since_quorum_ack(raft: &Raft) -> Option<u64> {
    millis_since_quorum_ack(&raft.metrics().borrow_watched())
}

/// On a leader: when a quorum last acknowledged it, and the end of what it knows to be committed. `None` before it has committed an entry
/// of its own: until then it does not know all that is (Ongaro's dissertation, section 6.4).
pub(crate) fn own_leader_contact(raft: &Raft) -> Option<(Instant, u64)> {
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    let commit = metrics.local_committed.as_ref()?;
    let age = Duration::from_millis(millis_since_quorum_ack(&metrics)?);
    let at = Instant::now().checked_sub(age)?;
    (commit.leader_id == metrics.vote.leader_id).then_some((at, commit.index))
}

/// The last entry applied here, by openraft's metrics as they are now.
pub(crate) fn current_applied_index(raft: &Raft) -> Option<u64> {
    raft.metrics().borrow_watched().last_applied.map(|id| id.index)
}

/// Milliseconds since a quorum acknowledged the leader, at the time of the metrics; a sole voter always has itself.
fn millis_since_quorum_ack(metrics: &OpenraftMetrics) -> Option<u64> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    if is_sole_voter(metrics) {
        return Some(0);
    }
    let acked = metrics.last_quorum_acked?;
    Some(u64::try_from(acked.elapsed().as_millis()).unwrap_or(u64::MAX))
}

pub(crate) fn is_sole_voter(metrics: &OpenraftMetrics) -> bool {
    metrics.membership_config.voter_ids().all(|voter| voter == metrics.id)
        && metrics.membership_config.voter_ids().next().is_some()
}

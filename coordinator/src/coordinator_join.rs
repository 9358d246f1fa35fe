//! Bootstraps the coordinators' Raft group, and admits coordinators that start with an empty data directory.
//!
//! A replica's id is drawn when its log is created and is stored next to it. An empty directory therefore joins as a
//! new replica. Under the old id it would break Raft's guarantees, because it has forgotten its votes and the entries
//! that it acknowledged.
//!
//! | the other coordinators | what a coordinator with an empty directory does |
//! |---|---|
//! | all respond, none has a log | the first coordinator bootstraps the group |
//! | one has a log | waits for that group's leader, which replicates the log to it and then makes it a voter |
//! | one is unreachable | waits, because that one may have the cluster metadata |
//!
//! A data directory is stale if its log is shorter than what it once acknowledged to the leader, or if its replica has
//! been replaced. Such a coordinator discards its data and joins in the same way.

use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{
    CoordinatorRequest, CoordinatorResponse, HandshakeRequest, HandshakeResponse, PeerRecord,
};
use docent_raft::{GroupError as RaftError, GroupStatus, RaftGroup, RaftMember};
use docent_rpc::GrpcPeerClient;
use docent_runtime::{Deadline, Supervisor};
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The time to wait for another coordinator's handshake response.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between handshakes while this coordinator is not a voter.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(100);
/// A warning is logged after this long without membership in the group, or without a leader.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// A learner is promoted to voter once it lags by at most this many entries.
const MAX_PROMOTION_LAG_ENTRIES: u64 = 64;

/// The addresses of all coordinators, and a client to reach them.
#[derive(Clone)]
pub(crate) struct CoordinatorPeers {
    pub(crate) local_id: NodeId,
    /// Every coordinator's id and internal address, ordered by id.
    pub(crate) members: Vec<(NodeId, String)>,
    pub(crate) client: GrpcPeerClient,
}

impl CoordinatorPeers {
    /// Sends a handshake to all other coordinators concurrently. The response of an unreachable one is `None`.
    async fn handshake_all(&self, replica: u64, is_new: bool) -> Vec<(NodeId, Option<HandshakeResponse>)> {
        let request = CoordinatorRequest::Handshake(HandshakeRequest { coordinator: self.local_id, replica, is_new });
        let body = request.encode();
        let others = self.members.iter().filter(|(node, _)| *node != self.local_id);
        let calls = others.map(|(node, addr)| {
            let call = self.client.call_address(
                addr,
                ServiceId::Coordinator,
                body.clone(),
                Deadline::after(HANDSHAKE_TIMEOUT),
            );
            async move {
                let response = call.await.and_then(|response| CoordinatorResponse::decode(&response));
                match response {
                    Ok(CoordinatorResponse::Handshake(reply)) => (*node, Some(reply)),
                    _ => (*node, None),
                }
            }
        });
        join_all(calls).await
    }

    /// Asks the leader whether a replica with a log must stop participating, and returns the reason if so.
    pub(crate) async fn stale_data_dir_reason(&self, replica: u64, last_index: u64) -> Option<String> {
        let replies = self.handshake_all(replica, false).await;
        replies.into_iter().find_map(|(_, reply)| staleness_reason(reply?.peer_record?, last_index))
    }

    /// Fails with `Conflict` if the reachable coordinators that have a log form a majority together with this one.
    pub(crate) async fn check_majority_is_lost(&self, replica: u64) -> Result<()> {
        let replies = self.handshake_all(replica, false).await;
        let running: Vec<NodeId> = replies
            .iter()
            .filter(|(_, reply)| reply.is_some_and(|reply| reply.has_log))
            .map(|(node, _)| *node)
            .collect();
        if (running.len() + 1) * 2 > self.members.len() && !running.is_empty() {
            let message = format!(
                "the cluster metadata is still available on {}: start this one too, if together they are a \
                 majority with current data. Otherwise stop all coordinators, and run the command again",
                format_coordinators(&running)
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        Ok(())
    }

    pub(crate) fn raft_member(&self, node: NodeId, replica: u64) -> Option<RaftMember> {
        let addr = self.members.iter().find(|(id, _)| *id == node).map(|(_, addr)| addr.clone())?;
        Some(RaftMember { replica, node: node.0, addr })
    }

    /// Keeps this coordinator's replica a member of the group, until shutdown.
    ///
    /// # Errors
    /// `Conflict` if the data directory turns out to be stale. It is reset at the next start.
    pub(crate) async fn maintain_membership(self, group: RaftGroup, supervisor: Supervisor) -> Result<()> {
        let mut waiting_since = Instant::now();
        let mut has_warned = false;
        let mut has_been_voter = is_local_voter(&group.status());
        loop {
            let status = group.status();
            let is_voter = is_local_voter(&status);
            if is_voter && !has_been_voter {
                has_been_voter = true;
                tracing::info!("this coordinator became a voter");
            }
            if status.is_closed || (is_voter && status.leader.is_some()) {
                waiting_since = Instant::now();
                has_warned = false;
            } else if !is_voter || waiting_since.elapsed() >= WARN_AFTER {
                let replies = self.handshake_all(group.replica_id(), !is_voter).await;
                if !is_voter && let Some(members) = self.bootstrap_members(&status, &replies) {
                    group
                        .initialize(members)
                        .await
                        .map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
                }
                let last_index = status.last_index.unwrap_or(0);
                if let Some(reason) =
                    replies.iter().find_map(|(_, reply)| staleness_reason((*reply)?.peer_record?, last_index))
                    && is_voter
                {
                    let message = format!("{reason}; start this coordinator again, and it will copy the others' state");
                    return Err(Error::new(ErrorKind::Conflict, message));
                }
                if waiting_since.elapsed() >= WARN_AFTER && !has_warned {
                    has_warned = true;
                    tracing::warn!("{}", describe_wait(is_voter, &replies));
                }
            }
            let pause = if is_voter { HANDSHAKE_TIMEOUT } else { HANDSHAKE_INTERVAL };
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Returns the initial members if this coordinator should bootstrap the group: it is the first in the settings, all
    /// others have responded, and none has a log.
    fn bootstrap_members(
        &self,
        status: &GroupStatus,
        replies: &[(NodeId, Option<HandshakeResponse>)],
    ) -> Option<Vec<RaftMember>> {
        let is_first = self.members.first().is_some_and(|(first, _)| *first == self.local_id);
        if !is_first || status.last_index.is_some() {
            return None;
        }
        let others = replies.iter().map(|(node, reply)| {
            let replica = reply.filter(|reply| !reply.has_log)?.replica;
            self.raft_member(*node, replica)
        });
        [self.raft_member(self.local_id, status.replica)].into_iter().chain(others).collect()
    }
}

/// Returns why a log that ends at `last_index` contradicts the leader's record of its replica, if it does.
fn staleness_reason(record: PeerRecord, last_index: u64) -> Option<String> {
    if !record.is_member {
        return Some("this coordinator was replaced while it was down".to_owned());
    }
    let acknowledged = record.acknowledged.filter(|acknowledged| *acknowledged > last_index)?;
    Some(format!(
        "this coordinator's directory is an old copy: its log ends at index {last_index}, but it has acknowledged \
     index {acknowledged}"
    ))
}

/// Describes what a coordinator without a group or leader is waiting for.
fn describe_wait(is_voter: bool, replies: &[(NodeId, Option<HandshakeResponse>)]) -> String {
    let mut unreachable = Vec::new();
    let mut with_log = Vec::new();
    for (node, reply) in replies {
        match reply {
            None => unreachable.push(*node),
            Some(reply) if reply.has_log => with_log.push(*node),
            Some(_) => {}
        }
    }

    if is_voter {
        format!("the coordinators have no leader; unreachable: {}", format_coordinators(&unreachable))
    } else if !with_log.is_empty() {
        format!(
            "this coordinator's directory is empty; the cluster metadata will be copied from {} once a majority of \
             the coordinators that had it are running. If they are permanently lost, see `docent recover \
             --coordinator`",
            format_coordinators(&with_log)
        )
    } else if !unreachable.is_empty() {
        format!(
            "this coordinator's directory is empty and it cannot reach {}, which may have the cluster metadata; \
             start all coordinators",
            format_coordinators(&unreachable)
        )
    } else {
        "waiting for the coordinators to bootstrap the cluster".to_owned()
    }
}

/// Formats ids for a message: `none`, `coordinator 2`, or `coordinators 2 and 3`.
fn format_coordinators(ids: &[NodeId]) -> String {
    match ids {
        [] => "none".to_owned(),
        [only] => format!("coordinator {only}"),
        [leading @ .., last] => {
            let leading: Vec<String> = leading.iter().map(NodeId::to_string).collect();
            format!("coordinators {} and {last}", leading.join(", "))
        }
    }
}

pub(crate) fn is_local_voter(status: &GroupStatus) -> bool {
    status.members.iter().any(|member| member.is_voter && member.member.replica == status.replica)
}

/// Returns this coordinator's record of another's replica. Requires confirmed leadership, because a deposed leader's
/// membership may be stale.
pub(crate) async fn confirmed_peer_record(group: &RaftGroup, replica: u64, timeout: Duration) -> Option<PeerRecord> {
    if !group.status().is_leader() || group.read_barrier(timeout).await.is_err() {
        return None;
    }
    peer_record(&group.status(), replica)
}

fn peer_record(status: &GroupStatus, replica: u64) -> Option<PeerRecord> {
    // An uncommitted membership may still be overwritten, so it proves nothing about the replica.
    let is_membership_committed = status.is_leader() && status.membership_index <= status.commit_index;
    is_membership_committed.then(|| PeerRecord {
        is_member: status.members.iter().any(|member| member.member.replica == replica),
        acknowledged: status.acknowledged_indexes().find(|(id, _)| *id == replica).map(|(_, index)| index),
    })
}

/// The leader's next step in admitting a new replica.
#[derive(Debug, PartialEq, Eq)]
enum JoinStep {
    Wait,
    /// Add the new replica as a learner, so that it can catch up.
    AddLearner,
    /// Remove an earlier learner of the same coordinator that was never promoted.
    RemoveLearner(u64),
    /// Make these replicas the voters, replacing the coordinator's previous replica with the new one.
    ChangeVoters(BTreeSet<u64>),
}

/// Decides how to proceed with admitting `new_replica`, which belongs to coordinator `node`.
fn next_join_step(status: &GroupStatus, node: u64, new_replica: u64) -> JoinStep {
    if !status.is_leader() || status.membership_index > status.commit_index {
        return JoinStep::Wait;
    }
    if status.is_joint {
        return JoinStep::ChangeVoters(status.voters.iter().copied().collect());
    }
    let abandoned_learner = status
        .members
        .iter()
        .find(|entry| !entry.is_voter && entry.member.node == node && entry.member.replica != new_replica);
    if let Some(learner) = abandoned_learner {
        return JoinStep::RemoveLearner(learner.member.replica);
    }
    let Some(joining) = status.members.iter().find(|entry| entry.member.replica == new_replica) else {
        return JoinStep::AddLearner;
    };

    let last_index = status.last_index.unwrap_or(0);
    let matched_index = status.matched_indexes.get(&new_replica).copied().flatten();
    let is_caught_up =
        matched_index.is_some_and(|matched| last_index.saturating_sub(matched) <= MAX_PROMOTION_LAG_ENTRIES);
    if joining.is_voter || !is_caught_up {
        return JoinStep::Wait;
    }
    let other_voters = status.members.iter().filter(|entry| entry.is_voter && entry.member.node != node);
    JoinStep::ChangeVoters(other_voters.map(|entry| entry.member.replica).chain([new_replica]).collect())
}

/// Performs one step of admitting `new_member`, which repeats its handshake until it is a voter.
pub(crate) async fn advance_join(group: &RaftGroup, new_member: RaftMember, timeout: Duration) {
    let coordinator = new_member.node;
    let replica = new_member.replica;
    let step = next_join_step(&group.status(), coordinator, replica);
    let result: std::result::Result<(), RaftError> = match &step {
        JoinStep::Wait => return,
        JoinStep::AddLearner => group.add_learner(new_member, timeout).await,
        JoinStep::RemoveLearner(learner) => group.remove_learner(*learner, timeout).await,
        JoinStep::ChangeVoters(voters) => group.change_voters(voters.clone(), timeout).await,
    };
    match result {
        Ok(()) => tracing::info!(coordinator, replica, ?step, "admitting a coordinator with an empty data directory"),
        Err(error) => tracing::debug!(coordinator, replica, ?step, %error, "coordinator join step failed"),
    }
}

/// Derives the replica id for a new data directory. Its last two decimal digits are the coordinator's id.
pub(crate) fn new_replica_id(coordinator: u64, random: [u8; 4]) -> u64 {
    /// The number of possible random values. It is large enough to make collisions unlikely, and small enough that the
    /// id fits in 32 bits.
    const DRAWS: u64 = 1 << 25;
    coordinator + 100 * (1 + u64::from(u32::from_le_bytes(random)) % DRAWS)
}

#[cfg(test)]
mod tests;

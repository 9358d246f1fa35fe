//! Admission of a coordinator's catalog replica to the Raft group, and its removal.
//!
//! A replica's id lies beside its log and is drawn with it, so that an empty directory is never taken for the member that was there before:
//! that one had voted and acknowledged, and nobody else knows what.
//!
//! | the others | a coordinator on an empty directory |
//! |---|---|
//! | all answer, none has a log | the first of them gives birth to the group |
//! | one has a log | waits until that group has a leader, which fills its log and then gives it the vote of its predecessor |
//! | one is silent | waits: that one may have the catalog |
//!
//! A coordinator whose log is shorter than the leader knows it to have been, or whose replica was replaced while it was away, has an old
//! copy of its directory. It begins anew in the same way.

use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{
    CoordinatorRequest, CoordinatorResponse, HandshakeRequest, HandshakeResponse, PeerRecord,
};
use docent_raft::{GroupError as RaftError, GroupStatus, RaftGroup, RaftMember};
use docent_rpc::GrpcPeerClient;
use docent_runtime::{Deadline, Supervisor};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for one coordinator's reply to a greeting.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between greetings.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(100);
/// After so long without a group, or without its leader, something is worth a word.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// A newcomer gets its vote when it lacks at most so many entries.
const MAX_PROMOTION_LAG_ENTRIES: u64 = 64;

/// All coordinators, as one of them reaches them.
#[derive(Clone)]
pub(crate) struct CoordinatorPeers {
    pub(crate) local_id: NodeId,
    /// The internal address of each, in the order of their ids.
    pub(crate) members: Vec<(NodeId, String)>,
    pub(crate) client: GrpcPeerClient,
}

impl CoordinatorPeers {
    /// Greets every other coordinator and collects the replies; `None` for one that does not answer.
    async fn handshake_all(&self, replica: u64, is_new: bool) -> Vec<(NodeId, Option<HandshakeResponse>)> {
        let greeting = CoordinatorRequest::Handshake(HandshakeRequest { coordinator: self.local_id, replica, is_new });
        let body = codec::encode(&greeting);
        let others = self.members.iter().filter(|(node, _)| *node != self.local_id);
        let answers = others.map(|(node, addr)| {
            let call = self.client.call_address(
                addr,
                ServiceId::Coordinator,
                body.clone(),
                Deadline::after(HANDSHAKE_TIMEOUT),
            );
            async move {
                let answer = call.await.and_then(|answer| codec::decode("a coordinator's answer", &answer));
                match answer {
                    Ok(CoordinatorResponse::Handshake(reply)) => (*node, Some(reply)),
                    _ => (*node, None),
                }
            }
        });
        join_all(answers).await
    }

    /// Asks the leader whether a replica with a log must stop participating, and returns the reason if so.
    pub(crate) async fn stale_data_dir_reason(&self, replica: u64, last: u64) -> Option<String> {
        let replies = self.handshake_all(replica, false).await;
        replies.into_iter().find_map(|(_, reply)| staleness_reason(reply?.peer_record?, last))
    }

    /// Refuses to give the others up while they could still go on.
    pub(crate) async fn check_majority_is_lost(&self, replica: u64) -> Result<()> {
        let replies = self.handshake_all(replica, false).await;
        let alive = replies.iter().filter(|(_, reply)| reply.is_some_and(|reply| reply.has_log));
        let alive: Vec<String> = alive.map(|(node, _)| node.to_string()).collect();
        if (alive.len() + 1) * 2 > self.members.len() && !alive.is_empty() {
            let message = format!(
                "coordinator {} has the catalog and is running: start this one too, together they are a majority",
                alive.join(", ")
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        Ok(())
    }

    pub(crate) fn raft_member(&self, node: NodeId, replica: u64) -> Option<RaftMember> {
        let addr = self.members.iter().find(|(known, _)| *known == node).map(|(_, addr)| addr.clone())?;
        Some(RaftMember { replica, node: node.0, addr })
    }

    /// Sees to it that this coordinator's replica belongs to the group, for the life of the process.
    pub(crate) async fn maintain_membership(self, group: RaftGroup, supervisor: Supervisor) -> Result<()> {
        if is_active(Bug::EmptyCoordinatorVotes) {
            let all = self.members.iter().filter_map(|(node, _)| self.raft_member(*node, node.0));
            let begun = group.initialize(all.collect()).await;
            return begun.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()));
        }
        let mut waits_since = Instant::now();
        let mut is_told = false;
        let mut was_in = is_local_voter(&group.status());
        loop {
            let status = group.status();
            let is_in = is_local_voter(&status);
            if is_in && !std::mem::replace(&mut was_in, is_in) {
                tracing::info!("this coordinator has a vote");
            }
            if status.is_closed || is_in && status.leader.is_some() {
                waits_since = Instant::now();
                is_told = false;
            } else if !is_in || waits_since.elapsed() >= WARN_AFTER {
                let replies = self.handshake_all(group.replica_id(), !is_in).await;
                if let Some(founders) = self.bootstrap_members(&status, &replies).filter(|_| !is_in) {
                    let founded = group.initialize(founders).await;
                    founded.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
                }
                let last = status.last_index.unwrap_or(0);
                if let Some(why) = replies.iter().find_map(|(_, reply)| staleness_reason((*reply)?.peer_record?, last))
                    && is_in
                {
                    let message = format!("{why}; start this coordinator again, and it will copy the others' state");
                    return Err(Error::new(ErrorKind::Conflict, message));
                }
                if waits_since.elapsed() >= WARN_AFTER && !is_told {
                    is_told = true;
                    tracing::warn!("{}", describe_wait(is_in, &replies));
                }
            }
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                () = tokio::time::sleep(if is_in { HANDSHAKE_TIMEOUT } else { HANDSHAKE_INTERVAL }) => {} // until the next look
            }
        }
    }

    /// The first members of a new group, if this coordinator is to give birth to it: nobody has a log, and it is the first of them.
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

fn staleness_reason(known: PeerRecord, last: u64) -> Option<String> {
    match known {
        PeerRecord { is_member: false, .. } => Some("this coordinator was replaced while it was away".to_owned()),
        PeerRecord { acknowledged: Some(had), .. } if had > last => Some(format!(
            "this coordinator's directory is an old copy: its log ends at {last}, and it once reached {had}"
        )),
        _ => None,
    }
}

/// Describes what a coordinator without a group or leader is waiting for.
fn describe_wait(is_in: bool, replies: &[(NodeId, Option<HandshakeResponse>)]) -> String {
    let names = |is: &dyn Fn(&Option<HandshakeResponse>) -> bool| {
        let names = replies.iter().filter(|(_, reply)| is(reply)).map(|(node, _)| node.to_string());
        names.collect::<Vec<_>>().join(", ")
    };
    let silent = names(&Option::is_none);
    let with_log = names(&|reply| reply.is_some_and(|reply| reply.has_log));
    match (is_in, silent.is_empty(), with_log.is_empty()) {
        (true, ..) => {
            format!("the coordinators have no leader; silent: {}", if silent.is_empty() { "none" } else { &silent })
        }
        (false, false, true) => format!(
            "this coordinator's directory is empty and coordinator {silent} does not answer: it may have the \
             cluster's catalog, so no cluster is created without it; start it"
        ),
        (false, _, false) => format!(
            "this coordinator's directory is empty; coordinator {with_log} has the catalog, and will copy it here \
             once a majority of the coordinators that had it are running. If they are lost for good, see `docent \
             recover --coordinator`"
        ),
        (false, true, true) => "the coordinators are about to create a cluster".to_owned(),
    }
}

fn is_local_voter(status: &GroupStatus) -> bool {
    status.members.iter().any(|member| member.is_voter && member.member.replica == status.replica)
}

/// This coordinator's record of another's replica. Requires confirmed leadership, because a deposed leader's membership
/// may be stale.
pub(crate) async fn confirmed_peer_record(group: &RaftGroup, replica: u64, within: Duration) -> Option<PeerRecord> {
    if !group.status().is_leader() || group.read_barrier(within).await.is_err() {
        return None;
    }
    peer_record(&group.status(), replica)
}

fn peer_record(status: &GroupStatus, replica: u64) -> Option<PeerRecord> {
    // One that has not committed anything yet does not know who belongs to it.
    let is_settled = status.is_leader() && status.membership_index <= status.commit_index;
    is_settled.then(|| PeerRecord {
        is_member: status.members.iter().any(|member| member.member.replica == replica),
        acknowledged: status.acknowledged_indexes().find(|(known, _)| *known == replica).map(|(_, index)| index),
    })
}

/// The leader's next step in admitting a new replica.
#[derive(Debug, PartialEq, Eq)]
enum JoinStep {
    Wait,
    /// Let it catch up without a vote.
    AddLearner,
    /// Forget an earlier one of the same coordinator that never got a vote.
    RemoveLearner(u64),
    /// Give it the vote that the coordinator's last replica had.
    ChangeVoters(BTreeSet<u64>),
}

fn next_join_step(status: &GroupStatus, node: u64, newcomer: u64) -> JoinStep {
    if !status.is_leader() || status.membership_index > status.commit_index {
        return JoinStep::Wait;
    }
    if status.is_joint {
        return JoinStep::ChangeVoters(status.voters.iter().copied().collect());
    }
    let stale = status.members.iter().map(|member| (member.is_voter, &member.member));
    let mut stale = stale.filter(|(is_voter, member)| !is_voter && member.node == node && member.replica != newcomer);
    if let Some((_, stale)) = stale.next() {
        return JoinStep::RemoveLearner(stale.replica);
    }
    match status.members.iter().find(|member| member.member.replica == newcomer) {
        None => JoinStep::AddLearner,
        Some(member) if member.is_voter => JoinStep::Wait,
        Some(_) => {
            let matched = status.matched_indexes.get(&newcomer).copied().flatten();
            let is_near = matched.is_some_and(|matched| {
                status.last_index.unwrap_or(0).saturating_sub(matched) <= MAX_PROMOTION_LAG_ENTRIES
            });
            let others = status.members.iter().filter(|member| member.is_voter && member.member.node != node);
            let voters = others.map(|member| member.member.replica).chain([newcomer]).collect();
            if is_near { JoinStep::ChangeVoters(voters) } else { JoinStep::Wait }
        }
    }
}

/// Takes the next step of taking `newcomer` in. It greets again until it is.
pub(crate) async fn advance_join(group: &RaftGroup, newcomer: RaftMember, within: Duration) {
    let step = next_join_step(&group.status(), newcomer.node, newcomer.replica);
    let (coordinator, replica) = (newcomer.node, newcomer.replica);
    let done: std::result::Result<(), RaftError> = match &step {
        JoinStep::Wait => return,
        JoinStep::AddLearner => group.add_learner(newcomer, within).await,
        JoinStep::RemoveLearner(stale) => group.remove_learner(*stale, within).await,
        JoinStep::ChangeVoters(voters) => group.change_voters(voters.clone(), within).await,
    };
    match done {
        Ok(()) => tracing::info!(coordinator, replica, ?step, "a coordinator comes with an empty directory"),
        Err(error) => tracing::debug!(coordinator, replica, ?step, %error, "a coordinator was not taken in yet"),
    }
}

/// The replica of a new directory. Its last two digits are the coordinator's id.
pub(crate) fn new_replica_id(coordinator: u64, random: [u8; 4]) -> u64 {
    /// Enough that no two directories of a coordinator meet, few enough for 32 bits.
    const DRAWS: u64 = 1 << 25;
    if is_active(Bug::EmptyCoordinatorVotes) {
        return coordinator;
    }
    coordinator + 100 * (1 + u64::from(u32::from_le_bytes(random)) % DRAWS)
}

#[cfg(test)]
mod tests;

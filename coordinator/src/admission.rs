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

use docent_proto::internal::Service;
use docent_proto::internal::coordinator::{GreetReply, Greeting, Known, Request, Response};
use docent_raft::{Error as RaftError, Group, Member, Status};
use docent_rpc::Peers;
use docent_runtime::{Deadline, Supervisor};
use docent_types::sabotage::{Bug, is};
use docent_types::{Error, Kind, NodeId, Result, codec};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for one coordinator's reply to a greeting.
const GREET_WITHIN: Duration = Duration::from_secs(1);
/// Pause between greetings.
const PAUSE: Duration = Duration::from_millis(100);
/// After so long without a group, or without its leader, something is worth a word.
const PATIENCE: Duration = Duration::from_secs(10);
/// A newcomer gets its vote when it lacks at most so many entries.
const LAG_MAX: u64 = 64;

/// All coordinators, as one of them reaches them.
#[derive(Clone)]
pub(crate) struct Council {
    pub(crate) me: NodeId,
    /// The internal address of each, in the order of their ids.
    pub(crate) members: Vec<(NodeId, String)>,
    pub(crate) peers: Peers,
}

impl Council {
    /// Greets every other coordinator and collects the replies; `None` for one that does not answer.
    async fn greet(&self, replica: u64, is_new: bool) -> Vec<(NodeId, Option<GreetReply>)> {
        let greeting = Request::Greet(Greeting { coordinator: self.me, replica, is_new });
        let body = codec::encode(&greeting);
        let others = self.members.iter().filter(|(node, _)| *node != self.me);
        let answers = others.map(|(node, addr)| {
            let call = self.peers.call_address(addr, Service::Coordinator, body.clone(), Deadline::after(GREET_WITHIN));
            async move {
                let answer = call.await.and_then(|answer| codec::decode("a coordinator's answer", &answer));
                match answer {
                    Ok(Response::Greeted(reply)) => (*node, Some(reply)),
                    _ => (*node, None),
                }
            }
        });
        join_all(answers).await
    }

    /// Asks the leader whether a replica with a log must stop participating, and returns the reason if so.
    pub(crate) async fn outdated(&self, replica: u64, last: u64) -> Option<String> {
        let replies = self.greet(replica, false).await;
        replies.into_iter().find_map(|(_, reply)| outdated(reply?.of_you?, last))
    }

    /// Refuses to give the others up while they could still go on.
    pub(crate) async fn check_lost(&self, replica: u64) -> Result<()> {
        let replies = self.greet(replica, false).await;
        let alive = replies.iter().filter(|(_, reply)| reply.is_some_and(|reply| reply.has_log));
        let alive: Vec<String> = alive.map(|(node, _)| node.to_string()).collect();
        if (alive.len() + 1) * 2 > self.members.len() && !alive.is_empty() {
            let message = format!(
                "coordinator {} has the catalog and is running: start this one too, together they are a majority",
                alive.join(", ")
            );
            return Err(Error::new(Kind::Conflict, message));
        }
        Ok(())
    }

    pub(crate) fn member(&self, node: NodeId, replica: u64) -> Option<Member> {
        let addr = self.members.iter().find(|(known, _)| *known == node).map(|(_, addr)| addr.clone())?;
        Some(Member { replica, node: node.0, addr })
    }

    /// Sees to it that this coordinator's replica belongs to the group, for the life of the process.
    pub(crate) async fn attend(self, group: Group, supervisor: Supervisor) -> Result<()> {
        if is(Bug::EmptyCoordinatorVotes) {
            let all = self.members.iter().filter_map(|(node, _)| self.member(*node, node.0));
            let begun = group.initialize(all.collect()).await;
            return begun.map_err(|error| Error::new(Kind::Internal, error.to_string()));
        }
        let mut waits_since = Instant::now();
        let mut is_told = false;
        let mut was_in = votes(&group.status());
        loop {
            let status = group.status();
            let is_in = votes(&status);
            if is_in && !std::mem::replace(&mut was_in, is_in) {
                tracing::info!("this coordinator has a vote");
            }
            if status.is_closed || is_in && status.leader.is_some() {
                waits_since = Instant::now();
                is_told = false;
            } else if !is_in || waits_since.elapsed() >= PATIENCE {
                let replies = self.greet(group.replica(), !is_in).await;
                if let Some(founders) = self.founders(&status, &replies).filter(|_| !is_in) {
                    let founded = group.initialize(founders).await;
                    founded.map_err(|error| Error::new(Kind::Internal, error.to_string()))?;
                }
                let last = status.last_log.unwrap_or(0);
                if let Some(why) = replies.iter().find_map(|(_, reply)| outdated((*reply)?.of_you?, last))
                    && is_in
                {
                    let message = format!("{why}; start this coordinator again, and it will copy the others' state");
                    return Err(Error::new(Kind::Conflict, message));
                }
                if waits_since.elapsed() >= PATIENCE && !is_told {
                    is_told = true;
                    tracing::warn!("{}", waiting(is_in, &replies));
                }
            }
            tokio::select! {
                () = supervisor.cancelled() => return Ok(()),
                () = tokio::time::sleep(if is_in { GREET_WITHIN } else { PAUSE }) => {} // until the next look
            }
        }
    }

    /// The first members of a new group, if this coordinator is to give birth to it: nobody has a log, and it is the first of them.
    fn founders(&self, status: &Status, replies: &[(NodeId, Option<GreetReply>)]) -> Option<Vec<Member>> {
        let is_first = self.members.first().is_some_and(|(first, _)| *first == self.me);
        if !is_first || status.last_log.is_some() {
            return None;
        }
        let others = replies.iter().map(|(node, reply)| {
            let replica = reply.filter(|reply| !reply.has_log)?.replica;
            self.member(*node, replica)
        });
        [self.member(self.me, status.replica)].into_iter().chain(others).collect()
    }
}

fn outdated(known: Known, last: u64) -> Option<String> {
    match known {
        Known { is_member: false, .. } => Some("this coordinator was replaced while it was away".to_owned()),
        Known { acknowledged: Some(had), .. } if had > last => Some(format!(
            "this coordinator's directory is an old copy: its log ends at {last}, and it once reached {had}"
        )),
        _ => None,
    }
}

/// Describes what a coordinator without a group or leader is waiting for.
fn waiting(is_in: bool, replies: &[(NodeId, Option<GreetReply>)]) -> String {
    let names = |is: &dyn Fn(&Option<GreetReply>) -> bool| {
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

fn votes(status: &Status) -> bool {
    status.members.iter().any(|member| member.is_voter && member.member.replica == status.replica)
}

/// This coordinator's record of another's replica. Requires confirmed leadership, because a deposed leader's membership
/// may be stale.
pub(crate) async fn known_by(group: &Group, replica: u64, within: Duration) -> Option<Known> {
    if !group.status().is_leader() || group.read_barrier(within).await.is_err() {
        return None;
    }
    known(&group.status(), replica)
}

fn known(status: &Status, replica: u64) -> Option<Known> {
    // One that has not committed anything yet does not know who belongs to it.
    let is_settled = status.is_leader() && status.membership_index <= status.committed;
    is_settled.then(|| Known {
        is_member: status.members.iter().any(|member| member.member.replica == replica),
        acknowledged: status.acknowledged().find(|(known, _)| *known == replica).map(|(_, index)| index),
    })
}

/// The leader's next step in admitting a new replica.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    /// Let it catch up without a vote.
    Add,
    /// Forget an earlier one of the same coordinator that never got a vote.
    Drop(u64),
    /// Give it the vote that the coordinator's last replica had.
    Swap(BTreeSet<u64>),
}

fn next(status: &Status, node: u64, newcomer: u64) -> Step {
    if !status.is_leader() || status.membership_index > status.committed {
        return Step::Wait;
    }
    if status.is_joint {
        return Step::Swap(status.voters.iter().copied().collect());
    }
    let stale = status.members.iter().map(|member| (member.is_voter, &member.member));
    let mut stale = stale.filter(|(is_voter, member)| !is_voter && member.node == node && member.replica != newcomer);
    if let Some((_, stale)) = stale.next() {
        return Step::Drop(stale.replica);
    }
    match status.members.iter().find(|member| member.member.replica == newcomer) {
        None => Step::Add,
        Some(member) if member.is_voter => Step::Wait,
        Some(_) => {
            let matched = status.matched.get(&newcomer).copied().flatten();
            let is_near =
                matched.is_some_and(|matched| status.last_log.unwrap_or(0).saturating_sub(matched) <= LAG_MAX);
            let others = status.members.iter().filter(|member| member.is_voter && member.member.node != node);
            let voters = others.map(|member| member.member.replica).chain([newcomer]).collect();
            if is_near { Step::Swap(voters) } else { Step::Wait }
        }
    }
}

/// Takes the next step of taking `newcomer` in. It greets again until it is.
pub(crate) async fn take_in(group: &Group, newcomer: Member, within: Duration) {
    let step = next(&group.status(), newcomer.node, newcomer.replica);
    let (coordinator, replica) = (newcomer.node, newcomer.replica);
    let done: std::result::Result<(), RaftError> = match &step {
        Step::Wait => return,
        Step::Add => group.add_learner(newcomer, within).await,
        Step::Drop(stale) => group.remove_learner(*stale, within).await,
        Step::Swap(voters) => group.change_replicas(voters.clone(), within).await,
    };
    match done {
        Ok(()) => tracing::info!(coordinator, replica, ?step, "a coordinator comes with an empty directory"),
        Err(error) => tracing::debug!(coordinator, replica, ?step, %error, "a coordinator was not taken in yet"),
    }
}

/// The replica of a new directory. Its last two digits are the coordinator's id.
pub(crate) fn draw(coordinator: u64, random: [u8; 4]) -> u64 {
    /// Enough that no two directories of a coordinator meet, few enough for 32 bits.
    const DRAWS: u64 = 1 << 25;
    if is(Bug::EmptyCoordinatorVotes) {
        return coordinator;
    }
    coordinator + 100 * (1 + u64::from(u32::from_le_bytes(random)) % DRAWS)
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;

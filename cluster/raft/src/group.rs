//! The handle of one group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use docent_journal::{GroupLog, Journal};
use docent_runtime::disk::{DiskReserve, DiskSpaceLevel as Free};
use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, ForwardReason, InitializeError, RaftError};
use openraft::raft::ClientWriteResult;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::compaction::LogCompactor;
use crate::leader_contact::LeaderContact;
use crate::raft_metrics::RaftMetrics;
use crate::read_barrier::{self, ReadGuard};
use crate::read_leases::ReadLeases;
use crate::type_config::{
    LogId, OpaquePayload, ProposalPermits, ProposalResponder, Raft, ReplicaAddress, TypeConfig, leader_hint,
};
use crate::{GroupError, GroupStatus, LogEntryId, ProposeError, RaftMember, RaftOptions, ReadError, log_store, record};

/// First and longest wait before a proposal that met an expired lease is submitted again.
const LEASE_RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));
/// The retry delay suggested when the group is overloaded: about one journal sync and one round trip.
const OVERLOAD_RETRY_AFTER_MS: u64 = 20;
/// The retry delay suggested when the disk is full, and the interval between probes of a full journal.
const DISK_FULL_RETRY_AFTER_MS: u64 = 1_000;
/// A transfer starts when the target lacks at most this many entries: it must have the rest before it may stand.
const MAX_TRANSFER_LAG_ENTRIES: u64 = 64;

/// A proposal that is committed and applied here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedProposal {
    /// Its log index.
    pub index: u64,
    /// Term of its entry.
    pub term: u64,
    /// The state machine's response.
    pub response: Bytes,
}

/// One group's replica in this process. Clones share it.
#[derive(Clone)]
pub struct RaftGroup {
    inner: Arc<RaftGroupInner>,
}

pub(crate) struct RaftGroupInner {
    pub(crate) group_id: u64,
    pub(crate) replica_id: u64,
    pub(crate) raft: Raft,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) status: watch::Receiver<GroupStatus>,
    pub(crate) metrics: RaftMetrics,
    pub(crate) compactor: Arc<LogCompactor>,
    pub(crate) proposal_permits: Arc<Semaphore>,
    pub(crate) proposal_byte_permits: Arc<Semaphore>,
    /// The term in which this replica, as leader, last began to hand over.
    pub(crate) last_transfer_term: AtomicU64,
    /// Tracks the last time this replica had everything its leader had committed.
    pub(crate) leader_contact: Mutex<LeaderContact>,
    pub(crate) leases: Arc<ReadLeases>,
    pub(crate) journal_space: JournalSpace,
    /// Replicas that say that their disk is full.
    pub(crate) disk_full_replicas: DiskFullReplicas,
    /// Set once; ends the group's tasks.
    pub(crate) closed: watch::Sender<bool>,
}

/// Replicas whose last answer said that their disk is full. A hint: it saves proposals and transfers that could not succeed.
#[derive(Clone, Default)]
pub(crate) struct DiskFullReplicas(Arc<Mutex<BTreeSet<u64>>>);

impl DiskFullReplicas {
    pub(crate) fn record(&self, replica: u64, is_full: bool) {
        let mut full = self.lock();
        if is_full {
            full.insert(replica);
        } else {
            full.remove(&replica);
        }
    }

    fn contains(&self, replica: u64) -> bool {
        self.lock().contains(&replica)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The room that the process keeps back on its disk, once somebody has said so.
pub(crate) type SharedDiskReserve = Arc<OnceLock<DiskReserve>>;

/// Whether this process should take no more data.
pub(crate) fn is_disk_low(kept: &SharedDiskReserve) -> bool {
    kept.get().is_some_and(|reserve| reserve.space_level() <= Free::Low)
}

/// Whether the journal can take more, as one group sees it.
pub(crate) struct JournalSpace {
    pub(crate) journal: Journal,
    pub(crate) log: GroupLog,
    /// The last time any group in the process probed the full journal.
    pub(crate) last_probe_at: Arc<Mutex<Option<Instant>>>,
    pub(crate) disk_reserve: SharedDiskReserve,
}

impl JournalSpace {
    /// Whether the disk is full. Only a write finds out that it no longer is, and only writes are refused: so once in a while the
    /// committed position, a few bytes, is written again.
    fn is_full(&self) -> bool {
        let is_out = self.disk_reserve.get().is_some_and(|reserve| reserve.space_level() == Free::Exhausted);
        if !self.journal.is_full() {
            return is_out;
        }
        let mut asked = self.last_probe_at.lock().unwrap_or_else(PoisonError::into_inner);
        if asked.is_none_or(|at| at.elapsed() >= Duration::from_millis(DISK_FULL_RETRY_AFTER_MS)) {
            *asked = Some(Instant::now());
            // What raft writes meanwhile may be newer; an older position is safe too.
            let committed = self.log.state().committed.unwrap_or_else(|| record::encode(&None::<LogId>));
            self.log.save_committed(committed, None);
        }
        true
    }
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("group", &self.inner.group_id).field("replica", &self.inner.replica_id).finish()
    }
}

/// The outcome of one submission.
enum SubmitOutcome {
    Finished(Result<CommittedProposal, ProposeError>),
    LeaseExpired,
}

impl RaftGroup {
    pub(crate) fn new(shared: RaftGroupInner) -> Self {
        Self { inner: Arc::new(shared) }
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    pub(crate) fn options(&self) -> &RaftOptions {
        &self.inner.options
    }

    pub(crate) fn leases(&self) -> &ReadLeases {
        &self.inner.leases
    }

    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.inner.last_transfer_term.load(Ordering::Acquire) >= term
    }

    pub(crate) fn inner(&self) -> &RaftGroupInner {
        &self.inner
    }

    /// The leader was accepted here at `at`, when it had committed `commit`.
    pub(crate) fn record_leader_contact(&self, at: Instant, commit: u64) {
        self.leader_contact().record(at, commit, crate::status::current_applied_index(self.raft()));
    }

    /// Records a leader's own freshness, so that it is still known after the leader steps down.
    pub(crate) fn record_own_leader_contact(&self) {
        if let Some((at, commit)) = crate::status::own_leader_contact(self.raft()) {
            self.record_leader_contact(at, commit);
        }
    }

    fn leader_contact(&self) -> MutexGuard<'_, LeaderContact> {
        self.inner.leader_contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this replica came back so lately that a leader which it acknowledged before may still count on it: openraft
    /// forgets over a restart that it promised to vote for no other.
    pub(crate) fn should_reject_votes(&self) -> bool {
        self.leases().is_in_election_blackout(Instant::now())
    }

    /// Bounds this replica's staleness: milliseconds since the latest contact whose commits are all applied here. A
    /// contact is a message from the leader or, on the leader, a quorum acknowledgement; `None` before the first one.
    /// The value grows on an isolated leader, on replicas cut off from any leader, and on reachable replicas that get
    /// no entries. A leader change does not reset it.
    pub fn millis_since_leader_contact(&self) -> Option<u64> {
        self.record_own_leader_contact();
        let contact = self.leader_contact().last_caught_up_at(crate::status::current_applied_index(self.raft()));
        let contact = contact.map(|at| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX));
        // Where every disk is full, a new leader commits nothing of its own, and is acknowledged all the same.
        crate::status::current_millis_since_quorum_ack(self.raft()).into_iter().chain(contact).min()
    }

    /// The group's id.
    pub fn id(&self) -> u64 {
        self.inner.group_id
    }

    /// This replica's id.
    pub fn replica_id(&self) -> u64 {
        self.inner.replica_id
    }

    /// The status now.
    pub fn status(&self) -> GroupStatus {
        self.inner.status.borrow().clone()
    }

    /// The applied index of [`RaftGroup::status`], 0 for none, without a copy of the members.
    pub fn applied_index(&self) -> u64 {
        self.inner.status.borrow().applied_index.unwrap_or(0)
    }

    /// The term, likewise.
    pub(crate) fn term(&self) -> u64 {
        self.inner.status.borrow().term
    }

    /// The last entry of this replica's log; `None` where it never had one. Of several survivors the one with the highest has all that was
    /// acknowledged, as far as any of them has it.
    pub fn last_entry_id(&self) -> Option<LogEntryId> {
        log_store::last_entry_id(&self.inner.journal_space.log)
    }

    /// This group's part of the node's journal.
    pub(crate) fn journal(&self) -> &GroupLog {
        &self.inner.journal_space.log
    }

    /// The status and its changes. Only the last one is kept. The sender ends with the group.
    pub fn watch_status(&self) -> watch::Receiver<GroupStatus> {
        self.inner.status.clone()
    }

    /// Gives a new group its first voters. Every one of them calls this with the same set; calling it again, or on a
    /// group that has a log already, changes nothing and is `Ok`.
    ///
    /// # Errors
    /// [`GroupError::Membership`] if this replica is not among `members`, [`GroupError::Fatal`].
    pub async fn initialize(&self, members: Vec<RaftMember>) -> Result<(), GroupError> {
        let members: BTreeMap<u64, ReplicaAddress> =
            members.iter().map(|member| (member.replica, ReplicaAddress::from_member(member))).collect();
        match self.raft().initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(error))) => Err(self.membership_error(&error)),
            Err(RaftError::Fatal(error)) => Err(self.fatal_error(&error)),
        }
    }

    /// Proposes a command and waits until it is committed and applied here. A write that meets the short time after an
    /// election in which the leader is not yet sure of itself waits it out, within `within`.
    ///
    /// # Errors
    /// See [`ProposeError`]; only some leave the outcome unknown. The in-flight limits hold until raft is done with
    /// the entry, even if the caller stopped waiting.
    pub async fn propose(&self, payload: Bytes, within: Duration) -> Result<CommittedProposal, ProposeError> {
        let started = Instant::now();
        let result = self.propose_until(payload, started + within).await;
        let outcome = match &result {
            Ok(_) => &self.inner.metrics.proposals_committed,
            Err(error) if error.is_outcome_unknown() => &self.inner.metrics.proposals_unknown,
            Err(_) => &self.inner.metrics.proposals_rejected,
        };
        self.inner.metrics.record_proposal(outcome, started.elapsed());
        result
    }

    async fn propose_until(&self, payload: Bytes, until: Instant) -> Result<CommittedProposal, ProposeError> {
        let room = Arc::new(self.acquire_proposal_permits(payload.len())?);
        // Without a quorum the lease never comes back; better to say so than to hold the caller.
        let patience = Instant::now() + Duration::from_millis(2 * self.options().election_timeout_max_ms);
        let mut wait = LEASE_RETRY_BACKOFF.0;
        loop {
            match self.submit(payload.clone(), Arc::clone(&room), until).await {
                SubmitOutcome::Finished(Ok(committed)) => return self.wait_for_previous_lease(committed, until).await,
                SubmitOutcome::Finished(refused) => return refused,
                SubmitOutcome::LeaseExpired if Instant::now() + wait < until.min(patience) => {
                    tokio::time::sleep(wait).await;
                    wait = (wait * 2).min(LEASE_RETRY_BACKOFF.1);
                }
                SubmitOutcome::LeaseExpired => return Err(ProposeError::NotLeader { group: self.id(), hint: None }),
            }
        }
    }

    /// Holds an answer back while the leader before this one may still read without it.
    async fn wait_for_previous_lease(
        &self,
        committed: CommittedProposal,
        until: Instant,
    ) -> Result<CommittedProposal, ProposeError> {
        let reason = "the read lease of the leader before has not ended yet";
        match self.leases().earliest_serving_time(Instant::now(), committed.term) {
            Some(from) if from >= until => Err(ProposeError::Unknown { group: self.id(), reason }),
            Some(from) => {
                tokio::time::sleep_until(from).await; // what it waits for is the time itself
                Ok(committed)
            }
            None => Ok(committed),
        }
    }

    /// Takes room for a proposal, or says that there is none.
    fn acquire_proposal_permits(&self, bytes: usize) -> Result<ProposalPermits, ProposeError> {
        let (group, bytes_max) = (self.id(), self.inner.options.payload_bytes_max);
        let too_large = || ProposeError::TooLarge { group, bytes, bytes_max };
        let overloaded = |_| ProposeError::Overloaded { group, retry_after_ms: OVERLOAD_RETRY_AFTER_MS };
        let size = u32::try_from(bytes).ok().filter(|_| bytes <= bytes_max).ok_or_else(too_large)?;
        // What room is left is for votes and for what is in flight; reads go on.
        if self.inner.journal_space.is_full() || !self.has_quorum_with_free_space() {
            return Err(ProposeError::Overloaded { group, retry_after_ms: DISK_FULL_RETRY_AFTER_MS });
        }
        let count = Arc::clone(&self.inner.proposal_permits).try_acquire_owned().map_err(overloaded)?;
        let bytes = Arc::clone(&self.inner.proposal_byte_permits).try_acquire_many_owned(size).map_err(overloaded)?;
        Ok(ProposalPermits { _count: count, _bytes: bytes })
    }

    /// Whether this process should take no more data.
    pub(crate) fn is_disk_low(&self) -> bool {
        is_disk_low(&self.inner.journal_space.disk_reserve)
    }

    /// Whether a replica can take data, as far as this leader has heard.
    pub fn has_free_space(&self, replica: u64) -> bool {
        !self.inner.disk_full_replicas.contains(replica)
    }

    /// A proposal that too few replicas would take is better refused than left without an outcome.
    fn has_quorum_with_free_space(&self) -> bool {
        if self.inner.disk_full_replicas.lock().is_empty() {
            return true;
        }
        let status = self.inner.status.borrow();
        let voters = status.members.iter().filter(|member| member.is_voter);
        let able = voters.clone().filter(|member| self.has_free_space(member.member.replica)).count();
        2 * able > voters.count()
    }

    async fn submit(&self, payload: Bytes, room: Arc<ProposalPermits>, until: Instant) -> SubmitOutcome {
        let group = self.id();
        let (sender, receiver) = oneshot::channel::<ClientWriteResult<TypeConfig>>();
        let write =
            self.raft().client_write_ff(OpaquePayload(payload), Some(ProposalResponder { sender, permits: room }));
        match timeout_at(until, write).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                return SubmitOutcome::Finished(Err(ProposeError::Fatal { group, message: error.to_string() }));
            }
            // openraft's own queue was full all the time: it never got the proposal.
            Err(_) => {
                return SubmitOutcome::Finished(Err(ProposeError::Overloaded {
                    group,
                    retry_after_ms: OVERLOAD_RETRY_AFTER_MS,
                }));
            }
        }
        let unknown = |reason| SubmitOutcome::Finished(Err(ProposeError::Unknown { group, reason }));
        match timeout_at(until, receiver).await {
            Err(_) => unknown("no answer within the deadline"),
            Ok(Err(_)) => unknown("the group stopped"),
            Ok(Ok(Ok(written))) => SubmitOutcome::Finished(Ok(CommittedProposal {
                index: written.log_id.index,
                term: written.log_id.leader_id.term,
                response: written.data.0,
            })),
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(forward)))) => match forward.reason {
                ForwardReason::LeaseExpired => SubmitOutcome::LeaseExpired,
                _ => SubmitOutcome::Finished(Err(ProposeError::NotLeader { group, hint: leader_hint(forward) })),
            },
            Ok(Ok(Err(ClientWriteError::LogEntryDiscarded(_)))) => unknown("leadership was lost"),
            // Neither is possible for a plain proposal; unknown is the answer that is never wrong.
            Ok(Ok(Err(_))) => unknown("raft gave an unexpected answer"),
        }
    }

    /// Waits until this replica, as leader, may read everything acknowledged before now.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_barrier(&self, within: Duration) -> Result<ReadGuard, ReadError> {
        read_barrier::wait_for_read_barrier(self, within).await
    }

    /// Adds a replica without a vote, which then catches up (watch `GroupStatus::matched`). Adding it again is `Ok`.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`], [`GroupError::Membership`], [`GroupError::TimedOut`] (it may still happen), [`GroupError::Fatal`].
    pub async fn add_learner(&self, member: RaftMember, within: Duration) -> Result<(), GroupError> {
        let nodes = BTreeMap::from([(member.replica, ReplicaAddress::from_member(&member))]);
        self.change_membership(ChangeMembers::AddNodes(nodes), true, "add a learner", within).await
    }

    /// Makes exactly these replicas the voters (joint consensus; each must be a member already) and forgets replicas
    /// that lost their vote. Asking again for the same set finishes a change that was interrupted half way.
    ///
    /// # Errors
    /// As [`RaftGroup::add_learner`].
    pub async fn change_voters(&self, voters: BTreeSet<u64>, within: Duration) -> Result<(), GroupError> {
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters), false, "change its voters", within).await
    }

    /// Forgets a learner.
    ///
    /// # Errors
    /// As [`RaftGroup::add_learner`].
    pub async fn remove_learner(&self, replica: u64, within: Duration) -> Result<(), GroupError> {
        self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([replica])), false, "remove a learner", within)
            .await
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<u64, ReplicaAddress>,
        retain: bool,
        what: &'static str,
        within: Duration,
    ) -> Result<(), GroupError> {
        let group = self.id();
        let until = Instant::now() + within;
        let mut wait = LEASE_RETRY_BACKOFF.0;
        loop {
            let changed = timeout_at(until, self.raft().change_membership(change.clone(), retain)).await;
            let error = match changed {
                Err(_) => return Err(GroupError::TimedOut { group, what }),
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(RaftError::Fatal(error))) => return Err(self.fatal_error(&error)),
                Ok(Err(RaftError::APIError(error))) => error,
            };
            match error {
                ClientWriteError::ForwardToLeader(forward) if forward.reason == ForwardReason::LeaseExpired => {
                    if Instant::now() + wait >= until {
                        return Err(GroupError::NotLeader { group, hint: None });
                    }
                    tokio::time::sleep(wait).await;
                    wait = (wait * 2).min(LEASE_RETRY_BACKOFF.1);
                }
                ClientWriteError::ForwardToLeader(forward) => {
                    return Err(GroupError::NotLeader { group, hint: leader_hint(forward) });
                }
                ClientWriteError::LogEntryDiscarded(_) => return Err(GroupError::TimedOut { group, what }),
                ClientWriteError::ChangeMembershipError(error) => return Err(self.membership_error(&error)),
                ClientWriteError::PreconditionFailed(error) => return Err(self.membership_error(&error)),
            }
        }
    }

    /// Hands leadership to another voter and waits until that one leads. It is first given time to catch up; from then
    /// until the new leader is there, this group takes no proposals.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`] if this replica does not lead, [`GroupError::Membership`] if `to` has no vote,
    /// [`GroupError::TimedOut`] (somebody, maybe `to`, will lead after the next election), [`GroupError::Fatal`].
    pub async fn transfer_leadership(&self, to: u64, within: Duration) -> Result<(), GroupError> {
        let until = Instant::now() + within;
        let mut watch = self.watch_status();
        let ready = |status: &GroupStatus| {
            let lag = status.last_index.zip(status.matched_indexes.get(&to).copied().flatten());
            let is_near = lag.is_some_and(|(last, matched)| last.saturating_sub(matched) <= MAX_TRANSFER_LAG_ENTRIES);
            !status.is_leader() || is_near || to == self.replica_id() || status.fatal_error.is_some()
        };
        let status = self.wait_for_status(&mut watch, until, "bring the new leader up to date", ready).await?;
        if status.leader.as_ref().is_some_and(|leader| leader.replica == to) {
            return Ok(());
        }
        if !status.is_leader() {
            return Err(GroupError::NotLeader { group: self.id(), hint: status.leader });
        }
        if !status.members.iter().any(|member| member.is_voter && member.member.replica == to) {
            return Err(self.membership_error(&format!("replica {to} has no vote")));
        }
        if !self.has_free_space(to) {
            return Err(self.membership_error(&format!("the disk of replica {to} is full")));
        }
        // The next leader takes for granted that every earlier one has stopped reading.
        if let Some(from) = self.leases().earliest_serving_time(Instant::now(), status.term) {
            if from >= until {
                return Err(GroupError::TimedOut {
                    group: self.id(),
                    what: "wait for the read lease of the leader before",
                });
            }
            tokio::time::sleep_until(from).await; // what it waits for is the time itself
        }
        self.inner.last_transfer_term.fetch_max(status.term, Ordering::AcqRel);
        self.raft().trigger().transfer_leader(to).await.map_err(|error| self.fatal_error(&error))?;
        let done = |status: &GroupStatus| status.leader.as_ref().is_some_and(|leader| leader.replica == to);
        self.wait_for_status(&mut watch, until, "hand over its leadership", done).await.map(drop)
    }

    async fn wait_for_status(
        &self,
        watch: &mut watch::Receiver<GroupStatus>,
        until: Instant,
        what: &'static str,
        is_there: impl Fn(&GroupStatus) -> bool,
    ) -> Result<GroupStatus, GroupError> {
        let over = |status: &GroupStatus| is_there(status) || status.fatal_error.is_some() || status.is_closed;
        let found = timeout_at(until, watch.wait_for(over)).await;
        let status = match found {
            Err(_) => return Err(GroupError::TimedOut { group: self.id(), what }),
            Ok(Err(_)) => return Err(self.fatal_error(&"its tasks have ended")),
            Ok(Ok(status)) => status.clone(),
        };
        match &status.fatal_error {
            Some(message) => Err(self.fatal_error(message)),
            None if status.is_closed => Err(self.fatal_error(&"it is closed")),
            None => Ok(status),
        }
    }

    /// Makes a snapshot now and returns the index it reaches; `None` if nothing is applied yet. Also purges what the
    /// margin allows.
    ///
    /// # Errors
    /// [`GroupError::Storage`], [`GroupError::StateMachine`], [`GroupError::Fatal`]; the group goes on after the first two.
    pub async fn snapshot_now(&self) -> Result<Option<u64>, GroupError> {
        let index = self.inner.compactor.build_snapshot().await?;
        self.inner.compactor.purge().await?;
        Ok(index)
    }

    /// Stands for election now (with a pre-vote). For tests and for a start after an orderly stop.
    ///
    /// # Errors
    /// [`GroupError::Fatal`].
    pub async fn campaign(&self) -> Result<(), GroupError> {
        self.raft().trigger().elect(true).await.map_err(|error| self.fatal_error(&error))
    }

    fn fatal_error(&self, error: &dyn fmt::Display) -> GroupError {
        GroupError::Fatal { group: self.id(), message: error.to_string() }
    }

    fn membership_error(&self, error: &dyn fmt::Display) -> GroupError {
        GroupError::Membership { group: self.id(), message: error.to_string() }
    }
}

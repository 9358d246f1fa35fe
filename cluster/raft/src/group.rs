//! [`RaftGroup`], the handle through which a local replica is used: proposals, reads, membership changes and leadership
//! transfers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use docent_journal::{GroupLog, Journal};
use docent_runtime::disk::DiskSpaceLevel;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, InitializeError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::TypeConfigExt;
use openraft::{ChangeMembers, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::compaction::LogCompactor;
use crate::disk_space::{SharedDiskReserve, is_disk_low};
use crate::freshness::{self, LeaderProgress, elapsed_ms};
use crate::leader_contact::LeaderContact;
use crate::raft_metrics::RaftMetrics;
use crate::read_barrier::{self, PassedBarrier, ReadGuard};
use crate::read_leases::{LeaseHolder, ReadLeases, lease_holder};
use crate::sleep::ReplicaSleep;
use crate::stalls::StallDetector;
use crate::status::last_acknowledged_at;
use crate::type_config::{
    LogId, OpaquePayload, OpenraftMetrics, ProposalPermits, ProposalResponder, Raft, ReplicaAddress, TypeConfig, Vote,
    leader_hint,
};
use crate::{GroupError, GroupStatus, LogEntryId, ProposeError, RaftMember, RaftOptions, ReadError, log_store, record};

/// The retry delay suggested when the group is overloaded: about one journal sync and one round trip.
const OVERLOAD_RETRY_AFTER_MS: u64 = 20;
/// The retry delay suggested when the disk is full, and the interval between probes of a full journal.
const DISK_FULL_RETRY_AFTER_MS: u64 = 1_000;
/// A leadership transfer starts once the target lags by at most this many entries. Proposals are rejected while it
/// catches up on the rest.
const MAX_TRANSFER_LAG_ENTRIES: u64 = 64;

/// A proposal that has been committed, and applied on this replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedProposal {
    /// The log index of its entry.
    pub index: u64,
    /// The term of its entry.
    pub term: u64,
    /// The state machine's response.
    pub response: Bytes,
}

/// A handle to this process's replica of one Raft group. Clones share it.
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
    pub(crate) role_changes: watch::Receiver<()>,
    pub(crate) metrics: RaftMetrics,
    pub(crate) compactor: Arc<LogCompactor>,
    pub(crate) proposal_permits: Arc<Semaphore>,
    pub(crate) proposal_byte_permits: Arc<Semaphore>,
    /// The last term in which this replica started to transfer its leadership.
    pub(crate) last_transfer_term: AtomicU64,
    /// Tracks the last time this replica had everything its leader had committed.
    pub(crate) leader_contact: Mutex<LeaderContact>,
    /// See [`RaftGroup::acknowledged_index`].
    pub(crate) acknowledged_index: Arc<AtomicU64>,
    pub(crate) stalls: StallDetector,
    pub(crate) leases: Arc<ReadLeases>,
    pub(crate) sleep: Arc<ReplicaSleep>,
    /// True if another of the initial voters has a higher id, and should become the first leader.
    pub(crate) defers_first_election: Arc<AtomicBool>,
    pub(crate) last_barrier: Mutex<Option<PassedBarrier>>,
    pub(crate) journal_space: JournalSpace,
    pub(crate) disk_full_replicas: DiskFullReplicas,
    /// Becomes true when the group is closed, which stops its compaction task.
    pub(crate) closed: watch::Sender<bool>,
}

/// The replicas whose last response reported a full disk. The leader uses this as a hint to reject proposals and
/// transfers that cannot succeed.
#[derive(Clone, Default)]
pub(crate) struct DiskFullReplicas(Arc<Mutex<BTreeSet<u64>>>);

impl DiskFullReplicas {
    pub(crate) fn record(&self, replica: u64, is_full: bool) {
        let mut replicas = self.0.lock();
        if is_full {
            replicas.insert(replica);
        } else {
            replicas.remove(&replica);
        }
    }

    fn contains(&self, replica: u64) -> bool {
        self.0.lock().contains(&replica)
    }

    fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Checks for one group whether the journal has space for proposals.
pub(crate) struct JournalSpace {
    pub(crate) journal: Journal,
    pub(crate) log: GroupLog,
    /// The last time any group in the process probed the full journal.
    pub(crate) last_probe_at: Arc<Mutex<Option<Instant>>>,
    pub(crate) disk_reserve: SharedDiskReserve,
}

impl JournalSpace {
    /// Returns true if the journal is full or the disk reserve is exhausted.
    ///
    /// The journal notices free space only when it writes, but proposals are rejected while it is full. To break that
    /// cycle, this periodically rewrites the committed log id as a probe, which takes only a few bytes.
    fn is_full(&self) -> bool {
        let is_reserve_exhausted =
            self.disk_reserve.get().is_some_and(|reserve| reserve.space_level() == DiskSpaceLevel::Exhausted);
        if !self.journal.is_full() {
            return is_reserve_exhausted;
        }

        let mut last_probe_at = self.last_probe_at.lock();
        if last_probe_at.is_none_or(|time| time.elapsed() >= Duration::from_millis(DISK_FULL_RETRY_AFTER_MS)) {
            *last_probe_at = Some(Instant::now());
            // This may overwrite a newer value that openraft has just saved, but an older committed log id is safe.
            let committed = self.log.state().committed.unwrap_or_else(|| record::encode(&None::<LogId>));
            self.log.save_committed(committed, None);
        }
        true
    }
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup")
            .field("group", &self.inner.group_id)
            .field("replica", &self.inner.replica_id)
            .finish()
    }
}

/// The outcome of submitting a proposal to openraft once.
enum SubmitOutcome {
    Committed(CommittedProposal),
    /// The proposal was rejected because no quorum has recently acknowledged this leader. It can be submitted again.
    LeaseExpired,
}

impl RaftGroup {
    pub(crate) fn new(inner: RaftGroupInner) -> Self {
        Self { inner: Arc::new(inner) }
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

    pub(crate) fn sleep(&self) -> &ReplicaSleep {
        &self.inner.sleep
    }

    /// Returns true if this replica's timers are off because its group is idle. All methods work as usual meanwhile,
    /// but a proposal or a read barrier may take one more round trip to the followers.
    pub fn is_asleep(&self) -> bool {
        self.sleep().is_asleep()
    }

    /// Returns true if this replica has started a leadership transfer in `term` or later.
    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.inner.last_transfer_term.load(Ordering::Acquire) >= term
    }

    pub(crate) fn inner(&self) -> &RaftGroupInner {
        &self.inner
    }

    /// Returns the leader or candidate that this replica follows. The journal has a new vote before any message
    /// tells of it, whereas openraft's metrics may show it later.
    pub(crate) fn voted_for(&self) -> Option<LeaseHolder> {
        let (_, vote) = record::decode_vote(&self.journal().state().vote?).ok()?;
        Some(lease_holder(&vote))
    }

    /// Returns true if this replica has not voted for anybody else since `vote`.
    pub(crate) fn has_vote(&self, vote: &Vote) -> bool {
        self.voted_for() == Some(lease_holder(vote))
    }

    /// Returns true if this leader has voted for a successor. openraft responds to nothing until that vote is synced.
    pub(crate) fn is_stepping_down(&self) -> bool {
        self.is_leader() && self.voted_for().is_some_and(|(_, replica)| replica != self.replica_id())
    }

    /// Returns an index that covers every proposal that this replica has acknowledged. openraft's metrics show an
    /// applied index only after the responses have been sent.
    pub(crate) fn acknowledged_index(&self) -> u64 {
        self.inner.acknowledged_index.load(Ordering::Acquire)
    }

    /// Records the progress that the leader has reported for a request that was made at `requested_at`.
    pub(crate) fn record_leader_progress(&self, requested_at: Instant, progress: LeaderProgress) {
        let Some(time) = requested_at.checked_sub(Duration::from_millis(progress.age_ms)) else { return };
        let applied_index = crate::status::current_applied_index(self.raft());
        self.inner.leader_contact.lock().record(time, progress.applied_index, applied_index);
    }

    /// Records the time at which the leader itself was last up to date, so that it is still known after the leader
    /// steps down.
    pub(crate) fn record_own_leader_contact(&self) {
        let now = Instant::now();
        if let Some(progress) = freshness::leader_progress(self) {
            // A leader has applied whatever it has acknowledged.
            self.record_leader_progress(now, LeaderProgress { applied_index: 0, ..progress });
        }
    }

    /// Returns true if a leader may rely on a promise not to vote that openraft does not know of, because this replica
    /// gave it before a restart or while asleep.
    pub(crate) fn should_reject_votes(&self) -> bool {
        let now = Instant::now();
        self.leases().is_in_election_blackout(now) || self.sleep().has_leader_lease(now)
    }

    /// Returns a time in milliseconds such that this replica has applied every write that was acknowledged longer ago,
    /// or `None` if no leader has confirmed that yet.
    ///
    /// The value grows on an isolated leader, on a follower without a leader, and on a follower that lags. Neither a
    /// change of the leader nor a delayed message resets it.
    pub fn staleness_ms(&self) -> Option<u64> {
        self.record_own_leader_contact();
        let applied_index = crate::status::current_applied_index(self.raft());
        self.inner.leader_contact.lock().last_caught_up_at(applied_index).map(elapsed_ms)
    }

    /// Returns the milliseconds since a leader with a quorum last counted this replica as a member, however far it
    /// lags, or `None` if none has yet.
    pub fn millis_since_leader_contact(&self) -> Option<u64> {
        self.record_own_leader_contact();
        self.inner.leader_contact.lock().latest.map(elapsed_ms)
    }

    /// Returns for how long this replica has applied nothing although its log has more entries.
    pub fn time_without_progress(&self) -> Duration {
        self.inner.stalls.time_without_apply()
    }

    /// Returns the group's id.
    pub fn id(&self) -> u64 {
        self.inner.group_id
    }

    /// Returns this replica's id.
    pub fn replica_id(&self) -> u64 {
        self.inner.replica_id
    }

    /// Returns a copy of the current status.
    pub fn status(&self) -> GroupStatus {
        self.inner.status.borrow().clone()
    }

    /// Returns true if this replica believes that it is the leader. It is cheaper than [`RaftGroup::status`].
    pub fn is_leader(&self) -> bool {
        self.inner.status.borrow().is_leader()
    }

    /// Returns true if this replica's own log makes it a voter. It is cheaper than [`RaftGroup::status`].
    pub fn is_voter(&self) -> bool {
        self.inner.status.borrow().voters.contains(&self.replica_id())
    }

    /// Returns the applied index, or 0 if nothing has been applied. It is cheaper than [`RaftGroup::status`].
    pub fn applied_index(&self) -> u64 {
        self.inner.status.borrow().applied_index.unwrap_or(0)
    }

    /// Returns the current term without copying the status.
    pub(crate) fn term(&self) -> u64 {
        self.inner.status.borrow().term
    }

    /// Returns the id of the last entry in this replica's log, even if it has been purged, or `None` if there never was
    /// one. After a majority is lost, the survivor with the highest id has every acknowledged write that any survivor
    /// has.
    pub fn last_entry_id(&self) -> Option<LogEntryId> {
        log_store::last_entry_id(&self.inner.journal_space.log)
    }

    /// Returns this group's log in the node's journal.
    pub(crate) fn journal(&self) -> &GroupLog {
        &self.inner.journal_space.log
    }

    /// Subscribes to the status. A slow receiver sees only the latest value. The channel closes when the group stops.
    pub fn watch_status(&self) -> watch::Receiver<GroupStatus> {
        self.inner.status.clone()
    }

    /// Returns a receiver that is notified after the status shows a new role, leader, term or membership, or the commit
    /// of a membership. Ordinary entries do not wake it. The channel closes when the group stops.
    pub fn watch_role_changes(&self) -> watch::Receiver<()> {
        self.inner.role_changes.clone()
    }

    /// Sets the initial voters of a new group. Each of them must call this with the same members. On a group that
    /// already has a log, it succeeds without changing anything.
    ///
    /// # Errors
    /// Returns [`GroupError::Membership`] if this replica is not among `members`, or [`GroupError::Fatal`].
    pub fn initialize(&self, members: Vec<RaftMember>) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            let members: BTreeMap<u64, ReplicaAddress> =
                members.iter().map(|member| (member.replica, ReplicaAddress::from_member(member))).collect();
            let has_higher_voter = members.keys().any(|replica| *replica > self.replica_id());
            self.inner.defers_first_election.store(has_higher_voter, Ordering::Release);
            match self.raft().initialize(members).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(RaftError::APIError(InitializeError::NotInMembers(error))) => Err(self.membership_error(&error)),
                Err(RaftError::APIError(InitializeError::InvalidMembership(error))) => {
                    Err(self.membership_error(&error))
                }
                Err(RaftError::Fatal(error)) => Err(self.fatal_error(&error)),
            }
        })
    }

    /// Proposes a command and waits until it has been committed and applied on this replica. Just after an election, it
    /// first waits for a quorum to acknowledge the new leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. After some errors the outcome is unknown. A proposal counts against the in-flight limits
    /// until openraft has finished with it, even if the caller has stopped waiting.
    pub fn propose(&self, payload: Bytes, timeout: Duration) -> BoxFuture<'_, Result<CommittedProposal, ProposeError>> {
        Box::pin(async move {
            let started = Instant::now();
            let result = self.propose_until(payload, started + timeout).await;
            let outcome = match &result {
                Ok(_) => &self.inner.metrics.proposals_committed,
                Err(error) if error.is_outcome_unknown() => &self.inner.metrics.proposals_unknown,
                Err(_) => &self.inner.metrics.proposals_rejected,
            };
            self.inner.metrics.record_proposal(outcome, started.elapsed());
            result
        })
    }

    async fn propose_until(&self, payload: Bytes, deadline: Instant) -> Result<CommittedProposal, ProposeError> {
        if self.is_stepping_down() {
            return Err(ProposeError::NotLeader { group: self.id(), hint: None });
        }
        let permits = Arc::new(self.acquire_proposal_permits(payload.len())?);
        // Without a quorum the leader's lease is never renewed, so limit the retries and let the caller try another
        // replica.
        let retry_deadline = Instant::now() + Duration::from_millis(2 * self.options().election_timeout_max_ms);
        let _pending_call = self.sleep().begin_call();
        loop {
            let outcome = self.submit(payload.clone(), Arc::clone(&permits), deadline).await?;
            if let SubmitOutcome::Committed(committed) = outcome {
                return self.wait_for_previous_lease(committed, deadline).await;
            }

            if !self.renew_leader_lease(deadline.min(retry_deadline)).await {
                return Err(ProposeError::NotLeader { group: self.id(), hint: None });
            }
        }
    }

    /// Sends heartbeats and waits for a quorum, which openraft requires before a write after an election or after
    /// sleep. Returns false if none responds in time. Any other failure shows when the write is submitted again.
    async fn renew_leader_lease(&self, deadline: Instant) -> bool {
        // Giving up early lets the caller learn before its deadline that nothing was written.
        let timeout = deadline.saturating_duration_since(Instant::now()) * 7 / 8;
        let max_ack_age = Duration::from_millis(self.options().election_timeout_min_ms);
        let option = LinearizerOption::new(Some(max_ack_age), true).with_wait_timeout(timeout);
        let result = timeout_at(deadline, self.raft().get_read_linearizer(option)).await;
        !matches!(result, Err(_) | Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))))
    }

    /// Delays the acknowledgement of a write until the previous leader's read lease has expired. Otherwise that leader
    /// could serve a read that misses an acknowledged write.
    async fn wait_for_previous_lease(
        &self,
        committed: CommittedProposal,
        deadline: Instant,
    ) -> Result<CommittedProposal, ProposeError> {
        if let Some(lease_end) = self.leases().earliest_serving_time(Instant::now(), committed.term) {
            if lease_end >= deadline {
                let reason = "the previous leader's read lease has not expired yet";
                return Err(ProposeError::Unknown { group: self.id(), reason });
            }
            tokio::time::sleep_until(lease_end).await; // Only time can end a lease.
        }
        Ok(committed)
    }

    /// Admits a proposal of `bytes` bytes, or rejects it if it is too large, disk space is short or too much is in
    /// flight.
    fn acquire_proposal_permits(&self, bytes: usize) -> Result<ProposalPermits, ProposeError> {
        let group = self.id();
        let bytes_max = self.inner.options.payload_bytes_max;
        let byte_permit_count = match u32::try_from(bytes) {
            Ok(count) if bytes <= bytes_max => count,
            _ => return Err(ProposeError::TooLarge { group, bytes, bytes_max }),
        };

        // The remaining disk space is for votes and for writes in flight. Reads are unaffected.
        if self.inner.journal_space.is_full() || !self.has_quorum_with_free_space() {
            return Err(ProposeError::Overloaded { group, retry_after_ms: DISK_FULL_RETRY_AFTER_MS });
        }

        let overloaded = |_| ProposeError::Overloaded { group, retry_after_ms: OVERLOAD_RETRY_AFTER_MS };
        let count_permit = Arc::clone(&self.inner.proposal_permits).try_acquire_owned().map_err(overloaded)?;
        let byte_permits = Arc::clone(&self.inner.proposal_byte_permits)
            .try_acquire_many_owned(byte_permit_count)
            .map_err(overloaded)?;
        Ok(ProposalPermits { _count: count_permit, _bytes: byte_permits })
    }

    /// Returns true if this process's free disk space is below the reserve.
    pub(crate) fn is_disk_low(&self) -> bool {
        is_disk_low(&self.inner.journal_space.disk_reserve)
    }

    /// Returns false if the replica's last response to this leader reported a full disk.
    fn has_free_space(&self, replica: u64) -> bool {
        !self.inner.disk_full_replicas.contains(replica)
    }

    /// Returns true if a majority of the voters has free disk space. Without one, rejecting a proposal is better than
    /// letting it time out with an unknown outcome.
    fn has_quorum_with_free_space(&self) -> bool {
        if self.inner.disk_full_replicas.is_empty() {
            return true;
        }
        let status = self.inner.status.borrow();
        let voters = status.members.iter().filter(|member| member.is_voter);
        let voters_with_space = voters.clone().filter(|member| self.has_free_space(member.member.replica)).count();
        2 * voters_with_space > voters.count()
    }

    /// Submits a proposal to openraft once and waits for the result.
    async fn submit(
        &self,
        payload: Bytes,
        permits: Arc<ProposalPermits>,
        deadline: Instant,
    ) -> Result<SubmitOutcome, ProposeError> {
        let group = self.id();
        let (sender, receiver) = oneshot::channel::<ClientWriteResult<TypeConfig>>();
        let write = self.raft().client_write_ff(OpaquePayload(payload), Some(ProposalResponder { sender, permits }));
        match timeout_at(deadline, write).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(ProposeError::Fatal { group, message: error.to_string() }),
            // openraft's queue stayed full until the deadline, so it never received the proposal.
            Err(_) => return Err(ProposeError::Overloaded { group, retry_after_ms: OVERLOAD_RETRY_AFTER_MS }),
        }

        let unknown_outcome_error = |reason| ProposeError::Unknown { group, reason };
        let result = timeout_at(deadline, receiver)
            .await
            .map_err(|_| unknown_outcome_error("timed out waiting for the commit"))?
            .map_err(|_| unknown_outcome_error("the group stopped"))?;
        match result {
            Ok(response) => Ok(SubmitOutcome::Committed(CommittedProposal {
                index: response.log_id.index,
                term: response.log_id.leader_id.term,
                response: response.data.0,
            })),
            Err(ClientWriteError::ForwardToLeader(forward)) => match forward.reason {
                ForwardReason::LeaseExpired => Ok(SubmitOutcome::LeaseExpired),
                _ => Err(ProposeError::NotLeader { group, hint: leader_hint(forward) }),
            },
            Err(ClientWriteError::LogEntryDiscarded(_)) => Err(unknown_outcome_error("leadership was lost")),
            // The other errors apply only to membership changes. Reporting an unknown outcome is always safe.
            Err(_) => Err(unknown_outcome_error("raft returned an unexpected error")),
        }
    }

    /// Waits until this replica is confirmed as leader and has applied every write acknowledged before the call. Read
    /// the state afterwards, and then check [`ReadGuard::is_still_leader`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_barrier(&self, timeout: Duration) -> Result<ReadGuard, ReadError> {
        read_barrier::wait_for_read_barrier(self, timeout).await
    }

    /// Adds a non-voting replica, which then catches up (see [`GroupStatus::matched_indexes`]). Adding it again
    /// succeeds.
    ///
    /// # Errors
    /// Returns [`GroupError::NotLeader`], [`GroupError::Membership`] or [`GroupError::Fatal`], or
    /// [`GroupError::TimedOut`], after which the change may still take effect.
    pub async fn add_learner(&self, member: RaftMember, timeout: Duration) -> Result<(), GroupError> {
        let nodes = BTreeMap::from([(member.replica, ReplicaAddress::from_member(&member))]);
        self.change_membership(ChangeMembers::AddNodes(nodes), true, "add a learner", timeout).await
    }

    /// Replaces the set of voters by joint consensus, and removes the former voters from the group. Each new voter must
    /// already be a member. Calling it again with the same set completes an interrupted change.
    ///
    /// # Errors
    /// The same as for [`RaftGroup::add_learner`].
    pub async fn change_voters(&self, voters: BTreeSet<u64>, timeout: Duration) -> Result<(), GroupError> {
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters), false, "change its voters", timeout).await
    }

    /// Removes a learner from the group.
    ///
    /// # Errors
    /// The same as for [`RaftGroup::add_learner`].
    pub async fn remove_learner(&self, replica: u64, timeout: Duration) -> Result<(), GroupError> {
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([replica]));
        self.change_membership(change, false, "remove a learner", timeout).await
    }

    /// Commits a membership change, retrying while the leader's lease is expired. If `retain` is true, removed voters
    /// stay as learners.
    fn change_membership(
        &self,
        change: ChangeMembers<u64, ReplicaAddress>,
        retain: bool,
        operation: &'static str,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            let group = self.id();
            let deadline = Instant::now() + timeout;
            let _pending_call = self.sleep().begin_call();
            loop {
                let changed = timeout_at(deadline, self.raft().change_membership(change.clone(), retain)).await;
                let error = match changed {
                    Err(_) => return Err(GroupError::TimedOut { group, operation }),
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(RaftError::Fatal(error))) => return Err(self.fatal_error(&error)),
                    Ok(Err(RaftError::APIError(error))) => error,
                };
                match error {
                    ClientWriteError::ForwardToLeader(forward) if forward.reason == ForwardReason::LeaseExpired => {
                        if !self.renew_leader_lease(deadline).await {
                            return Err(GroupError::NotLeader { group, hint: None });
                        }
                    }
                    ClientWriteError::ForwardToLeader(forward) => {
                        return Err(GroupError::NotLeader { group, hint: leader_hint(forward) });
                    }
                    ClientWriteError::LogEntryDiscarded(_) => return Err(GroupError::TimedOut { group, operation }),
                    ClientWriteError::ChangeMembershipError(error) => return Err(self.membership_error(&error)),
                    ClientWriteError::PreconditionFailed(error) => return Err(self.membership_error(&error)),
                }
            }
        })
    }

    /// Returns the id of the best target for [`RaftGroup::transfer_leadership`], or `None` if this replica is not the
    /// leader or every other voter has a full or slow disk. It prefers voters that were in contact within the shortest
    /// election timeout, and among those the one with the longest log.
    pub fn choose_successor(&self) -> Option<u64> {
        let stalls = &self.inner.stalls;
        let max_report_age = Duration::from_millis(self.options().election_timeout_min_ms);
        best_successor(
            &self.status(),
            |replica| self.has_free_space(replica) && !stalls.has_slow_disk(replica),
            |replica| stalls.has_reported_fast_disk(replica, max_report_age),
        )
    }

    /// Transfers the leadership to the voter `target` and waits until it is the leader. The transfer starts once
    /// `target` has acknowledged a new heartbeat and has nearly caught up. From then until it completes, the group
    /// rejects proposals.
    ///
    /// # Errors
    /// Returns [`GroupError::NotLeader`] if this replica is not the leader, [`GroupError::Membership`] if `target` is
    /// not a voter or has a full or slow disk, or [`GroupError::Fatal`]. After [`GroupError::TimedOut`], this replica
    /// still leads if the transfer had not started. Otherwise any voter may be the next leader.
    pub fn transfer_leadership(&self, target: u64, timeout: Duration) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            let deadline = Instant::now() + timeout;
            // A transfer cannot be taken back, so one to a dead replica leaves the group without a leader until the
            // next election. An up-to-date log does not show that the target is alive, because an idle group appends
            // nothing. A leader that has already begun a transfer sends no heartbeats, and only repeats its request.
            if target != self.replica_id() && !self.is_transferring(self.term()) {
                self.wait_for_new_acknowledgement(target, deadline).await?;
            }

            let mut status_watch = self.watch_status();
            let status = self
                .wait_for_status(&mut status_watch, deadline, "bring the new leader up to date", |status| {
                    !status.is_leader() || is_nearly_caught_up(status, target) || target == self.replica_id()
                })
                .await?;

            if is_led_by(&status, target) {
                return Ok(());
            }
            if !status.is_leader() {
                return Err(GroupError::NotLeader { group: self.id(), hint: status.leader });
            }
            if !status.members.iter().any(|member| member.is_voter && member.member.replica == target) {
                return Err(self.membership_error(&format!("replica {target} is not a voter")));
            }
            if self.inner.stalls.has_slow_disk(target) {
                return Err(self.membership_error(&format!("the disk of replica {target} is too slow for an election")));
            }
            if !self.has_free_space(target) {
                return Err(self.membership_error(&format!("the disk of replica {target} is full")));
            }

            // After a transfer the new leader does not wait for any read lease to expire, so the leases of all earlier
            // leaders must have expired before the transfer starts.
            if let Some(lease_end) = self.leases().earliest_serving_time(Instant::now(), status.term) {
                if lease_end >= deadline {
                    return Err(GroupError::TimedOut {
                        group: self.id(),
                        operation: "wait out the previous leader's read lease",
                    });
                }
                tokio::time::sleep_until(lease_end).await; // Only time can end a lease.
            }

            // This stops lease reads on this replica before any other can become the leader.
            self.inner.last_transfer_term.fetch_max(status.term, Ordering::AcqRel);
            self.sleep().revoke_leader_lease(status.term);
            self.raft().trigger().transfer_leader(target).await.map_err(|error| self.fatal_error(&error))?;
            self.wait_for_status(&mut status_watch, deadline, "transfer its leadership", |status| {
                is_led_by(status, target)
            })
            .await?;
            Ok(())
        })
    }

    /// Sends heartbeats, and waits until `replica` has acknowledged a message that was sent after this call began, or
    /// until this replica is not the leader. Fails at the deadline or if the group stops.
    async fn wait_for_new_acknowledgement(&self, replica: u64, deadline: Instant) -> Result<(), GroupError> {
        let _pending_call = self.sleep().begin_call();
        let started_at = TypeConfig::now();
        let timed_out = || GroupError::TimedOut { group: self.id(), operation: "reach the new leader" };

        // Unlike `trigger().heartbeat()`, a read-index request also reaches replicas that have responded recently. Its
        // result is about a quorum, so only the metrics tell whether `replica` has responded.
        let read_index_request = self.raft().get_read_linearizer(LinearizerOption::new(Some(Duration::ZERO), true));
        timeout_at(deadline, read_index_request).await.map_err(|_| timed_out())?.ok();

        let is_over = |metrics: &OpenraftMetrics| {
            metrics.state != ServerState::Leader || last_acknowledged_at(metrics, replica) >= Some(started_at)
        };
        let mut metrics_watch = self.raft().metrics();
        while !is_over(&metrics_watch.borrow_watched()) {
            let changed = timeout_at(deadline, metrics_watch.changed()).await.map_err(|_| timed_out())?;
            changed.map_err(|_| self.fatal_error(&"its tasks have exited"))?;
        }
        Ok(())
    }

    /// Waits for a status that satisfies `condition` and returns it. Fails at the deadline or if the group stops.
    async fn wait_for_status(
        &self,
        status_watch: &mut watch::Receiver<GroupStatus>,
        deadline: Instant,
        operation: &'static str,
        condition: impl Fn(&GroupStatus) -> bool,
    ) -> Result<GroupStatus, GroupError> {
        let wait =
            status_watch.wait_for(|status| condition(status) || status.fatal_error.is_some() || status.is_closed);
        let status = match timeout_at(deadline, wait).await {
            Err(_) => return Err(GroupError::TimedOut { group: self.id(), operation }),
            Ok(Err(_)) => return Err(self.fatal_error(&"its tasks have exited")),
            Ok(Ok(status)) => status.clone(),
        };
        match &status.fatal_error {
            Some(message) => Err(self.fatal_error(message)),
            None if status.is_closed => Err(self.fatal_error(&"it is closed")),
            None => Ok(status),
        }
    }

    /// Builds a snapshot and purges the log as far as the settings allow. Returns the snapshot's last index, or `None`
    /// if nothing has been applied yet.
    ///
    /// # Errors
    /// Returns [`GroupError::Storage`] or [`GroupError::StateMachine`], after which the group keeps running, or
    /// [`GroupError::Fatal`].
    pub fn snapshot_now(&self) -> BoxFuture<'_, Result<Option<u64>, GroupError>> {
        Box::pin(async move {
            let index = self.inner.compactor.build_snapshot().await?;
            self.inner.compactor.purge().await?;
            Ok(index)
        })
    }

    /// Replaces the snapshot with one of the current state, and removes all applied entries from the log. A replica
    /// that lacks some of them then needs a snapshot. They stay in the journal's files until it is compacted.
    ///
    /// # Errors
    /// The same as for [`RaftGroup::snapshot_now`], or [`GroupError::TimedOut`].
    pub fn truncate_applied_log(&self) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(self.inner.compactor.purge_all_applied())
    }

    /// Starts an election with a pre-vote, without waiting for the election timeout.
    ///
    /// # Errors
    /// Returns [`GroupError::Fatal`] if the group has stopped.
    pub fn campaign(&self) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move { self.raft().trigger().elect(true).await.map_err(|error| self.fatal_error(&error)) })
    }

    pub(crate) fn fatal_error(&self, error: &dyn fmt::Display) -> GroupError {
        GroupError::Fatal { group: self.id(), message: error.to_string() }
    }

    fn membership_error(&self, error: &dyn fmt::Display) -> GroupError {
        GroupError::Membership { group: self.id(), message: error.to_string() }
    }
}

fn is_led_by(status: &GroupStatus, replica: u64) -> bool {
    status.leader.as_ref().is_some_and(|leader| leader.replica == replica)
}

/// Returns true if the leader knows that `replica` lags by at most [`MAX_TRANSFER_LAG_ENTRIES`].
fn is_nearly_caught_up(status: &GroupStatus, replica: u64) -> bool {
    let Some(last_index) = status.last_index else { return false };
    let Some(matched_index) = status.matched_indexes.get(&replica).copied().flatten() else { return false };
    last_index.saturating_sub(matched_index) <= MAX_TRANSFER_LAG_ENTRIES
}

/// Implements [`RaftGroup::choose_successor`]. Both functions take a replica id.
fn best_successor(
    status: &GroupStatus,
    has_usable_disk: impl Fn(u64) -> bool,
    is_in_contact: impl Fn(u64) -> bool,
) -> Option<u64> {
    if !status.is_leader() {
        return None;
    }
    let candidates = status.voters.iter().copied().filter(|&voter| voter != status.replica && has_usable_disk(voter));
    candidates.max_by_key(|&voter| (is_in_contact(voter), status.matched_indexes.get(&voter).copied().flatten()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RaftRole;

    /// Returns the status of replica 1, where 2 and 3 are the other voters and 4 is a learner.
    fn status(role: RaftRole) -> GroupStatus {
        let matched_indexes = BTreeMap::from([(2, Some(9)), (3, Some(8)), (4, Some(10))]);
        GroupStatus { replica: 1, role, voters: Arc::new([1, 2, 3]), matched_indexes, ..GroupStatus::default() }
    }

    #[test]
    fn the_successor_is_the_voter_with_a_usable_disk_and_the_longest_log() {
        let leader = status(RaftRole::Leader);
        assert_eq!(best_successor(&leader, |_| true, |_| true), Some(2));
        assert_eq!(best_successor(&leader, |replica| replica != 2, |_| true), Some(3));
        assert_eq!(best_successor(&leader, |_| false, |_| true), None);
        assert_eq!(best_successor(&status(RaftRole::Follower), |_| true, |_| true), None);
    }

    #[test]
    fn a_voter_without_recent_contact_is_the_successor_only_if_no_other_is_in_contact() {
        let leader = status(RaftRole::Leader);
        assert_eq!(best_successor(&leader, |_| true, |replica| replica != 2), Some(3));
        assert_eq!(best_successor(&leader, |_| true, |_| false), Some(2));
    }
}

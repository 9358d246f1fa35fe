//! Decides when the replica of an idle group sleeps, which means that openraft's timers are off.
//! See `docs/design/replication.md#sleeping-groups`.
//!
//! A sleeping replica still handles every message and call. It only sends no heartbeats and starts no elections, and
//! [node heartbeats](crate::node_heartbeats) stand in for both. openraft never sees those, so they commit nothing and
//! grant no read lease. This module gives them the other effects of a heartbeat: they confirm the leader, make a
//! follower reject votes, and postpone its election.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::Instant as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::status::is_sole_voter;
use crate::type_config::{LogId, OpenraftMetrics, Raft, Vote};
use crate::{GroupStatus, RaftMemberStatus, RaftOptions};

/// A leader falls asleep after this many whole heartbeat intervals without work.
const IDLE_INTERVALS_BEFORE_SLEEP: u32 = 2;

/// Puts one replica to sleep and wakes it.
pub(crate) struct ReplicaSleep {
    /// The time after a heartbeat during which a replica rejects votes.
    leader_lease: Duration,
    /// The time after that lease at which a sleeping follower wakes, and campaigns.
    election_timeout: Duration,
    pending_call_count: AtomicUsize,
    state: Mutex<SleepState>,
}

#[derive(Default)]
struct SleepState {
    is_asleep: bool,
    /// The last entry, if it is applied and comes from the current leader. Only then may the replica sleep.
    idle_at: Option<LogId>,
    idle_intervals: u32,
    is_leader: bool,
    is_sole_voter: bool,
    /// False during a change of voters, when a simple majority that includes this replica is not a quorum.
    has_simple_quorum: bool,
    members: Arc<[RaftMemberStatus]>,
    leadership: Leadership,
}

/// The part of a replica's state that is reset when its vote changes.
#[derive(Default)]
struct Leadership {
    vote: Option<Vote>,
    /// The time of the last node heartbeat that this follower accepted, or that a quorum accepted from this leader.
    heartbeat_at: Option<Instant>,
    /// True once the leader has exited or begun a transfer.
    is_lease_revoked: bool,
    /// On the leader: the time of its election or of the last message of any kind that a quorum acknowledged.
    quorum_at: Option<Instant>,
    /// On the leader: the time of the last node heartbeat that each other replica accepted.
    accepted_at: BTreeMap<u64, Instant>,
}

/// What a sleeping leader has to tell, and to whom.
pub(crate) struct SleepingLeader {
    pub(crate) last_entry: LogId,
    pub(crate) members: Arc<[RaftMemberStatus]>,
}

/// Marks a call that waits for other replicas, and so needs openraft's timer if a message is lost.
pub(crate) struct PendingCallGuard<'a>(&'a AtomicUsize);

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl SleepState {
    fn set_asleep(&mut self, raft: &Raft, is_asleep: bool) {
        self.idle_intervals = 0;
        if self.is_asleep != is_asleep {
            self.is_asleep = is_asleep;
            raft.runtime_config().tick(!is_asleep);
            raft.runtime_config().elect(!is_asleep);
        }
    }

    fn record_heartbeat(&mut self, time: Instant) {
        self.leadership.heartbeat_at = self.leadership.heartbeat_at.max(Some(time));
    }
}

impl ReplicaSleep {
    pub(crate) fn new(group: u64, replica: u64, options: &RaftOptions) -> ReplicaSleep {
        // Different timeouts keep followers from campaigning together, and spread the new leaders over the nodes.
        let hash = blake3::hash(&[group.to_le_bytes(), replica.to_le_bytes()].concat());
        let range_ms = options.election_timeout_max_ms - options.election_timeout_min_ms;
        let jitter_ms = range_ms * u64::from(hash.as_bytes()[0]) / 256;
        // On average, a timeout is noticed half a heartbeat interval late.
        let timeout_ms = options.election_timeout_min_ms + jitter_ms - options.heartbeat_interval_ms / 2;
        ReplicaSleep {
            leader_lease: Duration::from_millis(options.election_timeout_max_ms),
            election_timeout: Duration::from_millis(timeout_ms),
            pending_call_count: AtomicUsize::new(0),
            state: Mutex::default(),
        }
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.state.lock().is_asleep
    }

    /// On a leader, returns the time at which it sent the last node heartbeat that a quorum accepted.
    pub(crate) fn quorum_heartbeat_at(&self) -> Option<Instant> {
        let state = self.state.lock();
        state.leadership.heartbeat_at.filter(|_| state.is_leader)
    }

    /// Wakes a leader at the next heartbeat interval and keeps it awake, unless the result has been dropped by then.
    pub(crate) fn begin_call(&self) -> PendingCallGuard<'_> {
        self.pending_call_count.fetch_add(1, Ordering::AcqRel);
        PendingCallGuard(&self.pending_call_count)
    }

    /// Follows openraft's state, and wakes the replica if its log, its vote or its role has changed.
    pub(crate) fn observe(&self, raft: &Raft, metrics: &OpenraftMetrics, status: &GroupStatus) {
        let has_leader = metrics.running_state.is_ok() && metrics.current_leader.is_some();
        let idle_at = metrics.last_applied.filter(|applied| {
            has_leader && applied.leader_id == metrics.vote.leader_id && Some(applied.index) == metrics.last_log_index
        });

        let mut state = self.state.lock();
        if state.idle_at != idle_at || state.is_leader != status.is_leader() {
            state.set_asleep(raft, false);
        }
        state.idle_at = idle_at;
        state.is_leader = status.is_leader();
        if state.leadership.vote != Some(metrics.vote) {
            let quorum_at = Some(Instant::now());
            state.leadership = Leadership { vote: Some(metrics.vote), quorum_at, ..Leadership::default() };
        }
        if state.is_leader {
            state.is_sole_voter = is_sole_voter(metrics);
            state.has_simple_quorum = !status.is_joint && status.voters.contains(&status.replica);
            state.members = Arc::clone(&status.members);
            let acked_at = metrics.last_quorum_acked.and_then(|time| Instant::now().checked_sub(time.elapsed()));
            state.leadership.quorum_at = state.leadership.quorum_at.max(acked_at);
        }
    }

    /// Runs once in each heartbeat interval, and returns `Some` if this replica is a sleeping leader afterwards.
    pub(crate) fn tick(&self, raft: &Raft, now: Instant, can_sleep: bool) -> Option<SleepingLeader> {
        let mut state = self.state.lock();
        if !state.is_leader {
            if !is_within(state.leadership.heartbeat_at, now, self.leader_lease + self.election_timeout) {
                // openraft campaigns at once, unless the leader has sent it ordinary heartbeats meanwhile.
                state.set_asleep(raft, false);
            }
            return None;
        }

        if state.is_sole_voter {
            state.leadership.quorum_at = Some(now);
        }
        let last_entry = state.idle_at?;
        let has_quorum = state.has_simple_quorum && is_within(state.leadership.quorum_at, now, self.leader_lease);
        let has_work = self.pending_call_count.load(Ordering::Acquire) > 0;
        if !can_sleep || !has_quorum || has_work || state.leadership.is_lease_revoked {
            state.set_asleep(raft, false);
            return None;
        }
        if !state.is_asleep && state.idle_intervals < IDLE_INTERVALS_BEFORE_SLEEP {
            state.idle_intervals += 1;
            return None;
        }
        state.set_asleep(raft, true);
        Some(SleepingLeader { last_entry, members: Arc::clone(&state.members) })
    }

    /// Handles a node heartbeat from the leader that wrote `last_entry`. If this replica still follows that leader and
    /// has applied the same log, it sleeps and returns true.
    pub(crate) fn accept_heartbeat(&self, raft: &Raft, now: Instant, last_entry: LogId) -> bool {
        let mut state = self.state.lock();
        if state.is_leader || state.idle_at != Some(last_entry) {
            return false;
        }
        state.record_heartbeat(now);
        state.set_asleep(raft, true);
        true
    }

    /// Records that `replica` accepted the node heartbeat about `last_entry` that this leader sent at `sent_at`.
    pub(crate) fn record_acceptance(&self, replica: u64, sent_at: Instant, last_entry: LogId) {
        let mut state = self.state.lock();
        if state.idle_at != Some(last_entry) {
            return;
        }
        state.leadership.accepted_at.insert(replica, sent_at);
        let voters = state.members.iter().filter(|member| member.is_voter);
        let accepted_at = &state.leadership.accepted_at;
        let accepting = voters.clone().filter(|voter| accepted_at.get(&voter.member.replica) >= Some(&sent_at));
        let count_with_leader = accepting.count() + 1;
        if 2 * count_with_leader > voters.count() {
            state.record_heartbeat(sent_at);
            state.leadership.quorum_at = state.leadership.quorum_at.max(Some(sent_at));
        }
    }

    /// Wakes a leader, so that openraft finds out why a replica did not accept its node heartbeat.
    pub(crate) fn record_rejection(&self, raft: &Raft, last_entry: LogId) {
        let mut state = self.state.lock();
        if state.idle_at == Some(last_entry) {
            state.set_asleep(raft, false);
        }
    }

    /// Returns true if a recent node heartbeat shows that the leader is alive. openraft's own lease expires during
    /// sleep, so it would let any replica that has lost contact depose that leader.
    pub(crate) fn has_leader_lease(&self, now: Instant) -> bool {
        let leadership = &self.state.lock().leadership;
        !leadership.is_lease_revoked && is_within(leadership.heartbeat_at, now, self.leader_lease)
    }

    /// Ends the lease of the leader of `term` for good, as openraft does at a transfer. That leader sleeps no more.
    pub(crate) fn revoke_leader_lease(&self, term: u64) {
        let leadership = &mut self.state.lock().leadership;
        leadership.is_lease_revoked |= leadership.vote.is_some_and(|vote| vote.leader_id.term == term);
    }

    /// Returns true if the election for `vote` has been won, or this replica has voted for a higher candidate.
    pub(crate) fn is_election_over(&self, vote: Vote) -> bool {
        self.state.lock().leadership.vote > Some(vote)
    }

    /// Returns true if the leader with this vote must not send a heartbeat now.
    ///
    /// A leader without a quorum could keep its one reachable follower from voting forever. So once its lease has
    /// expired, it is silent in every other period, each long enough for an election. openraft has this rule as
    /// `quorum_loss_probe_interval`, but would take sleep for the loss of the quorum and delay the next call.
    pub(crate) fn should_withhold_heartbeat(&self, now: Instant, vote: Vote) -> bool {
        let leadership = &self.state.lock().leadership;
        let Some(quorum_at) = leadership.quorum_at.filter(|_| leadership.vote == Some(vote)) else { return false };
        let Some(since_expiry) = now.checked_duration_since(quorum_at + self.leader_lease) else { return false };
        let period_number = since_expiry.as_millis() / (2 * self.leader_lease).as_millis();
        period_number.is_multiple_of(2)
    }
}

fn is_within(time: Option<Instant>, now: Instant, max_age: Duration) -> bool {
    time.is_some_and(|time| now < time + max_age)
}

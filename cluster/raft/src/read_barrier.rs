//! Linearizable reads: the barrier before a read, and the check after it.
//!
//! A leader that a quorum has acknowledged within three quarters of its read lease reads immediately (a lease read).
//! Otherwise it first confirms its leadership with a quorum (a read-index read). In both cases it waits until the state
//! machine has applied everything that was committed before the read began. Later reads share that barrier for as long
//! as the log does not grow and the lease is renewed, so they send no message to openraft's task.
//!
//! The process can be paused between the barrier and the read, and lose its leadership meanwhile. So after reading, the
//! caller checks [`ReadGuard::is_still_leader`].

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Instant as _, ServerState};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::group::RaftGroup;
use crate::status::{is_sole_voter, is_voter};
use crate::type_config::{LogId, OpenraftMetrics, TypeConfig};
use crate::{ReadError, type_config};

/// Proof that a read that starts now sees every write acknowledged before the barrier. Read the state, and then call
/// [`ReadGuard::is_still_leader`].
#[must_use = "read the state, and then call `is_still_leader`"]
#[derive(Debug)]
pub struct ReadGuard {
    group: RaftGroup,
    term: u64,
    /// A quorum is known to have acknowledged this leader at this time or later.
    confirmed_at: Instant,
    /// The state machine has applied all entries up to this index.
    read_index: u64,
    /// The deadline of the read.
    deadline: Instant,
}

/// What a [`ReadGuard`] has established, kept for later reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PassedBarrier {
    term: u64,
    confirmed_at: Instant,
    read_index: u64,
}

impl ReadGuard {
    /// Returns the log index up to which the state is guaranteed to be applied.
    pub fn read_index(&self) -> u64 {
        self.read_index
    }

    /// Returns true if this replica has been the only leader since the barrier. Otherwise the value that was read may
    /// be stale and must be discarded.
    ///
    /// It relies on the monotonic clock, and keeps an eighth of the lease as a margin for clock drift. It cannot detect
    /// the suspension of a virtual machine, which stops that clock. If the lease has expired, it asks a quorum.
    pub async fn is_still_leader(&self) -> bool {
        let Some(lease_age) = self.lease_age() else { return false };
        if lease_age < lease_duration(&self.group) * 7 / 8 {
            return true;
        }

        // If a quorum still acknowledges this leader in the same term, no other leader can have existed meanwhile.
        confirm_leadership(&self.group, Duration::ZERO, self.deadline).await.is_ok() && self.lease_age().is_some()
    }

    /// Returns the time since the last known quorum acknowledgement, or `None` if this replica is no longer the leader.
    fn lease_age(&self) -> Option<Duration> {
        let receiver = self.group.raft().metrics();
        let metrics = receiver.borrow_watched();
        if !self.is_leader_in_term(&metrics) {
            return None;
        }
        if is_sole_voter(&metrics) {
            return Some(Duration::ZERO);
        }
        let barrier_age = self.confirmed_at.elapsed();
        Some(metrics.last_quorum_acked.map_or(barrier_age, |acked_at| acked_at.elapsed().min(barrier_age)))
    }

    fn is_leader_in_term(&self, metrics: &OpenraftMetrics) -> bool {
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && metrics.current_term == self.term
            && is_voter(metrics)
            && !self.group.is_transferring(self.term)
    }
}

fn lease_duration(group: &RaftGroup) -> Duration {
    Duration::from_millis(group.options().read_lease_ms)
}

/// Implements [`RaftGroup::read_barrier`].
pub(crate) async fn wait_for_read_barrier(group: &RaftGroup, timeout: Duration) -> Result<ReadGuard, ReadError> {
    let deadline = Instant::now() + timeout;

    // The last eighth of the lease is a margin for clock drift, and the eighth before it is for the read itself.
    let max_ack_age = lease_duration(group) * 3 / 4;
    // Nothing else in a local query has to wait, so a long series of them would keep other tasks off this thread.
    tokio::task::yield_now().await;
    if let Some(guard) = share_last_barrier(group, max_ack_age, deadline) {
        return Ok(guard);
    }
    loop {
        let started_at = Instant::now();
        let term_before = group.term();
        let read_index = confirm_leadership(group, max_ack_age, deadline).await?;
        // A new term may have begun during the call, and the guard must carry the term that was confirmed.
        let term = term_before.max(group.term());

        let Some(lease_end) = group.leases().earliest_serving_time(Instant::now(), term) else {
            let confirmed_at = started_at.checked_sub(max_ack_age).unwrap_or(started_at);
            *group.inner().last_barrier.lock() = Some(PassedBarrier { term, confirmed_at, read_index });
            return Ok(ReadGuard { group: group.clone(), term, confirmed_at, read_index, deadline });
        };

        // Until its lease ends, the previous leader may serve reads that miss what has been committed here.
        if lease_end >= deadline {
            return Err(ReadError::NotLeader { group: group.id(), hint: None });
        }
        sleep_until(lease_end).await; // Only time can end a lease.
    }
}

/// Returns a guard from the last barrier if a new barrier would give the same one.
///
/// An entry is in the leader's log before any replica receives it. So if the log still ends at the barrier's index,
/// this leader has committed nothing since, and the lease shows that no other leader has acknowledged anything.
fn share_last_barrier(group: &RaftGroup, max_ack_age: Duration, deadline: Instant) -> Option<ReadGuard> {
    let PassedBarrier { term, confirmed_at, read_index } = (*group.inner().last_barrier.lock())?;
    let last_entry = group.last_entry_id()?;
    if last_entry.term != term || last_entry.index != read_index {
        return None;
    }
    // A leader that votes for another reports no lease of its own.
    if group.voted_for() != Some((term, group.replica_id())) {
        return None;
    }
    let guard = ReadGuard { group: group.clone(), term, confirmed_at, read_index, deadline };
    let has_lease = guard.lease_age()? < max_ack_age;
    has_lease.then_some(guard)
}

/// Waits until a quorum has acknowledged this leader at most `max_ack_age` ago, and the state machine has applied
/// everything committed before that. Returns the read index.
async fn confirm_leadership(group: &RaftGroup, max_ack_age: Duration, deadline: Instant) -> Result<u64, ReadError> {
    let _pending_call = group.sleep().begin_call();
    let group_id = group.id();
    if group.is_stepping_down() {
        return Err(ReadError::NotLeader { group: group_id, hint: None });
    }
    let time_left = || deadline.saturating_duration_since(Instant::now());

    let option = LinearizerOption::new(Some(max_ack_age), true).with_wait_timeout(time_left());
    let linearizer = timeout_at(deadline, group.raft().get_read_linearizer(option))
        .await
        .map_err(|_| ReadError::TimedOut { group: group_id })?
        .map_err(|error| to_read_error(group_id, error))?;

    if let Some(index) = sufficient_read_index(group, *linearizer.read_log_id().log_id()) {
        let mut status = group.watch_status();
        let applied = timeout_at(deadline, status.wait_for(|status| status.applied_index >= Some(index))).await;
        return if matches!(applied, Ok(Ok(_))) { Ok(index) } else { Err(ReadError::TimedOut { group: group_id }) };
    }
    let ready = linearizer
        .try_await_ready(group.raft(), Some(time_left()))
        .await
        .map_err(|error| ReadError::Fatal { group: group_id, message: error.to_string() })?
        .map_err(|_| ReadError::TimedOut { group: group_id })?;
    Ok(ready.read_log_id().log_id().index)
}

/// Returns a read index below `committed`, if that spares the read the wait for this leader's disk.
///
/// The followers can commit an entry before the leader has synced it. Unless they act on it, nobody has seen that
/// entry or its acknowledgement, provided that it is of this leader's term.
fn sufficient_read_index(group: &RaftGroup, committed: LogId) -> Option<u64> {
    let applied = group.raft().metrics().borrow_watched().last_applied?;
    let index = group.acknowledged_index();
    let may_skip = group.inner().compactor.state_machine.takes_effect_only_at_leader();
    (may_skip && applied.leader_id == committed.leader_id && index < committed.index).then_some(index)
}

fn to_read_error(group: u64, error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ReadError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            ReadError::NotLeader { group, hint: type_config::leader_hint(forward) }
        }
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadError::TimedOut { group },
        RaftError::Fatal(error) => ReadError::Fatal { group, message: error.to_string() },
    }
}

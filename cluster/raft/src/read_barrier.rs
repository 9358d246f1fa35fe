//! The barrier before a linearizable read, and the look back after it.
//!
//! A leader that a quorum acknowledged within most of its read lease reads at once (a lease read); otherwise it asks the quorum first
//! (read-index). Then the state machine must have applied all that was committed before the read began. After the value was read,
//! [`ReadGuard::recheck`] says whether leadership still held *then*: a process that was stopped between the barrier and the answer finds
//! out here.

use std::time::Duration;

use docent_runtime::sabotage::{self, Bug};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Instant as _, ServerState};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::group::RaftGroup;
use crate::status::is_sole_voter;
use crate::type_config::{OpenraftMetrics, TypeConfig};
use crate::{ReadError, type_config};

/// Proof that a read begun now sees every write acknowledged before it. Read, then [`ReadGuard::recheck`].
#[must_use = "read the value and then recheck"]
#[derive(Debug)]
pub struct ReadGuard {
    group: RaftGroup,
    term: u64,
    /// A quorum is known to have acknowledged this leader at this time or later.
    confirmed_at: Instant,
    /// Everything up to here is in the state that may be read.
    read_index: u64,
    /// The caller's deadline.
    deadline: Instant,
}

impl ReadGuard {
    /// The state holds everything up to this log index.
    pub fn read_index(&self) -> u64 {
        self.read_index
    }

    /// Whether this replica was still the one leader while the value was read. If not, the value must not be shown.
    ///
    /// By the monotonic clock, with an eighth of the lease kept back for clocks that run at different speeds. A
    /// suspended virtual machine stops that clock and is not seen here. Where the lease has lapsed, the quorum is asked.
    pub async fn is_still_leader(&self) -> bool {
        match self.lease_age() {
            None => false,
            Some(age) if age < lease_duration(&self.group) * 7 / 8 || sabotage::is_active(Bug::LeaseNotRechecked) => {
                true
            }
            // Whoever is acknowledged as the leader of this term now was its only one until now.
            Some(_) => {
                confirm_leadership(&self.group, Duration::ZERO, self.deadline).await.is_ok()
                    && self.lease_age().is_some()
            }
        }
    }

    /// The time since the last known quorum acknowledgement; `None` if this replica no longer leads.
    fn lease_age(&self) -> Option<Duration> {
        let receiver = self.group.raft().metrics();
        let metrics = receiver.borrow_watched();
        if !self.is_leader_in_term(&metrics) {
            return None;
        }
        let confirmed = self.confirmed_at.elapsed();
        let acked = metrics.last_quorum_acked.map_or(confirmed, |acked| acked.elapsed().min(confirmed));
        Some(if is_sole_voter(&metrics) { Duration::ZERO } else { acked })
    }

    fn is_leader_in_term(&self, metrics: &OpenraftMetrics) -> bool {
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && metrics.current_term == self.term
            && metrics.membership_config.voter_ids().any(|voter| voter == metrics.id)
            && !self.group.is_transferring(self.term)
    }
}

fn lease_duration(group: &RaftGroup) -> Duration {
    Duration::from_millis(group.options().read_lease_ms)
}

pub(crate) async fn wait_for_read_barrier(group: &RaftGroup, within: Duration) -> Result<ReadGuard, ReadError> {
    let until = Instant::now() + within;
    // openraft caps any age at its own lease: who ignores the lease does not ask openraft either.
    if sabotage::is_active(Bug::LeaseNotRechecked) && group.status().is_leader() {
        let (term, index) = (group.term(), group.applied_index());
        return Ok(ReadGuard {
            group: group.clone(),
            term,
            confirmed_at: Instant::now(),
            read_index: index,
            deadline: until,
        });
    }
    // The last eighth is for clocks, the one before it for the read itself.
    let age = lease_duration(group) * 3 / 4;
    loop {
        let (started, term) = (Instant::now(), group.term());
        let index = confirm_leadership(group, age, until).await?;
        // A guard of the term that answered: the barrier may have been asked just as that term began.
        let term = term.max(group.term());
        match group.leases().earliest_serving_time(Instant::now(), term) {
            None => {
                let confirmed = started.checked_sub(age).unwrap_or(started);
                return Ok(ReadGuard {
                    group: group.clone(),
                    term,
                    confirmed_at: confirmed,
                    read_index: index,
                    deadline: until,
                });
            }
            // The leader before may still answer reads that lack what is committed here.
            Some(from) if from < until => sleep_until(from).await, // what it waits for is the time itself
            Some(_) => return Err(ReadError::NotLeader { group: group.id(), hint: None }),
        }
    }
}

/// Waits until a quorum has acknowledged this leader at most `age` ago, and the state holds what was committed before; up to which index.
async fn confirm_leadership(group: &RaftGroup, age: Duration, until: Instant) -> Result<u64, ReadError> {
    let id = group.id();
    let timed_out = || ReadError::TimedOut { group: id };
    let left = || until.saturating_duration_since(Instant::now());
    let option = LinearizerOption::new(Some(age), true).with_wait_timeout(left());
    let linearizer = timeout_at(until, group.raft().get_read_linearizer(option)).await.map_err(|_| timed_out())?;
    let linearizer = linearizer.map_err(|error| to_read_error(id, error))?;
    let ready = linearizer.try_await_ready(group.raft(), Some(left())).await;
    let ready = ready.map_err(|error| ReadError::Fatal { group: id, message: error.to_string() })?;
    let ready = ready.map_err(|_| timed_out())?;
    Ok(ready.read_log_id().log_id().index)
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

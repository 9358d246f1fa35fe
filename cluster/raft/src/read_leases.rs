//! Read leases: those that this replica has granted, and the ones that it waits out when it leads itself.
//!
//! Whoever acknowledges a leader lets it read alone for `read_lease_ms`. A new leader may come earlier than that, because followers found
//! evidence that the old one is dead ([decision 0035](../../../docs/decisions/0035-death-on-evidence.md)): it then answers nothing before every
//! lease that its voters granted must have ended.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::RaftOptions;
use crate::type_config::Vote;

/// A leader as (term, replica): later ones are greater.
pub(crate) type LeaseHolder = (u64, u64);

/// The leader, or candidate, of a vote.
pub(crate) fn lease_holder(vote: &Vote) -> LeaseHolder {
    (vote.leader_id.term, vote.leader_id.node_id)
}

/// One replica's view of the read leases of its group.
#[derive(Debug)]
pub(crate) struct ReadLeases {
    lease_duration: Duration,
    /// Until then this replica neither votes nor stands; `None` in its first life.
    election_blackout_until: Option<Instant>,
    state: Mutex<ReadLeaseState>,
}

#[derive(Debug, Default)]
struct ReadLeaseState {
    /// Ends of the leases granted here that may still last, by leader.
    granted: BTreeMap<LeaseHolder, Instant>,
    /// The newest leader that handed over: neither it nor any before it reads any more.
    released: Option<LeaseHolder>,
    /// The term in which this replica last stood, and the end of its voters' leases.
    last_campaign: Option<(u64, Instant)>,
}

impl ReadLeases {
    /// None granted yet. A replica that was `restarted` has forgotten whom it acknowledged: it waits for a lease, and until it must have heard a
    /// leader that lives.
    pub(crate) fn new(options: &RaftOptions, restarted: Option<Instant>) -> ReadLeases {
        let length = Duration::from_millis(options.read_lease_ms);
        let silence = length.max(Duration::from_millis(2 * options.heartbeat_interval_ms));
        ReadLeases {
            lease_duration: length,
            election_blackout_until: restarted.map(|at| at + silence),
            state: Mutex::default(),
        }
    }

    /// Whether this replica must not take part in an election yet.
    pub(crate) fn is_in_election_blackout(&self, now: Instant) -> bool {
        self.election_blackout_until.is_some_and(|until| now < until)
    }

    fn state(&self) -> MutexGuard<'_, ReadLeaseState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a message of a leader, before raft can acknowledge it. A message that raft then refuses does no harm.
    pub(crate) fn grant(&self, now: Instant, leader: LeaseHolder) {
        let mut state = self.state();
        state.granted.retain(|_, end| *end > now);
        state.granted.insert(leader, now + self.lease_duration);
    }

    /// Notes that a leader handed over. It does so only once it has waited out the leases of those before it.
    pub(crate) fn release(&self, leader: LeaseHolder) {
        let mut state = self.state();
        state.released = state.released.max(Some(leader));
    }

    /// The time left on leases granted here to leaders before `candidate`. Leaders up to `released`, whose handover the
    /// candidate saw, are ignored.
    pub(crate) fn remaining_lease_time(
        &self,
        now: Instant,
        candidate: LeaseHolder,
        released: Option<LeaseHolder>,
    ) -> Duration {
        let state = self.state();
        let released = state.released.max(released);
        let before = state.granted.range(..candidate).filter(|(leader, _)| Some(**leader) > released);
        before.map(|(_, end)| end.saturating_duration_since(now)).max().unwrap_or_default()
    }

    /// This replica stands, and votes for itself. Returns the newest leader that it heard hand over.
    pub(crate) fn campaign(&self, now: Instant, candidate: LeaseHolder) -> Option<LeaseHolder> {
        self.record_vote(now, candidate.0, self.remaining_lease_time(now, candidate, None));
        self.state().released
    }

    /// A voter whose leases last for `left` votes for this replica.
    pub(crate) fn record_vote(&self, now: Instant, term: u64, left: Duration) {
        let (mut state, end) = (self.state(), now + left);
        state.last_campaign = match state.last_campaign {
            // A late answer.
            Some((known, latest)) if known > term => Some((known, latest)),
            Some((known, latest)) if known == term => Some((term, latest.max(end))),
            _ => Some((term, end)),
        };
    }

    /// The earliest time this replica may answer as leader of `term`; `None` if immediately.
    pub(crate) fn earliest_serving_time(&self, now: Instant, term: u64) -> Option<Instant> {
        self.state().last_campaign.filter(|(stood, end)| *stood == term && *end > now).map(|(_, end)| end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_millis(300);

    fn fresh() -> ReadLeases {
        ReadLeases::new(&RaftOptions { read_lease_ms: 300, ..RaftOptions::default() }, None)
    }

    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |ms| start + Duration::from_millis(ms)
    }

    #[test]
    fn a_new_leader_answers_once_every_lease_of_its_voters_has_ended() {
        let (at, leases) = (clock(), fresh());
        assert_eq!(leases.remaining_lease_time(at(0), (1, 7), None), Duration::ZERO, "nobody led before");
        leases.grant(at(100), (1, 7));
        leases.campaign(at(150), (2, 8));
        leases.record_vote(at(160), 2, Duration::from_millis(270));
        assert_eq!(leases.earliest_serving_time(at(170), 2), Some(at(430)), "the voter heard the old leader last");
        leases.record_vote(at(180), 2, Duration::ZERO);
        assert_eq!(leases.earliest_serving_time(at(429), 2), Some(at(430)));
        assert_eq!(leases.earliest_serving_time(at(430), 2), None);
        leases.campaign(at(431), (3, 8));
        assert_eq!(leases.earliest_serving_time(at(431), 3), None, "an election later");
        leases.grant(at(440), (4, 7));
        leases.campaign(at(450), (5, 8));
        leases.record_vote(at(451), 3, Duration::ZERO);
        assert_eq!(leases.earliest_serving_time(at(451), 5), Some(at(740)), "a late answer of an election before");
    }

    #[test]
    fn a_leader_that_hands_over_is_not_waited_for() {
        let (at, leases) = (clock(), fresh());
        leases.grant(at(100), (4, 7));
        leases.release((4, 7));
        assert_eq!(leases.campaign(at(110), (5, 8)), Some((4, 7)));
        assert_eq!(leases.earliest_serving_time(at(110), 5), None);
        // A voter that was not told yet learns it from the candidate; what it heard from a newer leader stays.
        let voter = fresh();
        voter.grant(at(100), (4, 7));
        assert_eq!(voter.remaining_lease_time(at(110), (5, 8), Some((4, 7))), Duration::ZERO);
        assert_eq!(voter.remaining_lease_time(at(110), (5, 8), Some((4, 6))), Duration::from_millis(290));
        voter.grant(at(120), (5, 1));
        assert_eq!(voter.remaining_lease_time(at(120), (5, 8), Some((4, 7))), LENGTH);
    }

    /// A majority may have made it the leader before the last voter has answered.
    #[test]
    fn a_new_leader_does_not_wait_for_its_own_lease() {
        let (at, voter) = (clock(), fresh());
        voter.grant(at(100), (4, 7));
        voter.grant(at(150), (5, 8));
        assert_eq!(voter.remaining_lease_time(at(150), (5, 8), None), Duration::from_millis(250));
        assert_eq!(voter.remaining_lease_time(at(150), (5, 8), Some((4, 7))), Duration::ZERO);
    }
}

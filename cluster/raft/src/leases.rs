//! Read leases: those that this replica has granted, and the ones that it waits out when it leads itself.
//!
//! Whoever acknowledges a leader lets it read alone for `read_lease_ms`. A new leader may come earlier than that, because followers found
//! evidence that the old one is dead ([decision 0035](../../../docs/decisions/0035-death-on-evidence.md)): it then answers nothing before every
//! lease that its voters granted must have ended.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::Options;
use crate::raft::Vote;

/// A leader as (term, replica): later ones are greater.
pub(crate) type Leader = (u64, u64);

/// The leader, or candidate, of a vote.
pub(crate) fn leader_of(vote: &Vote) -> Leader {
    (vote.leader_id.term, vote.leader_id.node_id)
}

/// One replica's view of the read leases of its group.
#[derive(Debug)]
pub(crate) struct Leases {
    length: Duration,
    /// Until then this replica neither votes nor stands; `None` in its first life.
    silent_until: Option<Instant>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Ends of the leases granted here that may still last, by leader.
    granted: BTreeMap<Leader, Instant>,
    /// The newest leader that handed over: neither it nor any before it reads any more.
    released: Option<Leader>,
    /// The term in which this replica last stood, and the end of its voters' leases.
    stood: Option<(u64, Instant)>,
}

impl Leases {
    /// None granted yet. A replica that was `restarted` has forgotten whom it acknowledged: it waits for a lease, and until it must have heard a
    /// leader that lives.
    pub(crate) fn new(options: &Options, restarted: Option<Instant>) -> Leases {
        let length = Duration::from_millis(options.read_lease_ms);
        let silence = length.max(Duration::from_millis(2 * options.heartbeat_interval_ms));
        Leases { length, silent_until: restarted.map(|at| at + silence), state: Mutex::default() }
    }

    /// Whether this replica must not take part in an election yet.
    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        self.silent_until.is_some_and(|until| now < until)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a message of a leader, before raft can acknowledge it. A message that raft then refuses does no harm.
    pub(crate) fn grant(&self, now: Instant, leader: Leader) {
        let mut state = self.state();
        state.granted.retain(|_, end| *end > now);
        state.granted.insert(leader, now + self.length);
    }

    /// Notes that a leader handed over. It does so only once it has waited out the leases of those before it.
    pub(crate) fn release(&self, leader: Leader) {
        let mut state = self.state();
        state.released = state.released.max(Some(leader));
    }

    /// The time left on leases granted here to leaders before `candidate`. Leaders up to `released`, whose handover the
    /// candidate saw, are ignored.
    pub(crate) fn left(&self, now: Instant, candidate: Leader, released: Option<Leader>) -> Duration {
        let state = self.state();
        let released = state.released.max(released);
        let before = state.granted.range(..candidate).filter(|(leader, _)| Some(**leader) > released);
        before.map(|(_, end)| end.saturating_duration_since(now)).max().unwrap_or_default()
    }

    /// This replica stands, and votes for itself. Returns the newest leader that it heard hand over.
    pub(crate) fn stand(&self, now: Instant, candidate: Leader) -> Option<Leader> {
        self.count_vote(now, candidate.0, self.left(now, candidate, None));
        self.state().released
    }

    /// A voter whose leases last for `left` votes for this replica.
    pub(crate) fn count_vote(&self, now: Instant, term: u64, left: Duration) {
        let (mut state, end) = (self.state(), now + left);
        state.stood = match state.stood {
            // A late answer.
            Some((known, latest)) if known > term => Some((known, latest)),
            Some((known, latest)) if known == term => Some((term, latest.max(end))),
            _ => Some((term, end)),
        };
    }

    /// The earliest time this replica may answer as leader of `term`; `None` if immediately.
    pub(crate) fn answers_from(&self, now: Instant, term: u64) -> Option<Instant> {
        self.state().stood.filter(|(stood, end)| *stood == term && *end > now).map(|(_, end)| end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_millis(300);

    fn fresh() -> Leases {
        Leases::new(&Options { read_lease_ms: 300, ..Options::default() }, None)
    }

    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |ms| start + Duration::from_millis(ms)
    }

    #[test]
    fn a_new_leader_answers_once_every_lease_of_its_voters_has_ended() {
        let (at, leases) = (clock(), fresh());
        assert_eq!(leases.left(at(0), (1, 7), None), Duration::ZERO, "nobody led before");
        leases.grant(at(100), (1, 7));
        leases.stand(at(150), (2, 8));
        leases.count_vote(at(160), 2, Duration::from_millis(270));
        assert_eq!(leases.answers_from(at(170), 2), Some(at(430)), "the voter heard the old leader last");
        leases.count_vote(at(180), 2, Duration::ZERO);
        assert_eq!(leases.answers_from(at(429), 2), Some(at(430)));
        assert_eq!(leases.answers_from(at(430), 2), None);
        leases.stand(at(431), (3, 8));
        assert_eq!(leases.answers_from(at(431), 3), None, "an election later");
        leases.grant(at(440), (4, 7));
        leases.stand(at(450), (5, 8));
        leases.count_vote(at(451), 3, Duration::ZERO);
        assert_eq!(leases.answers_from(at(451), 5), Some(at(740)), "a late answer of an election before");
    }

    #[test]
    fn a_leader_that_hands_over_is_not_waited_for() {
        let (at, leases) = (clock(), fresh());
        leases.grant(at(100), (4, 7));
        leases.release((4, 7));
        assert_eq!(leases.stand(at(110), (5, 8)), Some((4, 7)));
        assert_eq!(leases.answers_from(at(110), 5), None);
        // A voter that was not told yet learns it from the candidate; what it heard from a newer leader stays.
        let voter = fresh();
        voter.grant(at(100), (4, 7));
        assert_eq!(voter.left(at(110), (5, 8), Some((4, 7))), Duration::ZERO);
        assert_eq!(voter.left(at(110), (5, 8), Some((4, 6))), Duration::from_millis(290));
        voter.grant(at(120), (5, 1));
        assert_eq!(voter.left(at(120), (5, 8), Some((4, 7))), LENGTH);
    }

    /// A majority may have made it the leader before the last voter has answered.
    #[test]
    fn a_new_leader_does_not_wait_for_its_own_lease() {
        let (at, voter) = (clock(), fresh());
        voter.grant(at(100), (4, 7));
        voter.grant(at(150), (5, 8));
        assert_eq!(voter.left(at(150), (5, 8), None), Duration::from_millis(250));
        assert_eq!(voter.left(at(150), (5, 8), Some((4, 7))), Duration::ZERO);
    }
}

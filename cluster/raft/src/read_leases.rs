//! Tracks the read leases that this replica has granted, and those whose expiry it must wait for when it becomes
//! leader.
//!
//! By acknowledging a leader, a replica allows it to serve reads locally for `read_lease_ms`. Fast failover can elect a
//! new leader before that time is up. Each voter therefore reports the time left on its leases, and the new leader
//! responds to no client until all of them have expired. See `docs/design/replication.md#failover-and-read-leases`.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::RaftOptions;
use crate::type_config::Vote;

/// A leader's term and replica id. Later leaders compare greater.
pub(crate) type LeaseHolder = (u64, u64);

/// Returns the leader or candidate that a vote is for.
pub(crate) fn lease_holder(vote: &Vote) -> LeaseHolder {
    (vote.leader_id.term, vote.leader_id.node_id)
}

/// One replica's view of the read leases of its group.
#[derive(Debug)]
pub(crate) struct ReadLeases {
    lease_duration: Duration,
    /// After a restart, the time until which this replica neither votes nor campaigns. It is `None` for a new replica.
    election_blackout_until: Option<Instant>,
    state: Mutex<ReadLeaseState>,
}

#[derive(Debug, Default)]
struct ReadLeaseState {
    /// The expiry time of each recently granted lease, by leader.
    granted: BTreeMap<LeaseHolder, Instant>,
    /// The latest leader that has transferred its leadership. It and all earlier leaders have stopped serving reads.
    released: Option<LeaseHolder>,
    last_campaign: Option<Campaign>,
}

/// An election in which this replica was a candidate.
#[derive(Clone, Copy, Debug)]
struct Campaign {
    term: u64,
    /// The time by which all leases that its voters granted to earlier leaders have expired.
    leases_end_at: Instant,
}

impl ReadLeases {
    /// Creates the state of a replica that has granted no leases yet.
    ///
    /// A replica that restarted at `restarted_at` has forgotten its leases. It stays out of elections until they have
    /// expired, and for at least two heartbeats, so that it first hears from a leader that is alive.
    pub(crate) fn new(options: &RaftOptions, restarted_at: Option<Instant>) -> ReadLeases {
        let lease_duration = Duration::from_millis(options.read_lease_ms);
        let blackout_duration = lease_duration.max(Duration::from_millis(2 * options.heartbeat_interval_ms));
        ReadLeases {
            lease_duration,
            election_blackout_until: restarted_at.map(|time| time + blackout_duration),
            state: Mutex::default(),
        }
    }

    /// Returns true if this replica restarted too recently to take part in an election.
    pub(crate) fn is_in_election_blackout(&self, now: Instant) -> bool {
        self.election_blackout_until.is_some_and(|until| now < until)
    }

    /// Grants a lease to `leader`. Call it before openraft can acknowledge the leader's message. If openraft then
    /// rejects the message, the extra lease is harmless.
    pub(crate) fn grant(&self, now: Instant, leader: LeaseHolder) {
        let mut state = self.state.lock();
        state.granted.retain(|_, end| *end > now);
        state.granted.insert(leader, now + self.lease_duration);
    }

    /// Records that `leader` is transferring its leadership. This releases the leases of earlier leaders too, because a
    /// leader waits for those to expire before it starts a transfer.
    pub(crate) fn release(&self, leader: LeaseHolder) {
        let mut state = self.state.lock();
        state.released = state.released.max(Some(leader));
    }

    /// Returns the time left on the leases that this replica granted to leaders before `candidate`. It ignores leaders
    /// up to `released`, the latest one whose transfer the candidate has seen.
    pub(crate) fn remaining_lease_time(
        &self,
        now: Instant,
        candidate: LeaseHolder,
        released: Option<LeaseHolder>,
    ) -> Duration {
        let state = self.state.lock();
        let released = state.released.max(released);
        state
            .granted
            .range(..candidate)
            .filter(|(leader, _)| Some(**leader) > released)
            .map(|(_, end)| end.saturating_duration_since(now))
            .max()
            .unwrap_or_default()
    }

    /// Records this replica's vote for itself as `candidate`. Returns the latest leader that it has seen transfer its
    /// leadership.
    pub(crate) fn campaign(&self, now: Instant, candidate: LeaseHolder) -> Option<LeaseHolder> {
        let (term, _) = candidate;
        self.record_vote(now, term, self.remaining_lease_time(now, candidate, None));
        self.state.lock().released
    }

    /// Records a vote for this replica in `term`, from a voter whose leases expire in `remaining_lease_time`.
    pub(crate) fn record_vote(&self, now: Instant, term: u64, remaining_lease_time: Duration) {
        let mut state = self.state.lock();
        let leases_end_at = now + remaining_lease_time;
        match &mut state.last_campaign {
            // The vote arrived late and belongs to an earlier election.
            Some(campaign) if campaign.term > term => {}
            Some(campaign) if campaign.term == term => {
                campaign.leases_end_at = campaign.leases_end_at.max(leases_end_at)
            }
            _ => state.last_campaign = Some(Campaign { term, leases_end_at }),
        }
    }

    /// Returns the time from which this replica may respond to clients as the leader of `term`, or `None` if it may do
    /// so now.
    pub(crate) fn earliest_serving_time(&self, now: Instant, term: u64) -> Option<Instant> {
        let campaign = self.state.lock().last_campaign?;
        (campaign.term == term && campaign.leases_end_at > now).then_some(campaign.leases_end_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE_DURATION: Duration = Duration::from_millis(300);

    fn new_leases() -> ReadLeases {
        ReadLeases::new(&RaftOptions { read_lease_ms: 300, ..RaftOptions::default() }, None)
    }

    /// Returns a function from milliseconds since the start of the test to an instant.
    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |ms| start + Duration::from_millis(ms)
    }

    #[test]
    fn a_new_leader_serves_once_all_leases_of_its_voters_have_expired() {
        let at = clock();
        let leases = new_leases();
        assert_eq!(
            leases.remaining_lease_time(at(0), (1, 7), None),
            Duration::ZERO,
            "no lease should remain if there was no earlier leader"
        );
        leases.grant(at(100), (1, 7));
        leases.campaign(at(150), (2, 8));
        leases.record_vote(at(160), 2, Duration::from_millis(270));
        assert_eq!(
            leases.earliest_serving_time(at(170), 2),
            Some(at(430)),
            "the voter's later contact with the old leader should set the wait"
        );
        leases.record_vote(at(180), 2, Duration::ZERO);
        assert_eq!(leases.earliest_serving_time(at(429), 2), Some(at(430)));
        assert_eq!(leases.earliest_serving_time(at(430), 2), None);
        leases.campaign(at(431), (3, 8));
        assert_eq!(leases.earliest_serving_time(at(431), 3), None, "the wait of an earlier election should not apply");
        leases.grant(at(440), (4, 7));
        leases.campaign(at(450), (5, 8));
        leases.record_vote(at(451), 3, Duration::ZERO);
        assert_eq!(
            leases.earliest_serving_time(at(451), 5),
            Some(at(740)),
            "a late vote from an earlier election should be ignored"
        );
    }

    #[test]
    fn a_leadership_transfer_releases_the_lease() {
        let at = clock();
        let leases = new_leases();
        leases.grant(at(100), (4, 7));
        leases.release((4, 7));
        assert_eq!(leases.campaign(at(110), (5, 8)), Some((4, 7)));
        assert_eq!(leases.earliest_serving_time(at(110), 5), None);
        // A voter that has not seen the transfer learns of it from the candidate. Its lease to a newer leader remains.
        let voter = new_leases();
        voter.grant(at(100), (4, 7));
        assert_eq!(voter.remaining_lease_time(at(110), (5, 8), Some((4, 7))), Duration::ZERO);
        assert_eq!(voter.remaining_lease_time(at(110), (5, 8), Some((4, 6))), Duration::from_millis(290));
        voter.grant(at(120), (5, 1));
        assert_eq!(voter.remaining_lease_time(at(120), (5, 8), Some((4, 7))), LEASE_DURATION);
    }

    /// A candidate can become leader, and send heartbeats, before the last voter has responded.
    #[test]
    fn a_new_leader_does_not_wait_for_its_own_lease() {
        let at = clock();
        let voter = new_leases();
        voter.grant(at(100), (4, 7));
        voter.grant(at(150), (5, 8));
        assert_eq!(voter.remaining_lease_time(at(150), (5, 8), None), Duration::from_millis(250));
        assert_eq!(voter.remaining_lease_time(at(150), (5, 8), Some((4, 7))), Duration::ZERO);
    }
}

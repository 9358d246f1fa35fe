//! Follower freshness: the time of the latest leader contact whose commit index the follower has applied.

use std::collections::VecDeque;

use tokio::time::Instant;

/// Arrivals that wait for their commits to be applied. More would only make the answer finer while this replica is behind.
const MAX_PENDING_CONTACTS: usize = 8;

/// A replica's confirmed and pending leader contacts.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    /// The newest arrival whose commits are applied.
    confirmed: Option<Instant>,
    /// Arrivals and the leader's commit in each, both rising.
    pending: VecDeque<(Instant, u64)>,
}

impl LeaderContact {
    /// A leader was accepted at `at` that knew all that was committed, up to `commit`.
    pub(crate) fn record(&mut self, at: Instant, commit: u64, applied: Option<u64>) {
        self.confirm_applied(applied);
        // Later and no harder to reach: an earlier arrival has nothing left to say.
        while self.pending.back().is_some_and(|(_, earlier)| *earlier >= commit) {
            self.pending.pop_back();
        }
        self.pending.push_back((at, commit));
        self.confirm_applied(applied);
        // The newest gives way: under a steady load the oldest is the one that is reached next.
        self.pending.truncate(MAX_PENDING_CONTACTS);
    }

    /// The last time this replica had everything its leader had committed; `None` if not since it started.
    pub(crate) fn last_caught_up_at(&mut self, applied: Option<u64>) -> Option<Instant> {
        self.confirm_applied(applied);
        self.confirmed
    }

    fn confirm_applied(&mut self, applied: Option<u64>) {
        while let Some((at, _)) = self.pending.front().filter(|(_, commit)| Some(*commit) <= applied) {
            self.confirmed = self.confirmed.max(Some(*at));
            self.pending.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_what_is_applied_counts_as_contact() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut contact = LeaderContact::default();
        assert_eq!(contact.last_caught_up_at(Some(9)), None);
        contact.record(at(1), 5, Some(2));
        assert_eq!(contact.last_caught_up_at(Some(4)), None, "heard is not caught up");
        contact.record(at(2), 7, Some(4));
        assert_eq!(contact.last_caught_up_at(Some(5)), Some(at(1)), "an older arrival is not lost by a newer one");
        contact.record(at(3), 7, Some(5));
        assert_eq!(contact.last_caught_up_at(Some(7)), Some(at(3)), "the same commit heard later");
        contact.record(at(4), 6, Some(7));
        assert_eq!(contact.last_caught_up_at(Some(7)), Some(at(4)), "what is applied already");
    }

    #[test]
    fn a_follower_that_is_always_a_little_behind_stays_about_as_fresh_as_its_lag() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (mut contact, lag) = (LeaderContact::default(), 50);
        for ms in 0..1_000_u64 {
            let applied = ms.checked_sub(lag);
            contact.record(at(ms), ms, applied);
            assert!(contact.pending.len() <= MAX_PENDING_CONTACTS);
            if ms > 2 * lag {
                assert!(contact.last_caught_up_at(applied) >= Some(at(ms - 2 * lag)), "at {ms}");
            }
        }
    }
}

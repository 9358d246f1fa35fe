//! Tracks how up to date a follower is, as the time of the latest contact with the leader whose commit index the
//! follower has applied.

use std::collections::VecDeque;

use tokio::time::Instant;

/// The number of contacts that can wait for their commit index to be applied. More would only refine the staleness of a
/// replica that is lagging anyway.
const MAX_PENDING_CONTACTS: usize = 8;

/// A replica's confirmed and pending leader contacts.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    /// The time of the latest contact whose commit index has been applied.
    confirmed: Option<Instant>,
    /// The time of the latest contact of all.
    pub(crate) latest: Option<Instant>,
    /// The contacts whose commit index has not been applied yet, in ascending order of both time and commit index.
    pending: VecDeque<PendingContact>,
}

#[derive(Debug)]
struct PendingContact {
    time: Instant,
    commit_index: u64,
}

impl LeaderContact {
    /// Records a contact at `time` with a leader whose `commit_index` covered everything acknowledged until then.
    pub(crate) fn record(&mut self, time: Instant, commit_index: u64, applied_index: Option<u64>) {
        self.latest = self.latest.max(Some(time));
        self.confirm_applied(applied_index);

        // An earlier contact is redundant if it cannot be confirmed before this one.
        while self.pending.back().is_some_and(|earlier| earlier.commit_index >= commit_index) {
            self.pending.pop_back();
        }
        self.pending.push_back(PendingContact { time, commit_index });
        self.confirm_applied(applied_index);

        // Drop the newest rather than the oldest contact, or under a steady load none would stay long enough to be
        // confirmed.
        self.pending.truncate(MAX_PENDING_CONTACTS);
    }

    /// Returns the latest time as of which this replica has everything that its leader had committed, or `None` if
    /// there has been none since it started.
    pub(crate) fn last_caught_up_at(&mut self, applied_index: Option<u64>) -> Option<Instant> {
        self.confirm_applied(applied_index);
        self.confirmed
    }

    fn confirm_applied(&mut self, applied_index: Option<u64>) {
        while let Some(oldest) = self.pending.front()
            && Some(oldest.commit_index) <= applied_index
        {
            self.confirmed = self.confirmed.max(Some(oldest.time));
            self.pending.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_contact_counts_only_once_its_commit_index_is_applied() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut contact = LeaderContact::default();
        assert_eq!(contact.last_caught_up_at(Some(9)), None);
        contact.record(at(1), 5, Some(2));
        assert_eq!(
            contact.last_caught_up_at(Some(4)),
            None,
            "the replica should not count as caught up before it applies the commit index"
        );
        contact.record(at(2), 7, Some(4));
        assert_eq!(
            contact.last_caught_up_at(Some(5)),
            Some(at(1)),
            "a newer contact should not displace an older one that is still pending"
        );
        contact.record(at(3), 7, Some(5));
        assert_eq!(
            contact.last_caught_up_at(Some(7)),
            Some(at(3)),
            "a later contact with the same commit index should advance the time"
        );
        contact.record(at(4), 6, Some(7));
        assert_eq!(
            contact.last_caught_up_at(Some(7)),
            Some(at(4)),
            "a contact whose commit index is already applied should count immediately"
        );
    }

    #[test]
    fn a_follower_that_is_always_a_little_behind_stays_about_as_fresh_as_its_lag() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut contact = LeaderContact::default();
        let lag = 50;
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

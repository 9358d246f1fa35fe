//! Chooses the users that a job leaves out if it does not fit in memory. It does no I/O.
//!
//! The workers report an [`ActivitySample`] for each virtual worker, from which the driver chooses one
//! [`ActivityCutoff`] for all of them, so a cutoff gives the same model on any number of nodes.

use crate::{UserHistory, time_split::quantiles};
use serde::{Deserialize, Serialize};

/// The percentage of the users that a job keeps after each restart. Few fixed steps bound the repeated work, and let a
/// later attempt with about the same memory arrive at the same cutoff, whose checkpoints it can then use.
const KEPT_PERCENTS: [u8; 8] = [80, 60, 45, 30, 20, 10, 5, 2];
/// A model of fewer users should not replace the live one, and they are not what fills the memory.
const MIN_KEPT_USERS: f64 = 100.0;

/// Orders users from the longest inactive to the most recently active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ActivityRank {
    last_like_ms: i64,
    /// Orders users with equal times, such as those of an undated import. It is too short to identify anybody.
    id_hash: [u8; 2],
}

impl ActivityRank {
    /// Ignores the likes after `latest_time_ms`, which would keep their user ahead of everybody who is really active.
    fn new(user: &UserHistory, latest_time_ms: i64) -> Self {
        let times = user.positives.iter().map(|positive| positive.last_ts_ms);
        let last_like_ms = times.filter(|time_ms| *time_ms <= latest_time_ms).max().unwrap_or(0);
        let [first, second, ..] = *blake3::hash(user.id.as_bytes()).as_bytes();
        Self { last_like_ms, id_hash: [first, second] }
    }
}

/// Summarizes when the users of one virtual worker were last active.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ActivitySample {
    user_count: u64,
    /// Evenly spaced quantiles.
    ranks: Vec<ActivityRank>,
}

impl ActivitySample {
    pub(crate) fn new(users: &[UserHistory], latest_time_ms: i64) -> Self {
        let ranks = users.iter().map(|user| ActivityRank::new(user, latest_time_ms)).collect();
        Self { user_count: users.len() as u64, ranks: quantiles(ranks) }
    }
}

/// Separates the users that a job trains on from those who have been inactive for longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityCutoff {
    /// See [`crate::message::SessionKey::restart`].
    pub(crate) restart: u8,
    /// The number of users on both sides of the cutoff.
    pub(crate) user_count: u64,
    pub(crate) kept_percent: u8,
    lowest_kept_rank: ActivityRank,
    latest_time_ms: i64,
}

impl ActivityCutoff {
    /// Returns the cutoff for a job that has already restarted `restart_count` times, or `None` if too few users would
    /// remain. `samples` must be in the order of their virtual workers.
    pub(crate) fn choose(samples: &[ActivitySample], restart_count: u8, latest_time_ms: i64) -> Option<Self> {
        let kept_percent = *KEPT_PERCENTS.get(usize::from(restart_count))?;
        let user_count: u64 = samples.iter().map(|sample| sample.user_count).sum();
        let target_users = user_count as f64 * f64::from(kept_percent) / 100.0;
        if target_users < MIN_KEPT_USERS {
            return None;
        }

        let mut weighted_ranks: Vec<(ActivityRank, f64)> = Vec::new();
        for sample in samples {
            let weight = sample.user_count as f64 / sample.ranks.len() as f64;
            weighted_ranks.extend(sample.ranks.iter().map(|rank| (*rank, weight)));
        }
        weighted_ranks.sort_by_key(|(rank, _)| *rank);
        let mut kept_users = 0.0;
        for (lowest_kept_rank, weight) in weighted_ranks.into_iter().rev() {
            kept_users += weight;
            if kept_users >= target_users {
                return Some(Self {
                    restart: restart_count + 1,
                    user_count,
                    kept_percent,
                    lowest_kept_rank,
                    latest_time_ms,
                });
            }
        }
        None
    }

    pub(crate) fn keeps(&self, user: &UserHistory) -> bool {
        ActivityRank::new(user, self.latest_time_ms) >= self.lowest_kept_rank
    }

    /// Returns the time, in Unix milliseconds, after which the users who are left out have liked nothing.
    pub(crate) fn inactive_since_ms(&self) -> i64 {
        self.lowest_kept_rank.last_like_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Positive;
    use docent_types::burst::HistoryDepth;

    const LATEST_TIME_MS: i64 = 1_000_000;

    fn user(number: i64, times: &[i64]) -> UserHistory {
        let positives = times.iter().map(|&last_ts_ms| Positive {
            item: 0,
            confidence: 1.0,
            last_ts_ms,
            first_log_index: 1,
            details: Default::default(),
        });
        UserHistory {
            slot: 0,
            id: number.to_string().into(),
            positives: positives.collect(),
            side_features: None,
            depth: HistoryDepth::Established,
            is_customer: false,
        }
    }

    fn choose(users: &[UserHistory], restart_count: u8) -> Option<ActivityCutoff> {
        let samples: Vec<_> = users.chunks(1_000).map(|users| ActivitySample::new(users, LATEST_TIME_MS)).collect();
        ActivityCutoff::choose(&samples, restart_count, LATEST_TIME_MS)
    }

    #[test]
    fn the_longest_inactive_users_are_left_out_even_if_they_have_likes_in_the_future() {
        let mut users: Vec<_> = (0..40).map(|number| user(number, &[number, i64::MAX])).collect();
        users.extend((40..200).map(|number| user(number, &[0, number])));
        let cutoff = choose(&users, 0).unwrap();
        assert_eq!(cutoff.inactive_since_ms(), 40);
        assert!(!users[..40].iter().any(|user| cutoff.keeps(user)));
        assert!(users[40..].iter().all(|user| cutoff.keeps(user)));
        assert_eq!(choose(&users, 2), None, "90 users are too few");
    }

    #[test]
    fn each_restart_keeps_its_share_of_users_with_equal_times() {
        let users: Vec<_> = (0..10_000).map(|number| user(number, &[7])).collect();
        for (restart_count, percent) in (0..).zip(KEPT_PERCENTS) {
            let cutoff = choose(&users, restart_count).unwrap();
            let kept = users.iter().filter(|user| cutoff.keeps(user)).count();
            assert!(kept.abs_diff(100 * usize::from(percent)) < 50, "{kept} users for {percent} %");
        }
        assert_eq!(choose(&users, KEPT_PERCENTS.len() as u8), None);
    }
}

//! Weighs an item's likes by how often they reach the goal, so that best sellers outrank what is only looked at.
//!
//! The factor is `(goals + 1) / (expected goals + 1)`, where the catalog's rate of conversion gives the expectation.
//! That is the posterior mean of a Poisson rate with an exponential prior. Items that could have sold often are thus
//! ordered by their sales, and the others by their likes.

use super::day_number;
use docent_feedback::popularity_counts::{BucketCounts, decayed_weight};
use docent_types::goal::USEFUL_PURCHASES;

/// The catalog's sums are rounded to this many bits, because every change of the rate rescores all items. A rounded
/// ratio could keep changing back and forth, whereas the sums mostly grow during a day.
const SIGNIFICANT_BITS: u32 = 3;

/// Sums of [`decayed_weight`]s over some buckets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DecayedSums {
    pub(super) likes: i64,
    pub(super) dislikes: i64,
    pub(super) goals: i64,
}

impl DecayedSums {
    /// Sums at the period `now`. Each kind counts as none if it has fewer users than `min_users`.
    pub(super) fn new(buckets: &[BucketCounts], now: i32, min_users: u32) -> DecayedSums {
        let mut users = [0_i64; 3];
        let mut sums = [0_i64; 3];
        for bucket in buckets {
            let weight = decayed_weight(bucket.start, day_number(now));
            for (kind, count) in [bucket.likes, bucket.dislikes, bucket.goals].into_iter().enumerate() {
                users[kind] += i64::from(count);
                sums[kind] += i64::from(count) * weight;
            }
        }
        let [likes, dislikes, goals] =
            [0, 1, 2].map(|kind| if users[kind] >= i64::from(min_users) { sums[kind] } else { 0 });
        DecayedSums { likes, dislikes, goals }
    }
}

/// What the whole catalog says about conversion.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ConversionPrior {
    goals_per_like: f64,
    /// About the weight of the newest goal. With that of a goal from today, the prior would outweigh an old data set.
    goal_weight: f64,
}

impl ConversionPrior {
    /// Returns `None` if there are too few goals, or if every like is one. `sums` must be those of `catalog`.
    pub(super) fn fit(catalog: &[BucketCounts], sums: DecayedSums, now: i32) -> Option<ConversionPrior> {
        let goal_count: i64 = catalog.iter().map(|bucket| i64::from(bucket.goals)).sum();
        if goal_count < USEFUL_PURCHASES as i64 || sums.goals <= 0 || sums.goals >= sums.likes {
            return None;
        }
        let newest = catalog.iter().rfind(|bucket| bucket.goals > 0)?;
        Some(ConversionPrior {
            goals_per_like: round_down(sums.goals) / round_down(sums.likes),
            goal_weight: (decayed_weight(newest.start, day_number(now)) as u64).next_power_of_two() as f64,
        })
    }

    /// Returns the factor of an item's decayed score.
    pub(super) fn decayed_factor(self, item: DecayedSums) -> f64 {
        self.factor(item.likes as f64 / self.goal_weight, item.goals as f64 / self.goal_weight)
    }

    /// Returns the factor for these numbers of users, which is above 0.
    pub(super) fn factor(self, likes: f64, goals: f64) -> f64 {
        (goals.max(0.0) + 1.0) / (likes.max(0.0) * self.goals_per_like + 1.0)
    }
}

/// Keeps the [`SIGNIFICANT_BITS`] of a positive sum.
fn round_down(sum: i64) -> f64 {
    let dropped_bits = (sum.ilog2() + 1).saturating_sub(SIGNIFICANT_BITS);
    ((sum >> dropped_bits) << dropped_bits) as f64
}

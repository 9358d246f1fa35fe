//! Makes up for the likes that an item missed during a pause, as when it was out of stock, once it is wanted again.
//!
//! The pause counts as if the item had sold at its earlier rate, or at its present one if that is lower. An item whose
//! likes have not resumed gets nothing, so goods stay down after their season.

use super::day_number;
use super::decline::{MIN_BASELINE_LIKES, MIN_ORDINARY_SHARE, certainty_of_excess};
use docent_feedback::popularity_counts::{BucketCounts, PERIODS_PER_DAY};
use std::borrow::Cow;
use std::ops::Range;

/// A shorter pause does not make an item decline.
const MIN_PAUSE_DAYS: usize = 14;
/// Only days up to this age are filled, because older buckets are longer than a day.
const MAX_FILLED_AGE_DAYS: usize = 64;
/// The earlier rate is the highest in these numbers of days before the pause, since the item may not be that old.
const EARLIER_DAYS: [usize; 3] = [28, 56, 112];
const COUNTED_DAYS: usize = MAX_FILLED_AGE_DAYS + EARLIER_DAYS[2];
/// A pause lasts as long as its days have on average less than this share of the present rate.
const MAX_PAUSED_SHARE: f64 = 0.25;

/// An item's likes by their age in days, as running totals.
struct LikesByAge([i64; COUNTED_DAYS + 1]);

impl LikesByAge {
    fn new(buckets: &[BucketCounts], now: i32) -> LikesByAge {
        let mut totals = [0_i64; COUNTED_DAYS + 1];
        for bucket in buckets {
            let age_days = (day_number(now) - day_number(bucket.start)).max(0) as usize;
            if let Some(total) = totals.get_mut(age_days + 1) {
                *total += i64::from(bucket.likes.max(0));
            }
        }
        for age_days in 0..COUNTED_DAYS {
            totals[age_days + 1] += totals[age_days];
        }
        LikesByAge(totals)
    }

    fn likes(&self, ages: Range<usize>) -> f64 {
        (self.0[ages.end] - self.0[ages.start]) as f64
    }

    fn daily_likes(&self, ages: Range<usize>) -> f64 {
        self.likes(ages.clone()) / ages.len() as f64
    }

    /// Returns the number of the latest days whose likes most exceed the rate just before them, and how certain that
    /// rise is. Returns `None` if chance explains every rise.
    fn find_resumption(&self, min_users: u32) -> Option<(usize, f64)> {
        let mut best = None;
        let mut best_excess = 0.0;
        for days in 1..=MAX_FILLED_AGE_DAYS - MIN_PAUSE_DAYS {
            let likes = self.likes(0..days);
            let expected = self.daily_likes(days..days + MIN_PAUSE_DAYS) * days as f64;
            if likes < f64::from(min_users) || expected >= MAX_PAUSED_SHARE * likes {
                continue;
            }
            // Allowing for one more like in the pause keeps a stray one from passing for the first day of the return.
            let excess = likes.sqrt() - (expected + days as f64 / MIN_PAUSE_DAYS as f64).sqrt();
            if excess > best_excess {
                best_excess = excess;
                best = Some((days, certainty_of_excess(likes, expected)));
            }
        }
        best.filter(|(_, certainty)| *certainty > 0.0)
    }

    /// Returns the ages of the latest pause, and the likes that each of its days has missed.
    fn find_pause(&self, min_users: u32) -> Option<(Range<usize>, f64)> {
        let (start, resumption_certainty) = self.find_resumption(min_users)?;
        let present_rate = self.daily_likes(0..start);
        let shortfall = |end: usize| MAX_PAUSED_SHARE * present_rate * (end - start) as f64 - self.likes(start..end);
        let end =
            (start + MIN_PAUSE_DAYS..=MAX_FILLED_AGE_DAYS).max_by(|a, b| shortfall(*a).total_cmp(&shortfall(*b)))?;

        let paused_rate = self.daily_likes(start..end);
        let earlier_rate = EARLIER_DAYS.map(|days| self.daily_likes(end..end + days)).into_iter().fold(0.0, f64::max);
        if paused_rate >= MIN_ORDINARY_SHARE * earlier_rate {
            return None;
        }
        let pause_certainty = certainty_of_excess(earlier_rate * (end - start) as f64, self.likes(start..end));
        let missed_rate = present_rate.min(earlier_rate) - paused_rate;
        Some((start..end, resumption_certainty.min(pause_certainty) * missed_rate))
    }
}

/// Returns an item's buckets at the period `now`, with the likes that it has missed in a pause. At least `min_users`
/// must have liked it since.
pub(super) fn fill_pause(buckets: &[BucketCounts], now: i32, min_users: u32) -> Cow<'_, [BucketCounts]> {
    if buckets.iter().map(|bucket| i64::from(bucket.likes)).sum::<i64>() < MIN_BASELINE_LIKES {
        return Cow::Borrowed(buckets);
    }
    let Some((ages, missed_rate)) = LikesByAge::new(buckets, now).find_pause(min_users) else {
        return Cow::Borrowed(buckets);
    };
    let mut filled = buckets.to_vec();
    let mut added_likes = 0;
    for (index, age_days) in ages.enumerate() {
        let likes = (missed_rate * (index + 1) as f64) as i32 - added_likes;
        added_likes += likes;
        let start = (day_number(now) - age_days as i32).saturating_mul(PERIODS_PER_DAY);
        filled.push(BucketCounts { start, likes, ..BucketCounts::default() });
    }
    filled.sort_by_key(|bucket| bucket.start);
    Cow::Owned(filled)
}

#[cfg(test)]
mod tests {
    use super::super::decline::tests::{NOW, daily};
    use super::*;

    fn added_likes(parts: &[Vec<BucketCounts>]) -> i32 {
        let buckets = parts.concat();
        let sum = |buckets: &[BucketCounts]| buckets.iter().map(|bucket| bucket.likes).sum::<i32>();
        sum(&fill_pause(&buckets, NOW, 1)) - sum(&buckets)
    }

    #[test]
    fn a_pause_is_filled_at_the_lower_of_the_rates_before_and_after_it() {
        assert_eq!(added_likes(&[daily(4, 27..100), daily(4, 0..2)]), 4 * 25);
        assert_eq!(added_likes(&[daily(4, 27..100), daily(12, 0..2)]), 4 * 25);
        assert_eq!(added_likes(&[daily(40, 27..100), daily(4, 0..2)]), 4 * 25);
        assert!(added_likes(&[daily(4, 60..100), daily(1, 30..31), daily(4, 0..10)]) > 190, "a stray like is no end");
    }

    #[test]
    fn nothing_is_filled_without_a_pause_or_without_a_return() {
        assert_eq!(added_likes(&[daily(4, 0..100)]), 0);
        assert_eq!(added_likes(&[daily(4, 27..100)]), 0, "the season is over");
        assert_eq!(added_likes(&[daily(4, 27..100), daily(1, 0..2)]), 0, "two likes may be strays");
        assert_eq!(added_likes(&[daily(40, 0..3)]), 0, "the item is new");
        assert_eq!(added_likes(&[daily(4, 3..100), daily(40, 0..3)]), 0, "the item is rising");
    }
}

//! Scores an item by its likes within a window that ends now.
//!
//! A window contains the buckets that start in it, so its start is as exact as the buckets are at that age; see
//! [`docent_feedback::popularity_counts::BucketLayout`]. Likes in the future, caused by clock skew, are in every window.

use docent_feedback::popularity_counts::{BucketCounts, PERIODS_PER_DAY, PERIODS_PER_HOUR};
use docent_types::query::WindowScore;

/// The earlier rate of a trending item is measured over this many window lengths, and over at least a day.
const BASELINE_WINDOWS: i64 = 7;
/// Added to the variance of the expected likes, so that a few likes on an unknown item do not outrank a clear rise.
const SMOOTHING_LIKES: f64 = 4.0;

/// Returns an item's score at the period `now`, or `None` if it is not positive. Fewer users than `anonymity_threshold`
/// count as none.
///
/// The score of a trending item is `(observed - expected) / sqrt(expected + 4)`, a smoothed Pearson residual: the excess
/// of likes in standard deviations of a Poisson count. Only each user's first like counts there. By the newest likes,
/// an item that the same people use every day would seem to have had no likes before today.
pub(crate) fn score_in_window(
    window: WindowScore,
    buckets: &[BucketCounts],
    now: i32,
    anonymity_threshold: u32,
) -> Option<f32> {
    let (WindowScore::Popular { hours } | WindowScore::Trending { hours }) = window;
    let length = i64::from(hours) * i64::from(PERIODS_PER_HOUR);
    let start = i64::from(now) - length;
    let (earlier, within) = split_at_period(buckets, start);
    let score = match window {
        WindowScore::Popular { .. } => {
            let likes = at_least_threshold(within.iter().map(|bucket| bucket.likes), anonymity_threshold);
            let dislikes = at_least_threshold(within.iter().map(|bucket| bucket.dislikes), anonymity_threshold);
            (likes - dislikes) as f32
        }
        WindowScore::Trending { .. } => {
            let observed = at_least_threshold(within.iter().map(|bucket| bucket.first_likes), anonymity_threshold);
            if observed == 0 {
                return None;
            }
            let expected = expected_likes(earlier, start, length, anonymity_threshold);
            ((observed as f64 - expected) / (expected + SMOOTHING_LIKES).sqrt()) as f32
        }
    };
    (score > 0.0).then_some(score)
}

/// Returns the buckets of the last `hours` before the period `now`.
pub(crate) fn buckets_in_window(buckets: &[BucketCounts], hours: u32, now: i32) -> &[BucketCounts] {
    split_at_period(buckets, i64::from(now) - i64::from(hours) * i64::from(PERIODS_PER_HOUR)).1
}

/// Returns the first likes that the `earlier` buckets predict for the window of `length` periods from `start`.
fn expected_likes(earlier: &[BucketCounts], start: i64, length: i64, anonymity_threshold: u32) -> f64 {
    let Some(oldest) = earlier.first() else { return 0.0 };
    let max_baseline_length = (BASELINE_WINDOWS * length).max(PERIODS_PER_DAY.into());
    // The time before an item's first feedback does not count, or every young item would seem to be rising.
    let baseline_length = (start - i64::from(oldest.start)).clamp(length, max_baseline_length);
    let (_, baseline) = split_at_period(earlier, start - baseline_length);
    let likes = at_least_threshold(baseline.iter().map(|bucket| bucket.first_likes), anonymity_threshold);
    likes as f64 * length as f64 / baseline_length as f64
}

/// Returns the buckets that start before `period`, and the rest.
fn split_at_period(buckets: &[BucketCounts], period: i64) -> (&[BucketCounts], &[BucketCounts]) {
    buckets.split_at(buckets.partition_point(|bucket| i64::from(bucket.start) < period))
}

/// Returns the sum of numbers of users, or 0 if it is below `anonymity_threshold`.
pub(crate) fn at_least_threshold(users: impl Iterator<Item = i32>, anonymity_threshold: u32) -> i64 {
    let sum: i64 = users.map(i64::from).sum();
    if sum >= i64::from(anonymity_threshold) { sum } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i32 = 20_000 * PERIODS_PER_DAY + 3;

    /// Returns buckets for the likes of consecutive days, of which the last are from an hour ago.
    fn daily(likes: &[i32]) -> Vec<BucketCounts> {
        let mut buckets = Vec::new();
        for (age_days, &likes) in (0..).zip(likes.iter().rev()) {
            let start = NOW - PERIODS_PER_HOUR - age_days * PERIODS_PER_DAY;
            buckets.insert(0, BucketCounts { start, likes, first_likes: likes, ..BucketCounts::default() });
        }
        buckets
    }

    fn trend(likes: &[i32], anonymity_threshold: u32) -> Option<f32> {
        score_in_window(WindowScore::Trending { hours: 24 }, &daily(likes), NOW, anonymity_threshold)
    }

    #[test]
    fn a_window_rolls_across_midnight() {
        let buckets = daily(&[5, 2]);
        let score = |hours, now| score_in_window(WindowScore::Popular { hours }, &buckets, now, 1);
        assert_eq!([score(1, NOW), score(24, NOW), score(25, NOW)], [Some(2.0), Some(2.0), Some(7.0)]);
        assert_eq!(score(1, NOW + 1), None);
    }

    #[test]
    fn a_rise_trends_and_a_steady_or_falling_rate_does_not() {
        assert_eq!(trend(&[100; 30], 1), None);
        assert_eq!(trend(&[100; 3], 1), None, "a young item with a steady rate");
        assert_eq!(trend(&[100, 100, 100, 50], 1), None);
        assert_eq!(trend(&[5, 5, 5, 5, 5, 5, 5, 5, 35], 1), Some(10.0));
        assert!(trend(&[100, 100, 100, 100, 150], 1) > trend(&[2], 1), "two likes should not outrank a clear rise");
        assert_eq!([trend(&[2], 3), trend(&[2, 4], 3)], [None, Some(2.0)], "fewer users than the threshold are none");
    }

    #[test]
    fn repeated_likes_of_the_same_users_do_not_trend() {
        let first = BucketCounts { start: NOW - 20 * PERIODS_PER_DAY, first_likes: 50, ..BucketCounts::default() };
        let newest = BucketCounts { start: NOW, likes: 50, ..BucketCounts::default() };
        assert_eq!(score_in_window(WindowScore::Trending { hours: 24 }, &[first, newest], NOW, 1), None);
    }
}

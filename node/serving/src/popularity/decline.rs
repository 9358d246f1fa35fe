//! Lowers the popularity of items whose likes have collapsed, such as goods whose season is over.
//!
//! An item's likes in a recent window are compared with those that the time before it predicts. The prediction falls
//! with the whole catalog's traffic, so a quiet week or an old data set lowers nothing. An item recovers as soon as its
//! latest days show that it is wanted again.

use super::day_number;
use docent_feedback::popularity_counts::BucketCounts;

/// The lengths of the windows in days. Each also includes today. A shorter pause, such as a week out of stock, must not
/// cost a best seller its place.
const WINDOW_DAYS: [i32; 3] = [14, 28, 56];
/// The baseline precedes its window, and is this many times as long.
const BASELINE_WINDOWS: i32 = 4;
/// With fewer likes than this in a baseline, an item is not judged.
pub(super) const MIN_BASELINE_LIKES: i64 = 20;
/// A difference begins to count at the first of these numbers of standard deviations, and counts fully at the second.
const STANDARD_DEVIATIONS: [f64; 2] = [3.0, 4.2];
/// An item that keeps this share of its expected likes has not collapsed, however certain its decline is.
pub(super) const MIN_ORDINARY_SHARE: f64 = 0.5;
/// Ratios of traffic are rounded to multiples of the reciprocal of this, so that scores are rarely recomputed.
const RATIO_STEPS: f64 = 128.0;

/// For each window, the catalog's likes in it divided by those in its baseline.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct TrafficRatios([f64; WINDOW_DAYS.len()]);

#[derive(Clone, Copy, Default)]
struct WindowLikes {
    recent: i64,
    baseline: i64,
}

fn count_likes(buckets: &[BucketCounts], now: i32) -> [WindowLikes; WINDOW_DAYS.len()] {
    let mut windows = [WindowLikes::default(); WINDOW_DAYS.len()];
    for bucket in buckets {
        let age_days = day_number(now) - day_number(bucket.start);
        for (likes, days) in windows.iter_mut().zip(WINDOW_DAYS) {
            if age_days <= days {
                likes.recent += i64::from(bucket.likes.max(0));
            } else if age_days <= days * (1 + BASELINE_WINDOWS) {
                likes.baseline += i64::from(bucket.likes.max(0));
            }
        }
    }
    windows
}

/// Returns how certain it is, from 0 to 1, that chance does not explain by how much one count of likes exceeds another.
pub(super) fn certainty_of_excess(higher: f64, lower: f64) -> f64 {
    // The square root of a Poisson count has a standard deviation of one half.
    let deviations = 2.0 * (higher.sqrt() - lower.sqrt());
    let [from, to] = STANDARD_DEVIATIONS;
    ((deviations - from) / (to - from)).clamp(0.0, 1.0)
}

/// Returns the likes that a window would have at the highest rate that any span of its latest days proves.
fn likes_at_latest_rate(buckets: &[BucketCounts], now: i32, window_days: i32) -> f64 {
    let mut likes: f64 = 0.0;
    let mut daily_likes: f64 = 0.0;
    for bucket in buckets.iter().rev() {
        let age_days = (day_number(now) - day_number(bucket.start)).max(0);
        if age_days > window_days {
            break;
        }
        likes += f64::from(bucket.likes.max(0));
        let proven_root = (likes.sqrt() - STANDARD_DEVIATIONS[0] / 2.0).max(0.0);
        daily_likes = daily_likes.max(proven_root * proven_root / f64::from(age_days + 1));
    }
    daily_likes * f64::from(window_days + 1)
}

impl TrafficRatios {
    /// Measures the catalog's traffic at the period `now`. Growing traffic counts as steady, or a flood of likes for one
    /// item would make all others seem to decline.
    pub(super) fn new(catalog: &[BucketCounts], now: i32) -> TrafficRatios {
        TrafficRatios(count_likes(catalog, now).map(|likes| {
            let ratio = likes.recent as f64 / likes.baseline.max(1) as f64;
            (ratio.min(1.0 / f64::from(BASELINE_WINDOWS)) * RATIO_STEPS).round() / RATIO_STEPS
        }))
    }

    /// Returns the factor of an item's popularity, above 0 and at most 1.
    pub(super) fn decline_factor(&self, buckets: &[BucketCounts], now: i32) -> f64 {
        let mut factor: f64 = 1.0;
        for ((likes, ratio), days) in count_likes(buckets, now).into_iter().zip(self.0).zip(WINDOW_DAYS) {
            if likes.baseline < MIN_BASELINE_LIKES {
                continue;
            }
            let observed = likes.recent as f64;
            let expected = likes.baseline as f64 * ratio;
            let certainty = certainty_of_excess(expected, observed);
            if certainty == 0.0 {
                continue;
            }
            let kept_share = (observed.max(likes_at_latest_rate(buckets, now, days)) + 0.25) / (expected + 0.25);
            factor = factor.min(1.0 - certainty * (1.0 - kept_share / MIN_ORDINARY_SHARE));
        }
        factor
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use docent_feedback::popularity_counts::PERIODS_PER_DAY;
    use std::ops::Range;

    pub(in crate::popularity) const NOW: i32 = 20_000 * PERIODS_PER_DAY;

    pub(in crate::popularity) fn daily(likes: i32, ages_in_days: Range<i32>) -> Vec<BucketCounts> {
        let starts = ages_in_days.rev().map(|age| NOW - age * PERIODS_PER_DAY);
        starts.map(|start| BucketCounts { start, likes, ..BucketCounts::default() }).collect()
    }

    #[test]
    fn an_item_recovers_within_days_when_it_sells_again_but_not_by_a_stray_like() {
        let steady = TrafficRatios::new(&daily(100, 0..300), NOW);
        assert_eq!(steady.decline_factor(&[daily(10, 60..300), daily(10, 0..3)].concat(), NOW), 1.0);
        assert!(steady.decline_factor(&[daily(10, 60..300), daily(1, 0..2)].concat(), NOW) < 0.05);
    }

    #[test]
    fn only_an_item_that_stops_while_the_catalog_goes_on_declines() {
        let steady = TrafficRatios::new(&daily(100, 0..300), NOW);
        assert!(steady.decline_factor(&daily(3, 21..50), NOW) < 0.05);
        assert_eq!(steady.decline_factor(&daily(3, 0..300), NOW), 1.0);
        assert_eq!(steady.decline_factor(&daily(1, 21..30), NOW), 1.0, "nine likes say too little");
        assert_eq!(steady.decline_factor(&daily(5, 8..20), NOW), 1.0, "a pause of a week is no collapse");

        let stopped = TrafficRatios::new(&daily(100, 21..300), NOW);
        assert_eq!(stopped.decline_factor(&daily(3, 21..300), NOW), 1.0);
        let flooded = TrafficRatios::new(&[daily(100, 1..300), daily(1_000_000, 0..1)].concat(), NOW);
        assert_eq!(flooded.decline_factor(&daily(3, 0..300), NOW), 1.0);
    }
}

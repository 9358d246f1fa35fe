//! Exponentially decayed counts of likes, and the trends that follow from them.
//!
//! An item's trend compares its recent likes with the number that its earlier share of all likes predicts. It therefore
//! does not change with the overall volume of traffic, and is 0 where nothing has happened. Ages are measured from the
//! newest like in the catalog instead of from the clock, so that a dataset keeps its trends when it gets old.

use crate::arithmetic::{exp, ln, logarithms};

const HOUR_MS: f64 = 3_600_000.0;

/// The number of time scales on which likes are counted.
pub const HORIZON_COUNT: usize = 4;

/// A time scale. Its discriminant is its index in the arrays of this module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Horizon {
    /// Two hours.
    Hours,
    Day,
    Week,
    /// Five weeks.
    Month,
}

/// For each [`Horizon`], the age at which a like counts 1/e.
const LIFETIMES_MS: [f64; HORIZON_COUNT] = [2.0 * HOUR_MS, 24.0 * HOUR_MS, 168.0 * HOUR_MS, 840.0 * HOUR_MS];
/// After this many lifetimes a like counts nothing.
const MAX_LIFETIMES: f64 = 30.0;
/// An item's earlier share is smoothed towards its overall share, as if with this fraction of all likes.
const EARLIER_SHARE_SMOOTHING: f64 = 0.05;
/// An item's share of the week is smoothed towards its overall share, as if with this many likes.
const WEEKLY_SHARE_SMOOTHING: f64 = 20.0;
/// A surge begins this many standard deviations, plus [`MIN_SURGE_LIKES`], above the expected number of likes.
const SURGE_STANDARD_DEVIATIONS: f64 = 6.0;
const MIN_SURGE_LIKES: f64 = 10.0;

/// Returns how much a like of this age counts on each horizon, from 0 to 1. A negative age counts as 0.
fn decay_factors(age_ms: i64) -> [f64; HORIZON_COUNT] {
    LIFETIMES_MS.map(|lifetime_ms| {
        let lifetimes = age_ms.max(0) as f64 / lifetime_ms;
        if lifetimes < MAX_LIFETIMES { exp(-lifetimes) } else { 0.0 }
    })
}

/// The likes of an item, or of a whole catalog, as of the newest one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DecayedLikes {
    /// The time to which `decayed` refers, in Unix milliseconds.
    pub time_ms: i64,
    /// The number of all likes, without decay.
    pub total: f64,
    pub decayed: [f64; HORIZON_COUNT],
}

impl DecayedLikes {
    /// Adds likes that are not older than those before.
    pub fn add(&mut self, time_ms: i64, likes: f64) {
        self.decayed = self.decayed_at(time_ms).map(|decayed| decayed + likes);
        self.time_ms = self.time_ms.max(time_ms);
        self.total += likes;
    }

    /// Adds likes that are not newer than the newest one, or removes them if `likes` is negative.
    pub fn add_earlier(&mut self, time_ms: i64, likes: f64) {
        self.total += likes;
        for (decayed, factor) in self.decayed.iter_mut().zip(decay_factors(self.time_ms.saturating_sub(time_ms))) {
            *decayed += likes * factor;
        }
    }

    /// Returns the decayed counts at a later time.
    pub fn decayed_at(&self, time_ms: i64) -> [f64; HORIZON_COUNT] {
        let factors = decay_factors(time_ms.saturating_sub(self.time_ms));
        std::array::from_fn(|horizon| self.decayed[horizon] * factors[horizon])
    }

    /// Returns the logarithm of a decayed count, extrapolated back to 1970, or negative infinity for no likes. The
    /// difference between two such values is the logarithm of the ratio of the counts at any later time.
    pub fn log_level(&self, horizon: Horizon) -> f64 {
        let decayed = self.decayed[horizon as usize];
        if !decayed.is_normal() {
            return f64::NEG_INFINITY;
        }
        ln(decayed) + self.time_ms as f64 / LIFETIMES_MS[horizon as usize]
    }
}

/// How an item's recent likes compare with its earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ItemLikeTrend {
    /// For each [`Horizon`], `ln((recent + 1) / (expected + 1))`.
    pub log_lifts: [f32; HORIZON_COUNT],
    /// The log lift of the last hours or the last day, as far as chance cannot explain it. It is usually 0.
    pub surge: f32,
    /// The number of likes that the item would have if it had always had its share of the last week.
    pub likes_at_weekly_share: f32,
    /// The most of those that the item's own likes support. One like in a quiet week must not make it a best seller.
    pub max_supported_likes: f32,
}

impl ItemLikeTrend {
    /// Computes an item's trend. `catalog` must have at least one like.
    pub fn new(item: &DecayedLikes, catalog: &DecayedLikes) -> ItemLikeTrend {
        let recent_likes = item.decayed_at(catalog.time_ms);
        let overall_share = item.total / catalog.total;
        let smoothing = EARLIER_SHARE_SMOOTHING * catalog.total;

        let mut trend = ItemLikeTrend::default();
        let mut lifts = [1.0; HORIZON_COUNT];
        for (horizon, recent) in recent_likes.into_iter().enumerate() {
            let earlier = (item.total - recent).max(0.0) + smoothing * overall_share;
            let all_earlier = (catalog.total - catalog.decayed[horizon]).max(0.0) + smoothing;
            let expected = catalog.decayed[horizon] * earlier / all_earlier;
            lifts[horizon] = (recent + 1.0) / (expected + 1.0);
            if horizon > Horizon::Day as usize || recent <= MIN_SURGE_LIKES {
                continue;
            }

            let excess = recent - expected - SURGE_STANDARD_DEVIATIONS * expected.sqrt() - MIN_SURGE_LIKES;
            if excess > 0.0 {
                trend.surge = trend.surge.max(ln(1.0 + excess / (expected + 1.0)) as f32);
            }
        }
        trend.log_lifts = logarithms(lifts).map(|log_lift| log_lift as f32);
        let week = Horizon::Week as usize;
        let weekly_likes = recent_likes[week] + WEEKLY_SHARE_SMOOTHING * overall_share;
        let weekly_share = weekly_likes / (catalog.decayed[week] + WEEKLY_SHARE_SMOOTHING);
        let expected = overall_share * catalog.decayed[week];
        let max_lift = (recent_likes[week].max(expected) + 1.0) / (expected + 1.0);
        trend.likes_at_weekly_share = (weekly_share * catalog.total) as f32;
        trend.max_supported_likes = (max_lift * item.total) as f32;
        trend
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn daily(likes_per_day: f64, days: i64) -> DecayedLikes {
        let mut likes = DecayedLikes::default();
        for day in 0..days {
            likes.add(day * DAY_MS, likes_per_day);
        }
        likes
    }

    #[test]
    fn a_steady_item_has_no_trend_and_a_sudden_hit_surges() {
        let mut catalog = daily(1_000.0, 100);
        let steady = daily(10.0, 100);
        let trend = ItemLikeTrend::new(&steady, &catalog);
        assert!(trend.log_lifts.iter().all(|lift| lift.abs() < 1e-3) && trend.surge == 0.0, "{trend:?}");
        assert!((trend.likes_at_weekly_share - 1_000.0).abs() < 1.0, "{trend:?}");

        let mut hit = steady;
        for likes in [&mut hit, &mut catalog] {
            likes.add(100 * DAY_MS, 300.0);
        }
        assert!(ItemLikeTrend::new(&hit, &catalog).surge > 3.0);
        assert!(ItemLikeTrend::new(&steady, &catalog).log_lifts[Horizon::Hours as usize] < 0.0);
    }

    #[test]
    fn a_renewed_like_counts_once_at_its_new_time() {
        let mut renewed = daily(1.0, 1);
        renewed.add(3 * DAY_MS, 1.0);
        renewed.add_earlier(0, -1.0);
        let mut single = DecayedLikes::default();
        single.add(3 * DAY_MS, 1.0);
        assert_eq!(renewed.total, 1.0);
        for horizon in [Horizon::Hours, Horizon::Day, Horizon::Week, Horizon::Month] {
            assert!((renewed.log_level(horizon) - single.log_level(horizon)).abs() < 1e-9);
        }
    }

    #[test]
    fn one_like_after_a_gap_at_most_doubles_the_popularity_of_a_rare_item() {
        let [item, catalog] = [(4.0, 1.0), (50_000.0, 14.0)].map(|(imported, new)| {
            let mut likes = DecayedLikes::default();
            likes.add(0, imported);
            likes.add(90 * 24 * HOUR_MS as i64, new);
            likes
        });
        assert!(ItemLikeTrend::new(&item, &catalog).max_supported_likes <= 10.0);
    }
}

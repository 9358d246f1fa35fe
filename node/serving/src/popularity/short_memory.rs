//! Gives half of an item's popularity to its latest likes, where a job has found that these predict better.
//!
//! The other half keeps the slow decay. It orders the items without recent likes, and all items of an old data set.

use crate::window_score::at_least_threshold;
use docent_feedback::popularity_counts::{BucketCounts, PERIODS_PER_DAY, PERIODS_PER_HOUR, SCORE_PER_LIKE};
use docent_types::anonymity::PUBLIC_ANONYMITY_THRESHOLD;
use std::num::NonZeroU16;

/// A new like counts this many periods divided by the half-life. An item that has sold steadily for some months then
/// has about the same score with any half-life, so rules that read `popularity` keep their meaning.
const SCALE_PERIODS: i64 = 30 * PERIODS_PER_DAY as i64;
/// The anonymity threshold applies to the likes of this many half-lives.
const RECENT_HALF_LIVES: i32 = 4;

/// An exponential decay of likes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PopularityDecay {
    half_life_hours: NonZeroU16,
}

impl PopularityDecay {
    /// Returns `None` for a half-life of 0.
    pub fn from_half_life(hours: u16) -> Option<PopularityDecay> {
        NonZeroU16::new(hours).map(|half_life_hours| PopularityDecay { half_life_hours })
    }

    fn half_life_periods(self) -> i32 {
        i32::from(self.half_life_hours.get()) * PERIODS_PER_HOUR
    }

    /// Returns the period from which ages are measured at `now`. It moves only once in a half-life or a day, because
    /// every move rescores all items. Newer likes still count more than older ones in between.
    pub(super) fn reference_period(self, now: i32) -> i32 {
        let step = self.half_life_periods().min(PERIODS_PER_DAY);
        now.saturating_add(step - now.rem_euclid(step))
    }

    /// Returns the weight of a like. It halves with each half-life and is linear in between, so that it is the same
    /// integer on every machine. Ages are whole hours, which stay the same when buckets are merged into hours.
    fn weight(self, period: i32, reference_period: i32) -> i64 {
        let half_life = i64::from(self.half_life_periods());
        let hour_start = i64::from(period) - i64::from(period.rem_euclid(PERIODS_PER_HOUR));
        let age = (i64::from(reference_period) - hour_start).max(0);
        let halvings = (age / half_life).min(i64::from(i64::BITS - 1));
        let whole_weight = (SCORE_PER_LIKE * SCALE_PERIODS / half_life) >> halvings;
        whole_weight - whole_weight * (age % half_life) / (2 * half_life)
    }

    /// Mixes an item's slowly decayed `score` with its recent likes minus dislikes. Those of a single user, or of fewer
    /// than `anonymity_threshold`, count as none, because they could lift an item far enough to show what somebody did.
    pub(super) fn mix(self, score: f64, buckets: &[BucketCounts], now: i32, anonymity_threshold: u32) -> f64 {
        let reference_period = self.reference_period(now);
        let recent_from = reference_period.saturating_sub(RECENT_HALF_LIVES * self.half_life_periods());
        let recent = buckets.iter().rev().take_while(|bucket| bucket.start >= recent_from);
        let min_users = anonymity_threshold.max(PUBLIC_ANONYMITY_THRESHOLD);
        let mut recent_score = 0.0;
        if at_least_threshold(recent.map(|bucket| bucket.likes), min_users) > 0 {
            let dislikes = at_least_threshold(buckets.iter().map(|bucket| bucket.dislikes), anonymity_threshold);
            for bucket in buckets {
                let net_likes = if dislikes > 0 { bucket.likes - bucket.dislikes } else { bucket.likes };
                recent_score += f64::from(net_likes) * self.weight(bucket.start, reference_period) as f64;
            }
        }
        score.midpoint(f64::max(recent_score, 0.0))
    }
}

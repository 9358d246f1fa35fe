//! A summary of the best scores that the earlier responses of a scan have had, small enough for its cursor.
//!
//! It gives a later request the score below which a user is outside the audience. Such a user's search ends early, and
//! searches are most of a scan's cost. Scores are only rounded down, so nobody who belongs to the audience is dropped.

use serde::{Deserialize, Serialize};

/// The largest number of buckets. With more, the bound is tighter and the cursor longer.
const MAX_BUCKETS: usize = 64;
/// The most that a histogram adds to the text of a cursor.
pub(super) const MAX_CURSOR_BYTES: usize = 12 * MAX_BUCKETS;

/// A number of users who have at least some score.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct ScoreBucket {
    min_score: f32,
    user_count: u32,
}

impl ScoreBucket {
    fn joined_with(self, lower: ScoreBucket) -> ScoreBucket {
        ScoreBucket { min_score: lower.min_score, user_count: self.user_count + lower.user_count }
    }
}

/// Buckets of different users, by descending score.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ScoreHistogram(Vec<ScoreBucket>);

impl ScoreHistogram {
    /// Returns a histogram that also has the users with these `scores`. It keeps only what matters for the best
    /// `kept_count` users.
    pub(super) fn with_scores(&self, scores: impl Iterator<Item = f32>, kept_count: u32) -> ScoreHistogram {
        let mut parts = self.0.clone();
        parts.extend(scores.map(|min_score| ScoreBucket { min_score, user_count: 1 }));
        parts.sort_by(|a, b| b.min_score.total_cmp(&a.min_score));

        // Single users are grouped first, because the search for the smallest buckets is quadratic.
        let small_count = kept_count.div_ceil(2 * MAX_BUCKETS as u32);
        let mut buckets: Vec<ScoreBucket> = Vec::new();
        let mut total_count = 0;
        for part in parts {
            match buckets.last_mut() {
                Some(last) if last.user_count + part.user_count <= small_count => *last = last.joined_with(part),
                _ => buckets.push(part),
            }
            total_count += part.user_count;
            if total_count >= kept_count {
                break;
            }
        }
        while buckets.len() > MAX_BUCKETS {
            let joined = |index: &usize| buckets[*index].joined_with(buckets[index + 1]);
            let smallest = (0..buckets.len() - 1).min_by_key(|index| joined(index).user_count).unwrap_or(0);
            buckets[smallest] = joined(&smallest);
            buckets.remove(smallest + 1);
        }
        ScoreHistogram(buckets)
    }

    /// Returns a score that at least `user_count` users reach, or `None` if there are fewer.
    pub(super) fn score_reached_by(&self, user_count: u32) -> Option<f32> {
        let mut total_count = 0;
        for bucket in &self.0 {
            total_count += bucket.user_count;
            if total_count >= user_count {
                return Some(bucket.min_score);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_placement::hash::fingerprint;
    use docent_types::codec;

    #[test]
    fn the_bound_excludes_none_of_the_best_users_and_nearly_all_others() {
        for (kept_count, page_len) in [(1, 7), (21, 128), (1_000, 128), (1_000, 3_000), (5_000, 333)] {
            let score = |user: u32| (fingerprint(&format!("{kept_count}-{user}")) % 10_000) as f32;
            let scores = Vec::from_iter((0..60_000).map(score));
            let mut histogram = ScoreHistogram::default();
            let mut seen_count = 0;
            for page in scores.chunks(page_len) {
                histogram = histogram.with_scores(page.iter().copied(), kept_count);
                seen_count += page.len();
                assert_eq!(histogram.score_reached_by(kept_count).is_some(), seen_count >= kept_count as usize);
                assert!(codec::encode(&histogram).len() * 4 / 3 <= MAX_CURSOR_BYTES, "{histogram:?}");
            }
            let bound = histogram.score_reached_by(kept_count).unwrap();
            let above_count = scores.iter().filter(|score| **score >= bound).count() as u32;
            assert!((kept_count..=2 * kept_count + 20).contains(&above_count), "{above_count} for {kept_count}");
        }
    }
}

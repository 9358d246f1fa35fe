//! Chooses the holdout of an incremental job, among the likes that arrived after its parent's training snapshot.
//!
//! The published model is not trained on these likes, and the next version is. The sample is therefore small, and it
//! leaves out most users with new likes even if there are only a few.
use crate::Positive;
use std::cmp::Reverse;

/// The maximum number of users per virtual worker whose new likes are held out, 512 in total.
const MAX_USERS_PER_VIRTUAL_WORKER: usize = 8;
/// One user in this many is eligible for the sample.
const USERS_PER_ELIGIBLE_USER: u64 = 4;

/// Samples the users of one virtual worker. It must be given them in the order of their slots, which is random.
pub(crate) struct NewLikeSampler {
    /// The log index of the parent's training snapshot.
    parent_position: u64,
    remaining_users: usize,
}

impl NewLikeSampler {
    pub(crate) fn new(parent_position: u64) -> Self {
        Self { parent_position, remaining_users: MAX_USERS_PER_VIRTUAL_WORKER }
    }

    /// Returns the ascending indexes of the positives to hold out for the next user. At least one positive remains for
    /// training. `user_hash` is called only for a user who has new likes.
    pub(crate) fn choose(&mut self, positives: &[Positive], user_hash: impl FnOnce() -> u64) -> Vec<usize> {
        if self.remaining_users == 0 || positives.len() < 2 {
            return Vec::new();
        }
        let is_new = |index: &usize| positives[*index].first_log_index > self.parent_position;
        let mut indexes: Vec<usize> = (0..positives.len()).filter(is_new).collect();
        if indexes.is_empty() || !user_hash().is_multiple_of(USERS_PER_ELIGIBLE_USER) {
            return Vec::new();
        }
        self.remaining_users -= 1;
        indexes.sort_by_key(|index| Reverse(positives[*index].last_ts_ms));
        indexes.truncate(positives.len() - 1);
        indexes.sort_unstable();
        indexes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns positives with these pairs of a time and a log index.
    fn positives(entries: &[(i64, u64)]) -> Vec<Positive> {
        let to_positive = |(item, &(last_ts_ms, first_log_index))| Positive {
            item,
            confidence: 1.0,
            last_ts_ms,
            first_log_index,
            details: Default::default(),
        };
        (0..).zip(entries).map(to_positive).collect()
    }

    #[test]
    fn only_likes_after_the_parent_are_held_out_and_a_new_user_keeps_the_oldest() {
        let mut sampler = NewLikeSampler::new(7);
        assert_eq!(sampler.choose(&positives(&[(9, 7), (1, 8), (2, 3), (5, 9)]), || 0), [1, 3]);
        assert_eq!(sampler.choose(&positives(&[(9, 8), (1, 8), (2, 8)]), || 0), [0, 2]);
        assert!(sampler.choose(&positives(&[(9, 7), (1, 6)]), || 0).is_empty());
        assert!(sampler.choose(&positives(&[(9, 8)]), || 0).is_empty());
    }

    #[test]
    fn the_sample_has_a_quarter_of_the_users_up_to_its_limit() {
        for (user_count, expected) in [(12, 3), (1_000, MAX_USERS_PER_VIRTUAL_WORKER)] {
            let mut sampler = NewLikeSampler::new(7);
            let likes = positives(&[(1, 7), (2, 8)]);
            let sampled = (0..user_count).filter(|hash| !sampler.choose(&likes, || *hash).is_empty());
            assert_eq!(sampled.count(), expected);
        }
    }
}

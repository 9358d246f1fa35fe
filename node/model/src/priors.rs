//! The lift of an item under a cue, such as `country=Spain` or `hour=8`: how many times more often it was liked with that
//! cue than its popularity predicts.
//!
//! `lift = (observed + k) / (expected + k)` is the posterior mean of a gamma-Poisson model. The strength `k` comes from the
//! overdispersion of all cues of a key, by the method of moments, so a key that says nothing lifts nothing (Clayton and
//! Kaldor, *Empirical Bayes estimates of age-standardized relative risks*, 1987).

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Users that a cue needs. A rarer one, such as an address, would put one person's history into the model.
const MIN_FEATURE_USERS: u32 = 5;
/// Cues of a model, those with the most users.
const MAX_CONTEXT_FEATURES: usize = 1_024;
/// Items of a cue, the most liked ones.
const MAX_ITEMS_PER_FEATURE: usize = 1_024;

/// A key whose lifts vary by less than a tenth is left out.
const MIN_LIFT_VARIANCE: f64 = 0.01;

/// Hashes of a key and of its value.
pub type ContextFeature = (u32, u32);

/// Likes by cue. Whole numbers, so hosts' counts add up to the same in any order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ContextLikeCounts(BTreeMap<ContextFeature, FeatureLikeCounts>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct FeatureLikeCounts {
    user_count: u32,
    /// By the item's fingerprint.
    likes: BTreeMap<u64, u32>,
}

/// The likes under one cue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ContextPrior {
    /// Its share of all likes.
    like_fraction: f32,
    strength: f32,
    /// The most likes of an item that is not listed.
    max_unlisted_likes: u32,
    /// Fingerprints of items, ascending, with their likes.
    pub likes: Vec<(u64, u32)>,
}

impl ContextLikeCounts {
    /// Adds one user's likes: each item once for each of its cues.
    pub fn add_user(&mut self, mut likes: Vec<(ContextFeature, u64)>) {
        likes.sort_unstable();
        for same in likes.chunk_by(|a, b| a.0 == b.0) {
            self.add(same[0].0, 1, same.iter().map(|(_, item)| (*item, 1)));
        }
    }

    /// Adds the counts of other users.
    #[must_use]
    pub fn merge(mut self, other: ContextLikeCounts) -> ContextLikeCounts {
        other.0.into_iter().for_each(|(cue, count)| self.add(cue, count.user_count, count.likes.into_iter()));
        self
    }

    /// The numbers of users alone.
    #[must_use]
    pub fn without_likes(&self) -> ContextLikeCounts {
        ContextLikeCounts(
            self.0
                .iter()
                .map(|(cue, count)| {
                    (*cue, FeatureLikeCounts { user_count: count.user_count, ..FeatureLikeCounts::default() })
                })
                .collect(),
        )
    }

    /// The counts of the cues that may be in a model, going by the users of `all`.
    #[must_use]
    pub fn select_frequent(&self, all: &ContextLikeCounts) -> ContextLikeCounts {
        let mut common: Vec<_> = all.0.iter().filter(|(_, count)| count.user_count >= MIN_FEATURE_USERS).collect();
        common.sort_by_key(|(_, count)| Reverse(count.user_count));
        ContextLikeCounts(
            common
                .into_iter()
                .take(MAX_CONTEXT_FEATURES)
                .filter_map(|(cue, _)| Some((*cue, self.0.get(cue)?.clone())))
                .collect(),
        )
    }

    fn add(&mut self, cue: ContextFeature, users: u32, likes: impl Iterator<Item = (u64, u32)>) {
        let count = self.0.entry(cue).or_default();
        count.user_count = count.user_count.saturating_add(users);
        for (item, likes) in likes {
            count.likes.entry(item).and_modify(|sum| *sum = sum.saturating_add(likes)).or_insert(likes);
        }
    }

    /// The priors, given the positives of each of a model's items.
    pub fn fit(self, positives: &BTreeMap<u64, u32>) -> BTreeMap<ContextFeature, ContextPrior> {
        let total = |likes: &BTreeMap<u64, u32>| likes.values().map(|likes| f64::from(*likes)).sum::<f64>();
        let ContextLikeCounts(mut counts) = self;
        // By key: pairs of likes that share an item and a cue, and how many chance would give.
        let (all, mut pairs) = (total(positives).max(1.0), BTreeMap::<u32, (f64, f64)>::new());
        for ((key, _), count) in &mut counts {
            count.likes.retain(|item, _| positives.contains_key(item));
            let (share, (observed, expected)) = (total(&count.likes) / all, pairs.entry(*key).or_default());
            *expected += share * (all - positives.len() as f64);
            for (item, likes) in &count.likes {
                *observed +=
                    f64::from(*likes) * (f64::from(*likes) - 1.0) / (share * f64::from(positives[item].max(1)));
            }
        }
        let prior = |(cue, count): (ContextFeature, FeatureLikeCounts)| {
            let ((observed, expected), share) = (pairs[&cue.0], (total(&count.likes) / all) as f32);
            let variance = (observed / expected.max(1.0) - 1.0).min(1.0);
            let mut likes: Vec<(u64, u32)> = count.likes.into_iter().collect();
            likes.sort_by_key(|(_, likes)| Reverse(*likes));
            // A single like is one person's, and is not listed.
            let unlisted = likes.get(MAX_ITEMS_PER_FEATURE).map_or(1, |(_, likes)| *likes);
            likes.retain(|(_, likes)| *likes > unlisted);
            likes.sort_unstable();
            (variance >= MIN_LIFT_VARIANCE).then(|| {
                (
                    cue,
                    ContextPrior {
                        like_fraction: share,
                        strength: (1.0 / variance) as f32,
                        max_unlisted_likes: unlisted,
                        likes,
                    },
                )
            })
        };
        counts.into_iter().filter_map(prior).collect()
    }
}

impl ContextPrior {
    /// The lift of an item with so many positives; above 0, and 1 for an item without any.
    pub fn lift(&self, item: u64, positives: u32) -> f32 {
        let expected = self.like_fraction * positives as f32;
        let listed = self.likes.binary_search_by_key(&item, |(item, _)| *item);
        let observed = listed.map_or(expected.min(self.max_unlisted_likes as f32), |at| self.likes[at].1 as f32);
        (observed + self.strength) / (expected + self.strength)
    }

    /// Whether its numbers are in range.
    pub fn is_valid(&self) -> bool {
        self.like_fraction.is_finite() && self.like_fraction >= 0.0 && (1.0..=1e3).contains(&self.strength)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_telling_key_lifts_its_items_an_idle_one_does_not_and_a_private_one_is_left_out() {
        let mut counts = ContextLikeCounts::default();
        for user in 0..200 {
            counts.add_user([(0, user % 2), (1, user % 7), (2, user)].map(|cue| (cue, u64::from(user % 2))).to_vec());
        }
        let priors = counts.select_frequent(&counts.without_likes()).fit(&[(0, 100), (1, 100)].into());
        let lift = |cue, item| priors[&cue].lift(item, 100);
        assert!(lift((0, 1), 1) > 1.9 && lift((0, 1), 0) < 0.1);

        assert_eq!(priors.len(), 2);
    }
}

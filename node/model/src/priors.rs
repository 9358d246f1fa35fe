//! The lift of an item given a context feature, such as `country=Spain` or `hour=8`: how many times more often it was
//! liked with that feature than its overall popularity predicts.
//!
//! `lift = (observed + k) / (expected + k)` is the posterior mean of a gamma-Poisson model. The prior strength `k` is
//! estimated by the method of moments from the overdispersion of all features of the same key, so an uninformative key
//! has no effect (Clayton and Kaldor, *Empirical Bayes estimates of age-standardized relative risks*, 1987).

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// The minimum number of users of a feature. A rarer feature, such as an address, would expose one user's history in
/// the model.
const MIN_FEATURE_USERS: u32 = 5;
/// A model keeps at most this many features, those with the most users.
const MAX_CONTEXT_FEATURES: usize = 1_024;
/// A feature keeps at most this many items, the most liked ones.
const MAX_ITEMS_PER_FEATURE: usize = 1_024;

/// The minimum variance of a context key's lifts. A key is dropped if its lifts have a standard deviation below 0.1.
const MIN_LIFT_VARIANCE: f64 = 0.01;

/// The hash of a context key and the hash of its value.
pub type ContextFeature = (u32, u32);

/// Like counts for each context feature. They are integers, so workers' counts can be merged in any order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ContextLikeCounts(BTreeMap<ContextFeature, FeatureLikeCounts>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct FeatureLikeCounts {
    user_count: u32,
    /// The number of likes of each item, sorted by the item's fingerprint.
    likes: Vec<(u64, u32)>,
}

/// The fitted prior of one context feature.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ContextPrior {
    /// The fraction of all likes that have this feature.
    like_fraction: f32,
    /// The prior strength `k`, in pseudo-counts.
    strength: f32,
    /// An upper bound on the likes of any item that is not in `likes`.
    max_unlisted_likes: u32,
    /// Pairs of an item's fingerprint and its number of likes, sorted by fingerprint.
    pub likes: Vec<(u64, u32)>,
}

/// The number of pairs of likes that share an item and a feature, summed over the features of one key.
#[derive(Clone, Copy, Default)]
struct LikePairs {
    observed: f64,
    /// The number to expect if likes were independent of the key.
    expected: f64,
}

/// Collects the likes of one worker's users by context feature, at four bytes for each pair of a like and a feature.
#[derive(Debug, Default)]
pub struct ContextLikeCounter {
    by_feature: BTreeMap<ContextFeature, CollectedLikes>,
    /// The number of users so far, which identifies the current one.
    current_user: u32,
}

#[derive(Debug, Default)]
struct CollectedLikes {
    user_count: u32,
    last_user: u32,
    items: Vec<u32>,
}

impl ContextLikeCounter {
    /// Starts the next user, to whom the following likes belong.
    pub fn start_user(&mut self) {
        self.current_user += 1;
    }

    /// Adds the current user's like of the item with this number, under one of the like's features.
    pub fn add(&mut self, feature: ContextFeature, item: u32) {
        let likes = self.by_feature.entry(feature).or_default();
        likes.user_count += u32::from(likes.last_user != self.current_user);
        likes.last_user = self.current_user;
        likes.items.push(item);
    }

    /// Returns the counts. `fingerprints` has an entry for each item number.
    #[must_use]
    pub fn finish(self, fingerprints: &[u64]) -> ContextLikeCounts {
        let mut counts = BTreeMap::new();
        for (feature, CollectedLikes { user_count, mut items, .. }) in self.by_feature {
            items.sort_unstable();
            let by_item = items.chunk_by(|a, b| a == b);
            let likes = by_item.map(|same| (fingerprints[same[0] as usize], same.len() as u32)).collect();
            counts.insert(feature, FeatureLikeCounts { user_count, likes: sum_by_item(likes) });
        }
        ContextLikeCounts(counts)
    }
}

/// Sorts (fingerprint, count) pairs and adds up those of the same item.
fn sum_by_item(mut likes: Vec<(u64, u32)>) -> Vec<(u64, u32)> {
    likes.sort_unstable_by_key(|(item, _)| *item);
    likes.dedup_by(|duplicate, first| {
        let is_same_item = duplicate.0 == first.0;
        if is_same_item {
            first.1 = first.1.saturating_add(duplicate.1);
        }
        is_same_item
    });
    likes
}

impl ContextLikeCounts {
    /// Adds the counts of other users.
    #[must_use]
    pub fn merge(mut self, other: ContextLikeCounts) -> ContextLikeCounts {
        for (feature, other_counts) in other.0 {
            let counts = self.0.entry(feature).or_default();
            counts.user_count = counts.user_count.saturating_add(other_counts.user_count);
            counts.likes.extend(other_counts.likes);
            counts.likes = sum_by_item(std::mem::take(&mut counts.likes));
        }
        self
    }

    /// Returns a copy with only the user counts, which is all that [`Self::select_frequent`] needs from other workers.
    #[must_use]
    pub fn without_likes(&self) -> ContextLikeCounts {
        let mut user_counts = BTreeMap::new();
        for (feature, counts) in &self.0 {
            user_counts.insert(*feature, FeatureLikeCounts { user_count: counts.user_count, likes: Vec::new() });
        }
        ContextLikeCounts(user_counts)
    }

    /// Returns the counts of those features that have enough users in `global_counts` to enter the model.
    #[must_use]
    pub fn select_frequent(&self, global_counts: &ContextLikeCounts) -> ContextLikeCounts {
        let mut frequent: Vec<_> =
            global_counts.0.iter().filter(|(_, counts)| counts.user_count >= MIN_FEATURE_USERS).collect();
        frequent.sort_by_key(|(_, counts)| Reverse(counts.user_count));
        frequent.truncate(MAX_CONTEXT_FEATURES);

        let selected = frequent.into_iter().filter_map(|(feature, _)| Some((*feature, self.0.get(feature)?.clone())));
        ContextLikeCounts(selected.collect())
    }

    /// Iterates over the features, each with its number of users and its likes by item fingerprint.
    pub(crate) fn features(&self) -> impl Iterator<Item = (ContextFeature, u32, &[(u64, u32)])> {
        self.0.iter().map(|(feature, counts)| (*feature, counts.user_count, &counts.likes[..]))
    }

    /// Fits a prior for each informative feature. `positives` has the fingerprint of each of the model's items with
    /// its total number of positives.
    pub fn fit(self, positives: Vec<(u64, u32)>) -> BTreeMap<ContextFeature, ContextPrior> {
        let ContextLikeCounts(mut counts_by_feature) = self;
        let all_likes = total_likes(&positives).max(1.0);
        // The map is only used for lookups, so its order affects no result.
        let positives: HashMap<u64, u32> = positives.into_iter().collect();

        let mut pairs_by_key = BTreeMap::<u32, LikePairs>::new();
        for ((key, _), counts) in &mut counts_by_feature {
            counts.likes.retain(|(item, _)| positives.contains_key(item));
            let like_fraction = total_likes(&counts.likes) / all_likes;
            let pairs = pairs_by_key.entry(*key).or_default();
            pairs.expected += like_fraction * (all_likes - positives.len() as f64);
            for (item, likes) in &counts.likes {
                let likes = f64::from(*likes);
                pairs.observed += likes * (likes - 1.0) / (like_fraction * f64::from(positives[item].max(1)));
            }
        }

        let mut priors = BTreeMap::new();
        for (feature, counts) in counts_by_feature {
            let (key, _) = feature;
            let pairs = pairs_by_key[&key];
            let lift_variance = (pairs.observed / pairs.expected.max(1.0) - 1.0).min(1.0);
            if lift_variance >= MIN_LIFT_VARIANCE {
                priors.insert(feature, ContextPrior::new(counts.likes, all_likes, lift_variance));
            }
        }
        priors
    }
}

fn total_likes(likes_by_item: &[(u64, u32)]) -> f64 {
    likes_by_item.iter().map(|(_, likes)| f64::from(*likes)).sum()
}

impl ContextPrior {
    fn new(mut likes: Vec<(u64, u32)>, all_likes: f64, lift_variance: f64) -> ContextPrior {
        let like_fraction = (total_likes(&likes) / all_likes) as f32;

        likes.sort_unstable_by_key(|(_, count)| Reverse(*count));
        // An item with a single like is never listed, because that would expose one user's history.
        let max_unlisted_likes = likes.get(MAX_ITEMS_PER_FEATURE).map_or(1, |(_, count)| *count);
        likes.retain(|(_, count)| *count > max_unlisted_likes);
        likes.sort_unstable();
        likes.shrink_to_fit();

        ContextPrior { like_fraction, strength: (1.0 / lift_variance) as f32, max_unlisted_likes, likes }
    }

    /// Returns the lift of the item with this fingerprint and total number of positives. The lift is positive, and 1
    /// for an item without positives.
    pub fn lift(&self, item: u64, positives: u32) -> f32 {
        let expected = self.like_fraction * positives as f32;
        let observed = match self.likes.binary_search_by_key(&item, |(item, _)| *item) {
            Ok(index) => self.likes[index].1 as f32,
            Err(_) => expected.min(self.max_unlisted_likes as f32),
        };
        (observed + self.strength) / (expected + self.strength)
    }

    /// Returns true if the like fraction and the strength are within their ranges.
    pub fn is_valid(&self) -> bool {
        self.like_fraction.is_finite() && self.like_fraction >= 0.0 && (1.0..=1e3).contains(&self.strength)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_informative_key_lifts_its_items_and_uninformative_or_rare_keys_are_dropped() {
        let mut counts = ContextLikeCounts::default();
        for users in [0..70, 70..200] {
            let mut counter = ContextLikeCounter::default();
            for user in users {
                counter.start_user();
                for feature in [(0, user % 2), (1, user % 7), (2, user)] {
                    counter.add(feature, user % 2);
                }
            }
            counts = counts.merge(counter.finish(&[0, 1]));
        }
        let priors = counts.select_frequent(&counts.without_likes()).fit(vec![(0, 100), (1, 100)]);
        let lift = |feature, item| priors[&feature].lift(item, 100);
        assert!(lift((0, 1), 1) > 1.9 && lift((0, 1), 0) < 0.1);

        assert_eq!(priors.len(), 2);
    }
}

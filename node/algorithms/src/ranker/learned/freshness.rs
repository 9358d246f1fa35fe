//! Puts old and new items on one scale, with weights that `freshness_training` learns from the replay (decision 0104).

use super::scorer::LearnedScorer;
use crate::channels::fresh::MAX_FEW_LIKES;
use crate::ranker::features::{BuiltInFeature, LIVE_COUNT_FEATURES, is_repeat, log_scale};
use docent_model::arithmetic::dot;
use docent_model::ranker::{FeatureVector, QueryFeatures};
use serde::{Deserialize, Serialize};

/// The ages at which freshness has fallen to a quarter, on each of its time scales. Stored weights depend on them.
const SCALES_DAYS: [f32; 4] = [0.125, 1.0, 7.0, 30.0];
/// The number of [`freshness_terms`].
pub(super) const TERM_COUNT: usize = 10;
/// The index of the slowest term of untrained items. All terms before it depend only on age.
pub(super) const UNTRAINED_MONTH_TERM: usize = 7;
/// What a very old item loses because nobody has wanted it.
const UNWANTED_PENALTY: f32 = 2.5;
/// The age at which it has lost a quarter of that.
const UNWANTED_AGE_DAYS: f32 = 30.0;

pub(super) type FreshnessTerms = [f32; TERM_COUNT];

/// What freshness adds to a logit. This is the layout of the fresh channel's section.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct FreshnessWeights {
    pub(super) weights: FreshnessTerms,
    /// What the average trained candidate gets. An untrained item without a date gets the same.
    pub(super) typical_bonus: f32,
}

/// Returns true for an item that has no training likes and is new to the user.
pub(super) fn is_untrained(features: &FeatureVector) -> bool {
    features[BuiltInFeature::Popularity as usize] == 0.0 && !is_repeat(features)
}

pub(super) fn age_days(features: &FeatureVector) -> f32 {
    features[BuiltInFeature::Age as usize]
}

/// Returns an item's freshness on each time scale. For an untrained item the same values follow again, and then its
/// freshness times two measures of how well it suits the user.
pub(super) fn freshness_terms(features: &FeatureVector, is_untrained: bool) -> FreshnessTerms {
    let age_days = age_days(features);
    if age_days <= 0.0 || is_repeat(features) {
        return [0.0; TERM_COUNT];
    }
    let [hours, day, week, month] = SCALES_DAYS.map(|scale| square(scale / (scale + age_days)));
    // Similarities rarely exceed one half, and all weights have the same ridge penalty.
    let content = 2.0 * features[BuiltInFeature::Content as usize];
    let strongest = features[BuiltInFeature::ContentStrongest as usize];
    let mut terms = [hours, day, week, month, hours, day, week, month, week * content, week * strongest];
    if !is_untrained {
        terms[SCALES_DAYS.len()..].fill(0.0);
    }
    terms
}

fn square(value: f32) -> f32 {
    value * value
}

impl FreshnessWeights {
    /// Returns what a candidate's age adds to its score under the model's own ranker.
    pub(super) fn bonus(&self, features: &FeatureVector) -> f32 {
        let age_days = age_days(features);
        let is_untrained = is_untrained(features);
        if age_days <= 0.0 {
            return if is_untrained { self.typical_bonus } else { 0.0 };
        }
        let learned = dot(&self.weights, &freshness_terms(features, is_untrained));
        if !is_untrained {
            return learned;
        }
        learned - UNWANTED_PENALTY * square(age_days / (age_days + UNWANTED_AGE_DAYS))
    }

    /// Returns the same under the fixed weights for a history without trained items. Those have learned nothing about
    /// trends, so age counts for all items as it does for untrained ones.
    pub(super) fn bonus_by_age_alone(&self, features: &FeatureVector) -> f32 {
        dot(&self.weights[..UNTRAINED_MONTH_TERM], &freshness_terms(features, true))
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.weights.iter().all(|weight| weight.is_finite()) && self.typical_bonus.is_finite()
    }
}

/// Applies a model's [`FreshnessWeights`] to the candidates of one query.
pub(in crate::ranker) struct FreshnessScorer<'a> {
    scorer: &'a LearnedScorer,
    weights: &'a FreshnessWeights,
    query: QueryFeatures,
    has_trained_history: bool,
    /// The feature `popularity` of an item with [`MAX_FEW_LIKES`].
    max_few_likes_popularity: f32,
}

impl<'a> FreshnessScorer<'a> {
    /// Returns `None` for a model without such weights.
    pub(in crate::ranker) fn new(
        scorer: &'a LearnedScorer,
        query: QueryFeatures,
        has_trained_history: bool,
    ) -> Option<Self> {
        let weights = scorer.freshness.as_ref()?;
        let max_few_likes_popularity = log_scale(MAX_FEW_LIKES as f32, 1.0);
        Some(FreshnessScorer { scorer, weights, query, has_trained_history, max_few_likes_popularity })
    }

    /// Returns a candidate's final score, given the one that ignores age.
    pub(in crate::ranker) fn score(&self, features: &FeatureVector, ageless_score: f32) -> f32 {
        let score = ageless_score + self.bonus(features);
        self.contributions_without_likes(features).map_or(score, |parts| score.max(parts.iter().sum()))
    }

    /// Returns the contributions to a candidate's final score, given those that ignore age.
    pub(in crate::ranker) fn contributions(&self, features: &FeatureVector, mut parts: FeatureVector) -> FeatureVector {
        parts[BuiltInFeature::Age as usize] += self.bonus(features);
        let score: f32 = parts.iter().sum();
        self.contributions_without_likes(features).filter(|other| other.iter().sum::<f32>() > score).unwrap_or(parts)
    }

    fn bonus(&self, features: &FeatureVector) -> f32 {
        if self.has_trained_history { self.weights.bonus(features) } else { self.weights.bonus_by_age_alone(features) }
    }

    /// Returns the contributions that a trained item with few likes would have without any. They are a lower bound,
    /// because the channels learn next to nothing from a first like, and it must not lower the item.
    fn contributions_without_likes(&self, features: &FeatureVector) -> Option<FeatureVector> {
        let popularity = features[BuiltInFeature::Popularity as usize];
        let has_few_likes = popularity > 0.0 && popularity <= self.max_few_likes_popularity;
        if !has_few_likes || !self.has_trained_history || features[BuiltInFeature::Content as usize] <= 0.0 {
            return None;
        }
        let mut unliked = *features;
        unliked[BuiltInFeature::Popularity as usize] = 0.0;
        unliked[LIVE_COUNT_FEATURES].fill(0.0);
        unliked[BuiltInFeature::EmbeddingCosine as usize] = features[BuiltInFeature::ContentVector as usize];
        let mut parts = self.scorer.cold_start_contributions(self.query, &unliked)?;
        parts.swap(BuiltInFeature::EmbeddingCosine as usize, BuiltInFeature::ContentVector as usize);
        parts[BuiltInFeature::Age as usize] += self.weights.bonus(&unliked);
        Some(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::super::scorer::feature_vector;
    use super::*;

    fn score(likes: f32, age_days: f32) -> f32 {
        let scorer = LearnedScorer { freshness: Some(FreshnessWeights::default()), ..LearnedScorer::default() };
        let query = QueryFeatures { history_len: 10, is_visit_start: true };
        let features = feature_vector([
            (BuiltInFeature::Content, 0.8),
            (BuiltInFeature::Popularity, log_scale(likes, 1.0)),
            (BuiltInFeature::Age, age_days),
        ]);
        let ageless = scorer.contributions(query, &features);
        let freshness = FreshnessScorer::new(&scorer, query, true).unwrap();
        let score = freshness.score(&features, ageless.iter().sum());
        assert!((freshness.contributions(&features, ageless).iter().sum::<f32>() - score).abs() < 1e-4);
        score
    }

    #[test]
    fn a_first_like_never_lowers_an_item() {
        for age_days in [0.0, 0.1, 1_000.0] {
            assert!(score(1.0, age_days) >= score(0.0, age_days) - 1e-4, "at {age_days} days");
        }
    }

    #[test]
    fn an_old_item_without_likes_is_not_new() {
        assert!(score(0.0, 1_000.0) < score(0.0, 1.0) - 2.0);
        assert_eq!(score(50.0, 1_000.0), score(50.0, 1.0));
    }
}

//! What an item's age adds to its score, with weights that a job learns from its replay.

use super::cold_start::is_untrained;
use crate::{ModelTerm, RankedCandidate, TermContext};
use docent_model::arithmetic::dot;
use docent_model::ranker::{BuiltInFeature, FeatureVector};
use serde::{Deserialize, Serialize};

pub const TERM: ModelTerm =
    ModelTerm { name: "freshness", description: "Raises young items as far as users have preferred them.", log_odds };

/// The ages at which freshness has fallen to a quarter, on each of its time scales. Stored weights depend on them.
const SCALES_DAYS: [f32; 4] = [0.125, 1.0, 7.0, 30.0];
/// The number of [`age_features`].
pub const AGE_FEATURE_COUNT: usize = 10;
/// The index of the slowest feature of untrained items. All features before it depend only on age.
pub const UNTRAINED_MONTH_FEATURE: usize = 7;

/// One number for each of the [`age_features`].
pub type AgeVector = [f32; AGE_FEATURE_COUNT];

/// The fitted weights of the term. Models store this layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FreshnessWeights {
    pub weights: AgeVector,
    /// What the average trained candidate gets. An untrained item without a date gets the same.
    pub typical_bonus: f32,
}

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    let Some(weights) = &context.parameters.freshness else { return 0.0 };
    if context.query.has_trained_item {
        weights.bonus(candidate.features, is_untrained(candidate.features))
    } else {
        weights.bonus_by_age_alone(candidate.features)
    }
}

/// Returns a candidate's age in days, which is 0 if it has no date and negative if it is not available.
pub fn age_days(features: &FeatureVector) -> f32 {
    features[BuiltInFeature::Age as usize]
}

/// Returns an item's freshness on each time scale. For an untrained item the same values follow again, and then its
/// freshness times two measures of how well it suits the user.
pub fn age_features(features: &FeatureVector, is_untrained: bool) -> AgeVector {
    let age_days = age_days(features);
    if age_days <= 0.0 || features[BuiltInFeature::Repeat as usize] != 0.0 {
        return [0.0; AGE_FEATURE_COUNT];
    }
    let [hours, day, week, month] = SCALES_DAYS.map(|scale| scale / (scale + age_days)).map(|ratio| ratio * ratio);
    // Similarities rarely exceed one half, and all weights have the same ridge penalty.
    let content = 2.0 * features[BuiltInFeature::Content as usize];
    let strongest = features[BuiltInFeature::ContentStrongest as usize];
    let mut values = [hours, day, week, month, hours, day, week, month, week * content, week * strongest];
    if !is_untrained {
        values[SCALES_DAYS.len()..].fill(0.0);
    }
    values
}

impl FreshnessWeights {
    /// Returns what a candidate's age adds to its log odds under the model's own ranker.
    pub fn bonus(&self, features: &FeatureVector, is_untrained: bool) -> f32 {
        if age_days(features) <= 0.0 {
            return if is_untrained { self.typical_bonus } else { 0.0 };
        }
        dot(&self.weights, &age_features(features, is_untrained))
    }

    /// Returns the same under the fixed weights for a history without trained items. Those have learned nothing about
    /// trends, so age counts for all items as it does for untrained ones.
    pub fn bonus_by_age_alone(&self, features: &FeatureVector) -> f32 {
        dot(&self.weights[..UNTRAINED_MONTH_FEATURE], &age_features(features, true))
    }

    /// Returns true if all weights are finite.
    pub fn is_valid(&self) -> bool {
        self.weights.iter().all(|weight| weight.is_finite()) && self.typical_bonus.is_finite()
    }
}

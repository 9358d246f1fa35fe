//! Scores items with no or few training likes by their content.
//!
//! The ranker never saw an item without likes, so the term moves such an item from the ranker's score to an estimate.
//! A regression maps the item's *affinity* to the user to the score that trained candidates with that affinity get.
//! Those candidates are mostly popular, so the estimate is optimistic. That gives a new item its chance. An item that
//! has had its chance loses a penalty, which the job fits.

use super::freshness::{self, FreshnessWeights, age_days};
use crate::{ModelTerm, RankedCandidate, TermContext};
use docent_model::arithmetic::{exp, ln};
use docent_model::ranker::{BuiltInFeature, FeatureVector};
use serde::{Deserialize, Serialize};

pub const TERM: ModelTerm = ModelTerm {
    name: "cold_start",
    description: "Scores an item with at most two likes by its content, and lower if it has had time to collect more.",
    log_odds,
};

/// An item with at most this many training likes scores at least as it would without them.
pub const MAX_FEW_LIKES: u32 = 2;
/// The affinity is the content similarity plus this share of the cosine of the item's vector and the user's.
pub const COSINE_SHARE: f32 = 0.3;
/// The weight of a surge, in addition to that of its likes.
const SURGE_WEIGHT: f32 = 0.5;
/// What an item whose date is very old loses in addition to the fitted penalty.
const OLD_ITEM_PENALTY: f32 = 2.5;
/// The age at which it has lost a quarter of that.
const OLD_ITEM_DAYS: f32 = 30.0;
/// The features whose weights in the ranker apply to an item without likes as to any other.
const LIKE_INDEPENDENT_FEATURES: [BuiltInFeature; 4] = [
    BuiltInFeature::ProximityRequest,
    BuiltInFeature::ProximityHistory,
    BuiltInFeature::ImportedScore,
    BuiltInFeature::ImportedCosine,
];

/// The regression of trained candidates' scores on their affinity, for one kind of request. This layout is released.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ColdStartLine {
    /// The log odds at an affinity of 0.
    pub intercept: f32,
    /// The rise of the log odds per unit of affinity.
    pub slope: f32,
    /// The mean of the feature `popularity.week`.
    pub typical_log_likes: f32,
}

impl ColdStartLine {
    /// The line of a ranker with fixed weights.
    pub const DEFAULT: ColdStartLine = ColdStartLine { intercept: 0.0, slope: 6.0, typical_log_likes: 2.0 };

    pub fn is_finite(&self) -> bool {
        [self.intercept, self.slope, self.typical_log_likes].iter().all(|value| value.is_finite())
    }
}

/// Returns true for an item that has no training likes and is new to the user.
pub fn is_untrained(features: &FeatureVector) -> bool {
    features[BuiltInFeature::Popularity as usize] == 0.0 && features[BuiltInFeature::Repeat as usize] == 0.0
}

/// Returns how well an item's content suits the user. `cosine` names the feature that stands for the item's vector.
pub fn affinity(features: &FeatureVector, cosine: BuiltInFeature) -> f32 {
    features[BuiltInFeature::Content as usize] + COSINE_SHARE * features[cosine as usize]
}

/// Returns the part of the ranker's log odds that needs no likes: that of distances and imported vectors.
pub fn like_independent_log_odds(ranker_weights: &FeatureVector, features: &FeatureVector) -> f32 {
    LIKE_INDEPENDENT_FEATURES
        .iter()
        .map(|feature| ranker_weights[*feature as usize] * features[*feature as usize])
        .sum()
}

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    if is_untrained(candidate.features) {
        return untrained_estimate(context, candidate) - candidate.ranker_log_odds;
    }
    few_likes_floor(context, candidate).map_or(0.0, |floor| (floor - candidate.ranker_log_odds).max(0.0))
}

/// Returns the log odds of an untrained item. As it gets likes, its odds are multiplied by 1 plus its popularity
/// relative to that of a typical candidate.
fn untrained_estimate(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    let likes = (exp(f64::from(candidate.feature(BuiltInFeature::PopularityWeek))) - 1.0).max(0.0);
    let odds_factor = 1.0 + likes / exp(f64::from(context.cold_start_line.typical_log_likes));
    let from_likes = ln(odds_factor) as f32 + SURGE_WEIGHT * candidate.feature(BuiltInFeature::TrendSurge);
    let from_content = content_estimate(context, candidate, BuiltInFeature::EmbeddingCosine);
    from_content + from_likes - unliked_penalty(context, candidate)
}

/// Returns the log odds that a trained item with few likes would have without any, or `None` for another item. The
/// channels learn next to nothing from a first like, and it must not lower the item.
fn few_likes_floor(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> Option<f32> {
    if candidate.evidence.positives > MAX_FEW_LIKES || !context.query.has_trained_item || context.is_ranker_imported {
        return None;
    }
    if candidate.feature(BuiltInFeature::Content) <= 0.0 || candidate.feature(BuiltInFeature::Repeat) != 0.0 {
        return None;
    }
    let weights = context.parameters.freshness.as_ref()?;
    let lost_bonus = weights.bonus(candidate.features, true) - weights.bonus(candidate.features, false);
    let lost_freshness = context.parameters.calibration.weight(freshness::TERM.name) * lost_bonus;
    let from_content = content_estimate(context, candidate, BuiltInFeature::ContentVector);
    Some(from_content + lost_freshness - unliked_penalty(context, candidate))
}

fn content_estimate(context: &TermContext<'_>, candidate: &RankedCandidate<'_>, cosine: BuiltInFeature) -> f32 {
    let ColdStartLine { intercept, slope, .. } = context.cold_start_line;
    let from_ranker = like_independent_log_odds(&context.ranker_weights, candidate.features);
    intercept + slope * affinity(candidate.features, cosine) + from_ranker
}

/// Returns what an item loses because it has had time to collect likes, and has not.
fn unliked_penalty(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    if context.parameters.freshness.is_none() || !context.query.has_trained_item {
        return 0.0;
    }
    let age_days = age_days(candidate.features).max(0.0);
    let mut fitted = context.parameters.calibration.unliked_penalty;
    if candidate.evidence.is_new {
        // It may be an old item that was imported late, unless the job has found that dates mean something to users.
        let has_meaningful_date = age_days > 0.0 && context.parameters.freshness != Some(FreshnessWeights::default());
        fitted = if has_meaningful_date { 0.0 } else { fitted / 2.0 };
    }
    let relative_age = age_days / (age_days + OLD_ITEM_DAYS);
    fitted + OLD_ITEM_PENALTY * relative_age * relative_age
}

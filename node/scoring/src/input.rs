//! What the model terms read. A job keeps these values for each replayed request, and so can score it as a shard does.

use crate::terms::cold_start::ColdStartLine;
use crate::terms::distance::TravelRange;
use crate::terms::freshness::FreshnessWeights;
use docent_model::ranker::{BuiltInFeature, FeatureVector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a job has fitted for the terms of one model version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TermParameters {
    /// `None` in a model that was trained without likes.
    pub freshness: Option<FreshnessWeights>,
    /// `None` unless users stay near the items that they liked before.
    pub travel_range: Option<TravelRange>,
    pub calibration: TermCalibration,
    /// The factor of [`ItemEvidence::predicted_rating`]. At least 0.
    pub rating_weight: f32,
}

impl TermParameters {
    /// Returns true if every value is within its range.
    pub fn is_valid(&self) -> bool {
        self.freshness.as_ref().is_none_or(FreshnessWeights::is_valid)
            && self.travel_range.as_ref().is_none_or(TravelRange::is_valid)
            && self.calibration.is_valid()
            && (0.0..f32::INFINITY).contains(&self.rating_weight)
    }
}

/// How a job has limited the terms, after comparing its held-out lists. Models store this layout.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TermCalibration {
    /// The log odds that an item loses in the term `cold_start` if it has had time to collect likes. At least 0.
    pub unliked_penalty: f32,
    /// The factors of the terms that made lists worse, from 0 to 1, by name.
    pub weights: BTreeMap<String, f32>,
}

impl TermCalibration {
    /// Returns the factor of the term with this name, which is 1 unless it was weakened.
    pub fn weight(&self, term: &str) -> f32 {
        self.weights.get(term).copied().unwrap_or(1.0)
    }

    /// Returns true if every value is within its range.
    pub fn is_valid(&self) -> bool {
        (0.0..f32::INFINITY).contains(&self.unliked_penalty)
            && self.weights.values().all(|weight| (0.0..=1.0).contains(weight))
    }
}

/// What the terms know about a request.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct QueryEvidence {
    /// The number of liked items that the version knows.
    pub history_len: u32,
    /// True if the user's last visit ended before the request.
    pub is_visit_start: bool,
    /// False if the history has only items without training likes.
    pub has_trained_item: bool,
    /// True if the user has a vector among the imported ones.
    pub has_imported_vector: bool,
    /// True if the newest like is a purchase, or stands for one because the model knows no other likes.
    pub ends_with_purchase: bool,
}

/// What the terms know about a candidate beyond the ranker's features.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ItemEvidence {
    /// The number of the item's training likes.
    pub positives: u32,
    /// True for an item with few likes that had no time to collect more before the version was trained.
    pub is_new: bool,
    /// The log odds ratio of the item's best content term for each of the user's attributes, summed.
    pub attribute_match: f32,
    /// The probability that the user chose their likes for a content term that this item has, from 0 to 1.
    pub shared_term_match: f32,
    /// How certain it is that a purchase has ended the user's search for this kind of item, from 0 to 1.
    pub ended_search: f32,
    /// The kilometers to the nearest liked item or to the request. `None` unless the item and a like have locations.
    pub distance_km: Option<f32>,
    /// The probability that the user likes the item once they try it, less that for an average item. 0 if unknown.
    pub predicted_rating: f32,
}

/// What is the same for all candidates of a request.
#[derive(Clone, Debug)]
pub struct TermContext<'a> {
    pub query: QueryEvidence,
    pub parameters: &'a TermParameters,
    /// The ranker's linear weights for this request.
    pub ranker_weights: FeatureVector,
    /// By how much those weights prefer an item within the travel range to one beyond it.
    pub ranker_distance_log_odds: f32,
    pub cold_start_line: ColdStartLine,
    /// True if imported trees give the base score.
    pub is_ranker_imported: bool,
}

/// A candidate that the ranker has scored.
#[derive(Clone, Copy, Debug)]
pub struct RankedCandidate<'a> {
    pub ranker_log_odds: f32,
    pub features: &'a FeatureVector,
    pub evidence: &'a ItemEvidence,
}

impl RankedCandidate<'_> {
    pub(crate) fn feature(&self, feature: BuiltInFeature) -> f32 {
        self.features[feature as usize]
    }
}

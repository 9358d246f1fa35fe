//! The score of similar items where a job could fit it to what people compare in a visit.
//! See `docs/design/models.md#similar-items`.

use super::{FALLBACK_CONTENT_WEIGHT, LOGIT_SCALE, SimilarityScore};
use docent_model::arithmetic::dot;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of fields, which are the categories and the attributes, whose agreement has a weight of its own.
pub(crate) const MAX_COMPARED_FIELDS: usize = 16;
pub(crate) const BEHAVIOR_FEATURES: [&str; 5] = ["vectors", "fold_in", "graph", "transitions", "popularity"];
/// The features that read metadata. The agreement of each compared field follows them.
const METADATA_FEATURES: [&str; 2] = ["content", "proximity"];
pub(crate) const METADATA_FEATURE_COUNT: usize = METADATA_FEATURES.len() + MAX_COMPARED_FIELDS;

/// Precedes a field's name in that of its weight.
pub(crate) const FIELD_PREFIX: &str = "same.";
const BEST_SELLER_PENALTY: &str = "best_seller_penalty";
const TRIAL_SCALE: &str = "trial_scale";

/// The name of the global part's section with the [`SimilarityParameters`]. It belongs to no channel, and needs format 35.
pub(crate) const SIMILARITY_SECTION: &str = "similarity";

/// A version's parameters for similar items by name.
pub(crate) type SimilarityParameters = BTreeMap<String, f32>;

/// What is known about a viewed item and one candidate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PairFeatures {
    /// The candidate's fingerprint.
    pub(crate) fingerprint: u64,
    /// The candidate's number of training likes.
    pub(crate) positives: u32,
    /// How far behavior can show that the two are alternatives, from 0 to 1.
    pub(crate) behavior_share: f32,
    /// The [`BEHAVIOR_FEATURES`], already multiplied by that share.
    pub(crate) behavior: [f32; BEHAVIOR_FEATURES.len()],
    pub(crate) content: f32,
    pub(crate) proximity: f32,
    /// For each compared field, the percentage of the candidate's labels that the viewed item has too.
    pub(crate) agreement_percent: [u8; MAX_COMPARED_FIELDS],
    /// The score that a version without fitted weights gives.
    pub(crate) default_score: f32,
    /// True if the candidate is new, and is tried on this item's page.
    pub(crate) is_trial: bool,
}

impl PairFeatures {
    pub(crate) fn metadata(&self) -> [f32; METADATA_FEATURE_COUNT] {
        std::array::from_fn(|index| match index.checked_sub(METADATA_FEATURES.len()) {
            Some(field) => f32::from(self.agreement_percent[field]) / 100.0,
            None => [self.content, self.proximity][index],
        })
    }

    /// Returns the score of content where it replaces behavior. It is not fitted, because the pages that depend on it
    /// have hardly any visits.
    pub(crate) fn fallback_score(&self) -> f32 {
        LOGIT_SCALE * FALLBACK_CONTENT_WEIGHT * (1.0 - self.behavior_share) * self.content
    }
}

/// The weights of the log odds that somebody who views one item also views the other.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SimilarityWeights {
    pub(crate) behavior: [f32; BEHAVIOR_FEATURES.len()],
    pub(crate) metadata: [f32; METADATA_FEATURE_COUNT],
    /// What each of a candidate's likes subtracts.
    pub(crate) best_seller_penalty: f32,
    /// Converts the default score of a new item on trial into a fitted score of behavior.
    pub(crate) trial_scale: f32,
}

/// Returns the names of the compared fields, in the order of their features.
pub(super) fn compared_fields(parameters: &SimilarityParameters) -> Vec<String> {
    let fields = parameters.keys().filter_map(|name| name.strip_prefix(FIELD_PREFIX));
    fields.take(MAX_COMPARED_FIELDS).map(str::to_owned).collect()
}

fn metadata_feature_names(fields: &[String]) -> Vec<String> {
    let mut names = Vec::from(METADATA_FEATURES.map(str::to_owned));
    names.extend(fields.iter().map(|field| format!("{FIELD_PREFIX}{field}")));
    names
}

impl SimilarityWeights {
    /// Returns `None` for a version that keeps the default score.
    pub(super) fn from_parameters(parameters: &SimilarityParameters) -> Option<SimilarityWeights> {
        let mut weights = SimilarityWeights {
            behavior: BEHAVIOR_FEATURES.map(|name| parameters.get(name).copied().unwrap_or(0.0)),
            metadata: [0.0; METADATA_FEATURE_COUNT],
            best_seller_penalty: *parameters.get(BEST_SELLER_PENALTY)?,
            trial_scale: *parameters.get(TRIAL_SCALE)?,
        };
        for (weight, name) in weights.metadata.iter_mut().zip(metadata_feature_names(&compared_fields(parameters))) {
            *weight = parameters.get(&name).copied().unwrap_or(0.0);
        }
        Some(weights)
    }

    /// Names the weights. Fields without weight are left out, so that serving keeps nothing about them.
    pub(crate) fn to_parameters(&self, fields: &[String]) -> SimilarityParameters {
        let metadata = metadata_feature_names(fields).into_iter().zip(self.metadata);
        let mut parameters: SimilarityParameters = metadata.filter(|(_, weight)| *weight > 0.0).collect();
        parameters.extend(BEHAVIOR_FEATURES.into_iter().map(str::to_owned).zip(self.behavior));
        parameters.insert(BEST_SELLER_PENALTY.to_owned(), self.best_seller_penalty);
        parameters.insert(TRIAL_SCALE.to_owned(), self.trial_scale);
        parameters
    }

    pub(super) fn proximity_weight(&self) -> f32 {
        self.metadata[1]
    }

    pub(crate) fn behavior_score(&self, pair: &PairFeatures) -> f32 {
        dot(&self.behavior, &pair.behavior) - self.best_seller_penalty * pair.behavior_share * pair.positives as f32
    }

    pub(crate) fn score(&self, pair: &PairFeatures) -> SimilarityScore {
        let behavior = self.behavior_score(pair);
        let mut content = dot(&self.metadata, &pair.metadata()) + pair.fallback_score();
        if pair.is_trial {
            content += (self.trial_scale * pair.default_score - behavior).max(0.0);
        }
        SimilarityScore::from_log_odds(behavior, content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_weight_stays_with_its_field_when_others_are_left_out() {
        let mut weights = SimilarityWeights { behavior: [1.0; 5], trial_scale: 2.0, ..SimilarityWeights::default() };
        weights.metadata[3] = 4.0;
        let parameters = weights.to_parameters(&["colour".to_owned(), "price".to_owned()]);
        assert_eq!(compared_fields(&parameters), ["price"]);
        weights.metadata.swap(2, 3);
        assert_eq!(SimilarityWeights::from_parameters(&parameters), Some(weights));
    }
}

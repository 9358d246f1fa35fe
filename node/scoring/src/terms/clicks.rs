//! The click model, which corrects a ranking by what users did with the items that they were shown.

use crate::{LiveEvidence, LiveTerm};
use docent_types::click_model::{ClickFeature, ClickVector};
use docent_types::query::FeatureContribution;

pub const TERM: LiveTerm = LiveTerm {
    name: "clicks",
    description: "Corrects the score by how often the item has led to the goal, and by what this user has ignored.",
    log_odds,
};

/// The features that an explanation shows, with their names there.
const EXPLAINED_FEATURES: [(ClickFeature, &str); 8] = [
    (ClickFeature::ModelScore, "clicks.model_score"),
    (ClickFeature::Popularity, "clicks.popularity"),
    (ClickFeature::FallbackPopularity, "clicks.fallback_popularity"),
    (ClickFeature::ItemRate, "clicks.item_rate"),
    (ClickFeature::Uncertainty, "clicks.uncertainty"),
    (ClickFeature::CategoryRate, "clicks.category_rate"),
    (ClickFeature::Ignored, "clicks.ignored"),
    (ClickFeature::Clicked, "clicks.clicked"),
];

/// The click model's weights, and one item's features for one user.
#[derive(Clone, Copy, Debug)]
pub struct ClickEvidence<'a> {
    pub weights: &'a ClickVector,
    pub features: &'a ClickVector,
}

/// The weighted sum includes the model's score, which the candidate has already.
fn log_odds(evidence: &LiveEvidence<'_>) -> f64 {
    let Some(ClickEvidence { weights, features }) = evidence.clicks else { return 0.0 };
    f64::from(weights.dot(features)) - f64::from(features[ClickFeature::ModelScore])
}

impl ClickEvidence<'_> {
    /// Appends the parts of the term to those of the model's score. That score contributes only what they do not explain
    /// already, so that all parts add up to the corrected score.
    pub fn explain(&self, contributions: &mut Vec<FeatureContribution>) {
        let explained: f32 = contributions.iter().map(|feature| feature.contribution).sum();
        for (feature, name) in EXPLAINED_FEATURES {
            let value = self.features[feature];
            let mut contribution = self.weights[feature] * value;
            if feature == ClickFeature::ModelScore {
                contribution -= explained;
            }
            contributions.push(FeatureContribution { name: name.to_owned(), value, contribution });
        }
    }
}

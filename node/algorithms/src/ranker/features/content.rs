//! The TF-IDF similarity between the item and the whole history, from about 0 to 1.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "content", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.content
}

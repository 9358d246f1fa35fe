//! The cosine between the user's vector and the item's. Unlike their inner product, it does not favor popular items.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "embedding.cosine", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.cosine
}

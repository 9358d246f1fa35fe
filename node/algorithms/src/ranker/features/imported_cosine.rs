//! The cosine between the user's vector and the item's imported vector.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "imported.cosine", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.imported_cosine
}

//! The cosine between the item's vector and the mean direction of the user's last dozen likes.

use super::{FeatureInput, RankingFeature};
use crate::channels::LONG_TERM;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "embedding.long_term", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.recent_cosines[LONG_TERM]
}

//! The inner product of the user's vector and the item's, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};
use crate::channels::ials;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "embedding.log_dot", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.inner_product, ials::SCORE_UNIT)
}

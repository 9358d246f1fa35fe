//! How often the item was in one order with the items of the user's latest visit, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};

/// The unit of the logarithmic scale. About the weight of a typical edge.
const UNIT: f32 = 0.03;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "orders", default_weight: 0.3, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.orders, UNIT)
}

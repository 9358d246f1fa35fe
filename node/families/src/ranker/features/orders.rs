//! How often the item was in one order with the items of the user's latest visit, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};

/// The unit of the logarithmic scale. About 10 % of the weight of a typical edge.
pub(crate) const UNIT: f32 = 2e-3;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "orders", default_weight: 0.1, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.orders, UNIT)
}

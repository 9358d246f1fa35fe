//! The mean weight of the graph filter's edges from the history to the item, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};

/// The unit of the logarithmic scale. About 3 % of a typical edge weight.
pub(crate) const UNIT: f32 = 2e-4;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "graph", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.graph / input.query.history_len.max(1) as f32, UNIT)
}

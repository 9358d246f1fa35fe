//! The weight of the graph filter's edges from the user's last two or three likes, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "graph.recent", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.recent_graph, super::graph::UNIT)
}

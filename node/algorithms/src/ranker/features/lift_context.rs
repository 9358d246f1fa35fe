//! The logarithm of how much more often the item is liked in the request's context than in general.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "lift.context", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.context_log_lift
}

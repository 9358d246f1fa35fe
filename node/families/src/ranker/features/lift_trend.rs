//! The logarithm of how much more often the item was liked in the last complete trend window than in general.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "lift.trend", default_weight: 0.0, short_history_weight: 0.5, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.trend_log_lift
}

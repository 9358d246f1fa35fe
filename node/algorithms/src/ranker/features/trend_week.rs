//! The logarithm of how much more often the item was liked in the last week than its earlier likes predict.

use super::{FeatureInput, RankingFeature};
use docent_model::trend::Horizon;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "trend.week", default_weight: 0.15, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.trend.map_or(0.0, |trend| trend.log_lifts[Horizon::Week as usize])
}

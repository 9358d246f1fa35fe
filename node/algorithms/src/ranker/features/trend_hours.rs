//! The logarithm of how much more often the item was liked in the last hours than its earlier likes predict.

use super::{FeatureInput, RankingFeature};
use docent_model::trend::Horizon;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "trend.hours", default_weight: 0.05, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.trend_among_others().map_or(0.0, |trend| trend.log_lifts[Horizon::Hours as usize])
}

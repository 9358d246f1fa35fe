//! The logarithm of how much more often the item was liked in the last day than its earlier likes predict.

use super::{FeatureInput, RankingFeature};
use docent_model::trend::Horizon;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "trend.day", default_weight: 0.1, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.trend_among_others().map_or(0.0, |trend| trend.log_lifts[Horizon::Day as usize])
}

//! The logarithm of a rise in the last hours or the last day that chance cannot explain. It is nearly always 0, so it
//! keeps its default weight unless the data has such rises.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "trend.surge", default_weight: 0.7, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.trend_among_others().map_or(0.0, |trend| trend.surge)
}

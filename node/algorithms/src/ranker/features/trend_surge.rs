//! The logarithm of a rise in the last hours or the last day that chance cannot explain. It is nearly always 0.
//!
//! Its weight is not fitted. The held-out events rarely have such a rise, and an item that is suddenly chosen ten times
//! as often should have ten times the odds.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "trend.surge", default_weight: 1.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.trend_among_others().map_or(0.0, |trend| trend.surge)
}

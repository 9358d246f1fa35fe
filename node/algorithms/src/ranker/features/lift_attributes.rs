//! The logarithm of how much more often users with the same attributes like the item than all users do.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "lift.attributes", default_weight: 0.0, short_history_weight: 1.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.attribute_log_lift
}

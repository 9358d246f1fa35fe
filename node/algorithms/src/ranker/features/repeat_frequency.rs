//! The share of the user's visits that had the item, on a logarithmic scale. Recent visits count more.

use super::{FeatureInput, REPEAT_SHARE_UNIT, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.frequency", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |past| log_scale(past.visit_share, REPEAT_SHARE_UNIT))
}

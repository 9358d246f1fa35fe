//! The share of the user's likes that were repeats, on a logarithmic scale.

use super::{FeatureInput, REPEAT_SHARE_UNIT, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.user_rate", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |_| log_scale(input.query.repeat_share, REPEAT_SHARE_UNIT))
}

//! The logarithm of the hours between the user's last like of the item and the request.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.age", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |past| log_scale(input.query.idle_hours + past.hours_before_last, 1.0))
}

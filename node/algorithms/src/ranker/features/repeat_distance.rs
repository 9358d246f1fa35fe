//! The logarithm of the number of the user's likes since they last liked the item.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.distance", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |past| log_scale(f32::from(past.likes_since), 1.0))
}

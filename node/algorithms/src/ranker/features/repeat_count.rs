//! The logarithm of how often the user has liked the item.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.count", default_weight: 1.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |past| log_scale(f32::from(past.count), 1.0))
}

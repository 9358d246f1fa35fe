//! 1 if the item is the user's last like, and less with each like since.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.last", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |past| 1.0 / (1.0 + f32::from(past.likes_since)))
}

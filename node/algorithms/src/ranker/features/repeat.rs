//! 1 if the user has liked the item before. All features whose names begin with `repeat` are 0 for other items.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat", default_weight: -1.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |_| 1.0)
}

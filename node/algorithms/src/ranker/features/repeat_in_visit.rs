//! 1 if the user has liked the item in the current visit.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.in_visit", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.past_likes.map_or(0.0, |past| f32::from(past.is_in_last_visit && !input.query.is_visit_start()))
}

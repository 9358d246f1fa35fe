//! For a dated item with few likes, the largest weight that one of its terms has in the user's profile, from 0 to 1.
//!
//! It is high for a new part of a series or an author that the user follows, however much other text the item has.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "content.strongest", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.strongest_term
}

//! The sequence model's logit that an item comes next, if the item is new to the user.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "sequence.new", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    if input.scores.past_likes.is_none() { input.scores.sequence_logit } else { 0.0 }
}

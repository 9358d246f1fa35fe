//! The sequence model's logit for an item that the user has liked. It needs its own weight, because training never uses
//! the user's recent items as negatives, so their logits are not comparable with those of other items.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "sequence.repeat", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    if input.scores.past_likes.is_some() { input.scores.sequence_logit } else { 0.0 }
}

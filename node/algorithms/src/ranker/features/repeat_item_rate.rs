//! The share of the item's users who came back to it, on a logarithmic scale. It tells consumables from durables.

use super::{FeatureInput, REPEAT_SHARE_UNIT, RankingFeature, log_scale};

/// The share is computed as if this many more users had not come back, so that it is small for a rare item.
const SMOOTHING_USERS: f32 = 5.0;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.item_rate", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    let share = input.item.repeaters as f32 / (input.item.positives as f32 + SMOOTHING_USERS);
    input.scores.past_likes.map_or(0.0, |_| log_scale(share, REPEAT_SHARE_UNIT))
}

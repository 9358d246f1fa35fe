//! The logarithm of the likes that the item would have if it had always been as popular as in the last week, as far as
//! that week's likes support it. Without live counts it is that of its likes at training time.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "popularity.week", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    let likes = input
        .scores
        .trend
        .map_or(input.item.positives as f32, |trend| trend.likes_at_weekly_share.min(trend.max_supported_likes));
    log_scale(likes, 1.0)
}

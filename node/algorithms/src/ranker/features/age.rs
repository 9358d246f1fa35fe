//! The days since the item became available, above 0. It is 0 if that is unknown, and -1 if the item is not available.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "age", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    let Some(now_ms) = input.query.counts_time_ms else { return 0.0 };
    if input.item.is_unavailable(now_ms) { -1.0 } else { input.item.age_days(now_ms).unwrap_or(0.0) }
}

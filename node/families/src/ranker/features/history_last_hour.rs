//! The logarithm of the number of likes in the hour that ends with the last one. Only trees can use it.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "history.last_hour", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.query.session_len as f32, 1.0)
}

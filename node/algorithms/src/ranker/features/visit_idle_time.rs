//! The logarithm of the hours between the user's last like and the request. It is 0 within a visit. Only trees can use
//! it.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "visit.idle_time", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.query.idle_hours, 1.0)
}

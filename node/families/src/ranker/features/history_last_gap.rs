//! The logarithm of the minutes between the user's last two likes. Only trees can use it.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "history.last_gap", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.query.gap_minutes, 1.0)
}

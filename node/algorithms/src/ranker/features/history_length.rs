//! The logarithm of the user's number of likes. It is the same for all candidates, so only trees can use it.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "history.length", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.query.history_len as f32, 1.0)
}

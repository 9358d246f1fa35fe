//! The logarithm of the user's number of likes. It is the same for all candidates, so only trees can use it.

use super::{FeatureInput, RankingFeature, log_count};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "history.length", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_count(input.query.history_len)
}

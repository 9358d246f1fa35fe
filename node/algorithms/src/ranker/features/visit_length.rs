//! The logarithm of the number of likes in the current visit. It is 0 at the start of one. Only trees can use it.

use super::{FeatureInput, RankingFeature, log_count};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "visit.length", default_weight: 0.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_count(input.query.current_visit_len())
}

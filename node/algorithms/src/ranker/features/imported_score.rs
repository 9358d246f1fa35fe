//! By how many standard deviations the dot product with an item's imported vector exceeds the user's average, on a
//! logarithmic scale. An item without a vector counts as average.

use super::{FeatureInput, RankingFeature, log_scale};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "imported.score", default_weight: 0.5, short_history_weight: 1.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    let z_score = input.scores.imported_z_score;
    log_scale(z_score.abs(), 1.0).copysign(z_score)
}

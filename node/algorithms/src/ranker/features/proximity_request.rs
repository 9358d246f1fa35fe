//! `ln(1 + 100 / (0.1 + km))` for the distance to the request's location. It is 0 if either location is unknown.

use super::{FeatureInput, RankingFeature, proximity};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "proximity.request", default_weight: 1.0, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.km_to_request.map_or(0.0, proximity)
}

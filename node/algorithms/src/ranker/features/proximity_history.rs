//! `ln(1 + 100 / (0.1 + km))` for the distance to the nearest of the user's last 16 items. It is 0 without locations.

use super::{FeatureInput, RankingFeature, proximity};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "proximity.history", default_weight: 0.3, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    input.scores.km_to_history.map_or(0.0, proximity)
}

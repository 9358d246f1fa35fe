//! How often the item follows the user's last dozen likes, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};
use crate::channels::LONG_TERM;

/// The unit of the logarithmic scale. About 10 % of a typical transition weight.
pub(crate) const UNIT: f32 = 0.014;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "transitions.long_term", default_weight: 0.1, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.transitions[LONG_TERM], UNIT)
}

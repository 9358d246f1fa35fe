//! How often the item follows the user's last two or three likes, on a logarithmic scale.

use super::{FeatureInput, RankingFeature, log_scale};
use crate::channels::SHORT_TERM;

/// The unit of the logarithmic scale. About 30 % of a typical transition weight.
pub(crate) const UNIT: f32 = 0.04;

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "transitions.short_term", default_weight: 0.1, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_scale(input.scores.transitions[SHORT_TERM], UNIT)
}

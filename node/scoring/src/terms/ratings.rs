//! Whether an item pleases those who try it. The ranker learns from likes alone, which also count how often it was
//! shown.

use crate::{ModelTerm, RankedCandidate, TermContext};

pub const TERM: ModelTerm = ModelTerm {
    name: "ratings",
    description: "Raises the items that pleased the users who tried them, above all users who rate alike.",
    log_odds,
};

/// The slope of the logit at a probability of a half.
const LOG_ODDS_PER_PROBABILITY: f32 = 4.0;

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    context.parameters.rating_weight * candidate.evidence.predicted_rating
}

/// Returns the factor by which a weight stretches scores beyond log odds. Boosts and clicks would otherwise lose their
/// effect where this term outweighs the ranker.
pub(crate) fn score_stretch(weight: f32) -> f32 {
    (weight / LOG_ODDS_PER_PROBABILITY).max(1.0)
}

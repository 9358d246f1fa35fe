//! A prior for what a new user's first likes have in common, such as a genre.
//! See `docs/design/models.md#terms-beside-the-ranker`.

use crate::{ModelTerm, RankedCandidate, TermContext};
use docent_model::ranker::BuiltInFeature;

pub const TERM: ModelTerm = ModelTerm {
    name: "prior.shared_term",
    description: "Raises the items with a category, tag or word that a new user's likes share.",
    log_odds,
};

/// From this number of likes on, the history alone describes a user's taste.
pub const ESTABLISHED_HISTORY_LEN: u32 = 16;
/// The number of likes up to which a shared term has its full weight.
const NEW_HISTORY_LEN: u32 = 5;
/// The log odds for an item with a term for which the user has certainly chosen their first likes.
const CERTAIN_LOG_ODDS: f32 = 0.9;
/// The factor of those log odds at the start of a visit, where the ranker leans towards best sellers.
const VISIT_START_FACTOR: f32 = 1.5;
/// The share of the ranker's reward for content that is deducted. Below 1, more similar items still come first.
const RANKER_OVERLAP: f32 = 0.7;

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    let missing_likes = ESTABLISHED_HISTORY_LEN.saturating_sub(context.query.history_len);
    let fade = (missing_likes as f32 / (ESTABLISHED_HISTORY_LEN - NEW_HISTORY_LEN) as f32).min(1.0);
    let visit_factor = if context.query.is_visit_start { VISIT_START_FACTOR } else { 1.0 };
    let log_odds = CERTAIN_LOG_ODDS * fade * candidate.evidence.shared_term_match * visit_factor;

    let mut from_ranker = 0.0;
    for feature in [BuiltInFeature::Content, BuiltInFeature::ContentRecent] {
        from_ranker += context.ranker_weights[feature as usize] * candidate.feature(feature);
    }
    (log_odds - RANKER_OVERLAP * from_ranker.max(0.0)).max(0.0)
}

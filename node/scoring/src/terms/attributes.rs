//! A prior for a new user's attributes.
//!
//! The ranker is fitted on items with likes, where co-occurrence already explains a user's trade or genre. It therefore
//! learns little about attributes that carries over to new users and new items.

use crate::{ModelTerm, RankedCandidate, TermContext};

pub const TERM: ModelTerm = ModelTerm {
    name: "prior.attributes",
    description: "Raises the content that users with the same attributes like, and fades as the history grows.",
    log_odds,
};

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    candidate.evidence.attribute_match / (1.0 + context.query.history_len as f32)
}

//! The scoring plans: every term of every kind of list, in the order in which they are added.
//!
//! To add a term, write a file like `terms/cart.rs` and list it here.

use crate::ModelTerm;
use crate::terms::{attributes, cart, cold_start, distance, freshness, same_order, shared_term};

/// The terms that are added to the base score in one kind of list.
#[derive(Debug)]
pub struct ScoringPlan {
    /// The lists that are scored by this plan.
    pub lists: &'static str,
    /// Where the base score comes from.
    pub base_score: &'static str,
    /// The terms that belong to a model version. Its job replays them, and an item shard may cache their sum.
    pub model_terms: &'static [ModelTerm],
}

pub const PERSONAL: ScoringPlan = ScoringPlan {
    lists: "recommendations of a hybrid model",
    base_score: "the learned ranker",
    model_terms: &[cold_start::TERM, freshness::TERM, attributes::TERM, shared_term::TERM, cart::TERM, distance::TERM],
};

/// The exported examples have neither ages nor items without likes, so imported trees cannot have learned about those.
pub const IMPORTED_RANKER: ScoringPlan = ScoringPlan {
    lists: "recommendations with an imported ranker",
    base_score: "the imported trees",
    model_terms: &[cold_start::TERM, freshness::TERM],
};

pub const BOUGHT_TOGETHER: ScoringPlan =
    ScoringPlan { lists: "bought together", base_score: "the learned ranker", model_terms: &[same_order::TERM] };

pub const SIMILAR_BY_RANKER: ScoringPlan = ScoringPlan {
    lists: "similar items of a model of 0.1.0",
    base_score: "a ranker with fixed weights",
    model_terms: &[cold_start::TERM],
};

//! A prior for a user who is buying. The ranker does not know the types of the last likes.

use crate::{ModelTerm, RankedCandidate, TermContext};
use docent_model::ranker::BuiltInFeature;

pub const TERM: ModelTerm = ModelTerm {
    name: "prior.cart",
    description: "Just after a purchase, raises the items that are bought in the same orders.",
    log_odds,
};

/// The extra weight of the feature `orders`.
const ORDERS_WEIGHT: f32 = 0.6;

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    let is_buying = context.query.ends_with_purchase && !context.query.is_visit_start;
    if is_buying { ORDERS_WEIGHT * candidate.feature(BuiltInFeature::Orders) } else { 0.0 }
}

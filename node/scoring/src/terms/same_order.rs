//! The weight of orders in a bought-together list. The ranker alone predicts the next like of any type, and would
//! prefer the alternatives that visitors look at.

use crate::{ModelTerm, RankedCandidate, TermContext};
use docent_model::ranker::BuiltInFeature;

pub const TERM: ModelTerm = ModelTerm {
    name: "same_order",
    description: "Raises the items that were most often in one order with those of the request.",
    log_odds,
};

fn log_odds(_: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    candidate.feature(BuiltInFeature::Orders)
}

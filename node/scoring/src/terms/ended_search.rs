//! A purchase that ends a search. The ranker takes it for one more sign of interest, unless it has many examples.

use crate::{ModelTerm, RankedCandidate, TermContext};

pub const TERM: ModelTerm = ModelTerm {
    name: "ended_search",
    description: "After a purchase, lowers the items of that kind if its buyers do not come back for another.",
    log_odds,
};

/// About what the default weights give the rivals of the bought item over the other items.
const PENALTY: f32 = 8.0;

fn log_odds(_: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    -PENALTY * candidate.evidence.ended_search
}

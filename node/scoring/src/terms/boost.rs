//! The request's boosts and its boost formula, which multiply the odds that an item is chosen.

use crate::{LiveEvidence, LiveTerm};

pub const TERM: LiveTerm = LiveTerm {
    name: "boost",
    description: "Multiplies an item's odds by the boosts that match it and by the result of the boost formula.",
    log_odds,
};

/// The factors of one item. Both are positive, and 1 if the request has no such rule.
#[derive(Clone, Copy, Debug)]
pub struct BoostFactors {
    /// The product of the boosts that match the item.
    pub tier: f32,
    pub formula: f32,
}

impl BoostFactors {
    /// Returns the factor by which the item's odds are multiplied.
    pub fn product(self) -> f64 {
        f64::from(self.tier) * f64::from(self.formula)
    }
}

fn log_odds(evidence: &LiveEvidence<'_>) -> f64 {
    evidence.boost.product().ln()
}

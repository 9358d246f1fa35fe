//! Adds the live terms of a plan to the scores that a shard has retrieved.

use crate::ScoreScale;
use crate::terms::boost::BoostFactors;
use crate::terms::clicks::ClickEvidence;

/// A part of a score that depends on the request's rules or on current counts, and is therefore never cached.
#[derive(Clone, Copy, Debug)]
pub struct LiveTerm {
    /// The name in explanations and settings. It must never change.
    pub name: &'static str,
    /// One sentence for the documentation.
    pub description: &'static str,
    /// Returns what the term adds to a candidate's log odds. It must be finite, and 0 if the term does not apply.
    pub log_odds: fn(&LiveEvidence<'_>) -> f64,
}

/// What the live terms know about one candidate.
#[derive(Clone, Copy, Debug)]
pub struct LiveEvidence<'a> {
    /// `None` while too little was shown and clicked.
    pub clicks: Option<ClickEvidence<'a>>,
    pub boost: BoostFactors,
}

/// The live terms of one search, and the scale of its scores.
#[derive(Clone, Copy, Debug)]
pub struct LiveScorer<'a> {
    pub terms: &'a [LiveTerm],
    pub scale: ScoreScale,
}

impl LiveScorer<'_> {
    /// Returns the score that is served. `retrieved_score` is the base score with the model terms.
    pub fn score(&self, retrieved_score: f32, evidence: &LiveEvidence<'_>) -> f32 {
        let change = self.terms.iter().map(|term| (term.log_odds)(evidence)).sum();
        self.scale.add_log_odds(retrieved_score, change)
    }
}

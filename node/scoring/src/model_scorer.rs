//! Adds the model terms of a plan to the ranker's scores.

use crate::terms::ratings;
use crate::{ItemEvidence, RankedCandidate, TermContext, TermParameters};
use docent_model::ranker::FeatureVector;

/// A part of a score that belongs to a model version.
#[derive(Clone, Copy, Debug)]
pub struct ModelTerm {
    /// The name in explanations, metrics and stored models. It must never change.
    pub name: &'static str,
    /// One sentence for the documentation.
    pub description: &'static str,
    /// Returns what the term adds to a candidate's log odds. It must be finite, and 0 if no data supports the term.
    pub log_odds: fn(&TermContext<'_>, &RankedCandidate<'_>) -> f32,
}

/// The model terms of one request.
#[derive(Clone, Debug)]
pub struct ModelScorer<'a> {
    context: TermContext<'a>,
    /// Each term, with the factor that converts its log odds to its part of a score.
    terms: Vec<(&'a ModelTerm, f32)>,
    unit: f32,
}

impl<'a> ModelScorer<'a> {
    /// `unit` is the positive difference between two of the ranker's scores that stands for a factor of e in the odds.
    pub fn new(terms: impl IntoIterator<Item = &'a ModelTerm>, context: TermContext<'a>, unit: f32) -> ModelScorer<'a> {
        let calibration = &context.parameters.calibration;
        let terms = terms.into_iter().map(|term| (term, unit * calibration.weight(term.name))).collect();
        ModelScorer { context, terms, unit }
    }

    /// Returns the scorer of the same request under parameters that have another calibration.
    pub fn recalibrated(&self, parameters: &'a TermParameters) -> ModelScorer<'a> {
        let context = TermContext { parameters, ..self.context };
        ModelScorer::new(self.terms.iter().map(|(term, _)| *term), context, self.unit)
    }

    /// Returns the difference between two scores with their terms that stands for a factor of e in the odds.
    pub fn score_unit(&self) -> f32 {
        let has_ratings = self.terms.iter().any(|(term, _)| term.name == ratings::TERM.name);
        if has_ratings { self.unit * ratings::score_stretch(self.context.parameters.rating_weight) } else { self.unit }
    }

    /// Leaves out the terms with these names.
    pub fn disable(&mut self, names: &[String]) {
        self.terms.retain(|(term, _)| !names.iter().any(|name| name == term.name));
    }

    /// Iterates over the name of each term and what it adds to a candidate's score, on the ranker's scale.
    pub fn contributions<'c>(
        &'c self,
        ranker_score: f32,
        features: &'c FeatureVector,
        evidence: &'c ItemEvidence,
    ) -> impl Iterator<Item = (&'static str, f32)> {
        let candidate = RankedCandidate { ranker_log_odds: ranker_score / self.unit, features, evidence };
        self.terms.iter().map(move |(term, factor)| (term.name, factor * (term.log_odds)(&self.context, &candidate)))
    }

    /// Adds the terms to the ranker's `scores`. All three slices have one entry for each candidate.
    pub fn add_terms(&self, scores: &mut [f32], features: &[FeatureVector], evidence: &[ItemEvidence]) {
        for ((score, features), evidence) in scores.iter_mut().zip(features).zip(evidence) {
            for (_, contribution) in self.contributions(*score, features, evidence) {
                *score += contribution;
            }
        }
    }
}

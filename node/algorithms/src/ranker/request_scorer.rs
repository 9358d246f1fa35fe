//! Scores the candidates of one request: the ranker's score plus the model terms of the request's scoring plan.
//!
//! Serving, explanations and a job's evaluation all use a [`RequestScorer`].

use super::features::{BuiltInFeature, proximity};
use super::{ImportedScorer, LearnedScorer, ModelFeatures, ModelRanker, blend};
use crate::channels::CompositeQuery;
use docent_model::blend::Blend;
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, QueryFeatures};
use docent_scoring::{ItemEvidence, ModelScorer, QueryEvidence, TermContext, TermParameters, plan};
use docent_serving::algorithm::ScoreScale;
use docent_types::query::FeatureContribution;
use std::borrow::Cow;

/// The kinds of list that a ranker scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListKind {
    Personal,
    BoughtTogether,
    Similar,
}

impl ListKind {
    pub(crate) fn of(query: &CompositeQuery) -> ListKind {
        if query.similarity_evidence.is_some() {
            ListKind::Similar
        } else if query.is_bought_together {
            ListKind::BoughtTogether
        } else {
            ListKind::Personal
        }
    }
}

/// The source of a request's base scores.
enum BaseRanker<'a> {
    Learned(Box<Cow<'a, LearnedScorer>>),
    Imported(&'a ImportedScorer),
    Blend(&'a Blend),
}

/// The ranker and the model terms for one request.
pub(crate) struct RequestScorer<'a> {
    ranker: BaseRanker<'a>,
    query: QueryFeatures,
    /// The order in which the features are summed, if the model was trained with other features than this binary's.
    feature_order: Option<&'a [usize]>,
    /// `None` for a blend, which has no model terms.
    pub(crate) terms: Option<ModelScorer<'a>>,
}

fn query_features(query: QueryEvidence) -> QueryFeatures {
    QueryFeatures { history_len: query.history_len, is_visit_start: query.is_visit_start }
}

impl<'a> RequestScorer<'a> {
    pub(crate) fn new(ranker: &'a ModelRanker, kind: ListKind, evidence: QueryEvidence) -> RequestScorer<'a> {
        let query = query_features(evidence);
        let (ranker, terms) = match ranker {
            ModelRanker::Blend(weights) => (BaseRanker::Blend(weights), None),
            // Imported trees have learned only what follows a history with trained items.
            ModelRanker::Imported(built_in, imported) if kind == ListKind::Personal && evidence.has_trained_item => {
                let context = TermContext {
                    cold_start_line: imported.cold_start_lines.get(query),
                    is_ranker_imported: true,
                    ..built_in.term_context(evidence, &built_in.terms)
                };
                let terms = ModelScorer::new(plan::IMPORTED_RANKER.model_terms, context, imported.unit);
                (BaseRanker::Imported(imported), Some(terms))
            }
            ModelRanker::Learned(fitted) | ModelRanker::Imported(fitted, _) => {
                let plan = match kind {
                    ListKind::Personal => &plan::PERSONAL,
                    ListKind::BoughtTogether => &plan::BOUGHT_TOGETHER,
                    ListKind::Similar => &plan::SIMILAR_BY_RANKER,
                };
                let scorer = scorer_for(fitted, kind, evidence);
                let terms = ModelScorer::new(plan.model_terms, scorer.term_context(evidence, &fitted.terms), 1.0);
                (BaseRanker::Learned(Box::new(scorer)), Some(terms))
            }
        };
        RequestScorer { ranker, query, feature_order: None, terms }
    }

    /// Makes a stored model's scores round as they did in the binary that trained it.
    pub(crate) fn with_feature_order(self, model: &'a ModelFeatures) -> RequestScorer<'a> {
        RequestScorer { feature_order: (!model.is_in_vector_order()).then(|| model.indexes()), ..self }
    }

    /// Returns each candidate's score. Both slices have one entry for each candidate.
    pub(crate) fn scores(&self, features: &[FeatureVector], evidence: &[ItemEvidence]) -> Vec<f32> {
        let mut scores = self.ranker_scores(features);
        if let Some(terms) = &self.terms {
            terms.add_terms(&mut scores, features, evidence);
        }
        scores
    }

    /// Returns the scores before any term.
    pub(crate) fn ranker_scores(&self, features: &[FeatureVector]) -> Vec<f32> {
        match &self.ranker {
            BaseRanker::Learned(scorer) => {
                let ranker = scorer.rankers.get(self.query.is_visit_start);
                match self.feature_order {
                    Some(indexes) => ranker.scores_in_order(self.query, features, indexes),
                    None => ranker.scores(self.query, features),
                }
            }
            BaseRanker::Imported(imported) => imported.trees.predict(features.as_flattened()),
            BaseRanker::Blend(weights) => blend::scores(weights, self.query.history_len, features),
        }
    }

    /// Returns the parts of a candidate's score: one for each feature, and one for each term that is not 0. A blend has
    /// no named parts.
    pub(crate) fn contributions(
        &self,
        model: &ModelFeatures,
        features: &FeatureVector,
        evidence: &ItemEvidence,
    ) -> Vec<FeatureContribution> {
        let mut by_feature = [0.0; FEATURE_COUNT];
        match &self.ranker {
            BaseRanker::Learned(scorer) => {
                by_feature = scorer.rankers.get(self.query.is_visit_start).contributions(self.query, features);
            }
            BaseRanker::Imported(imported) => imported.trees.add_contributions(features, &mut by_feature),
            BaseRanker::Blend(_) => return Vec::new(),
        }
        let mut parts = Vec::new();
        for (name, index) in model.named_indexes() {
            parts.push(named_part(name, features[index], by_feature[index]));
        }

        let ranker_score = self.ranker_scores(&[*features])[0];
        if let BaseRanker::Imported(imported) = &self.ranker {
            // The trees' mean score is due to no feature.
            parts.push(named_part("ranker.imported", ranker_score, imported.trees.mean_score()));
        }
        for (name, value) in self.terms.iter().flat_map(|terms| terms.contributions(ranker_score, features, evidence)) {
            if value != 0.0 {
                parts.push(named_part(name, value, value));
            }
        }
        parts
    }

    /// Returns how the scores relate to odds.
    pub(crate) fn score_scale(&self) -> ScoreScale {
        match &self.ranker {
            BaseRanker::Learned(_) => ScoreScale::LOGITS,
            BaseRanker::Imported(imported) => ScoreScale::LogOdds { unit: imported.unit },
            BaseRanker::Blend(weights) => blend::score_scale(weights, self.query.history_len),
        }
    }
}

fn named_part(name: &str, value: f32, contribution: f32) -> FeatureContribution {
    FeatureContribution { name: name.to_owned(), value, contribution }
}

/// Returns the weights for a request. The fitted ranker predicts what follows a history, so similar items and users
/// without a history get fixed weights. So does a history of cold-start items, to which only content applies.
fn scorer_for(fitted: &LearnedScorer, kind: ListKind, query: QueryEvidence) -> Cow<'_, LearnedScorer> {
    if kind == ListKind::Similar {
        Cow::Owned(LearnedScorer::similarity())
    } else if query.history_len == 0 && !query.has_imported_vector {
        Cow::default()
    } else if !query.has_trained_item {
        Cow::Owned(LearnedScorer::by_content())
    } else {
        Cow::Borrowed(fitted)
    }
}

impl LearnedScorer {
    /// Returns what the terms know about a request that these weights rank.
    pub(super) fn term_context<'a>(&self, query: QueryEvidence, parameters: &'a TermParameters) -> TermContext<'a> {
        let ranker_weights = self.rankers.get(query.is_visit_start).linear.weights_for(query_features(query));
        let mut ranker_distance_log_odds = 0.0;
        if let Some(range) = &parameters.travel_range {
            let [near, far] = range.typical_distances_km().map(proximity);
            ranker_distance_log_odds = ranker_weights[BuiltInFeature::ProximityHistory as usize] * (near - far);
        }
        TermContext {
            query,
            parameters,
            ranker_weights,
            ranker_distance_log_odds,
            cold_start_line: self.cold_start_lines.get(query_features(query)),
            is_ranker_imported: false,
        }
    }
}

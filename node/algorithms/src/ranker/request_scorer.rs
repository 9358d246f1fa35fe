//! Scores the candidates of one request: the ranker's score plus the model terms of the request's scoring plan.
//!
//! Serving, explanations and a job's evaluation all use a [`RequestScorer`].

use super::features::{BuiltInFeature, proximity};
use super::{ImportedScorer, LearnedScorer, ModelFeatures, ModelRanker, blend};
use crate::channels::CompositeQuery;
use docent_model::blend::Blend;
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, QueryFeatures};
use docent_scoring::terms::cold_start::ColdStartLine;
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
    pub(crate) terms: ModelScorer<'a>,
}

fn query_features(query: QueryEvidence) -> QueryFeatures {
    QueryFeatures { history_len: query.history_len, is_visit_start: query.is_visit_start }
}

impl<'a> RequestScorer<'a> {
    pub(crate) fn new(ranker: &'a ModelRanker, kind: ListKind, evidence: QueryEvidence) -> RequestScorer<'a> {
        let query = query_features(evidence);
        let (ranker, terms) = match ranker {
            ModelRanker::Blend(weights, parameters) => {
                let plan = if kind == ListKind::Personal { &plan::BLEND } else { &plan::SIMILAR };
                let context = TermContext {
                    query: evidence,
                    parameters,
                    ranker_weights: [0.0; FEATURE_COUNT],
                    ranker_distance_log_odds: 0.0,
                    cold_start_line: ColdStartLine::DEFAULT,
                    is_ranker_imported: false,
                };
                let terms = ModelScorer::new(plan.model_terms, context, blend::score_unit(weights, query.history_len));
                (BaseRanker::Blend(weights), terms)
            }
            // Imported trees have learned only what follows a history with trained items.
            ModelRanker::Imported(built_in, imported) if kind == ListKind::Personal && evidence.has_trained_item => {
                let context = TermContext {
                    cold_start_line: imported.cold_start_lines.get(query),
                    is_ranker_imported: true,
                    ..built_in.term_context(evidence, &built_in.terms)
                };
                let terms = ModelScorer::new(plan::IMPORTED_RANKER.model_terms, context, imported.unit);
                (BaseRanker::Imported(imported), terms)
            }
            ModelRanker::Learned(fitted) | ModelRanker::Imported(fitted, _) => {
                let plan = match kind {
                    ListKind::Personal => &plan::PERSONAL,
                    ListKind::BoughtTogether => &plan::BOUGHT_TOGETHER,
                    ListKind::Similar => &plan::SIMILAR,
                };
                let scorer = scorer_for(fitted, kind, evidence);
                let terms = ModelScorer::new(plan.model_terms, scorer.term_context(evidence, &fitted.terms), 1.0);
                (BaseRanker::Learned(Box::new(scorer)), terms)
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
        self.terms.add_terms(&mut scores, features, evidence);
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
        for (name, value) in self.terms.contributions(ranker_score, features, evidence) {
            if value != 0.0 {
                parts.push(named_part(name, value, value));
            }
        }
        parts
    }

    /// Returns how the scores relate to odds.
    pub(crate) fn score_scale(&self) -> ScoreScale {
        ScoreScale::LogOdds { unit: self.terms.score_unit() }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ranker::RankerKind;
    use crate::ranker::features::log_scale;
    use docent_model::ranker::BUILT_IN_FEATURE_COUNT;
    use docent_scoring::TermCalibration;
    use docent_scoring::terms::distance::TravelRange;
    use docent_scoring::terms::freshness::FreshnessWeights;
    use proptest::prelude::*;

    fn ranker(freshness: f32) -> ModelRanker {
        let mut ranker = ModelRanker::Learned(Box::default());
        ranker.set_terms(TermParameters {
            freshness: Some(FreshnessWeights { weights: [freshness; _], typical_bonus: freshness }),
            travel_range: Some(TravelRange { radius_km: 5.0, log_odds: 4.0 }),
            calibration: TermCalibration { unliked_penalty: 1.0, weights: [("prior.cart".to_owned(), 0.5)].into() },
            rating_weight: 2.0,
        });
        ranker
    }

    fn score(positives: u32, age_days: f32, is_new: bool) -> f32 {
        let mut features = [0.0; FEATURE_COUNT];
        features[BuiltInFeature::Content as usize] = 0.8;
        features[BuiltInFeature::Popularity as usize] = log_scale(positives as f32, 1.0);
        features[BuiltInFeature::Age as usize] = age_days;
        let query = QueryEvidence { history_len: 10, has_trained_item: true, ..QueryEvidence::default() };
        let evidence = ItemEvidence { positives, is_new, ..ItemEvidence::default() };
        RequestScorer::new(&ranker(0.001), ListKind::Personal, query).scores(&[features], &[evidence])[0]
    }

    #[test]
    fn a_first_like_never_lowers_an_item() {
        for age_days in [0.0, 0.1, 1_000.0] {
            assert!(score(1, age_days, false) >= score(0, age_days, false) - 1e-4, "at {age_days} days");
        }
    }

    #[test]
    fn an_old_item_without_likes_is_not_new() {
        assert!(score(0, 1_000.0, false) < score(0, 1.0, false) - 2.0);
        assert!(score(0, 0.0, false) < score(0, 0.0, true) - 0.4);
        assert!(score(0, 0.0, true) < score(0, 0.1, true) - 0.4, "only a date shows that an item is new");
        assert!((score(50, 1_000.0, false) - score(50, 1.0, false)).abs() < 0.01);
    }

    proptest! {
        #[test]
        fn the_features_and_terms_of_an_explanation_sum_to_the_score(
            values in prop::collection::vec(prop_oneof![Just(0f32), 0f32..2.0], BUILT_IN_FEATURE_COUNT),
            kind in prop::sample::select(vec![ListKind::Personal, ListKind::BoughtTogether, ListKind::Similar]),
            [is_visit_start, has_trained_item, has_imported_vector, ends_with_purchase, is_new] in any::<[bool; 5]>(),
            history_len in 0u32..20,
            positives in 0u32..5,
            attribute_match in 0f32..3.0,
            [shared_term_match, ended_search] in [0f32..1.0, 0f32..1.0],
            predicted_rating in -1f32..1.0,
            distance_km in prop::option::of(0f32..30.0),
        ) {
            let names = Vec::from_iter(RankerKind::Learned.feature_names(&[]).into_iter().map(str::to_owned));
            let model = ModelFeatures::resolve(RankerKind::Learned, &[], &names, &Default::default()).unwrap();
            let features = std::array::from_fn(|index| values.get(index).copied().unwrap_or(0.0));
            let query =
                QueryEvidence { history_len, is_visit_start, has_trained_item, has_imported_vector, ends_with_purchase };
            let evidence = ItemEvidence {
                positives, is_new, attribute_match, shared_term_match, ended_search, distance_km, predicted_rating,
            };
            let ranker = ranker(0.3);
            let scorer = RequestScorer::new(&ranker, kind, query);

            let parts = scorer.contributions(&model, &features, &evidence);
            let sum: f32 = parts.iter().map(|part| part.contribution).sum();
            prop_assert!((sum - scorer.scores(&[features], &[evidence])[0]).abs() < 1e-3, "{parts:?}");
        }
    }
}

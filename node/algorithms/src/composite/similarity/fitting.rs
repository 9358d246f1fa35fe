//! Fits [`SimilarityWeights`] to held-out visits, with the ranker's listwise loss.

use super::fitted::{BEHAVIOR_FEATURES, METADATA_FEATURE_COUNT, PairFeatures, SimilarityWeights};
use super::{FOLD_IN_WEIGHT, GRAPH_WEIGHT, LIST_LEN, LOGIT_SCALE, TRANSITIONS_WEIGHT};
use docent_model::blend::search::NdcgGain;
use docent_model::blend::top_n;
use docent_model::ranker::{
    FEATURE_COUNT, FeatureVector, Hit, LinearRanker, MIN_FIT_EXAMPLES, QueryFeatures, RankingExample,
    WEAK_RIDGE_PENALTY, WeightPrior,
};
use std::ops::Range;

/// With fewer visits than this, the default score is kept. Each half of them is fitted by itself.
const MIN_VISITS: usize = 2 * MIN_FIT_EXAMPLES;
/// At none of these percentiles may the listed items have more likes than under the default score.
const POPULARITY_PERCENTILES: [usize; 3] = [50, 80, 95];

/// The positions in a [`FeatureVector`], which begins with the features of behavior.
const METADATA: Range<usize> = BEHAVIOR_FEATURES.len()..BEHAVIOR_FEATURES.len() + METADATA_FEATURE_COUNT;
const FALLBACK: usize = METADATA.end;

/// The candidates for one viewed item, and those that its visitor compared it with.
pub(crate) struct VisitExample {
    candidates: Vec<PairFeatures>,
    ranking: RankingExample,
}

impl VisitExample {
    /// `compared` has the fingerprints of the other items that were viewed.
    pub(crate) fn new(candidates: Vec<PairFeatures>, compared: &[u64]) -> VisitExample {
        let hits = (0..).zip(&candidates).filter(|(_, pair)| compared.contains(&pair.fingerprint));
        let ranking = RankingExample {
            candidates: candidates.iter().map(feature_vector).collect(),
            hits: hits.map(|(index, _)| Hit::new(index)).collect(),
            relevant_count: compared.len() as u32,
            ..RankingExample::default()
        };
        VisitExample { candidates, ranking }
    }

    fn ndcg(&self, score: impl Fn(&PairFeatures) -> f32) -> f64 {
        self.ranking.ndcg(&Vec::from_iter(self.candidates.iter().map(score)))
    }
}

fn feature_vector(pair: &PairFeatures) -> FeatureVector {
    let mut features = [0.0; FEATURE_COUNT];
    features[..METADATA.start].copy_from_slice(&pair.behavior);
    features[METADATA].copy_from_slice(&pair.metadata());
    features[FALLBACK] = pair.fallback_score();
    features
}

/// The outcome of a fit.
#[derive(Default)]
pub(crate) struct SimilarityFit {
    /// `None` unless the gain exceeds its standard error.
    pub(crate) weights: Option<SimilarityWeights>,
    /// The gain over the default score, with each half of the visits ranked by the weights of the other.
    pub(crate) gain: NdcgGain,
    /// Each visit's NDCG under the score that will be served, cross-validated in the same way.
    pub(crate) served_ndcgs: Vec<f64>,
}

impl SimilarityFit {
    /// Returns the outcome for a version that keeps the default score.
    pub(crate) fn by_default(visits: &[VisitExample]) -> SimilarityFit {
        let served_ndcgs = visits.iter().map(|visit| visit.ndcg(|pair| pair.default_score)).collect();
        SimilarityFit { served_ndcgs, ..SimilarityFit::default() }
    }
}

pub(crate) fn fit_similarity(visits: &[VisitExample]) -> SimilarityFit {
    let mut fit = SimilarityFit::by_default(visits);
    if visits.len() < MIN_VISITS {
        return fit;
    }
    let (first, second) = visits.split_at(visits.len() / 2);
    let mut fitted_ndcgs = Vec::with_capacity(visits.len());
    for (validation, training) in [(first, second), (second, first)] {
        let weights = fit_weights(training);
        for visit in validation {
            fitted_ndcgs.push(visit.ndcg(|pair| match &weights {
                Some(weights) => weights.score(pair).total(),
                None => pair.default_score,
            }));
        }
    }
    for (fitted, default) in fitted_ndcgs.iter().zip(&fit.served_ndcgs) {
        let gain = fitted - default;
        fit.gain.sum += gain;
        fit.gain.sum_of_squares += gain * gain;
    }
    fit.gain.user_count = visits.len() as f64;
    if fit.gain.mean() > fit.gain.standard_error() {
        fit.weights = fit_weights(visits);
    }
    if fit.weights.is_some() {
        fit.served_ndcgs = fitted_ndcgs;
    }
    fit
}

/// Returns the most likely weights, with about the smallest penalty under which the lists have no more best sellers than
/// by default. Returns `None` if there is no such penalty.
fn fit_weights(visits: &[VisitExample]) -> Option<SimilarityWeights> {
    let mut weights = maximize_likelihood(visits);
    let default_lists = listed_pairs(visits, |pair| pair.default_score);
    let limits = popularity_percentiles(&default_lists);
    let default_sum: f32 = default_lists.iter().map(|pair| pair.default_score).sum();

    // These are the log odds that an item at the highest percentile loses.
    let penalties = std::iter::successors(Some(0.04f32), |penalty| Some(penalty * 1.5));
    for penalty in std::iter::once(0.0).chain(penalties).take_while(|penalty| *penalty < LOGIT_SCALE) {
        weights.best_seller_penalty = penalty / limits[limits.len() - 1].max(1) as f32;
        let by_behavior = listed_pairs(visits, |pair| weights.behavior_score(pair));
        let behavior_sum: f32 = by_behavior.iter().map(|pair| weights.behavior_score(pair)).sum();
        weights.trial_scale = behavior_sum.max(0.0) / default_sum.max(1.0);

        let popularity = popularity_percentiles(&listed_pairs(visits, |pair| weights.score(pair).total()));
        if popularity.into_iter().zip(limits).all(|(likes, limit)| likes <= limit) {
            return Some(weights);
        }
    }
    None
}

/// No weight of metadata is negative, because an item without likes would then get the items that are least like it.
fn maximize_likelihood(visits: &[VisitExample]) -> SimilarityWeights {
    let mut initial = LinearRanker::default();
    for (weight, default) in initial.base.iter_mut().zip([1.0, -FOLD_IN_WEIGHT, GRAPH_WEIGHT, TRANSITIONS_WEIGHT]) {
        *weight = LOGIT_SCALE * default;
    }
    initial.base[FALLBACK] = 1.0;

    let examples: Vec<&RankingExample> = visits.iter().map(|visit| &visit.ranking).collect();
    let mut fixed = vec![FALLBACK];
    let mut ranker = initial;
    loop {
        let prior = WeightPrior { weights: initial, ridge_penalty: WEAK_RIDGE_PENALTY, fixed: &fixed };
        ranker = ranker.fit_with_prior(&prior, &examples);
        let mut fitted = ranker.weights_for(QueryFeatures::default());
        for index in &fixed {
            fitted[*index] = initial.base[*index];
        }
        let negative: Vec<usize> = METADATA.filter(|index| fitted[*index] < 0.0).collect();
        if negative.is_empty() {
            return SimilarityWeights {
                behavior: std::array::from_fn(|index| fitted[index]),
                metadata: std::array::from_fn(|index| fitted[METADATA.start + index]),
                ..SimilarityWeights::default()
            };
        }
        fixed.extend(negative);
    }
}

/// Returns the entries of all visits' lists under a score.
fn listed_pairs(visits: &[VisitExample], score: impl Fn(&PairFeatures) -> f32) -> Vec<&PairFeatures> {
    let mut listed = Vec::new();
    for visit in visits {
        let scored = (0..).zip(visit.candidates.iter().map(&score)).collect();
        listed.extend(top_n(scored, LIST_LEN).into_iter().map(|(index, _)| &visit.candidates[index as usize]));
    }
    listed
}

fn popularity_percentiles(listed: &[&PairFeatures]) -> [u32; POPULARITY_PERCENTILES.len()] {
    let mut likes: Vec<u32> = listed.iter().map(|pair| pair.positives).collect();
    likes.sort_unstable();
    POPULARITY_PERCENTILES.map(|percentile| likes.get(likes.len() * percentile / 100).copied().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of 40 candidates, visitors compare the last ten, which agree in the first field. The second field is noise.
    fn visits(describe: impl Fn(&mut PairFeatures)) -> Vec<VisitExample> {
        let mut candidates = Vec::new();
        for fingerprint in 0..40 {
            let mut pair = PairFeatures { fingerprint, positives: 10, behavior_share: 1.0, ..PairFeatures::default() };
            pair.agreement_percent[0] = 100 * u8::from(fingerprint >= 30);
            pair.agreement_percent[1] = 100 * (fingerprint % 2) as u8;
            describe(&mut pair);
            candidates.push(pair);
        }
        (0..MIN_VISITS as u64).map(|visit| VisitExample::new(candidates.clone(), &[30 + visit % 10])).collect()
    }

    #[test]
    fn a_field_that_visitors_keep_to_gets_weight_and_noise_gets_none() {
        let fit = fit_similarity(&visits(|_| {}));
        assert_eq!(fit.served_ndcgs.iter().filter(|ndcg| **ndcg > 0.0).count(), MIN_VISITS);
        let weights = fit.weights.unwrap();
        assert!(weights.metadata[2] > 3.0 && weights.metadata[3] < 0.01, "{weights:?}");
    }

    #[test]
    fn the_default_score_stays_if_it_is_as_good_or_visits_are_few() {
        let predicted = visits(|pair| pair.default_score = f32::from(pair.agreement_percent[0]));
        assert_eq!(fit_similarity(&predicted).weights, None);
        assert_eq!(fit_similarity(&visits(|_| {})[1..]).weights, None);
    }

    #[test]
    fn a_fit_lists_no_more_best_sellers_than_the_default_score() {
        let visits = visits(|pair| pair.positives = if pair.fingerprint >= 35 { 1_000 } else { 10 });
        let weights = fit_similarity(&visits).weights.unwrap();
        assert!(listed_pairs(&visits, |pair| weights.score(pair).total()).iter().all(|pair| pair.positives == 10));
    }
}

//! The weights of a learned ranker, and the regressions by which the term `cold_start` scores items without likes.

use crate::ranker::features::{BuiltInFeature, LIVE_COUNT_FEATURES, SEQUENCE_FEATURES, default_weights, is_repeat};
use docent_model::ranker::{
    FEATURE_COUNT, FeatureVector, LinearRanker, QueryFeatures, Ranker, RankingExample, VisitRankers,
};
use docent_scoring::TermParameters;
use docent_scoring::terms::cold_start::{
    COSINE_SHARE, ColdStartLine, affinity, is_untrained, like_independent_log_odds,
};
use serde::{Deserialize, Serialize};

/// Builds a feature vector with the given values, and 0 for all other features.
pub(super) fn feature_vector<const N: usize>(values: [(BuiltInFeature, f32); N]) -> FeatureVector {
    let mut features = [0.0; FEATURE_COUNT];
    for (feature, value) in values {
        features[feature as usize] = value;
    }
    features
}

/// The weight of [`BuiltInFeature::Repeat`] in a fixed ranker for users who take nothing twice.
const NO_REPEATS_WEIGHT: f32 = -12.0;

/// Returns the rankers that a fitted one has to beat: each main channel almost alone, the default base weights, and the
/// full default weights. Each also comes in a variant that puts the user's own items last.
pub(super) fn baseline_rankers() -> impl Iterator<Item = LinearRanker> {
    let single_channels = [
        BuiltInFeature::Graph,
        BuiltInFeature::EmbeddingLogDot,
        BuiltInFeature::TransitionsShortTerm,
        BuiltInFeature::Popularity,
        BuiltInFeature::PopularityWeek,
    ];
    let bases = single_channels.map(weights_dominated_by).into_iter().chain([default_weights().base]);
    let rankers = bases.map(|base| LinearRanker { base, ..LinearRanker::default() }).chain([default_weights()]);
    rankers.flat_map(|ranker| {
        let mut without_repeats = ranker;
        without_repeats.base[BuiltInFeature::Repeat as usize] = NO_REPEATS_WEIGHT;
        [ranker, without_repeats]
    })
}

/// Returns weights in which one channel dominates. The other channels keep a small weight, to order the items that it
/// does not score.
fn weights_dominated_by(channel: BuiltInFeature) -> FeatureVector {
    let mut weights = default_weights().base;
    for weight in &mut weights[..BuiltInFeature::Popularity as usize] {
        *weight *= 0.02;
    }
    weights[channel as usize] = 1.0;
    weights
}

/// Histories are bucketed by length: up to 3 items, 4 to 15, 16 to 63, and 64 or more.
const HISTORY_BUCKETS: usize = 4;

fn history_bucket(history_len: u32) -> usize {
    history_len.checked_ilog(4).map_or(0, |log| log as usize).min(HISTORY_BUCKETS - 1)
}

/// A learned ranker, with what a job has fitted for the terms that are added to its scores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LearnedScorer {
    pub(in crate::ranker) rankers: VisitRankers,
    pub(in crate::ranker) cold_start_lines: ColdStartLines,
    pub(in crate::ranker) terms: TermParameters,
}

/// The regression for each history bucket, within a visit and at the start of one. Scores have no common zero, and the
/// two kinds of queries have different weights. This layout is released.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::ranker) struct ColdStartLines([[ColdStartLine; HISTORY_BUCKETS]; 2]);

impl ColdStartLines {
    pub(in crate::ranker) fn get(&self, query: QueryFeatures) -> ColdStartLine {
        self.0[usize::from(query.is_visit_start)][history_bucket(query.history_len)]
    }

    pub(super) fn are_finite(&self) -> bool {
        self.0.as_flattened().iter().all(ColdStartLine::is_finite)
    }
}

impl Default for LearnedScorer {
    fn default() -> LearnedScorer {
        LearnedScorer::without_cold_start(default_weights().into())
    }
}

impl LearnedScorer {
    /// Returns the scorer for similar items, which has the default weights without popularity and trends.
    pub(crate) fn similarity() -> LearnedScorer {
        let mut base = default_weights().base;
        base[LIVE_COUNT_FEATURES].fill(0.0);
        base[BuiltInFeature::Orders as usize] = 0.0;
        LearnedScorer::without_cold_start(LinearRanker { base, ..LinearRanker::default() }.into())
    }

    /// Returns the scorer for a history that has only cold-start items, or a user's vector without a history.
    /// Popularity orders equally similar items.
    pub(crate) fn by_content() -> LearnedScorer {
        let mut base = default_weights().base;
        base[..BuiltInFeature::Popularity as usize].fill(0.0);
        base[BuiltInFeature::Content as usize] = ColdStartLine::DEFAULT.slope;
        base[BuiltInFeature::EmbeddingCosine as usize] = COSINE_SHARE * ColdStartLine::DEFAULT.slope;
        base[BuiltInFeature::Popularity as usize] = 0.1;
        base[BuiltInFeature::ImportedScore as usize] = 2.0;
        LearnedScorer::without_cold_start(LinearRanker { base, ..LinearRanker::default() }.into())
    }

    /// Returns a scorer for a catalog without cold-start items.
    pub(crate) fn without_cold_start(rankers: VisitRankers) -> LearnedScorer {
        let cold_start_lines = ColdStartLines([[ColdStartLine::DEFAULT; HISTORY_BUCKETS]; 2]);
        LearnedScorer { rankers, cold_start_lines, terms: TermParameters::default() }
    }

    /// Fits the cold-start regressions to the ranker's scores of `examples`.
    pub(crate) fn new(rankers: VisitRankers, examples: &[&RankingExample]) -> LearnedScorer {
        let cold_start_lines =
            fit_cold_start_lines(&rankers, examples, &|query, candidates| rankers.scores(query, candidates));
        LearnedScorer { cold_start_lines, rankers, terms: TermParameters::default() }
    }

    /// Returns true if the sequence features have a weight. They have none by default, and get none if they are always
    /// 0.
    pub(crate) fn uses_sequence_model(&self) -> bool {
        let uses_feature =
            |ranker: &Ranker| SEQUENCE_FEATURES.iter().any(|feature| ranker.linear.base[*feature] != 0.0);
        uses_feature(&self.rankers.within_visit) || uses_feature(&self.rankers.visit_start)
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.rankers.within_visit.is_valid()
            && self.rankers.visit_start.is_valid()
            && self.cold_start_lines.are_finite()
            && self.terms.is_valid()
    }
}

/// The number of examples to which the cold-start regressions are fitted. Each has hundreds of candidates.
const MAX_REGRESSION_EXAMPLES: usize = 1_024;

/// Scores the candidates of a query.
pub(super) type ScoreCandidates<'a> = &'a (dyn Fn(QueryFeatures, &[FeatureVector]) -> Vec<f32> + Sync);

/// Iterates over at most [`MAX_REGRESSION_EXAMPLES`] evenly spaced examples.
pub(super) fn regression_sample<'a>(examples: &[&'a RankingExample]) -> impl Iterator<Item = &'a RankingExample> {
    examples.iter().copied().step_by(examples.len().div_ceil(MAX_REGRESSION_EXAMPLES).max(1))
}

/// Fits the cold-start regressions to some scores of `examples`, less their [`like_independent_log_odds`].
pub(super) fn fit_cold_start_lines(
    rankers: &VisitRankers,
    examples: &[&RankingExample],
    score_candidates: ScoreCandidates<'_>,
) -> ColdStartLines {
    let mut sums = [[RegressionSums::default(); HISTORY_BUCKETS]; 2];
    for RankingExample { query, candidates, .. } in regression_sample(examples) {
        let candidates = candidates.unpack();
        // Each example serves both kinds of queries, because the data may have only one.
        for is_visit_start in [false, true] {
            let query = QueryFeatures { is_visit_start, ..*query };
            let weights = rankers.get(is_visit_start).linear.weights_for(query);
            let bucket_sums = &mut sums[usize::from(is_visit_start)][history_bucket(query.history_len)];
            let scored = candidates.iter().zip(score_candidates(query, &candidates));
            for (features, score) in scored.filter(|(features, _)| !is_repeat(features) && !is_untrained(features)) {
                bucket_sums.add(features, score - like_independent_log_odds(&weights, features));
            }
        }
    }
    ColdStartLines(sums.map(|sums| std::array::from_fn(|bucket| fit_cold_start_line(&sums, bucket))))
}

/// The sums for a simple linear regression of the score on the affinity.
#[derive(Clone, Copy, Default)]
struct RegressionSums {
    count: f64,
    affinity: f64,
    score: f64,
    squared_affinity: f64,
    product: f64,
    log_likes: f64,
}

impl RegressionSums {
    fn add(&mut self, features: &FeatureVector, score: f32) {
        let affinity = f64::from(affinity(features, BuiltInFeature::EmbeddingCosine));
        self.count += 1.0;
        self.affinity += affinity;
        self.score += f64::from(score);
        self.squared_affinity += affinity * affinity;
        self.product += affinity * f64::from(score);
        self.log_likes += f64::from(features[BuiltInFeature::PopularityWeek as usize]);
    }
}

/// Returns the least-squares line for a history bucket, from the nearest bucket that has data.
fn fit_cold_start_line(sums: &[RegressionSums; HISTORY_BUCKETS], bucket: usize) -> ColdStartLine {
    let buckets_with_data = (0..HISTORY_BUCKETS).filter(|other| sums[*other].count > 0.0);
    let Some(nearest) = buckets_with_data.min_by_key(|other| other.abs_diff(bucket)) else {
        return ColdStartLine::DEFAULT;
    };
    let sums = sums[nearest];
    let mean_affinity = sums.affinity / sums.count;
    let mean_score = sums.score / sums.count;
    let covariance = sums.product / sums.count - mean_affinity * mean_score;
    let variance = sums.squared_affinity / sums.count - mean_affinity * mean_affinity;
    // Even if content predicts little, a higher affinity must not lower the score.
    let slope = (covariance / variance.max(1e-6)).clamp(1.0, 30.0);
    ColdStartLine {
        intercept: (mean_score - slope * mean_affinity) as f32,
        slope: slope as f32,
        typical_log_likes: (sums.log_likes / sums.count) as f32,
    }
}

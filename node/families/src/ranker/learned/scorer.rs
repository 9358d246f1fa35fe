//! Scores feature vectors with a learned ranker, including those of cold-start items.

use crate::ranker::features::{BuiltInFeature, default_weights};
use docent_model::arithmetic::dot;
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, LinearRanker, Ranker, RankingExample};
use serde::{Deserialize, Serialize};

/// Builds a feature vector with the given values, and 0 for all other features.
pub(super) fn feature_vector<const N: usize>(values: [(BuiltInFeature, f32); N]) -> FeatureVector {
    let mut features = [0.0; FEATURE_COUNT];
    for (feature, value) in values {
        features[feature as usize] = value;
    }
    features
}

/// Returns the rankers that a fitted one has to beat: each main channel almost alone, the default base weights, and the
/// full default weights.
pub(super) fn baseline_rankers() -> impl Iterator<Item = LinearRanker> {
    let single_channels =
        [BuiltInFeature::Graph, BuiltInFeature::EmbeddingLogDot, BuiltInFeature::TransitionsShortTerm]
            .map(weights_dominated_by);
    let bases = single_channels.into_iter().chain([default_weights().base]);
    bases.map(|base| LinearRanker { base, ..LinearRanker::default() }).chain([default_weights()])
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

/// Scores candidates, including cold-start items.
///
/// The ranker never saw an item without positives, and would rank all such items last. They are scored by their
/// *affinity* instead: the content similarity plus 0.3 times the cosine of their cold-start vector. A linear regression
/// maps the affinity to the score that trained candidates with the same affinity receive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LearnedScorer {
    ranker: Ranker,
    /// The intercept and slope of that regression for each history bucket.
    cold_start_lines: [[f32; 2]; HISTORY_BUCKETS],
}

impl Default for LearnedScorer {
    fn default() -> LearnedScorer {
        LearnedScorer { ranker: default_weights().into(), cold_start_lines: [[0.0, 6.0]; HISTORY_BUCKETS] }
    }
}

/// Returns the weights that compute `slope` times the affinity.
fn affinity(slope: f32) -> FeatureVector {
    feature_vector([(BuiltInFeature::Content, slope), (BuiltInFeature::EmbeddingCosine, 0.3 * slope)])
}

impl LearnedScorer {
    /// Returns the scorer for similar items, which has the default weights without popularity.
    pub(crate) fn similarity() -> LearnedScorer {
        LearnedScorer {
            ranker: LinearRanker { base: default_weights().base, ..LinearRanker::default() }.into(),
            ..LearnedScorer::default()
        }
    }

    /// Returns a scorer for a catalog without cold-start items.
    pub(crate) fn without_cold_start(ranker: Ranker) -> LearnedScorer {
        LearnedScorer { ranker, ..LearnedScorer::default() }
    }

    /// Fits the cold-start regressions to the ranker's scores of `examples`.
    pub(crate) fn new(ranker: Ranker, examples: &[&RankingExample]) -> LearnedScorer {
        let mut sums: [RegressionSums; HISTORY_BUCKETS] = [[0.0; 5]; HISTORY_BUCKETS];
        for RankingExample { history_len, candidates, .. } in examples {
            let proximity = proximity_weights(&ranker, *history_len);
            let bucket_sums = &mut sums[history_bucket(*history_len)];
            for (features, score) in candidates.iter().zip(ranker.scores(*history_len, candidates)) {
                let x = f64::from(dot(&affinity(1.0), features));
                let y = f64::from(score - dot(&proximity, features));
                for (sum, term) in bucket_sums.iter_mut().zip([1.0, x, y, x * x, x * y]) {
                    *sum += term;
                }
            }
        }
        LearnedScorer { cold_start_lines: std::array::from_fn(|bucket| fit_cold_start_line(&sums, bucket)), ranker }
    }

    /// Scores the candidates of a user with `history_len` likes.
    pub(crate) fn scores(&self, history_len: u32, candidates: &[FeatureVector]) -> Vec<f32> {
        let scored = self.ranker.scores(history_len, candidates).into_iter().zip(candidates);
        scored
            .map(|(score, features)| {
                self.cold_start_contributions(history_len, features).map_or(score, |parts| parts.iter().sum())
            })
            .collect()
    }

    /// Returns each feature's contribution to a candidate's score.
    pub(crate) fn contributions(&self, history_len: u32, features: &FeatureVector) -> FeatureVector {
        self.cold_start_contributions(history_len, features)
            .unwrap_or_else(|| self.ranker.contributions(history_len, features))
    }

    /// Returns the contributions of a cold-start item, or `None` for an item that has positives.
    fn cold_start_contributions(&self, history_len: u32, features: &FeatureVector) -> Option<FeatureVector> {
        if features[BuiltInFeature::Popularity as usize] != 0.0 {
            return None;
        }
        let [intercept, slope] = self.cold_start_lines[history_bucket(history_len)];
        // The intercept is reported as the contribution of popularity.
        let constant = feature_vector([(BuiltInFeature::Popularity, intercept)]);
        let affinity = affinity(slope);
        let proximity = proximity_weights(&self.ranker, history_len);
        Some(std::array::from_fn(|index| constant[index] + (affinity[index] + proximity[index]) * features[index]))
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.ranker.is_valid() && self.cold_start_lines.as_flattened().iter().all(|value| value.is_finite())
    }
}

/// The sums of 1, x, y, x² and xy for a simple linear regression.
type RegressionSums = [f64; 5];

/// Returns the least-squares intercept and slope for a history bucket, from the nearest bucket that has data.
fn fit_cold_start_line(sums: &[RegressionSums; HISTORY_BUCKETS], bucket: usize) -> [f32; 2] {
    let buckets_with_data = (0..HISTORY_BUCKETS).filter(|other| sums[*other][0] > 0.0);
    let Some(nearest) = buckets_with_data.min_by_key(|other| other.abs_diff(bucket)) else {
        return LearnedScorer::default().cold_start_lines[bucket];
    };
    let [_, x, y, xx, xy] = sums[nearest].map(|sum| sum / sums[nearest][0]);
    // Even if content predicts little, a higher affinity must not lower the score.
    let slope = ((xy - x * y) / (xx - x * x).max(1e-6)).clamp(1.0, 30.0);
    [(y - slope * x) as f32, slope as f32]
}

/// Returns the ranker's weights of the distance features, which apply to cold-start items as to any other.
fn proximity_weights(ranker: &Ranker, history_len: u32) -> FeatureVector {
    let weights = ranker.linear.weights_for_history(history_len);
    feature_vector(
        [BuiltInFeature::ProximityRequest, BuiltInFeature::ProximityHistory]
            .map(|feature| (feature, weights[feature as usize])),
    )
}

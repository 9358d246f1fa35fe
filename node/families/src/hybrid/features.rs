//! The ranker's features, and the scoring of feature vectors. docs/recommending.md explains each feature.

use docent_model::arithmetic::{dot, ln};
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, LinearRanker, Ranker, RankingExample};
use docent_types::schema::feature::MAX_FEATURES;
use serde::{Deserialize, Serialize};

/// The number of features that every version has. The schema's window features follow them in a feature vector.
pub(super) const BUILT_IN_FEATURE_COUNT: usize = FEATURE_COUNT - MAX_FEATURES;

/// Extends the weights of the built-in features with zeros for the window features.
const fn widened(built_in: [f32; BUILT_IN_FEATURE_COUNT]) -> FeatureVector {
    let mut all = [0.0; FEATURE_COUNT];
    all.split_at_mut(BUILT_IN_FEATURE_COUNT).0.copy_from_slice(&built_in);
    all
}

/// Declares the built-in features. Each line has a variant, the name that users see, the default base weight, and the
/// default extra weight for short histories.
macro_rules! features {
    ($($variant:ident $name:literal $base:literal $early:literal)*) => {
        /// A built-in feature. Its discriminant is its index in a [`FeatureVector`].
        #[derive(Clone, Copy)]
        pub(super) enum BuiltInFeature { $($variant),* }
        pub(super) const FEATURE_NAMES: [&str; BUILT_IN_FEATURE_COUNT] = [$($name),*];
        /// The weights that are used unless a fitted ranker is significantly better: an equal blend of the graph
        /// filter and iALS, plus the other channels with small weights.
        pub(super) const DEFAULT_WEIGHTS: LinearRanker =
            LinearRanker { base: widened([$($base),*]), early: widened([$($early),*]) };
    };
}

features! {
    Graph         "graph"                  0.5 0.0
    NextLast      "transitions.short_term" 0.1 0.0
    NextLately    "transitions.long_term"  0.1 0.0
    Factors       "embedding.dot"          0.0 0.0
    FactorsLog    "embedding.log_dot"      0.5 0.0
    FactorsCosine "embedding.cosine"       0.0 0.0
    TasteLast     "embedding.short_term"   0.0 0.0
    TasteLately   "embedding.long_term"    0.0 0.0
    Content       "content"                0.5 0.0
    ContentLast   "content.recent"         0.5 0.0
    Popularity    "popularity"             0.0 1.0
    Attributes    "lift.attributes"        0.0 1.0
    Context       "lift.context"           0.5 0.0
    NearPlace     "proximity.request"      1.0 0.0
    NearHistory   "proximity.history"      0.3 0.0
    History       "history.length"         0.0 0.0
    Session       "history.last_hour"      0.0 0.0
    Gap           "history.last_gap"       0.0 0.0
    Trend         "lift.trend"             0.0 0.5
}

// The score units that `nats` divides by. A score below its unit carries little information.

/// The unit of graph filter scores: about 3 % of a typical graph edge weight.
pub(super) const GRAPH_UNIT: f32 = 2e-4;
/// The units of transition scores: about 30 % and 10 % of a typical transition weight, for the short and the long
/// recency span.
pub(super) const NEXT_UNITS: [f32; 2] = [0.04, 0.014];
/// The unit of iALS scores, which is the same as in a blend.
pub(super) const FACTORS_UNIT: f32 = 1e-3;

/// Compresses a score to `ln(1 + score / unit)`. A score that is not positive gives 0.
pub(super) fn nats(score: f32, unit: f32) -> f32 {
    if score > 0.0 { ln(1.0 + f64::from(score) / f64::from(unit)) as f32 } else { 0.0 }
}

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
        [BuiltInFeature::Graph, BuiltInFeature::FactorsLog, BuiltInFeature::NextLast].map(weights_dominated_by);
    let bases = single_channels.into_iter().chain([DEFAULT_WEIGHTS.base]);
    bases.map(|base| LinearRanker { base, ..LinearRanker::default() }).chain([DEFAULT_WEIGHTS])
}

/// Returns weights in which one channel dominates. The other channels keep a small weight, to order the items that it
/// does not score.
fn weights_dominated_by(channel: BuiltInFeature) -> FeatureVector {
    let mut weights = DEFAULT_WEIGHTS.base;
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
pub struct HybridScorer {
    pub(super) ranker: Ranker,
    /// The intercept and slope of that regression for each history bucket.
    cold_start_lines: [[f32; 2]; HISTORY_BUCKETS],
}

impl Default for HybridScorer {
    fn default() -> HybridScorer {
        HybridScorer { ranker: DEFAULT_WEIGHTS.into(), cold_start_lines: [[0.0, 6.0]; HISTORY_BUCKETS] }
    }
}

/// Returns the weights that compute `slope` times the affinity.
fn affinity(slope: f32) -> FeatureVector {
    feature_vector([(BuiltInFeature::Content, slope), (BuiltInFeature::FactorsCosine, 0.3 * slope)])
}

impl HybridScorer {
    /// Returns the scorer for similar items, which has the default weights without popularity.
    pub(super) fn similarity() -> HybridScorer {
        HybridScorer {
            ranker: LinearRanker { base: DEFAULT_WEIGHTS.base, ..LinearRanker::default() }.into(),
            ..HybridScorer::default()
        }
    }

    /// Fits the cold-start regressions to the ranker's scores of `examples`.
    pub(super) fn new(ranker: Ranker, examples: &[&RankingExample]) -> HybridScorer {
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
        HybridScorer { cold_start_lines: std::array::from_fn(|bucket| fit_cold_start_line(&sums, bucket)), ranker }
    }

    /// Scores the candidates of a user with `history_len` likes.
    pub(super) fn scores(&self, history_len: u32, candidates: &[FeatureVector]) -> Vec<f32> {
        let scored = self.ranker.scores(history_len, candidates).into_iter().zip(candidates);
        scored
            .map(|(score, features)| {
                self.cold_start_contributions(history_len, features).map_or(score, |parts| parts.iter().sum())
            })
            .collect()
    }

    /// Returns each feature's contribution to a candidate's score.
    pub(super) fn contributions(&self, history_len: u32, features: &FeatureVector) -> FeatureVector {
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

    pub(super) fn is_valid(&self) -> bool {
        self.ranker.is_valid() && self.cold_start_lines.as_flattened().iter().all(|value| value.is_finite())
    }
}

/// The sums of 1, x, y, x² and xy for a simple linear regression.
type RegressionSums = [f64; 5];

/// Returns the least-squares intercept and slope for a history bucket, from the nearest bucket that has data.
fn fit_cold_start_line(sums: &[RegressionSums; HISTORY_BUCKETS], bucket: usize) -> [f32; 2] {
    let buckets_with_data = (0..HISTORY_BUCKETS).filter(|other| sums[*other][0] > 0.0);
    let Some(nearest) = buckets_with_data.min_by_key(|other| other.abs_diff(bucket)) else {
        return HybridScorer::default().cold_start_lines[bucket];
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
        [BuiltInFeature::NearPlace, BuiltInFeature::NearHistory].map(|feature| (feature, weights[feature as usize])),
    )
}

//! The ranker's features, and scores from them. docs/recommending.md says what each one means.

use docent_model::arithmetic::{dot, ln};
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, LinearRanker, Ranker, RankingExample};
use docent_types::schema::feature::MAX_FEATURES;
use serde::{Deserialize, Serialize};

/// Features that every version has. Those that the schema declares follow them.
pub(super) const BUILT_IN_FEATURE_COUNT: usize = FEATURE_COUNT - MAX_FEATURES;

const fn widened(built_in: [f32; BUILT_IN_FEATURE_COUNT]) -> FeatureVector {
    let mut all = [0.0; FEATURE_COUNT];
    all.split_at_mut(BUILT_IN_FEATURE_COUNT).0.copy_from_slice(&built_in);
    all
}

/// Declares each feature's place, its name, and its fixed weights.
macro_rules! features {
    ($($place:ident $name:literal $base:literal $early:literal)*) => {
        /// A place in [`FeatureVector`].
        #[derive(Clone, Copy)]
        pub(super) enum Feature { $($place),* }
        pub(super) const NAMES: [&str; BUILT_IN_FEATURE_COUNT] = [$($name),*];
        /// The weights where nothing better is proven: the plain blend, and a little of everything else.
        pub(super) const FIXED: LinearRanker = LinearRanker { base: widened([$($base),*]), early: widened([$($early),*]) };
    };
}

features! {
    Graph         "graph"            0.5 0.0
    NextLast      "next.last"        0.1 0.0
    NextLately    "next.lately"      0.1 0.0
    Factors       "factors"          0.0 0.0
    FactorsLog    "factors.log"      0.5 0.0
    FactorsCosine "factors.cosine"   0.0 0.0
    TasteLast     "taste.last"       0.0 0.0
    TasteLately   "taste.lately"     0.0 0.0
    Content       "content"          0.5 0.0
    ContentLast   "content.last"     0.5 0.0
    Popularity    "popularity"       0.0 1.0
    Attributes    "lift.attributes"  0.0 1.0
    Context       "lift.context"     0.5 0.0
    NearPlace     "nearness.place"   1.0 0.0
    NearHistory   "nearness.history" 0.3 0.0
    History       "history"          0.0 0.0
    Session       "history.hour"     0.0 0.0
    Gap           "history.gap"      0.0 0.0
    Trend         "lift.trend"       0.0 0.5
}

/// Scores below these say little: 3 %, 30 % and 10 % of a usual weight between two items, and a blend's unit of iALS.
pub(super) const GRAPH_UNIT: f32 = 2e-4;
pub(super) const NEXT_UNITS: [f32; 2] = [0.04, 0.014];
pub(super) const FACTORS_UNIT: f32 = 1e-3;

/// `ln(1 + score / unit)`, and 0 for a score below 0.
pub(super) fn nats(score: f32, unit: f32) -> f32 {
    if score > 0.0 { ln(1.0 + f64::from(score) / f64::from(unit)) as f32 } else { 0.0 }
}

/// The values of some features; the others are 0.
pub(super) fn feature_vector<const N: usize>(values: [(Feature, f32); N]) -> FeatureVector {
    let mut features = [0.0; FEATURE_COUNT];
    values.into_iter().for_each(|(feature, value)| features[feature as usize] = value);
    features
}

/// The rankings that a learned one has to beat: the fixed weights, the plain blend, and each channel nearly alone.
pub(super) fn baseline_rankers() -> impl Iterator<Item = LinearRanker> {
    let mostly = |channel: Feature| {
        let mut base = FIXED.base;
        // The others still order what this channel does not reach.
        base[..Feature::Popularity as usize].iter_mut().for_each(|weight| *weight *= 0.02);
        base[channel as usize] = 1.0;
        base
    };
    let bases = [Feature::Graph, Feature::FactorsLog, Feature::NextLast].map(mostly).into_iter().chain([FIXED.base]);
    bases.map(|base| LinearRanker { base, ..LinearRanker::default() }).chain([FIXED])
}

/// Histories of up to 3, 4 to 15, 16 to 63 and more items.
const HISTORY_BUCKETS: usize = 4;

fn history_bucket(history: u32) -> usize {
    history.checked_ilog(4).map_or(0, |log| log as usize).min(HISTORY_BUCKETS - 1)
}

/// Scores of all items.
///
/// The ranker has seen no item without likes, and would put them all last. They are ordered by their affinity instead:
/// content plus 0.3 times the cosine of their projected row. A line takes that to the score that trained candidates of
/// the same affinity have.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HybridScorer {
    pub(super) ranker: Ranker,
    /// Offset and slope by the class of the history.
    cold_start_lines: [[f32; 2]; HISTORY_BUCKETS],
}

impl Default for HybridScorer {
    fn default() -> HybridScorer {
        HybridScorer { ranker: FIXED.into(), cold_start_lines: [[0.0, 6.0]; HISTORY_BUCKETS] }
    }
}

fn affinity(slope: f32) -> FeatureVector {
    feature_vector([(Feature::Content, slope), (Feature::FactorsCosine, 0.3 * slope)])
}

impl HybridScorer {
    /// The fixed weights without popularity.
    pub(super) fn similarity() -> HybridScorer {
        HybridScorer {
            ranker: LinearRanker { base: FIXED.base, ..LinearRanker::default() }.into(),
            ..HybridScorer::default()
        }
    }

    /// Fits the lines to the ranker's scores of the examples.
    pub(super) fn new(ranker: Ranker, examples: &[&RankingExample]) -> HybridScorer {
        let mut sums = [[0.0f64; 5]; HISTORY_BUCKETS];
        for RankingExample { history_len: history, candidates, .. } in examples {
            let (near, sums) = (proximity_weights(&ranker, *history), &mut sums[history_bucket(*history)]);
            for (features, score) in candidates.iter().zip(ranker.scores(*history, candidates)) {
                let (x, y) = (f64::from(dot(&affinity(1.0), features)), f64::from(score - dot(&near, features)));
                sums.iter_mut().zip([1.0, x, y, x * x, x * y]).for_each(|(sum, term)| *sum += term);
            }
        }
        let line = |own: usize| {
            let Some(nearest) = (0..HISTORY_BUCKETS).filter(|at| sums[*at][0] > 0.0).min_by_key(|at| at.abs_diff(own))
            else {
                return HybridScorer::default().cold_start_lines[own];
            };
            let [_, x, y, xx, xy] = sums[nearest].map(|sum| sum / sums[nearest][0]);
            // Even where content predicts little, more of it must not rank lower.
            let slope = ((xy - x * y) / (xx - x * x).max(1e-6)).clamp(1.0, 30.0);
            [(y - slope * x) as f32, slope as f32]
        };
        HybridScorer { cold_start_lines: std::array::from_fn(line), ranker }
    }

    pub(super) fn scores(&self, history: u32, candidates: &[FeatureVector]) -> Vec<f32> {
        let scored = self.ranker.scores(history, candidates).into_iter().zip(candidates);
        scored
            .map(|(score, features)| {
                self.cold_start_contributions(history, features).map_or(score, |parts| parts.iter().sum())
            })
            .collect()
    }

    /// Each feature's part of a score.
    pub(super) fn contributions(&self, history: u32, features: &FeatureVector) -> FeatureVector {
        self.cold_start_contributions(history, features).unwrap_or_else(|| self.ranker.contributions(history, features))
    }

    fn cold_start_contributions(&self, history: u32, features: &FeatureVector) -> Option<FeatureVector> {
        (features[Feature::Popularity as usize] == 0.0).then(|| {
            let [offset, slope] = self.cold_start_lines[history_bucket(history)];
            let (offset, alike, near) = (
                feature_vector([(Feature::Popularity, offset)]),
                affinity(slope),
                proximity_weights(&self.ranker, history),
            );
            std::array::from_fn(|at| offset[at] + (alike[at] + near[at]) * features[at])
        })
    }

    pub(super) fn is_valid(&self) -> bool {
        self.ranker.is_valid() && self.cold_start_lines.as_flattened().iter().all(|value| value.is_finite())
    }
}

/// The ranker's weights of distances, which hold for new items as for others.
fn proximity_weights(ranker: &Ranker, history: u32) -> FeatureVector {
    let weights = ranker.linear.weights_for_history(history);
    feature_vector([Feature::NearPlace, Feature::NearHistory].map(|feature| (feature, weights[feature as usize])))
}

//! Learning to rank candidates by their features: linear weights, and boosted trees on top of them.
//!
//! Both minimize the softmax cross-entropy of each list (Cao et al., *Learning to rank: from pairwise approach to
//! listwise approach*, 2007), so a score is a log-probability plus a constant of the list. A candidate's score depends
//! on no other candidate, so lists from different shards can be merged by score.

mod feature_array;
mod feature_list;
mod linear;
mod packed_features;

pub use feature_list::{BUILT_IN_FEATURE_COUNT, BuiltInFeature};
pub use linear::{LinearRanker, MIN_LOSS_IMPROVEMENT, WEAK_RIDGE_PENALTY, WeightPrior};
pub use packed_features::{ExternalValues, PackedFeatures};

use crate::arithmetic::{dot, exp};
use crate::kernel::trees::add_tree_values;
use crate::metrics::RankingMetrics;
use serde::{Deserialize, Serialize};
use std::cell::LazyCell;

/// The number of features that may follow the built-in ones, such as the window features of a schema.
pub const MAX_CUSTOM_FEATURES: usize = 8;
/// The number of features of a candidate.
pub const FEATURE_COUNT: usize = BUILT_IN_FEATURE_COUNT + MAX_CUSTOM_FEATURES;
const _: () = assert!(FEATURE_COUNT <= 256, "a tree stores the index of a feature in one byte");
/// The number of splits between a tree's root and each of its leaves.
pub const TREE_DEPTH: usize = 4;
/// The number of inner nodes of a tree.
pub const SPLITS_PER_TREE: usize = (1 << TREE_DEPTH) - 1;
/// Rankers are compared by NDCG at this cutoff.
pub const NDCG_CUTOFF: usize = 20;
/// The number of examples that justify weights of their own. With this many lists of ten items, the position bias has a
/// standard error of about 0.12.
pub const MIN_FIT_EXAMPLES: usize = 100;

/// One finite number for each feature.
pub type FeatureVector = [f32; FEATURE_COUNT];

/// Iterates over the values at `indexes`. An index beyond the end gives 0.
pub fn select_features(features: &FeatureVector, indexes: &[usize]) -> impl Iterator<Item = f32> {
    indexes.iter().map(|index| features.get(*index).copied().unwrap_or(0.0))
}

/// What the choice of a ranker and its weights depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryFeatures {
    /// The number of liked items in the history.
    pub history_len: u32,
    /// True if the user's last visit has ended.
    pub is_visit_start: bool,
}

/// A candidate that the user went on to like.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hit {
    /// An index into [`RankingExample::candidates`].
    pub candidate: u32,
    /// How much the like counts, above 0 and at most 1. The next like counts more than later ones.
    pub relevance: f32,
    /// The position in a list at which the user saw the item, from 1.
    pub position: u32,
    /// The reciprocal of the probability that the user looked at that position (Joachims, Swaminathan and Schnabel,
    /// *Unbiased learning-to-rank with biased feedback*, 2017).
    pub inverse_propensity: f32,
}

impl Hit {
    /// Returns a fully relevant hit at the first position.
    pub fn new(candidate: u32) -> Hit {
        Hit { candidate, relevance: 1.0, position: 1, inverse_propensity: 1.0 }
    }

    fn weight(&self) -> f64 {
        f64::from(self.relevance) * f64::from(self.inverse_propensity)
    }
}

/// The candidates of one query, and those that the user went on to like.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RankingExample {
    pub query: QueryFeatures,
    pub candidates: PackedFeatures,
    pub hits: Vec<Hit>,
    /// The number of items that the user went on to like, including those that are not candidates.
    pub relevant_count: u32,
    /// For each candidate, a further target as a fraction of the hits' weight, or empty for none; see
    /// [`Self::smooth_labels`].
    #[serde(skip)]
    pub smoothing: Vec<f32>,
}

impl RankingExample {
    /// Returns the factor of each hit's weight. The hits of one list are correlated, so the example's weight grows only
    /// with the square root of their number.
    fn hit_scale(&self) -> f64 {
        1.0 / self.hits.iter().map(|hit| f64::from(hit.relevance)).sum::<f64>().max(1.0).sqrt()
    }

    /// Returns the summed weight of the hits.
    fn hit_weight(&self) -> f64 {
        self.hit_scale() * self.hits.iter().map(Hit::weight).sum::<f64>()
    }

    /// Returns the weight of this example's loss.
    fn weight(&self) -> f64 {
        self.hit_weight() * (1.0 + self.smoothing.iter().map(|share| f64::from(*share)).sum::<f64>())
    }

    /// Spreads a further `share` of the hits' weight evenly over all candidates (label smoothing; Szegedy et al.,
    /// *Rethinking the Inception architecture for computer vision*, 2016). A ranker then gives no kind of candidate odds
    /// near 0, even if the examples never have such a hit.
    pub fn smooth_labels(&mut self, share: f32) {
        self.smoothing = vec![share / self.candidates.len() as f32; self.candidates.len()];
    }

    /// Returns the mean inverse propensity weight of the hits.
    pub fn mean_weight(&self) -> f64 {
        self.hits.iter().map(|hit| f64::from(hit.inverse_propensity)).sum::<f64>() / self.hits.len().max(1) as f64
    }

    /// Returns the loss for these scores, one for each candidate. For each score it also returns the first derivative
    /// and an upper bound on the second.
    pub fn loss(&self, scores: &[f32]) -> (f64, Vec<(f64, f64)>) {
        let max_score = scores.iter().copied().fold(f32::MIN, f32::max);
        let exponentials: Vec<f64> = scores.iter().map(|score| exp(f64::from(score - max_score))).collect();
        let sum: f64 = exponentials.iter().sum();
        let weight = self.weight();

        // A candidate's mass is its softmax probability times the example's weight.
        let masses = exponentials.into_iter().map(|exponential| exponential * (weight / sum));
        let mut derivatives: Vec<_> = masses.map(|mass| (mass, mass)).collect();
        let mut loss = weight * crate::arithmetic::ln(sum.max(1.0));
        let hit_scale = self.hit_scale();
        for hit in self.hits.iter().filter(|hit| (hit.candidate as usize) < scores.len()) {
            let hit_weight = hit.weight() * hit_scale;
            derivatives[hit.candidate as usize].0 -= hit_weight;
            loss += hit_weight * f64::from(max_score - scores[hit.candidate as usize]);
        }
        let hit_weight = self.hit_weight();
        for ((share, score), (slope, _)) in self.smoothing.iter().zip(scores).zip(&mut derivatives) {
            let target = hit_weight * f64::from(*share);
            *slope -= target;
            loss += target * f64::from(max_score - score);
        }
        (loss, derivatives)
    }

    /// Returns the candidates' scores under each ranker, less a constant that changes neither their order nor the loss.
    pub fn relative_scores<'a>(&self, rankers: impl IntoIterator<Item = &'a Ranker>) -> Vec<Vec<f32>> {
        let columns = LazyCell::new(|| self.candidates.columns());
        let rows = LazyCell::new(|| self.candidates.unpack());
        let score = |ranker: &Ranker| {
            if ranker.trees.is_empty() {
                linear::sum_columns(&ranker.linear.weights_for(self.query), &columns, self.candidates.len())
            } else {
                ranker.scores(self.query, &rows)
            }
        };
        rankers.into_iter().map(score).collect()
    }

    /// Returns true if the user went on to like the candidate with this index.
    pub fn is_hit(&self, candidate: u32) -> bool {
        self.hits.iter().any(|hit| hit.candidate == candidate)
    }

    /// Returns the NDCG@20 of the candidates when ranked by these scores.
    pub fn ndcg(&self, scores: &[f32]) -> f64 {
        let ranked = crate::blend::top_n((0..).zip(scores.iter().copied()).collect(), NDCG_CUTOFF);
        let is_hit_by_rank = ranked.iter().map(|(candidate, _)| self.is_hit(*candidate));
        RankingMetrics::from_hits(is_hit_by_rank, self.relevant_count as usize, NDCG_CUTOFF).ndcg
    }
}

/// A complete binary tree in heap order: the children of node `i` are `2i + 1` and `2i + 2`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RegressionTree {
    /// The feature and threshold of each inner node. A value below the threshold goes to the left child.
    pub splits: [(u8, f32); SPLITS_PER_TREE],
    /// The value of each node. A leaf's is added to the score, and those of inner nodes attribute it to features.
    pub values: [f32; 2 * SPLITS_PER_TREE + 1],
}

impl RegressionTree {
    /// Returns the tree with all of its values multiplied by `factor`.
    #[must_use]
    pub fn scaled(&self, factor: f32) -> RegressionTree {
        RegressionTree { values: self.values.map(|value| value * factor), ..*self }
    }

    fn child(&self, node: usize, features: &FeatureVector) -> usize {
        let (feature, threshold) = self.splits[node];
        2 * node + 1 + usize::from(features[usize::from(feature)] >= threshold)
    }

    /// Adds the value of each candidate's leaf to its score. There must be one score for each candidate.
    pub fn add_to(&self, scores: &mut [f32], candidates: &[FeatureVector]) {
        // Each step down a tree waits for the one before, so several candidates descend together.
        const GROUP_SIZE: usize = 4;
        let (score_groups, last_scores) = scores.as_chunks_mut::<GROUP_SIZE>();
        let (groups, last_candidates) = candidates.as_chunks::<GROUP_SIZE>();
        for (scores, group) in score_groups.iter_mut().zip(groups) {
            self.add_to_group(scores, group);
        }
        for (score, features) in last_scores.iter_mut().zip(last_candidates) {
            self.add_to_group(std::array::from_mut(score), std::array::from_ref(features));
        }
    }

    #[inline]
    fn add_to_group<const N: usize>(&self, scores: &mut [f32; N], candidates: &[FeatureVector; N]) {
        let mut nodes = [0; N];
        for _ in 0..TREE_DEPTH {
            for (node, features) in nodes.iter_mut().zip(candidates) {
                *node = self.child(*node, features);
            }
        }
        for (score, leaf) in scores.iter_mut().zip(nodes) {
            *score += self.values[leaf];
        }
    }
}

/// A trained ranker, whose score is that of the linear model plus the values of all trees.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ranker {
    pub linear: LinearRanker,
    pub trees: Vec<RegressionTree>,
}

impl From<LinearRanker> for Ranker {
    fn from(linear: LinearRanker) -> Ranker {
        Ranker { linear, trees: Vec::new() }
    }
}

impl Ranker {
    /// Scores the candidates of a query.
    pub fn scores(&self, query: QueryFeatures, candidates: &[FeatureVector]) -> Vec<f32> {
        let weights = self.linear.weights_for(query);
        self.add_trees(candidates.iter().map(|features| dot(&weights, features)).collect(), candidates)
    }

    /// Scores the candidates as if their feature vectors consisted of the features with these `indexes`, in this order.
    /// An index beyond the end stands for a feature that is always 0.
    ///
    /// The rounding of a sum depends on the positions of its terms. This gives a model exactly the scores that it had
    /// before features were inserted between its own.
    pub fn scores_in_order(&self, query: QueryFeatures, candidates: &[FeatureVector], indexes: &[usize]) -> Vec<f32> {
        let weights: Vec<f32> = select_features(&self.linear.weights_for(query), indexes).collect();
        let mut selected = Vec::with_capacity(indexes.len());
        let mut scores = Vec::with_capacity(candidates.len());
        for features in candidates {
            selected.clear();
            selected.extend(select_features(features, indexes));
            scores.push(dot(&weights, &selected));
        }
        self.add_trees(scores, candidates)
    }

    fn add_trees(&self, mut scores: Vec<f32>, candidates: &[FeatureVector]) -> Vec<f32> {
        add_tree_values(&self.trees, candidates, &mut scores);
        scores
    }

    /// Returns each feature's contribution to a candidate's score. In a tree, each change of value along the path is
    /// credited to the feature of that split (Saabas, 2014).
    pub fn contributions(&self, query: QueryFeatures, features: &FeatureVector) -> FeatureVector {
        let weights = self.linear.weights_for(query);
        let mut contributions: FeatureVector = std::array::from_fn(|feature| weights[feature] * features[feature]);
        for tree in &self.trees {
            let mut node = 0;
            let mut credited = 0.0;
            while node < SPLITS_PER_TREE {
                let child = tree.child(node, features);
                contributions[usize::from(tree.splits[node].0)] += tree.values[child] - credited;
                node = child;
                credited = tree.values[child];
            }
        }
        contributions
    }

    /// Returns true if every weight and tree value is finite and every split refers to an existing feature.
    pub fn is_valid(&self) -> bool {
        let values = self.trees.iter().flat_map(|tree| &tree.values);
        values.chain(self.linear.parameters()).all(|value| value.is_finite())
            && self.trees.iter().flat_map(|tree| tree.splits).all(|(feature, _)| usize::from(feature) < FEATURE_COUNT)
    }
}

/// One ranker for requests within a visit, and one for those at its start. The last click says much about the next one
/// and little about next week's, and most data has far more examples of one kind than of the other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VisitRankers {
    pub within_visit: Ranker,
    pub visit_start: Ranker,
}

impl From<LinearRanker> for VisitRankers {
    fn from(linear: LinearRanker) -> VisitRankers {
        VisitRankers { within_visit: linear.into(), visit_start: linear.into() }
    }
}

impl VisitRankers {
    /// Returns the ranker for one kind of request.
    pub fn get(&self, is_visit_start: bool) -> &Ranker {
        if is_visit_start { &self.visit_start } else { &self.within_visit }
    }

    /// Returns the same as [`Self::get`], to be changed.
    pub fn get_mut(&mut self, is_visit_start: bool) -> &mut Ranker {
        if is_visit_start { &mut self.visit_start } else { &mut self.within_visit }
    }

    /// Scores the candidates of a query with the ranker for its kind.
    pub fn scores(&self, query: QueryFeatures, candidates: &[FeatureVector]) -> Vec<f32> {
        self.get(query.is_visit_start).scores(query, candidates)
    }
}

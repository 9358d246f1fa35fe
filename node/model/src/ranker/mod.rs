//! Learning to rank candidates by their features: linear weights, and boosted trees on top of them.
//!
//! Both minimise the softmax cross-entropy of each list (Cao et al., *Learning to rank: from pairwise approach to listwise
//! approach*, 2007), so a score is a log-probability plus a constant of the list. A candidate's score needs no other
//! candidate, and shards' lists merge by it.

mod linear;

pub use linear::LinearRanker;

use crate::arithmetic::{dot, exp};
use crate::metrics::RankingMetrics;
use serde::{Deserialize, Serialize};

/// Features of a candidate.
pub const FEATURE_COUNT: usize = 27;
/// Splits on the way from a tree's root to each leaf.
pub const TREE_DEPTH: usize = 4;
/// Inner nodes of a tree.
pub const SPLITS_PER_TREE: usize = (1 << TREE_DEPTH) - 1;
/// Rankers are compared by NDCG at this cut-off.
const NDCG_CUTOFF: usize = 20;

/// One finite number for each feature.
pub type FeatureVector = [f32; FEATURE_COUNT];

/// The candidates of one query, and those that the user went on to like.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RankingExample {
    /// Liked items in the query's history.
    pub history_len: u32,
    pub candidates: Vec<FeatureVector>,
    /// Places in `candidates`, each with the inverse of the chance that the user looked at it (Joachims, Swaminathan and
    /// Schnabel, *Unbiased learning-to-rank with biased feedback*, 2017).
    pub hits: Vec<(u32, f32)>,
    /// Items that the user went on to like, candidates or not.
    pub relevant_count: u32,
}

impl RankingExample {
    /// The weight of its loss. The hits of one list are not independent, so four count as two.
    fn weight(&self) -> f64 {
        self.mean_weight() * (self.hits.len() as f64).sqrt()
    }

    /// The mean weight of its hits.
    pub fn mean_weight(&self) -> f64 {
        self.hits.iter().map(|(_, weight)| f64::from(*weight)).sum::<f64>() / self.hits.len().max(1) as f64
    }

    /// The loss under these scores, and its first and (bounded) second derivative by each.
    pub fn loss(&self, scores: &[f32]) -> (f64, Vec<(f64, f64)>) {
        let best = scores.iter().copied().fold(f32::MIN, f32::max);
        let odds: Vec<f64> = scores.iter().map(|score| exp(f64::from(score - best))).collect();
        let (sum, weight) = (odds.iter().sum::<f64>(), self.weight());
        let mut derivatives: Vec<_> =
            odds.into_iter().map(|odds| odds * (weight / sum)).map(|mass| (mass, mass)).collect();
        let mut loss = weight * crate::arithmetic::ln(sum.max(1.0));
        for (hit, share) in self.hits.iter().filter(|(hit, _)| (*hit as usize) < scores.len()) {
            let share = f64::from(*share) / (self.hits.len() as f64).sqrt();
            derivatives[*hit as usize].0 -= share;
            loss += share * f64::from(best - scores[*hit as usize]);
        }
        (loss, derivatives)
    }

    /// NDCG@20 of the candidates in the order of these scores.
    pub fn ndcg(&self, scores: &[f32]) -> f64 {
        let best = crate::blend::top_n((0..).zip(scores.iter().copied()).collect(), NDCG_CUTOFF);
        RankingMetrics::from_hits(
            best.iter().map(|(at, _)| self.hits.iter().any(|(hit, _)| hit == at)),
            self.relevant_count as usize,
            NDCG_CUTOFF,
        )
        .ndcg
    }
}

/// A complete binary tree in heap order: the children of node `i` are `2i + 1` and `2i + 2`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RegressionTree {
    /// Feature and threshold; a value below the threshold goes to the first child.
    pub splits: [(u8, f32); SPLITS_PER_TREE],
    /// The value of each node. Those of inner nodes serve explanations.
    pub values: [f32; 2 * SPLITS_PER_TREE + 1],
}

impl RegressionTree {
    fn child(&self, node: usize, features: &FeatureVector) -> usize {
        let (feature, threshold) = self.splits[node];
        2 * node + 1 + usize::from(features[usize::from(feature)] >= threshold)
    }

    /// Adds the value of each candidate's leaf to its score.
    pub fn add_to(&self, scores: &mut [f32], candidates: &[FeatureVector]) {
        for (score, features) in scores.iter_mut().zip(candidates) {
            *score += self.values[(0..TREE_DEPTH).fold(0, |node, _| self.child(node, features))];
        }
    }
}

/// A scoring function.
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
    /// The scores of candidates for a history of this length.
    pub fn scores(&self, history: u32, candidates: &[FeatureVector]) -> Vec<f32> {
        let weights = self.linear.weights_for_history(history);
        let mut scores: Vec<f32> = candidates.iter().map(|features| dot(&weights, features)).collect();
        self.trees.iter().for_each(|tree| tree.add_to(&mut scores, candidates));
        scores
    }

    /// Each feature's part of a score. A tree credits each step of its path to the feature that decided it (Saabas, 2014).
    pub fn contributions(&self, history: u32, features: &FeatureVector) -> FeatureVector {
        let weights = self.linear.weights_for_history(history);
        let mut parts: FeatureVector = std::array::from_fn(|at| weights[at] * features[at]);
        for tree in &self.trees {
            let (mut node, mut credited) = (0, 0.0);
            while node < SPLITS_PER_TREE {
                let child = tree.child(node, features);
                parts[usize::from(tree.splits[node].0)] += tree.values[child] - credited;
                (node, credited) = (child, tree.values[child]);
            }
        }
        parts
    }

    /// Whether every number is finite and every split names a feature.
    pub fn is_valid(&self) -> bool {
        let values = self.trees.iter().flat_map(|tree| &tree.values);
        values.chain(&self.linear.base).chain(&self.linear.early).all(|value| value.is_finite())
            && self.trees.iter().flat_map(|tree| tree.splits).all(|(feature, _)| usize::from(feature) < FEATURE_COUNT)
    }
}

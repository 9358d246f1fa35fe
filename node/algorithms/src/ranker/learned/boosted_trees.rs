//! Fits gradient-boosted trees on top of the linear ranker. The `forust` crate bins the features and grows each tree.
//! The listwise gradients and the stored form of a tree come from `docent_model::ranker`.

use docent_model::arithmetic::{exp, ln};
use docent_model::ranker::{
    FEATURE_COUNT, Hit, LinearRanker, PackedFeatures, Ranker, RankingExample, RegressionTree, SPLITS_PER_TREE,
    TREE_DEPTH,
};
use docent_train::TrainError;
use forust_ml::binning::{TiledBins, bin_matrix};
use forust_ml::constraints::ConstraintMap;
use forust_ml::data::JaggedMatrix;
use forust_ml::gradientbooster::GrowPolicy;
use forust_ml::sampler::SampleMethod;
use forust_ml::splitter::MissingImputerSplitter;
use forust_ml::{Matrix, tree};
use std::sync::atomic::{AtomicBool, Ordering};

const BINS: u16 = 64;
/// forust bins 64-bit floats, and those of all features together would be the largest allocation of a small job.
const FEATURES_BINNED_AT_ONCE: usize = 4;
/// With fewer examples than this, no trees are fitted.
const MIN_EXAMPLES: usize = 50;
/// The largest expected number of candidates, besides the hits, that the trees see of each example.
const SAMPLED_CANDIDATES: f64 = 48.0;

/// Fits `trees` trees to the residuals of `linear`. Returns the linear ranker alone if the data is insufficient.
pub(super) fn fit_boosted_trees(
    linear: LinearRanker,
    examples: &[&RankingExample],
    trees: u16,
    stop: &AtomicBool,
) -> Result<Ranker, TrainError> {
    let mut ranker = Ranker::from(linear);
    if trees == 0 {
        return Ok(ranker);
    }
    let mut scores = Vec::new();
    let examples = Vec::from_iter(examples.iter().map(|example| sample_candidates(&ranker, example, &mut scores)));
    let rows = scores.len();
    let features = varying_features(&examples);
    if features.is_empty() || examples.len() < MIN_EXAMPLES {
        return Ok(ranker);
    }

    let binned = bin_features(&examples, &features, rows)?;
    let data = Matrix::new(&binned.bins, rows, features.len());
    let tiles = TiledBins::new(&data, &binned.cuts, false);
    let columns = Vec::from_iter(0..features.len());
    for _ in 0..trees {
        if stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        let mut gradients = Vec::with_capacity(rows);
        let mut hessians = Vec::with_capacity(rows);
        for example in &examples {
            let (_, derivatives) = example.loss(&scores[gradients.len()..][..example.candidates.len()]);
            gradients.extend(derivatives.iter().map(|(slope, _)| *slope as f32));
            hessians.extend(derivatives.iter().map(|(_, curvature)| *curvature as f32));
        }
        let mut grown = tree::Tree::new();
        let rows_by_node = grown.fit_with_tiles(
            &data,
            data.index.clone(),
            &columns,
            &binned.cuts,
            &gradients,
            &hessians,
            &splitter(),
            usize::MAX,
            TREE_DEPTH,
            false,
            &SampleMethod::None,
            &GrowPolicy::DepthWise,
            Some(&tiles),
        );
        // It is missing only if a split has an empty side, and every later tree would repeat that split.
        let Some(rows_by_node) = rows_by_node else { break };
        for (leaf_rows, value) in rows_by_node.leaves(&grown) {
            leaf_rows.iter().for_each(|row| scores[*row] += value as f32);
        }
        let mut tree = RegressionTree::default();
        copy_subtree(&grown, 0, &mut tree, 0, &features);
        ranker.trees.push(tree);
    }
    Ok(ranker)
}

/// The features of all candidates, divided into at most about [`BINS`] ranges each.
struct BinnedFeatures {
    /// A column-major matrix with a row for each candidate and a column for each feature.
    bins: Vec<u16>,
    /// The boundaries of each column's bins.
    cuts: JaggedMatrix<f64>,
}

/// Bins some `features` of the examples, which have `rows` candidates in all.
fn bin_features(examples: &[RankingExample], features: &[usize], rows: usize) -> Result<BinnedFeatures, TrainError> {
    let weights = vec![1.0; rows];
    let mut bins = Vec::with_capacity(rows * features.len());
    let mut cuts = Vec::with_capacity(features.len());
    for group in features.chunks(FEATURES_BINNED_AT_ONCE) {
        let mut values = vec![0.0_f64; rows * group.len()];
        for (row, candidate) in examples.iter().flat_map(|example| example.candidates.unpack()).enumerate() {
            for (column, feature) in group.iter().enumerate() {
                values[column * rows + row] = f64::from(candidate[*feature]);
            }
        }
        let binned = bin_matrix(&Matrix::new(&values, rows, group.len()), &weights, BINS, f64::NAN, false)
            .map_err(|error| TrainError::Diverged(format!("the ranker's features cannot be binned: {error}")))?;
        bins.extend(binned.binned_data);
        cuts.extend((0..group.len()).map(|column| binned.cuts.get_col(column).to_vec()));
    }
    Ok(BinnedFeatures { bins, cuts: JaggedMatrix::from_vecs(&cuts) })
}

/// Returns the features that differ between any two candidates. A constant feature cannot split anything.
fn varying_features(examples: &[RankingExample]) -> Vec<usize> {
    let mut candidates = examples.iter().flat_map(|example| example.candidates.unpack());
    let Some(first) = candidates.next() else { return Vec::new() };
    let mut is_varying = [false; FEATURE_COUNT];
    for candidate in candidates {
        for (feature, is_varying) in is_varying.iter_mut().enumerate() {
            *is_varying |= candidate[feature] != first[feature];
        }
    }
    (0..FEATURE_COUNT).filter(|feature| is_varying[*feature]).collect()
}

/// Returns an example with its hits and a sample of its other candidates. The scores from which their boosting starts
/// are appended to `sample_scores`.
///
/// Most candidates have a tiny probability under the linear ranker and hardly affect a tree, but cost as much as any
/// other. A candidate is therefore kept with a probability `q` that is proportional to that probability, and `-ln q` is
/// added to its score, so that it stands for the ones that were left out (Bengio and Senécal, *Quick training of
/// probabilistic neural nets by importance sampling*, 2003). Systematic sampling needs no random numbers.
fn sample_candidates(ranker: &Ranker, example: &RankingExample, sample_scores: &mut Vec<f32>) -> RankingExample {
    let candidates = example.candidates.unpack();
    let scores = ranker.scores(example.query, &candidates);
    let max_score = scores.iter().copied().fold(f32::MIN, f32::max);
    let exponentials: Vec<f64> = scores.iter().map(|score| exp(f64::from(score - max_score))).collect();
    let sum: f64 = exponentials.iter().sum();
    let is_short_list = scores.len() as f64 <= SAMPLED_CANDIDATES;

    let RankingExample { query, relevant_count, .. } = *example;
    let mut sample = RankingExample { query, relevant_count, ..RankingExample::default() };
    let mut sampled_candidates = Vec::new();
    let mut accumulated_probability = 0.5;
    for (index, features) in candidates.iter().enumerate() {
        let hit = example.hits.iter().find(|hit| hit.candidate as usize == index);
        let mut probability = 1.0;
        if let Some(hit) = hit {
            sample.hits.push(Hit { candidate: sampled_candidates.len() as u32, ..*hit });
        } else if !is_short_list {
            probability = (SAMPLED_CANDIDATES * exponentials[index] / sum).min(1.0);
        }
        accumulated_probability += probability;
        if accumulated_probability >= 1.0 {
            accumulated_probability -= 1.0;
            sampled_candidates.push(*features);
            sample.smoothing.extend(example.smoothing.get(index).map(|share| share / probability as f32));
            sample_scores.push(scores[index] - ln(probability) as f32);
        }
    }
    sample.candidates = PackedFeatures::new(&sampled_candidates);
    sample
}

/// Returns the settings for growing a tree. The Hessians of one list sum to about 1, so a minimum leaf weight of 5
/// means about five lists.
fn splitter() -> MissingImputerSplitter {
    MissingImputerSplitter {
        l1: 0.0,
        l2: 20.0,
        max_delta_step: 0.0,
        gamma: 0.0,
        min_leaf_weight: 5.0,
        learning_rate: 0.3,
        allow_missing_splits: false,
        constraints_map: ConstraintMap::new(),
    }
}

/// Copies the subtree at node `from` of `grown` to node `to` of a complete binary tree. A leaf above the full depth is
/// repeated down to it. `features` maps forust's columns to feature indexes.
fn copy_subtree(grown: &tree::Tree, from: usize, tree: &mut RegressionTree, to: usize, features: &[usize]) {
    let node = &grown.nodes[from];
    tree.values[to] = node.weight_value;
    if to < SPLITS_PER_TREE {
        let [left, right] = if node.is_leaf { [from; 2] } else { [node.left_child, node.right_child] };
        tree.splits[to] = (features[node.split_feature] as u8, node.split_value as f32);
        copy_subtree(grown, left, tree, 2 * to + 1, features);
        copy_subtree(grown, right, tree, 2 * to + 2, features);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_fit_a_non_monotonic_feature_and_their_contributions_sum_to_the_score() {
        let candidate = |value: u8| std::array::from_fn(|index| if index == 3 { f32::from(value) } else { 1.0 });
        let example = RankingExample {
            query: Default::default(),
            candidates: (0..9).map(candidate).collect(),
            hits: vec![Hit::new(4)],
            ..RankingExample::default()
        };
        let ranker = fit_boosted_trees(LinearRanker::default(), &[&example; 200], 10, &AtomicBool::new(false)).unwrap();
        let candidates = example.candidates.unpack();
        let scores = ranker.scores(example.query, &candidates);
        assert!((0..9).all(|index| index == 4 || scores[index] + 1.0 < scores[4]) && ranker.is_valid(), "{scores:?}");
        assert!((ranker.contributions(example.query, &candidates[4])[3] - scores[4]).abs() < 1e-4);
    }
}

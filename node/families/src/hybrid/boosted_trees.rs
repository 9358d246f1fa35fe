//! Gradient-boosted trees on top of linear weights. forust bins the features and grows each tree; the listwise gradients
//! are ours, and so is the stored form.

use docent_model::ranker::{
    FEATURE_COUNT, LinearRanker, Ranker, RankingExample, RegressionTree, SPLITS_PER_TREE, TREE_DEPTH,
};
use docent_train::TrainError;
use forust_ml::binning::bin_matrix;
use forust_ml::constraints::ConstraintMap;
use forust_ml::gradientbooster::GrowPolicy;
use forust_ml::sampler::SampleMethod;
use forust_ml::splitter::MissingImputerSplitter;
use forust_ml::{Matrix, tree};
use std::sync::atomic::{AtomicBool, Ordering};

const BINS: u16 = 64;
/// Fewer examples fill no tree.
const MIN_EXAMPLES: usize = 50;

/// Adds up to `trees` trees that lower the loss of the examples.
pub(super) fn fit_boosted_trees(
    linear: LinearRanker,
    examples: &[&RankingExample],
    trees: u16,
    stop: &AtomicBool,
) -> Result<Ranker, TrainError> {
    let (mut ranker, candidates) = (Ranker::from(linear), || examples.iter().flat_map(|example| &example.candidates));
    let varies = |at: &usize| candidates().zip(candidates().skip(1)).any(|(a, b)| a[*at] != b[*at]);
    let (features, rows): (Vec<usize>, _) = ((0..FEATURE_COUNT).filter(varies).collect(), candidates().count());
    if trees == 0 || features.is_empty() || examples.len() < MIN_EXAMPLES {
        return Ok(ranker);
    }
    let values: Vec<f64> = features.iter().flat_map(|at| candidates().map(|one| f64::from(one[*at]))).collect();
    let binned = bin_matrix(&Matrix::new(&values, rows, features.len()), &vec![1.0; rows], BINS, f64::NAN, false);
    let binned =
        binned.map_err(|error| TrainError::Diverged(format!("the ranker's features cannot be binned: {error}")))?;
    drop(values);
    let (data, columns) = (Matrix::new(&binned.binned_data, rows, features.len()), Vec::from_iter(0..features.len()));
    let mut scores: Vec<Vec<f32>> =
        examples.iter().map(|one| ranker.scores(one.history_len, &one.candidates)).collect();
    for _ in 0..trees {
        if stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        let derivatives = examples.iter().zip(&scores).flat_map(|(example, scores)| example.loss(scores).1);
        let (first, second): (Vec<f32>, Vec<f32>) = derivatives.map(|(a, b)| (a as f32, b as f32)).unzip();
        let (mut grown, mut tree) = (tree::Tree::new(), RegressionTree::default());
        grown.fit(
            &data,
            data.index.clone(),
            &columns,
            &binned.cuts,
            &first,
            &second,
            &splitter(),
            usize::MAX,
            TREE_DEPTH,
            false,
            &SampleMethod::None,
            &GrowPolicy::DepthWise,
        );
        copy_subtree((&grown, 0), (&mut tree, 0), &features);
        scores.iter_mut().zip(examples).for_each(|(scores, example)| tree.add_to(scores, &example.candidates));
        ranker.trees.push(tree);
    }
    Ok(ranker)
}

/// A list's second derivatives add up to about 1, so a leaf rests on five lists or more.
fn splitter() -> MissingImputerSplitter {
    MissingImputerSplitter {
        l1: 0.0,
        l2: 20.0,
        max_delta_step: 0.0,
        gamma: 0.0,
        min_leaf_weight: 5.0,
        learning_rate: 0.15,
        allow_missing_splits: false,
        constraints_map: ConstraintMap::new(),
    }
}

/// Copies a subtree. An early leaf is repeated down to the full depth.
fn copy_subtree((grown, from): (&tree::Tree, usize), (tree, to): (&mut RegressionTree, usize), features: &[usize]) {
    let node = &grown.nodes[from];
    tree.values[to] = node.weight_value;
    if to < SPLITS_PER_TREE {
        let children = if node.is_leaf { [from; 2] } else { [node.left_child, node.right_child] };
        tree.splits[to] = (features[node.split_feature] as u8, node.split_value as f32);
        (1..).zip(children).for_each(|(side, child)| copy_subtree((grown, child), (tree, 2 * to + side), features));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_find_a_peak_that_no_weight_can_and_their_parts_add_up() {
        let candidate = |value: u8| std::array::from_fn(|at| if at == 3 { f32::from(value) } else { 1.0 });
        let example = RankingExample {
            history_len: 4,
            candidates: (0..9).map(candidate).collect(),
            hits: vec![(4, 1.0)],
            relevant_count: 1,
        };
        let ranker = fit_boosted_trees(LinearRanker::default(), &[&example; 200], 10, &AtomicBool::new(false)).unwrap();
        let scores = ranker.scores(4, &example.candidates);
        assert!((0..9).all(|at| at == 4 || scores[at] + 1.0 < scores[4]) && ranker.is_valid(), "{scores:?}");
        assert!((ranker.contributions(4, &example.candidates[4])[3] - scores[4]).abs() < 1e-4);
    }
}

//! Reads LightGBM's text file: a header and a block for each tree, all made of `key=value value ...` lines.
//!
//! The leaves already include the learning rate and the initial score, and the file ends at the best round.

use super::TreeFileError::{self, Unsupported};
use super::tree::{DecisionTree, FileNode, SplitRule};
use super::{MAX_NODES, TreeEnsemble, check_limit, malformed};
use std::str::FromStr;

// These are the bits of a split's `decision_type`.
const CATEGORICAL: u8 = 1;
const MISSING_GOES_LEFT: u8 = 2;
const ZERO_IS_MISSING: u8 = 4;
const NAN_IS_MISSING: u8 = 8;

pub(super) fn parse(file: &[u8]) -> Result<TreeEnsemble, TreeFileError> {
    let text = std::str::from_utf8(file).map_err(malformed)?;
    let (model, _) = text.split_once("\nend of trees").ok_or_else(|| malformed("it ends before `end of trees`"))?;
    let mut blocks = model.split("\nTree=");
    let header = blocks.next().unwrap_or_default();
    if read_list::<u32>(header, "num_tree_per_iteration")?.iter().any(|count| *count > 1) {
        return Err(Unsupported("several classes (multiclass)"));
    }
    if header.lines().any(|line| line == "average_output") {
        return Err(Unsupported("averaged trees (boosting=rf)"));
    }
    let mut ensemble = TreeEnsemble::without_trees(read_list(header, "feature_names")?, 0.0)?;
    for block in blocks {
        ensemble.push(parse_tree(block)?)?;
    }
    Ok(ensemble)
}

/// Returns the values of a key, or none if the block lacks it.
fn read_list<T: FromStr>(block: &str, key: &str) -> Result<Vec<T>, TreeFileError> {
    let line = block.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let mut values = Vec::new();
    for word in line.unwrap_or_default().split_ascii_whitespace() {
        values.push(word.parse().map_err(|_| malformed(format!("{key} has the value `{word:.32}`")))?);
        check_limit(values.len(), MAX_NODES, "values in one line")?;
    }
    Ok(values)
}

fn parse_tree(block: &str) -> Result<DecisionTree, TreeFileError> {
    if read_list::<u8>(block, "is_linear")? == [1] {
        return Err(Unsupported("linear trees (linear_tree)"));
    }
    let decision_types: Vec<u8> = read_list(block, "decision_type")?;
    if decision_types.iter().any(|bits| bits & CATEGORICAL != 0) {
        return Err(Unsupported("categorical splits"));
    }
    if decision_types.iter().any(|bits| bits & ZERO_IS_MISSING != 0) {
        return Err(Unsupported("splits that treat 0 as missing (zero_as_missing)"));
    }
    let columns: Vec<u8> = read_list(block, "split_feature")?;
    let thresholds: Vec<f64> = read_list(block, "threshold")?;
    let left_children: Vec<i32> = read_list(block, "left_child")?;
    let right_children: Vec<i32> = read_list(block, "right_child")?;
    let leaf_values: Vec<f32> = read_list(block, "leaf_value")?;
    let leaf_counts: Vec<f32> = read_list(block, "leaf_count")?;

    // A negative id is the complement of a leaf's index.
    let root = if leaf_values.len() == 1 { !0 } else { 0 };
    DecisionTree::build(root, &|id| {
        let Ok(split) = usize::try_from(id) else {
            let leaf = !id as usize;
            let weight = leaf_counts.get(leaf).copied().unwrap_or(1.0);
            return Some(FileNode::Leaf { value: *leaf_values.get(leaf)?, weight });
        };
        let rule = split_rule(*columns.get(split)?, *thresholds.get(split)?, *decision_types.get(split)?);
        Some(FileNode::Split { rule, children: [*left_children.get(split)?, *right_children.get(split)?] })
    })
}

fn split_rule(column: u8, threshold: f64, decision_type: u8) -> SplitRule {
    // If the feature was never missing in training, a missing value is compared as 0.
    let missing_goes_right =
        if decision_type & NAN_IS_MISSING == 0 { 0.0 > threshold } else { decision_type & MISSING_GOES_LEFT == 0 };
    // An `f32` exceeds the threshold exactly if it exceeds the threshold rounded down.
    let nearest = threshold as f32;
    let threshold = if f64::from(nearest) > threshold { nearest.next_down() } else { nearest };
    SplitRule { column, threshold, missing_goes_right }
}

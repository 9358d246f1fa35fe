//! Decision trees that LightGBM or XGBoost has trained: reading their files, and predicting as they do.
//!
//! Both libraries' splits are converted to one rule on `f32` values, so that the code which scores an import's sample
//! rows is the code which scores requests.

mod lightgbm;
#[cfg(test)]
mod tests;
mod tree;
mod ubjson;
mod xgboost;

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tree::DecisionTree;

const MAX_FEATURES: usize = 256;
/// The limit on the trees in a file, including those after the best round.
const MAX_TREES: usize = 2_000;
/// The limit on the splits and leaves of all trees together.
const MAX_NODES: usize = 200_000;
/// The limit on [`TreeEnsemble::total_depth`], which bounds the time to score a row.
const MAX_TOTAL_DEPTH: usize = 20_000;
/// The limit on the magnitude of a leaf's value and of the base score, which keeps all scores finite.
const MAX_VALUE: f32 = 1e6;

/// The reason why a model file cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeFileError {
    #[error("the file is neither LightGBM's text model nor XGBoost's JSON or UBJSON model; write it with save_model")]
    UnknownFormat,
    #[error("the model file is malformed: {0:.200}")]
    Malformed(String),
    #[error("the model has {0}, which Docent does not support; train it again without")]
    Unsupported(&'static str),
    #[error("Docent does not support the objective `{0:.64}`; use rank:ndcg, binary:logistic or reg:squarederror")]
    UnsupportedObjective(String),
    #[error("the model has more than {limit} {counted}; train a smaller one")]
    TooLarge { counted: &'static str, limit: usize },
    #[error("the model has no feature names; train it on a data frame with the column names of the exported examples")]
    UnnamedFeatures,
    #[error("the model has no splits, so it gives every item the same score; train it on more examples")]
    NoSplits,
}

fn malformed(reason: impl ToString) -> TreeFileError {
    TreeFileError::Malformed(reason.to_string())
}

fn check_limit(count: usize, limit: usize, counted: &'static str) -> Result<(), TreeFileError> {
    if count > limit { Err(TreeFileError::TooLarge { counted, limit }) } else { Ok(()) }
}

/// A sum of trees over named features. Models store this layout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TreeEnsemble {
    /// The name of each column of a row.
    feature_names: Vec<String>,
    base_score: f32,
    trees: Vec<DecisionTree>,
}

impl TreeEnsemble {
    /// Reads what `save_model` of either library has written. Time and memory are linear in the file's length.
    ///
    /// # Errors
    /// Any [`TreeFileError`]; never panics.
    pub fn parse(file: &[u8]) -> Result<TreeEnsemble, TreeFileError> {
        let ensemble = match file.trim_ascii_start() {
            file if file.starts_with(b"tree") => lightgbm::parse(file)?,
            file if file.starts_with(b"{") => xgboost::parse(file)?,
            _ => return Err(TreeFileError::UnknownFormat),
        };
        if !ensemble.is_valid() {
            return Err(malformed(format!("a split has no feature or threshold, or a value is beyond ±{MAX_VALUE}")));
        }
        if ensemble.total_depth() == 0 {
            return Err(TreeFileError::NoSplits);
        }
        Ok(ensemble)
    }

    fn without_trees(feature_names: Vec<String>, base_score: f32) -> Result<TreeEnsemble, TreeFileError> {
        check_limit(feature_names.len(), MAX_FEATURES, "features")?;
        // LightGBM makes up names for the columns of an array.
        if feature_names.first().is_none_or(|name| name == "Column_0") || feature_names.iter().any(String::is_empty) {
            return Err(TreeFileError::UnnamedFeatures);
        }
        if BTreeSet::from_iter(&feature_names).len() != feature_names.len() {
            return Err(malformed("two features have the same name"));
        }
        Ok(TreeEnsemble { feature_names, base_score, trees: Vec::new() })
    }

    fn push(&mut self, tree: DecisionTree) -> Result<(), TreeFileError> {
        self.trees.push(tree);
        check_limit(self.trees.len(), MAX_TREES, "trees")?;
        check_limit(self.trees.iter().map(DecisionTree::node_count).sum(), MAX_NODES, "splits and leaves")?;
        check_limit(self.total_depth(), MAX_TOTAL_DEPTH, "levels in all trees together")
    }

    /// Returns true if the other methods can be called. This must be checked after decoding.
    pub fn is_valid(&self) -> bool {
        (1..=MAX_FEATURES).contains(&self.feature_names.len())
            && self.base_score.abs() <= MAX_VALUE
            && self.total_depth() <= MAX_TOTAL_DEPTH
            && self.trees.iter().all(|tree| tree.is_valid(self.feature_names.len()))
    }

    /// Returns the name of each column of a row.
    pub fn feature_names(&self) -> &[String] {
        &self.feature_names
    }

    pub fn tree_count(&self) -> usize {
        self.trees.len()
    }

    /// Returns the largest number of splits that one row can pass.
    pub fn total_depth(&self) -> usize {
        self.trees.iter().map(DecisionTree::depth).sum()
    }

    /// Returns the indexes in [`Self::feature_names`] of the features that any tree tests.
    pub fn used_columns(&self) -> BTreeSet<usize> {
        self.trees.iter().flat_map(DecisionTree::split_columns).collect()
    }

    /// Returns the same model for rows whose columns have these `names`.
    ///
    /// # Errors
    /// Returns the name of a feature that a split reads and that is not among the first 256 `names`.
    pub fn bind(&self, names: &[String]) -> Result<TreeEnsemble, String> {
        let mut new_columns = vec![0; self.feature_names.len()];
        for column in self.used_columns() {
            let wanted = &self.feature_names[column];
            let exact = names.iter().position(|name| name == wanted);
            // LightGBM replaces the spaces in a name.
            let found = exact.or_else(|| names.iter().position(|name| name.replace(' ', "_") == *wanted));
            new_columns[column] = found.and_then(|index| u8::try_from(index).ok()).ok_or_else(|| wanted.clone())?;
        }
        let trees = self.trees.iter().map(|tree| tree.with_columns(&new_columns)).collect();
        Ok(TreeEnsemble { feature_names: names.to_vec(), base_score: self.base_score, trees })
    }

    /// Returns each row's raw score, before any sigmoid. `rows` holds one row after another, and NaN means missing.
    pub fn predict(&self, rows: &[f32]) -> Vec<f32> {
        let width = self.feature_names.len();
        let mut sums = vec![f64::from(self.base_score); rows.len() / width];
        for tree in &self.trees {
            tree.add_to(&mut sums, rows, width);
        }
        sums.into_iter().map(|sum| sum as f32).collect()
    }

    /// Returns the mean score of the rows on which the model was trained.
    pub fn mean_score(&self) -> f32 {
        self.base_score + self.trees.iter().map(DecisionTree::mean_value).sum::<f32>()
    }

    /// Adds each column's part of the difference between a row's score and the [mean](Self::mean_score). Each change of
    /// the mean along a path is credited to the feature of that split (Saabas, 2014).
    pub fn add_contributions(&self, row: &[f32], contributions: &mut [f32]) {
        for tree in &self.trees {
            tree.add_contributions(row, contributions);
        }
    }
}

//! How an imported ranker compares with the built-in one, as metrics of the version and in words.

use super::SIGNIFICANCE_STANDARD_ERRORS;
use std::collections::BTreeMap;

/// The number of imported trees.
pub const TREES: &str = "ranker.imported.trees";
/// The difference between two scores that stands for a factor of e in the odds.
pub const SCORE_UNIT: &str = "ranker.imported.score_unit";
/// The built-in ranker's NDCG@20 on the replayed requests, the imported ranker's gain over it, and its standard error.
pub const COMPARISON_METRICS: [&str; 3] =
    ["ranker.built_in.ndcg@20", "ranker.imported.gain", "ranker.imported.gain.standard_error"];
/// Precedes the name of each feature that the trees read and that was 0 in all replayed requests.
pub const EMPTY_FEATURE_PREFIX: &str = "ranker.imported.empty_feature.";

/// Describes the imported ranker, or returns `None` if the job evaluated none.
pub(super) fn describe(metrics: &BTreeMap<String, f64>) -> Option<String> {
    let mut text = format!("the ranker is imported, with {} trees", metrics.get(TREES)?);
    if let [Some(built_in), Some(gain), Some(error)] = COMPARISON_METRICS.map(|name| metrics.get(name)) {
        let margin = SIGNIFICANCE_STANDARD_ERRORS * error;
        text += &format!(": {gain:+.4} ±{margin:.4} against the built-in ranker ({built_in:.4})");
    }
    Some(text)
}

/// Names the features that the imported ranker reads in vain, if there are any.
pub(super) fn empty_features_warning(metrics: &BTreeMap<String, f64>) -> Option<String> {
    let names: Vec<&str> = metrics.keys().filter_map(|key| key.strip_prefix(EMPTY_FEATURE_PREFIX)).collect();
    let warning = "the imported ranker reads features that were always 0 with this job's data and settings";
    (!names.is_empty()).then(|| format!("{warning}: {}", names.join(", ")))
}

//! Ranks with trees that were trained elsewhere, and compares them with the built-in ranker.
//! See `node/algorithms/README.md#why-imports-are-jobs`.

use super::calibration::calibrate_terms;
use super::report;
use super::scorer::{ColdStartLines, LearnedScorer, fit_cold_start_lines, regression_sample};
use crate::ranker::features::is_repeat;
use crate::ranker::{FittedRanker, ModelRanker, ReplayedUser};
use docent_model::ranker::{FEATURE_COUNT, RankingExample};
use docent_model::tree_ensemble::TreeEnsemble;
use docent_train::TrainError;
use docent_types::quality::imported_ranker::{EMPTY_FEATURE_PREFIX, SCORE_UNIT, TREES};
use serde::{Deserialize, Serialize};

/// Imported trees, with what a job has fitted around them. Models store this layout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportedScorer {
    /// Its rows are feature vectors.
    pub(crate) trees: TreeEnsemble,
    /// The difference between two scores that stands for a factor of e in the odds.
    pub(in crate::ranker) unit: f32,
    /// These predict the trees' scores divided by `unit`.
    pub(in crate::ranker) cold_start_lines: ColdStartLines,
}

impl ImportedScorer {
    fn fit(trees: TreeEnsemble, built_in: &LearnedScorer, examples: &[&RankingExample]) -> ImportedScorer {
        // The trees' scale depends on their objective. Matching the spread of the built-in ranker's log odds lets a
        // boost move an item about equally far under both.
        let mut imported_spread = 0.0;
        let mut built_in_spread = 0.0;
        for example in regression_sample(examples) {
            let mut candidates = example.candidates.unpack();
            candidates.retain(|features| !is_repeat(features));
            imported_spread += squared_deviations(&trees.predict(candidates.as_flattened()));
            built_in_spread += squared_deviations(&built_in.rankers.scores(example.query, &candidates));
        }
        let ratio = (imported_spread / built_in_spread).sqrt() as f32;
        let unit = if ratio.is_normal() { ratio } else { 1.0 };

        let cold_start_lines = fit_cold_start_lines(&built_in.rankers, examples, &|_, candidates| {
            trees.predict(candidates.as_flattened()).into_iter().map(|score| score / unit).collect()
        });
        ImportedScorer { trees, unit, cold_start_lines }
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.trees.is_valid()
            && self.trees.feature_names().len() == FEATURE_COUNT
            && self.unit.is_normal()
            && self.unit > 0.0
            && self.cold_start_lines.are_finite()
    }
}

/// Sums the squared differences between some scores and their mean.
fn squared_deviations(scores: &[f32]) -> f64 {
    let mean = scores.iter().copied().map(f64::from).sum::<f64>() / scores.len() as f64;
    scores.iter().map(|score| f64::from(*score) - mean).map(|deviation| deviation * deviation).sum()
}

/// Puts `trees` in the place of the ranker that was fitted on `users`, and reports both on the same requests.
pub(super) fn use_imported_trees(
    fitted: FittedRanker,
    trees: TreeEnsemble,
    users: &[ReplayedUser],
    threads: usize,
) -> Result<FittedRanker, TrainError> {
    use ModelRanker::{Imported, Learned};
    let built_in_halves = fitted.cross_fitted.clone();
    let FittedRanker {
        ranker: Learned(built_in), cross_fitted: [Learned(first), Learned(second)], mut metrics, ..
    } = fitted
    else {
        return Err(TrainError::Internal("imported trees can only replace a learned ranker".into()));
    };
    for name in empty_features(&trees, users) {
        metrics.insert(format!("{EMPTY_FEATURE_PREFIX}{name}"), 1.0);
    }
    metrics.insert(TREES.to_owned(), trees.tree_count() as f64);

    let examples = Vec::from_iter(users.iter().flat_map(ReplayedUser::retrieved_examples));
    let imported = Box::new(ImportedScorer::fit(trees, &built_in, &examples));
    metrics.insert(SCORE_UNIT.to_owned(), f64::from(imported.unit));
    let cross_fitted = [first, second].map(|half| Imported(half, imported.clone()));
    let mut fitted = FittedRanker::new(Imported(built_in, imported), cross_fitted, metrics);
    calibrate_terms(&mut fitted, users, threads);
    fitted.metrics.extend(report::imported_metrics(users, &fitted.cross_fitted, &built_in_halves, threads));
    Ok(fitted)
}

/// Returns the features that the trees read and that are 0 in all examples, as those of a missing channel are.
fn empty_features<'a>(trees: &'a TreeEnsemble, users: &[ReplayedUser]) -> Vec<&'a str> {
    let mut columns = trees.used_columns();
    for example in users.iter().flat_map(|user| user.all_examples().chain(user.retrieved_examples())) {
        if columns.is_empty() {
            break;
        }
        let candidates = example.candidates.unpack();
        columns.retain(|column| candidates.iter().all(|features| features[*column] == 0.0));
    }
    columns.into_iter().map(|column| trees.feature_names()[column].as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::scorer::feature_vector;
    use super::*;
    use crate::ranker::{ListKind, RankerKind, RequestScorer};
    use docent_model::ranker::{BuiltInFeature, FeatureVector};
    use docent_scoring::QueryEvidence;

    /// Returns the scorer of a tree that splits one feature at 0.5.
    fn scorer(feature: &str, leaves: &str, candidates: &[FeatureVector]) -> ImportedScorer {
        let file = format!(
            "tree\nfeature_names={feature}\nTree=0\nsplit_feature=0\nthreshold=0.5\ndecision_type=2\nleft_child=-1\n\
             right_child=-2\nleaf_value={leaves}\nend of trees"
        );
        let mut names = Vec::from_iter(RankerKind::Learned.feature_names(&[]).into_iter().map(str::to_owned));
        names.resize(FEATURE_COUNT, String::new());
        let trees = TreeEnsemble::parse(file.as_bytes()).unwrap().bind(&names).unwrap();
        let example = RankingExample { candidates: candidates.iter().copied().collect(), ..RankingExample::default() };
        ImportedScorer::fit(trees, &LearnedScorer::default(), &[&example])
    }

    #[test]
    fn the_unit_and_the_scores_of_new_items_follow_the_scale_of_the_trees() {
        let candidates = [(0.0, 2.0), (1.0, 9.0), (0.5, 0.0)].map(|(content, popularity)| {
            feature_vector([(BuiltInFeature::Content, content), (BuiltInFeature::Popularity, popularity)])
        });
        let large = scorer("content", "500 600", &candidates[..2]);
        assert!((large.unit / scorer("content", "0 1", &candidates[..2]).unit - 100.0).abs() < 0.01);
        let ranker = ModelRanker::Imported(Box::default(), Box::new(large));
        let query = QueryEvidence { history_len: 1, has_trained_item: true, ..QueryEvidence::default() };
        let scores =
            RequestScorer::new(&ranker, ListKind::Personal, query).scores(&candidates, &[Default::default(); 3]);
        assert_eq!(scores[..2], [500.0, 600.0]);
        assert!((scores[2] - 550.0).abs() < 0.1, "{scores:?}");
    }

    #[test]
    fn the_sequence_model_is_kept_for_trees_that_read_it() {
        for (feature, is_kept) in [("content", false), ("sequence.new", true)] {
            let ranker = ModelRanker::Imported(Box::default(), Box::new(scorer(feature, "0 1", &[])));
            assert!(ranker.is_valid());
            assert_eq!(ranker.uses_sequence_model(), is_kept);
        }
    }
}

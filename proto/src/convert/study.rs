//! Converts hyperparameter studies.

use crate::v1;
use docent_types::Result;
use docent_types::study::{SearchDimension, SearchRange, Study, StudyState, StudyTrial};
use docent_types::training::AlgorithmRegistry;

/// The number of trials of a study that does not set one.
pub const DEFAULT_TRIALS: u32 = 20;
/// The metric of a study that does not set one.
pub const DEFAULT_METRIC: &str = "ndcg@20";

/// Converts a study. Fails with `Invalid` for settings that no known algorithm accepts.
pub fn study_from_proto(given: v1::Study, families: &AlgorithmRegistry) -> Result<Study> {
    Ok(Study {
        name: given.name,
        settings: families.parse_settings(super::metadata::settings_from_proto(given.settings.as_ref()))?,
        space: given.space.into_iter().map(Into::into).collect(),
        trials: if given.trials == 0 { DEFAULT_TRIALS } else { given.trials },
        metric: if given.metric.is_empty() { DEFAULT_METRIC.to_owned() } else { given.metric },
    })
}

impl From<v1::Dimension> for SearchDimension {
    fn from(given: v1::Dimension) -> SearchDimension {
        let values = if given.one_of.is_empty() {
            SearchRange::Between { low: given.low, high: given.high, is_log: given.log }
        } else {
            SearchRange::OneOf(given.one_of)
        };
        SearchDimension { setting: given.setting, values }
    }
}

impl From<&SearchDimension> for v1::Dimension {
    fn from(dimension: &SearchDimension) -> v1::Dimension {
        let mut view = v1::Dimension::default();
        let setting = dimension.setting.clone();
        match &dimension.values {
            SearchRange::Between { low, high, is_log } => (view.low, view.high, view.log) = (*low, *high, *is_log),
            SearchRange::OneOf(values) => view.one_of.clone_from(values),
        }
        v1::Dimension { setting, ..view }
    }
}

impl From<&StudyState> for v1::Study {
    fn from(studied: &StudyState) -> v1::Study {
        let study = &studied.study;
        let trial = |trial: &StudyTrial| v1::Trial {
            job: trial.job,
            values: study.space.iter().map(|dimension| dimension.setting.clone()).zip(trial.values.clone()).collect(),
            score: trial.score,
            is_finished: trial.is_finished,
        };
        v1::Study {
            name: study.name.clone(),
            settings: Some((&study.settings).into()),
            space: study.space.iter().map(Into::into).collect(),
            trials: study.trials,
            metric: study.metric.clone(),
            trial_results: studied.trials.iter().map(trial).collect(),
            best_job: studied.best_job.unwrap_or_default(),
            is_finished: studied.is_finished(),
            created_ms: studied.created_ms,
        }
    }
}

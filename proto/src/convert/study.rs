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
pub fn study_from_proto(study: v1::Study, algorithms: &AlgorithmRegistry) -> Result<Study> {
    Ok(Study {
        name: study.name,
        settings: algorithms.parse_settings(super::metadata::settings_from_proto(study.settings.as_ref()))?,
        space: study.space.into_iter().map(Into::into).collect(),
        trials: if study.trials == 0 { DEFAULT_TRIALS } else { study.trials },
        metric: if study.metric.is_empty() { DEFAULT_METRIC.to_owned() } else { study.metric },
    })
}

impl From<v1::Dimension> for SearchDimension {
    fn from(dimension: v1::Dimension) -> SearchDimension {
        let values = if dimension.one_of.is_empty() {
            SearchRange::Between { low: dimension.low, high: dimension.high, is_log: dimension.log }
        } else {
            SearchRange::OneOf(dimension.one_of)
        };
        SearchDimension { setting: dimension.setting, values }
    }
}

impl From<&SearchDimension> for v1::Dimension {
    fn from(dimension: &SearchDimension) -> v1::Dimension {
        let setting = dimension.setting.clone();
        match &dimension.values {
            SearchRange::Between { low, high, is_log } => {
                v1::Dimension { setting, low: *low, high: *high, log: *is_log, ..v1::Dimension::default() }
            }
            SearchRange::OneOf(values) => v1::Dimension { setting, one_of: values.clone(), ..v1::Dimension::default() },
        }
    }
}

/// Converts a trial, and labels each of its values with the setting that the study varies.
fn trial_to_proto(trial: &StudyTrial, study: &Study) -> v1::Trial {
    let settings = study.space.iter().map(|dimension| dimension.setting.clone());
    v1::Trial {
        job: trial.job,
        values: settings.zip(trial.values.clone()).collect(),
        score: trial.score,
        is_finished: trial.is_finished,
    }
}

impl From<&StudyState> for v1::Study {
    fn from(state: &StudyState) -> v1::Study {
        let study = &state.study;
        v1::Study {
            name: study.name.clone(),
            settings: Some((&study.settings).into()),
            space: study.space.iter().map(Into::into).collect(),
            trials: study.trials,
            metric: study.metric.clone(),
            trial_results: state.trials.iter().map(|trial| trial_to_proto(trial, study)).collect(),
            best_job: state.best_job.unwrap_or_default(),
            is_finished: state.is_finished(),
            created_ms: state.created_ms,
        }
    }
}

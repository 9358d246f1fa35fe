//! Studies, which search for the best hyperparameters of a model.

use crate::external_schemas;
use docent_types::study::{self, SearchDimension, SearchRange, StudyState};
use docent_types::training::RawSettings;
use docent_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `PUT /v1/studies/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"space": {"dim": {"one_of": [32, 64, 128]}}, "trials": 3, "metric": "ndcg@20"})))]
pub struct StartStudyRequest {
    /// The fixed settings, and the values of the searched settings in the first trial.
    #[serde(default)]
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// The search range of each searched setting, by name: 1 to 16 numeric settings.
    pub space: BTreeMap<String, SearchRangeSpec>,
    /// Number of trials, 1 to 100. Default: 20.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trials: Option<u32>,
    /// Metric to maximize: `ndcg`, `recall`, `hr`, `mrr` or `map`, each `@10` or `@20`. Default: `ndcg@20`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

/// The values that a study tries for one setting: either `low` and `high`, or `one_of`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchRangeSpec {
    /// Lower bound of the search range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub low: Option<f64>,
    /// Upper bound of the search range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub high: Option<f64>,
    /// Samples on a logarithmic scale, which requires `low` to be above 0. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<bool>,
    /// The values to choose from, at most 32.
    #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
    pub one_of: Option<Vec<f64>>,
}

impl SearchRangeSpec {
    /// Converts the range into the search dimension for `setting`.
    ///
    /// # Errors
    /// `Invalid` unless the fields describe either an interval or a choice of values.
    pub fn into_dimension(self, setting: String) -> Result<SearchDimension> {
        let values = match (self.low.zip(self.high), self.one_of) {
            (Some((low, high)), None) => SearchRange::Between { low, high, is_log: self.log.unwrap_or(false) },
            (None, Some(values)) if self.log.is_none() && self.low.is_none() && self.high.is_none() => {
                SearchRange::OneOf(values)
            }
            _ => {
                let message = format!("{setting} needs low and high (and optionally log), or one_of");
                return Err(Error::invalid("space", message));
            }
        };
        Ok(SearchDimension { setting, values })
    }
}

impl From<&SearchRange> for SearchRangeSpec {
    fn from(values: &SearchRange) -> SearchRangeSpec {
        match values {
            SearchRange::Between { low, high, is_log } => {
                SearchRangeSpec { low: Some(*low), high: Some(*high), log: Some(*is_log), one_of: None }
            }
            SearchRange::OneOf(values) => {
                SearchRangeSpec { one_of: Some(values.clone()), ..SearchRangeSpec::default() }
            }
        }
    }
}

/// A hyperparameter search and its trials.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Study {
    pub name: String,
    /// The fixed settings, and the values of the searched settings in the first trial.
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Settings that are searched, by name.
    pub space: BTreeMap<String, SearchRangeSpec>,
    /// Total number of trials.
    pub trials: u32,
    /// The metric to maximize.
    pub metric: String,
    /// The trials started so far, in order.
    pub trial_results: Vec<Trial>,
    /// Id of the final job, which trains with the best settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub best_job: Option<u64>,
    /// Whether the study has finished.
    pub is_finished: bool,
    /// Start time in milliseconds since 1970.
    pub created_ms: i64,
}

/// One trial of a study.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Trial {
    /// Id of its job.
    pub job: u64,
    /// Values of the searched settings. Empty for the first trial, which uses the settings as given.
    pub values: BTreeMap<String, f64>,
    /// The trial's value of the study's metric.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<f64>,
    /// Whether its job has finished.
    pub is_finished: bool,
}

/// All studies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListStudiesResponse {
    /// Studies, by name.
    pub studies: Vec<Study>,
}

impl From<StudyState> for Study {
    fn from(state: StudyState) -> Study {
        let is_finished = state.is_finished();
        let StudyState { study, trials, best_job, created_ms } = state;

        let mut trial_results = Vec::with_capacity(trials.len());
        for study::StudyTrial { job, values, score, is_finished } in trials {
            let setting_names = study.space.iter().map(|dimension| dimension.setting.clone());
            trial_results.push(Trial { job, values: setting_names.zip(values).collect(), score, is_finished });
        }
        let space =
            study.space.iter().map(|dimension| (dimension.setting.clone(), (&dimension.values).into())).collect();

        Study {
            name: study.name,
            settings: (&study.settings).into(),
            space,
            trials: study.trials,
            metric: study.metric,
            trial_results,
            best_job,
            is_finished,
            created_ms,
        }
    }
}

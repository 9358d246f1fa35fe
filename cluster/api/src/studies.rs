//! Studies: searches for the best settings of a model.

use crate::empty::Empty;
use crate::endpoint::Endpoint;
use crate::external_schemas;
use docent_types::study::{self, SearchDimension, SearchRange, StudyState};
use docent_types::training::RawSettings;
use docent_types::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `PUT /v1/studies/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartStudyRequest {
    /// Settings that are not searched, and those of the first trial.
    #[serde(default)]
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Settings to search, by name: 1 to 16 numbers.
    pub space: BTreeMap<String, SearchRangeSpec>,
    /// Number of trials, 1 to 100. Default: 20.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trials: Option<u32>,
    /// Measure to make as large as possible: `ndcg`, `recall`, `hr`, `mrr` or `map`, each `@10` or `@20`. Default: `ndcg@20`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

/// Values of a setting that a study searches: `low` and `high`, or `one_of`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchRangeSpec {
    /// Lower bound of the search range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub low: Option<f64>,
    /// Upper bound of the search range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub high: Option<f64>,
    /// Searches by the logarithm; `low` is above 0 then. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<bool>,
    /// Choice of values, at most 32.
    #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
    pub one_of: Option<Vec<f64>>,
}

impl SearchRangeSpec {
    /// The dimension of a study that searches `setting` here.
    ///
    /// # Errors
    /// `Invalid` unless it is either a range or a choice.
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

/// Hyperparameter search and its trials.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Study {
    pub name: String,
    /// Settings that are not searched, and those of the first trial.
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Settings that are searched, by name.
    pub space: BTreeMap<String, SearchRangeSpec>,
    /// Number of trials in all.
    pub trials: u32,
    /// Measure that is to be as large as possible.
    pub metric: String,
    /// Trials so far, in their order.
    pub trial_results: Vec<Trial>,
    /// Id of the job that trains with the best settings in the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub best_job: Option<u64>,
    /// Whether nothing more will come of it.
    pub is_finished: bool,
    /// Milliseconds since 1970 when it was started.
    pub created_ms: i64,
}

/// Trial of a study.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Trial {
    /// Id of its job.
    pub job: u64,
    /// Values of the settings that are searched; empty of the first trial, which has the settings as they were given.
    pub values: BTreeMap<String, f64>,
    /// Value of the study's measure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<f64>,
    /// Whether its job is over.
    pub is_finished: bool,
}

/// All studies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListStudiesResponse {
    /// Studies, by name.
    pub studies: Vec<Study>,
}

impl From<StudyState> for Study {
    fn from(studied: StudyState) -> Study {
        let is_over = studied.is_finished();
        let StudyState { study, trials, best_job, created_ms } = studied;
        let names = || study.space.iter().map(|dimension| dimension.setting.clone());
        let tried = |trial: study::StudyTrial| Trial {
            job: trial.job,
            values: names().zip(trial.values).collect(),
            score: trial.score,
            is_finished: trial.is_finished,
        };
        Study {
            trial_results: trials.into_iter().map(tried).collect(),
            space: names().zip(study.space.iter().map(|dimension| (&dimension.values).into())).collect(),
            name: study.name,
            settings: (&study.settings).into(),
            trials: study.trials,
            metric: study.metric,
            best_job,
            is_finished: is_over,
            created_ms,
        }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/studies", "get_studies", "List the studies")
            .json_response::<ListStudiesResponse>("The studies"),
        Endpoint::put("/v1/studies/{name}", "start_study", "Start a study")
            .description(
                "Runs the trials one at a time, then trains with the best settings. At most 20 studies can exist.",
            )
            .body::<StartStudyRequest>()
            .json_response::<Study>("The study")
            .error_response(ErrorKind::Conflict, "A different study has this name, or there are already 20"),
        Endpoint::delete("/v1/studies/{name}", "delete_study", "Remove a study")
            .description("Cancels its trial.")
            .json_response::<Empty>("It is gone")
            .error_response(ErrorKind::NotFound, "There is no such study"),
    ]
}

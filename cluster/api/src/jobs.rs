//! Request and response bodies for training jobs.

use crate::endpoint::Endpoint;
use crate::external_schemas;
use docent_types::ErrorKind;
use docent_types::metadata::{self, JobState};
use docent_types::training::RawSettings;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// All jobs that are kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListJobsResponse {
    /// Jobs, in the order in which they were queued.
    pub jobs: Vec<Job>,
}

/// Training job with its settings and state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Job {
    pub id: u64,
    #[schema(value_type = external_schemas::JobState)]
    pub state: JobState,
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Number of the current attempt; a node that fails costs one.
    pub attempt: u64,
    /// Id of the node that drives the attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<u64>,
    /// Progress of the attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<JobProgress>,
    /// What the job is waiting for, such as another job or a busy processor. Only the list of jobs has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_reason: Option<String>,
    /// Error of the last failed attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Version of the model that it made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Milliseconds since 1970 when it was queued.
    pub created_ms: i64,
    /// Revision of the schema by which it reads events.
    pub schema_revision: u64,
    /// Course of one of the latest ten jobs: the last progress of each phase and epoch, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub progress_history: Vec<ProgressSample>,
}

/// Progress of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobProgress {
    /// Phase: `load`, `train`, `evaluate`, `refit`, `publish` and others.
    pub phase: String,
    /// Epoch, from 1.
    pub epoch: u32,
    /// Number of epochs.
    pub epochs: u32,
    /// Value of the objective, where it is known.
    pub loss: Option<f64>,
    /// Seconds since the attempt began.
    pub seconds: f64,
    /// Bytes that nodes exchanged so far.
    pub bytes: u64,
}

impl From<metadata::JobProgress> for JobProgress {
    fn from(progress: metadata::JobProgress) -> JobProgress {
        let metadata::JobProgress { phase, epoch, epochs, loss, seconds, bytes } = progress;
        JobProgress { phase, epoch, epochs, loss, seconds, bytes }
    }
}

/// Progress of a job at the end of a phase or an epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProgressSample {
    pub phase: String,
    /// Epoch, from 1.
    pub epoch: u32,
    /// Number of epochs.
    pub epochs: u32,
    /// Value of the objective, where it is known.
    pub loss: Option<f64>,
    /// Seconds since the attempt began.
    pub seconds: f64,
    /// Bytes that nodes exchanged so far.
    pub bytes: u64,
    /// Seconds that nodes waited for the slowest one so far, summed over nodes.
    pub waited_seconds: f64,
    /// Number of nodes at work.
    pub workers: u32,
}

impl From<metadata::ProgressSample> for ProgressSample {
    fn from(step: metadata::ProgressSample) -> ProgressSample {
        let metadata::ProgressSample { progress, waited_seconds, workers: hosts } = step;
        let metadata::JobProgress { phase, epoch, epochs, loss, seconds, bytes } = progress;
        ProgressSample { phase, epoch, epochs, loss, seconds, bytes, waited_seconds, workers: hosts }
    }
}

impl From<metadata::TrainingJob> for Job {
    fn from(job: metadata::TrainingJob) -> Job {
        Job {
            id: job.id,
            state: job.state,
            settings: (&job.settings).into(),
            attempt: job.epoch,
            driver: job.driver.map(|node| node.0),
            progress: job.progress.map(Into::into),
            waiting_reason: None,
            error: job.error,
            version: job.version,
            created_ms: job.created_ms,
            schema_revision: job.schema_revision,
            progress_history: Vec::new(),
        }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/jobs", "get_jobs", "List the training jobs").json_response::<ListJobsResponse>("The jobs"),
        Endpoint::post("/v1/jobs", "start_training", "Queue a training job")
            .description(
                "`{}` trains a hybrid with settings derived from the data, or a blend if the data has only ids.",
            )
            .body::<external_schemas::TrainSettings>()
            .json_response::<Job>("The queued job")
            .error_response(ErrorKind::Conflict, "The current state of the cluster does not allow it"),
        Endpoint::post("/v1/jobs/{job}:cancel", "cancel_job", "Cancel a training job")
            .json_response::<Job>("The cancelled job")
            .error_response(ErrorKind::NotFound, "There is no such job")
            .error_response(ErrorKind::Conflict, "It is over"),
    ]
}

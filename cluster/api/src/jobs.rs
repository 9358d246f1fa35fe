//! Request and response bodies for training jobs.

use crate::comparisons::Comparison;
use crate::external_schemas;
use crate::model_uploads::ModelImport;
use docent_types::metadata::{self, JobState};
use docent_types::training::RawSettings;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A page of the training jobs that the cluster retains.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListJobsResponse {
    /// Jobs, in the order in which they were queued.
    pub jobs: Vec<Job>,
    /// Value of `cursor` for the next page. It is absent on the last page, and only there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A training job with its settings and state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Job {
    pub id: u64,
    #[schema(value_type = external_schemas::JobState)]
    pub state: JobState,
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// The imported item vectors that it uses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_vectors: Option<ModelImport>,
    /// The imported ranker that it uses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_ranker: Option<ModelImport>,
    /// Number of the current attempt. A job starts a new attempt when one of its nodes fails.
    pub attempt: u64,
    /// Id of the node that drives the attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<u64>,
    /// Progress of the attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<JobProgress>,
    /// What the job is waiting for, such as another job or a busy processor. Present only in responses to `GET`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_reason: Option<String>,
    /// Why the job trains from scratch although it asks to continue from an earlier version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_run_reason: Option<String>,
    /// Error of the last failed attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Version of the model that the job produced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// What the job compares, if it produces no version. It then has an attempt for each candidate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
    /// Time at which the job was queued, in milliseconds since 1970.
    pub created_ms: i64,
    /// Revision of the schema with which the job interprets events.
    pub schema_revision: u64,
    /// The final progress of each phase and epoch, oldest first. Present only for the latest ten jobs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub progress_history: Vec<ProgressSample>,
}

/// Progress of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobProgress {
    /// Phase: `load`, `shuffle`, `train_for_evaluation`, `count_pairs_for_evaluation`, `fit_ranker`, `evaluate`,
    /// `train`, `count_pairs` or `publish`. Phases repeat for each model that the job trains.
    pub phase: String,
    /// The step of the job, from 1. It never falls within an attempt.
    pub step: u32,
    /// The number of steps in the job.
    pub steps: u32,
    /// The step in words, such as "counting item pairs". The wording may change between releases.
    pub activity: String,
    /// Estimated share of the job's work that is done, from 0 to 1. It never falls within an attempt.
    pub share: f64,
    /// Estimated seconds until the job has finished, without the staging of its version, if known.
    pub remaining_seconds: Option<f64>,
    /// Epoch, from 1.
    pub epoch: u32,
    /// Number of epochs.
    pub epochs: u32,
    /// Value of the training objective, if known.
    pub loss: Option<f64>,
    /// Seconds since the attempt began.
    pub seconds: f64,
    /// Bytes that nodes exchanged so far.
    pub bytes: u64,
}

impl From<metadata::JobProgress> for JobProgress {
    fn from(progress: metadata::JobProgress) -> JobProgress {
        let metadata::JobProgress {
            phase,
            step,
            steps,
            activity,
            share,
            remaining_seconds,
            epoch,
            epochs,
            loss,
            seconds,
            bytes,
        } = progress;
        JobProgress { phase, step, steps, activity, share, remaining_seconds, epoch, epochs, loss, seconds, bytes }
    }
}

/// Progress of a job at the end of a phase or an epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProgressSample {
    pub phase: String,
    /// The step of the job, from 1. It never falls within an attempt.
    pub step: u32,
    /// The number of steps in the job.
    pub steps: u32,
    /// The step in words, such as "counting item pairs". The wording may change between releases.
    pub activity: String,
    /// Epoch, from 1.
    pub epoch: u32,
    /// Number of epochs.
    pub epochs: u32,
    /// Value of the training objective, if known.
    pub loss: Option<f64>,
    /// Seconds since the attempt began.
    pub seconds: f64,
    /// Bytes that nodes exchanged so far.
    pub bytes: u64,
    /// Seconds that nodes waited for the slowest one so far, summed over nodes.
    pub waited_seconds: f64,
    /// Number of nodes that work on the job.
    pub workers: u32,
}

impl From<metadata::ProgressSample> for ProgressSample {
    fn from(sample: metadata::ProgressSample) -> ProgressSample {
        let metadata::ProgressSample { progress, waited_seconds, workers } = sample;
        let metadata::JobProgress { phase, step, steps, activity, epoch, epochs, loss, seconds, bytes, .. } = progress;
        ProgressSample { phase, step, steps, activity, epoch, epochs, loss, seconds, bytes, waited_seconds, workers }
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
            full_run_reason: job.full_run_reason,
            error: job.error,
            version: job.version,
            comparison: job.comparison.as_deref().map(Into::into),
            created_ms: job.created_ms,
            schema_revision: job.schema_revision,
            imported_vectors: job.settings.imports.vectors.map(Into::into),
            imported_ranker: job.settings.imports.ranker.map(Into::into),
            progress_history: Vec::new(),
        }
    }
}

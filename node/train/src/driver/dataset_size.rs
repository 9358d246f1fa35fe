//! Measures the size of the training data, from which a job's settings are derived.
use super::{JobContext, TrainingDriver, close_sessions};
use crate::{
    JobPlan, TrainError, TrainRequest, TrainingProgress,
    message::{OpenSessionRequest, WorkerTransport},
    plan::{DatasetCounts, EVALUATION_RUN},
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

impl TrainingDriver {
    /// Counts the training data of the job's first run, after the holdout split. The workers keep the users that they
    /// load, and the job itself reuses them because it has the same id and job epoch.
    ///
    /// # Errors
    /// The same as [`TrainingDriver::run`].
    pub async fn count_dataset(
        &self,
        plan: &JobPlan,
        transport: Arc<dyn WorkerTransport>,
        progress: impl Fn(TrainingProgress) + Send + Sync,
        cancel: &CancellationToken,
    ) -> Result<DatasetCounts, TrainError> {
        plan.validate()?;
        let mut job = JobContext::new(self, plan, &*transport, &progress, cancel)?;
        let counts = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(TrainError::Cancelled),
            counts = job.count_dataset() => counts,
        };
        if counts.is_err() {
            close_sessions(plan, &*transport).await;
        }
        counts
    }
}

impl JobContext<'_> {
    async fn count_dataset(&mut self) -> Result<DatasetCounts, TrainError> {
        let request = OpenSessionRequest { is_count_only: true, ..self.open_session_request(EVALUATION_RUN) };
        let key = request.key;
        self.is_counting = true;
        self.run = self.steps().first_run();
        let counts = self.load_users(request).await?;
        let mut counts = self.select_items(key, counts).await?;
        let (item_counts, content_counts) = self.shuffle(TrainRequest::Shuffle(key)).await?;
        counts.has_side_information |= content_counts.iter().flat_map(|sum| &sum.value).any(|count| *count > 0.0);
        counts.items = item_counts.iter().map(|count| u64::from(*count)).sum();
        Ok(counts)
    }
}

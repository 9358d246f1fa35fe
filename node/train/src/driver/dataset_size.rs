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
    /// Counts what the measured model of a job is trained on, or the only one where nothing is held out; the plan's algorithm does not matter. Hosts
    /// keep the users that they read for the job itself, which has the same job and epoch.
    ///
    /// # Errors
    /// As [`TrainingDriver::run`].
    pub async fn count_dataset(
        &self,
        plan: &JobPlan,
        peers: Arc<dyn WorkerTransport>,
        progress: impl Fn(TrainingProgress) + Send + Sync,
        cancel: &CancellationToken,
    ) -> Result<DatasetCounts, TrainError> {
        plan.validate()?;
        let mut job = JobContext::new(self, plan, &*peers, &progress, cancel)?;
        let counts = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(TrainError::Cancelled),
            counts = job.count_dataset() => counts,
        };
        if counts.is_err() {
            close_sessions(plan, &*peers).await;
        }
        counts
    }
}

impl JobContext<'_> {
    async fn count_dataset(&mut self) -> Result<DatasetCounts, TrainError> {
        let open = OpenSessionRequest { is_count_only: true, ..self.open_session_request(EVALUATION_RUN) };
        let key = open.key;
        let counts = self.load_users(open).await?;
        let mut counts = self.select_items(key, counts).await?;
        let (items, with_content) = self.shuffle(TrainRequest::Shuffle(key)).await?;
        counts.has_side_information |= with_content.iter().flat_map(|sum| &sum.value).any(|items| *items > 0.0);
        counts.items = items.iter().map(|count| u64::from(*count)).sum();
        Ok(counts)
    }
}

//! Measures the size of the training data, from which a job's settings are derived.
use super::{Driver, Job, close};
use crate::{
    Error, JobPlan, Progress, TrainRequest,
    message::{Open, Peers},
    plan::{Counts, MEASURE},
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

impl Driver {
    /// Counts what the measured model of a job is trained on, or the only one where nothing is held out; the plan's algorithm does not matter. Hosts
    /// keep the users that they read for the job itself, which has the same job and epoch.
    ///
    /// # Errors
    /// As [`Driver::run`].
    pub async fn size(
        &self,
        plan: &JobPlan,
        peers: Arc<dyn Peers>,
        progress: impl Fn(Progress) + Send + Sync,
        cancel: &CancellationToken,
    ) -> Result<Counts, Error> {
        plan.validate()?;
        let mut job = Job::new(self, plan, &*peers, &progress, cancel)?;
        let counts = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(Error::Cancelled),
            counts = job.size() => counts,
        };
        if counts.is_err() {
            close(plan, &*peers).await;
        }
        counts
    }
}

impl Job<'_> {
    async fn size(&mut self) -> Result<Counts, Error> {
        let open = Open { is_count: true, ..self.open(MEASURE) };
        let key = open.key;
        let counts = self.load(open).await?;
        let mut counts = self.admit(key, counts).await?;
        let (items, with_content) = self.linked(TrainRequest::Link(key)).await?;
        counts.is_beyond_ids |= with_content.iter().flat_map(|sum| &sum.value).any(|items| *items > 0.0);
        counts.items = items.iter().map(|count| u64::from(*count)).sum();
        Ok(counts)
    }
}

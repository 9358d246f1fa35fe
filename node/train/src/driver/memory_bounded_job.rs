//! Restarts a job that does not fit in a node's memory, each time without more of the longest-inactive users.
use super::{TrainingDriver, unexpected_response};
use crate::{
    JobPlan, JobResult, TrainError, TrainRequest, TrainResponse, TrainingProgress, WorkerAssignment, WorkerTransport,
    activity_cutoff::{ActivityCutoff, ActivitySample},
    blob,
    plan::DatasetCounts,
    wire,
};
use docent_types::DAY_MS;
use docent_types::quality::left_out_users::{INACTIVE_SINCE_METRIC, LEFT_OUT_USERS_METRIC};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// One attempt of a job, which fails for lack of memory only if the smallest share of its users does not fit.
pub struct MemoryBoundedJob {
    pub plan: JobPlan,
    driver: TrainingDriver,
    transport: Arc<dyn WorkerTransport>,
    progress: Box<dyn Fn(TrainingProgress) + Send + Sync>,
    cancel: CancellationToken,
    /// See [`TrainRequest::SampleActivity`].
    latest_time_ms: i64,
    /// One for each virtual worker, from the first restart on.
    samples: Vec<ActivitySample>,
}

impl MemoryBoundedJob {
    /// Prepares the attempt. `now_ms` only serves to recognize timestamps in the future.
    pub fn new(
        driver: TrainingDriver,
        plan: JobPlan,
        transport: Arc<dyn WorkerTransport>,
        progress: Box<dyn Fn(TrainingProgress) + Send + Sync>,
        cancel: CancellationToken,
        now_ms: i64,
    ) -> Self {
        // The end of tomorrow allows for wrong time zones, and is the same for all attempts of one day.
        let latest_time_ms = (now_ms / DAY_MS + 2).saturating_mul(DAY_MS);
        Self { plan, driver, transport, progress, cancel, latest_time_ms, samples: Vec::new() }
    }

    /// Like [`TrainingDriver::count_dataset`], for the users that can be loaded.
    pub async fn count_dataset(&mut self) -> Result<DatasetCounts, TrainError> {
        loop {
            let counts =
                self.driver.count_dataset(&self.plan, self.transport.clone(), &*self.progress, &self.cancel).await;
            let Err(TrainError::OutOfMemory { node, reason }) = counts else { return counts };
            self.leave_out_more_users(node, reason).await?;
        }
    }

    /// Like [`TrainingDriver::run`]. The result's metrics say who was left out.
    pub async fn run(&mut self) -> Result<JobResult, TrainError> {
        let mut result = loop {
            let result =
                self.driver.run(self.plan.clone(), self.transport.clone(), &*self.progress, self.cancel.clone()).await;
            let Err(TrainError::OutOfMemory { node, reason }) = result else { break result? };
            self.leave_out_more_users(node, reason).await?;
        };
        if let Some(cutoff) = self.plan.activity_cutoff {
            let left_out_users = cutoff.user_count.saturating_sub(result.counts.users);
            result.metrics.insert(LEFT_OUT_USERS_METRIC.to_owned(), left_out_users as f64);
            result.metrics.insert(INACTIVE_SINCE_METRIC.to_owned(), cutoff.inactive_since_ms() as f64);
        }
        Ok(result)
    }

    /// Moves the plan to the next cutoff, or fails with the `reason` that `node` gave if there is none.
    async fn leave_out_more_users(&mut self, node: u64, mut reason: String) -> Result<(), TrainError> {
        if self.samples.is_empty() {
            let user_nodes = self.plan.assignment.user_nodes();
            let by_node = try_join_all(user_nodes.into_iter().map(|node| self.sample_activity(node))).await?;
            let by_virtual_worker: BTreeMap<u16, ActivitySample> = by_node.into_iter().flatten().collect();
            self.samples = by_virtual_worker.into_values().collect();
        }
        let Some(cutoff) = ActivityCutoff::choose(&self.samples, self.plan.restart_count(), self.latest_time_ms) else {
            if let Some(last) = self.plan.activity_cutoff {
                reason = format!("even with only {} % of the users, {reason}", last.kept_percent);
            }
            return Err(TrainError::OutOfMemory { node, reason });
        };
        tracing::warn!(
            job = self.plan.job,
            node,
            %reason,
            kept_percent = cutoff.kept_percent,
            "not enough memory; restarting the training job with the most recently active users"
        );
        if let Some(checkpoints) = &mut self.plan.checkpoints {
            checkpoints.input_hash = *blake3::keyed_hash(&checkpoints.input_hash, &wire::encode(&cutoff)).as_bytes();
        }
        self.plan.activity_cutoff = Some(cutoff);
        *self.driver.reported_share.lock() = 0.0;
        Ok(())
    }

    /// Samples a node's virtual workers one after the other, so that it holds the users of only one at a time.
    async fn sample_activity(&self, node: u64) -> Result<Vec<(u16, ActivitySample)>, TrainError> {
        let mut samples = Vec::new();
        for virtual_worker in WorkerAssignment::virtual_workers_on(&self.plan.assignment.users, node) {
            if self.cancel.is_cancelled() {
                return Err(TrainError::Cancelled);
            }
            let request = TrainRequest::SampleActivity {
                job: self.plan.job,
                job_epoch: self.plan.job_epoch,
                virtual_worker,
                latest_time_ms: self.latest_time_ms,
            };
            let response = blob::retry(|| self.transport.call(node, request.clone(), self.plan.phase_timeout)).await?;
            let TrainResponse::ActivitySampled(sample) = response else { return Err(unexpected_response(node)) };
            samples.push((virtual_worker, sample));
        }
        Ok(samples)
    }
}

//! The driver's side of checkpoints: saving one between steps, and resuming from one in a later attempt.
use super::{CLOSE_TIMEOUT, EvaluationResults, JobContext, ShuffledInput, unexpected_response};
use crate::{
    CheckpointPlan, TrainError, TrainRequest, TrainResponse, VIRTUAL_WORKERS, WorkerAssignment,
    message::{CheckpointBarrier, CheckpointInfo, PartialSums},
    wire,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The driver's own state, which is stored with every checkpoint.
#[derive(Serialize, Deserialize)]
struct DriverState {
    evaluation_results: EvaluationResults,
    bytes_pulled: u64,
    /// The algorithm's encoded driver state. Empty before its first step.
    trainer_state: Vec<u8>,
}

/// A complete checkpoint from an earlier attempt.
pub struct SavedCheckpoint {
    barrier: CheckpointBarrier,
    driver_state: DriverState,
    /// The node that stores each virtual worker's state.
    holders: WorkerAssignment,
}

impl SavedCheckpoint {
    /// Returns the run that was in progress.
    pub fn run(&self) -> u8 {
        self.barrier.run
    }

    /// Returns the results of the runs that had already finished.
    pub fn evaluation_results(&self) -> &EvaluationResults {
        &self.driver_state.evaluation_results
    }
}

/// The point from which an algorithm starts or resumes training.
pub struct ResumePoint {
    /// The number of steps that are already done.
    pub step: u32,
    /// The partial sums that the workers computed over their initial or restored state.
    pub sums: PartialSums,
    trainer_state: Vec<u8>,
}

impl ResumePoint {
    /// Decodes the state that was passed to [`JobContext::save_checkpoint_if_due`], or returns the default before the
    /// first step.
    pub fn trainer_state<T: DeserializeOwned + Default>(&self) -> Result<T, TrainError> {
        if self.trainer_state.is_empty() {
            return Ok(T::default());
        }
        postcard::from_bytes(&self.trainer_state)
            .map_err(|error| TrainError::Internal(format!("cannot decode the driver state of a checkpoint: {error}")))
    }
}

impl JobContext<'_> {
    /// Returns the latest checkpoint for this input of which every state is still stored on some reachable node.
    pub async fn find_latest_checkpoint(&self) -> Option<SavedCheckpoint> {
        let checkpoints = self.plan.checkpoints.as_ref()?;
        let request = TrainRequest::ListCheckpoints { job: self.plan.job };
        let calls = checkpoints.nodes.iter().map(|node| {
            let response = self.transport.call(*node, request.clone(), CLOSE_TIMEOUT);
            async move { (*node, response.await) }
        });

        let mut copies_by_barrier: BTreeMap<CheckpointBarrier, Vec<(u64, CheckpointInfo)>> = BTreeMap::new();
        for (node, response) in join_all(calls).await {
            let Ok(TrainResponse::Checkpoints(stored)) = response else { continue };
            for checkpoint in stored {
                if checkpoint.barrier.input_hash == checkpoints.input_hash {
                    copies_by_barrier.entry(checkpoint.barrier).or_default().push((node, checkpoint));
                }
            }
        }
        copies_by_barrier.into_iter().rev().find_map(|(barrier, copies)| self.complete_checkpoint(barrier, &copies))
    }

    /// Chooses a node to read each state of a checkpoint from. Returns `None` if any state is missing.
    fn complete_checkpoint(
        &self,
        barrier: CheckpointBarrier,
        copies: &[(u64, CheckpointInfo)],
    ) -> Option<SavedCheckpoint> {
        let sides = if barrier.step == 0 {
            &[][..]
        } else {
            self.algorithm.checkpointed_sides(&self.open_session_request(barrier.run))
        };
        let mut holders = self.plan.assignment.clone();
        for side in sides {
            for virtual_worker in 0..VIRTUAL_WORKERS {
                let assigned_node = self.plan.assignment.node_for(*side, virtual_worker)?;
                let candidates: Vec<u64> = copies
                    .iter()
                    .filter(|(_, copy)| copy.has_state(*side, virtual_worker))
                    .map(|(node, _)| *node)
                    .collect();
                // Prefer the node that needs the state, which saves a transfer.
                let holder = if candidates.contains(&assigned_node) { assigned_node } else { *candidates.first()? };
                holders.assign(*side, virtual_worker, holder);
            }
        }
        let (_, copy) = copies.first()?;
        Some(SavedCheckpoint { barrier, driver_state: postcard::from_bytes(&copy.driver_state).ok()?, holders })
    }

    /// Resumes from `saved` if there is a readable checkpoint. Otherwise starts at step 0 with `sums`, which the
    /// workers computed over their initial rows.
    pub(super) async fn resume_or_start(
        &mut self,
        input: &ShuffledInput,
        sums: PartialSums,
        saved: Option<SavedCheckpoint>,
    ) -> Result<ResumePoint, TrainError> {
        if let Some(saved) = saved {
            let step = saved.barrier.step;
            // Keep the evaluation results even if the restore fails, or the model would go live unevaluated.
            self.evaluation_results.clone_from(saved.evaluation_results());
            match self.restore(input, sums, saved).await {
                Ok(start) => {
                    tracing::info!(job = self.plan.job, step, "resuming training from a checkpoint");
                    return Ok(start);
                }
                Err(
                    error @ (TrainError::Input(_)
                    | TrainError::Sink(_)
                    | TrainError::OutOfOrder { .. }
                    | TrainError::Malformed { .. }),
                ) => {
                    tracing::warn!(job = self.plan.job, step, %error, "cannot restore the checkpoint; starting over");
                }
                Err(error) => return Err(error),
            }
            // A failed restore may have overwritten some rows. Repeating the shuffle initializes them again.
            let (_, sums) = self.shuffle(TrainRequest::Shuffle(input.key)).await?;
            return Ok(ResumePoint { step: 0, sums, trainer_state: Vec::new() });
        }
        if !self.is_evaluation_run(self.run) && !self.evaluation_results.reports.is_empty() {
            // Save the evaluation results now, so that a later attempt need not repeat the evaluation run.
            self.save_checkpoint(input, 0, Vec::new()).await;
        }
        Ok(ResumePoint { step: 0, sums, trainer_state: Vec::new() })
    }

    async fn restore(
        &mut self,
        input: &ShuffledInput,
        mut sums: PartialSums,
        saved: SavedCheckpoint,
    ) -> Result<ResumePoint, TrainError> {
        let SavedCheckpoint { barrier, driver_state, holders } = saved;
        if barrier.step > 0 {
            sums.clear();
            let request =
                TrainRequest::RestoreCheckpoint { key: input.key, barrier, holders, items: input.item_counts.clone() };
            for (node, response) in self.broadcast(&self.plan.assignment.nodes(), &request).await? {
                let TrainResponse::Summed { sums: worker_sums, bytes_pulled } = response else {
                    return Err(unexpected_response(node));
                };
                sums.extend(worker_sums);
                self.bytes_pulled += bytes_pulled;
            }
        }
        self.bytes_pulled += driver_state.bytes_pulled;
        Ok(ResumePoint { step: barrier.step, sums, trainer_state: driver_state.trainer_state })
    }

    /// Saves a checkpoint after `step` if the checkpoint interval has elapsed. `trainer_state` is returned by
    /// [`ResumePoint::trainer_state`] when a later attempt resumes.
    pub async fn save_checkpoint_if_due(
        &mut self,
        input: &ShuffledInput,
        step: u32,
        trainer_state: &(impl Serialize + Sync),
    ) {
        let interval = self.plan.checkpoints.as_ref().map(|checkpoints| checkpoints.interval);
        if interval.is_some_and(|interval| self.now().saturating_sub(self.last_checkpoint_at) >= interval) {
            self.save_checkpoint(input, step, wire::encode(trainer_state)).await;
        }
    }

    /// Saves a checkpoint. A failure is only logged: if a worker is really lost, the next step fails the job.
    async fn save_checkpoint(&mut self, input: &ShuffledInput, step: u32, trainer_state: Vec<u8>) {
        let Some(CheckpointPlan { input_hash, checkpoint_replicas, .. }) = &self.plan.checkpoints else {
            return;
        };
        let driver_state = wire::encode(&DriverState {
            evaluation_results: self.evaluation_results.clone(),
            bytes_pulled: self.bytes_pulled,
            trainer_state,
        });
        let barrier = CheckpointBarrier { run: input.key.run, step, input_hash: *input_hash };
        let request = TrainRequest::SaveCheckpoint {
            key: input.key,
            barrier,
            checkpoint_replicas: checkpoint_replicas.clone(),
            driver_state: driver_state.into(),
        };
        if let Err(error) = self.exchange(&self.plan.nodes(), &request).await
            && !self.cancel.is_cancelled()
        {
            tracing::warn!(job = self.plan.job, step, %error, "cannot save a checkpoint; continuing without it");
        }
        self.last_checkpoint_at = self.now();
    }
}

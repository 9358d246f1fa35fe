//! Keeping what is done at a barrier, and finding it again in another attempt.
use super::{CLOSE_TIMEOUT, EvaluationResults, JobContext, ShuffledInput, unexpected_response};
use crate::{
    CheckpointPlan, TrainError, TrainRequest, TrainResponse, VIRTUAL_WORKERS, WorkerAssignment,
    message::{CheckpointBarrier, CheckpointInfo, MatrixSide, PartialSums},
    wire,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The driver's own state at a barrier.
#[derive(Serialize, Deserialize)]
struct DriverState {
    evaluation_results: EvaluationResults,
    bytes_pulled: u64,
    /// The family's; empty before its first step.
    trainer_state: Vec<u8>,
}

/// A whole checkpoint of an earlier attempt.
pub struct SavedCheckpoint {
    barrier: CheckpointBarrier,
    driver_state: DriverState,
    /// The node with the state of each virtual worker.
    holders: WorkerAssignment,
}

impl SavedCheckpoint {
    /// The run that was under way.
    pub fn run(&self) -> u8 {
        self.barrier.run
    }

    /// The results of the runs before it.
    pub fn evaluation_results(&self) -> &EvaluationResults {
        &self.driver_state.evaluation_results
    }
}

/// The point from which a family trains.
pub struct ResumePoint {
    /// Steps that are done.
    pub step: u32,
    /// The hosts' sums of their state as it is.
    pub sums: PartialSums,
    trainer_state: Vec<u8>,
}

impl ResumePoint {
    /// The notes that were given to [`JobContext::keep_if_due`]; their default before the first step.
    pub fn trainer_state<T: DeserializeOwned + Default>(&self) -> Result<T, TrainError> {
        if self.trainer_state.is_empty() {
            return Ok(T::default());
        }
        postcard::from_bytes(&self.trainer_state)
            .map_err(|error| TrainError::Internal(format!("the notes of a checkpoint: {error}")))
    }
}

impl JobContext<'_> {
    /// The latest barrier of an earlier attempt on this input of which everything is still on some node.
    pub async fn find_latest_checkpoint(&self) -> Option<SavedCheckpoint> {
        let checkpoints = self.plan.checkpoints.as_ref()?;
        let request = TrainRequest::ListCheckpoints { job: self.plan.job };
        let asked = checkpoints.nodes.iter().map(|node| {
            let answer = self.transport.call(*node, request.clone(), CLOSE_TIMEOUT);
            async move { (*node, answer.await) }
        });
        let mut found: BTreeMap<CheckpointBarrier, Vec<(u64, CheckpointInfo)>> = BTreeMap::new();
        for (node, answer) in join_all(asked).await {
            let Ok(TrainResponse::Checkpoints(kept)) = answer else { continue };
            for checkpoint in kept.into_iter().filter(|kept| kept.barrier.input_hash == checkpoints.input_hash) {
                found.entry(checkpoint.barrier).or_default().push((node, checkpoint));
            }
        }
        found.into_iter().rev().find_map(|(barrier, copies)| self.complete_checkpoint(barrier, &copies))
    }

    /// Finds a holder for every state at a barrier; `None` if any is missing.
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
            for vworker in 0..VIRTUAL_WORKERS {
                let has = |copy: &CheckpointInfo| match side {
                    MatrixSide::Users => copy.users.contains(&vworker),
                    MatrixSide::Items => copy.items.contains(&vworker),
                };
                let host = self.plan.assignment.node_for(*side, vworker)?;
                let who: Vec<u64> = copies.iter().filter(|(_, copy)| has(copy)).map(|(node, _)| *node).collect();
                // Best where it is needed.
                let holder = if who.contains(&host) { host } else { *who.first()? };
                holders.assign(*side, vworker, holder);
            }
        }
        let (_, copy) = copies.first()?;
        Some(SavedCheckpoint { barrier, driver_state: postcard::from_bytes(&copy.driver_state).ok()?, holders })
    }

    /// Takes up what an earlier attempt left; without it, or where it cannot be read, a run starts from `sums`, those of the first rows.
    pub(super) async fn resume_or_start(
        &mut self,
        linked: &ShuffledInput,
        sums: PartialSums,
        saved: Option<SavedCheckpoint>,
    ) -> Result<ResumePoint, TrainError> {
        if let Some(saved) = saved {
            let step = saved.barrier.step;
            // What was measured does not hang on the states: without it the model would go live unmeasured.
            self.evaluation_results.clone_from(saved.evaluation_results());
            match self.restore(linked, sums, saved).await {
                Ok(start) => {
                    tracing::info!(job = self.plan.job, step, "training goes on from a checkpoint");
                    return Ok(start);
                }
                Err(
                    error @ (TrainError::Input(_)
                    | TrainError::Sink(_)
                    | TrainError::OutOfOrder { .. }
                    | TrainError::Malformed { .. }),
                ) => {
                    tracing::warn!(job = self.plan.job, step, %error, "a checkpoint is of no use; training starts anew");
                }
                Err(error) => return Err(error),
            }
            let (_, sums) = self.shuffle(TrainRequest::Shuffle(linked.key)).await?;
            return Ok(ResumePoint { step: 0, sums, trainer_state: Vec::new() });
        }
        if !self.is_evaluation_run(self.run) && !self.evaluation_results.reports.is_empty() {
            // What was measured need not be measured again.
            self.save_checkpoint(linked, 0, Vec::new()).await;
        }
        Ok(ResumePoint { step: 0, sums, trainer_state: Vec::new() })
    }

    async fn restore(
        &mut self,
        linked: &ShuffledInput,
        mut sums: PartialSums,
        saved: SavedCheckpoint,
    ) -> Result<ResumePoint, TrainError> {
        let SavedCheckpoint { barrier, driver_state: notes, holders } = saved;
        if barrier.step > 0 {
            sums.clear();
            let (key, items) = (linked.key, linked.item_counts.clone());
            let request = TrainRequest::RestoreCheckpoint { key, barrier, holders, items };
            for (node, response) in self.broadcast(&self.plan.assignment.nodes(), &request).await? {
                let TrainResponse::Summed { sums: partial, bytes_pulled } = response else {
                    return Err(unexpected_response(node));
                };
                sums.extend(partial);
                self.bytes_pulled += bytes_pulled;
            }
        }
        self.bytes_pulled += notes.bytes_pulled;
        Ok(ResumePoint { step: barrier.step, sums, trainer_state: notes.trainer_state })
    }

    /// Keeps what is done if the last time is long enough ago.
    pub async fn save_checkpoint_if_due(&mut self, linked: &ShuffledInput, step: u32, notes: &(impl Serialize + Sync)) {
        let every = self.plan.checkpoints.as_ref().map(|checkpoints| checkpoints.interval);
        if every.is_some_and(|every| (self.clock)().saturating_sub(self.last_checkpoint_at) >= every) {
            self.save_checkpoint(linked, step, wire::encode(notes)).await;
        }
    }

    /// Keeps what is done. A job goes on without: a host that is lost is met again in the next step.
    async fn save_checkpoint(&mut self, linked: &ShuffledInput, step: u32, of_fit: Vec<u8>) {
        let Some(CheckpointPlan { input_hash: input, checkpoint_replicas: keepers, .. }) = &self.plan.checkpoints
        else {
            return;
        };
        let memo = wire::encode(&DriverState {
            evaluation_results: self.evaluation_results.clone(),
            bytes_pulled: self.bytes_pulled,
            trainer_state: of_fit,
        });
        let barrier = CheckpointBarrier { run: linked.key.run, step, input_hash: *input };
        let request = TrainRequest::SaveCheckpoint {
            key: linked.key,
            barrier,
            checkpoint_replicas: keepers.clone(),
            driver_state: memo.into(),
        };
        if let Err(error) = self.exchange(&self.plan.nodes(), &request).await {
            tracing::warn!(job = self.plan.job, step, %error, "a checkpoint was not made");
        }
        self.last_checkpoint_at = (self.clock)();
    }
}

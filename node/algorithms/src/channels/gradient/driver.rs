//! The driver's side of gradient training. In each step the user workers compute gradients and the owners apply them.
//! Steps are synchronous unless a staleness is set (see `bounded_staleness`).

use super::{
    GradientRequest, GradientRunSettings, SamplingMassesResponse, SequenceGlobal, SoftmaxGlobal, StepPosition,
    bounded_staleness, dense::DenseOptimizer,
};
use crate::channels::vectors::means::MeanVectors;
use crate::part::{self, GlobalPart};
use async_trait::async_trait;
use docent_model::{kernel::NUMERICS_VERSION, reduction_tree, softmax::plan};
use docent_train::algorithm::DriverTrainer;
use docent_train::driver::{JobContext, ResumePoint, ShuffledInput, unexpected_response};
use docent_train::message::AlgorithmMessage;
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::{TrainError, VIRTUAL_WORKERS};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// How often a short run averages its random rows with those of their neighbours.
const SMOOTHING_ROUNDS: u8 = 4;

/// The driver's state during a run.
pub(super) struct GradientDriver {
    run: GradientRunSettings,
    /// The dense weights of a sequence model that the run continues. They stay as they are, because Adam takes steps of
    /// full length however few events there are, and the ranker was fitted with these weights.
    frozen_weights: Option<Vec<f32>>,
    /// The dense weights of a sequence model, once training has finished.
    dense: Option<DenseOptimizer>,
}

/// The driver's state at a checkpoint.
#[derive(Default, Serialize, Deserialize)]
struct GradientDriverState {
    /// The mean loss per positive in each completed epoch.
    losses: Vec<f64>,
    /// The sums of loss and example weight in the current epoch.
    loss: [f64; 2],
    dense: Option<DenseOptimizer>,
}

#[async_trait]
impl DriverTrainer for GradientDriver {
    fn epochs(&self) -> u16 {
        self.run.settings.epochs
    }

    fn activity(&self) -> &'static str {
        if self.run.sequence.is_some() { "training the sequence model" } else { "training embeddings" }
    }

    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError> {
        let key = input.key;
        job.locate_items(input).await?;
        if self.run.popularity_bias > 0.0 {
            let request = GradientRequest::ComputePriors { items: input.item_counts.clone() }.to_request(key);
            job.exchange(&job.plan.assignment.nodes(), &request).await?;
        }
        let mut state = start.trainer_state::<GradientDriverState>()?;
        let target_count = if self.run.sequence.is_some() {
            self.prepare_windows(job, input, start.step).await?
        } else {
            input.counts.positives
        };
        self.broadcast_sampling_masses(job, input).await?;
        let steps = plan::steps_per_epoch(&self.run.settings, target_count);
        job.set_epoch_count(self.epochs());
        if let Some(sequence) = self.run.sequence {
            state.dense.get_or_insert_with(|| DenseOptimizer::new(sequence, self.frozen_weights.clone()));
        }
        let epochs = u32::from(self.epochs());
        if self.run.staleness > 0 {
            return self.train_with_staleness(job, input, steps, start.step / steps..epochs, state).await;
        }
        for step in start.step..steps.saturating_mul(epochs) {
            let position = StepPosition { epoch: step / steps, step: step % steps, steps };
            if let Some(dense) = &state.dense {
                dense.broadcast_weights(job, key, position).await?;
            }
            let mut sums = run_step(job, input, position).await?;
            if let Some(dense) = &mut state.dense {
                let gradient = sums.split_off(sums.len().min(2));
                if self.frozen_weights.is_none() {
                    dense.apply(position, &gradient)?;
                }
            }
            let loss = loss_and_weight(&sums)?;
            state.record_step_loss(job, position, loss)?;
            job.save_checkpoint_if_due(input, step + 1, &state).await;
        }
        if let Some(dense) = &state.dense {
            // The evaluation must use the final weights.
            dense.broadcast_weights(job, key, StepPosition { epoch: epochs, step: 0, steps }).await?;
        }
        self.dense = state.dense;
        Ok(state.losses)
    }

    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        input: &ShuffledInput,
        loss: f64,
    ) -> Result<Vec<u8>, TrainError> {
        let settings = self.run.settings;
        let DatasetCounts { users, items, positives, .. } = input.counts;
        let means = MeanVectors::gather(job, input, self.run.published_dim()).await?;
        let numerics = NUMERICS_VERSION.to_owned();
        let bytes = match &self.dense {
            None => SoftmaxGlobal { settings, numerics, users, items, positives, loss, means }.encode(),
            Some(dense) => {
                let weights = dense.weights().to_vec();
                SequenceGlobal { settings: dense.settings, numerics, loss, means, dense: weights }.encode()
            }
        };
        bytes.map_err(part::PartFormatError::into_diverged)
    }
}

impl GradientDriver {
    pub(super) fn new(run: GradientRunSettings, frozen_weights: Option<Vec<f32>>) -> Self {
        Self { run, frozen_weights, dense: None }
    }

    /// Has the user workers cut their histories into windows, and fits the run to its budget if it has one. That may
    /// include smoothing the rows, unless the run resumes at a later step. Returns the number of events to predict.
    async fn prepare_windows(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        first_step: u32,
    ) -> Result<u64, TrainError> {
        let item_count = input.counts.items;
        let max_events = self.run.budget.map_or(u64::MAX, |budget| budget.max_events(item_count));
        let request = GradientRequest::PrepareWindows { max_events }.to_request(input.key);
        let sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &request).await?;
        let event_count = sums.first().map_or(0, |count| *count as u64);
        let Some(budget) = self.run.budget else { return Ok(event_count) };

        let schedule = budget.schedule(item_count, event_count);
        if job.is_evaluation_run(input.key.run) {
            schedule.record(&mut job.evaluation_results.metrics);
        }
        self.run.settings.epochs = schedule.epochs;
        self.run.settings.negatives = schedule.negatives;
        if let Some(sequence) = &mut self.run.sequence {
            sequence.base = self.run.settings;
        }
        let request = GradientRequest::SetSchedule { epochs: schedule.epochs, negatives: schedule.negatives };
        job.broadcast(&job.plan.assignment.item_nodes(), &request.to_request(input.key)).await?;
        if schedule.smooths_rows && first_step == 0 {
            for round in 0..=SMOOTHING_ROUNDS {
                let request = GradientRequest::SmoothRows { round }.to_request(input.key);
                job.exchange(&job.plan.assignment.item_nodes(), &request).await?;
            }
        }
        Ok(event_count)
    }

    /// Runs the remaining epochs with bounded staleness. Workers are in sync only between epochs, so checkpoints are
    /// saved there.
    async fn train_with_staleness(
        &self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        steps: u32,
        epochs: Range<u32>,
        mut state: GradientDriverState,
    ) -> Result<Vec<f64>, TrainError> {
        for epoch in epochs {
            let previous_loss = state.losses.last().copied();
            let result =
                bounded_staleness::run_epoch(job, input.key, epoch, steps, self.run.staleness, previous_loss).await?;
            job.record_transfer(result.bytes_pulled, result.waited);
            for (step, sums) in (0..).zip(result.sums) {
                let loss = loss_and_weight(&reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?)?;
                state.record_step_loss(job, StepPosition { epoch, step, steps }, loss)?;
            }
            job.save_checkpoint_if_due(input, (epoch + 1).saturating_mul(steps), &state).await;
        }
        Ok(state.losses)
    }

    /// Prepares negative sampling. Each owner samples among its own items, so it needs to know every virtual worker's
    /// share of the sampling distribution.
    async fn broadcast_sampling_masses(
        &self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
    ) -> Result<(), TrainError> {
        let key = input.key;
        let owners = job.plan.assignment.item_nodes();
        let responses =
            job.broadcast_and_decode(&owners, &GradientRequest::ComputeSamplingMasses.to_request(key)).await?;
        let mut masses = vec![[0.0; 2]; usize::from(VIRTUAL_WORKERS)];
        for (node, SamplingMassesResponse(owner_masses)) in responses {
            for (virtual_worker, mass) in owner_masses {
                *masses.get_mut(usize::from(virtual_worker)).ok_or_else(|| unexpected_response(node))? = mass;
            }
        }
        job.broadcast(&owners, &GradientRequest::PrepareSampler { masses }.to_request(key)).await?;
        Ok(())
    }
}

impl GradientDriverState {
    /// Adds a step's loss to the epoch's sums. After the epoch's last step, records and reports the mean loss.
    fn record_step_loss(
        &mut self,
        job: &JobContext<'_>,
        position: StepPosition,
        loss: [f64; 2],
    ) -> Result<(), TrainError> {
        self.loss = [self.loss[0] + loss[0], self.loss[1] + loss[1]];
        if position.step + 1 == position.steps {
            let mean = mean_loss(self.loss, self.losses.len() + 1)?;
            self.loss = [0.0; 2];
            self.losses.push(mean);
            job.report_progress(TrainingPhase::Epoch, self.losses.len() as u16, Some(mean));
        } else {
            let share = f64::from(position.step + 1) / f64::from(position.steps);
            job.report_epoch_share(self.losses.len() as u16, share, self.losses.last().copied());
        }
        Ok(())
    }
}

/// Runs one synchronous step. Returns the sums of loss and example weight, followed by the gradient of the dense
/// weights, if any.
async fn run_step(
    job: &mut JobContext<'_>,
    input: &ShuffledInput,
    position: StepPosition,
) -> Result<Vec<f64>, TrainError> {
    let gradients = GradientRequest::ComputeGradients { position }.to_request(input.key);
    let sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &gradients).await?;
    let apply = GradientRequest::ApplyGradients { position }.to_request(input.key);
    job.exchange(&job.plan.assignment.item_nodes(), &apply).await?;
    Ok(sums)
}

/// Checks that `sums` consists of a loss and an example weight.
fn loss_and_weight(sums: &[f64]) -> Result<[f64; 2], TrainError> {
    sums.try_into().map_err(|_| TrainError::Internal("the loss sums have an unexpected length".into()))
}

/// Returns an epoch's mean loss per positive. It is 0 if no user has two items, because then there is nothing to
/// predict.
fn mean_loss([loss, weight]: [f64; 2], epoch: usize) -> Result<f64, TrainError> {
    let mean = if weight > 0.0 { loss / weight } else { 0.0 };
    if mean.is_finite() {
        Ok(mean)
    } else {
        Err(TrainError::Diverged(format!("the loss is not finite after epoch {epoch}; lower learning_rate")))
    }
}

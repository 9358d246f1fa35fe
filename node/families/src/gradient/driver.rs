//! Sampled softmax: in each step workers compute gradients, then owners apply them; nobody is ahead of anybody, but for a staleness (`ahead`).

use super::{
    GradientRequest, GradientRunSettings, SamplingMassesResponse, SoftmaxGlobal, StepPosition, TowerGlobal,
    bounded_staleness, dense::DenseOptimizer,
};
use crate::part::{self, GlobalPart};
use crate::vectors::means::MeanVectors;
use async_trait::async_trait;
use docent_model::{kernel::NUMERICS_VERSION, reduction_tree, softmax::plan};
use docent_train::algorithm::DriverTrainer;
use docent_train::driver::{JobContext, ResumePoint, ShuffledInput, unexpected_response};
use docent_train::message::AlgorithmMessage;
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::{TrainError, VIRTUAL_WORKERS};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The driver's side of a run.
pub(super) struct GradientDriver {
    run: GradientRunSettings,
    /// Of two towers, once they are trained.
    dense: Option<DenseOptimizer>,
}

/// The driver's state at a checkpoint.
#[derive(Default, Serialize, Deserialize)]
struct GradientDriverState {
    /// The mean loss of a positive in each epoch.
    losses: Vec<f64>,
    /// Sums of loss and weight in the epoch that is under way.
    loss: [f64; 2],
    dense: Option<DenseOptimizer>,
}

#[async_trait]
impl DriverTrainer for GradientDriver {
    fn epochs(&self) -> u16 {
        self.run.settings.epochs
    }

    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError> {
        self.broadcast_sampling_masses(job, linked).await?;
        let (key, mut notes) = (linked.key, start.trainer_state::<GradientDriverState>()?);
        let (steps, epochs) =
            (plan::steps_per_epoch(&self.run.settings, linked.counts.positives), u32::from(self.epochs()));
        if let Some(towers) = self.run.towers {
            // Owners have to hear of the features in every attempt.
            let first = DenseOptimizer::initialize(towers, job, key).await?;
            notes.dense.get_or_insert(first);
        } else if self.run.staleness > 0 {
            return self.train_with_staleness(job, linked, steps, start.step / steps..epochs, notes).await;
        }
        for step in start.step..steps.saturating_mul(epochs) {
            let at = StepPosition { epoch: step / steps, step: step % steps, steps };
            let loss = match &mut notes.dense {
                Some(dense) => dense.step(job, key, at).await?,
                None => run_step(job, linked, at).await?,
            };
            notes.record_step_loss(job, at, loss)?;
            job.save_checkpoint_if_due(linked, step + 1, &notes).await;
        }
        if let Some(dense) = &notes.dense {
            // What is measured and published is made by the last weights.
            dense.broadcast_weights(job, key, StepPosition { epoch: epochs, step: 0, steps }).await?;
        }
        self.dense = notes.dense;
        Ok(notes.losses)
    }

    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        linked: &ShuffledInput,
        loss: f64,
    ) -> Result<Vec<u8>, TrainError> {
        let (settings, DatasetCounts { users, items, positives, .. }) = (self.run.settings, linked.counts);
        // The bias is one more value of a published row.
        let means = MeanVectors::gather(job, linked, settings.dim + u16::from(self.run.popularity_bias > 0.0)).await?;
        let numerics = NUMERICS_VERSION.to_owned();
        let bytes = match &self.dense {
            None => SoftmaxGlobal { settings, numerics, users, items, positives, loss, means }.encode(),
            Some(towers) => {
                let (settings, features, dense) = (towers.settings, towers.features.clone(), towers.values());
                TowerGlobal { settings, numerics, users, items, positives, loss, means, features, dense }.encode()
            }
        };
        bytes.map_err(part::PartFormatError::into_diverged)
    }
}

impl GradientDriver {
    pub(super) fn new(run: GradientRunSettings) -> Self {
        Self { run, dense: None }
    }

    /// All steps of the epochs that are left, hosts a few steps apart. They meet at the end of each epoch, so checkpoints are made there.
    async fn train_with_staleness(
        &self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
        steps: u32,
        epochs: Range<u32>,
        mut notes: GradientDriverState,
    ) -> Result<Vec<f64>, TrainError> {
        for epoch in epochs {
            let done = bounded_staleness::run_epoch(job, linked.key, (epoch, steps), self.run.staleness).await?;
            job.record_transfer(done.bytes_pulled, done.waited);
            for (step, sums) in (0..).zip(done.sums) {
                notes.record_step_loss(
                    job,
                    StepPosition { epoch, step, steps },
                    loss_and_weight(&reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?)?,
                )?;
            }
            job.save_checkpoint_if_due(linked, (epoch + 1).saturating_mul(steps), &notes).await;
        }
        Ok(notes.losses)
    }

    /// Numbers the items for user hosts, and tells all owners how much of the negatives falls to each virtual worker.
    async fn broadcast_sampling_masses(
        &self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
    ) -> Result<(), TrainError> {
        let (key, owners) = (linked.key, job.plan.assignment.item_nodes());
        job.locate_items(linked).await?;
        if self.run.popularity_bias > 0.0 {
            job.exchange(
                &job.plan.assignment.nodes(),
                &GradientRequest::ComputePriors { items: linked.item_counts.clone() }.to_request(key),
            )
            .await?;
        }
        let mut masses = vec![[0.0; 2]; usize::from(VIRTUAL_WORKERS)];
        for (node, SamplingMassesResponse(of_owner)) in
            job.broadcast_and_decode(&owners, &GradientRequest::ComputeSamplingMasses.to_request(key)).await?
        {
            for (vworker, mass) in of_owner {
                *masses.get_mut(usize::from(vworker)).ok_or_else(|| unexpected_response(node))? = mass;
            }
        }
        job.broadcast(&owners, &GradientRequest::PrepareSampler { masses }.to_request(key)).await?;
        Ok(())
    }
}

impl GradientDriverState {
    /// Adds what a step lost to the notes, and the mean loss at the end of an epoch.
    fn record_step_loss(&mut self, job: &JobContext<'_>, at: StepPosition, loss: [f64; 2]) -> Result<(), TrainError> {
        self.loss = [self.loss[0] + loss[0], self.loss[1] + loss[1]];
        if at.step + 1 == at.steps {
            let mean = mean_loss(self.loss, self.losses.len() + 1)?;
            self.loss = [0.0; 2];
            self.losses.push(mean);
            job.report_progress(TrainingPhase::Epoch, self.losses.len() as u16, Some(mean));
        }
        Ok(())
    }
}

/// One step; gives the sums of loss and weight.
async fn run_step(job: &mut JobContext<'_>, linked: &ShuffledInput, at: StepPosition) -> Result<[f64; 2], TrainError> {
    let gradients = GradientRequest::ComputeGradients { at }.to_request(linked.key);
    let sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &gradients).await?;
    let apply = GradientRequest::ApplyGradients { at }.to_request(linked.key);
    job.exchange(&job.plan.assignment.item_nodes(), &apply).await?;
    loss_and_weight(&sums)
}

/// The sums of loss and weight.
fn loss_and_weight(sums: &[f64]) -> Result<[f64; 2], TrainError> {
    sums.try_into().map_err(|_| TrainError::Internal("losses of another length".into()))
}

/// The mean loss of a positive from an epoch's sums of loss and weight. Without a history of two there is nothing to learn from, and no loss.
fn mean_loss([loss, weight]: [f64; 2], epoch: usize) -> Result<f64, TrainError> {
    let mean = if weight > 0.0 { loss / weight } else { 0.0 };
    if mean.is_finite() {
        Ok(mean)
    } else {
        Err(TrainError::Diverged(format!("the loss is not finite after epoch {epoch}; lower learning_rate")))
    }
}

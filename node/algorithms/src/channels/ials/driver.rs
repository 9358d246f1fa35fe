//! The driver's side of iALS. It alternates the two half passes, and sums and broadcasts the Gramians between them.

use super::{IalsGlobal, IalsRequest, IalsRunSettings};
use crate::channels::vectors::means::MeanVectors;
use crate::part::{self, GlobalPart};
use async_trait::async_trait;
use docent_model::{
    IalsHyperparameters, gramian, kernel::NUMERICS_VERSION, reduction_tree, settings::popularity_weight,
};
use docent_train::algorithm::DriverTrainer;
use docent_train::driver::{JobContext, ResumePoint, ShuffledInput};
use docent_train::message::{AlgorithmMessage, MatrixSide, PartialSums};
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::{TrainError, VIRTUAL_WORKERS, wire};

/// The driver's state during an iALS run.
pub(super) struct IalsDriver {
    run: IalsRunSettings,
    /// The popularity-weighted Gramian of the current item rows, as a packed triangle.
    item_gramian: Vec<f64>,
}

/// The sums over all rows of one side after a half pass.
struct HalfPassTotals {
    /// The Gramian of the rows, as a packed triangle.
    gramian: Vec<f64>,
    /// All terms of the objective that depend on these rows.
    objective: f64,
    /// The regularization terms within `objective`.
    penalty: f64,
}

#[async_trait]
impl DriverTrainer for IalsDriver {
    fn epochs(&self) -> u16 {
        self.run.settings.epochs
    }

    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError> {
        let mut losses: Vec<f64> = start.trainer_state()?;
        let initial = reduce_sums(&self.run.settings, start.sums)?;
        self.item_gramian = scaled(initial.gramian, self.item_scale(input));
        for step in start.step..u32::from(self.epochs()) {
            let loss = self.run_epoch(job, input, step).await?;
            losses.push(loss);
            job.report_progress(TrainingPhase::Epoch, losses.len() as u16, Some(loss));
            job.save_checkpoint_if_due(input, step + 1, &losses).await;
        }
        Ok(losses)
    }

    /// Solves the users once more against the final item rows, so that the evaluation sees the vectors that fold-in
    /// would compute.
    async fn prepare_ranking(&self, job: &mut JobContext<'_>, input: &ShuffledInput) -> Result<(), TrainError> {
        self.run_half_pass(job, input, self.epochs().into(), MatrixSide::Users, &self.item_gramian).await.map(drop)
    }

    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        input: &ShuffledInput,
        loss: f64,
    ) -> Result<Vec<u8>, TrainError> {
        let settings = self.run.settings;
        let DatasetCounts { users, items, positives, .. } = input.counts;
        let means = MeanVectors::gather(job, input, settings.dim).await?;
        let global = IalsGlobal {
            settings,
            numerics: NUMERICS_VERSION.to_owned(),
            users,
            items,
            positives,
            loss,
            item_gramian: self.item_gramian.clone(),
            means,
        };
        global.encode().map_err(part::PartFormatError::into_diverged)
    }
}

impl IalsDriver {
    pub(super) fn new(run: IalsRunSettings) -> Self {
        Self { run, item_gramian: Vec::new() }
    }

    /// Runs one half pass over users and one over items. Returns the objective afterwards.
    async fn run_epoch(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        step: u32,
    ) -> Result<f64, TrainError> {
        let users = self.run_half_pass(job, input, step, MatrixSide::Users, &self.item_gramian).await?;
        let items = self.run_half_pass(job, input, step, MatrixSide::Items, &users.gramian).await?;
        // The only terms that do not depend on the item rows are those of the users' regularization.
        let loss = items.objective + users.penalty;
        if !loss.is_finite() {
            return Err(TrainError::Diverged(format!(
                "the loss is not finite after epoch {}; raise regularization",
                step + 1
            )));
        }
        self.item_gramian = items.gramian;
        Ok(loss)
    }

    /// Returns the factor that normalizes popularity weights, so that an item with the mean number of positives has
    /// weight 1. Owners use unnormalized weights, because only the driver knows the mean.
    fn item_scale(&self, input: &ShuffledInput) -> f64 {
        let DatasetCounts { positives, items, .. } = input.counts;
        1.0 / popularity_weight(positives.max(1) as f64 / items.max(1) as f64, self.run.popularity_exponent)
    }

    /// Solves all rows of `side`, given the Gramian of the other side.
    async fn run_half_pass(
        &self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        step: u32,
        side: MatrixSide,
        gramian: &[f64],
    ) -> Result<HalfPassTotals, TrainError> {
        let scale = self.item_scale(input);
        let (nodes, fixed_side_weight, gramian) = match side {
            MatrixSide::Users => (job.plan.assignment.user_nodes(), input.counts.items as f64, gramian.to_vec()),
            // Owners multiply the users' Gramian by each item's unnormalized weight, so normalize it for them.
            MatrixSide::Items => {
                (job.plan.assignment.item_nodes(), scale * input.counts.users as f64, scaled(gramian.to_vec(), scale))
            }
        };
        let gramian = wire::pack_doubles(&gramian);
        let request = IalsRequest::Step { side, step, gramian, fixed_side_weight }.to_request(input.key);

        let mut totals = reduce_sums(&self.run.settings, job.collect_partial_sums(&nodes, &request).await?)?;
        if side == MatrixSide::Items {
            totals.gramian = scaled(totals.gramian, scale);
        }
        Ok(totals)
    }
}

fn scaled(mut gramian: Vec<f64>, factor: f64) -> Vec<f64> {
    for value in &mut gramian {
        *value *= factor;
    }
    gramian
}

/// Reduces the workers' partial sums, each of which is a packed Gramian followed by the objective and the penalty.
fn reduce_sums(settings: &IalsHyperparameters, sums: PartialSums) -> Result<HalfPassTotals, TrainError> {
    let len = gramian::packed_len(usize::from(settings.dim));
    if sums.iter().any(|node| node.value.len() != len + 2) {
        return Err(TrainError::Internal("the iALS partial sums have an unexpected length".into()));
    }
    let mut root = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?;
    let objective = root[len];
    let penalty = root[len + 1];
    root.truncate(len);
    Ok(HalfPassTotals { gramian: root, objective, penalty })
}

//! iALS: passes over users and items, each half a pass against the other side's Gramian.

use super::{IalsGlobal, IalsRequest, IalsRunSettings};
use crate::part::{self, GlobalPart};
use crate::vectors::means::MeanVectors;
use async_trait::async_trait;
use docent_model::{
    IalsHyperparameters, gramian, kernel::NUMERICS_VERSION, reduction_tree, settings::popularity_weight,
};
use docent_train::algorithm::DriverTrainer;
use docent_train::driver::{JobContext, ResumePoint, ShuffledInput};
use docent_train::message::{AlgorithmMessage, MatrixSide, PartialSums};
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::{TrainError, VIRTUAL_WORKERS, wire};

/// The driver's side of a run.
pub(super) struct IalsDriver {
    run: IalsRunSettings,
    /// Stored as a packed triangle.
    item_gramian: Vec<f64>,
}

#[async_trait]
impl DriverTrainer for IalsDriver {
    fn epochs(&self) -> u16 {
        self.run.settings.epochs
    }

    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError> {
        let mut losses: Vec<f64> = start.trainer_state()?;
        self.item_gramian = scaled(reduce_sums(&self.run.settings, start.sums)?.0, self.item_scale(linked));
        for step in start.step..u32::from(self.epochs()) {
            let loss = self.run_epoch(job, linked, step).await?;
            losses.push(loss);
            job.report_progress(TrainingPhase::Epoch, losses.len() as u16, Some(loss));
            job.save_checkpoint_if_due(linked, step + 1, &losses).await;
        }
        Ok(losses)
    }

    /// Solves users once more, against the items that are published, as a reader does.
    async fn prepare_ranking(&self, job: &mut JobContext<'_>, linked: &ShuffledInput) -> Result<(), TrainError> {
        self.run_half_pass(job, linked, self.epochs().into(), MatrixSide::Users, &self.item_gramian).await.map(drop)
    }

    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        linked: &ShuffledInput,
        loss: f64,
    ) -> Result<Vec<u8>, TrainError> {
        let (settings, DatasetCounts { users, items, positives, .. }) = (self.run.settings, linked.counts);
        let means = MeanVectors::gather(job, linked, settings.dim).await?;
        let (numerics, item_gramian) = (NUMERICS_VERSION.to_owned(), self.item_gramian.clone());
        let global = IalsGlobal { settings, numerics, users, items, positives, loss, item_gramian, means };
        global.encode().map_err(part::PartFormatError::into_diverged)
    }
}

impl IalsDriver {
    pub(super) fn new(run: IalsRunSettings) -> Self {
        Self { run, item_gramian: Vec::new() }
    }

    /// One pass over users and items; gives the objective after it.
    async fn run_epoch(
        &mut self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
        step: u32,
    ) -> Result<f64, TrainError> {
        let (users, [_, of_users]) =
            self.run_half_pass(job, linked, step, MatrixSide::Users, &self.item_gramian).await?;
        let (items, [objective, _]) = self.run_half_pass(job, linked, step, MatrixSide::Items, &users).await?;
        // All that the items' rows change, and the regularisation of users, which they do not.
        let loss = objective + of_users;
        if !loss.is_finite() {
            return Err(TrainError::Diverged(format!(
                "the loss is not finite after pass {}; raise regularization",
                step + 1
            )));
        }
        self.item_gramian = items;
        Ok(loss)
    }

    /// Owners weigh their items by numbers of positives; times this they are weighed by how far those are from the mean, which no owner knows.
    fn item_scale(&self, linked: &ShuffledInput) -> f64 {
        let DatasetCounts { positives, items, .. } = linked.counts;
        1.0 / popularity_weight(positives as f64 / items.max(1) as f64, self.run.popularity_exponent)
    }

    async fn run_half_pass(
        &self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
        step: u32,
        side: MatrixSide,
        gramian: &[f64],
    ) -> Result<(Vec<f64>, [f64; 2]), TrainError> {
        let scale = self.item_scale(linked);
        // A pair weighs what its item does: an owner has that on the users' side, too.
        let (nodes, others, gramian) = match side {
            MatrixSide::Users => (job.plan.assignment.user_nodes(), linked.counts.items as f64, gramian.to_vec()),
            MatrixSide::Items => {
                (job.plan.assignment.item_nodes(), scale * linked.counts.users as f64, scaled(gramian.to_vec(), scale))
            }
        };
        let gramian = wire::pack_doubles(&gramian);
        let request = IalsRequest::Step { side, step, gramian, others }.to_request(linked.key);
        let (gramian, losses) = reduce_sums(&self.run.settings, job.collect_partial_sums(&nodes, &request).await?)?;
        Ok((scaled(gramian, if side == MatrixSide::Items { scale } else { 1.0 }), losses))
    }
}

fn scaled(mut gramian: Vec<f64>, by: f64) -> Vec<f64> {
    gramian.iter_mut().for_each(|value| *value *= by);
    gramian
}

/// The root of partial sums: Gramian, what rows add to the objective, and the regularisation in that.
fn reduce_sums(settings: &IalsHyperparameters, sums: PartialSums) -> Result<(Vec<f64>, [f64; 2]), TrainError> {
    let len = gramian::packed_len(usize::from(settings.dim));
    if sums.iter().any(|node| node.value.len() != len + 2) {
        return Err(TrainError::Internal("partial sums of another length".into()));
    }
    let mut root = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?;
    let losses = [root[len], root[len + 1]];
    root.truncate(len);
    Ok((root, losses))
}

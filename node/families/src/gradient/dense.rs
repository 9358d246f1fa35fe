//! The dense weights of two towers: the driver keeps them, and tells them to all hosts before each step.

use super::{FeatureCountsResponse, GradientRequest, StepPosition};
use docent_model::tower::{self, MAX_FEATURES, TowerHyperparameters, adam::AdamOptimizer};
use docent_train::driver::JobContext;
use docent_train::message::{AlgorithmMessage, SessionKey};
use docent_train::{TrainError, wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Dense weights with their moments.
#[derive(Serialize, Deserialize)]
pub(super) struct DenseOptimizer {
    pub(super) settings: TowerHyperparameters,
    /// Names of the features with a row, sorted.
    pub(super) features: Vec<Arc<str>>,
    users: AdamOptimizer,
    /// The item tower's, then the features'.
    items: AdamOptimizer,
}

impl DenseOptimizer {
    /// Chooses the features, and draws the weights before the first step.
    pub(super) async fn initialize(
        settings: TowerHyperparameters,
        job: &JobContext<'_>,
        key: SessionKey,
    ) -> Result<DenseOptimizer, TrainError> {
        let features = select_features(job, key).await?;
        let first = tower::DenseWeights::initial(&settings, features.len())?;
        let (users, items) =
            (AdamOptimizer::new(first.users), AdamOptimizer::new([first.items, first.features].concat()));
        Ok(DenseOptimizer { settings, features, users, items })
    }

    /// All weights, in the layout of [`tower::Dense::to_vec`].
    pub(super) fn values(&self) -> Vec<f32> {
        [self.users.weights(), self.items.weights()].concat()
    }

    /// Tells every host the weights of a step.
    pub(super) async fn broadcast_weights(
        &self,
        job: &JobContext<'_>,
        key: SessionKey,
        at: StepPosition,
    ) -> Result<(), TrainError> {
        let weights = wire::pack_floats(&self.values());
        job.broadcast(&job.plan.assignment.nodes(), &GradientRequest::SetDenseWeights { at, weights }.to_request(key))
            .await
            .map(drop)
    }

    /// One step; gives the sums of loss and weight.
    pub(super) async fn step(
        &mut self,
        job: &mut JobContext<'_>,
        key: SessionKey,
        at: StepPosition,
    ) -> Result<[f64; 2], TrainError> {
        self.broadcast_weights(job, key, at).await?;
        let of_users = job
            .broadcast_and_sum(
                &job.plan.assignment.user_nodes(),
                &GradientRequest::ComputeGradients { at }.to_request(key),
            )
            .await?;
        let of_items = job
            .broadcast_and_sum(
                &job.plan.assignment.item_nodes(),
                &GradientRequest::ApplyGradients { at }.to_request(key),
            )
            .await?;
        let [loss, weight, of_users @ ..] = &of_users[..] else {
            return Err(TrainError::Internal("losses of another length".into()));
        };
        let rate = self.settings.dense_learning_rate(at.steps, at.epoch, at.step);
        self.users.apply(rate, of_users).map_err(diverged)?;
        self.items.apply(rate, &of_items).map_err(diverged)?;
        Ok([*loss, *weight])
    }
}

/// Chooses the features that most items have, and tells them to the owners; gives their names, sorted.
async fn select_features(job: &JobContext<'_>, key: SessionKey) -> Result<Vec<Arc<str>>, TrainError> {
    let owners = job.plan.assignment.item_nodes();
    let mut counts = BTreeMap::<Arc<str>, u64>::new();
    for (_, FeatureCountsResponse(names)) in
        job.broadcast_and_decode(&owners, &GradientRequest::CountFeatures.to_request(key)).await?
    {
        names.into_iter().for_each(|(name, count)| *counts.entry(name).or_default() += count);
    }
    let mut chosen: Vec<(Arc<str>, u64)> = counts.into_iter().collect();
    chosen.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    chosen.truncate(MAX_FEATURES);
    let mut names: Vec<Arc<str>> = chosen.into_iter().map(|(name, _)| name).collect();
    names.sort_unstable();
    job.broadcast(&owners, &GradientRequest::SetFeatures { names: names.clone() }.to_request(key)).await?;
    Ok(names)
}

fn diverged(error: docent_model::ModelError) -> TrainError {
    TrainError::Diverged(format!("{error}; lower dense_learning_rate or learning_rate"))
}

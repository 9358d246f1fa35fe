//! The dense weights of the two towers. The driver optimizes them with Adam and broadcasts them before each step.

use super::{FeatureCountsResponse, GradientRequest, StepPosition};
use docent_model::tower::{self, MAX_FEATURES, TowerHyperparameters, adam::AdamOptimizer};
use docent_train::driver::JobContext;
use docent_train::message::{AlgorithmMessage, SessionKey};
use docent_train::{TrainError, wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The dense weights with their Adam moments.
#[derive(Serialize, Deserialize)]
pub(super) struct DenseOptimizer {
    pub(super) settings: TowerHyperparameters,
    /// The sorted names of the item features that have an embedding.
    pub(super) features: Vec<Arc<str>>,
    users: AdamOptimizer,
    /// The item tower's weights, followed by the feature embeddings.
    items: AdamOptimizer,
}

impl DenseOptimizer {
    /// Selects the item features and initializes the weights.
    pub(super) async fn initialize(
        settings: TowerHyperparameters,
        job: &JobContext<'_>,
        key: SessionKey,
    ) -> Result<DenseOptimizer, TrainError> {
        let features = select_features(job, key).await?;
        let initial = tower::DenseWeights::initial(&settings, features.len())?;
        let users = AdamOptimizer::new(initial.users);
        let items = AdamOptimizer::new([initial.items, initial.features].concat());
        Ok(DenseOptimizer { settings, features, users, items })
    }

    /// Returns all weights in the layout of [`tower::DenseWeights::to_vec`].
    pub(super) fn values(&self) -> Vec<f32> {
        [self.users.weights(), self.items.weights()].concat()
    }

    /// Sends the weights for a step to every worker.
    pub(super) async fn broadcast_weights(
        &self,
        job: &JobContext<'_>,
        key: SessionKey,
        position: StepPosition,
    ) -> Result<(), TrainError> {
        let weights = wire::pack_floats(&self.values());
        let request = GradientRequest::SetDenseWeights { position, weights }.to_request(key);
        job.broadcast(&job.plan.assignment.nodes(), &request).await?;
        Ok(())
    }

    /// Runs one synchronous step and updates the dense weights. Returns the sums of loss and example weight.
    pub(super) async fn step(
        &mut self,
        job: &mut JobContext<'_>,
        key: SessionKey,
        position: StepPosition,
    ) -> Result<[f64; 2], TrainError> {
        self.broadcast_weights(job, key, position).await?;
        let compute = GradientRequest::ComputeGradients { position }.to_request(key);
        let user_sums = job.broadcast_and_sum(&job.plan.assignment.user_nodes(), &compute).await?;
        let apply = GradientRequest::ApplyGradients { position }.to_request(key);
        let item_sums = job.broadcast_and_sum(&job.plan.assignment.item_nodes(), &apply).await?;
        let [loss, weight, user_sums @ ..] = &user_sums[..] else {
            return Err(TrainError::Internal("the loss sums have an unexpected length".into()));
        };
        let rate = self.settings.dense_learning_rate(position.steps, position.epoch, position.step);
        self.users.apply(rate, user_sums).map_err(diverged)?;
        self.items.apply(rate, &item_sums).map_err(diverged)?;
        Ok([*loss, *weight])
    }
}

/// Selects the most frequent item features and sends them to the owners. Returns their sorted names.
async fn select_features(job: &JobContext<'_>, key: SessionKey) -> Result<Vec<Arc<str>>, TrainError> {
    let owners = job.plan.assignment.item_nodes();
    let mut counts = BTreeMap::<Arc<str>, u64>::new();
    let responses = job.broadcast_and_decode(&owners, &GradientRequest::CountFeatures.to_request(key)).await?;
    for (_, FeatureCountsResponse(owner_counts)) in responses {
        for (name, count) in owner_counts {
            *counts.entry(name).or_default() += count;
        }
    }
    let mut by_frequency: Vec<(Arc<str>, u64)> = counts.into_iter().collect();
    by_frequency.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    by_frequency.truncate(MAX_FEATURES);
    let mut names: Vec<Arc<str>> = by_frequency.into_iter().map(|(name, _)| name).collect();
    names.sort_unstable();
    job.broadcast(&owners, &GradientRequest::SetFeatures { names: names.clone() }.to_request(key)).await?;
    Ok(names)
}

fn diverged(error: docent_model::ModelError) -> TrainError {
    TrainError::Diverged(format!("{error}; lower dense_learning_rate or learning_rate"))
}

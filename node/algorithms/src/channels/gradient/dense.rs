//! The dense weights of a sequence model. The driver optimizes them with Adam and broadcasts them before each step.

use super::{GradientRequest, StepPosition};
use docent_model::sequence::{SequenceEncoder, SequenceHyperparameters, adam::AdamOptimizer};
use docent_train::driver::JobContext;
use docent_train::message::{AlgorithmMessage, SessionKey};
use docent_train::{TrainError, wire};
use serde::{Deserialize, Serialize};

/// The dense weights with their Adam moments.
#[derive(Serialize, Deserialize)]
pub(super) struct DenseOptimizer {
    pub(super) settings: SequenceHyperparameters,
    adam: AdamOptimizer,
}

impl DenseOptimizer {
    /// Starts from `weights`, or from those of an untrained encoder.
    pub(super) fn new(settings: SequenceHyperparameters, weights: Option<Vec<f32>>) -> Self {
        let weights = weights.unwrap_or_else(|| SequenceEncoder::initial_weights(&settings));
        Self { settings, adam: AdamOptimizer::new(weights) }
    }

    pub(super) fn weights(&self) -> &[f32] {
        self.adam.weights()
    }

    /// Sends the weights for a step to every user worker.
    pub(super) async fn broadcast_weights(
        &self,
        job: &JobContext<'_>,
        key: SessionKey,
        position: StepPosition,
    ) -> Result<(), TrainError> {
        let weights = wire::pack_floats(self.weights());
        let request = GradientRequest::SetDenseWeights { position, weights }.to_request(key);
        job.broadcast(&job.plan.assignment.user_nodes(), &request).await?;
        Ok(())
    }

    /// Applies a step's gradient, summed over all virtual workers.
    pub(super) fn apply(&mut self, position: StepPosition, gradient: &[f64]) -> Result<(), TrainError> {
        let rate = self.settings.dense_learning_rate_at_step(position.steps, position.epoch, position.step);
        let result = self.adam.apply(rate, gradient);
        result.map_err(|error| TrainError::Diverged(format!("{error}; lower dense_learning_rate or learning_rate")))
    }
}

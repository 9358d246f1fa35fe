//! A learned sequence model, which predicts the next item from the order of a user's events.
//! See `node/algorithms/README.md#why-the-channels-work-this-way`.
//!
//! `docent_model::sequence` defines the mathematics, and the parameter server of [`super::gradient`] trains it.
mod budget;
mod channel;
pub(crate) mod events;
mod model;
mod trainer;

pub(crate) use budget::{RunBudget, SequenceBudget};
pub use channel::SequenceChannel;
pub(crate) use model::SequenceModel;

use crate::channels::gradient::{GradientRunSettings, SequenceGlobal};
use crate::part::GlobalPart;
use docent_model::sequence::SequenceHyperparameters;
use docent_model::softmax::{LossKind, SoftmaxHyperparameters};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, SettingRange, SettingsTable, integer, number, positive,
};
use std::sync::Arc;

docent_types::settings! {
    /// Defaults were chosen on the last training items of each user of amazon-beauty and ml-latest-small.
    struct SequenceOptions {
        /// Dimensions of the vectors
        dim: u16 = SettingRange::Integer { min: 16, max: 128, step: 16 }, Fixed("64");
        /// Number of passes over the training data
        epochs: u16 = integer(1, 1_000), Fixed("20");
        /// Number of most recent events from which a user's vector is computed. Longer histories are trained on in
        /// windows of this length
        sequence_length: u16 = integer(1, 500), Fixed("50");
        /// Hidden units of the feed-forward layer
        hidden: u16 = SettingRange::Integer { min: 16, max: 256, step: 16 }, Fixed("64");
        /// Fraction of the input values that training sets to zero
        dropout: f32 = number(0.0, 0.9), Fixed("0.2");
        /// Approximate number of events per step, across all nodes
        batch: u32 = integer(64, 1 << 20), Fixed("4096");
        /// Negatives sampled per step; a quarter of the batch works well
        negatives: u32 = integer(16, 65_536), Fixed("1024");
        /// Softmax temperature, by which scores are divided
        temperature: f32 = number(0.02, 1.0), Fixed("0.1");
        /// Initial step size for vectors; decays to 0 over the job
        learning_rate: f32 = positive(10.0), Fixed("2");
        /// Initial Adam learning rate for the gates and the feed-forward layer; decays to 0 over the job
        dense_learning_rate: f32 = positive(1.0), Fixed("0.01");
        /// Adds a popularity prior of an item's likes to this power
        popularity_bias: f32 = number(0.0, 2.0), Fixed("0.5");
    }
}

/// An event in a window, with an allowance for repeated events on the same item.
const WINDOW_BYTES_PER_POSITIVE: u64 = 24;
/// The vectors of `dim` values that a step holds for each event: the activations and their gradients.
const ROWS_PER_STEP_EVENT: u64 = 16;

/// The sequence algorithm.
pub struct SequenceAlgorithm;

fn hyperparameters(algorithm: &AlgorithmSettings, seed: u64) -> Result<SequenceHyperparameters, TrainError> {
    let options = SequenceOptions::read(algorithm)?;
    let base = SoftmaxHyperparameters {
        dim: options.dim,
        epochs: options.epochs,
        batch: options.batch,
        negatives: options.negatives,
        temperature: options.temperature,
        learning_rate: options.learning_rate,
        seed,
        ..SoftmaxHyperparameters::default()
    };
    let sequence = SequenceHyperparameters {
        base,
        hidden: options.hidden,
        length: options.sequence_length,
        dropout: options.dropout,
        dense_learning_rate: options.dense_learning_rate,
    };
    sequence.validate()?;
    Ok(sequence)
}

fn run_settings(algorithm: &AlgorithmSettings, seed: u64) -> Result<GradientRunSettings, TrainError> {
    let sequence = hyperparameters(algorithm, seed)?;
    Ok(GradientRunSettings {
        settings: sequence.base,
        sequence: Some(sequence),
        popularity_bias: SequenceOptions::read(algorithm)?.popularity_bias,
        loss: LossKind::Softmax,
        staleness: 0,
        max_items_per_part: usize::MAX,
        budget: None,
    })
}

impl AlgorithmSpec for SequenceAlgorithm {
    fn name(&self) -> &'static str {
        "sequence"
    }

    fn description(&self) -> &'static str {
        "a recurrent network that predicts the next item"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[SequenceOptions::TABLE]
    }

    fn replaces(&self) -> Option<&'static str> {
        Some("tower")
    }
}

impl TrainableAlgorithm for SequenceAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(run_settings(&request.algorithm, request.seed)?.driver_trainer())
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(run_settings(&session.request.algorithm, session.request.seed)?.worker_trainer(session))
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let run = run_settings(settings, 0)?;
        let step_events = u64::from(run.settings.batch).min(share.user_positives);
        let step_bytes = step_events * ROWS_PER_STEP_EVENT * u64::from(run.settings.dim) * size_of::<f32>() as u64;
        let mut estimate = run.estimate_memory(share);
        estimate.training_bytes += share.user_positives * WINDOW_BYTES_PER_POSITIVE + step_bytes;
        Ok(estimate)
    }

    fn needs_event_order(&self) -> bool {
        true
    }
}

impl ServableAlgorithm for SequenceAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(Box::new(SequenceModel::new(&SequenceGlobal::decode(global)?)?))
    }
}

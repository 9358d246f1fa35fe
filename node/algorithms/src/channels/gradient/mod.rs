//! The parameter server, which trains embedding models by stochastic gradient descent: sampled softmax, and the
//! [sequence model](super::sequence). `docent_model::softmax` and `docent_model::sequence` define the mathematics.
//!
//! # Distributed training
//!
//! The item owners act as a sharded parameter server. Each step has three parts:
//!
//! 1. **Pull.** Each user worker fetches the rows of the items in its mini-batch, and the step's shared negatives.
//! 2. **Compute.** It computes the gradients of those rows and holds them as its *push*.
//! 3. **Apply.** Each owner fetches its share of every push, sums the shares in the fixed reduction tree, and updates
//!    its rows with Adagrad.
//!
//! A sequence model's dense weights are small. The driver optimizes them and broadcasts them before each step.
mod ascending;
mod bounded_staleness;
mod dense;
mod driver;
mod global;
mod item_rows;
mod message;
mod popularity_priors;
mod pull;
mod push;
mod sequences;
mod smoothing;
mod versioned_rows;
mod worker;

pub use global::{SequenceGlobal, SoftmaxGlobal};
pub use message::{GradientBlob, GradientRequest, SamplingMassesResponse, StepPosition};

use crate::channels::EarlierParts;
use crate::channels::sequence::RunBudget;
use crate::channels::vectors::{
    VectorAlgorithm, VectorOptions, VectorParameters, fold_in::UserEncoder, memory::estimate_vector_memory,
};
use crate::part::{self, GlobalPart};
use docent_model::blend::{BlendChannel, ChannelWeights, ScoreTransform};
use docent_model::{
    sequence::SequenceHyperparameters,
    settings::MAX_DIM,
    softmax::{self, LossKind},
};
use docent_serving::algorithm::{ScoreScale, ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, SettingsTable, TrainSettings, choice, integer, number, positive,
};
use std::sync::Arc;

docent_types::settings! {
    /// Defaults were chosen on held-out training data.
    struct SoftmaxOptions {
        /// Approximate number of positives per step, across all nodes
        batch: u32 = integer(64, 1 << 24), Fixed("65536");
        /// Negatives sampled per step; a quarter of the batch works well
        negatives: u32 = integer(16, 65_536), Fixed("16384");
        /// Softmax temperature, by which scores are divided
        temperature: f32 = number(0.02, 1.0), Fixed("0.08");
        /// Number of folds that a history is split into; each is predicted from the others
        folds: u16 = integer(2, 64), Fixed("2");
        /// Initial step size for vectors; decays to 0 over the job
        learning_rate: f32 = positive(10.0), Fixed("2");
        /// Samples negatives in proportion to their number of likes to this power
        popularity_exponent: f32 = number(0.0, 2.0), Fixed("1");
        /// Fraction of the negatives that are sampled uniformly
        uniform_share: f32 = number(0.01, 1.0), Fixed("0.5");
        /// Adds a popularity prior of an item's likes to this power; it takes one of the 512 dimensions
        popularity_bias: f32 = number(0.0, 2.0), Fixed("0");
        /// Loss function: sampled softmax over all negatives (softmax), or pairwise ranking (bpr)
        loss: String = choice(&["softmax", "bpr"]), Fixed("softmax");
        /// Steps that nodes may drift apart; a step reads vectors that many steps old
        staleness: u32 = integer(0, 16), Fixed("0");
    }
}

/// The rows that an owner holds for each item: its parameters, and their copies in a checkpoint and in a model part.
const ROWS_PER_OWNED_ITEM: u64 = 3;
/// The rows that a user worker holds for each item of a step: as pulled, its gradient, and partial sums of that.
const ROWS_PER_STEP_ITEM: u64 = 4;

/// The settings of one run.
#[derive(Clone, Copy)]
pub(super) struct GradientRunSettings {
    pub(super) settings: softmax::SoftmaxHyperparameters,
    /// Set for a sequence model. Its `base` equals `settings`.
    pub(super) sequence: Option<SequenceHyperparameters>,
    /// The exponent of the items' popularity prior, or 0 for no prior.
    pub(super) popularity_bias: f32,
    pub(super) loss: LossKind,
    pub(super) staleness: u32,
    /// Only this many items of each virtual worker are trained and published, the most liked ones. A limit requires a
    /// sequence model with a popularity prior.
    pub(super) max_items_per_part: usize,
    /// If set, it chooses the events of a sequence model, and replaces the settings' epochs and negatives.
    pub(super) budget: Option<RunBudget>,
}

impl GradientRunSettings {
    /// Returns the length of a published row, which ends in a popularity bias if the run has one.
    fn published_dim(&self) -> u16 {
        self.settings.dim + u16::from(self.popularity_bias > 0.0)
    }

    pub(super) fn driver_trainer(self) -> Box<dyn DriverTrainer> {
        Box::new(driver::GradientDriver::new(self, None))
    }

    /// Creates the driver's side of a run that trains only the item rows of a sequence model with these dense weights.
    pub(super) fn continued_driver_trainer(self, dense_weights: Vec<f32>) -> Box<dyn DriverTrainer> {
        Box::new(driver::GradientDriver::new(self, Some(dense_weights)))
    }

    pub(super) fn worker_trainer(self, session: Arc<TrainingSession>) -> Arc<dyn WorkerTrainer> {
        Arc::new(worker::GradientWorker::new(self, session, None, None))
    }

    /// Creates one worker's side of a run that may smooth its rows over the edges in the parts of `neighbours`.
    pub(super) fn smoothed_worker_trainer(
        self,
        session: Arc<TrainingSession>,
        neighbours: Arc<dyn EarlierParts>,
    ) -> Arc<dyn WorkerTrainer> {
        Arc::new(worker::GradientWorker::new(self, session, None, Some(neighbours)))
    }

    pub(super) fn continued_worker_trainer(
        self,
        session: Arc<TrainingSession>,
        earlier: Arc<dyn EarlierParts>,
    ) -> Arc<dyn WorkerTrainer> {
        Arc::new(worker::GradientWorker::new(self, session, Some(earlier), None))
    }

    pub(super) fn estimate_memory(&self, share: &WorkerShare) -> MemoryEstimate {
        let step_items = u64::from(self.settings.batch + self.settings.negatives).min(share.total_items);
        let step_rows = step_items * ROWS_PER_STEP_ITEM * u64::from(1 + self.staleness);
        estimate_vector_memory(self.settings.dim, share, share.owned_items() * ROWS_PER_OWNED_ITEM + step_rows)
    }
}

/// The sampled softmax algorithm.
pub struct SoftmaxAlgorithm;

fn run_settings(algorithm: &AlgorithmSettings, seed: u64) -> Result<GradientRunSettings, TrainError> {
    let VectorOptions { dim, epochs } = VectorOptions::read(algorithm)?;
    let options = SoftmaxOptions::read(algorithm)?;
    let settings = softmax::SoftmaxHyperparameters {
        dim,
        epochs,
        batch: options.batch,
        negatives: options.negatives,
        temperature: options.temperature,
        folds: options.folds,
        learning_rate: options.learning_rate,
        popularity_exponent: options.popularity_exponent,
        uniform_share: options.uniform_share,
        seed,
    };
    settings.validate()?;
    Ok(GradientRunSettings {
        settings,
        sequence: None,
        popularity_bias: options.popularity_bias,
        loss: if options.loss == "bpr" { LossKind::Bpr } else { LossKind::Softmax },
        staleness: options.staleness,
        max_items_per_part: usize::MAX,
        budget: None,
    })
}

impl AlgorithmSpec for SoftmaxAlgorithm {
    fn name(&self) -> &'static str {
        "softmax"
    }

    fn description(&self) -> &'static str {
        "vectors trained by gradient descent"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[VectorOptions::TABLE, SoftmaxOptions::TABLE]
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        let dim = VectorOptions::read(&settings.algorithm)?.dim;
        if SoftmaxOptions::read(&settings.algorithm)?.popularity_bias != 0.0 && dim >= MAX_DIM {
            return Err(docent_types::Error::invalid("dim", "dim must be at most 511 with a popularity_bias"));
        }
        Ok(())
    }
}

impl TrainableAlgorithm for SoftmaxAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(run_settings(&request.algorithm, request.seed)?.driver_trainer())
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(run_settings(&session.request.algorithm, session.request.seed)?.worker_trainer(session))
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        Ok(run_settings(settings, 0)?.estimate_memory(share))
    }
}

impl ServableAlgorithm for SoftmaxAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(self.load_parameters(global)?.into_model())
    }
}

impl VectorAlgorithm for SoftmaxAlgorithm {
    fn code(&self) -> u8 {
        SoftmaxGlobal::CODE
    }

    fn load_parameters(&self, global: &[u8]) -> Result<VectorParameters, part::PartFormatError> {
        let SoftmaxGlobal { settings, means, .. } = SoftmaxGlobal::decode(global)?;
        let score_scale = ScoreScale::LogOdds { unit: settings.temperature };
        Ok(VectorParameters {
            encoder: UserEncoder::sum(settings.dim, means.all.len()),
            means,
            score_scale,
            search: Default::default(),
        })
    }

    /// The channel starts with weight 0, so it is used only if it significantly improves the holdout metric.
    fn blend_channel(&self, algorithm: &AlgorithmSettings) -> docent_types::Result<BlendChannel> {
        let unit = SoftmaxOptions::read(algorithm)?.temperature;
        Ok(BlendChannel { scale: ScoreTransform::Linear, unit, is_sum: false, weights: ChannelWeights::default() })
    }
}

//! Embedding models trained by stochastic gradient descent: sampled softmax, and a two-tower model that extends it.
//! `docent_model::softmax` and `docent_model::tower` define the mathematics.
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
//! The towers' dense weights are small. The driver optimizes them and broadcasts them before each step.
mod ascending;
mod bounded_staleness;
mod dense;
mod driver;
mod global;
mod message;
mod popularity_priors;
mod pull;
mod push;
mod towers;
mod versioned_rows;
mod worker;

pub use global::{SoftmaxGlobal, TowerGlobal};
pub use message::{FeatureCountsResponse, GradientBlob, GradientRequest, SamplingMassesResponse, StepPosition};

use crate::channels::vectors::{
    VectorAlgorithm, VectorOptions, VectorParameters, fold_in::UserEncoder, memory::estimate_vector_memory,
};
use crate::part::{self, GlobalPart};
use docent_model::blend::{BlendChannel, ChannelWeights, ScoreTransform};
use docent_model::{
    settings::MAX_DIM,
    softmax::{self, LossKind},
    tower,
};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::SettingRange;
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, SettingsTable, TrainSettings, choice, integer, number, positive,
};
use std::sync::Arc;

docent_types::settings! {
    /// Defaults were chosen on held-out training data (decision 0018).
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
        /// Steps that nodes may drift apart; a step reads vectors that many steps old. Not supported with towers
        staleness: u32 = integer(0, 16), Fixed("0");
    }
}

docent_types::settings! {
    /// Defaults were chosen on held-out training data (decision 0019).
    struct TowerOptions {
        /// Hidden units of the user tower, at most 65536 / dim
        user_hidden: u16 = HIDDEN, Fixed("16");
        /// Hidden units of the item tower, at most 65536 / dim
        item_hidden: u16 = HIDDEN, Fixed("64");
        /// Initial Adam learning rate for the towers' weights; decays to 0 over the job
        dense_learning_rate: f32 = positive(1.0), Fixed("0.00002");
    }
}

const HIDDEN: SettingRange = SettingRange::Integer { min: 0, max: 512, step: 16 };

/// The rows that an owner holds for each item: its parameters, and their copies in a checkpoint and in a model part.
const ROWS_PER_OWNED_ITEM: u64 = 3;
/// The rows that a user worker holds for each item of a step: as pulled, its gradient, and partial sums of that.
const ROWS_PER_STEP_ITEM: u64 = 4;

/// The two algorithms that share this trainer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum GradientAlgorithm {
    Softmax,
    Tower,
}

/// The settings of one run.
#[derive(Clone, Copy)]
struct GradientRunSettings {
    settings: softmax::SoftmaxHyperparameters,
    towers: Option<tower::TowerHyperparameters>,
    /// The exponent of the items' popularity prior, or 0 for no prior.
    popularity_bias: f32,
    loss: LossKind,
    staleness: u32,
}

impl GradientAlgorithm {
    fn run_settings(self, request: &OpenSessionRequest) -> Result<GradientRunSettings, TrainError> {
        let VectorOptions { dim, epochs } = VectorOptions::read(&request.algorithm)?;
        let options = SoftmaxOptions::read(&request.algorithm)?;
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
            seed: request.seed,
        };
        let towers = match self {
            Self::Softmax => {
                settings.validate()?;
                None
            }
            Self::Tower => {
                let TowerOptions { user_hidden, item_hidden, dense_learning_rate } =
                    TowerOptions::read(&request.algorithm)?;
                let towers =
                    tower::TowerHyperparameters { base: settings, user_hidden, item_hidden, dense_learning_rate };
                towers.validate()?;
                Some(towers)
            }
        };
        let loss = if options.loss == "bpr" { LossKind::Bpr } else { LossKind::Softmax };
        Ok(GradientRunSettings {
            settings,
            towers,
            popularity_bias: options.popularity_bias,
            loss,
            staleness: options.staleness,
        })
    }
}

fn setting_must_be(key: &str, requirement: &str) -> docent_types::Error {
    docent_types::Error::invalid(key, format!("{key} must be {requirement}"))
}

impl AlgorithmSpec for GradientAlgorithm {
    fn name(&self) -> &'static str {
        match self {
            Self::Softmax => "softmax",
            Self::Tower => "tower",
        }
    }

    fn description(&self) -> &'static str {
        match self {
            Self::Softmax => "vectors trained by gradient descent",
            Self::Tower => "softmax with hidden layers and categories",
        }
    }

    fn tables(&self) -> &'static [SettingsTable] {
        match self {
            Self::Softmax => &[VectorOptions::TABLE, SoftmaxOptions::TABLE],
            Self::Tower => &[VectorOptions::TABLE, SoftmaxOptions::TABLE, TowerOptions::TABLE],
        }
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        let dim = VectorOptions::read(&settings.algorithm)?.dim;
        let options = SoftmaxOptions::read(&settings.algorithm)?;
        if options.popularity_bias != 0.0 && dim >= MAX_DIM {
            return Err(setting_must_be("dim", "at most 511 with a popularity_bias"));
        }
        if *self == Self::Tower {
            if options.staleness != 0 {
                return Err(setting_must_be("staleness", "0 with towers: their weights are updated at every step"));
            }
            let layers = TowerOptions::read(&settings.algorithm)?;
            for (key, hidden) in [("user_hidden", layers.user_hidden), ("item_hidden", layers.item_hidden)] {
                if u32::from(hidden) * u32::from(dim) > 65_536 {
                    return Err(setting_must_be(key, "at most 65536 divided by dim"));
                }
            }
        }
        Ok(())
    }
}

impl TrainableAlgorithm for GradientAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(Box::new(driver::GradientDriver::new(self.run_settings(request)?)))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(Arc::new(worker::GradientWorker::new(self.run_settings(&session.request)?, session)))
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let options = SoftmaxOptions::read(settings)?;
        let step_items = u64::from(options.batch + options.negatives).min(share.total_items);
        let step_rows = step_items * ROWS_PER_STEP_ITEM * u64::from(1 + options.staleness);
        estimate_vector_memory(settings, share, share.owned_items() * ROWS_PER_OWNED_ITEM + step_rows)
    }
}

impl ServableAlgorithm for GradientAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(self.load_parameters(global)?.into_model())
    }
}

impl VectorAlgorithm for GradientAlgorithm {
    fn code(&self) -> u8 {
        match self {
            Self::Softmax => SoftmaxGlobal::CODE,
            Self::Tower => TowerGlobal::CODE,
        }
    }

    fn load_parameters(&self, global: &[u8]) -> Result<VectorParameters, part::PartFormatError> {
        let (tower, dim, means) = match self {
            Self::Softmax => SoftmaxGlobal::decode(global).map(|global| (None, global.settings.dim, global.means))?,
            Self::Tower => {
                let global = TowerGlobal::decode(global)?;
                (global.dense()?.user_tower(&global.settings)?, global.settings.base.dim, global.means)
            }
        };
        Ok(VectorParameters { encoder: UserEncoder::sum(tower, dim, means.all.len()), means })
    }

    /// The channel starts with weight 0, so it is used only if it significantly improves the holdout metric.
    fn blend_channel(&self, algorithm: &AlgorithmSettings) -> docent_types::Result<BlendChannel> {
        let unit = SoftmaxOptions::read(algorithm)?.temperature;
        Ok(BlendChannel { scale: ScoreTransform::Linear, unit, is_sum: false, weights: ChannelWeights::default() })
    }
}

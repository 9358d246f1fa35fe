//! Vectors trained by gradients over a parameter server: sampled softmax, and two towers on top of it. `docent_model::{softmax, tower}` have the rules.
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

use crate::part::{self, GlobalPart};
use crate::vectors::{VectorAlgorithm, VectorOptions, VectorParameters, fold_in::UserEncoder, ranker};
use docent_model::blend::{BlendChannel, ChannelWeights, ScoreTransform};
use docent_model::{
    settings::MAX_DIM,
    softmax::{self, LossKind},
    tower,
};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::{EvaluationInput, StoredModelParts, TrainingSession};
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
        /// Divisor of scores
        temperature: f32 = number(0.02, 1.0), Fixed("0.08");
        /// Number of parts that a history is split into
        folds: u16 = integer(2, 64), Fixed("2");
        /// Initial step size for vectors; decays to 0 over the job
        learning_rate: f32 = positive(10.0), Fixed("2");
        /// Exponent of an item's positives in the distribution of negatives
        popularity_exponent: f32 = number(0.0, 2.0), Fixed("1");
        /// Share of the negatives that are drawn uniformly
        uniform_share: f32 = number(0.01, 1.0), Fixed("0.5");
        /// Exponent of an item's positives in its bias, which takes one of the 512 dimensions
        popularity_bias: f32 = number(0.0, 2.0), Fixed("0");
        /// Objective: an item against all negatives at once (softmax), or against each by itself (bpr)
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

/// The two families.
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
    /// Exponent of the items' odds, 0 for none.
    popularity_bias: f32,
    loss: LossKind,
    staleness: u32,
}

impl GradientAlgorithm {
    fn run_settings(self, open: &OpenSessionRequest) -> Result<GradientRunSettings, TrainError> {
        let (VectorOptions { dim, epochs }, own) =
            (VectorOptions::read(&open.algorithm)?, SoftmaxOptions::read(&open.algorithm)?);
        let settings = softmax::SoftmaxHyperparameters {
            dim,
            epochs,
            batch: own.batch,
            negatives: own.negatives,
            temperature: own.temperature,
            folds: own.folds,
            learning_rate: own.learning_rate,
            popularity_exponent: own.popularity_exponent,
            uniform_share: own.uniform_share,
            seed: open.seed,
        };
        let towers = (self == Self::Tower).then(|| TowerOptions::read(&open.algorithm)).transpose()?;
        let towers = towers.map(|TowerOptions { user_hidden, item_hidden, dense_learning_rate }| {
            tower::TowerHyperparameters { base: settings, user_hidden, item_hidden, dense_learning_rate }
        });
        towers.map_or_else(|| settings.validate(), |towers| towers.validate())?;
        let loss = if own.loss == "bpr" { LossKind::Bpr } else { LossKind::Softmax };
        Ok(GradientRunSettings {
            settings,
            towers,
            popularity_bias: own.popularity_bias,
            loss,
            staleness: own.staleness,
        })
    }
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
        let (VectorOptions { dim, .. }, own) =
            (VectorOptions::read(&settings.algorithm)?, SoftmaxOptions::read(&settings.algorithm)?);
        let must = |holds: bool, key: &str, be: &str| {
            holds.then_some(()).ok_or_else(|| docent_types::Error::invalid(key, format!("{key} must be {be}")))
        };
        must(own.popularity_bias == 0.0 || dim < MAX_DIM, "dim", "at most 511 with a popularity_bias")?;
        if *self == Self::Tower {
            must(own.staleness == 0, "staleness", "0 with towers: their weights are updated at every step")?;
            let layers = TowerOptions::read(&settings.algorithm)?;
            for (key, hidden) in [("user_hidden", layers.user_hidden), ("item_hidden", layers.item_hidden)] {
                must(u32::from(hidden) * u32::from(dim) <= 65_536, key, "at most 65536 divided by dim")?;
            }
        }
        Ok(())
    }
}

impl TrainableAlgorithm for GradientAlgorithm {
    fn driver_trainer(&self, open: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(Box::new(driver::GradientDriver::new(self.run_settings(open)?)))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(Arc::new(worker::GradientWorker::new(self.run_settings(&session.request)?, session)))
    }

    fn load_ranker(
        &self,
        stored: StoredModelParts,
        measure: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
        ranker::load_published(self, stored, measure)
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

    /// It counts only where held-out data prove it.
    fn blend_channel(&self, algorithm: &AlgorithmSettings) -> docent_types::Result<BlendChannel> {
        let unit = SoftmaxOptions::read(algorithm)?.temperature;
        Ok(BlendChannel { scale: ScoreTransform::Linear, unit, is_sum: false, weights: ChannelWeights::default() })
    }
}

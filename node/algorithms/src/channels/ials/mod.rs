//! Matrix factorization by implicit alternating least squares (iALS). `docent_model::IalsHyperparameters` gives the
//! objective and its source.
//!
//! # Distributed training
//!
//! User rows live on the user workers and item rows on the item owners. Each epoch has two *half passes*:
//!
//! 1. The driver broadcasts the item Gramian. Each user worker pulls the rows of its referenced items, updates its user
//!    rows, and returns its share of the user Gramian.
//! 2. The driver broadcasts the user Gramian. Each owner pulls the rows of the users that reference its items, updates
//!    its item rows, and returns its share of the item Gramian. If those users are too many, it does so for one block
//!    of items after another.
//!
//! The Gramian accounts for all unobserved pairs, so a worker only needs the rows that its positives refer to. Only the
//! item rows and the item Gramian are published. Serving recomputes a user's row from them by fold-in.
mod data_defaults;
mod driver;
mod item_block;
mod panel;
mod precision;
mod worker;

pub use worker::{IalsBlob, IalsRequest};

use crate::channels::EarlierParts;
use crate::channels::vectors::{
    VectorAlgorithm, VectorOptions, VectorParameters, fold_in::UserEncoder, means::MeanVectors,
    memory::estimate_vector_memory,
};
use crate::part::{self, GlobalPart};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::blend::{BlendChannel, ChannelWeights, ScoreTransform};
use docent_model::{FoldInSolver, IalsHyperparameters, TrainingKernel, gramian};
use docent_serving::algorithm::{ScoreScale, ServableAlgorithm, ServingModel};
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::{MatrixSide, OpenSessionRequest};
use docent_train::worker::TrainingSession;
use docent_train::{TrainError, WorkerAssignment};
use docent_types::training::SettingDefault::{Fixed, FromData, Unset};
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, CONTINUATION_SETTINGS, SettingValue, SettingsTable, TrainSettings, choice,
    integer, number, positive,
};
use futures::future::try_join_all;
use precision::RowPrecision;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

docent_types::settings! {
    /// Weighting by popularity was better on three of four datasets, and 16-bit rows were no worse on any.
    struct IalsOptions {
        /// Weight of an unobserved user-item pair in the loss (alpha0 in iALS)
        unobserved_weight: f32 = positive(1.0), FromData("15 times the share of all pairs that are positives", data_defaults::unobserved_weight);
        /// Strength of the L2 regularization
        regularization: f32 = positive(1_000.0), FromData("0.003 to 0.06, higher when users and items have fewer positives", data_defaults::regularization);
        /// Exponent by which the regularization grows with a user's or item's frequency
        frequency_scaling: f32 = number(0.0, 1.0), Fixed("1");
        /// Weights an item's unobserved pairs by its number of likes to this power
        popularity_exponent: f32 = number(0.0, 1.0), Fixed("0.25");
        /// Precision of vectors between half passes and between nodes; f32 sends twice the bytes
        row_precision: String = choice(&["bf16", "f32"]), Fixed("bf16");
    }
}

docent_types::settings! {
    /// This setting does not apply in a blend, whose vector model has no version of its own to start from.
    struct WarmStartOptions {
        /// Epochs to train from the live version, if it has the same algorithm and dimensions. The evaluated
        /// model still trains from scratch, because the live version has seen the held-out data
        warm_epochs: Option<u16> = integer(0, 1_000), Unset("none");
    }
}

/// The unit of iALS scores on a logarithmic scale. A predicted preference below it carries almost no information.
pub(crate) const SCORE_UNIT: f32 = 0.001;

/// The iALS algorithm.
pub struct IalsAlgorithm;

/// The settings of one run.
#[derive(Clone, Copy)]
struct IalsRunSettings {
    settings: IalsHyperparameters,
    /// See `docent_model::settings::popularity_weight`.
    popularity_exponent: f32,
    precision: RowPrecision,
}

impl IalsRunSettings {
    /// Reads the settings of a run. `warm_epochs` replaces `epochs` if the run continues from earlier rows.
    fn new(request: &OpenSessionRequest, warm_epochs: Option<u16>) -> Result<IalsRunSettings, TrainError> {
        let VectorOptions { dim, epochs } = VectorOptions::read(&request.algorithm)?;
        let options = IalsOptions::read(&request.algorithm)?;
        let settings = IalsHyperparameters {
            dim,
            epochs: warm_epochs.unwrap_or(epochs),
            alpha0: options.unobserved_weight,
            regularization: options.regularization,
            frequency_exponent: options.frequency_scaling,
            seed: request.seed,
            ..IalsHyperparameters::default()
        };
        settings.validate()?;
        let precision = if options.row_precision == "f32" { RowPrecision::F32 } else { RowPrecision::Bf16 };
        Ok(IalsRunSettings { settings, popularity_exponent: options.popularity_exponent, precision })
    }
}

impl IalsAlgorithm {
    /// Creates the driver's side of a run that continues from earlier item rows for `epochs` epochs.
    pub(crate) fn warm_driver_trainer(
        request: &OpenSessionRequest,
        epochs: u16,
    ) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(Box::new(driver::IalsDriver::new(IalsRunSettings::new(request, Some(epochs))?)))
    }

    /// Creates one worker's side of a run that continues from the item rows in `earlier` for `epochs` epochs.
    pub(crate) fn warm_worker_trainer(
        session: Arc<TrainingSession>,
        epochs: u16,
        earlier: Arc<dyn EarlierParts>,
    ) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let run = IalsRunSettings::new(&session.request, Some(epochs))?;
        Ok(Arc::new(worker::IalsWorker::new(run, session, Some(earlier))))
    }
}

/// Returns the number of epochs if the run continues from an earlier iALS version.
fn warm_epochs(request: &OpenSessionRequest) -> Result<Option<u16>, TrainError> {
    Ok(WarmStartOptions::read(&request.algorithm)?.warm_epochs.filter(|_| request.parent.is_some()))
}

/// The parts of the earlier iALS version from which a session continues.
struct StoredParts(Arc<TrainingSession>);

#[async_trait]
impl EarlierParts for StoredParts {
    async fn fetch(&self) -> Result<Vec<Bytes>, TrainError> {
        let session = &self.0;
        let owned = WorkerAssignment::virtual_workers_on(&session.request.assignment.items, session.node());
        let parts =
            try_join_all(owned.into_iter().map(|virtual_worker| session.fetch_parent_part(virtual_worker))).await?;
        Ok(parts.into_iter().map(Bytes::from).collect())
    }
}

impl AlgorithmSpec for IalsAlgorithm {
    fn name(&self) -> &'static str {
        "ials"
    }

    fn description(&self) -> &'static str {
        "matrix factorisation"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[VectorOptions::TABLE, IalsOptions::TABLE, WarmStartOptions::TABLE, CONTINUATION_SETTINGS]
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        // `warm_epochs = 0` means the same as not setting it.
        settings.algorithm.values.retain(|key, value| key != "warm_epochs" || *value != SettingValue::Integer(0));
        if WarmStartOptions::read(&settings.algorithm)?.warm_epochs.is_some()
            && settings.holdout > 0.0
            && !settings.refit
        {
            let message = "warm_epochs requires refit, because the starting version has already seen the held-out data";
            return Err(docent_types::Error::invalid("warm_epochs", message));
        }
        Ok(())
    }
}

impl TrainableAlgorithm for IalsAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(Box::new(driver::IalsDriver::new(IalsRunSettings::new(request, warm_epochs(request)?)?)))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        if let Some(epochs) = warm_epochs(&session.request)? {
            return Self::warm_worker_trainer(session.clone(), epochs, Arc::new(StoredParts(session)));
        }
        Ok(Arc::new(worker::IalsWorker::new(IalsRunSettings::new(&session.request, None)?, session, None)))
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        // A half pass holds this worker's rows of one side twice, old and new, and the other side's rows that it pulls.
        // Those have 16 bits by default.
        let dim = VectorOptions::read(settings)?.dim;
        let most_liked = share.owned_item_positives.iter().copied().max().unwrap_or(0);
        let block_users = (share.max_block_bytes / (2 * u64::from(dim))).max(u64::from(most_liked));
        let pulled_rows = share.referenced_items.max(share.referencing_users.min(block_users)) / 2;
        let own_rows = share.users + share.owned_items();
        Ok(estimate_vector_memory(dim, share, own_rows + share.users.max(share.owned_items()) + pulled_rows))
    }

    fn checkpointed_sides(&self, _: &OpenSessionRequest) -> &'static [MatrixSide] {
        &[MatrixSide::Users, MatrixSide::Items]
    }
}

impl ServableAlgorithm for IalsAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(self.load_parameters(global)?.into_model())
    }
}

impl VectorAlgorithm for IalsAlgorithm {
    fn code(&self) -> u8 {
        IalsGlobal::CODE
    }

    fn load_parameters(&self, global: &[u8]) -> Result<VectorParameters, part::PartFormatError> {
        let IalsGlobal { settings, item_gramian, items, means, .. } = IalsGlobal::decode(global)?;
        let solver = FoldInSolver::new(settings, TrainingKernel::detect(), &item_gramian, items)?;
        // A score estimates the probability of a like.
        let score_scale = ScoreScale::Odds { smoothing: SCORE_UNIT };
        Ok(VectorParameters {
            encoder: UserEncoder::ridge(solver, means.all.len()),
            means,
            score_scale,
            search: Default::default(),
        })
    }

    /// iALS starts with a non-zero weight. It helps on nearly all datasets, but small ones have too few users to show
    /// that significantly.
    fn blend_channel(&self, _: &AlgorithmSettings) -> docent_types::Result<BlendChannel> {
        Ok(BlendChannel {
            scale: ScoreTransform::Logarithm,
            unit: SCORE_UNIT,
            is_sum: false,
            weights: ChannelWeights { base: 1.0, slope: 0.0 },
        })
    }

    fn blended_tables(&self) -> &'static [SettingsTable] {
        &[VectorOptions::TABLE, IalsOptions::TABLE]
    }
}

/// The global part of an iALS model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IalsGlobal {
    /// The hyperparameters of the run, including the seed.
    pub settings: IalsHyperparameters,
    /// The version of the floating-point kernels that trained the model (`docent_model::kernel::NUMERICS_VERSION`).
    pub numerics: String,
    /// The number of users that were trained on.
    pub users: u64,
    /// The number of items with a row, which is `|I|` in the regularization.
    pub items: u64,
    /// Number of positive user-item pairs.
    pub positives: u64,
    /// The objective after the last epoch.
    pub loss: f64,
    /// Packed item Gramian (`docent_model::gramian`), for fold-in.
    pub item_gramian: Vec<f64>,
    pub means: MeanVectors,
}

impl GlobalPart for IalsGlobal {
    const CODE: u8 = 1;

    fn validate(&self) -> Result<(), part::PartFormatError> {
        self.settings.validate()?;
        let dim = usize::from(self.settings.dim);
        if self.item_gramian.len() != gramian::packed_len(dim) {
            return Err(part::PartFormatError::Corrupt("the Gramian does not match the dimension"));
        }
        if self.item_gramian.iter().any(|v| !v.is_finite()) {
            return Err(part::PartFormatError::Corrupt("a value is not finite"));
        }
        self.means.check(dim)
    }
}

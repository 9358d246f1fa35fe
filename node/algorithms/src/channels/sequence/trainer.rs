//! How a composite model trains its sequence channel.
//!
//! The channel takes none of the sequence algorithm's settings from the job, where their keys mean other things.

use super::{SequenceAlgorithm, SequenceBudget, SequenceChannel, hyperparameters, run_settings};
use crate::channels::gradient::{GradientRunSettings, SequenceGlobal};
use crate::channels::{ChannelTrainer, Continuation, EarlierParts};
use crate::part::GlobalPart;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_train::{TrainError, VIRTUAL_WORKERS};
use docent_types::Result;
use docent_types::quality::sequence::SequenceStatus;
use docent_types::training::{AlgorithmRegistry, AlgorithmSettings, AlgorithmSpec, RawSettings};
use std::sync::Arc;

/// The number of rows in a model part, 262,144 in all. It bounds the memory of serving.
const MAX_ITEMS_PER_PART: usize = 4_096;
/// A run of few epochs does better with more steps and less regularization than the algorithm's defaults have.
const BATCH: u32 = 2_048;
const LEARNING_RATE: f32 = 3.0;
const DENSE_LEARNING_RATE: f32 = 0.005;
const DROPOUT: f32 = 0.1;

fn default_settings() -> Result<AlgorithmSettings> {
    let registry = AlgorithmRegistry::from_iter([&SequenceAlgorithm as &dyn AlgorithmSpec]);
    Ok(registry.parse_settings(RawSettings::default())?.algorithm)
}

/// Returns the seed of a run. It depends on the parent, or every job of a chain would draw the same few negatives.
fn run_seed(request: &OpenSessionRequest) -> u64 {
    let parent_hash = request.parent.as_ref().and_then(|parent| parent.global.blake3.first_chunk::<8>());
    request.seed ^ parent_hash.map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn budgeted_run_settings(
    request: &OpenSessionRequest,
    continuation: Option<Continuation>,
) -> Result<GradientRunSettings, TrainError> {
    let budget = SequenceBudget::read(&request.algorithm)?.for_run(continuation);
    let defaults = default_settings()?;
    let seed = run_seed(request);
    let mut sequence = hyperparameters(&defaults, seed)?;
    sequence.base.epochs = budget.max_epochs;
    sequence.base.batch = BATCH;
    sequence.base.learning_rate = LEARNING_RATE;
    sequence.dense_learning_rate = DENSE_LEARNING_RATE;
    sequence.dropout = DROPOUT;
    Ok(GradientRunSettings {
        settings: sequence.base,
        sequence: Some(sequence),
        max_items_per_part: MAX_ITEMS_PER_PART,
        budget: Some(budget),
        ..run_settings(&defaults, seed)?
    })
}

impl SequenceChannel {
    /// Takes the place of [`ChannelTrainer::worker_trainer`] in a model that has counted `transitions`. Their edges give
    /// the rows of a short run their start.
    pub(crate) fn worker_trainer_from(
        session: Arc<TrainingSession>,
        transitions: Arc<dyn EarlierParts>,
    ) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(budgeted_run_settings(&session.request, None)?.smoothed_worker_trainer(session, transitions))
    }

    /// Creates the driver's side of a run that continues the model with this global section. It takes the place of
    /// [`ChannelTrainer::continued_driver_trainer`], which has no access to the dense weights.
    pub(crate) fn driver_trainer_from(
        request: &OpenSessionRequest,
        earlier_global: &[u8],
    ) -> Result<Box<dyn DriverTrainer>, TrainError> {
        let continuation = if request.is_incremental() { Continuation::Incremental } else { Continuation::Refit };
        let weights = SequenceGlobal::decode(earlier_global)?.dense;
        Ok(budgeted_run_settings(request, Some(continuation))?.continued_driver_trainer(weights))
    }
}

impl ChannelTrainer for SequenceChannel {
    fn algorithm(&self, _: &AlgorithmSettings) -> Result<&'static dyn TrainableAlgorithm> {
        Ok(&SequenceAlgorithm)
    }

    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(budgeted_run_settings(request, None)?.driver_trainer())
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(budgeted_run_settings(&session.request, None)?.worker_trainer(session))
    }

    fn has_global_section(&self) -> bool {
        true
    }

    fn can_continue(&self, _: &AlgorithmSettings, _: Continuation) -> bool {
        true
    }

    /// Always fails, because the default would pair the continued rows with untrained dense weights. See
    /// `SequenceChannel::driver_trainer_from`.
    fn continued_driver_trainer(
        &self,
        _: &OpenSessionRequest,
        _: Continuation,
    ) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Err(TrainError::Internal("a sequence model cannot be continued without its dense weights".into()))
    }

    fn continued_worker_trainer(
        &self,
        session: Arc<TrainingSession>,
        continuation: Continuation,
        earlier: Arc<dyn EarlierParts>,
    ) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(budgeted_run_settings(&session.request, Some(continuation))?.continued_worker_trainer(session, earlier))
    }

    /// A channel that is likely to be skipped needs no memory. The events of all workers are extrapolated from this
    /// one.
    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let own_events = share.user_positives.saturating_sub(share.users);
        let events = own_events.saturating_mul(share.total_items) / share.owned_items().max(1);
        if SequenceBudget::read(settings)?.status(events) != SequenceStatus::Kept {
            return Ok(MemoryEstimate::default());
        }
        let mut estimate = SequenceAlgorithm.estimate_memory(&default_settings()?, share)?;
        let max_items = MAX_ITEMS_PER_PART as u64 * u64::from(VIRTUAL_WORKERS);
        if share.total_items > max_items {
            estimate.part_bytes = estimate.part_bytes / share.total_items * max_items;
            estimate.index_bytes = estimate.index_bytes / share.total_items * max_items;
        }
        Ok(estimate)
    }
}

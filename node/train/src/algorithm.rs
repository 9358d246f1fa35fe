//! The traits through which an algorithm plugs into the trainer.
//!
//! The trainer loads, splits and shuffles the input, saves checkpoints, evaluates the model and stores its parts. An
//! algorithm supplies the training steps: a [`DriverTrainer`] schedules them and a [`WorkerTrainer`] on every worker
//! executes them. The two exchange [`AlgorithmMessage`](crate::message::AlgorithmMessage)s, which the trainer forwards
//! without decoding.
use crate::{
    JobResult, TrainError, TrainResponse,
    blob::BlobContent,
    driver::{JobContext, ResumePoint, ShuffledInput},
    memory::{MemoryEstimate, WorkerShare},
    message::{EncodedMessage, MatrixSide, OpenSessionRequest, PartialSums},
    shuffle::ItemSide,
    worker::{EvaluationInput, ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates},
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_types::training::{AlgorithmSettings, AlgorithmSpec};
use std::sync::Arc;

/// An algorithm that the trainer can run. It creates the driver's and the workers' state for each run.
#[async_trait]
pub trait TrainableAlgorithm: AlgorithmSpec {
    /// Creates the driver's side of a run.
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError>;

    /// Creates one worker's side of a run.
    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError>;

    /// Estimates the memory that a job with these settings needs on a worker with this share of the data, beyond the
    /// trainer's own input. A job whose estimate exceeds a node's budget fails before it trains.
    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError>;

    /// Returns the sides of the user-item matrix (users, items or both) whose state this run saves in checkpoints.
    fn checkpointed_sides(&self, _request: &OpenSessionRequest) -> &'static [MatrixSide] {
        &[MatrixSide::Items]
    }

    /// Returns true if the algorithm reads histories in chronological order, through
    /// [`UserSide::sequence`](crate::user_side::UserSide::sequence).
    fn needs_event_order(&self) -> bool {
        false
    }

    /// Returns true if evaluation runs should hold out a few users entirely, so that the algorithm can learn to rank
    /// for cold-start users. This has an effect only together with [`Self::needs_event_order`].
    fn holds_out_cold_start_users(&self, _request: &OpenSessionRequest) -> bool {
        false
    }

    /// Returns true if the algorithm can build a model from the items' metadata alone. Its runs must then work
    /// without any users and items.
    fn can_train_without_likes(&self) -> bool {
        false
    }

    /// Returns the number of models in one version. With `n` models, runs `0..n` are the evaluation runs and runs
    /// `n..2n` are the final runs on all data.
    fn model_count(&self) -> u8 {
        1
    }

    /// Returns the names of whatever the algorithm's checkpoints identify by position, such as its runs and its ranking
    /// features. A binary with other names does not resume from them.
    fn checkpoint_layout(&self) -> Vec<&'static str> {
        Vec::new()
    }

    /// Drives the whole job. The default trains, evaluates and publishes one model; an algorithm that combines several
    /// models overrides it.
    async fn run_job(&self, job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
        job.run_single_model().await
    }
}

/// The driver's side of training one model: it tells the workers which step to run and aggregates their results.
///
/// # Examples
///
/// A trainer that asks every owner to run one step per epoch, and can resume from a checkpoint:
///
/// ```
/// use docent_train::{
///     TrainError,
///     algorithm::DriverTrainer,
///     driver::{JobContext, ResumePoint, ShuffledInput},
///     message::AlgorithmMessage,
/// };
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct RunEpoch(u32);
///
/// impl AlgorithmMessage for RunEpoch {
///     const KIND: &'static str = "example phase";
/// }
///
/// struct ExampleDriver;
///
/// #[async_trait::async_trait]
/// impl DriverTrainer for ExampleDriver {
///     fn epochs(&self) -> u16 {
///         10
///     }
///
///     async fn train(
///         &mut self,
///         job: &mut JobContext<'_>,
///         input: &ShuffledInput,
///         start: ResumePoint,
///     ) -> Result<Vec<f64>, TrainError> {
///         let owners = job.plan.assignment.item_nodes();
///         for epoch in start.step..u32::from(self.epochs()) {
///             job.exchange(&owners, &RunEpoch(epoch).to_request(input.key)).await?;
///             job.save_checkpoint_if_due(input, epoch + 1, &()).await;
///         }
///         Ok(Vec::new())
///     }
///
///     async fn build_global_part(
///         &self,
///         _job: &JobContext<'_>,
///         _input: &ShuffledInput,
///         _loss: f64,
///     ) -> Result<Vec<u8>, TrainError> {
///         Ok(Vec::new())
///     }
/// }
/// ```
#[async_trait]
pub trait DriverTrainer: Send + Sync {
    /// Returns the number of epochs (or rounds) in the run, for progress reports.
    fn epochs(&self) -> u16;

    /// Describes the run to a user who follows the job's progress, such as "counting item pairs".
    fn activity(&self) -> &'static str {
        "training embeddings"
    }

    /// Runs all steps from `start` on. Returns the loss after each epoch, or nothing if the algorithm has no loss.
    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError>;

    /// Prepares the workers for [`WorkerTrainer::build_ranker`].
    async fn prepare_ranking(&self, _job: &mut JobContext<'_>, _input: &ShuffledInput) -> Result<(), TrainError> {
        Ok(())
    }

    /// Builds and encodes the model's global part, after the owners have published their parts. `loss` is the loss
    /// after the last epoch.
    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        input: &ShuffledInput,
        loss: f64,
    ) -> Result<Vec<u8>, TrainError>;
}

/// One worker's side of training one model.
///
/// A method that is called before the phase that it depends on fails with [`TrainError::OutOfOrder`].
#[async_trait]
pub trait WorkerTrainer: Send + Sync {
    /// Initializes the state of the items that this worker owns. The returned sums reach the driver as
    /// [`ResumePoint::sums`].
    async fn initialize_items(&self, _items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        Ok(PartialSums::new())
    }

    /// Executes a request from the [`DriverTrainer`]. If the driver retries a request, the worker's session returns the
    /// saved response instead of calling this again.
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError>;

    /// Returns the content of an algorithm-specific blob (a byte string of bulk data) that another worker requested.
    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError>;

    /// Serializes the state of a virtual worker after `step`, for a checkpoint.
    fn checkpoint(&self, side: MatrixSide, virtual_worker: u16, step: u32) -> Result<Bytes, TrainError>;

    /// Returns the step after which the state of a virtual worker no longer changes, so that later checkpoints can
    /// reuse it. Returns `None` if every step changes the state.
    fn final_step(&self, _virtual_worker: u16) -> Option<u32> {
        None
    }

    /// Restores the states that were saved after `step`. The returned sums reach the driver as [`ResumePoint::sums`].
    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        numbering: ItemNumbering,
    ) -> Result<PartialSums, TrainError>;

    /// Returns a ranker for evaluating the trained model.
    async fn build_ranker(&self, numbering: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError>;

    /// Writes the model parts of the items that this worker owns.
    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError>;
}

/// Ranks the full catalog for a worker's users during evaluation. It may call other workers.
#[async_trait]
pub trait EvaluationRanker: Send + Sync {
    /// Returns the top `limit` item numbers for each of `users`, best first, without the items that the user was
    /// trained on. An item that is not in the model has its [`EvaluationInput::untrained_item_number`].
    async fn rank(
        self: Arc<Self>,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError>;

    /// Orders each user's `items`, which are ascending item numbers, best first. Items that the model does not rank are
    /// left out. By default those are the ones beyond the user's best few thousand.
    async fn order(
        self: Arc<Self>,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
        items: Vec<Vec<u32>>,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        const MAX_RANKED_ITEMS: usize = 4_096;
        let limit = evaluation.positives.len().min(MAX_RANKED_ITEMS);
        let mut lists = self.rank(session, evaluation, users, limit).await?;
        for (list, items) in lists.iter_mut().zip(items) {
            list.retain(|item| items.binary_search(item).is_ok());
        }
        Ok(lists)
    }

    /// Returns, for each of the schema's event types, the probability that such a like leads to the goal. A type
    /// without an entry is the goal.
    fn goal_weights(&self) -> Vec<f32> {
        Vec::new()
    }

    /// Returns the numbers of the items that no list may have, not even that of the baseline.
    fn excluded_items(&self) -> Vec<u32> {
        Vec::new()
    }

    /// Returns another ranker for the comparison with the live version, if this one uses more than an
    /// [`AnonymousHistory`](crate::AnonymousHistory) tells that version.
    fn for_live_comparison(&self) -> Option<Arc<dyn EvaluationRanker>> {
        None
    }
}

/// An [`EvaluationRanker`] that has the whole model in this worker's memory.
pub trait LocalRanker: Send + Sync + 'static {
    /// Returns the top `limit` item numbers for each of `users`, best first. It runs on the compute thread.
    ///
    /// `seen` lists, per user and in ascending order, the items to exclude.
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError>;
}

#[async_trait]
impl<R: LocalRanker> EvaluationRanker for R {
    async fn rank(
        self: Arc<Self>,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let work = move || {
            let seen: Vec<Vec<u32>> = users.iter().map(|user| evaluation.trained_items(*user)).collect();
            let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
            self.top_items(&evaluation, &users, &seen, limit)
        };
        session.compute(work).await?
    }
}

/// The algorithms that this binary can train.
pub type TrainableAlgorithms = Arc<[&'static dyn TrainableAlgorithm]>;

pub(crate) fn find_algorithm(
    algorithms: &TrainableAlgorithms,
    name: &str,
) -> Result<&'static dyn TrainableAlgorithm, TrainError> {
    let found = algorithms.iter().copied().find(|algorithm| algorithm.name() == name);
    found.ok_or_else(|| TrainError::Invalid(format!("unknown algorithm {name:?}; upgrade this node")))
}

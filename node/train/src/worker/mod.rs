//! One host's side of training: sessions by job, fenced by epoch.
mod checkpoint;
mod compute_thread;
mod evaluation;
mod history_cache;
mod item_numbering;
mod item_selection;
mod live_comparison;
mod publish;
mod registry;
mod session;
mod users;

pub use checkpoint::{VirtualWorkerStates, concat_states};
pub use evaluation::EvaluationInput;
pub use item_numbering::{ItemNumbering, ItemOwners, OwnedItems};
pub use live_comparison::StoredModelParts;
pub use publish::{PartWriter, PublishedOutput};
pub use session::{TrainingSession, unknown_worker};
pub use users::WorkerUsers;

use crate::{
    CheckpointStore, PartSink, PartSource, TrainError, TrainRequest, TrainResponse, VIRTUAL_WORKERS, WorkerTransport,
    algorithm::TrainableAlgorithms,
    blob::BlobContent,
    input::TrainingInputs,
    message::{BlobStream, OpenSessionRequest, ReadBlobRequest, ReadSource, SessionKey},
};
use checkpoint::CheckpointIndex;
use compute_thread::ComputeThread;
use docent_model::TrainingKernel;
use docent_runtime::cpu_share::SchedulerStats;
use docent_runtime::{BlockingExecutor, Clock};
use history_cache::TrainingHistoryCache;
use registry::SessionRegistry;
use std::sync::{Arc, Mutex, PoisonError};

/// The dependencies that a node supplies to its worker.
#[derive(Clone)]
pub struct WorkerDependencies {
    /// The families that it trains.
    pub algorithms: TrainableAlgorithms,
    /// Users and items at a job's cut.
    pub inputs: Arc<dyn TrainingInputs>,
    /// Receives finished parts.
    pub sink: Arc<dyn PartSink>,
    /// Supplies parts of earlier versions.
    pub source: Arc<dyn PartSource>,
    pub checkpoints: Arc<dyn CheckpointStore>,
    pub transport: Arc<dyn WorkerTransport>,
    /// For metrics, and for what is kept a while.
    pub clock: Arc<dyn Clock>,
}

/// Settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerOptions {
    /// This node's id.
    pub node: u64,
    /// Threads of the kernels, at least 1. Results do not depend on it.
    pub threads: usize,
    /// The threads that compute phases.
    pub compute: BlockingExecutor,
    /// Niceness of the training threads, 0 to 20 (`BlockingExecutor::step_back`).
    pub niceness: u8,
    /// Jobs held at a time; opening one more ends the oldest.
    pub sessions_max: usize,
    /// Most bytes of users' histories that are kept for the next job; 0: every job reads everybody.
    pub history_cache_bytes_max: u64,
}

/// A node's worker. Share it in an `Arc`.
pub struct TrainingWorker {
    context: Arc<WorkerContext>,
    registry: Mutex<SessionRegistry>,
}

/// State shared by all sessions of a worker.
struct WorkerContext {
    options: WorkerOptions,
    dependencies: WorkerDependencies,
    kernel: TrainingKernel,
    compute: ComputeThread,
    checkpoint_index: CheckpointIndex,
    history_cache: TrainingHistoryCache,
}

impl TrainingWorker {
    /// Starts a worker and its compute thread, if it has one, which ends with it.
    ///
    /// # Errors
    /// [`TrainError::Internal`] when the thread cannot be started.
    pub fn new(options: WorkerOptions, parts: WorkerDependencies) -> Result<Self, TrainError> {
        let compute = ComputeThread::start(options.compute, options.niceness)?;
        let kernel = TrainingKernel::detect();
        tracing::info!(kernel = kernel.name(), threads = options.threads, "training worker is ready");
        let registry = Mutex::new(SessionRegistry::new(options.sessions_max));
        let context = WorkerContext {
            options,
            dependencies: parts,
            kernel,
            compute,
            checkpoint_index: CheckpointIndex::default(),
            history_cache: TrainingHistoryCache::default(),
        };
        Ok(Self { context: Arc::new(context), registry })
    }

    /// Opens the scheduler statistics of the compute thread, which takes part in all of a job's arithmetic.
    ///
    /// # Errors
    /// [`TrainError::Internal`] when the kernel keeps no such statistics.
    pub async fn scheduler_stats(&self) -> Result<SchedulerStats, TrainError> {
        let opened = self.context.compute.run(SchedulerStats::for_current_thread).await?;
        opened.map_err(|error| TrainError::Internal(format!("no scheduler statistics: {error}")))
    }

    /// Answers a request. Any request may be repeated, also while its first copy is still being worked on.
    ///
    /// # Errors
    /// Any [`TrainError`]; [`TrainError::Stale`] for a request of an older epoch or run.
    pub async fn handle(&self, request: TrainRequest) -> Result<TrainResponse, TrainError> {
        match request {
            TrainRequest::Open(open) => self.open(*open),
            TrainRequest::Close(key) => {
                self.registry().close(key);
                Ok(TrainResponse::Done)
            }
            TrainRequest::ListCheckpoints { job } => {
                Ok(TrainResponse::Checkpoints(self.context.checkpoint_index.list(job)))
            }
            TrainRequest::Load(key)
            | TrainRequest::CountPositives(key)
            | TrainRequest::SelectItems { key, .. }
            | TrainRequest::Shuffle(key)
            | TrainRequest::Algorithm { key, .. }
            | TrainRequest::LocateItems { key, .. }
            | TrainRequest::Evaluate { key, .. }
            | TrainRequest::SaveCheckpoint { key, .. }
            | TrainRequest::RestoreCheckpoint { key, .. }
            | TrainRequest::Publish(key) => self.session(key)?.run_phase(request).await,
        }
    }

    /// Opens a stream of bytes. Any may be opened again, and from any offset.
    ///
    /// # Errors
    /// As [`TrainingWorker::handle`]; the stream itself ends with an error where its rows are gone.
    pub async fn read(&self, ReadBlobRequest { source, offset }: ReadBlobRequest) -> Result<BlobStream, TrainError> {
        let content = match source {
            ReadSource::Blob { key, blob } => self.session(key)?.serve_blob(blob).await?,
            ReadSource::Checkpoint { job, barrier, side, virtual_worker: vworker } => {
                let context = self.context.clone();
                let work = move || context.read_checkpoint_state(job, &barrier, side, vworker);
                BlobContent::from(self.context.compute.run(work).await??)
            }
        };
        content.into_stream(offset)
    }

    /// Forgets the checkpoints of jobs that are not running any more, and users' histories after a while. Call it now and then.
    pub fn evict_finished_jobs(&self, is_running: impl Fn(u64) -> bool) {
        self.context.history_cache.expire(self.context.dependencies.clock.monotonic());
        if self.context.checkpoint_index.retain(is_running)
            && let Err(error) = self.context.delete_unreferenced_states()
        {
            tracing::warn!(%error, "checkpoints of a finished training job are still on the disk");
        }
    }

    fn open(&self, open: OpenSessionRequest) -> Result<TrainResponse, TrainError> {
        open.assignment.validate()?;
        if open.warm_start_parts.as_ref().is_some_and(|parts| parts.len() != usize::from(VIRTUAL_WORKERS)) {
            return Err(TrainError::Invalid("a version has another number of parts".into()));
        }
        let (key, stage) = (open.key, registry::SessionStage::from_request(&open));
        let make = |shelf| TrainingSession::open(self.context.clone(), open, shelf);
        self.registry().open(key, stage, make).map(|()| TrainResponse::Done)
    }

    fn session(&self, key: SessionKey) -> Result<Arc<TrainingSession>, TrainError> {
        self.registry().get(key)
    }

    fn registry(&self) -> std::sync::MutexGuard<'_, SessionRegistry> {
        // Every change to the registry is whole after each statement, so a panic elsewhere leaves it usable.
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! The worker, which executes training phases on one node. It has one session per job, fenced by the job epoch.
mod checkpoint;
mod compute_thread;
mod evaluation;
mod exposure_comparison;
mod history_cache;
mod item_numbering;
mod item_selection;
mod kept_examples;
mod live_comparison;
mod memory_check;
mod progress;
mod publish;
mod registry;
mod session;
mod users;

pub use checkpoint::{VirtualWorkerStates, concat_states};
pub use evaluation::EvaluationInput;
pub(crate) use exposure_comparison::reduce_exposure_sums;
pub use item_numbering::{ItemNumbering, ItemOwners, OwnedItems};
pub use kept_examples::ExamplePageReader;
pub use publish::{PartWriter, PublishedOutput};
pub use session::{TrainingSession, unknown_worker};
pub use users::WorkerUsers;

use crate::{
    CheckpointStore, LiveRecommender, NodeMemory, PartSink, PartSource, TrainError, TrainRequest, TrainResponse,
    WorkerTransport,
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
use docent_types::scratch::ScratchSpace;
use futures::future::BoxFuture;
use history_cache::TrainingHistoryCache;
use kept_examples::KeptExamples;
use memory_check::JobBudget;
use parking_lot::Mutex;
use progress::PhaseProgress;
use registry::SessionRegistry;
use std::sync::Arc;

/// The dependencies that a node supplies to its worker.
#[derive(Clone)]
pub struct WorkerDependencies {
    /// The algorithms that the worker can train.
    pub algorithms: TrainableAlgorithms,
    /// Opens the users and items of a job's training snapshot.
    pub inputs: Arc<dyn TrainingInputs>,
    /// Receives finished parts.
    pub sink: Arc<dyn PartSink>,
    /// Supplies the parts from which a run warm-starts.
    pub source: Arc<dyn PartSource>,
    /// Queries the live version, for the comparison with the new model.
    pub live_recommender: Arc<dyn LiveRecommender>,
    pub checkpoints: Arc<dyn CheckpointStore>,
    /// Takes large results that only a later phase reads.
    pub scratch: Arc<dyn ScratchSpace>,
    /// Limits the memory of a job.
    pub memory: Arc<dyn NodeMemory>,
    pub transport: Arc<dyn WorkerTransport>,
    /// Times metrics and the expiry of the history cache.
    pub clock: Arc<dyn Clock>,
}

/// Settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerOptions {
    /// This node's id.
    pub node: u64,
    /// The number of threads for parallel computations, at least 1. It does not affect the model.
    pub threads: usize,
    /// Selects whether phases run on a dedicated thread or inline.
    pub compute: BlockingExecutor,
    /// The niceness of the training threads, from 0 to 20.
    pub niceness: u8,
    /// The maximum number of open sessions. Opening one more closes the oldest.
    pub sessions_max: usize,
    /// The maximum size of the user histories that are cached for the next job. 0 disables the cache.
    pub history_cache_bytes_max: u64,
}

/// A node's training worker. Share it in an `Arc`.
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
    kept_examples: KeptExamples,
    job_budget: JobBudget,
    phase_progress: PhaseProgress,
}

impl TrainingWorker {
    /// Creates a worker and starts its compute thread, which stops when the worker is dropped.
    ///
    /// # Errors
    /// [`TrainError::Internal`] when the thread cannot be started.
    pub fn new(options: WorkerOptions, dependencies: WorkerDependencies) -> Result<Self, TrainError> {
        let compute = ComputeThread::start(options.compute, options.niceness)?;
        let kernel = TrainingKernel::detect();
        tracing::info!(kernel = kernel.name(), threads = options.threads, "training worker is ready");
        let registry = Mutex::new(SessionRegistry::new(options.sessions_max));
        let context = WorkerContext {
            options,
            dependencies,
            kernel,
            compute,
            checkpoint_index: CheckpointIndex::default(),
            history_cache: TrainingHistoryCache::default(),
            kept_examples: KeptExamples::default(),
            job_budget: JobBudget::default(),
            phase_progress: PhaseProgress::default(),
        };
        Ok(Self { context: Arc::new(context), registry })
    }

    /// Opens the scheduler statistics of the compute thread, which takes part in all of a job's arithmetic.
    ///
    /// # Errors
    /// [`TrainError::Internal`] when the kernel keeps no such statistics.
    pub async fn scheduler_stats(&self) -> Result<SchedulerStats, TrainError> {
        let opened = self.context.compute.run(SchedulerStats::for_current_thread).await?;
        opened.map_err(|error| TrainError::Internal(format!("cannot read scheduler statistics: {error}")))
    }

    /// Handles a request. Any request may be retried, even while its first copy is still in progress.
    ///
    /// # Errors
    /// Any [`TrainError`]; [`TrainError::Stale`] for a request of an older epoch or run.
    pub fn handle(&self, request: TrainRequest) -> BoxFuture<'_, Result<TrainResponse, TrainError>> {
        Box::pin(async move {
            match request {
                TrainRequest::Open(open) => self.open(*open),
                TrainRequest::Close(key) => {
                    self.registry.lock().close(key);
                    Ok(TrainResponse::Done)
                }
                TrainRequest::ListCheckpoints { job } => {
                    Ok(TrainResponse::Checkpoints(self.context.checkpoint_index.list(job)))
                }
                TrainRequest::GetProgress => Ok(TrainResponse::Progress(self.context.phase_progress.share())),
                TrainRequest::SampleActivity { job, job_epoch, virtual_worker, latest_time_ms } => {
                    let input = self.context.dependencies.inputs.users(job, job_epoch)?;
                    let work = move || users::sample_activity(&*input, virtual_worker, latest_time_ms);
                    self.context.compute.run(work).await?.map(TrainResponse::ActivitySampled)
                }
                TrainRequest::SampleTimes(key)
                | TrainRequest::SetTimeCut { key, .. }
                | TrainRequest::Load(key)
                | TrainRequest::CountPositives(key)
                | TrainRequest::SelectItems { key, .. }
                | TrainRequest::Shuffle(key)
                | TrainRequest::Algorithm { key, .. }
                | TrainRequest::LocateItems { key, .. }
                | TrainRequest::Evaluate { key, .. }
                | TrainRequest::SaveCheckpoint { key, .. }
                | TrainRequest::RestoreCheckpoint { key, .. }
                | TrainRequest::Publish(key) => {
                    let response = self.session(key)?.run_phase(request).await;
                    // A phase that was in progress when its job was aborted only knows that it was cancelled.
                    self.registry.lock().check_not_aborted(key)?;
                    response
                }
            }
        })
    }

    /// Opens a blob stream. The same blob may be opened repeatedly and at any offset.
    ///
    /// # Errors
    /// The same as [`TrainingWorker::handle`]. The stream ends with an error if its rows have been replaced.
    pub fn read(
        &self,
        ReadBlobRequest { source, offset }: ReadBlobRequest,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>> {
        Box::pin(async move {
            let content = match source {
                ReadSource::Blob { key, blob } => {
                    let content = self.session(key)?.serve_blob(blob).await;
                    self.registry.lock().check_not_aborted(key)?;
                    content?
                }
                ReadSource::Checkpoint { job, barrier, side, virtual_worker } => {
                    let context = self.context.clone();
                    let work = move || context.read_checkpoint_state(job, &barrier, side, virtual_worker);
                    BlobContent::from(self.context.compute.run(work).await??)
                }
            };
            content.into_stream(offset)
        })
    }

    /// Stops a job's computations and frees its memory. Its requests fail with `reason` until it restarts with fewer
    /// users.
    pub fn abort_job(&self, job: u64, reason: TrainError) {
        self.registry.lock().abort(job, reason);
    }

    /// Returns the size of the histories that are cached for the next job.
    pub fn history_cache_bytes(&self) -> u64 {
        self.context.history_cache.used_bytes()
    }

    /// Deletes the sessions and checkpoints of finished jobs, and expires cached histories and kept examples. Call it
    /// periodically.
    pub fn evict_finished_jobs(&self, is_running: impl Fn(u64) -> bool) {
        self.registry.lock().close_finished(&is_running);
        self.context.history_cache.expire(self.context.dependencies.clock.monotonic());
        self.context.kept_examples.expire(self.context.dependencies.clock.monotonic());
        if self.context.checkpoint_index.retain(is_running)
            && let Err(error) = self.context.delete_unreferenced_states()
        {
            tracing::warn!(%error, "failed to delete the checkpoints of a finished training job");
        }
    }

    /// Drops the cached histories, and the sessions, scratch files, examples and checkpoints of finished jobs, because
    /// all may include users who have been erased since.
    ///
    /// # Errors
    /// [`TrainError::Sink`] if a checkpoint cannot be deleted.
    pub fn purge(&self, is_running: impl Fn(u64) -> bool) -> Result<(), TrainError> {
        self.registry.lock().close_finished(&is_running);
        self.context.history_cache.clear();
        self.context.kept_examples.retain_jobs(&is_running);
        if self.context.checkpoint_index.retain(is_running) {
            self.context.delete_unreferenced_states()?;
        }
        Ok(())
    }

    fn open(&self, request: OpenSessionRequest) -> Result<TrainResponse, TrainError> {
        request.assignment.validate()?;
        if let Some(parent) = &request.parent {
            parent.validate()?;
        }
        let key = request.key;
        // This records the budget before the job allocates anything.
        self.context.update_job_budget(key.job);
        let stage = registry::SessionStage::from_request(&request);
        self.registry
            .lock()
            .open(key, stage, |job_state| TrainingSession::open(self.context.clone(), request, job_state))?;
        Ok(TrainResponse::Done)
    }

    fn session(&self, key: SessionKey) -> Result<Arc<TrainingSession>, TrainError> {
        self.registry.lock().get(key)
    }
}

//! One host's side of training: sessions by job, fenced by epoch.
mod admit;
mod checkpoint;
mod compute;
mod evaluate;
mod histories;
mod incumbent;
mod order;
mod publish;
mod registry;
mod session;
mod users;

pub use checkpoint::{States, joined};
pub use evaluate::Measure;
pub use incumbent::Stored;
pub use order::{Order, Owned, Owners};
pub use publish::{Published, Writer};
pub use session::{Session, no_host};
pub use users::Users;

use crate::{
    CheckpointStore, Error, PartSink, PartSource, Peers, TrainRequest, TrainResponse, VWORKERS,
    blob::Content,
    family::Trainables,
    input::Inputs,
    message::{Key, Open, ReadRequest, Reading, Source},
};
use checkpoint::Kept;
use compute::Compute;
use docent_model::Kernel;
use docent_runtime::cpu_share::SchedulerStats;
use docent_runtime::{Clock, Threads};
use histories::Histories;
use registry::Registry;
use std::sync::{Arc, Mutex, PoisonError};

/// The dependencies that a node supplies to its worker.
#[derive(Clone)]
pub struct Parts {
    /// The families that it trains.
    pub families: Trainables,
    /// Users and items at a job's cut.
    pub inputs: Arc<dyn Inputs>,
    /// Receives finished parts.
    pub sink: Arc<dyn PartSink>,
    /// Supplies parts of earlier versions.
    pub source: Arc<dyn PartSource>,
    pub checkpoints: Arc<dyn CheckpointStore>,
    pub peers: Arc<dyn Peers>,
    /// For metrics, and for what is kept a while.
    pub clock: Arc<dyn Clock>,
}

/// Settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// This node's id.
    pub node: u64,
    /// Threads of the kernels, at least 1. Results do not depend on it.
    pub threads: usize,
    /// The threads that compute phases.
    pub compute: Threads,
    /// Niceness of the training threads, 0 to 20 (`Threads::step_back`).
    pub niceness: u8,
    /// Jobs held at a time; opening one more ends the oldest.
    pub sessions_max: usize,
    /// Most bytes of users' histories that are kept for the next job; 0: every job reads everybody.
    pub histories_bytes_max: u64,
}

/// A node's worker. Share it in an `Arc`.
pub struct Worker {
    context: Arc<Context>,
    registry: Mutex<Registry>,
}

/// State shared by all sessions of a worker.
struct Context {
    options: Options,
    parts: Parts,
    kernel: Kernel,
    compute: Compute,
    kept: Kept,
    histories: Histories,
}

impl Worker {
    /// Starts a worker and its compute thread, if it has one, which ends with it.
    ///
    /// # Errors
    /// [`Error::Internal`] when the thread cannot be started.
    pub fn new(options: Options, parts: Parts) -> Result<Self, Error> {
        let compute = Compute::start(options.compute, options.niceness)?;
        let kernel = Kernel::detect();
        tracing::info!(kernel = kernel.name(), threads = options.threads, "training worker is ready");
        let registry = Mutex::new(Registry::new(options.sessions_max));
        let context =
            Context { options, parts, kernel, compute, kept: Kept::default(), histories: Histories::default() };
        Ok(Self { context: Arc::new(context), registry })
    }

    /// Opens the scheduler statistics of the compute thread, which takes part in all of a job's arithmetic.
    ///
    /// # Errors
    /// [`Error::Internal`] when the kernel keeps no such statistics.
    pub async fn scheduler_stats(&self) -> Result<SchedulerStats, Error> {
        let opened = self.context.compute.run(SchedulerStats::of_current_thread).await?;
        opened.map_err(|error| Error::Internal(format!("no scheduler statistics: {error}")))
    }

    /// Answers a request. Any request may be repeated, also while its first copy is still being worked on.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::Stale`] for a request of an older epoch or run.
    pub async fn handle(&self, request: TrainRequest) -> Result<TrainResponse, Error> {
        match request {
            TrainRequest::Open(open) => self.open(*open),
            TrainRequest::Close(key) => {
                self.registry().close(key);
                Ok(TrainResponse::Done)
            }
            TrainRequest::Kept { job } => Ok(TrainResponse::Kept(self.context.kept.of(job))),
            TrainRequest::Load(key)
            | TrainRequest::Tally(key)
            | TrainRequest::Admit { key, .. }
            | TrainRequest::Link(key)
            | TrainRequest::Family { key, .. }
            | TrainRequest::Locate { key, .. }
            | TrainRequest::Evaluate { key, .. }
            | TrainRequest::Keep { key, .. }
            | TrainRequest::Restore { key, .. }
            | TrainRequest::Publish(key) => self.session(key)?.phase(request).await,
        }
    }

    /// Opens a stream of bytes. Any may be opened again, and from any offset.
    ///
    /// # Errors
    /// As [`Worker::handle`]; the stream itself ends with an error where its rows are gone.
    pub async fn read(&self, ReadRequest { source, offset }: ReadRequest) -> Result<Reading, Error> {
        let content = match source {
            Source::Blob { key, blob } => self.session(key)?.serve(blob).await?,
            Source::Kept { job, barrier, side, vworker } => {
                let context = self.context.clone();
                let work = move || context.kept_state(job, &barrier, side, vworker);
                Content::from(self.context.compute.run(work).await??)
            }
        };
        content.read(offset)
    }

    /// Forgets the checkpoints of jobs that are not running any more, and users' histories after a while. Call it now and then.
    pub fn retain(&self, is_running: impl Fn(u64) -> bool) {
        self.context.histories.expire(self.context.parts.clock.monotonic());
        if self.context.kept.retain(is_running)
            && let Err(error) = self.context.sweep()
        {
            tracing::warn!(%error, "checkpoints of a finished training job are still on the disk");
        }
    }

    fn open(&self, open: Open) -> Result<TrainResponse, Error> {
        open.hosts.validate()?;
        if open.base.as_ref().is_some_and(|parts| parts.len() != usize::from(VWORKERS)) {
            return Err(Error::Invalid("a version has another number of parts".into()));
        }
        let (key, stage) = (open.key, registry::Stage::of(&open));
        let make = |shelf| Session::open(self.context.clone(), open, shelf);
        self.registry().open(key, stage, make).map(|()| TrainResponse::Done)
    }

    fn session(&self, key: Key) -> Result<Arc<Session>, Error> {
        self.registry().get(key)
    }

    fn registry(&self) -> std::sync::MutexGuard<'_, Registry> {
        // Every change to the registry is whole after each statement, so a panic elsewhere leaves it usable.
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

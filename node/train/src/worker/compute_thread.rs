//! A dedicated thread for long computations, so that they never block the async runtime. In a single-threaded
//! simulation they run inline instead.
use crate::TrainError;
use docent_runtime::BlockingExecutor;
use docent_runtime::task_output::{BoxedWork, TaskOutput};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use tokio::sync::oneshot;

type ComputeTask = Box<dyn FnOnce() + Send>;

/// The capacity of the queue. A session has only a phase and a blob in progress at a time.
const MAX_QUEUED_TASKS: usize = 64;

pub(super) struct ComputeThread {
    /// `None` if work runs inline on the caller's thread.
    queue: Option<SyncSender<ComputeTask>>,
}

impl ComputeThread {
    /// Starts the thread. `niceness` also applies to the threads that it spawns for parallel kernels.
    pub(super) fn start(executor: BlockingExecutor, niceness: u8) -> Result<Self, TrainError> {
        if executor == BlockingExecutor::Inline {
            return Ok(Self { queue: None });
        }
        let (queue, tasks) = sync_channel::<ComputeTask>(MAX_QUEUED_TASKS);
        std::thread::Builder::new()
            .name("docent-train".to_owned())
            .spawn(move || {
                if let Err(error) = executor.lower_priority(niceness) {
                    tracing::warn!(%error, niceness, "cannot lower training's priority; it will compete with serving");
                }
                // The loop ends when the worker drops the sender. A task that panics drops its result channel, which
                // its caller reports as an error.
                for task in tasks {
                    let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(task));
                }
            })
            .map_err(|error| TrainError::Internal(format!("cannot start the compute thread: {error}")))?;
        Ok(Self { queue: Some(queue) })
    }

    /// Queues `work` and waits for its result. Fails with [`TrainError::Overloaded`] if the queue is full.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, TrainError>> + Send {
        let output = self.run_boxed(Box::new(|| TaskOutput::new(work())));
        async { Ok(output.await?.into_inner()) }
    }

    async fn run_boxed(&self, work: BoxedWork) -> Result<TaskOutput, TrainError> {
        let Some(queue) = &self.queue else { return Ok(work()) };
        let (result_sender, result_receiver) = oneshot::channel();
        let task = Box::new(move || {
            // Sending fails if the request was dropped in the meantime.
            let _ = result_sender.send(work());
        });
        queue.try_send(task).map_err(|error| match error {
            TrySendError::Full(_) => TrainError::Overloaded,
            TrySendError::Disconnected(_) => TrainError::Internal("the compute thread has ended".into()),
        })?;
        result_receiver.await.map_err(|_| TrainError::Internal("a compute task panicked".into()))
    }
}

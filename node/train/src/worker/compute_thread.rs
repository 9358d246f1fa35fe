//! One thread for everything that computes for long, so that the async runtime never waits for it; none where a simulation has but one.
use crate::TrainError;
use docent_runtime::BlockingExecutor;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use tokio::sync::oneshot;

type ComputeTask = Box<dyn FnOnce() + Send>;

/// Tasks that may wait; a session has at most a phase and a blob under way.
const MAX_QUEUED_TASKS: usize = 64;

pub(super) struct ComputeThread {
    /// `None` where work is done by who asks for it.
    queue: Option<SyncSender<ComputeTask>>,
}

impl ComputeThread {
    /// `niceness` is that of the thread and of the kernels' threads, which it starts.
    pub(super) fn start(threads: BlockingExecutor, niceness: u8) -> Result<Self, TrainError> {
        if threads == BlockingExecutor::Inline {
            return Ok(Self { queue: None });
        }
        let (queue, tasks) = sync_channel::<ComputeTask>(MAX_QUEUED_TASKS);
        std::thread::Builder::new()
            .name("docent-train".to_owned())
            .spawn(move || {
                if let Err(error) = threads.lower_priority(niceness) {
                    tracing::warn!(%error, niceness, "training competes with serving for the processors");
                }
                // Ends when the worker drops the queue's other end. A panicking task drops its answer, which its waiter reports.
                for task in tasks {
                    let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(task));
                }
            })
            .map_err(|error| TrainError::Internal(format!("no compute thread: {error}")))?;
        Ok(Self { queue: Some(queue) })
    }

    /// Runs `work` after what is queued.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TrainError> {
        let Some(queue) = &self.queue else { return Ok(work()) };
        let (answer, waiting) = oneshot::channel();
        let task = Box::new(move || {
            // Nobody waits any more when the request was dropped.
            let _ = answer.send(work());
        });
        queue.try_send(task).map_err(|error| match error {
            TrySendError::Full(_) => TrainError::Overloaded,
            TrySendError::Disconnected(_) => TrainError::Internal("the compute thread has ended".into()),
        })?;
        waiting.await.map_err(|_| TrainError::Internal("a compute task panicked".into()))
    }
}

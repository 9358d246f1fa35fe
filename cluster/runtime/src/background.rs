//! A separate tokio runtime with few threads, for async work that would delay queries on the main runtime. A node has
//! one for bulk transfers, at the same niceness as training, and one for the TLS handshakes of its clients.

use crate::task_output::TaskOutput;
use crate::threads::BlockingExecutor;
use crate::traces::InSpan;
use futures::future::BoxFuture;
use std::future::Future;
use std::io;
use std::sync::Arc;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// The runtime gets one thread for this many processors. One thread transfers about 1 GB/s, or completes a few hundred
/// handshakes a second.
const PROCESSORS_PER_THREAD: usize = 4;

/// A runtime for async work that must not delay queries. Clones share it; it shuts down when the last is dropped.
#[derive(Clone, Debug, Default)]
pub struct BackgroundRuntime {
    /// `None` if work runs on the caller's runtime: a simulation has only one thread, and a coordinator does not train.
    runtime: Option<Arc<OwnedRuntime>>,
}

/// A runtime that shuts down without blocking, so that it can be dropped anywhere, even on one of its own threads.
#[derive(Debug)]
struct OwnedRuntime(Option<Runtime>);

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl BackgroundRuntime {
    /// Starts a runtime whose threads have their priority lowered by `niceness` (see
    /// [`BlockingExecutor::lower_priority`]). With [`BlockingExecutor::Inline`], no thread is started.
    ///
    /// # Errors
    /// Fails if the operating system cannot start the threads.
    pub fn start(thread_name: &'static str, executor: BlockingExecutor, niceness: u8) -> io::Result<BackgroundRuntime> {
        if executor == BlockingExecutor::Inline {
            return Ok(BackgroundRuntime::default());
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(executor.parallelism().div_ceil(PROCESSORS_PER_THREAD))
            .thread_name(thread_name)
            .on_thread_start(move || {
                if let Err(error) = executor.lower_priority(niceness) {
                    tracing::warn!(%error, thread_name, niceness, "cannot lower thread priority; queries may be slow");
                }
            })
            .enable_all()
            .build()?;
        Ok(BackgroundRuntime { runtime: Some(Arc::new(OwnedRuntime(Some(runtime)))) })
    }

    /// Returns the background runtime's handle, or `None` if work runs on the caller's runtime.
    #[must_use]
    pub fn handle(&self) -> Option<&Handle> {
        self.runtime.as_deref().and_then(|owned| owned.0.as_ref()).map(Runtime::handle)
    }

    /// Runs `work` in the background and returns its output. Dropping the returned future cancels the work.
    ///
    /// # Errors
    /// Fails if the work panicked or the runtime is shutting down.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        let Some(handle) = self.handle() else { return Ok(work.await) };
        let output = run_boxed(handle, Box::pin(async { TaskOutput::new(work.await) })).await?;
        Ok(output.into_inner())
    }
}

async fn run_boxed(runtime: &Handle, work: BoxFuture<'static, TaskOutput>) -> io::Result<TaskOutput> {
    let task = AbortOnDropHandle::new(runtime.spawn(work.in_current_span()));
    task.await.map_err(|error| io::Error::other(format!("background task failed: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn work_runs_at_lower_priority_unless_the_executor_is_inline() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let initial = niceness();
        for (executor, increase) in [(BlockingExecutor::Os, 5), (BlockingExecutor::Inline, 0)] {
            let background = BackgroundRuntime::start("docent-bulk", executor, 5).unwrap();
            assert_eq!(background.run(async move { niceness() }).await.unwrap(), (initial + increase).min(19));
        }
        assert_eq!(niceness(), initial);
    }

    #[tokio::test]
    async fn dropping_the_future_cancels_the_work() {
        let background = BackgroundRuntime::start("docent-bulk", BlockingExecutor::Os, 0).unwrap();
        let (alive, dropped) = oneshot::channel::<()>();
        let mut work = Box::pin(background.run(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        }));
        assert!(futures::poll!(&mut work).is_pending());
        drop(work);
        assert!(dropped.await.is_err(), "the background task's future should have been dropped");
    }

    #[tokio::test]
    async fn the_last_clone_can_be_dropped_on_the_background_runtime() {
        let background = BackgroundRuntime::start("docent-bulk", BlockingExecutor::Os, 0).unwrap();
        let last_clone = background.clone();
        let handle = background.handle().unwrap().clone();
        let (start_sender, start_receiver) = oneshot::channel::<()>();
        let (done_sender, done_receiver) = oneshot::channel();
        #[allow(clippy::disallowed_methods, reason = "the task must outlive the runtime's other owner")]
        let _detached = handle.spawn(async move {
            let _ = start_receiver.await;
            drop(last_clone);
            let _ = done_sender.send(());
        });

        drop(background);
        start_sender.send(()).unwrap();
        // If the drop panicked, the message would never be sent.
        done_receiver.await.unwrap();
    }
}

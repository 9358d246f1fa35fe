//! Async work that steps back: a runtime of its own, whose threads have the niceness of training. What moves bytes in bulk
//! would keep queries waiting on the runtime that serves them.

use crate::threads::BlockingExecutor;
use std::future::Future;
use std::io;
use std::sync::Arc;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// Processors per thread for training traffic; one thread moves about 1 GB/s.
const PROCESSORS_PER_THREAD: usize = 4;

/// A runtime for low-priority async work. Clones share it; it shuts down when the last is dropped.
#[derive(Clone, Debug, Default)]
pub struct BackgroundRuntime {
    /// `None` where nothing steps back: a simulation has one thread, and a coordinator does not train.
    runtime: Option<Arc<OwnedRuntime>>,
}

/// A runtime that may be dropped anywhere, on its own threads too.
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
    /// Starts threads that step back by `niceness` (see [`BlockingExecutor::step_back`]), where there are threads.
    ///
    /// # Errors
    /// The operating system's, where there can be no more threads.
    pub fn start(threads: BlockingExecutor, niceness: u8) -> io::Result<BackgroundRuntime> {
        if threads == BlockingExecutor::Inline {
            return Ok(BackgroundRuntime::default());
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads.parallelism().div_ceil(PROCESSORS_PER_THREAD))
            .thread_name("docent-bulk")
            .on_thread_start(move || {
                if let Err(error) = threads.lower_priority(niceness) {
                    tracing::warn!(%error, niceness, "bytes in bulk compete with serving for the processors");
                }
            })
            .enable_all()
            .build()?;
        Ok(BackgroundRuntime { runtime: Some(Arc::new(OwnedRuntime(Some(runtime)))) })
    }

    /// The runtime of its own, where there is one.
    #[must_use]
    pub fn handle(&self) -> Option<&Handle> {
        self.runtime.as_deref().and_then(|owned| owned.0.as_ref()).map(Runtime::handle)
    }

    /// Does `work` there. It is given up when what is returned is dropped.
    ///
    /// # Errors
    /// When the work panicked or the process is ending.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        let Some(handle) = self.handle() else { return Ok(work.await) };
        let working = AbortOnDropHandle::new(handle.spawn(work));
        working.await.map_err(|error| io::Error::other(format!("work in the background ended: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn work_is_done_on_threads_that_step_back_where_there_are_threads() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let here = niceness();
        for (threads, stepped) in [(BlockingExecutor::Os, 5), (BlockingExecutor::Inline, 0)] {
            let background = BackgroundRuntime::start(threads, 5).unwrap();
            assert_eq!(background.run(async move { niceness() }).await.unwrap(), (here + stepped).min(19));
        }
        assert_eq!(niceness(), here);
    }

    #[tokio::test]
    async fn work_that_nobody_waits_for_is_given_up() {
        let background = BackgroundRuntime::start(BlockingExecutor::Os, 0).unwrap();
        let (alive, dropped) = oneshot::channel::<()>();
        let mut work = Box::pin(background.run(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        }));
        assert!(futures::poll!(&mut work).is_pending());
        drop(work);
        assert!(dropped.await.is_err(), "what it held was dropped");
    }

    #[tokio::test]
    async fn the_last_to_let_go_may_be_the_background_itself() {
        let background = BackgroundRuntime::start(BlockingExecutor::Os, 0).unwrap();
        let (ended, end) = oneshot::channel();
        let (inside, handle) = (background.clone(), background.handle().unwrap().clone());
        let (go, gone) = oneshot::channel::<()>();
        #[allow(clippy::disallowed_methods, reason = "a task that outlives who spawned it")]
        let _detached = handle.spawn(async move {
            let _gone = gone.await;
            drop(inside);
            let _waits = ended.send(());
        });
        drop(background);
        go.send(()).unwrap();
        // A panic in the drop would lose the message.
        end.await.unwrap();
    }
}

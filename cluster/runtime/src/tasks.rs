//! The task supervisor. All tasks are spawned through it, so that no failure goes unnoticed and shutdown can wait for
//! them.

use docent_types::{Error, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};
use tokio_util::task::TaskTracker;

/// Tasks are boxed before they reach tokio, which would otherwise compile its task code again for each type of future.
type BoxedTask = BoxFuture<'static, Result<()>>;

/// The policy for a task that exits, fails or panics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnExit {
    /// The task must run until shutdown. If it exits earlier for any reason, the process exits.
    Fatal,
    /// The task may finish normally, but an error or a panic makes the process exit.
    FatalIfFailed,
    /// The task serves a single peer or request, so an error or a panic is only logged, at debug level.
    Log,
}

/// Spawns, monitors and shuts down the tasks of one process. Clones share their state.
#[derive(Clone, Debug)]
pub struct Supervisor {
    inner: Arc<SupervisorInner>,
}

#[derive(Debug)]
struct SupervisorInner {
    tracker: TaskTracker,
    cancel: CancellationToken,
    /// The message of the first fatal error.
    fatal: watch::Sender<Option<String>>,
    /// The number of running tasks by name.
    running: Mutex<BTreeMap<&'static str, usize>>,
}

impl Default for Supervisor {
    fn default() -> Self {
        Supervisor::new()
    }
}

impl Supervisor {
    /// Creates a supervisor without tasks.
    pub fn new() -> Supervisor {
        let inner = SupervisorInner {
            tracker: TaskTracker::new(),
            cancel: CancellationToken::new(),
            fatal: watch::channel(None).0,
            running: Mutex::default(),
        };
        Supervisor { inner: Arc::new(inner) }
    }

    /// Spawns `task` on the current runtime. The task must watch [`Supervisor::cancelled`] and finish soon after it.
    pub fn spawn(&self, name: &'static str, on_exit: OnExit, task: impl Future<Output = Result<()>> + Send + 'static) {
        self.spawn_on(&Handle::current(), name, on_exit, task);
    }

    /// Spawns a task like [`Supervisor::spawn`], but on the given runtime.
    pub fn spawn_on(
        &self,
        runtime: &Handle,
        name: &'static str,
        on_exit: OnExit,
        task: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        self.spawn_boxed(runtime, name, on_exit, Box::pin(task));
    }

    fn spawn_boxed(&self, runtime: &Handle, name: &'static str, on_exit: OnExit, task: BoxedTask) {
        let supervisor = self.clone();
        self.adjust_count(name, 1);
        let supervised = async move {
            let outcome = AssertUnwindSafe(task).catch_unwind().await;
            supervisor.adjust_count(name, -1);
            let result = outcome.unwrap_or_else(|panic| Err(panic_to_error(&*panic)));
            supervisor.handle_exit(name, on_exit, result);
        };
        #[allow(clippy::disallowed_methods, reason = "all other code spawns tasks through this supervisor")]
        let _detached = self.inner.tracker.spawn_on(supervised, runtime);
    }

    /// Spawns a task that does not watch for shutdown itself. At shutdown it is dropped at its current await point.
    pub fn spawn_cancellable(
        &self,
        name: &'static str,
        on_exit: OnExit,
        task: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        self.spawn_cancellable_boxed(name, on_exit, Box::pin(task));
    }

    fn spawn_cancellable_boxed(&self, name: &'static str, on_exit: OnExit, task: BoxedTask) {
        let supervisor = self.clone();
        self.spawn(name, on_exit, async move {
            tokio::select! {
                outcome = task => outcome,
                () = supervisor.cancelled() => Ok(()),
            }
        });
    }

    fn adjust_count(&self, name: &'static str, delta: isize) {
        let mut running = self.inner.running.lock();
        let count = running.entry(name).or_default();
        *count = count.saturating_add_signed(delta);
    }

    /// Returns the names of the running tasks, with the number of tasks of each name.
    pub fn running(&self) -> Vec<(&'static str, usize)> {
        let running = self.inner.running.lock();
        running.iter().filter(|(_, count)| **count > 0).map(|(name, count)| (*name, *count)).collect()
    }

    fn handle_exit(&self, name: &'static str, on_exit: OnExit, outcome: Result<()>) {
        match (outcome, on_exit) {
            (Ok(()), OnExit::Log | OnExit::FatalIfFailed) => {}
            (Ok(()), OnExit::Fatal) if self.is_cancelled() => {}
            (Ok(()), OnExit::Fatal) => self.fatal(format!("task {name} exited unexpectedly")),
            (Err(error), OnExit::Fatal | OnExit::FatalIfFailed) => self.fatal(format!("task {name} failed: {error}")),
            (Err(error), OnExit::Log) => tracing::debug!(task = name, %error, "task failed"),
        }
    }

    /// Returns a future that completes when shutdown begins.
    pub fn cancelled(&self) -> WaitForCancellationFuture<'_> {
        self.inner.cancel.cancelled()
    }

    /// Returns true once shutdown has begun.
    pub fn is_cancelled(&self) -> bool {
        self.inner.cancel.is_cancelled()
    }

    /// Logs an error that the process cannot recover from and wakes [`Supervisor::wait_fatal`], which returns the first
    /// such message.
    pub fn fatal(&self, message: String) {
        tracing::error!(%message, "fatal error: the process will exit");
        self.inner.fatal.send_if_modified(|slot| {
            let is_first = slot.is_none();
            slot.get_or_insert(message);
            is_first
        });
    }

    /// Waits for a fatal error and returns its message.
    pub async fn wait_fatal(&self) -> String {
        let mut receiver = self.inner.fatal.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(message) => message.clone().unwrap_or_default(),
            Err(_) => "the task supervisor was dropped".to_owned(),
        }
    }

    /// Cancels all tasks and waits for them to finish. Returns false if some are still running after `timeout`.
    pub async fn shutdown(&self, timeout: Duration) -> bool {
        self.inner.cancel.cancel();
        self.inner.tracker.close();

        let all_finished = tokio::time::timeout(timeout, self.inner.tracker.wait()).await.is_ok();
        if !all_finished {
            tracing::warn!(running = ?self.running(), "shutdown timed out: some tasks did not end in time");
        }
        all_finished
    }
}

fn panic_to_error(panic: &(dyn std::any::Any + Send)) -> Error {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Error::new(docent_types::ErrorKind::Internal, format!("panic: {}", text.unwrap_or("no message")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_in_a_fatal_task_is_reported() {
        let supervisor = Supervisor::new();
        supervisor.spawn("fragile", OnExit::Fatal, async { panic!("boom") });
        let message = supervisor.wait_fatal().await;
        assert!(message.contains("fragile") && message.contains("boom"), "{message}");
    }

    #[tokio::test]
    async fn shutdown_waits_for_every_task() {
        let supervisor = Supervisor::new();
        let inner = supervisor.clone();
        supervisor.spawn("patient", OnExit::Fatal, async move {
            inner.cancelled().await;
            Ok(())
        });
        assert!(supervisor.shutdown(Duration::from_secs(5)).await);
        assert!(supervisor.is_cancelled());
    }

    #[tokio::test]
    async fn shutdown_reports_a_task_that_does_not_finish() {
        let supervisor = Supervisor::new();
        supervisor.spawn("stubborn", OnExit::Log, std::future::pending());
        assert!(!supervisor.shutdown(Duration::from_millis(10)).await);
        assert_eq!(supervisor.running(), [("stubborn", 1)]);
    }
}

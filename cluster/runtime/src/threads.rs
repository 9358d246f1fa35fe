//! Runs blocking or long computations on separate threads, or inline in a simulation, and lowers thread priorities.

use crate::task_output::{BoxedWork, TaskOutput};
use futures::future::BoxFuture;
use std::future::Future;
use std::io;
use std::num::NonZeroUsize;
use tokio::runtime::{Handle, RuntimeFlavor};

/// A niceness that selects `SCHED_IDLE` (see sched(7)): the thread runs only when its processor is otherwise idle, and
/// any other thread preempts it immediately.
pub const NICENESS_IDLE: u8 = 20;

/// The executor for blocking work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingExecutor {
    /// Runs work on tokio's pool of blocking threads.
    Os,
    /// Runs work on the calling thread, which keeps a single-threaded simulation deterministic.
    Inline,
}

impl BlockingExecutor {
    /// Starts `work` immediately and returns a future for its result. Dropping the future does not cancel the work.
    ///
    /// # Errors
    /// Fails if the work panicked on its thread or the runtime is shutting down.
    pub fn run_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        let output = self.start_boxed(Box::new(|| TaskOutput::new(work())));
        async { Ok(output.await?.into_inner()) }
    }

    fn start_boxed(self, work: BoxedWork) -> BoxFuture<'static, io::Result<TaskOutput>> {
        if self == BlockingExecutor::Inline {
            return Box::pin(std::future::ready(Ok(work())));
        }
        let task = tokio::task::spawn_blocking(work);
        Box::pin(async { task.await.map_err(|error| io::Error::other(format!("blocking task failed: {error}"))) })
    }

    /// Lowers the priority of the calling thread and of the threads that it starts later.
    ///
    /// A `niceness` of 0 changes nothing, 1 to 19 is added to the thread's niceness (on Linux, nice(2) applies to one
    /// thread), and [`NICENESS_IDLE`] or more selects `SCHED_IDLE`. The inline executor does nothing, because all tasks
    /// share its thread.
    ///
    /// # Errors
    /// Fails if the operating system rejects the change.
    pub fn lower_priority(self, niceness: u8) -> io::Result<()> {
        if self == BlockingExecutor::Inline || niceness == 0 {
            return Ok(());
        }
        lower_thread_priority(niceness)
    }

    /// Returns the number of threads that can compute in parallel, which is at least 1.
    #[must_use]
    pub fn parallelism(self) -> usize {
        match self {
            BlockingExecutor::Os => std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
            BlockingExecutor::Inline => 1,
        }
    }
}

#[cfg(target_os = "linux")]
fn lower_thread_priority(niceness: u8) -> io::Result<()> {
    use thread_priority::ThreadPriority;
    use thread_priority::unix::{
        NormalThreadSchedulePolicy, ThreadSchedulePolicy, set_thread_priority_and_policy, thread_native_id,
    };

    if niceness < NICENESS_IDLE {
        rustix::process::nice(niceness.into())?;
        return Ok(());
    }
    let policy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
    set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy)
        .map_err(|error| io::Error::other(format!("cannot set SCHED_IDLE: {error}")))
}

/// Gives the thread the lowest priority. Outside Linux, nice(2) would slow down the whole process, queries included.
#[cfg(not(target_os = "linux"))]
fn lower_thread_priority(_niceness: u8) -> io::Result<()> {
    thread_priority::set_current_thread_priority(thread_priority::ThreadPriority::Min).map_err(io::Error::other)
}

/// Runs `work` on the calling thread. If `is_long` is true and the runtime is multi-threaded, it first moves this
/// thread's other tasks to another thread so that they are not delayed.
pub fn block_in_place_if<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    if is_long && is_multi_threaded() { block_in_place(work) } else { work() }
}

/// Calls [`tokio::task::block_in_place`], without compiling a type of task for each closure as that function does.
///
/// # Panics
/// Panics on a single-threaded runtime.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    let mut output = None;
    block_in_place_boxed(Box::new(|| output = Some(work())));
    output.expect("block_in_place runs its closure before it returns")
}

fn block_in_place_boxed(work: Box<dyn FnOnce() + '_>) {
    tokio::task::block_in_place(work);
}

fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lowered_priority_is_inherited_by_child_threads_only() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let child_niceness = std::thread::spawn(move || {
            BlockingExecutor::Os.lower_priority(5).unwrap();
            std::thread::spawn(niceness).join().unwrap()
        });
        assert_eq!(child_niceness.join().unwrap(), (before + 5).min(19));
        BlockingExecutor::Inline.lower_priority(5).unwrap();
        assert_eq!(niceness(), before, "the inline executor must not change the shared thread");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_long_work() {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        #[allow(clippy::disallowed_methods, reason = "tests spawn tasks without a supervisor")]
        let work = tokio::spawn(async move {
            let other_task = tokio::spawn(async move { sender.send(7).unwrap() });
            let received = block_in_place_if(true, || receiver.recv().unwrap());
            other_task.await.unwrap();
            received
        });
        assert_eq!(work.await.unwrap(), 7);
    }

    #[tokio::test]
    async fn only_the_inline_executor_runs_work_on_the_calling_thread() {
        let caller_thread = std::thread::current().id();
        for (executor, is_inline) in [(BlockingExecutor::Os, false), (BlockingExecutor::Inline, true)] {
            let work_thread = executor.run_blocking(|| std::thread::current().id()).await.unwrap();
            assert_eq!(work_thread == caller_thread, is_inline, "{executor:?}");
            assert!(executor.parallelism() >= 1);
        }
    }
}

//! openraft's async runtime: tokio, with the timer ticks of all replicas aligned to save wake-ups.
//!
//! Each replica ticks every 50 ms (13/64 of the heartbeat interval) with its own phase, so an idle process with a dozen
//! replicas would wake hundreds of times per second. openraft uses `sleep_until` only for ticks, so rounding its
//! deadline up to a shared grid lets all replicas tick in one wake-up. A tick is at most one grid step late, which is a
//! tenth of the default heartbeat interval.

use std::future::Future;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::OptionalSend;
use openraft::async_runtime::AsyncRuntime;
use openraft_rt_tokio::{TokioInstant, TokioRuntime};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

/// The distance between two points of the timer grid.
const TICK_GRID_STEP: Duration = Duration::from_millis(25);

/// The tokio runtime, except that `sleep_until` rounds its deadline up to the timer grid.
#[derive(Debug)]
pub(crate) struct AlignedTickRuntime(TokioRuntime);

/// Returns the origin of the current runtime's timer grid, which is the first deadline seen on that runtime. Each
/// runtime has its own origin, because simulated hosts share a process but not a clock.
fn grid_origin(deadline: TokioInstant) -> TokioInstant {
    static ORIGINS: Mutex<Vec<(Id, TokioInstant)>> = Mutex::new(Vec::new());
    let Ok(runtime) = Handle::try_current() else { return deadline };
    let mut origins = ORIGINS.lock();
    if let Some((_, origin)) = origins.iter().find(|(id, _)| *id == runtime.id()) {
        return *origin;
    }

    // Insert at the front, so that lookups find the live runtimes before those that have shut down.
    origins.insert(0, (runtime.id(), deadline));
    deadline
}

/// Returns the first grid point at or after `deadline`.
fn round_up_to_grid(deadline: TokioInstant) -> TokioInstant {
    let origin = grid_origin(deadline);
    if deadline <= origin {
        return deadline;
    }
    let since_origin = deadline - origin;
    let remainder = Duration::from_nanos((since_origin.as_nanos() % TICK_GRID_STEP.as_nanos()) as u64);
    if remainder.is_zero() { deadline } else { deadline + (TICK_GRID_STEP - remainder) }
}

impl AsyncRuntime for AlignedTickRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Boxing makes tokio's task code depend only on the output's type.
        let future: BoxFuture<'static, T::Output> = Box::pin(future);
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(round_up_to_grid(deadline))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        AlignedTickRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use openraft::async_runtime::Instant;

    use super::*;

    #[tokio::test]
    async fn a_deadline_is_rounded_up_to_the_grid_by_less_than_a_step() {
        let start = round_up_to_grid(TokioInstant::now());
        for offset_ms in 0..200 {
            let deadline = start + Duration::from_millis(offset_ms);
            let rounded = round_up_to_grid(deadline);
            assert!(rounded >= deadline && rounded - deadline < TICK_GRID_STEP);
            assert_eq!(round_up_to_grid(rounded), rounded, "rounding twice should change nothing");
        }
        let distinct: std::collections::BTreeSet<_> =
            (0..200).map(|ms| round_up_to_grid(start + Duration::from_millis(ms))).collect();
        assert!(distinct.len() <= 9, "timers should share wake-ups, but there are {} in 200 ms", distinct.len());
    }
}

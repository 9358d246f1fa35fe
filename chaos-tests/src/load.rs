//! An open-loop load generator. Requests are sent on a fixed schedule, whether or not earlier ones have completed, and
//! any time that a request waits to be sent counts as latency.

use crate::percentiles::Percentiles;
use anyhow::{Context, Result, ensure};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The default limit on requests in flight. It sustains 100 requests per second when each takes a second.
const MAX_CONCURRENT_REQUESTS: usize = 100;
/// The number of error messages that a result's debug output shows.
const SHOWN_FAILURES: usize = 3;

/// The result of a load run.
#[derive(Clone, Default)]
pub struct LoadResult {
    /// The latencies of the successful requests, in ascending order.
    pub latencies: Vec<Duration>,
    /// Error messages, unordered.
    pub failures: Vec<String>,
    /// The longest delay between a request's scheduled time and its sending. It is included in that request's latency.
    pub max_send_delay: Duration,
}

impl LoadResult {
    /// Returns the latency at the given quantile (0 to 1), in milliseconds.
    pub fn percentile_ms(&self, quantile: f64) -> f64 {
        Percentiles::new(self.latencies.iter().map(|latency| latency.as_secs_f64() * 1e3)).quantile(quantile)
    }
}

/// Shows the first failures and only two latencies, because listing all would bury the cause of a test's failure.
impl fmt::Debug for LoadResult {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("LoadResult")
            .field("failed", &self.failures.len())
            .field("first_failures", &self.failures.iter().take(SHOWN_FAILURES).collect::<Vec<_>>())
            .field("succeeded", &self.latencies.len())
            .field("p50_ms", &self.percentile_ms(0.5))
            .field("max_ms", &self.percentile_ms(1.0))
            .field("max_send_delay", &self.max_send_delay)
            .finish()
    }
}

/// Calls `send` with 0, 1, ... at `rate` calls per second for the given duration. Latency is measured from the time at
/// which a request was scheduled.
pub fn open_loop(rate: f64, duration: Duration, send: impl Fn(usize) -> Result<()> + Sync) -> Result<LoadResult> {
    let total = (rate * duration.as_secs_f64()) as usize;
    open_loop_while(rate, MAX_CONCURRENT_REQUESTS, |number| number < total, send)
}

/// Works like [`open_loop`], but continues for as long as the predicate accepts the next request number. At most
/// `workers` requests are in flight.
pub fn open_loop_while(
    rate: f64,
    workers: usize,
    should_send: impl Fn(usize) -> bool + Sync,
    send: impl Fn(usize) -> Result<()> + Sync,
) -> Result<LoadResult> {
    ensure!(rate > 0.0 && rate <= 100_000.0, "a rate of {rate}/s: must be above 0 and at most 100,000");
    let next = AtomicUsize::new(0);
    let start = Instant::now() + Duration::from_millis(50);
    let due = || {
        let number = next.fetch_add(1, Ordering::Relaxed);
        should_send(number).then(|| (number, start + Duration::from_secs_f64(number as f64 / rate)))
    };
    send_on_schedule(workers, due, send)
}

/// Sends the requests that `next` yields, each a number and a scheduled time, until it returns `None`. At most
/// `workers` requests are in flight.
pub fn send_on_schedule(
    workers: usize,
    next: impl Fn() -> Option<(usize, Instant)> + Sync,
    send: impl Fn(usize) -> Result<()> + Sync,
) -> Result<LoadResult> {
    let work = || {
        let mut result = LoadResult::default();
        loop {
            let Some((number, due)) = next() else { return result };
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            result.max_send_delay = result.max_send_delay.max(due.elapsed());
            match send(number) {
                Ok(()) => result.latencies.push(due.elapsed()),
                Err(error) => result.failures.push(format!("{error:#}")),
            }
        }
    };
    let worker_results: Vec<Option<LoadResult>> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().ok()).collect()
    });
    let mut total = LoadResult::default();
    for worker_result in worker_results {
        let worker_result = worker_result.context("a worker of the load driver panicked")?;
        total.latencies.extend(worker_result.latencies);
        total.failures.extend(worker_result.failures);
        total.max_send_delay = total.max_send_delay.max(worker_result.max_send_delay);
    }
    total.latencies.sort_unstable();
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::bail;

    #[test]
    fn every_request_is_sent_once_and_failures_are_reported() {
        let sent = AtomicUsize::new(0);
        let outcome = open_loop(2_000.0, Duration::from_millis(100), |number| {
            sent.fetch_add(1, Ordering::Relaxed);
            if number % 10 == 0 { bail!("no") } else { Ok(()) }
        });
        let outcome = outcome.unwrap();
        assert_eq!((sent.into_inner(), outcome.latencies.len(), outcome.failures.len()), (200, 180, 20));
        assert!(outcome.percentile_ms(0.99) >= outcome.percentile_ms(0.5));
        assert!(LoadResult::default().percentile_ms(0.5).is_nan());
        let summary = r#"LoadResult { failed: 20, first_failures: ["no", "no", "no"], succeeded: 180, p50_ms: "#;
        assert!(format!("{outcome:?}").starts_with(summary), "{outcome:?}");
    }
}

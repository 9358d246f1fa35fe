//! Measures how much processor time a thread gets, and decides whether the thread can yield without being starved.
//!
//! Training yields its processor between tasks so that queries do not wait for the end of a time slice. Linux charges a
//! yield as a whole slice, however, so beside a process that is always busy a yielding thread gets a few percent
//! whatever its niceness. A [`YieldBudget`] allows yields only while the thread is ahead of its guaranteed share.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The maximum CPU time, in seconds, by which a thread counts as ahead of its share. It is small so that a long idle
/// period does not allow the thread to be starved afterwards.
const MAX_CREDIT_SECONDS: f64 = 0.01;
/// The maximum CPU time, in seconds, by which a thread counts as behind its share. The limit lets yields resume soon
/// after a busy period.
const MAX_DEBT_SECONDS: f64 = 0.25;

/// How long a thread ran, and how long it was ready to run but waited for a processor. Sleeping counts as neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchedulerTimes {
    pub running: Duration,
    pub waiting: Duration,
}

impl SchedulerTimes {
    /// Returns the times that have passed since an `earlier` reading of the same thread.
    #[must_use]
    pub fn since(self, earlier: SchedulerTimes) -> SchedulerTimes {
        SchedulerTimes {
            running: self.running.saturating_sub(earlier.running),
            waiting: self.waiting.saturating_sub(earlier.waiting),
        }
    }

    /// Returns the time for which the thread was running or waiting for a processor.
    pub fn runnable(self) -> Duration {
        self.running + self.waiting
    }

    /// Returns the running time as a percentage of the runnable time, or 100 if the thread was never runnable.
    pub fn share_percent(self) -> u8 {
        let percent = (100 * self.running.as_nanos()).checked_div(self.runnable().as_nanos());
        percent.map_or(100, |percent| percent as u8)
    }
}

/// The kernel's scheduler statistics of one thread, which any other thread may read.
#[derive(Debug)]
pub struct SchedulerStats(File);

impl SchedulerStats {
    /// Opens the statistics of the calling thread.
    ///
    /// # Errors
    /// Fails if the kernel does not provide `/proc/thread-self/schedstat`.
    pub fn for_current_thread() -> io::Result<SchedulerStats> {
        File::open("/proc/thread-self/schedstat").map(SchedulerStats)
    }

    /// Reads the thread's times since it started.
    ///
    /// # Errors
    /// Fails if the thread has exited.
    pub fn read(&self) -> io::Result<SchedulerTimes> {
        let mut buffer = [0; 128];
        let length = self.0.read_at(&mut buffer, 0)?;
        let text = String::from_utf8_lossy(&buffer[..length]);
        let mut fields = text.split_whitespace().map(|field| field.parse().map(Duration::from_nanos));
        match (fields.next(), fields.next()) {
            (Some(Ok(running)), Some(Ok(waiting))) => Ok(SchedulerTimes { running, waiting }),
            _ => Err(io::Error::other(format!("unexpected scheduler statistics: {text:?}"))),
        }
    }
}

/// Tracks whether a thread is ahead of its guaranteed share of a processor or behind it.
#[derive(Clone, Copy, Debug)]
pub struct YieldBudget {
    guaranteed_share: f64,
    credit_seconds: f64,
}

impl YieldBudget {
    /// Creates a budget for a thread that is to get at least `guaranteed_percent` (0 to 100) of the time for which it
    /// is runnable.
    pub fn new(guaranteed_percent: u8) -> YieldBudget {
        YieldBudget { guaranteed_share: f64::from(guaranteed_percent) / 100.0, credit_seconds: 0.0 }
    }

    /// Updates the budget with the running and waiting times since the previous call.
    pub fn record(&mut self, times: SchedulerTimes) {
        let surplus = times.running.as_secs_f64() - self.guaranteed_share * times.runnable().as_secs_f64();
        self.credit_seconds = (self.credit_seconds + surplus).clamp(-MAX_DEBT_SECONDS, MAX_CREDIT_SECONDS);
    }

    /// Returns true while the thread has received at least its guaranteed share of processor time.
    pub fn allows_yielding(&self) -> bool {
        self.credit_seconds >= 0.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interval_with_share(percent: u64) -> SchedulerTimes {
        SchedulerTimes {
            running: Duration::from_micros(500 * percent),
            waiting: Duration::from_micros(500 * (100 - percent)),
        }
    }

    #[test]
    fn a_thread_keeps_its_share_beside_a_busy_process_even_after_a_long_idle_time() {
        let mut budget = YieldBudget::new(30);
        for _ in 0..10_000 {
            budget.record(interval_with_share(100));
            assert!(budget.allows_yielding());
        }
        // Beside a busy process, a thread with a niceness of 2 gets 39 % of a processor, or 3 % if it yields.
        let mut sum_of_shares = 0;
        for _ in 0..100 {
            let percent = if budget.allows_yielding() { 3 } else { 39 };
            budget.record(interval_with_share(percent));
            sum_of_shares += percent;
        }
        assert!((29..=31).contains(&(sum_of_shares / 100)), "{sum_of_shares}");
    }

    #[test]
    fn yields_resume_soon_after_a_long_busy_time() {
        let mut budget = YieldBudget::new(30);
        for _ in 0..10_000 {
            budget.record(interval_with_share(5));
        }
        assert!(!budget.allows_yielding());
        for _ in 0..10 {
            budget.record(interval_with_share(100));
        }
        assert!(budget.allows_yielding());
    }

    #[test]
    fn the_share_of_a_sleeping_thread_is_not_low() {
        assert_eq!(SchedulerTimes::default().share_percent(), 100);
        assert_eq!(interval_with_share(30).share_percent(), 30);
    }
}

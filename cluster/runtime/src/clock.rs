//! The [`Clock`] trait, with the system clock and a manual one for tests. No other module reads the system clock. Wall
//! time is used only for timestamps, and no correctness guarantee depends on it.

use parking_lot::Mutex;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A source of time. It is injected so that tests and simulations can control it.
///
/// ```
/// use docent_runtime::clock::{Clock, ManualClock};
/// use std::time::Duration;
///
/// let clock = ManualClock::starting_at(1_000);
/// clock.advance(Duration::from_millis(5));
/// assert_eq!(clock.now_ms(), 1_005);
/// ```
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall time in milliseconds since the Unix epoch. It can jump in either direction.
    fn now_ms(&self) -> i64;

    /// Returns the time since an arbitrary starting point. It never decreases.
    fn monotonic(&self) -> Duration;
}

/// The operating system's wall clock and monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this is the implementation of `Clock`")]
    fn default() -> Self {
        SystemClock { start: Instant::now() }
    }
}

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this is the implementation of `Clock`")]
    fn now_ms(&self) -> i64 {
        // A clock set before 1970 reads as 1970.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}

/// A clock for tests that moves only when [`ManualClock::advance`] is called.
#[derive(Debug, Default)]
pub struct ManualClock {
    elapsed: Mutex<Duration>,
    epoch_ms: i64,
}

impl ManualClock {
    /// Creates a clock whose wall time starts at `epoch_ms` milliseconds since the Unix epoch.
    pub fn starting_at(epoch_ms: i64) -> ManualClock {
        ManualClock { elapsed: Mutex::default(), epoch_ms }
    }

    /// Advances both the wall time and the monotonic time.
    pub fn advance(&self, duration: Duration) {
        *self.elapsed.lock() += duration;
    }
}

impl Clock for ManualClock {
    fn now_ms(&self) -> i64 {
        self.epoch_ms + self.monotonic().as_millis() as i64
    }

    fn monotonic(&self) -> Duration {
        *self.elapsed.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_clock_moves_only_when_advanced() {
        let clock = ManualClock::starting_at(1_000);
        assert_eq!((clock.now_ms(), clock.monotonic()), (1_000, Duration::ZERO));
        clock.advance(Duration::from_millis(5));
        assert_eq!((clock.now_ms(), clock.monotonic()), (1_005, Duration::from_millis(5)));
    }
}

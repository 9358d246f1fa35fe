//! Notices that this process has not run for a while, as after `SIGSTOP`, a frozen container or heavy swapping.
//!
//! The kernel goes on accepting connections and requests during a pause. A request that is read just after one may
//! therefore be as old as the pause, and its client may have given up and sent other writes elsewhere.

use docent_runtime::Clock;
use docent_types::write_timing::{MAX_PAUSE_BACKLOG_MS, MIN_LATE_DELAY_MS, MIN_VERY_LATE_DELAY_MS, WriteTiming};
use std::time::Duration;

const MIN_PAUSE: Duration = Duration::from_millis(MIN_LATE_DELAY_MS as u64);
const MIN_LONG_PAUSE: Duration = Duration::from_millis(MIN_VERY_LATE_DELAY_MS as u64);
/// A busy node often has short pauses, and must not take many new requests for old ones.
const SHORT_PAUSE_BACKLOG: Duration = Duration::from_millis(100);
const MAX_BACKLOG: Duration = Duration::from_millis(MAX_PAUSE_BACKLOG_MS as u64);

/// A moment at which the process was running.
#[derive(Clone, Copy)]
struct ClockReading {
    monotonic: Duration,
    wall_ms: i64,
}

#[derive(Clone, Copy)]
struct ProcessPause {
    start: ClockReading,
    /// Requests that are read before this time may have waited through the pause.
    backlog_end: Duration,
    /// Whether a second pause has interrupted the reading of the backlog.
    is_extended: bool,
}

/// Finds pauses as the gaps between regular ticks. It finds none before the first tick.
#[derive(Default)]
pub(crate) struct PauseDetector {
    last_tick: Option<ClockReading>,
    last_pause: Option<ProcessPause>,
}

impl PauseDetector {
    /// Records that the process is running.
    pub(crate) fn tick(&mut self, clock: &dyn Clock) {
        let now = ClockReading { monotonic: clock.monotonic(), wall_ms: clock.now_ms() };
        let Some(previous) = self.last_tick.replace(now) else { return };
        let gap = now.monotonic.saturating_sub(previous.monotonic);
        if gap < MIN_PAUSE {
            return;
        }
        let backlog = if gap < MIN_LONG_PAUSE { SHORT_PAUSE_BACKLOG } else { MAX_BACKLOG };
        let backlog_end = now.monotonic + backlog;
        // A pause is extended only once, or on an overloaded node all requests would seem ever older.
        let interrupted = self.last_pause.filter(|pause| previous.monotonic < pause.backlog_end && !pause.is_extended);
        self.last_pause = Some(match interrupted {
            Some(pause) => ProcessPause { backlog_end: backlog_end.max(pause.backlog_end), is_extended: true, ..pause },
            None => ProcessPause { start: previous, backlog_end, is_extended: false },
        });
    }

    /// Returns the timing of a request that was read at the monotonic time `received_at`.
    pub(crate) fn timing(&mut self, clock: &dyn Clock, received_at: Duration) -> WriteTiming {
        // After a pause, a request may run before the task that ticks.
        if self.last_tick.is_some() {
            self.tick(clock);
        }
        let Some(pause) = self.last_pause.filter(|pause| received_at < pause.backlog_end) else {
            return WriteTiming { sent_ms: clock.now_ms(), delay_ms: 0 };
        };
        let delay = clock.monotonic().saturating_sub(pause.start.monotonic);
        WriteTiming { sent_ms: pause.start.wall_ms, delay_ms: delay.as_millis() as i64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::clock::ManualClock;

    #[test]
    fn only_requests_from_before_or_just_after_a_pause_are_as_old_as_the_pause() {
        let clock = ManualClock::starting_at(7);
        let mut detector = PauseDetector::default();
        detector.tick(&clock);
        clock.advance(Duration::from_secs(5));
        assert_eq!(detector.timing(&clock, clock.monotonic()), WriteTiming { sent_ms: 7, delay_ms: 5_000 });

        for _ in 0..10 {
            clock.advance(MAX_BACKLOG / 10);
            detector.tick(&clock);
        }
        assert!(!detector.timing(&clock, clock.monotonic()).is_late());
        assert!(detector.timing(&clock, Duration::ZERO).is_late());
    }
}

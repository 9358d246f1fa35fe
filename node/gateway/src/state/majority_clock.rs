//! Dates events by the time of a majority of the nodes while this node's clock is behind it. Events expire by their
//! dates, so a slow clock would otherwise have them deleted early.

use docent_types::cluster_time::MAX_CLOCK_SKEW_MS;
use std::time::Duration;

/// How long a comparison with the other clocks is used, unless this node's clock jumps.
const COMPARISON_LIFETIME: Duration = Duration::from_secs(10);

/// One reading of this node's clocks.
#[derive(Clone, Copy)]
pub(crate) struct ClockReading {
    pub(crate) monotonic: Duration,
    pub(crate) wall_ms: i64,
}

/// The latest comparison of this node's clock with the majority's. It runs on with the monotonic clock, so it also
/// corrects a jump back that has only just happened.
#[derive(Clone, Copy)]
pub(crate) struct ClockComparison {
    pub(crate) own: ClockReading,
    /// The time that a majority of the nodes had reached at that reading, in milliseconds since 1970.
    pub(crate) majority_ms: i64,
}

impl ClockComparison {
    /// Returns the wall time of `now`, or the majority's if the wall time is behind it by more than clocks may differ.
    pub(crate) fn corrected_ms(self, now: ClockReading) -> i64 {
        let majority_ms = self.majority_ms.saturating_add(self.age(now).as_millis() as i64);
        let is_behind = majority_ms > now.wall_ms && majority_ms.abs_diff(now.wall_ms) > MAX_CLOCK_SKEW_MS;
        if is_behind { majority_ms } else { now.wall_ms }
    }

    /// Returns true if the clocks should be compared again.
    pub(crate) fn is_outdated(self, now: ClockReading) -> bool {
        let expected_ms = self.own.wall_ms.saturating_add(self.age(now).as_millis() as i64);
        self.age(now) >= COMPARISON_LIFETIME || expected_ms.abs_diff(now.wall_ms) > MAX_CLOCK_SKEW_MS
    }

    fn age(self, now: ClockReading) -> Duration {
        now.monotonic.saturating_sub(self.own.monotonic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::DAY_MS;

    #[test]
    fn only_a_clock_that_is_far_behind_is_corrected_and_any_jump_asks_for_a_comparison() {
        let own = ClockReading { monotonic: Duration::ZERO, wall_ms: 9 * DAY_MS };
        let comparison = ClockComparison { own, majority_ms: own.wall_ms };
        for (wall_ms, corrected_ms, is_outdated) in [
            (9 * DAY_MS - 60_000, 9 * DAY_MS - 60_000, false),
            (DAY_MS, 9 * DAY_MS + 1_000, true),
            (20 * DAY_MS, 20 * DAY_MS, true),
        ] {
            let now = ClockReading { monotonic: Duration::from_secs(1), wall_ms };
            assert_eq!((comparison.corrected_ms(now), comparison.is_outdated(now)), (corrected_ms, is_outdated));
        }
    }
}

//! The time by which a cluster deletes, which no single clock decides. See `docs/design/storage.md#wrong-clocks`.

use std::pin::Pin;

/// Clocks that differ by no more than this agree.
pub const MAX_CLOCK_SKEW_MS: u64 = 5 * 60_000;

/// Bounds of the present, in milliseconds since 1970. They are equal while the clocks agree.
///
/// A period that begins at `latest_ms` and ends by `confirmed_ms` is never too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTime {
    /// A time that has been reached.
    pub confirmed_ms: i64,
    /// A time that has not been passed.
    pub latest_ms: i64,
}

/// Asks the coordinators for the time, until they respond.
pub type ClusterTimeSource = Box<dyn Fn() -> Pin<Box<dyn Future<Output = ClusterTime> + Send>> + Send + Sync>;

/// Returns the latest time that a majority of `clock_count` clocks has reached, given the times of some of them.
pub fn reached_by_majority(mut times_ms: Vec<i64>, clock_count: usize) -> Option<i64> {
    times_ms.sort_unstable();
    times_ms.into_iter().rev().nth(clock_count / 2)
}

/// Returns the time of an erasure: `own_ms`, unless a majority of `clock_count` clocks contradicts it. In a tie the
/// later time wins, because it rejects more events.
pub fn erasure_time_ms(own_ms: i64, mut times_ms: Vec<i64>, clock_count: usize) -> i64 {
    times_ms.sort_unstable();
    match times_ms.get(clock_count / 2) {
        Some(&median_ms) if median_ms.abs_diff(own_ms) > MAX_CLOCK_SKEW_MS => median_ms,
        _ => own_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_is_dated_by_the_majority_and_in_a_tie_by_the_later_clock() {
        const YEAR_MS: i64 = 365 * crate::DAY_MS;
        assert_eq!(erasure_time_ms(YEAR_MS, vec![YEAR_MS, 10, 11], 3), 11);
        assert_eq!(erasure_time_ms(-YEAR_MS, vec![-YEAR_MS, 10, 11], 3), 10);
        assert_eq!(erasure_time_ms(10, vec![YEAR_MS, 10, 11], 3), 10);
        assert_eq!(erasure_time_ms(10, vec![-YEAR_MS, 10], 2), 10);
        assert_eq!(erasure_time_ms(10, vec![-YEAR_MS], 3), 10);
    }

    #[test]
    fn one_wrong_clock_of_three_never_advances_the_time() {
        assert_eq!(reached_by_majority(vec![10, i64::MAX, 11], 3), Some(11));
        assert_eq!(reached_by_majority(vec![i64::MAX, 10], 3), Some(10));
        assert_eq!(reached_by_majority(vec![i64::MAX], 3), None);
        assert_eq!(reached_by_majority(vec![0, 10, 11], 3), Some(10));
        assert_eq!(reached_by_majority(vec![10], 1), Some(10));
    }
}

//! Request counts and latencies in intervals of ten seconds. Those of several nodes and intervals can be added up.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The length of an interval in milliseconds. Intervals start at multiples of it, so those of all nodes align.
pub const TRAFFIC_INTERVAL_MS: i64 = 10_000;
/// The number of intervals that a node keeps, including the current one: fifteen minutes.
pub const TRAFFIC_INTERVAL_COUNT: i64 = 90;

/// The ratio of a histogram bucket's upper bound to its lower bound.
const BUCKET_GROWTH: f64 = 1.1;

/// The traffic of each interval that had any, by the interval's start in milliseconds since 1970.
pub type TrafficHistory = BTreeMap<i64, TrafficCounts>;

/// Returns the start of the interval that contains `time_ms`.
pub fn interval_start_ms(time_ms: i64) -> i64 {
    time_ms - time_ms.rem_euclid(TRAFFIC_INTERVAL_MS)
}

/// Returns the start of the oldest interval that is kept at the time `now_ms`.
pub fn history_start_ms(now_ms: i64) -> i64 {
    interval_start_ms(now_ms) - (TRAFFIC_INTERVAL_COUNT - 1) * TRAFFIC_INTERVAL_MS
}

/// The requests that ended in some period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficCounts {
    /// Requests for lists of items.
    pub queries: u64,
    /// Requests that change something.
    pub writes: u64,
    /// Events that were stored.
    pub events: u64,
    /// Queries and writes that failed through the cluster's fault, including overload.
    pub errors: u64,
    /// Queries and writes that failed through the caller's fault.
    pub rejected: u64,
    /// The durations of successful queries.
    pub latency: DurationHistogram,
    /// The times from the acknowledgement of sampled writes until queries reflected them.
    pub freshness: DurationHistogram,
}

impl TrafficCounts {
    /// Adds the requests of another node or period.
    pub fn add(&mut self, other: &TrafficCounts) {
        self.queries += other.queries;
        self.writes += other.writes;
        self.events += other.events;
        self.errors += other.errors;
        self.rejected += other.rejected;
        self.latency.add(&other.latency);
        self.freshness.add(&other.freshness);
    }
}

/// A histogram of durations with geometric buckets, so that every quantile has a relative error of at most 5 %
/// (Masson, Rim and Lee, "DDSketch", VLDB 2019). Durations from a microsecond to a day need 265 buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurationHistogram {
    /// The number of durations in each bucket that has any. Bucket `i` starts at `BUCKET_GROWTH^i` microseconds.
    counts: BTreeMap<u16, u64>,
}

impl DurationHistogram {
    /// Adds one duration. One below a microsecond counts as a microsecond.
    pub fn record(&mut self, duration: Duration) {
        let microseconds = (duration.as_secs_f64() * 1e6).max(1.0);
        let bucket = microseconds.log(BUCKET_GROWTH) as u16;
        *self.counts.entry(bucket).or_default() += 1;
    }

    fn add(&mut self, other: &DurationHistogram) {
        for (bucket, count) in &other.counts {
            *self.counts.entry(*bucket).or_default() += count;
        }
    }

    /// Returns the milliseconds that a `share` (0 to 1) of the durations did not exceed, or `None` if there are none.
    pub fn quantile_ms(&self, share: f64) -> Option<f64> {
        let total_count: u64 = self.counts.values().sum();
        let rank = (share * total_count as f64).ceil() as u64;
        let mut cumulative_count = 0;
        for (bucket, count) in &self.counts {
            cumulative_count += count;
            if cumulative_count >= rank {
                let midpoint_microseconds = BUCKET_GROWTH.powf(f64::from(*bucket) + 0.5);
                return Some(midpoint_microseconds.round() / 1e3);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_of_added_histograms_are_within_five_percent_of_those_of_all_durations() {
        let mut fast_node = TrafficCounts::default();
        let mut slow_node = TrafficCounts::default();
        assert_eq!(fast_node.latency.quantile_ms(0.5), None);
        for ms in 1..=1_000 {
            let node = if ms <= 900 { &mut fast_node } else { &mut slow_node };
            node.latency.record(Duration::from_millis(ms));
        }

        fast_node.add(&slow_node);
        for (share, exact_ms) in [(0.001, 1.0), (0.5, 500.0), (0.95, 950.0), (1.0, 1_000.0)] {
            let estimate_ms = fast_node.latency.quantile_ms(share).unwrap();
            assert!((estimate_ms / exact_ms - 1.0).abs() <= 0.05, "{estimate_ms} instead of {exact_ms}");
        }
    }
}

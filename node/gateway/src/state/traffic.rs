//! Keeps this node's traffic of the last fifteen minutes in memory, so that an overview needs no metrics server.

use docent_api::errors::http_status;
use docent_api::operations::{AccessKind, Operation};
use docent_runtime::Clock;
use docent_types::ErrorKind;
use docent_types::traffic::{TrafficCounts, TrafficHistory, history_start_ms, interval_start_ms};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Counts queries, writes and events by interval. Other reads are left out, so that looking at the figures does not
/// change them.
pub struct TrafficRecorder {
    clock: Arc<dyn Clock>,
    history: Mutex<TrafficHistory>,
}

impl TrafficRecorder {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> TrafficRecorder {
        TrafficRecorder { clock, history: Mutex::default() }
    }

    /// Records a request that has ended after `duration`, with the kind of its error if it failed.
    pub fn record_request(&self, operation: Operation, duration: Duration, error: Option<ErrorKind>) {
        let permission = operation.permission();
        // The reads that are open to browsers are exactly the requests for lists of items.
        let is_query = permission.kind == AccessKind::Read && permission.is_open_to_browsers;
        let is_write = permission.kind == AccessKind::Write;
        if !is_query && !is_write {
            return;
        }
        self.update_current_interval(|counts| {
            counts.queries += u64::from(is_query);
            counts.writes += u64::from(is_write);
            match error {
                Some(kind) if kind == ErrorKind::Overloaded || http_status(kind) >= 500 => counts.errors += 1,
                Some(_) => counts.rejected += 1,
                None if is_query => counts.latency.record(duration),
                None => {}
            }
        });
    }

    pub(crate) fn record_stored_events(&self, event_count: usize) {
        self.update_current_interval(|counts| counts.events += event_count as u64);
    }

    /// Records the time from the acknowledgement of a write until queries reflected it.
    pub fn record_freshness(&self, delay: Duration) {
        self.update_current_interval(|counts| counts.freshness.record(delay));
    }

    /// Returns the recorded intervals. After a time without traffic, some may be older than fifteen minutes.
    pub(crate) fn history(&self) -> TrafficHistory {
        self.history.lock().clone()
    }

    /// Returns true if there was a query within about the last minute.
    pub(crate) fn has_recent_queries(&self) -> bool {
        let since_ms = interval_start_ms(self.clock.now_ms() - 60_000);
        self.history.lock().range(since_ms..).any(|(_, counts)| counts.queries > 0)
    }

    fn update_current_interval(&self, update: impl FnOnce(&mut TrafficCounts)) {
        let mut history = self.history.lock();
        let now_ms = self.clock.now_ms();
        let current_start_ms = interval_start_ms(now_ms);
        if !history.contains_key(&current_start_ms) {
            // Intervals in the future exist only if the clock was set back.
            history.retain(|start_ms, _| (history_start_ms(now_ms)..current_start_ms).contains(start_ms));
        }
        update(history.entry(current_start_ms).or_default());
    }
}

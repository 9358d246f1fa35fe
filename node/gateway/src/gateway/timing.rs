//! Tells when a request arrived, and how long it may have waited for this node.
//! See `docs/design/replication.md#late-writes`.

use super::Gateway;
use super::admission::slot_wait;
use crate::identity::principal::Principal;
use crate::state::majority_clock::{ClockComparison, ClockReading};
use docent_api::operations::{AccessKind, AuditCategory, Operation};
use docent_types::Result;
use docent_types::write_timing::{WriteTiming, late_write_error};
use std::time::Duration;

/// The interval at which the node notes that it is running.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// A change of the cluster's configuration is rejected if it may have waited longer than this.
const MAX_ADMINISTRATION_DELAY_MS: i64 = 3_000;

impl Gateway {
    /// Returns a handle for a request of `principal` that has just been read.
    #[must_use]
    pub fn for_request(&self, principal: Principal) -> Gateway {
        Gateway { received_at: Some(self.clock().monotonic()), ..self.with_principal(principal) }
    }

    /// Watches for pauses of this process. It never returns.
    pub async fn detect_pauses(&self) -> Result<()> {
        loop {
            self.inner.pause_detector.lock().tick(self.clock());
            tokio::time::sleep(TICK_INTERVAL).await; // A pause causes no event, so it shows only as a late tick.
        }
    }

    /// Returns a reading of this node's clocks if it is time to compare them with those of the other nodes.
    pub(crate) fn clock_reading_to_compare(&self) -> Option<ClockReading> {
        let previous = *self.inner.clock_comparison.lock();
        let own = self.read_clocks();
        previous.is_none_or(|previous| previous.is_outdated(own)).then_some(own)
    }

    pub(crate) fn record_clock_comparison(&self, comparison: ClockComparison) {
        *self.inner.clock_comparison.lock() = Some(comparison);
    }

    fn read_clocks(&self) -> ClockReading {
        ClockReading { monotonic: self.clock().monotonic(), wall_ms: self.clock().now_ms() }
    }

    /// Returns the present time by which events are dated, in milliseconds since 1970. It is this node's, unless that is
    /// far behind the time of a majority of the nodes.
    pub fn event_time_ms(&self) -> i64 {
        let comparison = *self.inner.clock_comparison.lock();
        let now = self.read_clocks();
        comparison.map_or(now.wall_ms, |comparison| comparison.corrected_ms(now))
    }

    /// Returns the present time less the current operation's wait for its slot, in milliseconds since 1970. Requests
    /// can overtake each other during that wait, so this is the time by which to order their writes.
    pub fn arrival_ms(&self) -> i64 {
        self.event_time_ms() - slot_wait().as_millis() as i64
    }

    /// Returns how long this handle's request may have waited through a pause. The node's own work has not.
    pub(crate) fn request_timing(&self) -> WriteTiming {
        self.inner.pause_detector.lock().timing(self.clock(), self.received_at.unwrap_or(Duration::MAX))
    }

    /// Returns the timing for a shard's command.
    pub(crate) fn write_timing(&self) -> WriteTiming {
        let after_pause = self.request_timing();
        let slot_wait_ms = slot_wait().as_millis() as i64;
        if slot_wait_ms > after_pause.delay_ms {
            return WriteTiming { sent_ms: self.arrival_ms(), delay_ms: slot_wait_ms };
        }
        after_pause
    }

    /// Rejects an administrative write after a long pause. The coordinators cannot tell whether it would replace a
    /// newer one.
    pub(super) fn reject_late_administration(&self, operation: Operation) -> Result<()> {
        let permission = operation.permission();
        if permission.kind == AccessKind::Write
            && permission.audit == Some(AuditCategory::Administration)
            && self.request_timing().delay_ms > MAX_ADMINISTRATION_DELAY_MS
        {
            return Err(late_write_error());
        }
        Ok(())
    }
}

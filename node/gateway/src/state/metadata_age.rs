//! Tracks the age of this node's copy of the cluster metadata.
//!
//! A copy that has not changed for an hour may be current, or the coordinators may have been down for an hour. The
//! responses to heartbeats tell the two apart, because each names the leader's metadata index.

use crate::gateway::Gateway;
use std::time::Duration;

/// When the copy was last known to be current. All times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct MetadataConfirmations {
    /// The time of the newest report whose index the copy has reached.
    confirmed_at: Option<Duration>,
    /// A report whose index the copy had not reached when it was last compared.
    pending: Option<LeaderReport>,
}

#[derive(Clone, Copy, Debug)]
struct LeaderReport {
    index: u64,
    received_at: Duration,
}

impl MetadataConfirmations {
    fn record(&mut self, report: LeaderReport, local_index: u64) {
        self.confirm(local_index);
        self.pending = Some(report);
    }

    /// Returns the last time at which a copy that has reached `local_index` is known to have been current.
    fn confirm(&mut self, local_index: u64) -> Option<Duration> {
        if let Some(report) = self.pending.take_if(|report| report.index <= local_index) {
            self.confirmed_at = Some(report.received_at);
        }
        self.confirmed_at
    }
}

impl Gateway {
    /// Records the metadata index with which the coordinators' leader has just responded to a heartbeat.
    pub fn record_leader_metadata_index(&self, index: u64) {
        let report = LeaderReport { index, received_at: self.inner.clock.monotonic() };
        let local_index = self.inner.router.cluster_metadata.borrow().index;
        self.inner.metadata_confirmations.lock().record(report, local_index);
    }

    /// Returns the milliseconds since this node's copy was last known to be current, or `None` if it has not been since
    /// the node started.
    pub(crate) fn metadata_age_ms(&self) -> Option<u64> {
        let local_index = self.inner.router.cluster_metadata.borrow().index;
        let confirmed_at = self.inner.metadata_confirmations.lock().confirm(local_index)?;
        Some(self.inner.clock.monotonic().saturating_sub(confirmed_at).as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_lags_behind_the_leader_is_not_confirmed() {
        let report = |index, seconds| LeaderReport { index, received_at: Duration::from_secs(seconds) };
        let mut confirmations = MetadataConfirmations::default();
        confirmations.record(report(5, 1), 4);
        assert_eq!(confirmations.confirm(4), None);
        confirmations.record(report(9, 2), 5);
        assert_eq!(confirmations.confirm(8), Some(Duration::from_secs(1)));
        assert_eq!(confirmations.confirm(9), Some(Duration::from_secs(2)));
    }
}

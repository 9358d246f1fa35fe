//! Tracks the age of this node's copy of the cluster metadata.
//!
//! A copy that has not changed for an hour may be current, or the coordinators may have been down for an hour. The
//! responses to heartbeats tell the two apart, because each names the leader's metadata index.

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
pub(crate) struct LeaderReport {
    pub(crate) index: u64,
    pub(crate) received_at: Duration,
}

impl MetadataConfirmations {
    pub(crate) fn record(&mut self, report: LeaderReport, local_index: u64) {
        self.confirm(local_index);
        self.pending = Some(report);
    }

    /// Returns the last time at which a copy that has reached `local_index` is known to have been current.
    pub(crate) fn confirm(&mut self, local_index: u64) -> Option<Duration> {
        if let Some(report) = self.pending.take_if(|report| report.index <= local_index) {
            self.confirmed_at = Some(report.received_at);
        }
        self.confirmed_at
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

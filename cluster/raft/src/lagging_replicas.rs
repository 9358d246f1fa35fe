//! Tracks replicas that hold back a purge: live ones that lag, and those receiving a snapshot. Otherwise purges could
//! keep outrunning a replica on a slow link, which would receive snapshots forever.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::status::last_acknowledged_at;
use crate::type_config::OpenraftMetrics;

/// How long the log after a delivered snapshot is retained. It covers the time until the replica's first
/// acknowledgement.
const POST_SNAPSHOT_LOG_RETENTION: Duration = Duration::from_secs(10);

/// The snapshots that this leader is sending or has just sent, by receiving replica.
#[derive(Clone, Default)]
pub(crate) struct OutgoingSnapshots(Arc<Mutex<BTreeMap<u64, OutgoingSnapshot>>>);

struct OutgoingSnapshot {
    last_index: u64,
    /// The time until which the log after the snapshot is retained. It is `None` while the snapshot is being sent.
    retain_until: Option<Instant>,
}

/// Marks a snapshot as being sent. Dropping it starts the retention period.
pub(crate) struct SnapshotSendGuard {
    outgoing_snapshots: OutgoingSnapshots,
    replica: u64,
}

impl OutgoingSnapshots {
    /// Records that a snapshot ending at `last_index` is being sent to `replica`.
    pub(crate) fn start(&self, replica: u64, last_index: u64) -> SnapshotSendGuard {
        self.0.lock().insert(replica, OutgoingSnapshot { last_index, retain_until: None });
        SnapshotSendGuard { outgoing_snapshots: self.clone(), replica }
    }

    /// Returns the last index of the oldest snapshot whose receiver may still need the log after it.
    fn oldest_snapshot_index(&self) -> Option<u64> {
        let mut snapshots = self.0.lock();
        snapshots.retain(|_, snapshot| snapshot.retain_until.is_none_or(|until| Instant::now() < until));
        snapshots.values().map(|snapshot| snapshot.last_index).min()
    }
}

impl Drop for SnapshotSendGuard {
    fn drop(&mut self) {
        if let Some(snapshot) = self.outgoing_snapshots.0.lock().get_mut(&self.replica) {
            snapshot.retain_until = Some(Instant::now() + POST_SNAPSHOT_LOG_RETENTION);
        }
    }
}

/// Returns the highest index that all live followers and snapshot receivers have, or `None` if this replica knows of no
/// such replicas. A follower is live if it responded within `liveness_window`.
pub(crate) fn min_replicated_index(
    metrics: &OpenraftMetrics,
    outgoing_snapshots: &OutgoingSnapshots,
    liveness_window: Duration,
) -> Option<u64> {
    metrics
        .replication
        .iter()
        .flatten()
        .filter(|(replica, _)| **replica != metrics.id && has_responded_within(metrics, **replica, liveness_window))
        .filter_map(|(_, matched)| matched.map(|id| id.index))
        .chain(outgoing_snapshots.oldest_snapshot_index())
        .min()
}

fn has_responded_within(metrics: &OpenraftMetrics, replica: u64, window: Duration) -> bool {
    last_acknowledged_at(metrics, replica).is_some_and(|time| time.elapsed() < window)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_after_a_snapshot_is_retained_during_the_transfer_and_shortly_after() {
        let sending = OutgoingSnapshots::default();
        assert_eq!(sending.oldest_snapshot_index(), None);
        let slow = sending.start(1, 400);
        let quick = sending.start(2, 900);
        drop(quick);
        tokio::time::advance(POST_SNAPSHOT_LOG_RETENTION * 100).await;
        assert_eq!(sending.oldest_snapshot_index(), Some(400));
        drop(slow);
        assert_eq!(sending.oldest_snapshot_index(), Some(400));
        tokio::time::advance(POST_SNAPSHOT_LOG_RETENTION).await;
        assert_eq!(sending.oldest_snapshot_index(), None);
    }
}

//! Tracks replicas that hold back a purge: live ones that lag, and those receiving a snapshot. Otherwise purges could
//! keep outrunning a replica on a slow link, which would receive snapshots forever.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::Instant as _;
use tokio::time::Instant;

use crate::type_config::OpenraftMetrics;

/// Retention of the log that follows a delivered snapshot; bridges the gap until the replica's first acknowledgement.
const POST_SNAPSHOT_LOG_RETENTION: Duration = Duration::from_secs(10);

/// Snapshots on their way from this leader, by the replica that gets one: where it ends, and until when the log after it is kept for that
/// replica; `None` while it is being sent.
#[derive(Clone, Default)]
pub(crate) struct OutgoingSnapshots(Arc<Mutex<SnapshotsByReplica>>);

type SnapshotsByReplica = BTreeMap<u64, (u64, Option<Instant>)>;

/// One snapshot on its way; over when dropped.
pub(crate) struct SnapshotSendGuard {
    outgoing_snapshots: OutgoingSnapshots,
    replica: u64,
}

impl OutgoingSnapshots {
    pub(crate) fn start(&self, replica: u64, last: u64) -> SnapshotSendGuard {
        self.lock().insert(replica, (last, None));
        SnapshotSendGuard { outgoing_snapshots: self.clone(), replica }
    }

    /// The end of the oldest snapshot that somebody has yet to go on from.
    fn oldest_snapshot_index(&self) -> Option<u64> {
        let mut snapshots = self.lock();
        snapshots.retain(|_, (_, until)| until.is_none_or(|until| Instant::now() < until));
        snapshots.values().map(|(last, _)| *last).min()
    }

    fn lock(&self) -> MutexGuard<'_, SnapshotsByReplica> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SnapshotSendGuard {
    fn drop(&mut self) {
        if let Some((_, until)) = self.outgoing_snapshots.lock().get_mut(&self.replica) {
            *until = Some(Instant::now() + POST_SNAPSHOT_LOG_RETENTION);
        }
    }
}

/// The last entry that every replica has which is heard from within `alive`; `None` where nobody is behind, by this leader's knowledge.
pub(crate) fn min_replicated_index(
    metrics: &OpenraftMetrics,
    sending: &OutgoingSnapshots,
    alive: Duration,
) -> Option<u64> {
    let is_alive = |replica: &u64| {
        let heard = metrics.heartbeat.as_ref().and_then(|heard| *heard.get(replica)?);
        heard.is_some_and(|heard| heard.elapsed() < alive)
    };
    let replicas =
        metrics.replication.iter().flatten().filter(|(replica, _)| **replica != metrics.id && is_alive(replica));
    replicas.filter_map(|(_, matched)| Some(matched.as_ref()?.index)).chain(sending.oldest_snapshot_index()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_behind_a_snapshot_is_kept_while_it_is_sent_and_a_moment_longer() {
        let sending = OutgoingSnapshots::default();
        assert_eq!(sending.oldest_snapshot_index(), None);
        let (slow, quick) = (sending.start(1, 400), sending.start(2, 900));
        drop(quick);
        tokio::time::advance(POST_SNAPSHOT_LOG_RETENTION * 100).await;
        assert_eq!(sending.oldest_snapshot_index(), Some(400));
        drop(slow);
        assert_eq!(sending.oldest_snapshot_index(), Some(400));
        tokio::time::advance(POST_SNAPSHOT_LOG_RETENTION).await;
        assert_eq!(sending.oldest_snapshot_index(), None);
    }
}

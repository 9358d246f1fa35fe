//! Tracks replicas that hold back a purge: live ones that lag, and those receiving a snapshot. Otherwise purges could
//! keep outrunning a replica on a slow link, which would receive snapshots forever.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::Instant as _;
use tokio::time::Instant;

use crate::raft::Metrics;

/// Retention of the log that follows a delivered snapshot; bridges the gap until the replica's first acknowledgement.
const LINGER: Duration = Duration::from_secs(10);

/// Snapshots on their way from this leader, by the replica that gets one: where it ends, and until when the log after it is kept for that
/// replica; `None` while it is being sent.
#[derive(Clone, Default)]
pub(crate) struct Sending(Arc<Mutex<Snapshots>>);

type Snapshots = BTreeMap<u64, (u64, Option<Instant>)>;

/// One snapshot on its way; over when dropped.
pub(crate) struct Sent {
    sending: Sending,
    replica: u64,
}

impl Sending {
    pub(crate) fn begin(&self, replica: u64, last: u64) -> Sent {
        self.lock().insert(replica, (last, None));
        Sent { sending: self.clone(), replica }
    }

    /// The end of the oldest snapshot that somebody has yet to go on from.
    fn oldest(&self) -> Option<u64> {
        let mut snapshots = self.lock();
        snapshots.retain(|_, (_, until)| until.is_none_or(|until| Instant::now() < until));
        snapshots.values().map(|(last, _)| *last).min()
    }

    fn lock(&self) -> MutexGuard<'_, Snapshots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        if let Some((_, until)) = self.sending.lock().get_mut(&self.replica) {
            *until = Some(Instant::now() + LINGER);
        }
    }
}

/// The last entry that every replica has which is heard from within `alive`; `None` where nobody is behind, by this leader's knowledge.
pub(crate) fn held_by_all(metrics: &Metrics, sending: &Sending, alive: Duration) -> Option<u64> {
    let is_alive = |replica: &u64| {
        let heard = metrics.heartbeat.as_ref().and_then(|heard| *heard.get(replica)?);
        heard.is_some_and(|heard| heard.elapsed() < alive)
    };
    let replicas =
        metrics.replication.iter().flatten().filter(|(replica, _)| **replica != metrics.id && is_alive(replica));
    replicas.filter_map(|(_, matched)| Some(matched.as_ref()?.index)).chain(sending.oldest()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_behind_a_snapshot_is_kept_while_it_is_sent_and_a_moment_longer() {
        let sending = Sending::default();
        assert_eq!(sending.oldest(), None);
        let (slow, quick) = (sending.begin(1, 400), sending.begin(2, 900));
        drop(quick);
        tokio::time::advance(LINGER * 100).await;
        assert_eq!(sending.oldest(), Some(400));
        drop(slow);
        assert_eq!(sending.oldest(), Some(400));
        tokio::time::advance(LINGER).await;
        assert_eq!(sending.oldest(), None);
    }
}

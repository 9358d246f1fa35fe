//! Feeds the [`ClockTracker`] with this coordinator's clocks, and keeps its time across restarts.

use crate::clock_tracker::{ClockTracker, agree};
use crate::settings::CoordinatorSettings;
use crate::state_file;
use docent_runtime::{Deadline, Platform};
use docent_types::cluster_time::ClusterTime;
use docent_types::metadata::ClusterMetadata;
use docent_types::placement::NodeState;
use docent_types::{Error, ErrorKind, Result};
use parking_lot::{Mutex, MutexGuard};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The file in the data directory that holds the accepted time.
const TIME_FILE: &str = "time.bin";
/// The file is rewritten when it is off by this much, which is well below what counts as a jump.
const SAVE_INTERVAL_MS: u64 = 60_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A coordinator's source of the cluster's time.
pub(crate) struct ClusterClock {
    tracker: Mutex<ClockTracker>,
    metadata: watch::Receiver<Arc<ClusterMetadata>>,
    platform: Platform,
    file: PathBuf,
}

impl ClusterClock {
    /// Goes on from the stored time, so that a start with a wrong clock counts as a jump.
    pub(crate) fn open(
        settings: &CoordinatorSettings,
        platform: Platform,
        metadata: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> ClusterClock {
        let file = settings.data_dir.join(TIME_FILE);
        let accepted_ms = match state_file::read::<i64>(platform.disk.as_ref(), &file, "the accepted time") {
            Ok(Some(stored_ms)) => stored_ms,
            Ok(None) => platform.clock.now_ms(),
            Err(_) => {
                tracing::warn!(file = %file.display(), "replacing an unreadable file; the time must be confirmed anew");
                0
            }
        };
        let jump_wait = Duration::from_secs(settings.clock_jump_wait_s);
        let tracker = ClockTracker::new(settings.node_id(), jump_wait, platform.clock.monotonic(), accepted_ms);
        ClusterClock { tracker: Mutex::new(tracker), metadata, platform, file }
    }

    /// Locks the tracker, and brings it up to date. No other lock may be taken while it is held.
    pub(crate) fn tracker(&self) -> MutexGuard<'_, ClockTracker> {
        let metadata = self.metadata.borrow().clone();
        let nodes = metadata.nodes.values().filter(|node| node.state != NodeState::Removed);
        let voters = nodes.map(|node| node.id).collect();
        let mut tracker = self.tracker.lock();
        tracker.advance(self.platform.clock.monotonic(), self.platform.clock.now_ms(), voters);
        tracker
    }

    /// Returns the time for a record that must not lie in the future: this coordinator's, unless that is ahead.
    pub(crate) fn capped_now_ms(&self) -> i64 {
        let own_ms = self.platform.clock.now_ms();
        own_ms.min(self.tracker().corrected_ms(own_ms))
    }

    /// Returns the cluster's time, or `Unavailable` if it still awaits heartbeats at the deadline.
    pub(crate) async fn wait_for_time(&self, deadline: Deadline) -> Result<ClusterTime> {
        loop {
            let time = self.tracker().time();
            if let Some(time) = time {
                return Ok(time);
            }
            if deadline.has_passed() {
                return Err(Error::new(ErrorKind::Unavailable, "too few nodes have reported their time yet"));
            }
            tokio::time::sleep(HEARTBEAT_POLL_INTERVAL).await;
        }
    }

    /// Stores the accepted time and logs jumps, for the life of the coordinator.
    pub(crate) async fn maintain(self: Arc<Self>) -> Result<()> {
        let mut saved_ms = i64::MIN;
        let mut was_accepted = true;
        loop {
            let accepted_ms = self.tracker().accepted_ms();
            let own_ms = self.platform.clock.now_ms();
            let is_accepted = agree(own_ms, accepted_ms);
            if was_accepted && !is_accepted {
                tracing::warn!(
                    jump_s = own_ms.saturating_sub(accepted_ms) / 1_000,
                    "the clock has jumped, or this coordinator was off; it deletes by the new time once a majority of \
                     the nodes confirms it or, with a single node, after clock_jump_wait_s"
                );
            }
            was_accepted = is_accepted;

            if accepted_ms.abs_diff(saved_ms) >= SAVE_INTERVAL_MS {
                saved_ms = accepted_ms;
                let disk = self.platform.disk.clone();
                let file = self.file.clone();
                let write = move || state_file::write(disk.as_ref(), &file, &accepted_ms);
                if let Ok(Err(error)) = self.platform.threads.run_blocking(write).await {
                    tracing::warn!(%error, "could not store the time; deletions may be late after a restart");
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

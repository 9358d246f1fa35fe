//! Schedules snapshots and journal purges. Neither is left to openraft: its purge can overtake a queued apply (issue
//! 2116), and a failed snapshot build would stop the group, although a full disk only calls for waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use docent_journal::GroupLog;
use docent_runtime::BlockingExecutor;
use docent_runtime::sabotage::{self, Bug};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{Mutex, Semaphore};

use crate::group::{self, SharedDiskReserve};
use crate::lagging_replicas::{OutgoingSnapshots, min_replicated_index};
use crate::log_store::JournalLogStore;
use crate::raft_metrics::RaftMetrics;
use crate::snapshot_store::RaftSnapshotStore;
use crate::status::LogProgress;
use crate::type_config::Raft;
use crate::{GroupError, RaftOptions, StateMachine};

/// One group's housekeeping.
pub(crate) struct LogCompactor {
    pub(crate) group: u64,
    pub(crate) raft: Raft,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) snapshots: Arc<RaftSnapshotStore>,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) threads: BlockingExecutor,
    pub(crate) metrics: RaftMetrics,
    /// Snapshots built at the same time in the process.
    pub(crate) build_permits: Arc<Semaphore>,
    /// Payload bytes applied since the start; and as it was at the last snapshot.
    pub(crate) applied_bytes: Arc<AtomicU64>,
    pub(crate) bytes_at_snapshot: AtomicU64,
    /// One build or purge at a time in a group.
    pub(crate) compaction_lock: Mutex<()>,
    pub(crate) log: GroupLog,
    /// Snapshots that this replica sends, as the leader.
    pub(crate) outgoing_snapshots: OutgoingSnapshots,
    /// Without room no snapshot is begun: what is kept back is for what is in flight.
    pub(crate) disk_reserve: SharedDiskReserve,
}

impl LogCompactor {
    /// Looks after the group until its task is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.options.compaction_interval_ms)).await;
            if self.is_snapshot_due()
                && !group::is_disk_low(&self.disk_reserve)
                && let Err(error) = self.build_snapshot().await
            {
                self.metrics.snapshots_failed.increment(1);
                tracing::warn!(group = self.group, %error, "no snapshot now; it is tried again");
            }
            if let Err(error) = self.purge().await {
                tracing::warn!(group = self.group, %error, "no purge now; it is tried again");
            }
        }
    }

    fn is_snapshot_due(&self) -> bool {
        let progress = LogProgress::from_raft(&self.raft);
        // A log that begins after its snapshot ends brings nobody up to date, however it came to that.
        if progress.purged_index > progress.snapshot_index && !sabotage::is_active(Bug::AppliedBeforeSynced) {
            return true;
        }
        let entries =
            entry_count_through(progress.applied_index).saturating_sub(entry_count_through(progress.snapshot_index));
        let bytes = self.applied_bytes.load(Ordering::Relaxed) - self.bytes_at_snapshot.load(Ordering::Relaxed);
        entries > 0 && (entries >= self.options.snapshot_entries || bytes >= self.options.snapshot_bytes)
    }

    /// Makes a snapshot of what is applied now, and returns the index it reaches when openraft knows of it.
    pub(crate) async fn build_snapshot(&self) -> Result<Option<u64>, GroupError> {
        let _busy = self.compaction_lock.lock().await;
        let _build = self.build_permits.acquire().await.map_err(|_| self.fatal_error("the host is closed"))?;
        let bytes = self.applied_bytes.load(Ordering::Relaxed);
        let view = self.raft.with_state_machine(|state| Box::pin(state.snapshot_source())).await;
        let mut view = view
            .map_err(|error| self.fatal_error(error))?
            .map_err(|source| GroupError::StateMachine { group: self.group, source })?;
        let Some(last) = view.applied_state().last_entry else { return Ok(None) };
        let (snapshots, chunk_bytes) = (Arc::clone(&self.snapshots), self.options.chunk_bytes);
        let build = move || snapshots.publish(snapshots.write(view.as_mut(), chunk_bytes)?);
        let built = self.threads.run_blocking(build).await;
        built.map_err(|error| GroupError::Storage { group: self.group, message: error.to_string() })??;
        self.bytes_at_snapshot.store(bytes, Ordering::Relaxed);
        self.metrics.snapshots_built.increment(1);
        self.raft.trigger().snapshot().await.map_err(|error| self.fatal_error(error))?;
        // openraft takes note in its own loop; purging asks it, so an early return only means a later purge.
        let noted = self.raft.wait(Some(Duration::from_secs(10)));
        let noted =
            noted.metrics(|m| entry_count_through(m.snapshot.map(|id| id.index)) > last.index, "snapshot noted").await;
        noted.map_err(|_| GroupError::TimedOut { group: self.group, what: "take note of its snapshot" })?;
        Ok(Some(last.index))
    }

    /// Purges the journal below the last snapshot and below what the machine has made durable, less the margin.
    pub(crate) async fn purge(&self) -> Result<(), GroupError> {
        let _busy = self.compaction_lock.lock().await;
        let progress = LogProgress::from_raft(&self.raft);
        let upto = progress.snapshot_index.and_then(|snapshot| self.purge_limit(snapshot));
        let Some(upto) = upto.filter(|upto| Some(*upto) > progress.purged_index) else { return Ok(()) };
        let machine = Arc::clone(&self.state_machine);
        let flushed = self.threads.run_blocking(move || {
            if sabotage::is_active(Bug::PurgeBeforeDurable) {
                return Ok(Some(upto));
            }
            if machine.flushed_index()? < Some(upto) {
                machine.flush()?;
            }
            machine.flushed_index()
        });
        let flushed = flushed.await.map_err(|error| self.fatal_error(error))?;
        let flushed = flushed.map_err(|source| GroupError::StateMachine { group: self.group, source })?;
        if let Some(upto) = flushed.map(|flushed| flushed.min(upto)).filter(|upto| Some(*upto) > progress.purged_index)
        {
            self.raft.trigger().purge_log(upto).await.map_err(|error| self.fatal_error(error))?;
        }
        Ok(())
    }

    fn purge_limit(&self, snapshot: u64) -> Option<u64> {
        let alive = Duration::from_millis(2 * self.options.election_timeout_max_ms);
        let needed = min_replicated_index(&self.raft.metrics().borrow_watched(), &self.outgoing_snapshots, alive);
        // Of the log's indexes, the one before the first that is kept.
        let before = |bytes| {
            self.log
                .first_index_within_bytes(JournalLogStore::journal_index(snapshot), bytes)
                .checked_sub(JournalLogStore::journal_index(0) + 1)
        };
        let (margin, most) = (before(self.options.purge_margin_bytes), before(self.options.catch_up_bytes_max));
        last_purgeable_index(snapshot, self.options.purge_margin_entries, margin, needed, most)
    }

    fn fatal_error(&self, error: impl std::fmt::Display) -> GroupError {
        GroupError::Fatal { group: self.group, message: error.to_string() }
    }
}

/// Entries up to and with an index.
fn entry_count_through(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// The last entry that may go: `margin` entries are kept behind the snapshot, or fewer, those after `margin_bytes`. What comes after `needed` is
/// kept too, as long as it comes after `most`.
fn last_purgeable_index(
    snapshot: u64,
    margin: u64,
    margin_bytes: Option<u64>,
    needed: Option<u64>,
    most: Option<u64>,
) -> Option<u64> {
    let upto = snapshot.checked_sub(margin).max(margin_bytes);
    match needed {
        Some(needed) => upto.min(Some(needed).max(most)),
        None => upto,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_keeps_the_margin_and_never_passes_the_snapshot() {
        let upto = |snapshot, margin| last_purgeable_index(snapshot, margin, None, None, None);
        assert_eq!((upto(9, 10), upto(10, 10), upto(10, 0)), (None, Some(0), Some(10)));
        assert_eq!(last_purgeable_index(100, 50, Some(80), None, None), Some(80), "fifty entries are too many bytes");
        assert_eq!(last_purgeable_index(100, 50, Some(20), None, None), Some(50));
    }

    #[test]
    fn a_purge_waits_for_a_replica_that_is_behind_but_not_for_ever() {
        let upto = |needed, most| last_purgeable_index(100, 50, None, Some(needed), most);
        assert_eq!((upto(30, None), upto(30, Some(40)), upto(99, Some(40))), (Some(30), Some(40), Some(50)));
    }
}

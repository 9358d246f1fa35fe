//! Schedules snapshots and log purges. Docent does this itself for two reasons: openraft's own purge can overtake a
//! queued apply, and openraft stops the group when a snapshot build fails, although a full disk only calls for a retry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use docent_journal::GroupLog;
use docent_runtime::BlockingExecutor;
use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use crate::disk_space::{self, SharedDiskReserve};
use crate::lagging_replicas::{OutgoingSnapshots, min_replicated_index};
use crate::log_store::JournalLogStore;
use crate::raft_metrics::RaftMetrics;
use crate::snapshot_store::RaftSnapshotStore;
use crate::status::LogProgress;
use crate::type_config::Raft;
use crate::{GroupError, RaftOptions, StateChanges, StateMachine};

/// How long a complete purge waits for live replicas to receive the entries, so that they need no snapshot.
const REPLICATION_WAIT: Duration = Duration::from_secs(5);
/// How long a complete purge waits for openraft, which postpones it while the entries are being sent.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which both waits poll.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of compaction intervals over which the rate of writes is measured, 15 seconds by default.
const INTERVALS_PER_RATE_WINDOW: u64 = 15;
/// Obsolete bytes are the result of a burst if writing them at the current rate would take more than this many windows.
const MIN_BURST_WINDOWS: u64 = 400;
/// A burst is worth a snapshot if it exceeds both the state and `snapshot_bytes` divided by this number.
const BURST_STATE_DIVISOR: u64 = 16;
/// The margin for lagging replicas is at most the smallest burst divided by this number. It then still covers about
/// twelve minutes of the current writes, and a replica that needs a snapshot instead gets a small one.
const BURST_MARGIN_DIVISOR: u64 = 8;

/// The bytes that a group has written within some time.
#[derive(Clone, Copy, Default)]
pub(crate) struct WriteVolume {
    /// The payloads of the applied entries.
    log_bytes: u64,
    state: StateChanges,
}

impl WriteVolume {
    fn since(self, earlier: WriteVolume) -> WriteVolume {
        WriteVolume {
            log_bytes: self.log_bytes.saturating_sub(earlier.log_bytes),
            state: StateChanges {
                written_bytes: self.state.written_bytes.saturating_sub(earlier.state.written_bytes),
                replaced_bytes: self.state.replaced_bytes.saturating_sub(earlier.state.replaced_bytes),
            },
        }
    }

    /// Returns the bytes of the log and of the previous snapshot that a new snapshot makes obsolete.
    fn obsolete_bytes(self) -> u64 {
        self.log_bytes + self.state.replaced_bytes
    }

    /// Returns the log's bytes, of which those that have grown the state count a quarter. A snapshot is larger by as
    /// much as it frees of them, so one in the middle of an import is wasted.
    fn weighted_log_bytes(self) -> u64 {
        let growth_bytes = self.state.written_bytes.saturating_sub(self.state.replaced_bytes);
        self.log_bytes.saturating_sub(growth_bytes).max(self.log_bytes / 4)
    }
}

/// Builds the snapshots and purges the log of one group.
pub(crate) struct LogCompactor {
    pub(crate) group: u64,
    pub(crate) raft: Raft,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) snapshots: Arc<RaftSnapshotStore>,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) executor: BlockingExecutor,
    pub(crate) metrics: RaftMetrics,
    /// Limits the number of concurrent snapshot builds in the process.
    pub(crate) build_permits: Arc<Semaphore>,
    /// The payload bytes applied since the group was opened.
    pub(crate) applied_bytes: Arc<AtomicU64>,
    /// What had been written since the group was opened, at the last snapshot.
    pub(crate) volume_at_snapshot: parking_lot::Mutex<WriteVolume>,
    /// Allows only one build or purge at a time in this group.
    pub(crate) compaction_lock: Mutex<()>,
    pub(crate) log: GroupLog,
    /// The snapshots that this replica is sending as leader, which delay purging the log.
    pub(crate) outgoing_snapshots: OutgoingSnapshots,
    /// No snapshot is started while disk space is low, because the reserve is for writes in flight.
    pub(crate) disk_reserve: SharedDiskReserve,
}

impl LogCompactor {
    /// Periodically builds a snapshot if one is due, and purges the log. It runs until its future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut volume_at_window_start = WriteVolume::default();
        let mut raft_changes = self.raft.metrics();
        for interval_number in 1..=u64::MAX {
            tokio::time::sleep(Duration::from_millis(self.options.compaction_interval_ms)).await;
            let mut is_due = self.is_snapshot_due();
            let mut margin_bytes = self.options.purge_margin_bytes;
            if interval_number.is_multiple_of(INTERVALS_PER_RATE_WINDOW) {
                let volume = self.volume();
                let window = volume.since(volume_at_window_start);
                is_due |= self.has_burst_ended(window.obsolete_bytes());
                margin_bytes = self.margin_bytes(window.log_bytes);
                volume_at_window_start = volume;
            }
            if is_due
                && !disk_space::is_disk_low(&self.disk_reserve)
                && let Err(error) = self.build_snapshot().await
            {
                self.metrics.snapshots_failed.increment(1);
                tracing::warn!(group = self.group, %error, "cannot build a raft snapshot; will retry");
            }
            let may_retain_for_replicas = self.replicated_index().is_some();
            if let Err(error) = self.purge_retaining(margin_bytes).await {
                tracing::warn!(group = self.group, %error, "cannot purge the raft log; will retry");
                continue;
            }

            // A sleeping group needs no timer, unless time alone can make a snapshot or a purge possible.
            let is_unchanged = raft_changes.changed().now_or_never().is_none();
            if is_unchanged && !is_due && !may_retain_for_replicas && !self.can_shrink_at_rest() {
                raft_changes.changed().await.ok();
            }
        }
    }

    /// Returns what has been written since the group was opened.
    fn volume(&self) -> WriteVolume {
        WriteVolume { log_bytes: self.applied_bytes.load(Ordering::Relaxed), state: self.state_machine.changes() }
    }

    fn volume_since_snapshot(&self) -> WriteVolume {
        self.volume().since(*self.volume_at_snapshot.lock())
    }

    /// Returns the uncompressed size of the last snapshot. The lock that this takes can be held during disk I/O, so
    /// callers first check whether the size matters.
    fn snapshot_state_bytes(&self) -> u64 {
        self.snapshots.current().map_or(0, |snapshot| snapshot.state_bytes)
    }

    fn is_snapshot_due(&self) -> bool {
        let progress = LogProgress::from_raft(&self.raft);
        // With a gap between the snapshot and the start of the log, this replica could not bring another up to date.
        if progress.purged_index > progress.snapshot_index {
            return true;
        }

        let new_entries =
            entry_count_through(progress.applied_index).saturating_sub(entry_count_through(progress.snapshot_index));
        let new_bytes = self.volume_since_snapshot().weighted_log_bytes();
        let is_long_for = |state_bytes| is_log_long_enough(&self.options, new_entries, new_bytes, state_bytes);
        new_entries > 0 && is_long_for(0) && is_long_for(self.snapshot_state_bytes())
    }

    /// Returns true if a burst of writes, such as an import or an undo, has left a long log or made much of the
    /// snapshot obsolete, which would stay for a long time at the current rate of `window_bytes` per window. The
    /// journal knows the log's size, also after a restart.
    fn has_burst_ended(&self, window_bytes: u64) -> bool {
        let progress = LogProgress::from_raft(&self.raft);
        let Some(applied_index) = progress.applied_index else { return false };
        let replaced_bytes = self.volume_since_snapshot().state.replaced_bytes;
        let exceeds_threshold = |state_bytes| {
            let threshold_bytes = burst_threshold_bytes(&self.options, state_bytes, window_bytes);
            let log_bytes = threshold_bytes.saturating_sub(replaced_bytes);
            self.purge_index_retaining(applied_index, log_bytes) > progress.snapshot_index
        };
        exceeds_threshold(0) && exceeds_threshold(self.snapshot_state_bytes())
    }

    /// Returns the size of the margin for lagging replicas, at a rate of `window_bytes` per window.
    fn margin_bytes(&self, window_bytes: u64) -> u64 {
        let burst_bytes = burst_threshold_bytes(&self.options, self.snapshot_state_bytes(), window_bytes);
        self.options.purge_margin_bytes.min(burst_bytes / BURST_MARGIN_DIVISOR)
    }

    /// Returns true if a window without writes would lead to a snapshot or a purge.
    fn can_shrink_at_rest(&self) -> bool {
        let progress = LogProgress::from_raft(&self.raft);
        let purge_limit = progress.snapshot_index.and_then(|index| self.purge_limit(index, self.margin_bytes(0)));
        purge_limit > progress.purged_index || self.has_burst_ended(0)
    }

    /// Builds a snapshot of the applied state and waits until openraft has registered it. Returns the snapshot's last
    /// index, or `None` if nothing has been applied yet.
    pub(crate) async fn build_snapshot(&self) -> Result<Option<u64>, GroupError> {
        let _compaction_guard = self.compaction_lock.lock().await;
        let _build_permit =
            self.build_permits.acquire().await.map_err(|_| self.fatal_error("the process is shutting down"))?;

        let volume = self.volume();
        let source = self.raft.with_state_machine(|state| Box::pin(state.snapshot_source())).await;
        let mut source = source
            .map_err(|error| self.fatal_error(error))?
            .map_err(|source| GroupError::StateMachine { group: self.group, source })?;
        let Some(last_entry) = source.applied_state().last_entry else { return Ok(None) };

        let snapshots = Arc::clone(&self.snapshots);
        let chunk_bytes = self.options.chunk_bytes;
        let built =
            self.executor.run_blocking(move || snapshots.publish(snapshots.write(source.as_mut(), chunk_bytes)?)).await;
        built.map_err(|error| GroupError::Storage { group: self.group, message: error.to_string() })??;
        *self.volume_at_snapshot.lock() = volume;
        self.metrics.snapshots_built.increment(1);

        // openraft picks up the finished file asynchronously. Purges rely on the snapshot that it reports, so a timeout
        // here only delays the next purge.
        self.raft.trigger().snapshot().await.map_err(|error| self.fatal_error(error))?;
        self.raft
            .wait(Some(Duration::from_secs(10)))
            .metrics(|metrics| metrics.snapshot.is_some_and(|id| id.index >= last_entry.index), "snapshot registered")
            .await
            .map_err(|_| GroupError::TimedOut { group: self.group, operation: "register its snapshot" })?;
        Ok(Some(last_entry.index))
    }

    /// Purges the log entries that both the last snapshot and the durable state cover, apart from those that lagging
    /// replicas may need.
    pub(crate) async fn purge(&self) -> Result<(), GroupError> {
        self.purge_retaining(self.options.purge_margin_bytes).await
    }

    async fn purge_retaining(&self, margin_bytes: u64) -> Result<(), GroupError> {
        let _compaction_guard = self.compaction_lock.lock().await;
        let progress = LogProgress::from_raft(&self.raft);
        let Some(limit) = progress.snapshot_index.and_then(|index| self.purge_limit(index, margin_bytes)) else {
            return Ok(());
        };
        self.request_purge(limit).await
    }

    /// Builds a snapshot and purges every entry that it covers, without the margin for lagging replicas.
    pub(crate) async fn purge_all_applied(&self) -> Result<(), GroupError> {
        let Some(index) = self.build_snapshot().await? else { return Ok(()) };

        let replication_deadline = Instant::now() + REPLICATION_WAIT;
        while self.replicated_index().is_some_and(|replicated| replicated < index)
            && Instant::now() < replication_deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let _compaction_guard = self.compaction_lock.lock().await;
        self.request_purge(index).await?;
        let deadline = Instant::now() + PURGE_TIMEOUT;
        while self.log.state().purged.is_none_or(|purged| purged.index < JournalLogStore::journal_index(index)) {
            // A group that has stopped, as when its replica is deleted, will never purge.
            let running_state = self.raft.metrics().borrow_watched().running_state.clone();
            running_state.map_err(|error| self.fatal_error(error))?;
            if Instant::now() >= deadline {
                return Err(GroupError::TimedOut { group: self.group, operation: "purge its log" });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Makes the state durable and asks openraft to purge the log through `limit`, which a snapshot must cover.
    async fn request_purge(&self, limit: u64) -> Result<(), GroupError> {
        let progress = LogProgress::from_raft(&self.raft);
        if Some(limit) <= progress.purged_index {
            return Ok(());
        }

        // After a crash the state is rebuilt from the log, so entries may be purged only once their effects are
        // durable.
        let state_machine = Arc::clone(&self.state_machine);
        let flush = self.executor.run_blocking(move || {
            if state_machine.flushed_index()? < Some(limit) {
                state_machine.flush()?;
            }
            state_machine.flushed_index()
        });
        let flushed_index = flush
            .await
            .map_err(|error| self.fatal_error(error))?
            .map_err(|source| GroupError::StateMachine { group: self.group, source })?;
        let Some(flushed_index) = flushed_index else { return Ok(()) };

        let purge_through = flushed_index.min(limit);
        if Some(purge_through) > progress.purged_index {
            self.raft.trigger().purge_log(purge_through).await.map_err(|error| self.fatal_error(error))?;
        }
        Ok(())
    }

    /// Returns the index that the slowest live replica has received, if this replica is the leader and has any.
    fn replicated_index(&self) -> Option<u64> {
        let liveness_window = Duration::from_millis(2 * self.options.election_timeout_max_ms);
        min_replicated_index(&self.raft.metrics().borrow_watched(), &self.outgoing_snapshots, liveness_window)
    }

    /// Returns the highest index that the retention settings allow to be purged, if any.
    fn purge_limit(&self, snapshot_index: u64, margin_bytes: u64) -> Option<u64> {
        let replicated_index = self.replicated_index();
        let margin_bytes_index = self.purge_index_retaining(snapshot_index, margin_bytes);
        let catch_up_index = self.purge_index_retaining(snapshot_index, self.options.catch_up_bytes_max);
        last_purgeable_index(
            snapshot_index,
            self.options.purge_margin_entries,
            margin_bytes_index,
            replicated_index,
            catch_up_index,
        )
    }

    /// Returns the index to purge through so that at most `bytes` of entries up to the snapshot remain.
    fn purge_index_retaining(&self, snapshot_index: u64, bytes: u64) -> Option<u64> {
        let first_retained = self.log.first_index_within_bytes(JournalLogStore::journal_index(snapshot_index), bytes);
        // Convert the journal index to a Raft index, and step back to the entry before it.
        first_retained.checked_sub(JournalLogStore::journal_index(0) + 1)
    }

    fn fatal_error(&self, error: impl std::fmt::Display) -> GroupError {
        GroupError::Fatal { group: self.group, message: error.to_string() }
    }
}

/// Returns true if enough entries or payload bytes have been applied since the last snapshot to build another.
///
/// A snapshot rewrites the whole state, so at a fixed interval the cost of each write would grow with the state. Both
/// thresholds are therefore multiplied until the log may reach half the size of the last snapshot (Ongaro, "Consensus:
/// Bridging Theory and Practice", 2014, section 5.1.2).
fn is_log_long_enough(options: &RaftOptions, new_entries: u64, new_bytes: u64, last_snapshot_bytes: u64) -> bool {
    let multiplier = (last_snapshot_bytes / 2 / options.snapshot_bytes).max(1);
    new_entries / multiplier >= options.snapshot_entries || new_bytes / multiplier >= options.snapshot_bytes
}

/// Returns the obsolete bytes above which a snapshot is built early. They grow with the state and with the rate of
/// writes, so neither small bursts nor steady writes cause frequent snapshots.
fn burst_threshold_bytes(options: &RaftOptions, state_bytes: u64, window_bytes: u64) -> u64 {
    let worthwhile_bytes = state_bytes.max(options.snapshot_bytes) / BURST_STATE_DIVISOR;
    worthwhile_bytes.max(window_bytes.saturating_mul(MIN_BURST_WINDOWS))
}

/// Returns the number of entries up to and including `index`. Indexes start at 0.
fn entry_count_through(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// Returns the highest index that may be purged.
///
/// Normally the last `margin_entries` entries of the snapshot are retained, or only those after `margin_bytes_index` if
/// that is fewer. For a lagging replica, the entries after `replicated_index` are retained too, but only those after
/// `catch_up_index`.
fn last_purgeable_index(
    snapshot_index: u64,
    margin_entries: u64,
    margin_bytes_index: Option<u64>,
    replicated_index: Option<u64>,
    catch_up_index: Option<u64>,
) -> Option<u64> {
    let margin_limit = snapshot_index.checked_sub(margin_entries).max(margin_bytes_index);
    if replicated_index.is_none() {
        return margin_limit;
    }
    let lagging_replica_limit = replicated_index.max(catch_up_index);
    margin_limit.min(lagging_replica_limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshot_bytes_written_for_each_entry_do_not_grow_with_the_state() {
        let options = RaftOptions::default();
        for entry_bytes in [100, 50_000] {
            let mut state_bytes = 0;
            let mut last_snapshot_bytes = 0;
            let mut written_bytes = 0;
            let mut new_entries = 0;
            let entry_count = (100 << 30) / entry_bytes / 1_000 * 1_000;
            for _ in 0..entry_count / 1_000 {
                state_bytes += 1_000 * entry_bytes;
                new_entries += 1_000;
                if is_log_long_enough(&options, new_entries, new_entries * entry_bytes, last_snapshot_bytes) {
                    last_snapshot_bytes = state_bytes;
                    written_bytes += state_bytes;
                    new_entries = 0;
                }
            }
            let max_bytes_per_entry = 4 * entry_bytes.max(options.snapshot_bytes / options.snapshot_entries);
            assert!(written_bytes / entry_count <= max_bytes_per_entry, "{written_bytes} for {entry_count} entries");
        }
    }

    #[test]
    fn a_small_state_is_snapshotted_at_the_configured_thresholds() {
        let options = RaftOptions::default();
        let is_due = |entries, bytes| is_log_long_enough(&options, entries, bytes, 100 << 20);
        assert!(!is_due(options.snapshot_entries - 1, options.snapshot_bytes - 1));
        assert!(is_due(options.snapshot_entries, 0));
        assert!(is_due(1, options.snapshot_bytes));
    }

    #[test]
    fn only_a_log_that_is_long_for_the_state_and_the_rate_counts_as_a_burst() {
        let options = RaftOptions::default();
        let is_burst =
            |state_bytes, window_bytes| burst_threshold_bytes(&options, state_bytes, window_bytes) < 100 << 20;
        assert!(is_burst(400 << 20, 0));
        assert!(is_burst(400 << 20, 100 << 10), "light traffic should not keep the log of an import");
        assert!(!is_burst(400 << 20, 10 << 20), "the import is still running");
        assert!(!is_burst(10 << 30, 0), "the snapshot would cost too much for what it frees");
        assert_eq!(burst_threshold_bytes(&options, 0, 0), 4 << 20);
    }

    #[test]
    fn a_log_that_grows_the_state_may_be_four_times_as_long() {
        let weighted = |written_bytes, replaced_bytes| {
            WriteVolume { log_bytes: 100, state: StateChanges { written_bytes, replaced_bytes } }.weighted_log_bytes()
        };
        assert_eq!((weighted(120, 0), weighted(100, 60), weighted(100, 100), weighted(0, 900)), (25, 60, 100, 100));
    }

    #[test]
    fn a_purge_keeps_the_margin_and_never_passes_the_snapshot() {
        let purge_limit = |snapshot, margin| last_purgeable_index(snapshot, margin, None, None, None);
        assert_eq!((purge_limit(9, 10), purge_limit(10, 10), purge_limit(10, 0)), (None, Some(0), Some(10)));
        assert_eq!(
            last_purgeable_index(100, 50, Some(80), None, None),
            Some(80),
            "the byte limit should override the margin of 50 entries"
        );
        assert_eq!(last_purgeable_index(100, 50, Some(20), None, None), Some(50));
    }

    #[test]
    fn a_purge_waits_for_a_lagging_replica_only_up_to_the_catch_up_limit() {
        let purge_limit = |replicated_index, catch_up_index| {
            last_purgeable_index(100, 50, None, Some(replicated_index), catch_up_index)
        };
        assert_eq!(
            (purge_limit(30, None), purge_limit(30, Some(40)), purge_limit(99, Some(40))),
            (Some(30), Some(40), Some(50))
        );
    }
}

//! Schedules snapshots and journal purges. Neither is left to openraft: its purge can overtake a queued apply (issue
//! 2116), and a failed snapshot build would stop the group, although a full disk only calls for waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use docent_journal::GroupLog;
use docent_runtime::Threads;
use docent_runtime::sabotage::{self, Bug};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{Mutex, Semaphore};

use crate::group::{self, Kept};
use crate::laggards::{Sending, held_by_all};
use crate::log::Log;
use crate::meters::Meters;
use crate::raft::Raft;
use crate::snapshot::Snapshots;
use crate::status::Progress;
use crate::{Error, Machine, Options};

/// One group's housekeeping.
pub(crate) struct Compaction {
    pub(crate) group: u64,
    pub(crate) raft: Raft,
    pub(crate) machine: Arc<dyn Machine>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) options: Arc<Options>,
    pub(crate) threads: Threads,
    pub(crate) meters: Meters,
    /// Snapshots built at the same time in the process.
    pub(crate) builds: Arc<Semaphore>,
    /// Payload bytes applied since the start; and as it was at the last snapshot.
    pub(crate) applied_bytes: Arc<AtomicU64>,
    pub(crate) bytes_at_snapshot: AtomicU64,
    /// One build or purge at a time in a group.
    pub(crate) busy: Mutex<()>,
    pub(crate) log: GroupLog,
    /// Snapshots that this replica sends, as the leader.
    pub(crate) sending: Sending,
    /// Without room no snapshot is begun: what is kept back is for what is in flight.
    pub(crate) kept: Kept,
}

impl Compaction {
    /// Looks after the group until its task is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.options.compaction_interval_ms)).await;
            if self.is_snapshot_due()
                && !group::is_low(&self.kept)
                && let Err(error) = self.snapshot().await
            {
                self.meters.snapshots_failed.increment(1);
                tracing::warn!(group = self.group, %error, "no snapshot now; it is tried again");
            }
            if let Err(error) = self.purge().await {
                tracing::warn!(group = self.group, %error, "no purge now; it is tried again");
            }
        }
    }

    fn is_snapshot_due(&self) -> bool {
        let progress = Progress::of(&self.raft);
        // A log that begins after its snapshot ends brings nobody up to date, however it came to that.
        if progress.purged > progress.snapshot && !sabotage::is(Bug::AppliedBeforeSynced) {
            return true;
        }
        let entries = count(progress.applied).saturating_sub(count(progress.snapshot));
        let bytes = self.applied_bytes.load(Ordering::Relaxed) - self.bytes_at_snapshot.load(Ordering::Relaxed);
        entries > 0 && (entries >= self.options.snapshot_entries || bytes >= self.options.snapshot_bytes)
    }

    /// Makes a snapshot of what is applied now, and returns the index it reaches when openraft knows of it.
    pub(crate) async fn snapshot(&self) -> Result<Option<u64>, Error> {
        let _busy = self.busy.lock().await;
        let _build = self.builds.acquire().await.map_err(|_| self.fatal("the host is closed"))?;
        let bytes = self.applied_bytes.load(Ordering::Relaxed);
        let view = self.raft.with_state_machine(|state| Box::pin(state.view())).await;
        let mut view =
            view.map_err(|error| self.fatal(error))?.map_err(|source| Error::Machine { group: self.group, source })?;
        let Some(last) = view.applied().last else { return Ok(None) };
        let (snapshots, chunk_bytes) = (Arc::clone(&self.snapshots), self.options.chunk_bytes);
        let build = move || snapshots.publish(snapshots.write(view.as_mut(), chunk_bytes)?);
        let built = self.threads.blocking(build).await;
        built.map_err(|error| Error::Storage { group: self.group, message: error.to_string() })??;
        self.bytes_at_snapshot.store(bytes, Ordering::Relaxed);
        self.meters.snapshots_built.increment(1);
        self.raft.trigger().snapshot().await.map_err(|error| self.fatal(error))?;
        // openraft takes note in its own loop; purging asks it, so an early return only means a later purge.
        let noted = self.raft.wait(Some(Duration::from_secs(10)));
        let noted = noted.metrics(|m| count(m.snapshot.map(|id| id.index)) > last.index, "snapshot noted").await;
        noted.map_err(|_| Error::TimedOut { group: self.group, what: "take note of its snapshot" })?;
        Ok(Some(last.index))
    }

    /// Purges the journal below the last snapshot and below what the machine has made durable, less the margin.
    pub(crate) async fn purge(&self) -> Result<(), Error> {
        let _busy = self.busy.lock().await;
        let progress = Progress::of(&self.raft);
        let upto = progress.snapshot.and_then(|snapshot| self.purge_upto(snapshot));
        let Some(upto) = upto.filter(|upto| Some(*upto) > progress.purged) else { return Ok(()) };
        let machine = Arc::clone(&self.machine);
        let flushed = self.threads.blocking(move || {
            if sabotage::is(Bug::PurgeBeforeDurable) {
                return Ok(Some(upto));
            }
            if machine.flushed()? < Some(upto) {
                machine.flush()?;
            }
            machine.flushed()
        });
        let flushed = flushed.await.map_err(|error| self.fatal(error))?;
        let flushed = flushed.map_err(|source| Error::Machine { group: self.group, source })?;
        if let Some(upto) = flushed.map(|flushed| flushed.min(upto)).filter(|upto| Some(*upto) > progress.purged) {
            self.raft.trigger().purge_log(upto).await.map_err(|error| self.fatal(error))?;
        }
        Ok(())
    }

    fn purge_upto(&self, snapshot: u64) -> Option<u64> {
        let alive = Duration::from_millis(2 * self.options.election_timeout_max_ms);
        let needed = held_by_all(&self.raft.metrics().borrow_watched(), &self.sending, alive);
        // Of the log's indexes, the one before the first that is kept.
        let before = |bytes| self.log.first_within(Log::position(snapshot), bytes).checked_sub(Log::position(0) + 1);
        let (margin, most) = (before(self.options.purge_margin_bytes), before(self.options.catch_up_bytes_max));
        purge_upto(snapshot, self.options.purge_margin_entries, margin, needed, most)
    }

    fn fatal(&self, error: impl std::fmt::Display) -> Error {
        Error::Fatal { group: self.group, message: error.to_string() }
    }
}

/// Entries up to and with an index.
fn count(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// The last entry that may go: `margin` entries are kept behind the snapshot, or fewer, those after `margin_bytes`. What comes after `needed` is
/// kept too, as long as it comes after `most`.
fn purge_upto(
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
        let upto = |snapshot, margin| purge_upto(snapshot, margin, None, None, None);
        assert_eq!((upto(9, 10), upto(10, 10), upto(10, 0)), (None, Some(0), Some(10)));
        assert_eq!(purge_upto(100, 50, Some(80), None, None), Some(80), "fifty entries are too many bytes");
        assert_eq!(purge_upto(100, 50, Some(20), None, None), Some(50));
    }

    #[test]
    fn a_purge_waits_for_a_replica_that_is_behind_but_not_for_ever() {
        let upto = |needed, most| purge_upto(100, 50, None, Some(needed), most);
        assert_eq!((upto(30, None), upto(30, Some(40)), upto(99, Some(40))), (Some(30), Some(40), Some(50)));
    }
}

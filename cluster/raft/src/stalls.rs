//! Detects replicas whose log is not synced or not applied, and chooses who replaces such a leader.
//!
//! Leases need no disk, so nothing else would depose a leader whose disk has stalled. It yields only to a majority
//! with fast disks, because an election never ends while syncing a vote takes longer than its timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::RaftGroup;
use crate::log_store::{JournalLogStore, SyncedIndexWatch};

/// A disk counts as slow for this long after a slow sync, because a node that has nothing to write cannot measure it.
pub(crate) const SLOW_DISK_MEMORY: Duration = Duration::from_secs(10);

/// What one replica knows about its own progress and, as the leader, about the disks of the others.
pub(crate) struct StallDetector {
    synced_index: SyncedIndexWatch,
    state: Mutex<StallState>,
}

#[derive(Default)]
struct StallState {
    sync: StallTimer,
    apply: StallTimer,
    /// The last report of each other replica.
    disk_reports: BTreeMap<u64, DiskReport>,
}

struct DiskReport {
    received_at: Instant,
    is_slow: bool,
}

/// Measures how long an index has stood still before the end of the log. It adds up intervals and reads no clock, so
/// that a pause of the process is no stall.
#[derive(Default)]
struct StallTimer {
    /// The number of finished entries at the last tick, if others were waiting.
    waiting_at: Option<u64>,
    stalled_for: Duration,
}

impl StallTimer {
    fn tick(&mut self, finished_count: u64, entry_count: u64, interval: Duration) {
        let waiting_at = (finished_count < entry_count).then_some(finished_count);
        let is_stalled = waiting_at.is_some() && waiting_at == self.waiting_at;
        self.stalled_for = if is_stalled { self.stalled_for + interval } else { Duration::ZERO };
        self.waiting_at = waiting_at;
    }
}

impl StallDetector {
    pub(crate) fn new(synced_index: SyncedIndexWatch) -> StallDetector {
        StallDetector { synced_index, state: Mutex::default() }
    }

    /// Runs once in each `interval`, and returns for how long entries have been waiting for a sync.
    pub(crate) fn tick(&self, group: &RaftGroup, interval: Duration) -> Duration {
        // A snapshot that is being installed advances the status's last index, but appends nothing to the journal.
        let appended_count = group.journal().state().last_entry.map_or(0, |(journal_index, _)| journal_index);
        let status = group.inner().status.borrow();
        let entry_count = status.last_index.map_or(0, JournalLogStore::journal_index);
        let applied_count = status.applied_index.map_or(0, JournalLogStore::journal_index);
        let synced_count = self.synced_index.borrow().unwrap_or(0);

        let mut state = self.state.lock();
        state.sync.tick(synced_count, appended_count, interval);
        state.apply.tick(applied_count, entry_count, interval);
        state.disk_reports.retain(|_, report| report.received_at.elapsed() < SLOW_DISK_MEMORY);
        state.sync.stalled_for
    }

    /// Returns for how long entries have been waiting without any being applied.
    pub(crate) fn time_without_apply(&self) -> Duration {
        self.state.lock().apply.stalled_for
    }

    pub(crate) fn record_disk_report(&self, replica: u64, is_slow: bool) {
        self.state.lock().disk_reports.insert(replica, DiskReport { received_at: Instant::now(), is_slow });
    }

    /// Returns true if another replica's last report said that its disk is slow.
    pub(crate) fn has_slow_disk(&self, replica: u64) -> bool {
        self.state.lock().disk_reports.get(&replica).is_some_and(|report| report.is_slow)
    }

    /// Returns true if another replica said less than `max_age` ago that its disk is not slow. A running follower
    /// reports in every heartbeat interval, even while its group sleeps.
    pub(crate) fn has_reported_fast_disk(&self, replica: u64, max_age: Duration) -> bool {
        let state = self.state.lock();
        state.disk_reports.get(&replica).is_some_and(|report| !report.is_slow && report.received_at.elapsed() < max_age)
    }
}

/// Returns the replica to which a leader with a stalled disk should yield, if a majority can elect it without that disk.
pub(crate) fn choose_successor(group: &RaftGroup) -> Option<u64> {
    let status = group.status();
    if !status.is_leader() || group.is_transferring(status.term) {
        return None;
    }
    let max_report_age = Duration::from_millis(group.options().election_timeout_min_ms);
    let candidates = status.matched_indexes.iter().filter(|(replica, matched_index)| {
        status.voters.contains(replica)
            && **matched_index > status.durable_index
            && group.inner().stalls.has_reported_fast_disk(**replica, max_report_age)
    });
    if 2 * candidates.clone().count() <= status.voters.len() {
        return None;
    }
    candidates.max_by_key(|(_, matched_index)| **matched_index).map(|(replica, _)| *replica)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_index_that_stands_still_before_the_end_is_stalled() {
        let mut timer = StallTimer::default();
        for (finished_count, entry_count, seconds) in [(4, 4, 0), (4, 4, 0), (4, 5, 0), (4, 9, 1), (4, 9, 2), (5, 9, 0)]
        {
            timer.tick(finished_count, entry_count, Duration::from_secs(1));
            assert_eq!(timer.stalled_for.as_secs(), seconds);
        }
    }
}

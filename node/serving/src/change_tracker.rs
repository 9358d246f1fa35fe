//! Tracks changes to a shard's users or items, so that values read or solved for unchanged ones can be reused.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory of a pseudonym and of its entry in the map.
const BYTES_PER_ID: u64 = 96;

/// The log index of the last committed change to each id of one replica. When the tracker is full it drops all ids, and
/// from then on reports that any id may have changed before that point.
#[derive(Debug)]
pub struct ChangeTracker {
    max_ids: usize,
    inner: Mutex<ChangeTrackerState>,
}

#[derive(Debug)]
struct ChangeTrackerState {
    /// Changes up to this log index are unknown.
    floor_index: u64,
    /// All changes up to this log index have been recorded.
    last_recorded_index: u64,
    /// The log index of the last change to any id.
    last_change_index: u64,
    /// The log index of the last change to each id that changed after `floor_index`.
    changed: BTreeMap<Arc<str>, u64>,
}

impl ChangeTracker {
    /// Creates a tracker that remembers at most `max_ids` ids.
    pub fn new(max_ids: usize) -> ChangeTracker {
        ChangeTracker {
            max_ids,
            inner: Mutex::new(ChangeTrackerState {
                floor_index: 0,
                last_recorded_index: 0,
                last_change_index: 0,
                changed: BTreeMap::new(),
            }),
        }
    }

    /// Records that the entries up to log index `index` changed these ids.
    pub fn record(&self, index: u64, ids: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.inner.lock();
        inner.last_recorded_index = index;
        for id in ids {
            inner.changed.insert(id, index);
            inner.last_change_index = index;
        }
        if inner.changed.len() > self.max_ids {
            inner.changed.clear();
            inner.floor_index = index;
        }
    }

    /// Records that anything may have changed up to log index `index`, as when a snapshot is installed.
    pub fn reset(&self, index: u64) {
        *self.inner.lock() = ChangeTrackerState {
            floor_index: index,
            last_recorded_index: index,
            last_change_index: index,
            changed: BTreeMap::new(),
        };
    }

    /// Estimates the memory of the tracked ids.
    pub fn used_bytes(&self) -> u64 {
        self.inner.lock().changed.len() as u64 * BYTES_PER_ID
    }

    /// Drops all ids, as a full tracker does, if they take more than `max_bytes`.
    pub fn clear_if_above(&self, max_bytes: u64) {
        let mut inner = self.inner.lock();
        if inner.changed.len() as u64 * BYTES_PER_ID > max_bytes {
            inner.changed.clear();
            inner.floor_index = inner.last_change_index;
        }
    }

    /// Returns the log index up to which changes have been recorded.
    pub fn last_recorded_index(&self) -> u64 {
        self.inner.lock().last_recorded_index
    }

    /// Returns the log index of the last recorded change.
    pub fn last_change_index(&self) -> u64 {
        self.inner.lock().last_change_index
    }

    /// Returns true if the id may have changed after log index `index`.
    pub fn has_changed_since(&self, id: &str, index: u64) -> bool {
        let inner = self.inner.lock();
        if index < inner.floor_index {
            return true;
        }
        // Usually nothing has changed during a read, and the map need not be searched.
        index < inner.last_change_index && inner.changed.get(id).is_some_and(|change_index| *change_index > index)
    }

    /// Returns every id that changed after log index `from` and up to `to`, sorted. Ids that changed later may be
    /// included.
    ///
    /// Returns `None` if those changes have been forgotten or are not recorded yet. A read can be a few batches ahead
    /// of the tracker.
    pub fn changed_between(&self, from: u64, to: u64) -> Option<Vec<Arc<str>>> {
        let inner = self.inner.lock();
        if from < inner.floor_index || to > inner.last_recorded_index {
            return None;
        }
        let changed = inner.changed.iter().filter(|(_, change_index)| **change_index > from);
        Some(changed.map(|(id, _)| id.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &str) -> Vec<Arc<str>> {
        ids.split_whitespace().map(Arc::from).collect()
    }

    #[test]
    fn each_changed_id_is_reported_once_by_its_latest_change() {
        let changes = ChangeTracker::new(10);
        changes.record(5, ids("b a"));
        changes.record(7, ids("a"));
        assert_eq!([0, 5, 7].map(|from| changes.changed_between(from, 7)), [ids("a b"), ids("a"), ids("")].map(Some));
        assert_eq!(changes.changed_between(0, 8), None, "the changes should be unknown until index 8 is recorded");
        assert_eq!(
            (changes.has_changed_since("a", 6), changes.has_changed_since("b", 6), changes.last_recorded_index()),
            (true, false, 7)
        );
    }

    #[test]
    fn a_tracker_that_gives_up_its_memory_hides_no_change() {
        let changes = ChangeTracker::new(10);
        changes.record(5, ids("a b"));
        changes.clear_if_above(2 * BYTES_PER_ID);
        assert_eq!(changes.changed_between(4, 5), Some(ids("a b")));
        changes.clear_if_above(BYTES_PER_ID);
        assert_eq!((changes.used_bytes(), changes.changed_between(4, 5)), (0, None));
        assert!(changes.has_changed_since("a", 4) && !changes.has_changed_since("a", 5));
    }

    #[test]
    fn any_id_may_have_changed_before_the_tracker_overflowed_or_was_reset() {
        let changes = ChangeTracker::new(2);
        changes.record(5, ids("a b"));
        changes.record(6, ids("c"));
        assert_eq!((changes.changed_between(5, 6), changes.changed_between(6, 6)), (None, Some(ids(""))));
        assert!(changes.has_changed_since("z", 5));
        changes.reset(9);
        assert_eq!(
            (changes.changed_between(8, 9), changes.changed_between(9, 9), changes.last_recorded_index()),
            (None, Some(ids("")), 9)
        );
    }
}

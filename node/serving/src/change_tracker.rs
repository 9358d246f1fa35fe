//! Tracks changes to a shard's users or items, so that values read or solved for unchanged ones can be reused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The changes of one replica by log index, noted once they are committed. A bounded memory: when it is full it starts anew.
#[derive(Debug)]
pub struct ChangeTracker {
    max_ids: usize,
    inner: Mutex<ChangeTrackerState>,
}

#[derive(Debug)]
struct ChangeTrackerState {
    /// Nothing is known of changes up to here.
    floor_index: u64,
    /// Everything up to here is noted.
    last_recorded_index: u64,
    /// No id has changed after here.
    last_change_index: u64,
    /// The newest change of each id that changed since `floor`.
    changed: BTreeMap<Arc<str>, u64>,
}

impl ChangeTracker {
    /// Remembers the changes of at most `ids_max` ids.
    pub fn new(ids_max: usize) -> ChangeTracker {
        ChangeTracker {
            max_ids: ids_max,
            inner: Mutex::new(ChangeTrackerState {
                floor_index: 0,
                last_recorded_index: 0,
                last_change_index: 0,
                changed: BTreeMap::new(),
            }),
        }
    }

    fn inner(&self) -> MutexGuard<'_, ChangeTrackerState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Entries up to log index `index` changed these.
    pub fn record(&self, index: u64, ids: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.inner();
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

    /// Anything may have changed up to log index `index`: the state did not come from the log.
    pub fn reset(&self, index: u64) {
        *self.inner() = ChangeTrackerState {
            floor_index: index,
            last_recorded_index: index,
            last_change_index: index,
            changed: BTreeMap::new(),
        };
    }

    /// The log index up to which changes are noted.
    pub fn last_recorded_index(&self) -> u64 {
        self.inner().last_recorded_index
    }

    /// The log index of the newest noted change.
    pub fn last_change_index(&self) -> u64 {
        self.inner().last_change_index
    }

    /// Whether an id may have changed after log index `index`.
    pub fn has_changed_since(&self, id: &str, index: u64) -> bool {
        let inner = self.inner();
        index < inner.floor_index || inner.changed.get(id).is_some_and(|change| *change > index)
    }

    /// Every id that changed after log index `from` and not after `to`, sorted; later changes may be among them. `None` where that is not known
    /// any more, or not yet: what is read may be some batches ahead of what is noted.
    pub fn changed_between(&self, from: u64, to: u64) -> Option<Vec<Arc<str>>> {
        let inner = self.inner();
        let changed = inner.changed.iter().filter(|(_, change)| **change > from).map(|(id, _)| id.clone());
        (from >= inner.floor_index && to <= inner.last_recorded_index).then(|| changed.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &str) -> Vec<Arc<str>> {
        ids.split_whitespace().map(Arc::from).collect()
    }

    #[test]
    fn what_changed_since_an_index_is_told_once_with_its_newest_change() {
        let changes = ChangeTracker::new(10);
        changes.record(5, ids("b a"));
        changes.record(7, ids("a"));
        assert_eq!([0, 5, 7].map(|from| changes.changed_between(from, 7)), [ids("a b"), ids("a"), ids("")].map(Some));
        assert_eq!(changes.changed_between(0, 8), None, "not noted yet");
        assert_eq!(
            (changes.has_changed_since("a", 6), changes.has_changed_since("b", 6), changes.last_recorded_index()),
            (true, false, 7)
        );
    }

    #[test]
    fn what_is_not_known_any_more_may_have_changed() {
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

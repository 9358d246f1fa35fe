//! Tracks changes to a shard's users or items, so that values read or solved for unchanged ones can be reused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The changes of one replica by log index, noted once they are committed. A bounded memory: when it is full it starts anew.
#[derive(Debug)]
pub struct Changes {
    ids_max: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// Nothing is known of changes up to here.
    floor: u64,
    /// Everything up to here is noted.
    last: u64,
    /// No id has changed after here.
    newest: u64,
    /// The newest change of each id that changed since `floor`.
    changed: BTreeMap<Arc<str>, u64>,
}

impl Changes {
    /// Remembers the changes of at most `ids_max` ids.
    pub fn new(ids_max: usize) -> Changes {
        Changes { ids_max, inner: Mutex::new(Inner { floor: 0, last: 0, newest: 0, changed: BTreeMap::new() }) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Entries up to log index `index` changed these.
    pub fn note(&self, index: u64, ids: impl IntoIterator<Item = Arc<str>>) {
        let mut inner = self.inner();
        inner.last = index;
        for id in ids {
            inner.changed.insert(id, index);
            inner.newest = index;
        }
        if inner.changed.len() > self.ids_max {
            inner.changed.clear();
            inner.floor = index;
        }
    }

    /// Anything may have changed up to log index `index`: the state did not come from the log.
    pub fn restart(&self, index: u64) {
        *self.inner() = Inner { floor: index, last: index, newest: index, changed: BTreeMap::new() };
    }

    /// The log index up to which changes are noted.
    pub fn last(&self) -> u64 {
        self.inner().last
    }

    /// The log index of the newest noted change.
    pub fn newest(&self) -> u64 {
        self.inner().newest
    }

    /// Whether an id may have changed after log index `index`.
    pub fn has_changed(&self, id: &str, index: u64) -> bool {
        let inner = self.inner();
        index < inner.floor || inner.changed.get(id).is_some_and(|change| *change > index)
    }

    /// Every id that changed after log index `from` and not after `to`, sorted; later changes may be among them. `None` where that is not known
    /// any more, or not yet: what is read may be some batches ahead of what is noted.
    pub fn between(&self, from: u64, to: u64) -> Option<Vec<Arc<str>>> {
        let inner = self.inner();
        let changed = inner.changed.iter().filter(|(_, change)| **change > from).map(|(id, _)| id.clone());
        (from >= inner.floor && to <= inner.last).then(|| changed.collect())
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
        let changes = Changes::new(10);
        changes.note(5, ids("b a"));
        changes.note(7, ids("a"));
        assert_eq!([0, 5, 7].map(|from| changes.between(from, 7)), [ids("a b"), ids("a"), ids("")].map(Some));
        assert_eq!(changes.between(0, 8), None, "not noted yet");
        assert_eq!((changes.has_changed("a", 6), changes.has_changed("b", 6), changes.last()), (true, false, 7));
    }

    #[test]
    fn what_is_not_known_any_more_may_have_changed() {
        let changes = Changes::new(2);
        changes.note(5, ids("a b"));
        changes.note(6, ids("c"));
        assert_eq!((changes.between(5, 6), changes.between(6, 6)), (None, Some(ids(""))));
        assert!(changes.has_changed("z", 5));
        changes.restart(9);
        assert_eq!((changes.between(8, 9), changes.between(9, 9), changes.last()), (None, Some(ids("")), 9));
    }
}

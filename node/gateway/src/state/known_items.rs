//! A bounded cache of the items that need no stub, because they exist or were deleted.
//!
//! An entry becomes stale only if the undo of an import removes its stub. The item then gets a new one when its next
//! event is counted.
//!
//! An evicted entry only costs a redundant
//! command, but every replica performs a read for that, so the cache should be large enough for the whole catalog.

use docent_types::ItemId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// Holds 64-bit hashes, which take 9 to 18 bytes each, instead of ids, which take about a hundred. With a million
/// entries, a new item collides once in 10^13. It then gets its stub later, when its events are first counted.
type IdHashSet = HashSet<u64, BuildHasherDefault<DefaultHasher>>;

/// A set of item ids in two generations. When the young generation is full, it replaces the old one.
#[derive(Debug)]
pub struct KnownItems {
    max_ids: usize,
    state: Mutex<KnownItemGenerations>,
}

#[derive(Debug, Default)]
struct KnownItemGenerations {
    young: IdHashSet,
    old: IdHashSet,
    /// The highest number of an import that has sent events through this node.
    latest_import: u32,
}

fn hash_item_id(id: &ItemId) -> u64 {
    let mut hasher = DefaultHasher::new();
    id.as_str().hash(&mut hasher);
    hasher.finish()
}

impl KnownItems {
    /// Creates a cache of at most `max_ids` ids.
    pub(crate) fn new(max_ids: usize) -> KnownItems {
        KnownItems { max_ids, state: Mutex::default() }
    }

    /// Returns whether each of `ids` is in the cache, in order.
    pub(crate) fn contains_each<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> Vec<bool> {
        // With the ids hashed first, the lock is held briefly and the processor overlaps the lookups' cache misses.
        let hashes: Vec<u64> = ids.map(hash_item_id).collect();
        let state = self.lock();
        hashes.iter().map(|hash| state.young.contains(hash) || state.old.contains(hash)).collect()
    }

    /// Records that these items need no stub.
    pub fn insert<'a>(&self, ids: impl IntoIterator<Item = &'a ItemId>) {
        let mut state = self.lock();
        for id in ids {
            if state.young.len() >= self.max_ids / 2 {
                state.old = std::mem::take(&mut state.young);
            }
            state.young.insert(hash_item_id(id));
        }
    }

    /// Empties the cache if `import` is a new import. It often repeats one whose undo has removed stubs.
    pub(crate) fn clear_for_new_import(&self, import: u32) {
        let mut state = self.lock();
        if import > state.latest_import {
            *state = KnownItemGenerations { latest_import: import, ..KnownItemGenerations::default() };
        }
    }

    fn lock(&self) -> MutexGuard<'_, KnownItemGenerations> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(range: std::ops::Range<u32>) -> Vec<ItemId> {
        range.map(|i| ItemId::new(i.to_string()).unwrap()).collect()
    }

    #[test]
    fn the_cache_is_bounded_and_retains_the_newest_ids() {
        let known = KnownItems::new(10);
        let all = ids(0..100);
        known.insert(&all);
        let is_known = known.contains_each(all.iter());
        let unknown_count = is_known.iter().filter(|is_known| !**is_known).count();
        assert!((90..=95).contains(&unknown_count) && is_known[99]);
    }
}

//! Items that need no stub, because they exist or were deleted: both last, so this never grows stale. Bounded in number; forgetting only
//! costs a repeated command, which is a read on every replica, so a catalogue should fit.

use docent_types::ItemId;
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// 64-bit hashes of ids: 9 to 18 bytes each, where the ids themselves take a hundred. A new item that is taken for a known one, with a
/// million of them once in 10^13, gets its stub with its first count.
type IdHashSet = HashSet<u64, BuildHasherDefault<DefaultHasher>>;

/// Two generations: when the young one is full it replaces the other.
#[derive(Debug)]
pub(crate) struct KnownItems {
    max_ids: usize,
    state: Mutex<KnownItemGenerations>,
}

#[derive(Debug, Default)]
struct KnownItemGenerations {
    young: IdHashSet,
    old: IdHashSet,
}

fn hash_item_id(id: &ItemId) -> u64 {
    let mut hasher = DefaultHasher::new();
    id.as_str().hash(&mut hasher);
    hasher.finish()
}

impl KnownItems {
    /// Remembers at most `ids_max` ids.
    pub(crate) fn new(ids_max: usize) -> KnownItems {
        KnownItems { max_ids: ids_max, state: Mutex::default() }
    }

    /// Those of `ids` that are not known, each once, in order.
    pub(crate) fn filter_unknown<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> BTreeSet<ItemId> {
        let state = self.lock();
        let is_known = |id: &ItemId| {
            let hash = hash_item_id(id);
            state.young.contains(&hash) || state.old.contains(&hash)
        };
        ids.filter(|id| !is_known(id)).cloned().collect()
    }

    /// These need no stub.
    pub(crate) fn insert<'a>(&self, ids: impl IntoIterator<Item = &'a ItemId>) {
        let mut state = self.lock();
        for id in ids {
            if state.young.len() >= self.max_ids / 2 {
                state.old = std::mem::take(&mut state.young);
            }
            state.young.insert(hash_item_id(id));
        }
    }

    fn lock(&self) -> MutexGuard<'_, KnownItemGenerations> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(range: std::ops::Range<u32>) -> Vec<ItemId> {
        range.map(|i| ItemId::new(i.to_string()).unwrap()).collect()
    }

    #[test]
    fn as_many_as_allowed_are_known_and_the_newest_stay() {
        let known = KnownItems::new(10);
        let all = ids(0..100);
        known.insert(&all);
        let unknown = known.filter_unknown(all.iter());
        assert!((90..=95).contains(&unknown.len()) && !unknown.contains(&all[99]));
    }
}

//! A bounded cache of the items that need no stub, because they exist or were deleted.
//!
//! An entry becomes stale only if the undo of an import removes its stub. The item then gets a new one when its next
//! event is counted.
//!
//! An evicted entry only costs a redundant
//! command, but every replica performs a read for that, so the cache should be large enough for the whole catalog.

use docent_types::{CollectionId, ItemId, ShardId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The memory of an entry just after its table has grown.
pub const MAX_BYTES_PER_KNOWN_ITEM: usize = 18;

/// Holds 64-bit hashes, which take 9 to 18 bytes each, instead of ids, which take about a hundred. With a million
/// entries, a new item collides once in 10^13. It then gets its stub later, when its events are first counted.
type IdHashSet = HashSet<u64, BuildHasherDefault<IdentityHasher>>;

/// Uses a key that is a hash already as it is.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The item replicas on the gateway's own node, which are asked about the items that the cache lacks. Otherwise each
/// gateway would call a leader once for every item of the catalog.
pub trait LocalItems: Send + Sync {
    /// Returns true if this node has a replica of `shard`, and that knows that none of `item_ids` needs a stub.
    fn knows_all(&self, shard: ShardId, item_ids: &[ItemId]) -> bool;
}

/// A set of item ids in two generations. When the young generation is full, it replaces the old one.
///
/// All collections of a node share the generations, and each sees only its own entries.
#[derive(Debug)]
pub struct KnownItems {
    max_ids: usize,
    state: Arc<Mutex<KnownItemGenerations>>,
    collection: CollectionId,
    /// The highest number of an import of the collection that has sent events through this node.
    latest_import: AtomicU32,
}

#[derive(Debug, Default)]
struct KnownItemGenerations {
    young: IdHashSet,
    old: IdHashSet,
}

impl KnownItems {
    /// Creates a cache of at most `max_ids` ids.
    pub(crate) fn new(max_ids: usize) -> KnownItems {
        KnownItems {
            max_ids,
            state: Arc::default(),
            collection: CollectionId::DEFAULT,
            latest_import: AtomicU32::new(0),
        }
    }

    /// Returns another collection's part of the same cache.
    pub(crate) fn for_collection(&self, collection: CollectionId) -> KnownItems {
        KnownItems { max_ids: self.max_ids, state: self.state.clone(), collection, latest_import: AtomicU32::new(0) }
    }

    /// Estimates the memory of the entries of all collections.
    pub fn used_bytes(&self) -> usize {
        let state = self.lock();
        (state.young.len() + state.old.len()) * MAX_BYTES_PER_KNOWN_ITEM
    }

    fn hash_item_id(&self, id: &ItemId) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.collection, self.latest_import.load(Ordering::Relaxed), id.as_str()).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns whether each of `ids` is in the cache, in order.
    pub(crate) fn contains_each<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> Vec<bool> {
        // With the ids hashed first, the lock is held briefly and the processor overlaps the lookups' cache misses.
        let hashes: Vec<u64> = ids.map(|id| self.hash_item_id(id)).collect();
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
            state.young.insert(self.hash_item_id(id));
        }
    }

    /// Invalidates the collection's entries if `import` is new. It often repeats one whose undo has removed stubs.
    pub(crate) fn clear_for_new_import(&self, import: u32) {
        self.latest_import.fetch_max(import, Ordering::Relaxed);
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

    #[test]
    fn a_collection_sees_and_clears_only_its_own_entries() {
        let first = KnownItems::new(10);
        let second = first.for_collection(CollectionId(1));
        let ids = ids(0..2);
        first.insert(&ids[..1]);
        second.insert(&ids[1..]);
        assert_eq!(second.contains_each(ids.iter()), [false, true]);
        second.clear_for_new_import(1);
        assert_eq!(second.contains_each(ids.iter()), [false, false]);
        assert_eq!(first.contains_each(ids.iter()), [true, false]);
    }
}

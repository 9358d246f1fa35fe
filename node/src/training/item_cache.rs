//! Caches the items that a training job read, so that the next job rereads only the shards in which an item changed.

use docent_train::{ItemInfo, VIRTUAL_WORKERS};
use docent_types::CollectionId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The memory of an item with a typical id and category.
const BYTES_PER_ITEM: u64 = 128;

/// The items of each virtual worker, as the last job read them.
pub struct TrainingItemCache {
    max_bytes: u64,
    entries: Mutex<BTreeMap<u16, CachedItems>>,
}

struct CachedItems {
    collection: CollectionId,
    /// The log index of the training snapshot from which the items were read.
    log_index: u64,
    items: Vec<ItemInfo>,
}

impl TrainingItemCache {
    /// Creates a cache in which each virtual worker may use an equal share of `max_bytes`.
    pub fn new(max_bytes: u64) -> TrainingItemCache {
        TrainingItemCache { max_bytes, entries: Mutex::default() }
    }

    /// Estimates the memory of the cached items.
    pub fn used_bytes(&self) -> u64 {
        self.entries.lock().values().map(|cached| cached.items.len() as u64 * BYTES_PER_ITEM).sum()
    }

    /// Returns the cached items of a virtual worker, if `is_unchanged_since` accepts the log index at which they were
    /// read.
    pub fn get(
        &self,
        collection: CollectionId,
        virtual_worker: u16,
        is_unchanged_since: impl Fn(u64) -> bool,
    ) -> Option<Vec<ItemInfo>> {
        let entries = self.entries.lock();
        let cached = entries.get(&virtual_worker).filter(|cached| cached.collection == collection)?;
        is_unchanged_since(cached.log_index).then(|| cached.items.clone())
    }

    /// Replaces a virtual worker's entry with the items read at `log_index`, or just removes it if they are too many.
    pub fn put(&self, collection: CollectionId, virtual_worker: u16, log_index: u64, items: &[ItemInfo]) {
        let mut entries = self.entries.lock();
        entries.remove(&virtual_worker);
        if items.len() as u64 * BYTES_PER_ITEM <= self.max_bytes / u64::from(VIRTUAL_WORKERS) {
            entries.insert(virtual_worker, CachedItems { collection, log_index, items: items.to_vec() });
        }
    }
}

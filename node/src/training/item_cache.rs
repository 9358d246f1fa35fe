//! Caches the items that a training job read, so that the next job rereads only the shards in which an item changed.

use docent_train::ItemInfo;
use docent_types::CollectionId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Larger virtual workers are not cached. With all 64 at this limit the cache holds 262,144 items, or about 35 MB.
const MAX_ITEMS_PER_VIRTUAL_WORKER: usize = 1 << 12;

/// The items of each virtual worker, as the last job read them.
#[derive(Default)]
pub struct TrainingItemCache(Mutex<BTreeMap<u16, CachedItems>>);

struct CachedItems {
    collection: CollectionId,
    /// The log index of the training snapshot from which the items were read.
    log_index: u64,
    items: Vec<ItemInfo>,
}

impl TrainingItemCache {
    /// Returns the cached items of a virtual worker, if `is_unchanged_since` accepts the log index at which they were
    /// read.
    pub fn get(
        &self,
        collection: CollectionId,
        virtual_worker: u16,
        is_unchanged_since: impl Fn(u64) -> bool,
    ) -> Option<Vec<ItemInfo>> {
        let entries = self.0.lock();
        let cached = entries.get(&virtual_worker).filter(|cached| cached.collection == collection)?;
        is_unchanged_since(cached.log_index).then(|| cached.items.clone())
    }

    /// Replaces a virtual worker's entry with the items read at `log_index`, or just removes it if they are too many.
    pub fn put(&self, collection: CollectionId, virtual_worker: u16, log_index: u64, items: &[ItemInfo]) {
        let mut entries = self.0.lock();
        entries.remove(&virtual_worker);
        if items.len() <= MAX_ITEMS_PER_VIRTUAL_WORKER {
            entries.insert(virtual_worker, CachedItems { collection, log_index, items: items.to_vec() });
        }
    }
}

//! Items as the last job read them, for the next one: they are read again only where one changed.

use docent_train::ItemInfo;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// Items that are kept of a virtual worker, at most: a million of all 64, which take some 100 MB.
const MAX_ITEMS_PER_VIRTUAL_WORKER: usize = 1 << 14;

/// By virtual worker: the log index of the cut, and the items.
#[derive(Default)]
pub struct TrainingItemCache(Mutex<BTreeMap<u16, (u64, Vec<ItemInfo>)>>);

impl TrainingItemCache {
    /// The items of a virtual worker, if nothing changed since the cut that they were read at.
    pub fn get(&self, vworker: u16, is_unchanged: impl Fn(u64) -> bool) -> Option<Vec<ItemInfo>> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&vworker).filter(|(cut, _)| is_unchanged(*cut)).map(|(_, items)| items.clone())
    }

    /// Keeps what was read at `cut`, where it is not too much.
    pub fn put(&self, vworker: u16, cut: u64, items: &[ItemInfo]) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.remove(&vworker);
        if items.len() <= MAX_ITEMS_PER_VIRTUAL_WORKER {
            known.insert(vworker, (cut, items.to_vec()));
        }
    }
}

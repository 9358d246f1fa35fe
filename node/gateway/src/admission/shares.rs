//! Divides a limit of the node among collections.
//!
//! A collection that is alone may use the whole limit. So that this takes nothing from the others, a collection that
//! holds at most a quarter of the limit may draw on a reserve, which adds half of the limit.

use docent_types::collection::CollectionId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How much of one resource each collection holds.
#[derive(Debug, Default)]
pub(crate) struct CollectionShares {
    total: usize,
    by_collection: BTreeMap<CollectionId, usize>,
}

impl CollectionShares {
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn held_by(&self, collection: CollectionId) -> usize {
        self.by_collection.get(&collection).copied().unwrap_or(0)
    }

    /// Returns true if the collection may take `amount` more, from `limit` or from the reserve.
    pub(crate) fn fits(&self, collection: CollectionId, amount: usize, limit: usize) -> bool {
        let excess = self.total.saturating_add(amount).saturating_sub(limit);
        excess == 0 || (excess <= limit.div_ceil(2) && self.held_by(collection) + amount <= limit.div_ceil(4))
    }

    pub(crate) fn add(&mut self, collection: CollectionId, amount: usize) {
        if amount > 0 {
            self.total += amount;
            *self.by_collection.entry(collection).or_default() += amount;
        }
    }

    pub(crate) fn remove(&mut self, collection: CollectionId, amount: usize) {
        let Some(held) = self.by_collection.get_mut(&collection) else { return };
        self.total -= amount;
        *held -= amount;
        if *held == 0 {
            self.by_collection.remove(&collection);
        }
    }
}

/// Permits that are divided among collections, and that nobody waits for.
pub(crate) struct CollectionPermitPool {
    limit: usize,
    shares: Arc<Mutex<CollectionShares>>,
}

/// A collection's permit, which is returned when it is dropped.
#[derive(Debug)]
pub struct CollectionPermit {
    collection: CollectionId,
    shares: Arc<Mutex<CollectionShares>>,
}

impl CollectionPermitPool {
    pub(crate) fn new(limit: usize) -> CollectionPermitPool {
        CollectionPermitPool { limit: limit.max(1), shares: Arc::default() }
    }

    pub(crate) fn try_acquire(&self, collection: CollectionId) -> Option<CollectionPermit> {
        let mut shares = self.shares.lock();
        if !shares.fits(collection, 1, self.limit) {
            return None;
        }
        shares.add(collection, 1);
        Some(CollectionPermit { collection, shares: self.shares.clone() })
    }
}

impl Drop for CollectionPermit {
    fn drop(&mut self) {
        self.shares.lock().remove(self.collection, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_collection_gets_the_limit_and_the_others_a_bounded_reserve() {
        let permits = CollectionPermitPool::new(8);
        let take_all = |id| Vec::from_iter(std::iter::from_fn(|| permits.try_acquire(CollectionId(id))));
        let held = [1, 2, 3, 4].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [8, 2, 2, 0]);
        drop(held);
        assert!(permits.shares.lock().by_collection.is_empty());
    }
}

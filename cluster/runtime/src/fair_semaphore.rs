//! A semaphore at which collections take turns.
//!
//! A caller first passes a semaphore of its own collection, which is as large as the shared one. A collection that is
//! alone can therefore use all permits, but its backlog waits where it is in nobody else's way.

use docent_types::collection::CollectionId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Permits that are granted in order within a collection, and in turns between collections.
#[derive(Debug)]
pub struct FairSemaphore {
    permit_count: usize,
    shared: Arc<Semaphore>,
    by_collection: Mutex<BTreeMap<CollectionId, Arc<Semaphore>>>,
}

/// A permit of a [`FairSemaphore`], which is returned when it is dropped.
#[derive(Debug)]
pub struct FairPermit {
    _shared: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
}

impl FairSemaphore {
    /// Creates a semaphore with `permit_count` permits, and at least one.
    pub fn new(permit_count: usize) -> FairSemaphore {
        let permit_count = permit_count.clamp(1, Semaphore::MAX_PERMITS);
        FairSemaphore { permit_count, shared: Arc::new(Semaphore::new(permit_count)), by_collection: Mutex::default() }
    }

    /// Waits for a permit. Dropping the future gives up its place.
    pub async fn acquire(&self, collection: CollectionId) -> FairPermit {
        let own = self.semaphore_of(collection).acquire_owned().await.expect("the semaphore is never closed");
        let shared = self.shared.clone().acquire_owned().await.expect("the semaphore is never closed");
        FairPermit { _shared: shared, _own: own }
    }

    /// Returns a permit if one is free.
    pub fn try_acquire(&self, collection: CollectionId) -> Option<FairPermit> {
        let own = self.semaphore_of(collection).try_acquire_owned().ok()?;
        let shared = self.shared.clone().try_acquire_owned().ok()?;
        Some(FairPermit { _shared: shared, _own: own })
    }

    fn semaphore_of(&self, collection: CollectionId) -> Arc<Semaphore> {
        let mut by_collection = self.by_collection.lock();
        if !by_collection.contains_key(&collection) {
            // Permits and waiters hold a reference, so this forgets only idle collections.
            by_collection.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        }
        by_collection.entry(collection).or_insert_with(|| Arc::new(Semaphore::new(self.permit_count))).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_collection_passes_the_backlog_of_another() {
        let semaphore = FairSemaphore::new(1);
        let running = semaphore.acquire(CollectionId(1)).await;
        let [mut backlog, mut quiet] = [1, 2].map(|id| semaphore.acquire(CollectionId(id)).boxed());
        assert!((&mut backlog).now_or_never().is_none());
        assert!((&mut quiet).now_or_never().is_none());
        drop(running);
        assert!((&mut backlog).now_or_never().is_none());
        assert!(quiet.now_or_never().is_some());
        assert!(backlog.now_or_never().is_some());
    }
}

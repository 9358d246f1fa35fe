//! The bounded queue of events' references to lists that other nodes hold.

use docent_proto::internal::held_lists::ListReference;
use docent_types::{CollectionId, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Notify;

/// How long to wait for a batch to fill.
const LINGER: Duration = Duration::from_millis(100);
const MAX_BATCH_REFERENCES: usize = 5_000;

/// What the references of one call share. Each batch has its own limit, so browsers cannot displace the backend's
/// references, nor one collection those of another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReferenceBatchKey {
    pub(crate) holder: NodeId,
    pub(crate) collection: CollectionId,
    pub(crate) is_from_browser: bool,
}

/// The references that wait to be sent. All impressions of one list make a single reference.
#[derive(Default)]
pub(crate) struct ListReferenceQueue {
    batches: Mutex<BTreeMap<ReferenceBatchKey, BTreeSet<ListReference>>>,
    not_empty: Notify,
}

impl ListReferenceQueue {
    /// Queues a reference. Returns false if its batch is full.
    pub(crate) fn push(&self, key: ReferenceBatchKey, reference: ListReference) -> bool {
        let mut batches = self.batches.lock();
        let batch = batches.entry(key).or_default();
        if batch.len() >= MAX_BATCH_REFERENCES {
            return batch.contains(&reference);
        }
        batch.insert(reference);
        self.not_empty.notify_one();
        true
    }

    pub(crate) async fn take_batches(&self) -> BTreeMap<ReferenceBatchKey, BTreeSet<ListReference>> {
        self.not_empty.notified().await;
        tokio::time::sleep(LINGER).await; // Lets the batches fill.
        std::mem::take(&mut *self.batches.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::UserId;

    fn push(queue: &ListReferenceQueue, is_from_browser: bool, list_fingerprint: u64) -> bool {
        let key = ReferenceBatchKey { holder: NodeId(101), collection: CollectionId::DEFAULT, is_from_browser };
        queue.push(key, ListReference { user_id: UserId::new("ann").unwrap(), list_fingerprint })
    }

    #[test]
    fn a_flood_from_browsers_is_bounded_and_leaves_room_for_the_backend() {
        let queue = ListReferenceQueue::default();
        for number in 0..MAX_BATCH_REFERENCES as u64 {
            assert!(push(&queue, true, number));
        }
        assert!(!push(&queue, true, u64::MAX));
        assert!(push(&queue, false, u64::MAX));
    }
}

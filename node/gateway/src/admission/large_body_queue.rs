//! Makes large request bodies take turns, one chunk at a time.
//!
//! However many clients upload at once, only one large body at a time occupies the async threads, so small requests are
//! not starved.

use docent_runtime::{FairPermit, FairSemaphore};
use docent_types::collection::CollectionId;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The queue that all requests of one class of callers share.
#[derive(Clone, Debug)]
pub struct LargeBodyQueue(Arc<FairSemaphore>);

impl Default for LargeBodyQueue {
    fn default() -> Self {
        LargeBodyQueue(Arc::new(FairSemaphore::new(1)))
    }
}

/// One body's place in the queue, which is served first in, first out within each collection.
pub struct BodyQueueTicket {
    queue: LargeBodyQueue,
    collection: CollectionId,
    pending_permit: Option<BoxFuture<'static, FairPermit>>,
}

impl BodyQueueTicket {
    pub fn new(queue: LargeBodyQueue, collection: CollectionId) -> BodyQueueTicket {
        BodyQueueTicket { queue, collection, pending_permit: None }
    }

    /// Polls for the permit to read the next chunk. The caller must drop it before waiting for anything else.
    pub fn poll_permit(&mut self, context: &mut Context<'_>) -> Poll<FairPermit> {
        let acquire = self.pending_permit.get_or_insert_with(|| {
            let permits = self.queue.0.clone();
            let collection = self.collection;
            async move { permits.acquire(collection).await }.boxed()
        });
        let permit = acquire.poll_unpin(context);
        if permit.is_ready() {
            self.pending_permit = None;
        }
        permit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test]
    async fn a_body_that_had_its_turn_queues_behind_all_waiting_bodies() {
        let queue = LargeBodyQueue::default();
        let [mut a, mut b, mut c] = [0; 3].map(|_| BodyQueueTicket::new(queue.clone(), CollectionId::DEFAULT));
        let first = poll_fn(|context| a.poll_permit(context)).await;
        assert!(poll_fn(|context| b.poll_permit(context)).now_or_never().is_none());
        assert!(poll_fn(|context| c.poll_permit(context)).now_or_never().is_none());
        drop(first);
        assert!(
            poll_fn(|context| a.poll_permit(context)).now_or_never().is_none(),
            "a should wait, because b is next in the queue"
        );
        drop(poll_fn(|context| b.poll_permit(context)).now_or_never().unwrap());
        drop(poll_fn(|context| c.poll_permit(context)).now_or_never().unwrap());
        assert!(poll_fn(|context| a.poll_permit(context)).now_or_never().is_some());
    }
}

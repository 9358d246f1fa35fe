//! Limits the number of threads that decompress and decode large bodies.
//!
//! A few kilobytes of gzip can expand to megabytes of JSON, and each such request gets a thread of its own.

use docent_runtime::{FairPermit, FairSemaphore};
use docent_types::collection::CollectionId;
use docent_types::{Error, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for a turn.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// A queue that is served first in, first out within each collection. Clones share it.
#[derive(Clone)]
pub struct DecodingQueue {
    permits: Arc<FairSemaphore>,
    retry_after_ms: u32,
}

impl DecodingQueue {
    pub(crate) fn new(thread_count: usize, retry_after_ms: u32) -> DecodingQueue {
        DecodingQueue { permits: Arc::new(FairSemaphore::new(thread_count)), retry_after_ms }
    }
}

/// One request's access to a [`DecodingQueue`].
pub struct DecodingTicket {
    queue: DecodingQueue,
    collection: CollectionId,
    permit: Mutex<Option<FairPermit>>,
}

impl DecodingTicket {
    pub fn new(queue: DecodingQueue, collection: CollectionId) -> DecodingTicket {
        DecodingTicket { queue, collection, permit: Mutex::default() }
    }

    /// Waits for the request's turn, unless it has one already.
    ///
    /// # Errors
    /// `Overloaded` after five seconds.
    pub async fn start_turn(&self) -> Result<()> {
        let has_turn = self.permit.lock().is_some();
        if has_turn {
            return Ok(());
        }
        let Ok(permit) = tokio::time::timeout(MAX_WAIT, self.queue.permits.acquire(self.collection)).await else {
            let message = "this node is busy with large or compressed requests without a secret key; try again";
            return Err(Error::overloaded(message, self.queue.retry_after_ms));
        };
        *self.permit.lock() = Some(permit);
        Ok(())
    }

    /// Ends the turn, if there is one. It must be called whenever the request starts to wait for something else.
    pub fn end_turn(&self) {
        *self.permit.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ErrorKind;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_turn_of_another_but_not_for_its_own() {
        let queue = DecodingQueue::new(1, 100);
        let first = DecodingTicket::new(queue.clone(), CollectionId::DEFAULT);
        let second = DecodingTicket::new(queue, CollectionId::DEFAULT);
        first.start_turn().await.unwrap();
        first.start_turn().await.unwrap();
        assert_eq!(second.start_turn().await.unwrap_err().kind, ErrorKind::Overloaded);
        first.end_turn();
        second.start_turn().await.unwrap();
    }
}

//! Large bodies are read one after the other, a piece of each at a time: however many clients send at once, a small request finds one of them before it
//! on the threads that serve everybody, not all.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// For all clients of a port.
#[derive(Clone, Debug)]
pub(crate) struct LargeBodyQueue(Arc<Semaphore>);

impl Default for LargeBodyQueue {
    fn default() -> Self {
        LargeBodyQueue(Arc::new(Semaphore::new(1)))
    }
}

/// One body's place in it, first come first served.
pub(crate) struct BodyQueueTicket {
    queue: LargeBodyQueue,
    pending_permit: Option<BoxFuture<'static, Result<OwnedSemaphorePermit, AcquireError>>>,
}

impl BodyQueueTicket {
    pub(crate) fn new(queue: LargeBodyQueue) -> BodyQueueTicket {
        BodyQueueTicket { queue, pending_permit: None }
    }

    /// The next turn, which lasts until what is given here is dropped: before anything else is waited for.
    pub(crate) fn poll_permit(&mut self, context: &mut Context<'_>) -> Poll<Option<OwnedSemaphorePermit>> {
        let waits = self.pending_permit.get_or_insert_with(|| self.queue.0.clone().acquire_owned().boxed());
        let turn = waits.poll_unpin(context);
        if turn.is_ready() {
            self.pending_permit = None;
        }
        turn.map(Result::ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test]
    async fn who_had_a_turn_comes_after_all_who_wait() {
        let queue = LargeBodyQueue::default();
        let [mut a, mut b, mut c] = [0; 3].map(|_| BodyQueueTicket::new(queue.clone()));
        let first = poll_fn(|context| a.poll_permit(context)).await;
        assert!(poll_fn(|context| b.poll_permit(context)).now_or_never().is_none());
        assert!(poll_fn(|context| c.poll_permit(context)).now_or_never().is_none());
        drop(first);
        assert!(poll_fn(|context| a.poll_permit(context)).now_or_never().is_none(), "it is b's turn");
        drop(poll_fn(|context| b.poll_permit(context)).now_or_never().unwrap());
        drop(poll_fn(|context| c.poll_permit(context)).now_or_never().unwrap());
        assert!(poll_fn(|context| a.poll_permit(context)).now_or_never().is_some());
    }
}

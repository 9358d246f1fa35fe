//! Keeps long lists from delaying short ones.
//!
//! Only a few long lists are computed at a time. That alone leaves nothing to short lists on a small or shared machine,
//! so long lists that had to queue are also paced: while short lists are slow, each waits as long as a short one takes.

use super::slot_queue::end_active_period;
use docent_runtime::{Deadline, FairPermit, FairSemaphore};
use docent_types::Result;
use docent_types::collection::CollectionId;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Lists of up to this many items are cheap enough to be computed without waiting.
const MAX_SHORT_LIST_ITEMS: u32 = 64;
/// Long lists are not paced while short ones take less than this.
const MIN_PACING_DELAY: Duration = Duration::from_millis(5);
/// A long list that has queued for this long gets no further delay, because those behind it may have earlier deadlines.
const MAX_PACED_WAIT: Duration = Duration::from_millis(500);
/// A short list that takes longer has probably waited for another node, and is left out of the average.
const MAX_SAMPLED_LATENCY: Duration = Duration::from_millis(200);
/// After this long without a sample, the average latency of short lists is forgotten, and long lists are not delayed.
const LATENCY_LIFETIME: Duration = Duration::from_secs(1);
/// Each new sample moves the average latency of short lists by its difference from the average, divided by this.
const LATENCY_SMOOTHING: u32 = 8;

/// The permits for long lists, and the latency of short lists that paces them.
pub(crate) struct LongListQueue {
    permits: FairSemaphore,
    short_list_latency: Mutex<ExpiringLatencyAverage>,
}

/// An exponentially weighted moving average that is forgotten after [`LATENCY_LIFETIME`].
#[derive(Default)]
struct ExpiringLatencyAverage {
    average: Duration,
    updated_at: Option<Instant>,
}

/// The right to compute one list. It must be dropped when the list is finished.
pub struct ListPermit<'a> {
    queue: &'a LongListQueue,
    started_at: Instant,
    /// `None` for a short list.
    long_list_permit: Option<FairPermit>,
}

impl LongListQueue {
    pub(crate) fn new(permit_count: usize) -> LongListQueue {
        LongListQueue { permits: FairSemaphore::new(permit_count), short_list_latency: Mutex::default() }
    }

    /// Waits until a list of `item_count` items may be computed. A short list never waits.
    pub(crate) async fn acquire(
        &self,
        collection: CollectionId,
        item_count: u32,
        deadline: Deadline,
    ) -> Result<ListPermit<'_>> {
        if item_count <= MAX_SHORT_LIST_ITEMS {
            return Ok(ListPermit { queue: self, started_at: Instant::now(), long_list_permit: None });
        }
        // Otherwise the long lists that wait here would keep short ones from starting.
        end_active_period();
        let permit = match self.permits.try_acquire(collection) {
            Some(permit) => permit,
            None => self.wait_for_permit(collection, deadline).await?,
        };
        // A list of local replicas may never wait, and would return its permit before the next one asks. All of them
        // would then queue in the runtime, ahead of short lists.
        tokio::task::yield_now().await;
        Ok(ListPermit { queue: self, started_at: Instant::now(), long_list_permit: Some(permit) })
    }

    async fn wait_for_permit(&self, collection: CollectionId, deadline: Deadline) -> Result<FairPermit> {
        // Short lists may be slow for other reasons than busy processors. Pacing therefore ends once the queue is this
        // long, so that it costs long lists latency and not throughput.
        let pacing_end = deadline.at_most(MAX_PACED_WAIT.min(deadline.remaining() / 4));
        let acquire = async { Ok(self.permits.acquire(collection).await) };
        let permit = deadline.run_with_timeout("waiting for other lists of more than 64 items", acquire).await?;
        let latency = self.short_list_latency.lock().current();
        let delay = latency.min(pacing_end.remaining());
        if delay >= MIN_PACING_DELAY {
            tokio::time::sleep(delay).await; // The permit stays taken, which leaves its processor to short lists.
        }
        Ok(permit)
    }
}

impl ExpiringLatencyAverage {
    fn current(&self) -> Duration {
        let is_recent = self.updated_at.is_some_and(|updated_at| updated_at.elapsed() < LATENCY_LIFETIME);
        if is_recent { self.average } else { Duration::ZERO }
    }

    fn record(&mut self, latency: Duration) {
        self.average = (self.current() * (LATENCY_SMOOTHING - 1) + latency) / LATENCY_SMOOTHING;
        self.updated_at = Some(Instant::now());
    }
}

impl Drop for ListPermit<'_> {
    fn drop(&mut self) {
        let latency = self.started_at.elapsed();
        if self.long_list_permit.is_none() && latency <= MAX_SAMPLED_LATENCY {
            self.queue.short_list_latency.lock().record(latency);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    fn deadline() -> Deadline {
        Deadline::after(Duration::from_secs(20))
    }

    async fn serve_short_lists(queue: &LongListQueue, latency: Duration) {
        for _ in 0..40 {
            let _permit = queue.acquire(CollectionId::DEFAULT, 10, deadline()).await.unwrap();
            tokio::time::advance(latency).await;
        }
    }

    /// Returns how far the paused clock moves until `count` concurrent long lists have had their permits.
    async fn delay_of_long_lists(queue: &LongListQueue, count: usize) -> Duration {
        let started_at = Instant::now();
        join_all(
            (0..count).map(|_| async { drop(queue.acquire(CollectionId::DEFAULT, 100, deadline()).await.unwrap()) }),
        )
        .await;
        started_at.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn queued_long_lists_are_paced_only_while_short_lists_are_slow() {
        let queue = LongListQueue::new(1);
        serve_short_lists(&queue, Duration::from_millis(2)).await;
        assert_eq!(delay_of_long_lists(&queue, 2).await, Duration::ZERO);

        serve_short_lists(&queue, Duration::from_millis(900)).await;
        assert_eq!(delay_of_long_lists(&queue, 2).await, Duration::ZERO, "an election should not start pacing");

        serve_short_lists(&queue, Duration::from_millis(50)).await;
        assert_eq!(delay_of_long_lists(&queue, 1).await, Duration::ZERO, "a list that finds a free permit starts");
        assert_eq!(delay_of_long_lists(&queue, 2).await, Duration::from_millis(50));
        assert_eq!(delay_of_long_lists(&queue, 100).await, MAX_PACED_WAIT);

        tokio::time::advance(LATENCY_LIFETIME).await;
        assert_eq!(delay_of_long_lists(&queue, 2).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn pacing_takes_at_most_a_quarter_of_the_deadline() {
        let queue = LongListQueue::new(1);
        serve_short_lists(&queue, Duration::from_millis(50)).await;
        let deadline = Deadline::after(Duration::from_secs(1));
        join_all((0..100).map(|_| async { drop(queue.acquire(CollectionId::DEFAULT, 100, deadline).await.unwrap()) }))
            .await;
        assert_eq!(deadline.remaining(), Duration::from_millis(750));
    }
}

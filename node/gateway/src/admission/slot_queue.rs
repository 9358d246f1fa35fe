//! Limits the number of running requests, and makes the others wait briefly.
//!
//! A free slot goes to the collection that holds the fewest, and there to the key that holds the fewest. Collections
//! that hold few also have a [reserve](super::shares). A key's requests start in order, or newest first once the oldest
//! has used half of its wait: "adaptive LIFO" in Maurer, "Fail at Scale", ACM Queue 2015. A request is refused only at
//! the end of its wait, so clients that retry at once cannot keep the node busy with refusals.

use super::flood_throttle::UnfinishedRequest;
use super::minimum_rate::{MIN_STARTS_PER_SECOND, MinimumRate};
use super::shares::{CollectionPermit, CollectionShares};
use docent_types::api_key::ApiKeyId;
use docent_types::collection::CollectionId;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A request is *active* for this long after its start. One that takes longer is probably waiting for another node, and
/// must not keep the processors idle.
const ACTIVE_PERIOD: Duration = Duration::from_millis(200);
/// The same for a throttled request. The next one thus starts at the [`MinimumRate`] even if this one waits for a
/// failed node and no other arrives.
const THROTTLED_ACTIVE_PERIOD: Duration = Duration::from_millis(1_000 / MIN_STARTS_PER_SECOND as u64);

tokio::task_local! {
    /// True once the current request has called [`end_active_period`].
    static HAS_ACTIVE_PERIOD_ENDED: Cell<bool>;
    /// The permit that the current request has passed to [`exchange_slot_for`].
    static SLOT_REPLACEMENT: Cell<Option<CollectionPermit>>;
}

/// Frees the current request's slot at its next wait. The request holds `permit` instead until it ends.
pub(crate) fn exchange_slot_for(permit: CollectionPermit) {
    let _outside_of_request = SLOT_REPLACEMENT.try_with(|replacement| replacement.set(Some(permit)));
}

/// Stops counting the current request as active from its next wait, because another limit bounds its processor time.
pub(crate) fn end_active_period() {
    let _outside_of_request = HAS_ACTIVE_PERIOD_ENDED.try_with(|has_ended| has_ended.set(true));
}

/// Identifies the callers who share one queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallerKey {
    pub(crate) collection: CollectionId,
    /// Callers without a key share `None`.
    pub(crate) key_id: Option<ApiKeyId>,
}

/// The sizes of a [`SlotQueue`], in requests.
#[derive(Clone, Copy)]
pub(crate) struct SlotLimits {
    pub(crate) max_running: usize,
    /// The most running requests that started within the last [`ACTIVE_PERIOD`].
    pub(crate) max_active: usize,
    pub(crate) max_waiting: usize,
}

/// The slots for one kind of request, and the requests that wait for them.
pub(crate) struct SlotQueue {
    limits: SlotLimits,
    state: Mutex<SlotQueueState>,
}

/// Waiting requests are started whenever a request arrives, stops being active, ends, or reaches the end of its wait.
#[derive(Default)]
struct SlotQueueState {
    running: CollectionShares,
    active: CollectionShares,
    waiting: CollectionShares,
    minimum_rate: MinimumRate,
    /// Orders all arrivals and starts.
    sequence: u64,
    /// The callers that have a running or a waiting request.
    callers: BTreeMap<CallerKey, CallerState>,
}

#[derive(Default)]
struct CallerState {
    running_count: usize,
    /// The sequence number of the caller's last start, or else of its arrival. It breaks ties in rotation.
    last_turn: u64,
    /// The [window](super::flood_throttle) with which the caller's latest request arrived.
    window: f64,
    /// The waiting requests by their sequence numbers.
    waiters: BTreeMap<u64, SlotWaiter>,
}

struct SlotWaiter {
    /// The time at which half of the wait has passed.
    overdue_at: Instant,
    /// Dropping this refuses the request.
    grant: oneshot::Sender<()>,
}

/// The right to run one request. Dropping it starts the next.
pub(crate) struct RequestSlot<'a> {
    queue: &'a SlotQueue,
    key: CallerKey,
    is_active: bool,
    window: f64,
    /// Dropped once the request seems stuck, or a collection that waits for a failed node would look like a flood.
    pub(crate) load: Option<UnfinishedRequest<'a>>,
    /// Zero if a slot was free.
    pub(crate) waited: Duration,
}

/// A place in the queue. Dropping it gives up the place, or the slot that was granted but not yet received.
struct SlotWaitGuard<'a> {
    queue: &'a SlotQueue,
    key: CallerKey,
    sequence: u64,
    granted: oneshot::Receiver<()>,
}

impl SlotQueue {
    pub(crate) fn new(limits: SlotLimits) -> SlotQueue {
        SlotQueue { limits, state: Mutex::default() }
    }

    /// Returns a slot, or `None` if the request gets none within `max_wait` or is displaced from a full queue. It
    /// waits while its collection has `window` active requests and has used up its [`MinimumRate`].
    pub(crate) async fn acquire(&self, key: CallerKey, window: f64, max_wait: Duration) -> Option<RequestSlot<'_>> {
        let mut waited = Duration::ZERO;
        if let Some(mut place) = self.start_or_enqueue(key, window, max_wait) {
            let enqueued_at = Instant::now();
            if let Ok(granted) = tokio::time::timeout(max_wait, &mut place.granted).await {
                granted.ok()?;
            } else {
                // On a stalled node, nothing else may have passed on what the minimum rate has allowed meanwhile.
                self.state.lock().grant_free_slots(self.limits);
                place.granted.try_recv().ok()?;
            }
            waited = enqueued_at.elapsed();
        }
        Some(RequestSlot { queue: self, key, is_active: true, window, load: None, waited })
    }

    /// Returns true if requests wait for `max_active` alone, so that a higher `max_running` would not help.
    pub(crate) fn is_limited_by_active_requests(&self) -> bool {
        let state = self.state.lock();
        state.active.total() >= self.limits.max_active && state.running.total() < self.limits.max_running
    }

    /// Returns `None` if the request has taken a free slot.
    fn start_or_enqueue(&self, key: CallerKey, window: f64, max_wait: Duration) -> Option<SlotWaitGuard<'_>> {
        let mut state = self.state.lock();
        if let Some(caller) = state.callers.get_mut(&key) {
            caller.window = window;
        }
        // What a new window or the minimum rate allows goes to the waiting requests first.
        state.grant_free_slots(self.limits);
        if state.has_free_slot(key.collection, window, self.limits) {
            state.record_start(key);
            return None;
        }
        let (grant, granted) = oneshot::channel();
        let sequence =
            state.insert_waiter(key, window, SlotWaiter { overdue_at: Instant::now() + max_wait / 2, grant });
        if state.waiting.total() > self.limits.max_waiting {
            state.refuse_oldest_of_longest_queue();
        }
        Some(SlotWaitGuard { queue: self, key, sequence, granted })
    }

    fn release(&self, key: CallerKey, is_active: bool) {
        let mut state = self.state.lock();
        state.running.remove(key.collection, 1);
        state.active.remove(key.collection, usize::from(is_active));
        if let Some(caller) = state.callers.get_mut(&key) {
            caller.running_count -= 1;
        }
        state.remove_if_idle(key);
        state.grant_free_slots(self.limits);
    }
}

impl SlotQueueState {
    fn has_free_slot(&self, collection: CollectionId, window: f64, limits: SlotLimits) -> bool {
        let is_within_window = (self.active.held_by(collection) as f64) < window;
        self.running.fits(collection, 1, limits.max_running)
            && self.active.fits(collection, 1, limits.max_active)
            && (is_within_window || self.minimum_rate.allows_start(collection))
    }

    fn record_start(&mut self, key: CallerKey) {
        self.sequence += 1;
        self.running.add(key.collection, 1);
        self.active.add(key.collection, 1);
        self.minimum_rate.record_start(key.collection);
        let caller = self.callers.entry(key).or_default();
        caller.running_count += 1;
        caller.last_turn = self.sequence;
    }

    /// Returns the waiter's sequence number.
    fn insert_waiter(&mut self, key: CallerKey, window: f64, waiter: SlotWaiter) -> u64 {
        self.sequence += 1;
        self.waiting.add(key.collection, 1);
        let new_caller = CallerState { last_turn: self.sequence, window, ..CallerState::default() };
        self.callers.entry(key).or_insert(new_caller).waiters.insert(self.sequence, waiter);
        self.sequence
    }

    fn remove_waiter(&mut self, key: CallerKey, sequence: u64) -> Option<SlotWaiter> {
        let waiter = self.callers.get_mut(&key)?.waiters.remove(&sequence)?;
        self.waiting.remove(key.collection, 1);
        self.remove_if_idle(key);
        Some(waiter)
    }

    fn remove_if_idle(&mut self, key: CallerKey) {
        if self.callers.get(&key).is_some_and(|caller| caller.running_count == 0 && caller.waiters.is_empty()) {
            self.callers.remove(&key);
        }
    }

    fn refuse_oldest_of_longest_queue(&mut self) {
        let longest = self
            .callers
            .iter()
            .max_by_key(|(key, caller)| (self.waiting.held_by(key.collection), caller.waiters.len()));
        if let Some((&key, caller)) = longest
            && let Some((&oldest, _)) = caller.waiters.first_key_value()
        {
            self.remove_waiter(key, oldest);
        }
    }

    fn grant_free_slots(&mut self, limits: SlotLimits) {
        while self.waiting.total() > 0
            && let Some((key, waiter)) = self.take_next_waiter(limits)
        {
            if waiter.grant.send(()).is_ok() {
                self.record_start(key);
            }
        }
    }

    fn take_next_waiter(&mut self, limits: SlotLimits) -> Option<(CallerKey, SlotWaiter)> {
        let ready_callers = self.callers.iter().filter(|(key, caller)| {
            !caller.waiters.is_empty() && self.has_free_slot(key.collection, caller.window, limits)
        });
        let (&key, caller) = ready_callers.min_by_key(|(key, caller)| {
            (self.running.held_by(key.collection), caller.running_count, caller.last_turn)
        })?;
        let (&oldest, oldest_waiter) = caller.waiters.first_key_value()?;
        let (&newest, _) = caller.waiters.last_key_value()?;
        let next = if oldest_waiter.overdue_at <= Instant::now() { newest } else { oldest };
        Some((key, self.remove_waiter(key, next)?))
    }
}

impl RequestSlot<'_> {
    /// Runs a request, and then releases the slot.
    pub(crate) async fn run<T>(mut self, mut work: BoxFuture<'_, T>) -> T {
        let started_at = Instant::now();
        let is_throttled = self.window < self.queue.limits.max_active as f64;
        let active_period = if is_throttled { THROTTLED_ACTIVE_PERIOD } else { ACTIVE_PERIOD };
        let mut timer = pin!(tokio::time::sleep(active_period)); // Only its age shows that a request is stuck.
        let request = poll_fn(|context| {
            let polled = work.as_mut().poll(context);
            if polled.is_pending()
                && let Some(permit) = SLOT_REPLACEMENT.with(Cell::take)
            {
                return Poll::Ready(ControlFlow::Continue(permit));
            }
            let is_still_active = self.is_active && polled.is_pending();
            if is_still_active && HAS_ACTIVE_PERIOD_ENDED.with(Cell::get) {
                self.deactivate();
            } else if is_still_active && timer.as_mut().poll(context).is_ready() {
                self.deactivate();
                self.load = None;
            }
            polled.map(ControlFlow::Break)
        });
        let request = SLOT_REPLACEMENT.scope(Cell::new(None), request);
        let progress = HAS_ACTIVE_PERIOD_ENDED.scope(Cell::new(false), request).await;
        let output = match progress {
            ControlFlow::Break(output) => output,
            ControlFlow::Continue(_permit) => {
                drop(self);
                return work.await;
            }
        };
        if self.is_active && self.window < 1.0 && !self.is_below_minimum_rate() {
            let paced_duration = started_at.elapsed().div_f64(self.window).min(active_period);
            timer.as_mut().reset(started_at + paced_duration);
            timer.await; // The slot stays taken, which leaves its processor to other collections.
        }
        output
    }

    fn is_below_minimum_rate(&self) -> bool {
        self.queue.state.lock().minimum_rate.allows_start(self.key.collection)
    }

    fn deactivate(&mut self) {
        self.is_active = false;
        let mut state = self.queue.state.lock();
        state.active.remove(self.key.collection, 1);
        state.grant_free_slots(self.queue.limits);
    }
}

impl Drop for RequestSlot<'_> {
    fn drop(&mut self) {
        self.queue.release(self.key, self.is_active);
    }
}

impl Drop for SlotWaitGuard<'_> {
    fn drop(&mut self) {
        // Slots are granted under the lock, so none can arrive after this line.
        self.queue.state.lock().remove_waiter(self.key, self.sequence);
        if self.granted.try_recv().is_ok() {
            self.queue.release(self.key, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::join_all;

    const WAIT: Duration = Duration::from_secs(1);
    const UNTHROTTLED: f64 = f64::INFINITY;
    const NO_KEY: CallerKey = CallerKey { collection: CollectionId::DEFAULT, key_id: None };
    const OTHER_COLLECTION: CallerKey = CallerKey { collection: CollectionId(1), key_id: None };
    const NOISY_KEY: CallerKey = CallerKey { key_id: Some(ApiKeyId(1)), ..NO_KEY };
    const QUIET_KEY: CallerKey = CallerKey { key_id: Some(ApiKeyId(2)), ..NO_KEY };

    fn queue(max_running: usize, max_waiting: usize) -> SlotQueue {
        SlotQueue::new(SlotLimits { max_running, max_active: max_running, max_waiting })
    }

    fn enqueue(queue: &SlotQueue, key: CallerKey) -> BoxFuture<'_, Option<RequestSlot<'_>>> {
        let mut waiting = queue.acquire(key, UNTHROTTLED, WAIT).boxed();
        assert!((&mut waiting).now_or_never().is_none(), "the request should wait");
        waiting
    }

    fn assert_idle(queue: &SlotQueue) {
        let state = queue.state.lock();
        assert_eq!(
            (state.running.total(), state.active.total(), state.waiting.total(), state.callers.len()),
            (0, 0, 0, 0)
        );
    }

    /// Lets each client send requests of 20 ms without a pause for three seconds. Returns the numbers of served and of
    /// refused requests.
    async fn run_clients(queue: &SlotQueue, key: CallerKey, client_count: usize) -> (usize, usize) {
        let end = Instant::now() + Duration::from_secs(3);
        let clients = (0..client_count).map(|_| async move {
            let mut outcomes = Vec::new();
            while let Ok(slot) = tokio::time::timeout_at(end, queue.acquire(key, UNTHROTTLED, WAIT)).await
                && Instant::now() < end
            {
                outcomes.push(slot.is_some());
                tokio::time::sleep(Duration::from_millis(20)).await; // the request, on a paused clock
            }
            outcomes
        });
        let outcomes = join_all(clients).await.concat();
        let served_count = outcomes.iter().filter(|is_served| **is_served).count();
        (served_count, outcomes.len() - served_count)
    }

    #[tokio::test(start_paused = true)]
    async fn goodput_stays_level_and_a_client_is_refused_at_most_once_in_each_wait() {
        let queue = queue(4, 1_000);
        assert_eq!(run_clients(&queue, NO_KEY, 16).await, (600, 0));
        let (served_count, refused_count) = run_clients(&queue, NO_KEY, 1_000).await;
        assert_eq!(served_count, 600);
        assert!((1..=3_000).contains(&refused_count), "{refused_count}");
        assert_idle(&queue);
    }

    #[tokio::test(start_paused = true)]
    async fn a_noisy_key_takes_neither_the_slots_nor_the_queue_of_another() {
        let queue = queue(4, 100);
        let (_, (served_count, refused_count)) =
            tokio::join!(run_clients(&queue, NOISY_KEY, 150), run_clients(&queue, QUIET_KEY, 8));
        assert!((290..=310).contains(&served_count), "{served_count} of 600");
        assert_eq!(refused_count, 0);
        assert_idle(&queue);
    }

    #[tokio::test(start_paused = true)]
    async fn a_collection_with_many_keys_gets_no_more_slots_than_another() {
        let queue = queue(4, 100);
        let keys = (0..30).map(|id| CallerKey { key_id: Some(ApiKeyId(id)), ..NO_KEY });
        let flood = join_all(keys.map(|key| run_clients(&queue, key, 5)));
        let (_, (served_count, refused_count)) = tokio::join!(flood, run_clients(&queue, OTHER_COLLECTION, 8));
        assert!((290..=310).contains(&served_count), "{served_count} of 600");
        assert_eq!(refused_count, 0);
        assert_idle(&queue);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_collection_starts_at_once_while_another_holds_all_slots() {
        let queue = queue(1, 9);
        let _running = queue.acquire(NO_KEY, UNTHROTTLED, WAIT).await;
        let _waiting = enqueue(&queue, NO_KEY);
        assert_eq!(queue.acquire(OTHER_COLLECTION, UNTHROTTLED, WAIT).await.unwrap().waited, Duration::ZERO);
    }

    async fn use_up_minimum_rate(queue: &SlotQueue) {
        for _ in 0..MIN_STARTS_PER_SECOND {
            queue.acquire(NO_KEY, UNTHROTTLED, WAIT).await.unwrap();
        }
    }

    /// Returns the waits in milliseconds of three simultaneous requests with a window of a quarter.
    async fn throttled_waits_ms(duration: Duration) -> Vec<u128> {
        let queue = &queue(9, 9);
        use_up_minimum_rate(queue).await;
        let requests = (0..3).map(|_| async move {
            let slot = queue.acquire(NO_KEY, 0.25, WAIT).await.unwrap();
            let waited_ms = slot.waited.as_millis();
            slot.run(tokio::time::sleep(duration).boxed()).await; // the request, on a paused clock
            waited_ms
        });
        join_all(requests).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_window_of_a_quarter_runs_requests_for_a_quarter_of_the_time() {
        assert_eq!(throttled_waits_ms(Duration::from_millis(2)).await, [0, 8, 16]);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_wait_for_a_failed_node_do_not_block_the_window() {
        assert_eq!(throttled_waits_ms(3 * WAIT).await, [0, 33, 66]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttled_collection_starts_thirty_requests_in_a_second_even_if_no_timer_fires() {
        let queue = queue(999, 9);
        use_up_minimum_rate(&queue).await;
        // The slots are never run, so they stay active like those of a stalled node.
        let mut slots = Vec::new();
        for _ in 0..5 {
            tokio::time::advance(Duration::from_millis(200)).await;
            while let Some(slot) = queue.acquire(NO_KEY, 0.25, WAIT).now_or_never() {
                slots.push(slot.unwrap());
            }
        }
        assert_eq!(slots.len(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_within_the_minimum_rate_is_neither_refused_nor_paced() {
        let queue = queue(9, 9);
        use_up_minimum_rate(&queue).await;
        let _stalled = queue.acquire(NO_KEY, 0.25, WAIT).await;
        let slot = queue.acquire(NO_KEY, 0.25, WAIT).await.unwrap();
        assert_eq!(slot.waited, WAIT);

        let started_at = Instant::now();
        slot.run(tokio::time::sleep(Duration::from_millis(2)).boxed()).await; // the request, on a paused clock
        assert_eq!(started_at.elapsed(), Duration::from_millis(2));
    }

    #[tokio::test(start_paused = true)]
    async fn the_minimum_rate_does_not_add_to_what_the_window_allows_a_flood() {
        let queue = &queue(9, 999);
        use_up_minimum_rate(queue).await;
        let start_count = &Cell::new(0);
        let requests = (0..1_000).map(|arrival_ms| async move {
            tokio::time::sleep(Duration::from_millis(arrival_ms)).await; // the arrival, on a paused clock
            let slot = queue.acquire(NO_KEY, 0.25, WAIT).await.unwrap();
            start_count.set(start_count.get() + 1);
            slot.run(tokio::time::sleep(Duration::from_millis(5)).boxed()).await; // the request, on a paused clock
        });
        tokio::time::timeout(Duration::from_millis(990), join_all(requests)).await.unwrap_err();
        assert_eq!(start_count.get(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_start_in_order_until_the_oldest_is_overdue() {
        let queue = queue(1, 9);
        let running = queue.acquire(NO_KEY, UNTHROTTLED, WAIT).await;
        let [first, second, third] = [(); 3].map(|()| enqueue(&queue, NO_KEY));
        drop(running);
        let running = first.await.unwrap();
        tokio::time::advance(WAIT / 2).await;
        drop(running);
        let running = third.await.unwrap();
        assert_eq!(running.waited, WAIT / 2);
        assert!(second.await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_refuses_its_oldest_request_at_once() {
        let queue = queue(1, 2);
        let _running = queue.acquire(NO_KEY, UNTHROTTLED, WAIT).await;
        let [oldest, _second, _third] = [(); 3].map(|()| enqueue(&queue, NO_KEY));
        assert!(matches!(oldest.now_or_never(), Some(None)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_request_passes_on_its_place_or_its_slot() {
        let queue = queue(1, 9);
        let running = queue.acquire(NO_KEY, UNTHROTTLED, WAIT).await;
        let [granted, waiting, last] = [(); 3].map(|()| enqueue(&queue, NO_KEY));
        drop(running);
        drop(waiting);
        drop(granted);
        assert!(last.await.is_some());
        assert_idle(&queue);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_requests_let_others_start_up_to_the_limit_on_running_ones() {
        let queue = &SlotQueue::new(SlotLimits { max_running: 3, max_active: 1, max_waiting: 9 });
        let requests = (0..4).map(|_| async move {
            let slot = queue.acquire(NO_KEY, UNTHROTTLED, WAIT).await?;
            let waited = slot.waited;
            slot.run(tokio::time::sleep(2 * WAIT).boxed()).await; // an election, on a paused clock
            Some(waited)
        });
        let waits = join_all(requests).await;
        assert_eq!(waits, [Some(Duration::ZERO), Some(ACTIVE_PERIOD), Some(2 * ACTIVE_PERIOD), None]);
        assert_idle(queue);
    }
}

//! Holds back busy collections while they make the requests of a quiet one wait for a processor.
//!
//! A fair queue lets a quiet request start at once, but each of its steps then waits behind all active requests in the
//! queues of the runtime and of the kernel. That wait is measured as the lateness of a timer, which neither an election
//! nor a slow network raises. It controls the *window*, the number of active requests that each busy collection may
//! have. A window below one means pauses between requests, as in Kumar et al., "Swift: Delay is Simple and Effective
//! for Congestion Control in the Datacenter", SIGCOMM 2020. The window applies only above the `MinimumRate`.

use crate::caller_class::CallerClass;
use docent_types::{CollectionId, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// The timers of an idle runtime are up to two milliseconds late, because they are rounded twice.
const MAX_PROBE_LATENESS: Duration = Duration::from_micros(2_500);
/// A late probe at least halves the window and any other multiplies it by this, so that few probes are late.
const WINDOW_GROWTH: f64 = 1.02;
/// The weight of one probe in the average load, which thus covers about half a second.
const LOAD_SMOOTHING: f64 = 0.01;
/// A collection is protected for this long after its last request.
const ACTIVITY_LIFETIME: Duration = Duration::from_secs(2);

/// A flood from a collection's browsers must not hold back its backend, so their loads are counted apart.
type LoadSource = (CollectionId, CallerClass);

/// The load of each collection on this node, and the window of the busy ones.
pub struct FloodThrottle {
    /// A collection with more unfinished requests than this, on average, is busy.
    max_quiet_load: f64,
    min_window: f64,
    max_window: f64,
    state: Mutex<ThrottleState>,
    contention_started: Notify,
}

struct ThrottleState {
    loads: BTreeMap<LoadSource, RequestLoad>,
    /// It starts at the load of a quiet collection, because a flood would fill a large window before the first probe.
    window: f64,
}

struct RequestLoad {
    unfinished_count: u32,
    average: f64,
    last_arrival: Instant,
}

/// Counts a waiting or active request towards its collection's load until it is dropped.
pub(crate) struct UnfinishedRequest<'a> {
    throttle: &'a FloodThrottle,
    source: LoadSource,
    /// Infinite unless the collection is held back.
    pub(crate) window: f64,
}

impl FloodThrottle {
    /// Creates the throttle of a node that allows `max_active` queries, which by default are 16 for each processor.
    pub(crate) fn new(max_active: usize) -> FloodThrottle {
        let processors = max_active.max(16) as f64 / 16.0;
        let max_quiet_load = 2.0 * processors;
        FloodThrottle {
            max_quiet_load,
            min_window: processors / 32.0,
            max_window: 128.0 * processors,
            state: Mutex::new(ThrottleState { loads: BTreeMap::new(), window: max_quiet_load }),
            contention_started: Notify::new(),
        }
    }

    /// Records that a shard on this node serves a query, which is protected even if it came through another node.
    pub fn record_shard_query(&self, collection: CollectionId) {
        drop(self.start_request(collection, CallerClass::Backend));
    }

    /// Records the arrival of a request.
    pub(crate) fn start_request(&self, collection: CollectionId, class: CallerClass) -> UnfinishedRequest<'_> {
        let source = (collection, class);
        let now = Instant::now();
        let state = &mut *self.state.lock();
        if !state.loads.contains_key(&source) {
            state.forget_idle_sources(now);
        }
        let new_load = RequestLoad { unfinished_count: 0, average: 0.0, last_arrival: now };
        let load = state.loads.entry(source).or_insert(new_load);
        load.unfinished_count += 1;
        load.last_arrival = now;
        let current = f64::from(load.unfinished_count);
        // The average reacts too slowly to a sudden flood.
        let is_busy = load.average > self.max_quiet_load || current > 2.0 * self.max_quiet_load;
        if current > self.max_quiet_load && state.has_several_collections() {
            self.contention_started.notify_one();
        }
        let mut neighbours = state.loads.iter().filter(|((other, _), _)| *other != collection);
        let is_throttled = is_busy && neighbours.any(|(_, load)| load.average <= self.max_quiet_load);
        let window = if is_throttled { state.window } else { f64::INFINITY };
        UnfinishedRequest { throttle: self, source, window }
    }

    /// Adjusts the window for the life of the node. It sleeps unless a collection is busy beside another one.
    pub async fn run(self: Arc<Self>) -> Result<()> {
        loop {
            self.contention_started.notified().await;
            let mut is_contended = true;
            while is_contended {
                let due_at = Instant::now() + PROBE_INTERVAL;
                tokio::time::sleep_until(due_at).await; // The lateness of this timer is the measurement.
                is_contended = self.record_probe(due_at.elapsed());
            }
        }
    }

    /// Updates the loads and the window. Returns false if no further probe is needed.
    fn record_probe(&self, lateness: Duration) -> bool {
        let state = &mut *self.state.lock();
        state.forget_idle_sources(Instant::now());
        let mut highest_load: f64 = 0.0;
        for load in state.loads.values_mut() {
            let current = f64::from(load.unfinished_count);
            load.average += LOAD_SMOOTHING * (current - load.average);
            highest_load = highest_load.max(current).max(load.average);
        }
        if highest_load <= self.max_quiet_load || !state.has_several_collections() {
            state.window = self.max_quiet_load;
            return false;
        }

        let is_late = lateness > MAX_PROBE_LATENESS;
        let factor = if is_late { MAX_PROBE_LATENESS.div_duration_f64(lateness) / 2.0 } else { WINDOW_GROWTH };
        state.window = (state.window * factor).clamp(self.min_window, self.max_window);
        true
    }
}

impl ThrottleState {
    fn forget_idle_sources(&mut self, now: Instant) {
        self.loads.retain(|_, load| load.unfinished_count > 0 || now < load.last_arrival + ACTIVITY_LIFETIME);
    }

    fn has_several_collections(&self) -> bool {
        let mut collections = self.loads.keys().map(|(collection, _)| collection);
        let first = collections.next();
        collections.any(|other| Some(other) != first)
    }
}

impl Drop for UnfinishedRequest<'_> {
    fn drop(&mut self) {
        if let Some(load) = self.throttle.state.lock().loads.get_mut(&self.source) {
            load.unfinished_count -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::slot_queue::{CallerKey, SlotLimits, SlotQueue};

    const BUSY: CollectionId = CollectionId(1);
    const QUIET: CollectionId = CollectionId(2);
    const LATE: Duration = Duration::from_millis(10);

    fn window_after_probes(throttle: &FloodThrottle, collection: CollectionId, lateness: Duration) -> f64 {
        for _ in 0..500 {
            throttle.record_probe(lateness);
        }
        throttle.start_request(collection, CallerClass::Backend).window
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_collection_is_held_back_only_while_a_quiet_one_waits_for_processors() {
        let throttle = FloodThrottle::new(32);
        let _flood = [BUSY; 50].map(|collection| throttle.start_request(collection, CallerClass::Backend));
        assert_eq!(window_after_probes(&throttle, BUSY, LATE), f64::INFINITY);

        throttle.record_shard_query(QUIET);
        assert_eq!(throttle.start_request(BUSY, CallerClass::Backend).window, 4.0);
        assert_eq!(window_after_probes(&throttle, BUSY, LATE), 0.0625);
        assert_eq!(window_after_probes(&throttle, QUIET, LATE), f64::INFINITY);
        assert_eq!(window_after_probes(&throttle, BUSY, Duration::ZERO), 256.0);

        tokio::time::advance(ACTIVITY_LIFETIME).await;
        assert_eq!(window_after_probes(&throttle, BUSY, LATE), f64::INFINITY);
        assert!(!throttle.record_probe(LATE));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_wait_for_a_failed_node_do_not_make_a_collection_busy() {
        let throttle = FloodThrottle::new(32);
        let queue = SlotQueue::new(SlotLimits { max_running: 50, max_active: 50, max_waiting: 0 });
        let stuck_requests = (0..20).map(|_| async {
            let caller = CallerKey { collection: BUSY, key_id: None };
            let mut slot = queue.acquire(caller, f64::INFINITY, Duration::ZERO).await.unwrap();
            slot.load = Some(throttle.start_request(BUSY, CallerClass::Backend));
            slot.run(Box::pin(std::future::pending::<()>())).await;
        });
        let mut running = futures::future::join_all(stuck_requests);
        tokio::time::timeout(Duration::from_secs(1), &mut running).await.unwrap_err();

        throttle.record_shard_query(QUIET);
        assert_eq!(window_after_probes(&throttle, BUSY, LATE), f64::INFINITY);
    }
}

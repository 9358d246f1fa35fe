//! A memory budget for request bodies and responses, from the first byte that is received until the operating system
//! has accepted the last byte of the response.
//!
//! Memory that is held while the server waits for a client, for an unfinished body or an unread response, can be
//! reclaimed. The client is disconnected when its stall timeout expires, or earlier if other requests need the memory.
//! Part of the budget is reserved for small requests, so they succeed when large ones are rejected. Collections
//! divide the budget as [`super::shares`] describes.

use super::shares::{CollectionPermitPool, CollectionShares};
use docent_runtime::{ConnectionHandle, Deadline, FairPermit, FairSemaphore, RecentAlerts};
use docent_types::collection::CollectionId;
use docent_types::{Error, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A request that holds at most this many bytes is small. A quarter of the budget is reserved for small requests.
const SMALL_REQUEST_BYTES: usize = 256 << 10;
/// A response is small if it needs at most the budget divided by this. Typical responses are small, so they never wait
/// for other clients' uploads.
const SMALL_RESPONSE_BUDGET_DIVISOR: usize = 64;
/// Maximum number of responses that wait for memory. Each counts towards `gateway.in_flight_max`, which they must not
/// use up.
const MAX_WAITERS: usize = 32;
/// A request that holds at most the budget divided by this may always wait for a slot. Full queues of such queries and
/// writes take a quarter of the budget.
const QUEUED_REQUEST_BUDGET_DIVISOR: usize = 32_768;
/// A client is never evicted for memory within this period. A well-behaved client on a fast link is done by then.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// Minimum average rate, in bytes per second, at which a client must send or receive after its grace period.
const MIN_CLIENT_BYTES_PER_SECOND: usize = 64 << 10;
/// Polling interval while waiting for free memory.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A decoded request of at most this size never waits for memory.
const SMALL_DECODED_BYTES: usize = 64 << 10;

/// An id that no reservation has. Real ids start at 1.
const NO_RESERVATION_ID: u64 = 0;

/// Ids are unique across budgets, because a request whose key is in its body has reservations in two of them.
static NEXT_RESERVATION_ID: AtomicU64 = AtomicU64::new(1);

/// The memory budget of one class of callers, as one collection uses it. Clones share it.
#[derive(Clone)]
pub struct MemoryBudget {
    inner: Arc<MemoryBudgetInner>,
    collection: CollectionId,
}

struct MemoryBudgetInner {
    max_bytes: usize,
    stall_timeout: Duration,
    retry_after_ms: u32,
    recent_alerts: RecentAlerts,
    /// The name under which `recent_alerts` reports that the budget is exhausted.
    limit_name: &'static str,
    table: Mutex<ReservationTable>,
    freed: Notify,
    waiter_permits: CollectionPermitPool,
    /// A single permit, which lets one request at a time be decoded although it does not fit into the budget.
    overdraft: FairSemaphore,
}

#[derive(Default)]
struct ReservationTable {
    used_bytes: CollectionShares,
    entries: BTreeMap<u64, ReservationEntry>,
}

struct ReservationEntry {
    collection: CollectionId,
    bytes: usize,
    since: Instant,
    /// The client's connection, if the server is waiting on the client.
    client: Option<ConnectionHandle>,
}

/// Bytes of the budget that are reserved until this is dropped.
pub struct MemoryReservation {
    budget: MemoryBudget,
    id: u64,
}

/// The memory that was reserved for computing one response.
///
/// It is held until the encoded response is charged in its place. Otherwise many responses could be built before the
/// first is read.
#[derive(Clone, Default)]
pub struct ResponseReservation {
    reservations: Arc<Mutex<Vec<MemoryReservation>>>,
    /// The id of the reservation for the request's body.
    body_id: u64,
}

tokio::task_local! {
    static RESPONSE_RESERVATION: ResponseReservation;
}

impl ResponseReservation {
    /// Creates an empty set of reservations for the request whose body is charged to `body`.
    pub fn for_request(body: &MemoryReservation) -> ResponseReservation {
        ResponseReservation { reservations: Arc::default(), body_id: body.id }
    }

    fn reservations(&self) -> MutexGuard<'_, Vec<MemoryReservation>> {
        self.reservations.lock()
    }

    /// Runs a request. Reservations on which it calls [`MemoryReservation::hold_until_response_is_sent`] are added to
    /// `self`.
    pub async fn scope<T>(&self, request: impl Future<Output = T>) -> T {
        RESPONSE_RESERVATION.scope(self.clone(), request).await
    }

    /// Records that the response is ready, so that from now on the server is waiting for `client` to read it.
    ///
    /// `bytes` is the response's size, or 0 if that is unknown. A known size replaces the earlier reservations.
    pub fn mark_response_ready(&self, budget: &MemoryBudget, bytes: usize, client: &ConnectionHandle) {
        let mut reservations = self.reservations();
        if bytes > 0 {
            reservations.clear();
            reservations.push(budget.reserve_for_response_body(bytes, client));
        }
        for reservation in reservations.iter() {
            reservation.mark_waiting_for_client(client);
        }
    }
}

impl MemoryBudget {
    /// Creates a budget of `max_bytes`, in which a client may stall for at most `stall_timeout`.
    pub(crate) fn new(
        max_bytes: usize,
        stall_timeout: Duration,
        retry_after_ms: u32,
        recent_alerts: RecentAlerts,
        limit_name: &'static str,
    ) -> MemoryBudget {
        let inner = Arc::new(MemoryBudgetInner {
            max_bytes,
            stall_timeout,
            retry_after_ms,
            recent_alerts,
            limit_name,
            table: Mutex::default(),
            freed: Notify::new(),
            waiter_permits: CollectionPermitPool::new(MAX_WAITERS),
            overdraft: FairSemaphore::new(1),
        });
        MemoryBudget { inner, collection: CollectionId::DEFAULT }
    }

    /// Returns a handle to the same budget whose reservations count towards the share of `collection`.
    pub fn for_collection(&self, collection: CollectionId) -> MemoryBudget {
        MemoryBudget { inner: self.inner.clone(), collection }
    }

    fn lock_table(&self) -> MutexGuard<'_, ReservationTable> {
        self.inner.table.lock()
    }

    fn insert_reservation(&self, bytes: usize, client: Option<ConnectionHandle>) -> MemoryReservation {
        let mut table = self.lock_table();
        table.used_bytes.add(self.collection, bytes);
        let id = NEXT_RESERVATION_ID.fetch_add(1, Ordering::Relaxed);
        table
            .entries
            .insert(id, ReservationEntry { collection: self.collection, bytes, since: Instant::now(), client });
        MemoryReservation { budget: self.clone(), id }
    }

    /// Creates an empty reservation for a body that `client` is starting to send.
    pub fn reserve_for_request_body(&self, client: &ConnectionHandle) -> MemoryReservation {
        self.insert_reservation(0, Some(client.clone()))
    }

    /// Charges `bytes` of a response that `client` has yet to read. The bytes already exist, so this never fails, but
    /// it may evict stalled clients.
    pub fn reserve_for_response_body(&self, bytes: usize, client: &ConnectionHandle) -> MemoryReservation {
        self.lock_table().evict_until_fits(self.collection, bytes, self.inner.max_bytes, NO_RESERVATION_ID);
        self.insert_reservation(bytes, Some(client.clone()))
    }

    /// Waits until `bytes` can be reserved for data that the server is about to produce.
    ///
    /// The reservation is reduced to the most that one request may hold, so a request never waits for memory that it
    /// holds itself.
    ///
    /// # Errors
    /// `Overloaded` if the deadline passes or too many requests are waiting; `Invalid` if the request already holds all
    /// that it may have.
    pub async fn reserve(&self, bytes: usize, deadline: Deadline) -> Result<MemoryReservation> {
        let is_small = bytes <= self.inner.max_bytes / SMALL_RESPONSE_BUDGET_DIVISOR;
        let max_bytes = self.limit_for_size(if is_small { 0 } else { usize::MAX });
        let mut bytes = bytes.min(max_bytes);
        let mut waiter_permit = None;
        while !self.lock_table().evict_until_fits(self.collection, bytes, max_bytes, NO_RESERVATION_ID) {
            let attainable = max_bytes.saturating_sub(self.held_by_current_request());
            if attainable == 0 {
                self.inner.recent_alerts.record_limit_reached(self.inner.limit_name);
                let message = "the response is larger than this node's memory limit allows (gateway.memory_bytes_max, \
                               within its share of memory_budget_bytes); \
                               ask for fewer items or send smaller batches";
                return Err(Error::invalid("n", message));
            }
            if attainable < bytes {
                bytes = attainable;
                continue;
            }
            if waiter_permit.is_none() {
                waiter_permit =
                    Some(self.inner.waiter_permits.try_acquire(self.collection).ok_or_else(|| self.exhausted_error())?);
            }
            if deadline.has_passed() {
                return Err(self.exhausted_error());
            }
            let _timed_out =
                tokio::time::timeout(POLL_INTERVAL.min(deadline.remaining()), self.inner.freed.notified()).await;
        }
        Ok(self.insert_reservation(bytes, None))
    }

    /// Returns true if the current task's request may keep its memory while it waits for a slot. Otherwise the waiting
    /// requests of one key could fill the budget, and leave nothing for running requests or for other keys.
    pub(crate) fn can_current_request_wait(&self) -> bool {
        let has_room = self.lock_table().used_bytes.fits(self.collection, 0, self.inner.max_bytes / 2);
        has_room || self.held_by_current_request() <= self.inner.max_bytes / QUEUED_REQUEST_BUDGET_DIVISOR
    }

    /// Returns the bytes that the current task's request holds until its response is sent.
    fn held_by_current_request(&self) -> usize {
        let Ok(response) = RESPONSE_RESERVATION.try_with(ResponseReservation::clone) else { return 0 };
        let mut ids: Vec<u64> = response.reservations().iter().map(|reservation| reservation.id).collect();
        ids.push(response.body_id);
        let table = self.lock_table();
        ids.iter().filter_map(|id| table.entries.get(id)).map(|entry| entry.bytes).sum()
    }

    /// Returns the limit on total memory use that applies to a request of size `bytes`.
    fn limit_for_size(&self, bytes: usize) -> usize {
        if bytes <= SMALL_REQUEST_BYTES { self.inner.max_bytes } else { self.inner.max_bytes / 4 * 3 }
    }

    fn exhausted_error(&self) -> Error {
        self.inner.recent_alerts.record_limit_reached(self.inner.limit_name);
        let message = "this node has reached its memory limit for requests and responses (gateway.memory_bytes_max, \
                       within its share of memory_budget_bytes); \
                       try again, ask another node or send smaller batches";
        Error::overloaded(message, self.inner.retry_after_ms)
    }

    /// Disconnects the clients that have kept the server waiting for too long.
    pub fn evict_stalled_clients(&self) {
        let mut table = self.lock_table();
        let stalled_ids: Vec<u64> = table
            .entries
            .iter()
            .filter(|(_, entry)| entry.is_stalled(self.inner.stall_timeout))
            .map(|(id, _)| *id)
            .collect();
        for id in stalled_ids {
            table.evict(id, "slow");
        }
    }

    /// Returns the bytes that are reserved now.
    pub fn used_bytes(&self) -> usize {
        self.lock_table().used_bytes.total()
    }
}

impl ReservationEntry {
    /// Returns whether the client has been silent for `stall_timeout`, or transfers more slowly than the minimum rate.
    fn is_stalled(&self, stall_timeout: Duration) -> bool {
        let Some(client) = &self.client else { return false };
        let waited = self.since.elapsed();
        let is_silent = waited.min(client.last_io().elapsed()) >= stall_timeout;
        let allowed_transfer_time = Duration::from_secs((self.bytes / MIN_CLIENT_BYTES_PER_SECOND) as u64);
        is_silent || waited >= stall_timeout + allowed_transfer_time
    }

    /// Returns whether the memory is held for a client that has used up its grace period.
    fn is_evictable(&self) -> bool {
        self.client.is_some() && self.bytes > 0 && self.since.elapsed() >= GRACE_PERIOD
    }
}

impl ReservationTable {
    /// Evicts the largest evictable reservations, other than `own_id`, until `bytes` more fit within `max_bytes`.
    /// Returns whether they fit. Collections that hold less than `collection` lose nothing.
    fn evict_until_fits(&mut self, collection: CollectionId, bytes: usize, max_bytes: usize, own_id: u64) -> bool {
        while !self.used_bytes.fits(collection, bytes, max_bytes) {
            let evictable = self.entries.iter().filter(|(id, entry)| **id != own_id && entry.is_evictable());
            let own_bytes = self.used_bytes.held_by(collection);
            let evictable = evictable.filter(|(_, entry)| self.used_bytes.held_by(entry.collection) >= own_bytes);
            let Some((&largest_id, _)) = evictable.max_by_key(|(_, entry)| entry.bytes) else { return false };
            self.evict(largest_id, "memory");
        }
        true
    }

    /// Closes a reservation's connection. Its bytes count as free immediately, because closing will drop them.
    fn evict(&mut self, id: u64, reason: &'static str) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.used_bytes.remove(entry.collection, entry.bytes);
        if let Some(client) = entry.client {
            metrics::counter!("docent_connections_evicted_total", "port" => "query", "reason" => reason).increment(1);
            client.close();
        }
    }
}

impl MemoryReservation {
    /// Holds the reserved memory until the current request's response takes its place in the memory budget. Outside a
    /// client's request, the memory is released immediately.
    pub fn hold_until_response_is_sent(self) {
        let _outside_of_request = RESPONSE_RESERVATION.try_with(|response| response.reservations().push(self));
    }

    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// `Overloaded` if they do not fit into the budget.
    pub fn grow(&self, bytes: usize) -> Result<()> {
        if self.try_grow(bytes, usize::MAX) { Ok(()) } else { Err(self.budget.exhausted_error()) }
    }

    /// Waits until a body that has arrived may be decoded into about `bytes`.
    ///
    /// Decoded requests fill at most half of the budget, so that further bodies can arrive. Beyond that, one request at
    /// a time gets the returned permit instead of a reservation, and must hold it until its response is ready. Without
    /// this overdraft the waiting bodies could fill the budget and wait for each other, and a request larger than the
    /// budget would never be served.
    ///
    /// # Errors
    /// `Overloaded` after waiting for `gateway.stall_timeout_ms`.
    pub async fn grow_for_decoding(&self, bytes: usize) -> Result<Option<FairPermit>> {
        if bytes <= SMALL_DECODED_BYTES {
            self.try_grow(bytes, usize::MAX);
            return Ok(None);
        }
        let budget = &self.budget.inner;
        let deadline = Deadline::after(budget.stall_timeout);
        let mut overdraft = std::pin::pin!(budget.overdraft.acquire(self.budget.collection));
        while !self.try_grow(bytes, budget.max_bytes / 2) {
            tokio::select! {
                biased;
                permit = &mut overdraft => return Ok(Some(permit)),
                _ = tokio::time::timeout(POLL_INTERVAL, budget.freed.notified()) => {}
            }
            if deadline.has_passed() {
                return Err(self.budget.exhausted_error());
            }
        }
        Ok(None)
    }

    /// Reserves `bytes` more and returns true if they fit. Unless the request is small, total use must also stay within
    /// `max_used_bytes`.
    fn try_grow(&self, bytes: usize, max_used_bytes: usize) -> bool {
        let mut table = self.budget.lock_table();
        let total = bytes + table.entries.get(&self.id).map_or(0, |entry| entry.bytes);
        let mut limit = self.budget.limit_for_size(total);
        if total > SMALL_REQUEST_BYTES {
            limit = limit.min(max_used_bytes);
        }
        // No client is evicted for a request that would not fit anyway.
        if total > limit || !table.evict_until_fits(self.budget.collection, bytes, limit, self.id) {
            return false;
        }
        // The entry is missing if this client was evicted meanwhile. Its memory is then freed with its connection.
        if let Some(entry) = table.entries.get_mut(&self.id) {
            entry.bytes += bytes;
            table.used_bytes.add(self.budget.collection, bytes);
        }
        true
    }

    /// Releases whatever is reserved beyond `bytes`.
    pub fn shrink_to(&self, bytes: usize) {
        let mut table = self.budget.lock_table();
        let Some(entry) = table.entries.get_mut(&self.id) else { return };
        let excess = entry.bytes.saturating_sub(bytes);
        entry.bytes -= excess;
        table.used_bytes.remove(self.budget.collection, excess);
        drop(table);
        self.budget.inner.freed.notify_one();
    }

    /// Releases all bytes but keeps the entry, so that the client's stall timeout still applies.
    pub fn release(&self) {
        let mut table = self.budget.lock_table();
        let released_bytes = table.entries.get_mut(&self.id).map_or(0, |entry| std::mem::take(&mut entry.bytes));
        table.used_bytes.remove(self.budget.collection, released_bytes);
    }

    fn mark_waiting_for_client(&self, client: &ConnectionHandle) {
        if let Some(entry) = self.budget.lock_table().entries.get_mut(&self.id) {
            entry.client = Some(client.clone());
            entry.since = Instant::now();
        }
    }

    /// Records that the client has sent its whole body, after which it can no longer be evicted as stalled.
    pub fn mark_body_received(&self) {
        if let Some(entry) = self.budget.lock_table().entries.get_mut(&self.id) {
            entry.client = None;
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        let mut table = self.budget.lock_table();
        if let Some(entry) = table.entries.remove(&self.id) {
            table.used_bytes.remove(self.budget.collection, entry.bytes);
            drop(table);
            self.budget.inner.freed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::listener::{ConnectionLimits, LimitedListener};
    use docent_runtime::net::{NetworkProvider, TcpNetwork};
    use docent_types::ErrorKind;
    use futures::FutureExt;

    const LONG: Duration = Duration::from_secs(600);

    fn memory() -> MemoryBudget {
        MemoryBudget::new(4 << 20, LONG, 100, RecentAlerts::default(), "test")
    }

    async fn connection() -> ConnectionHandle {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let mut port = LimitedListener::new(
            "test",
            listener,
            ConnectionLimits { max_client_connections: 9, first_request_timeout: LONG, idle_timeout: LONG },
        );
        let (accepted, _socket) = tokio::join!(port.accept(), TcpNetwork.connect(&addr));
        accepted.connection().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn a_collection_that_fills_the_budget_neither_refuses_nor_evicts_another() {
        let flooded = memory();
        let client = connection().await;
        let _all = flooded.insert_reservation(4 << 20, None);
        let upload = flooded.for_collection(CollectionId(1)).reserve_for_request_body(&client);
        upload.grow(1_000).unwrap();
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(flooded.reserve_for_request_body(&client).grow(1).is_err());
        assert_eq!(flooded.used_bytes(), (4 << 20) + 1_000);
    }

    #[tokio::test]
    async fn beyond_half_of_the_budget_only_tiny_requests_may_wait_for_a_slot() {
        let memory = memory();
        for (other_bytes, own_bytes, expected) in [(0, 100_000, true), (2 << 20, 100_000, false), (2 << 20, 100, true)]
        {
            let _others = memory.insert_reservation(other_bytes, None);
            let body = memory.insert_reservation(own_bytes, None);
            let request = ResponseReservation::for_request(&body);
            let can_wait = request.scope(async { memory.can_current_request_wait() }).await;
            assert_eq!(can_wait, expected, "{own_bytes} bytes beside {other_bytes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_response_is_evicted_for_other_requests() {
        let memory = memory();
        let client = connection().await;
        let unread = memory.reserve_for_response_body(3 << 20, &client);
        let body = memory.reserve_for_request_body(&client);
        assert_eq!(
            body.grow(1 << 20).unwrap_err().kind,
            ErrorKind::Overloaded,
            "a recent response must not be evicted"
        );
        assert!(
            body.grow(SMALL_REQUEST_BYTES).is_ok(),
            "a small request should succeed, because it has a separate budget"
        );
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(body.grow(1 << 20).is_ok());
        drop(unread);
        assert_eq!(memory.used_bytes(), (1 << 20) + SMALL_REQUEST_BYTES);
        drop(body);
        assert_eq!(memory.used_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_charged_even_before_the_client_reads_any_of_it() {
        let memory = memory();
        let client = connection().await;
        let deadline = Deadline::after(LONG);
        let known = ResponseReservation::default();
        let unknown = ResponseReservation::default();
        for reservation in [&known, &unknown] {
            reservation
                .scope(async { memory.reserve(1 << 20, deadline).await.unwrap().hold_until_response_is_sent() })
                .await;
        }
        known.mark_response_ready(&memory, 1 << 19, &client);
        unknown.mark_response_ready(&memory, 0, &client);
        assert_eq!(memory.used_bytes(), (1 << 20) + (1 << 19));
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(memory.reserve(3 << 20, deadline).await.is_ok(), "both unread responses should be evicted");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stalls_in_its_body_is_evicted() {
        let memory = MemoryBudget::new(4 << 20, Duration::from_secs(10), 100, RecentAlerts::default(), "test");
        let client = connection().await;
        let half = memory.reserve_for_request_body(&client);
        let whole = memory.reserve_for_request_body(&client);
        half.grow(1_000).unwrap();
        whole.grow(1_000).unwrap();
        whole.mark_body_received();
        tokio::time::advance(Duration::from_secs(9)).await;
        memory.evict_stalled_clients();
        assert_eq!(memory.used_bytes(), 2_000);
        tokio::time::advance(Duration::from_secs(1)).await;
        memory.evict_stalled_clients();
        assert_eq!(memory.used_bytes(), 1_000, "time spent in the server must not count as a client stall");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_never_waits_for_memory_that_it_holds_itself() {
        let memory = memory();
        let deadline = Deadline::after(LONG);
        let body = memory.reserve_for_request_body(&connection().await);
        body.grow(1_000).unwrap();
        body.mark_body_received();
        let request = async {
            memory.reserve(2 << 20, deadline).await.unwrap().hold_until_response_is_sent();
            memory.reserve(2 << 20, deadline).await.unwrap().hold_until_response_is_sent();
            assert_eq!(memory.used_bytes(), 3 << 20, "the second reservation should get the remaining memory");
            memory.reserve(2 << 20, deadline).await.err().unwrap()
        };
        let error = ResponseReservation::for_request(&body)
            .scope(request)
            .now_or_never()
            .expect("the reservation should complete without waiting");
        assert_eq!(error.kind, ErrorKind::Invalid);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_too_large_for_the_budget_are_decoded_one_at_a_time() {
        let memory = memory();
        let client = connection().await;
        let [fitting, first, second, small] = [(); 4].map(|()| memory.reserve_for_request_body(&client));
        assert!(fitting.grow_for_decoding(1 << 20).await.unwrap().is_none());
        assert_eq!(memory.used_bytes(), 1 << 20);

        let overdraft = first.grow_for_decoding(100 << 20).await.unwrap();
        let mut waiting = Box::pin(second.grow_for_decoding(100 << 20));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(small.grow_for_decoding(1_000).now_or_never().is_some());
        drop(overdraft);
        assert!(waiting.await.unwrap().is_some());
    }

    #[tokio::test]
    async fn a_large_response_waits_for_memory_while_small_ones_proceed() {
        let memory = memory();
        let deadline = Deadline::after(LONG);
        let first = memory.reserve(usize::MAX, deadline).await.unwrap();
        let none = memory.reserve(1 << 20, Deadline::after(Duration::ZERO)).await;
        assert_eq!(none.err().unwrap().kind, ErrorKind::Overloaded);
        assert!(
            memory.reserve((4 << 20) / SMALL_RESPONSE_BUDGET_DIVISOR, deadline).await.is_ok(),
            "a small response should still get memory"
        );
        let (second, ()) = tokio::join!(memory.reserve(1 << 20, deadline), async { drop(first) });
        assert!(second.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_responses_that_wait_for_memory_is_bounded() {
        let memory = memory();
        let deadline = Deadline::after(LONG);
        let _all = memory.reserve(usize::MAX, deadline).await.unwrap();
        let mut waits: Vec<_> = (0..=MAX_WAITERS).map(|_| Box::pin(memory.reserve(1 << 20, deadline))).collect();
        let rejections = waits.iter_mut().filter_map(|wait| wait.as_mut().now_or_never());
        let rejections: Vec<ErrorKind> = rejections.map(|outcome| outcome.err().unwrap().kind).collect();
        assert_eq!(rejections, [ErrorKind::Overloaded], "only the response over the limit should be rejected");
    }
}

//! One budget of bytes for all bodies and answers of clients: from the first byte that comes until the operating system has taken the last one that goes.
//!
//! What is held while a client is waited for, an unfinished body or an answer that is not read, gives way: its connection is cut when its time is over,
//! or earlier when others need the room. Small requests find room where large ones are refused.

use docent_runtime::{ConnectionHandle, Deadline, RecentAlerts};
use docent_types::{Error, Result};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// A request that holds at most this is small. A quarter of the budget is for small ones alone.
const SMALL_REQUEST_BYTES: usize = 256 << 10;
/// An answer is small up to this part of the budget: the usual ones never wait for bodies that others send.
const SMALL_RESPONSE_BUDGET_DIVISOR: usize = 64;
/// Answers that wait for room at once: each holds a place among the queries at work, which must not all be taken by that.
const MAX_WAITERS: usize = 32;
/// Clients that are waited for keep their room for so long, whoever needs it: an honest one on a fast line is done by then.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// Minimum average rate, in bytes per second, at which a client must send or receive after its grace period.
const MIN_CLIENT_BYTES_PER_SECOND: usize = 64 << 10;
/// Polling interval while waiting for free memory.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A decoded request of at most this size never waits for memory.
const SMALL_DECODED_BYTES: usize = 64 << 10;

/// The id of no entry.
const NO_RESERVATION_ID: u64 = 0;

/// The budget. Clones share it.
#[derive(Clone)]
pub(crate) struct MemoryBudget(Arc<MemoryBudgetInner>);

struct MemoryBudgetInner {
    max_bytes: usize,
    stall_timeout: Duration,
    retry_after_ms: u32,
    recent_alerts: RecentAlerts,
    table: Mutex<ReservationTable>,
    freed: Notify,
    waiter_permits: Semaphore,
    /// One permit, for the one request at a time that may be decoded although the budget has no room for it.
    overdraft: Arc<Semaphore>,
}

#[derive(Default)]
struct ReservationTable {
    used_bytes: usize,
    last_id: u64,
    entries: BTreeMap<u64, ReservationEntry>,
}

struct ReservationEntry {
    bytes: usize,
    since: Instant,
    /// The client's connection, if the server is waiting on the client.
    client: Option<ConnectionHandle>,
}

/// Bytes that are held until this is dropped.
pub(crate) struct MemoryReservation {
    budget: MemoryBudget,
    id: u64,
}

/// Memory reserved for the data behind one answer. It is held until the answer itself is counted, or many answers could
/// be built before the first is read.
#[derive(Clone, Default)]
pub(crate) struct ResponseReservation {
    reservations: Arc<Mutex<Vec<MemoryReservation>>>,
    /// The ledger entry of the request's body.
    body_id: u64,
}

tokio::task_local! {
    static RESPONSE_RESERVATION: ResponseReservation;
}

impl ResponseReservation {
    /// Starts with nothing kept, for the request whose body is counted in `body`.
    pub(crate) fn for_request(body: &MemoryReservation) -> ResponseReservation {
        ResponseReservation { reservations: Arc::default(), body_id: body.id }
    }

    fn reservations(&self) -> MutexGuard<'_, Vec<MemoryReservation>> {
        self.reservations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers a request; what it [keeps](Held::keep) is held as long as this.
    pub(crate) async fn scope<T>(&self, request: impl Future<Output = T>) -> T {
        RESPONSE_RESERVATION.scope(self.clone(), request).await
    }

    /// The answer is there, of `bytes` if that is known: from now on it is `client` who is waited for, be it to take the first of them.
    pub(crate) fn mark_response_ready(&self, memory: &MemoryBudget, bytes: usize, client: &ConnectionHandle) {
        let mut kept = self.reservations();
        if bytes > 0 {
            kept.clear();
            kept.push(memory.reserve_for_response_body(bytes, client));
        }
        kept.iter().for_each(|held| held.mark_waiting_for_client(client));
    }
}

impl MemoryBudget {
    /// At most `bytes_max`; a client may keep the server waiting for `patience`.
    pub(crate) fn new(bytes_max: usize, patience: Duration, retry_after_ms: u32, hits: RecentAlerts) -> MemoryBudget {
        let (ledger, freed, waiting) = (Mutex::default(), Notify::new(), Semaphore::new(MAX_WAITERS));
        let overdraft = Arc::new(Semaphore::new(1));
        MemoryBudget(Arc::new(MemoryBudgetInner {
            max_bytes: bytes_max,
            stall_timeout: patience,
            retry_after_ms,
            recent_alerts: hits,
            table: ledger,
            freed,
            waiter_permits: waiting,
            overdraft,
        }))
    }

    fn lock_table(&self) -> MutexGuard<'_, ReservationTable> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert_reservation(&self, bytes: usize, client: Option<ConnectionHandle>) -> MemoryReservation {
        let mut ledger = self.lock_table();
        ledger.last_id += 1;
        ledger.used_bytes += bytes;
        let id = ledger.last_id;
        ledger.entries.insert(id, ReservationEntry { bytes, since: Instant::now(), client });
        MemoryReservation { budget: self.clone(), id }
    }

    /// A body that `client` begins to send: nothing yet.
    pub(crate) fn reserve_for_request_body(&self, client: &ConnectionHandle) -> MemoryReservation {
        self.insert_reservation(0, Some(client.clone()))
    }

    /// An answer of `bytes` that `client` has to read. It exists already: who reads nothing makes room for it, but it is never refused.
    pub(crate) fn reserve_for_response_body(&self, bytes: usize, client: &ConnectionHandle) -> MemoryReservation {
        self.lock_table().evict_until_fits(bytes, self.0.max_bytes, NO_RESERVATION_ID);
        self.insert_reservation(bytes, Some(client.clone()))
    }

    /// Room for `bytes` that the server is about to make, or as much as one request may have. A request never waits
    /// for memory that it holds itself.
    ///
    /// # Errors
    /// `Overloaded` when there is none before the deadline, or too many wait for some; `Invalid` when the request
    /// holds all that it may have already.
    pub(crate) async fn reserve(&self, bytes: usize, deadline: Deadline) -> Result<MemoryReservation> {
        let is_small = bytes <= self.0.max_bytes / SMALL_RESPONSE_BUDGET_DIVISOR;
        let bytes_max = self.limit_for_size(if is_small { 0 } else { usize::MAX });
        let mut bytes = bytes.min(bytes_max);
        let mut waiting = None;
        while !self.lock_table().evict_until_fits(bytes, bytes_max, NO_RESERVATION_ID) {
            let attainable = bytes_max.saturating_sub(self.held_by_current_request());
            if attainable == 0 {
                self.0.recent_alerts.record_limit_reached("gateway.memory_bytes_max");
                let message = "the answer is larger than this node's memory limit allows (gateway.memory_bytes_max); \
                               ask for fewer items or send smaller batches";
                return Err(Error::invalid("n", message));
            }
            if attainable < bytes {
                bytes = attainable;
                continue;
            }
            if waiting.is_none() {
                waiting = Some(self.0.waiter_permits.try_acquire().map_err(|_| self.exhausted_error())?);
            }
            if deadline.has_passed() {
                return Err(self.exhausted_error());
            }
            let _look = tokio::time::timeout(POLL_INTERVAL.min(deadline.remaining()), self.0.freed.notified()).await;
        }
        Ok(self.insert_reservation(bytes, None))
    }

    /// The bytes that the request of this task holds until it is answered.
    fn held_by_current_request(&self) -> usize {
        let Ok(kept) = RESPONSE_RESERVATION.try_with(ResponseReservation::clone) else { return 0 };
        let mut ids: Vec<u64> = kept.reservations().iter().map(|held| held.id).collect();
        ids.push(kept.body_id);
        let ledger = self.lock_table();
        ids.iter().filter_map(|id| ledger.entries.get(id)).map(|entry| entry.bytes).sum()
    }

    /// The limit on total memory use that applies to a request of size `bytes`.
    fn limit_for_size(&self, bytes: usize) -> usize {
        if bytes <= SMALL_REQUEST_BYTES { self.0.max_bytes } else { self.0.max_bytes / 4 * 3 }
    }

    fn exhausted_error(&self) -> Error {
        self.0.recent_alerts.record_limit_reached("gateway.memory_bytes_max");
        let message = "this node has reached its memory limit for requests and answers (gateway.memory_bytes_max); \
                       try again, ask another node or send smaller batches";
        Error::overloaded(message, self.0.retry_after_ms)
    }

    /// Cuts the clients that have kept the server waiting for too long.
    pub(crate) fn evict_stalled_clients(&self) {
        let patience = self.0.stall_timeout;
        let mut ledger = self.lock_table();
        let is_over = |entry: &ReservationEntry| {
            let Some(client) = &entry.client else { return false };
            let waited = entry.since.elapsed();
            let is_still = waited.min(client.last_io().elapsed()) >= patience;
            is_still || waited >= patience + Duration::from_secs((entry.bytes / MIN_CLIENT_BYTES_PER_SECOND) as u64)
        };
        let over: Vec<u64> = ledger.entries.iter().filter(|(_, entry)| is_over(entry)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| ledger.evict(id, "slow"));
        metrics::gauge!("docent_gateway_memory_bytes").set(ledger.used_bytes as f64);
    }
}

impl ReservationTable {
    /// Whether `bytes` more fit into `bytes_max`, after those were cut that hold most and keep the server waiting: others than the entry `own`.
    fn evict_until_fits(&mut self, bytes: usize, bytes_max: usize, own: u64) -> bool {
        while self.used_bytes.saturating_add(bytes) > bytes_max {
            let is_waited_for = |entry: &ReservationEntry| {
                entry.client.is_some() && entry.bytes > 0 && entry.since.elapsed() >= GRACE_PERIOD
            };
            let waited_for = self.entries.iter().filter(|(id, entry)| **id != own && is_waited_for(entry));
            let Some((id, _)) = waited_for.max_by_key(|(_, entry)| entry.bytes) else { return false };
            let id = *id;
            self.evict(id, "memory");
        }
        true
    }

    /// Its bytes count as free at once: they go with the connection.
    fn evict(&mut self, id: u64, reason: &'static str) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.used_bytes -= entry.bytes;
        if let Some(client) = entry.client {
            metrics::counter!("docent_connections_evicted_total", "port" => "query", "reason" => reason).increment(1);
            client.close();
        }
    }
}

impl MemoryReservation {
    /// Holds on until the answer to the request of this task is counted; without a client, until now.
    pub(crate) fn hold_until_response_is_sent(self) {
        let _alone = RESPONSE_RESERVATION.try_with(|kept| kept.reservations().push(self));
    }

    /// Holds `bytes` more.
    ///
    /// # Errors
    /// `Overloaded`: there is no room.
    pub(crate) fn grow(&self, bytes: usize) -> Result<()> {
        if self.try_grow(bytes, usize::MAX) { Ok(()) } else { Err(self.budget.exhausted_error()) }
    }

    /// Waits until a body that has arrived may be decoded into about `bytes`.
    ///
    /// Decoded requests fill at most half of the budget, so that further bodies can arrive. Beyond that, one request at
    /// a time gets the returned permit instead of room, and must hold it until it is answered. Without this overdraft
    /// the waiting bodies could fill the budget and wait for each other, and a request larger than the budget would
    /// never be served.
    ///
    /// # Errors
    /// `Overloaded` after waiting for `gateway.stall_timeout_ms`.
    pub(crate) async fn grow_for_decoding(&self, bytes: usize) -> Result<Option<OwnedSemaphorePermit>> {
        if bytes <= SMALL_DECODED_BYTES {
            self.try_grow(bytes, usize::MAX);
            return Ok(None);
        }
        let shared = &self.budget.0;
        let deadline = Deadline::after(shared.stall_timeout);
        let mut overdraft = std::pin::pin!(shared.overdraft.clone().acquire_owned());
        while !self.try_grow(bytes, shared.max_bytes / 2) {
            tokio::select! {
                biased;
                permit = &mut overdraft => return Ok(permit.ok()),
                _ = tokio::time::timeout(POLL_INTERVAL, shared.freed.notified()) => {}
            }
            if deadline.has_passed() {
                return Err(self.budget.exhausted_error());
            }
        }
        Ok(None)
    }

    /// Holds `bytes` more if there is room. Unless the request is small, the total must also stay within `used_max`.
    fn try_grow(&self, bytes: usize, used_max: usize) -> bool {
        let mut ledger = self.budget.lock_table();
        let total = bytes + ledger.entries.get(&self.id).map_or(0, |entry| entry.bytes);
        let mut limit = self.budget.limit_for_size(total);
        if total > SMALL_REQUEST_BYTES {
            limit = limit.min(used_max);
        }
        // No client is cut off for a request that would not fit anyway.
        if total > limit || !ledger.evict_until_fits(bytes, limit, self.id) {
            return false;
        }
        // One that was cut meanwhile goes with its connection.
        if let Some(entry) = ledger.entries.get_mut(&self.id) {
            entry.bytes += bytes;
            ledger.used_bytes += bytes;
        }
        true
    }

    /// Gives back what is held beyond `bytes`.
    pub(crate) fn shrink_to(&self, bytes: usize) {
        let mut ledger = self.budget.lock_table();
        let Some(entry) = ledger.entries.get_mut(&self.id) else { return };
        let excess = entry.bytes.saturating_sub(bytes);
        entry.bytes -= excess;
        ledger.used_bytes -= excess;
        drop(ledger);
        self.budget.0.freed.notify_one();
    }

    /// Holds nothing any more, while the client is waited for still.
    pub(crate) fn release(&self) {
        let mut ledger = self.budget.lock_table();
        let held = ledger.entries.get_mut(&self.id).map_or(0, |entry| std::mem::take(&mut entry.bytes));
        ledger.used_bytes -= held;
    }

    fn mark_waiting_for_client(&self, client: &ConnectionHandle) {
        if let Some(entry) = self.budget.lock_table().entries.get_mut(&self.id) {
            (entry.client, entry.since) = (Some(client.clone()), Instant::now());
        }
    }

    /// The client has sent everything: from now on the server is waited for.
    pub(crate) fn mark_body_received(&self) {
        if let Some(entry) = self.budget.lock_table().entries.get_mut(&self.id) {
            entry.client = None;
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        let mut ledger = self.budget.lock_table();
        if let Some(entry) = ledger.entries.remove(&self.id) {
            ledger.used_bytes -= entry.bytes;
            drop(ledger);
            self.budget.0.freed.notify_one();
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
        MemoryBudget::new(4 << 20, LONG, 100, RecentAlerts::default())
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
    async fn an_answer_that_nobody_reads_makes_room_for_others() {
        let (memory, client) = (memory(), connection().await);
        let unread = memory.reserve_for_response_body(3 << 20, &client);
        let body = memory.reserve_for_request_body(&client);
        assert_eq!(body.grow(1 << 20).unwrap_err().kind, ErrorKind::Overloaded, "it may yet be read");
        assert!(body.grow(SMALL_REQUEST_BYTES).is_ok(), "small requests have room of their own");
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(body.grow(1 << 20).is_ok());
        drop(unread);
        assert_eq!(memory.lock_table().used_bytes, (1 << 20) + SMALL_REQUEST_BYTES);
        drop(body);
        assert_eq!(memory.lock_table().used_bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_begins_to_read_is_counted_from_when_it_is_made() {
        let (memory, client) = (memory(), connection().await);
        let soon = Deadline::after(LONG);
        let (known, unknown) = (ResponseReservation::default(), ResponseReservation::default());
        for kept in [&known, &unknown] {
            kept.scope(async { memory.reserve(1 << 20, soon).await.unwrap().hold_until_response_is_sent() }).await;
        }
        known.mark_response_ready(&memory, 1 << 19, &client);
        unknown.mark_response_ready(&memory, 0, &client);
        assert_eq!(memory.lock_table().used_bytes, (1 << 20) + (1 << 19));
        tokio::time::advance(GRACE_PERIOD).await;
        assert!(memory.reserve(3 << 20, soon).await.is_ok(), "both made room");
    }

    #[tokio::test(start_paused = true)]
    async fn half_a_body_is_not_waited_for_for_ever() {
        let (memory, client) =
            (MemoryBudget::new(4 << 20, Duration::from_secs(10), 100, RecentAlerts::default()), connection().await);
        let (half, whole) = (memory.reserve_for_request_body(&client), memory.reserve_for_request_body(&client));
        half.grow(1_000).unwrap();
        whole.grow(1_000).unwrap();
        whole.mark_body_received();
        tokio::time::advance(Duration::from_secs(9)).await;
        memory.evict_stalled_clients();
        assert_eq!(memory.lock_table().used_bytes, 2_000);
        tokio::time::advance(Duration::from_secs(1)).await;
        memory.evict_stalled_clients();
        assert_eq!(memory.lock_table().used_bytes, 1_000, "the server's own time is not the client's");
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
            assert_eq!(memory.lock_table().used_bytes, 3 << 20, "the second reservation got what was left");
            memory.reserve(2 << 20, deadline).await.err().unwrap()
        };
        let error = ResponseReservation::for_request(&body).scope(request).now_or_never().expect("it must not wait");
        assert_eq!(error.kind, ErrorKind::Invalid);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_too_large_for_the_budget_are_decoded_one_at_a_time() {
        let memory = memory();
        let client = connection().await;
        let [fitting, first, second, small] = [(); 4].map(|()| memory.reserve_for_request_body(&client));
        assert!(fitting.grow_for_decoding(1 << 20).await.unwrap().is_none());
        assert_eq!(memory.lock_table().used_bytes, 1 << 20);

        let overdraft = first.grow_for_decoding(100 << 20).await.unwrap();
        let mut waiting = Box::pin(second.grow_for_decoding(100 << 20));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(small.grow_for_decoding(1_000).now_or_never().is_some());
        drop(overdraft);
        assert!(waiting.await.unwrap().is_some());
    }

    #[tokio::test]
    async fn what_is_made_waits_for_room() {
        let (memory, soon) = (memory(), Deadline::after(LONG));
        let first = memory.reserve(usize::MAX, soon).await.unwrap();
        let none = memory.reserve(1 << 20, Deadline::after(Duration::ZERO)).await;
        assert_eq!(none.err().unwrap().kind, ErrorKind::Overloaded);
        assert!(
            memory.reserve((4 << 20) / SMALL_RESPONSE_BUDGET_DIVISOR, soon).await.is_ok(),
            "a usual answer has room still"
        );
        let (second, ()) = tokio::join!(memory.reserve(1 << 20, soon), async { drop(first) });
        assert!(second.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn many_that_wait_for_room_do_not_take_every_place() {
        let (memory, soon) = (memory(), Deadline::after(LONG));
        let _all = memory.reserve(usize::MAX, soon).await.unwrap();
        let mut waits: Vec<_> = (0..=MAX_WAITERS).map(|_| Box::pin(memory.reserve(1 << 20, soon))).collect();
        let refused = waits.iter_mut().filter_map(|wait| wait.as_mut().now_or_never());
        let refused: Vec<ErrorKind> = refused.map(|outcome| outcome.err().unwrap().kind).collect();
        assert_eq!(refused, [ErrorKind::Overloaded], "the one beyond");
    }
}

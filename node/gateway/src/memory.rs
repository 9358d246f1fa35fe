//! One budget of bytes for all bodies and answers of clients: from the first byte that comes until the operating system has taken the last one that goes.
//!
//! What is held while a client is waited for, an unfinished body or an answer that is not read, gives way: its connection is cut when its time is over,
//! or earlier when others need the room. Small requests find room where large ones are refused.

use docent_runtime::{Connection, Deadline, Hits};
use docent_types::{Error, Result};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// A request that holds at most this is small. A quarter of the budget is for small ones alone.
const SMALL_BYTES: usize = 256 << 10;
/// An answer is small up to this part of the budget: the usual ones never wait for bodies that others send.
const SMALL_ANSWER: usize = 64;
/// Answers that wait for room at once: each holds a place among the queries at work, which must not all be taken by that.
const WAITING_MAX: usize = 32;
/// Clients that are waited for keep their room for so long, whoever needs it: an honest one on a fast line is done by then.
const GRACE: Duration = Duration::from_secs(1);
/// Minimum average rate, in bytes per second, at which a client must send or receive after its grace period.
const RATE: usize = 64 << 10;
/// Polling interval while waiting for free memory.
const LOOK: Duration = Duration::from_millis(100);

/// A decoded request of at most this size never waits for memory.
const SMALL_DECODED_BYTES: usize = 64 << 10;

/// The id of no entry.
const NOBODY: u64 = 0;

/// The budget. Clones share it.
#[derive(Clone)]
pub(crate) struct Memory(Arc<Shared>);

struct Shared {
    bytes_max: usize,
    patience: Duration,
    retry_after_ms: u32,
    hits: Hits,
    ledger: Mutex<Ledger>,
    freed: Notify,
    waiting: Semaphore,
    /// One permit, for the one request at a time that may be decoded although the budget has no room for it.
    overdraft: Arc<Semaphore>,
}

#[derive(Default)]
struct Ledger {
    used: usize,
    next: u64,
    entries: BTreeMap<u64, Entry>,
}

struct Entry {
    bytes: usize,
    since: Instant,
    /// The client's connection, if the server is waiting on the client.
    client: Option<Connection>,
}

/// Bytes that are held until this is dropped.
pub(crate) struct Held {
    memory: Memory,
    id: u64,
}

/// Memory reserved for the data behind one answer. It is held until the answer itself is counted, or many answers could
/// be built before the first is read.
#[derive(Clone, Default)]
pub(crate) struct Kept {
    reservations: Arc<Mutex<Vec<Held>>>,
    /// The ledger entry of the request's body.
    body_id: u64,
}

tokio::task_local! {
    static KEPT: Kept;
}

impl Kept {
    /// Starts with nothing kept, for the request whose body is counted in `body`.
    pub(crate) fn for_request(body: &Held) -> Kept {
        Kept { reservations: Arc::default(), body_id: body.id }
    }

    fn reservations(&self) -> MutexGuard<'_, Vec<Held>> {
        self.reservations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers a request; what it [keeps](Held::keep) is held as long as this.
    pub(crate) async fn during<T>(&self, request: impl Future<Output = T>) -> T {
        KEPT.scope(self.clone(), request).await
    }

    /// The answer is there, of `bytes` if that is known: from now on it is `client` who is waited for, be it to take the first of them.
    pub(crate) fn answered(&self, memory: &Memory, bytes: usize, client: &Connection) {
        let mut kept = self.reservations();
        if bytes > 0 {
            kept.clear();
            kept.push(memory.send(bytes, client));
        }
        kept.iter().for_each(|held| held.wait_for(client));
    }
}

impl Memory {
    /// At most `bytes_max`; a client may keep the server waiting for `patience`.
    pub(crate) fn new(bytes_max: usize, patience: Duration, retry_after_ms: u32, hits: Hits) -> Memory {
        let (ledger, freed, waiting) = (Mutex::default(), Notify::new(), Semaphore::new(WAITING_MAX));
        let overdraft = Arc::new(Semaphore::new(1));
        Memory(Arc::new(Shared { bytes_max, patience, retry_after_ms, hits, ledger, freed, waiting, overdraft }))
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self, bytes: usize, client: Option<Connection>) -> Held {
        let mut ledger = self.ledger();
        ledger.next += 1;
        ledger.used += bytes;
        let id = ledger.next;
        ledger.entries.insert(id, Entry { bytes, since: Instant::now(), client });
        Held { memory: self.clone(), id }
    }

    /// A body that `client` begins to send: nothing yet.
    pub(crate) fn receive(&self, client: &Connection) -> Held {
        self.enter(0, Some(client.clone()))
    }

    /// An answer of `bytes` that `client` has to read. It exists already: who reads nothing makes room for it, but it is never refused.
    pub(crate) fn send(&self, bytes: usize, client: &Connection) -> Held {
        self.ledger().make_room(bytes, self.0.bytes_max, NOBODY);
        self.enter(bytes, Some(client.clone()))
    }

    /// Room for `bytes` that the server is about to make, or as much as one request may have. A request never waits
    /// for memory that it holds itself.
    ///
    /// # Errors
    /// `Overloaded` when there is none before the deadline, or too many wait for some; `Invalid` when the request
    /// holds all that it may have already.
    pub(crate) async fn reserve(&self, bytes: usize, deadline: Deadline) -> Result<Held> {
        let is_small = bytes <= self.0.bytes_max / SMALL_ANSWER;
        let bytes_max = self.bytes_max(if is_small { 0 } else { usize::MAX });
        let mut bytes = bytes.min(bytes_max);
        let mut waiting = None;
        while !self.ledger().make_room(bytes, bytes_max, NOBODY) {
            let attainable = bytes_max.saturating_sub(self.held_by_current_request());
            if attainable == 0 {
                self.0.hits.note("gateway.memory_bytes_max");
                let message = "the answer is larger than this node's memory limit allows (gateway.memory_bytes_max); \
                               ask for fewer items or send smaller batches";
                return Err(Error::invalid("n", message));
            }
            if attainable < bytes {
                bytes = attainable;
                continue;
            }
            if waiting.is_none() {
                waiting = Some(self.0.waiting.try_acquire().map_err(|_| self.full())?);
            }
            if deadline.is_over() {
                return Err(self.full());
            }
            let _look = tokio::time::timeout(LOOK.min(deadline.remaining()), self.0.freed.notified()).await;
        }
        Ok(self.enter(bytes, None))
    }

    /// The bytes that the request of this task holds until it is answered.
    fn held_by_current_request(&self) -> usize {
        let Ok(kept) = KEPT.try_with(Kept::clone) else { return 0 };
        let mut ids: Vec<u64> = kept.reservations().iter().map(|held| held.id).collect();
        ids.push(kept.body_id);
        let ledger = self.ledger();
        ids.iter().filter_map(|id| ledger.entries.get(id)).map(|entry| entry.bytes).sum()
    }

    /// The limit on total memory use that applies to a request of size `bytes`.
    fn bytes_max(&self, bytes: usize) -> usize {
        if bytes <= SMALL_BYTES { self.0.bytes_max } else { self.0.bytes_max / 4 * 3 }
    }

    fn full(&self) -> Error {
        self.0.hits.note("gateway.memory_bytes_max");
        let message = "this node has reached its memory limit for requests and answers (gateway.memory_bytes_max); \
                       try again, ask another node or send smaller batches";
        Error::overloaded(message, self.0.retry_after_ms)
    }

    /// Cuts the clients that have kept the server waiting for too long.
    pub(crate) fn sweep(&self) {
        let patience = self.0.patience;
        let mut ledger = self.ledger();
        let is_over = |entry: &Entry| {
            let Some(client) = &entry.client else { return false };
            let waited = entry.since.elapsed();
            let is_still = waited.min(client.moved().elapsed()) >= patience;
            is_still || waited >= patience + Duration::from_secs((entry.bytes / RATE) as u64)
        };
        let over: Vec<u64> = ledger.entries.iter().filter(|(_, entry)| is_over(entry)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| ledger.cut(id, "slow"));
        metrics::gauge!("docent_gateway_memory_bytes").set(ledger.used as f64);
    }
}

impl Ledger {
    /// Whether `bytes` more fit into `bytes_max`, after those were cut that hold most and keep the server waiting: others than the entry `own`.
    fn make_room(&mut self, bytes: usize, bytes_max: usize, own: u64) -> bool {
        while self.used.saturating_add(bytes) > bytes_max {
            let is_waited_for =
                |entry: &Entry| entry.client.is_some() && entry.bytes > 0 && entry.since.elapsed() >= GRACE;
            let waited_for = self.entries.iter().filter(|(id, entry)| **id != own && is_waited_for(entry));
            let Some((id, _)) = waited_for.max_by_key(|(_, entry)| entry.bytes) else { return false };
            let id = *id;
            self.cut(id, "memory");
        }
        true
    }

    /// Its bytes count as free at once: they go with the connection.
    fn cut(&mut self, id: u64, reason: &'static str) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.used -= entry.bytes;
        if let Some(client) = entry.client {
            metrics::counter!("docent_connections_cut_total", "port" => "query", "reason" => reason).increment(1);
            client.cut();
        }
    }
}

impl Held {
    /// Holds on until the answer to the request of this task is counted; without a client, until now.
    pub(crate) fn keep(self) {
        let _alone = KEPT.try_with(|kept| kept.reservations().push(self));
    }

    /// Holds `bytes` more.
    ///
    /// # Errors
    /// `Overloaded`: there is no room.
    pub(crate) fn grow(&self, bytes: usize) -> Result<()> {
        if self.try_grow(bytes, usize::MAX) { Ok(()) } else { Err(self.memory.full()) }
    }

    /// Waits until a body that has arrived may be decoded into about `bytes`.
    ///
    /// Decoded requests fill at most half of the budget, so that further bodies can arrive. Beyond that, one request at
    /// a time gets the returned permit instead of room, and must hold it until it is answered. Without this overdraft
    /// the waiting bodies could fill the budget and wait for each other, and a request larger than the budget would
    /// never be served.
    ///
    /// # Errors
    /// `Overloaded` after waiting for `gateway.patience_ms`.
    pub(crate) async fn grow_for_decoding(&self, bytes: usize) -> Result<Option<OwnedSemaphorePermit>> {
        if bytes <= SMALL_DECODED_BYTES {
            self.try_grow(bytes, usize::MAX);
            return Ok(None);
        }
        let shared = &self.memory.0;
        let deadline = Deadline::after(shared.patience);
        let mut overdraft = std::pin::pin!(shared.overdraft.clone().acquire_owned());
        while !self.try_grow(bytes, shared.bytes_max / 2) {
            tokio::select! {
                biased;
                permit = &mut overdraft => return Ok(permit.ok()),
                _ = tokio::time::timeout(LOOK, shared.freed.notified()) => {}
            }
            if deadline.is_over() {
                return Err(self.memory.full());
            }
        }
        Ok(None)
    }

    /// Holds `bytes` more if there is room. Unless the request is small, the total must also stay within `used_max`.
    fn try_grow(&self, bytes: usize, used_max: usize) -> bool {
        let mut ledger = self.memory.ledger();
        let total = bytes + ledger.entries.get(&self.id).map_or(0, |entry| entry.bytes);
        let mut limit = self.memory.bytes_max(total);
        if total > SMALL_BYTES {
            limit = limit.min(used_max);
        }
        // No client is cut off for a request that would not fit anyway.
        if total > limit || !ledger.make_room(bytes, limit, self.id) {
            return false;
        }
        // One that was cut meanwhile goes with its connection.
        if let Some(entry) = ledger.entries.get_mut(&self.id) {
            entry.bytes += bytes;
            ledger.used += bytes;
        }
        true
    }

    /// Gives back what is held beyond `bytes`.
    pub(crate) fn shrink_to(&self, bytes: usize) {
        let mut ledger = self.memory.ledger();
        let Some(entry) = ledger.entries.get_mut(&self.id) else { return };
        let excess = entry.bytes.saturating_sub(bytes);
        entry.bytes -= excess;
        ledger.used -= excess;
        drop(ledger);
        self.memory.0.freed.notify_one();
    }

    /// Holds nothing any more, while the client is waited for still.
    pub(crate) fn release(&self) {
        let mut ledger = self.memory.ledger();
        let held = ledger.entries.get_mut(&self.id).map_or(0, |entry| std::mem::take(&mut entry.bytes));
        ledger.used -= held;
    }

    fn wait_for(&self, client: &Connection) {
        if let Some(entry) = self.memory.ledger().entries.get_mut(&self.id) {
            (entry.client, entry.since) = (Some(client.clone()), Instant::now());
        }
    }

    /// The client has sent everything: from now on the server is waited for.
    pub(crate) fn arrived(&self) {
        if let Some(entry) = self.memory.ledger().entries.get_mut(&self.id) {
            entry.client = None;
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut ledger = self.memory.ledger();
        if let Some(entry) = ledger.entries.remove(&self.id) {
            ledger.used -= entry.bytes;
            drop(ledger);
            self.memory.0.freed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::net::{Net, Tcp};
    use docent_runtime::port::{Limits, Port};
    use docent_types::Kind;
    use futures::FutureExt;

    const LONG: Duration = Duration::from_secs(600);

    fn memory() -> Memory {
        Memory::new(4 << 20, LONG, 100, Hits::default())
    }

    async fn connection() -> Connection {
        let listener = Tcp.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let mut port = Port::new("test", listener, Limits { guests_max: 9, begin: LONG, idle: LONG });
        let (accepted, _socket) = tokio::join!(port.accept(), Tcp.connect(&addr));
        accepted.connection().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_reads_makes_room_for_others() {
        let (memory, client) = (memory(), connection().await);
        let unread = memory.send(3 << 20, &client);
        let body = memory.receive(&client);
        assert_eq!(body.grow(1 << 20).unwrap_err().kind, Kind::Overloaded, "it may yet be read");
        assert!(body.grow(SMALL_BYTES).is_ok(), "small requests have room of their own");
        tokio::time::advance(GRACE).await;
        assert!(body.grow(1 << 20).is_ok());
        drop(unread);
        assert_eq!(memory.ledger().used, (1 << 20) + SMALL_BYTES);
        drop(body);
        assert_eq!(memory.ledger().used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_begins_to_read_is_counted_from_when_it_is_made() {
        let (memory, client) = (memory(), connection().await);
        let soon = Deadline::after(LONG);
        let (known, unknown) = (Kept::default(), Kept::default());
        for kept in [&known, &unknown] {
            kept.during(async { memory.reserve(1 << 20, soon).await.unwrap().keep() }).await;
        }
        known.answered(&memory, 1 << 19, &client);
        unknown.answered(&memory, 0, &client);
        assert_eq!(memory.ledger().used, (1 << 20) + (1 << 19));
        tokio::time::advance(GRACE).await;
        assert!(memory.reserve(3 << 20, soon).await.is_ok(), "both made room");
    }

    #[tokio::test(start_paused = true)]
    async fn half_a_body_is_not_waited_for_for_ever() {
        let (memory, client) =
            (Memory::new(4 << 20, Duration::from_secs(10), 100, Hits::default()), connection().await);
        let (half, whole) = (memory.receive(&client), memory.receive(&client));
        half.grow(1_000).unwrap();
        whole.grow(1_000).unwrap();
        whole.arrived();
        tokio::time::advance(Duration::from_secs(9)).await;
        memory.sweep();
        assert_eq!(memory.ledger().used, 2_000);
        tokio::time::advance(Duration::from_secs(1)).await;
        memory.sweep();
        assert_eq!(memory.ledger().used, 1_000, "the server's own time is not the client's");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_never_waits_for_memory_that_it_holds_itself() {
        let memory = memory();
        let deadline = Deadline::after(LONG);
        let body = memory.receive(&connection().await);
        body.grow(1_000).unwrap();
        body.arrived();
        let request = async {
            memory.reserve(2 << 20, deadline).await.unwrap().keep();
            memory.reserve(2 << 20, deadline).await.unwrap().keep();
            assert_eq!(memory.ledger().used, 3 << 20, "the second reservation got what was left");
            memory.reserve(2 << 20, deadline).await.err().unwrap()
        };
        let error = Kept::for_request(&body).during(request).now_or_never().expect("it must not wait");
        assert_eq!(error.kind, Kind::Invalid);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_too_large_for_the_budget_are_decoded_one_at_a_time() {
        let memory = memory();
        let client = connection().await;
        let [fitting, first, second, small] = [(); 4].map(|()| memory.receive(&client));
        assert!(fitting.grow_for_decoding(1 << 20).await.unwrap().is_none());
        assert_eq!(memory.ledger().used, 1 << 20);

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
        assert_eq!(none.err().unwrap().kind, Kind::Overloaded);
        assert!(memory.reserve((4 << 20) / SMALL_ANSWER, soon).await.is_ok(), "a usual answer has room still");
        let (second, ()) = tokio::join!(memory.reserve(1 << 20, soon), async { drop(first) });
        assert!(second.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn many_that_wait_for_room_do_not_take_every_place() {
        let (memory, soon) = (memory(), Deadline::after(LONG));
        let _all = memory.reserve(usize::MAX, soon).await.unwrap();
        let mut waits: Vec<_> = (0..=WAITING_MAX).map(|_| Box::pin(memory.reserve(1 << 20, soon))).collect();
        let refused = waits.iter_mut().filter_map(|wait| wait.as_mut().now_or_never());
        let refused: Vec<Kind> = refused.map(|outcome| outcome.err().unwrap().kind).collect();
        assert_eq!(refused, [Kind::Overloaded], "the one beyond");
    }
}

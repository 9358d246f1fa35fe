//! The slots, memory and queues of a query port, which exist once for each class of callers.
//!
//! Anybody can get a page's credentials, so nothing that such a request holds may be missing for the backend's.

use super::Gateway;
use crate::admission::decoding_queue::DecodingQueue;
use crate::admission::large_body_queue::LargeBodyQueue;
use crate::admission::long_list_queue::LongListQueue;
use crate::admission::memory_budget::MemoryBudget;
use crate::admission::shares::CollectionPermitPool;
use crate::admission::slot_queue::{SlotLimits, SlotQueue};
pub use crate::caller_class::CallerClass;
use crate::settings::GatewaySettings;
use crate::state::held_lists::HeldLists;
use docent_runtime::{Deadline, RecentAlerts};
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{Error, ErrorKind, Result, ShardId, UserId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The name under which the status reports any limit of the public pool.
pub(super) const PUBLIC_LIMIT_NAME: &str = "the limits for callers without a secret key";
/// Enough memory for a request of the maximum size.
const MIN_PUBLIC_MEMORY_BYTES: usize = 2 * MAX_REQUEST_BYTES;
/// The most events from browsers that are being written. At their largest they fill a sixth of a shard's log queue.
const MAX_PUBLIC_EVENTS_IN_FLIGHT: usize = 1_000;
/// The most queries, and the most writes, that wait for a slot: one for each connection of a default port.
const MAX_WAITING_REQUESTS: usize = 4_096;
/// The most requests that have given up their slots to wait for a deferred write.
const MAX_DEFERRED_REQUESTS: usize = 1_024;

/// Returns the memory for the requests of callers without a secret key, given that for the backend's.
pub fn public_memory_bytes(backend_bytes: usize) -> usize {
    (backend_bytes / 4).max(MIN_PUBLIC_MEMORY_BYTES)
}

/// The resources of one class of callers.
pub struct AdmissionPool {
    pub memory_budget: MemoryBudget,
    pub large_body_queue: LargeBodyQueue,
    /// The backend has none, and may decode on all processors.
    pub decoding_queue: Option<DecodingQueue>,
    pub held_lists: HeldLists,
    pub(crate) deferred_requests: CollectionPermitPool,
    pub(super) query_slots: SlotQueue,
    pub(super) long_lists: LongListQueue,
    pub(super) write_slots: SlotQueue,
    /// Restrictions do not wait behind other writes.
    pub(super) restriction_slots: SlotQueue,
}

impl AdmissionPool {
    pub(super) fn new(class: CallerClass, settings: &GatewaySettings, alerts: RecentAlerts) -> AdmissionPool {
        let (memory_bytes, limit_name) = match class {
            CallerClass::Backend => (settings.memory_bytes_max, "gateway.memory_bytes_max"),
            CallerClass::Public => (public_memory_bytes(settings.memory_bytes_max), PUBLIC_LIMIT_NAME),
        };
        let stall_timeout = Duration::from_millis(settings.stall_timeout_ms);
        let decoding_queue = DecodingQueue::new(parallelism(settings) / 2, settings.retry_after_ms);
        AdmissionPool {
            memory_budget: MemoryBudget::new(memory_bytes, stall_timeout, settings.retry_after_ms, alerts, limit_name),
            large_body_queue: LargeBodyQueue::default(),
            decoding_queue: (class == CallerClass::Public).then_some(decoding_queue),
            held_lists: HeldLists::default(),
            deferred_requests: CollectionPermitPool::new(MAX_DEFERRED_REQUESTS),
            query_slots: new_slot_queue(settings.in_flight_max, settings.active_queries_max),
            long_lists: LongListQueue::new(settings.large_queries_in_flight_max),
            // Concurrent writes share messages and syncs, so all of them may be active.
            write_slots: new_slot_queue(settings.writes_in_flight_max, settings.writes_in_flight_max),
            restriction_slots: new_slot_queue(settings.writes_in_flight_max, settings.writes_in_flight_max),
        }
    }
}

/// Work that a request hands to shards.
#[derive(Clone, Copy, Debug)]
pub enum ShardWork {
    /// A read at this shard's leader.
    LeaderRead(ShardId),
    /// A read that any replicas can serve, such as a search of all item shards.
    ReplicaRead,
    /// A write of this many events.
    EventWrite(usize),
}

/// Limits the [`ShardWork`] of browsers. Shards do not know the callers and serve them in order, so the excess has to
/// wait at the gateway, where the backend's requests can pass it.
pub(super) struct ShardWorkLimiter {
    /// Each shard has its own permits, so that one without a leader delays no other.
    leader_reads: Mutex<BTreeMap<ShardId, Arc<Semaphore>>>,
    max_reads_per_leader: usize,
    replica_reads: Arc<Semaphore>,
    events: Arc<Semaphore>,
}

impl ShardWorkLimiter {
    pub(super) fn new(settings: &GatewaySettings) -> ShardWorkLimiter {
        ShardWorkLimiter {
            leader_reads: Mutex::default(),
            max_reads_per_leader: 4 * parallelism(settings),
            replica_reads: Arc::new(Semaphore::new(8 * parallelism(settings))),
            events: Arc::new(Semaphore::new(MAX_PUBLIC_EVENTS_IN_FLIGHT)),
        }
    }

    fn leader_read_permits(&self, shard: ShardId) -> Arc<Semaphore> {
        let mut by_shard = self.leader_reads.lock();
        by_shard.entry(shard).or_insert_with(|| Arc::new(Semaphore::new(self.max_reads_per_leader))).clone()
    }

    /// Returns `None` if no permit becomes free within half of the time. A call that started later could time out, and
    /// make a healthy node suspect for all callers.
    async fn acquire(&self, work: ShardWork, deadline: Deadline) -> Option<OwnedSemaphorePermit> {
        let (permits, count) = match work {
            ShardWork::LeaderRead(shard) => (self.leader_read_permits(shard), 1),
            ShardWork::ReplicaRead => (self.replica_reads.clone(), 1),
            ShardWork::EventWrite(count) => (self.events.clone(), count.min(MAX_PUBLIC_EVENTS_IN_FLIGHT) as u32),
        };
        tokio::time::timeout(deadline.remaining() / 2, permits.acquire_many_owned(count)).await.ok()?.ok()
    }
}

impl Gateway {
    /// Returns the resources of a class of callers, whoever this handle acts for.
    pub fn pool(&self, class: CallerClass) -> &AdmissionPool {
        match class {
            CallerClass::Backend => &self.inner.backend_pool,
            CallerClass::Public => &self.inner.public_pool,
        }
    }

    /// Returns the resources of both classes.
    pub fn pools(&self) -> [&AdmissionPool; 2] {
        [&self.inner.backend_pool, &self.inner.public_pool]
    }

    pub(super) fn caller_pool(&self) -> &AdmissionPool {
        self.pool(self.caller_class())
    }

    pub(crate) fn caller_class(&self) -> CallerClass {
        if self.principal.is_browser() { CallerClass::Public } else { CallerClass::Backend }
    }

    /// Waits until the caller may hand `work` to the shards. The backend needs no permit, and never waits.
    ///
    /// # Errors
    /// `DeadlineExceeded`, as if the shard had not responded in time.
    pub async fn acquire_shard_permit(
        &self,
        work: ShardWork,
        deadline: Deadline,
    ) -> Result<Option<OwnedSemaphorePermit>> {
        if !self.principal.is_browser() {
            return Ok(None);
        }
        // The future is boxed, so that it does not enlarge those of the backend's requests.
        let permit = Box::pin(self.context.public_shard_work.acquire(work, deadline)).await;
        if permit.is_none() {
            self.inner.recent_alerts.record_limit_reached(PUBLIC_LIMIT_NAME);
            return Err(Error::new(ErrorKind::DeadlineExceeded, "timed out behind other requests of browsers"));
        }
        Ok(permit)
    }

    /// Queues a served list for storage, and returns false if the queue is full. Browsers have their own part of it.
    pub fn enqueue_recommendation(
        &self,
        destination: ShardId,
        user_id: UserId,
        recommendation: StoredRecommendation,
        is_from_browser: bool,
    ) -> bool {
        let class = if is_from_browser { CallerClass::Public } else { CallerClass::Backend };
        self.write_queue().push_list(class, destination, user_id, recommendation)
    }
}

/// Returns the number from which the limits on processor time derive. By default it is half of the processors.
fn parallelism(settings: &GatewaySettings) -> usize {
    settings.large_queries_in_flight_max.clamp(2, 1_024)
}

/// Creates a queue. With a `max_active` of 0, which a node replaces by its default, only `max_running` applies.
fn new_slot_queue(max_running: usize, max_active: usize) -> SlotQueue {
    let max_running = max_running.max(1);
    let max_active = if max_active == 0 { max_running } else { max_active };
    SlotQueue::new(SlotLimits { max_running, max_active, max_waiting: MAX_WAITING_REQUESTS })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    #[tokio::test(start_paused = true)]
    async fn reads_that_wait_for_one_shard_delay_no_other_work() {
        let limiter = ShardWorkLimiter::new(&GatewaySettings::default());
        let acquire = |work| limiter.acquire(work, Deadline::after(Duration::from_secs(1)));
        let read = |index| ShardWork::LeaderRead(ShardId::in_default_collection(Keyspace::Users, index));
        let mut permits = Vec::new();
        while let Some(permit) = acquire(read(0)).await {
            permits.push(permit);
        }
        assert_eq!(permits.len(), 8);
        for work in [read(1), ShardWork::ReplicaRead, ShardWork::EventWrite(usize::MAX)] {
            assert!(acquire(work).await.is_some(), "{work:?}");
        }
    }
}

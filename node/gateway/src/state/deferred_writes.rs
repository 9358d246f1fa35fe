//! The bounded queue of the events and served lists that wait for the next round of writes.
//! See `docs/design/replication.md#deferred-writes`.

use crate::caller_class::CallerClass;
use docent_proto::internal::shard::ShardResponse;
use docent_runtime::Deadline;
use docent_types::event::Event;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{Result, ShardId, UserId, codec};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use tokio::sync::{Notify, oneshot, watch};

/// The most encoded bytes that one class of callers may have queued or in flight. A collection gets half of them, and a
/// shard a quarter, so that one without a leader cannot fill the queue.
const MAX_BYTES_PER_CLASS: usize = 8 << 20;
/// A record takes about this many times its encoded size in memory.
const MEMORY_FACTOR: usize = 3;
/// The memory for both classes, unless the node's memory budget lowers it.
pub const MAX_BYTES: usize = 2 * MEMORY_FACTOR * MAX_BYTES_PER_CLASS;
/// A round is full with this many events and lists. More would save little, and would hold connections and the
/// browsers' permits for events.
const FULL_ROUND_RECORDS: usize = 256;
/// A round is also full with this many encoded bytes, and no log entry of deferred events is larger.
const FULL_ROUND_BYTES: usize = 256 << 10;
/// An append with more encoded bytes is worth a log entry of its own.
const MAX_APPEND_BYTES: usize = 32 << 10;

type ReservedBytes = BTreeMap<(CallerClass, ShardId), usize>;

/// The queue that all collections of a node share.
#[derive(Default)]
pub struct DeferredWriteQueue {
    /// Replaces [`MAX_BYTES_PER_CLASS`].
    max_bytes_per_class: OnceLock<usize>,
    next_round: Mutex<WriteRound>,
    round_filled: Notify,
    reserved: watch::Sender<ReservedBytes>,
}

/// The writes that are sent at the same moment.
#[derive(Default)]
pub(crate) struct WriteRound {
    pub(crate) appends: Vec<AppendBatch>,
    pub(crate) lists: BTreeMap<ShardId, ListBatch>,
    record_count: usize,
    bytes: usize,
}

/// The appends that become one log entry.
pub(crate) struct AppendBatch {
    pub(crate) shard: ShardId,
    pub(crate) appends: Vec<DeferredAppend>,
    /// Browsers' events have a lower limit on stored bytes, which must not fail those of the backend.
    has_browser_events: bool,
    bytes: usize,
}

/// One request's events for one shard.
pub(crate) struct DeferredAppend {
    pub(crate) events: Vec<Event>,
    pub(crate) deadline: Deadline,
    pub(crate) result_sender: oneshot::Sender<Result<ShardResponse>>,
    _reservation: QueueReservation,
}

/// The served lists for one shard.
#[derive(Default)]
pub(crate) struct ListBatch {
    pub(crate) lists: Vec<(UserId, StoredRecommendation)>,
    pub(crate) reservations: Vec<QueueReservation>,
}

/// A part of the queue's capacity, which is free again when this is dropped.
pub(crate) struct QueueReservation {
    reserved: watch::Sender<ReservedBytes>,
    key: (CallerClass, ShardId),
    bytes: usize,
}

impl Drop for QueueReservation {
    fn drop(&mut self) {
        self.reserved.send_if_modified(|reserved| {
            let bytes = reserved.entry(self.key).or_default();
            *bytes -= self.bytes;
            if *bytes == 0 {
                reserved.remove(&self.key);
            }
            reserved.is_empty()
        });
    }
}

impl WriteRound {
    fn is_full(&self) -> bool {
        self.record_count >= FULL_ROUND_RECORDS || self.bytes >= FULL_ROUND_BYTES
    }
}

impl DeferredWriteQueue {
    /// Limits the memory of the whole queue. Call it once, before the first write.
    pub fn set_max_bytes(&self, max_bytes: usize) {
        self.max_bytes_per_class.get_or_init(|| max_bytes / (2 * MEMORY_FACTOR));
    }

    /// Estimates the memory of the writes that are queued or in flight.
    pub fn used_bytes(&self) -> usize {
        MEMORY_FACTOR * self.reserved.borrow().values().sum::<usize>()
    }

    /// Queues events, and returns the receiver of their result. Returns `None` if they are large or the queue is full.
    pub(crate) fn push_append(
        &self,
        class: CallerClass,
        shard: ShardId,
        events: &[Event],
        deadline: Deadline,
    ) -> Option<oneshot::Receiver<Result<ShardResponse>>> {
        let bytes = codec::encoded_len(&events);
        if bytes > MAX_APPEND_BYTES {
            return None;
        }
        let reservation = self.reserve(class, shard, bytes)?;
        let (result_sender, result) = oneshot::channel();
        let append = DeferredAppend { events: events.to_vec(), deadline, result_sender, _reservation: reservation };
        let has_browser_events = events.iter().any(Event::has_browser_mark);

        let mut round = self.next_round.lock();
        let latest_batch = round
            .appends
            .iter_mut()
            .rfind(|batch| batch.shard == shard && batch.has_browser_events == has_browser_events);
        match latest_batch {
            Some(batch) if batch.bytes + bytes <= FULL_ROUND_BYTES => {
                batch.bytes += bytes;
                batch.appends.push(append);
            }
            _ => round.appends.push(AppendBatch { shard, appends: vec![append], has_browser_events, bytes }),
        }
        self.record_growth(&mut round, events.len(), bytes);
        Some(result)
    }

    /// Queues a served list. Returns false if the queue is full.
    pub(crate) fn push_list(
        &self,
        class: CallerClass,
        shard: ShardId,
        user_id: UserId,
        list: StoredRecommendation,
    ) -> bool {
        let entry = (user_id, list);
        let bytes = codec::encoded_len(&entry);
        let Some(reservation) = self.reserve(class, shard, bytes) else { return false };
        let mut round = self.next_round.lock();
        let batch = round.lists.entry(shard).or_default();
        batch.lists.push(entry);
        batch.reservations.push(reservation);
        self.record_growth(&mut round, 1, bytes);
        true
    }

    fn reserve(&self, class: CallerClass, shard: ShardId, bytes: usize) -> Option<QueueReservation> {
        let key = (class, shard);
        let class_bytes = *self.max_bytes_per_class.get_or_init(|| MAX_BYTES_PER_CLASS);
        let is_reserved = self.reserved.send_if_modified(|reserved| {
            let fits = bytes <= free_bytes(reserved, class_bytes, class, shard);
            if fits {
                *reserved.entry(key).or_default() += bytes;
            }
            fits
        });
        is_reserved.then(|| QueueReservation { reserved: self.reserved.clone(), key, bytes })
    }

    fn record_growth(&self, round: &mut WriteRound, record_count: usize, bytes: usize) {
        let was_full = round.is_full();
        round.record_count += record_count;
        round.bytes += bytes;
        if round.is_full() && !was_full {
            self.round_filled.notify_one();
        }
    }

    /// Removes all queued writes. They count towards the limits until they are dropped.
    pub(crate) fn take_round(&self) -> WriteRound {
        std::mem::take(&mut *self.next_round.lock())
    }

    pub(crate) async fn wait_for_full_round(&self) {
        self.round_filled.notified().await;
    }

    /// Waits until no write is queued or in flight.
    pub(crate) async fn wait_until_idle(&self) {
        let mut reserved = self.reserved.subscribe();
        // This cannot fail, because `self` holds a sender.
        let _ = reserved.wait_for(|reserved| reserved.is_empty()).await;
    }
}

/// Returns how many more bytes a class of callers may queue for a shard.
fn free_bytes(reserved: &ReservedBytes, class_bytes: usize, class: CallerClass, shard: ShardId) -> usize {
    let mut free_in_class = class_bytes;
    let mut free_in_collection = class_bytes / 2;
    for ((_, other), bytes) in reserved.iter().filter(|((other, _), _)| *other == class) {
        free_in_class -= bytes;
        if other.collection == shard.collection {
            free_in_collection -= bytes;
        }
    }
    let free_in_shard = class_bytes / 4 - reserved.get(&(class, shard)).copied().unwrap_or(0);
    free_in_class.min(free_in_collection).min(free_in_shard)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{CollectionId, Keyspace};
    use futures::FutureExt;

    fn shard(index: u16) -> ShardId {
        ShardId::in_default_collection(Keyspace::Users, index)
    }

    /// Queues a list of slightly more than `bytes`.
    fn push(queue: &DeferredWriteQueue, class: CallerClass, shard: ShardId, bytes: usize) -> bool {
        let list = StoredRecommendation {
            recommendation_id: "r".repeat(bytes),
            timestamp_ms: 0,
            version: 1,
            scenario: None,
            items: Vec::new(),
            is_shown: true,
            prediction: None,
            context: Default::default(),
        };
        queue.push_list(class, shard, UserId::new("u").unwrap(), list)
    }

    #[test]
    fn the_queue_is_bounded_for_each_shard_collection_and_class_until_its_writes_have_ended() {
        let queue = DeferredWriteQueue::default();
        let fill = |class, shard| (0..10).filter(|_| push(&queue, class, shard, MAX_BYTES_PER_CLASS / 17)).count();
        assert_eq!([0, 1, 2].map(|index| fill(CallerClass::Public, shard(index))), [4, 4, 0]);
        assert_eq!(fill(CallerClass::Backend, shard(0)), 4);
        let foreign_shards = [1, 2, 3].map(|id| ShardId { collection: CollectionId(id), ..shard(0) });
        assert_eq!(foreign_shards.map(|shard| fill(CallerClass::Public, shard)), [4, 4, 0]);

        let round = queue.take_round();
        assert_eq!(fill(CallerClass::Public, shard(0)), 0);
        assert!(queue.wait_until_idle().now_or_never().is_none());
        drop(round);
        assert!(queue.wait_until_idle().now_or_never().is_some());
        assert_eq!(fill(CallerClass::Public, shard(0)), 4);
    }

    #[test]
    fn only_a_full_round_leaves_early() {
        let queue = DeferredWriteQueue::default();
        for _ in 0..FULL_ROUND_RECORDS {
            assert!(queue.wait_for_full_round().now_or_never().is_none());
            assert!(push(&queue, CallerClass::Backend, shard(0), 1));
        }
        assert!(queue.wait_for_full_round().now_or_never().is_some());
    }
}

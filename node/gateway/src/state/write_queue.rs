//! The bounded queue of the events and served lists that wait for a round of writes.
//! See `docs/design/replication.md#deferred-writes`.

use crate::caller_class::CallerClass;
use docent_runtime::Deadline;
use docent_types::event::{Event, EventOutcome};
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{LogPosition, Result, ShardId, UserId, codec};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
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
/// A round is also full with this many encoded bytes, and no shared log entry of events is larger.
const FULL_ROUND_BYTES: usize = 256 << 10;
/// An append with more encoded bytes is worth a log entry of its own.
pub(crate) const MAX_APPEND_BYTES: usize = 32 << 10;
/// A collection becomes busy with more unfinished small appends than this. With fewer, few would share a shard.
const MAX_QUIET_APPENDS: usize = 8;
/// The time for which it then stays busy, because at the end of a round hardly any append is unfinished.
const BUSY_PERIOD: Duration = Duration::from_millis(100);

/// The position of an append's log entry, and exactly one outcome for each of its events.
pub(crate) type AppendResult = Result<(LogPosition, Vec<EventOutcome>)>;

/// How long a write may wait for others. A log entry leaves with the shortest linger of its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Linger {
    /// About a millisecond, for the events of a busy collection.
    Short,
    /// Up to a second, for served lists and for events with `defer`.
    Long,
}

type ReservedBytes = BTreeMap<(CallerClass, ShardId), usize>;

/// The queue that all collections of a node share.
#[derive(Default)]
pub struct WriteQueue {
    /// Replaces [`MAX_BYTES_PER_CLASS`].
    max_bytes_per_class: OnceLock<usize>,
    next_round: Mutex<WriteRound>,
    round_filled: Notify,
    short_linger_started: Notify,
    has_writer: AtomicBool,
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
    appends: Vec<QueuedAppend>,
    linger: Linger,
    /// Browsers' events have a lower limit on stored bytes, which must not fail those of the backend.
    has_browser_events: bool,
    bytes: usize,
}

/// One request's events for one shard.
struct QueuedAppend {
    events: Vec<Event>,
    /// It stays when the events are taken.
    event_count: usize,
    linger: Linger,
    deadline: Deadline,
    result_sender: oneshot::Sender<AppendResult>,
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

impl AppendBatch {
    /// Drops the appends that must not start any more, and returns the events and the earliest deadline of the others.
    pub(crate) fn take_wanted_events(&mut self) -> Option<(Vec<Event>, Deadline)> {
        // A write must not start after its caller has given up, for example when the process was paused. A deferred one
        // whose client has left is still sent, because a page may close while its events wait.
        self.appends.retain(|append| {
            !append.deadline.has_passed() && (append.linger == Linger::Long || !append.result_sender.is_closed())
        });
        let deadline = self.appends.iter().map(|append| append.deadline).min()?;
        let events = self.appends.iter_mut().flat_map(|append| std::mem::take(&mut append.events));
        Some((events.collect(), deadline))
    }

    /// Gives each append its part of the result for the events of [`Self::take_wanted_events`].
    pub(crate) fn respond(self, mut result: AppendResult) {
        for append in self.appends {
            let own_result = match &mut result {
                Ok((position, outcomes)) => Ok((*position, outcomes.drain(..append.event_count).collect())),
                Err(error) => Err(error.clone()),
            };
            // Sending fails if the client has left.
            let _ = append.result_sender.send(own_result);
        }
    }
}

impl WriteQueue {
    /// Notes that a task sends the rounds. Until then, appends must not count on a short linger.
    pub(crate) fn register_writer(&self) {
        self.has_writer.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_writer(&self) -> bool {
        self.has_writer.load(Ordering::Relaxed)
    }

    /// Limits the memory of the whole queue. Call it once, before the first write.
    pub fn set_max_bytes(&self, max_bytes: usize) {
        self.max_bytes_per_class.get_or_init(|| max_bytes / (2 * MEMORY_FACTOR));
    }

    /// Estimates the memory of the writes that are queued or in flight.
    pub fn used_bytes(&self) -> usize {
        MEMORY_FACTOR * self.reserved.borrow().values().sum::<usize>()
    }

    /// Queues events with their estimated size, and returns the receiver of their result.
    /// Returns `None` if the queue is full.
    pub(crate) fn push_append(
        &self,
        class: CallerClass,
        shard: ShardId,
        events: &[Event],
        bytes: usize,
        linger: Linger,
        deadline: Deadline,
    ) -> Option<oneshot::Receiver<AppendResult>> {
        let _reservation = self.reserve(class, shard, bytes)?;
        let (result_sender, result) = oneshot::channel();
        let event_count = events.len();
        let append =
            QueuedAppend { events: events.to_vec(), event_count, linger, deadline, result_sender, _reservation };
        let has_browser_events = events.iter().any(Event::has_browser_mark);

        let mut round = self.next_round.lock();
        let latest_batch = round
            .appends
            .iter_mut()
            .rfind(|batch| batch.shard == shard && batch.has_browser_events == has_browser_events);
        match latest_batch {
            Some(batch) if batch.bytes + bytes <= FULL_ROUND_BYTES => {
                batch.bytes += bytes;
                batch.linger = batch.linger.min(linger);
                batch.appends.push(append);
            }
            _ => round.appends.push(AppendBatch { shard, appends: vec![append], linger, has_browser_events, bytes }),
        }
        self.record_growth(&mut round, event_count, bytes);
        if linger == Linger::Short {
            self.short_linger_started.notify_one();
        }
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

    /// Removes the log entries that may linger no longer than this. They count towards the limits until they are dropped.
    pub(crate) fn take_round(&self, linger: Linger) -> WriteRound {
        let mut queued = self.next_round.lock();
        if linger == Linger::Long {
            return std::mem::take(&mut *queued);
        }
        let appends = Vec::from_iter(queued.appends.extract_if(.., |batch| batch.linger == Linger::Short));
        for batch in &appends {
            queued.record_count -= batch.appends.iter().map(|append| append.event_count).sum::<usize>();
            queued.bytes -= batch.bytes;
        }
        WriteRound { appends, ..WriteRound::default() }
    }

    pub(crate) async fn wait_for_short_linger(&self) {
        self.short_linger_started.notified().await;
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

/// Decides whether one collection's appends linger. Those of a quiet one never wait behind another's.
#[derive(Default)]
pub(crate) struct AppendLoad(Mutex<AppendLoadState>);

#[derive(Default)]
struct AppendLoadState {
    unfinished_count: usize,
    busy_until: Option<Deadline>,
}

/// A guard that counts one small append towards its collection's load until the guard is dropped.
pub(crate) struct UnfinishedAppend<'a> {
    load: &'a AppendLoad,
    pub(crate) is_collection_busy: bool,
}

impl AppendLoad {
    pub(crate) fn start_append(&self) -> UnfinishedAppend<'_> {
        let mut load = self.0.lock();
        load.unfinished_count += 1;
        if load.unfinished_count > MAX_QUIET_APPENDS {
            load.busy_until = Some(Deadline::after(BUSY_PERIOD));
        }
        UnfinishedAppend { load: self, is_collection_busy: load.busy_until.is_some_and(|end| !end.has_passed()) }
    }
}

impl Drop for UnfinishedAppend<'_> {
    fn drop(&mut self) {
        self.load.0.lock().unfinished_count -= 1;
    }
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
    fn push(queue: &WriteQueue, class: CallerClass, shard: ShardId, bytes: usize) -> bool {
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
        let queue = WriteQueue::default();
        let fill = |class, shard| (0..10).filter(|_| push(&queue, class, shard, MAX_BYTES_PER_CLASS / 17)).count();
        assert_eq!([0, 1, 2].map(|index| fill(CallerClass::Public, shard(index))), [4, 4, 0]);
        assert_eq!(fill(CallerClass::Backend, shard(0)), 4);
        let foreign_shards = [1, 2, 3].map(|id| ShardId { collection: CollectionId(id), ..shard(0) });
        assert_eq!(foreign_shards.map(|shard| fill(CallerClass::Public, shard)), [4, 4, 0]);

        let round = queue.take_round(Linger::Long);
        assert_eq!(fill(CallerClass::Public, shard(0)), 0);
        assert!(queue.wait_until_idle().now_or_never().is_none());
        drop(round);
        assert!(queue.wait_until_idle().now_or_never().is_some());
        assert_eq!(fill(CallerClass::Public, shard(0)), 4);
    }

    #[test]
    fn only_a_full_round_leaves_early() {
        let queue = WriteQueue::default();
        for _ in 0..FULL_ROUND_RECORDS {
            assert!(queue.wait_for_full_round().now_or_never().is_none());
            assert!(push(&queue, CallerClass::Backend, shard(0), 1));
        }
        assert!(queue.wait_for_full_round().now_or_never().is_some());
    }

    fn append(queue: &WriteQueue, index: u16, linger: Linger, timeout_s: u64) -> oneshot::Receiver<AppendResult> {
        let deadline = Deadline::after(Duration::from_secs(timeout_s));
        queue.push_append(CallerClass::Backend, shard(index), &[], 1, linger, deadline).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_leaves_with_the_shortest_linger_of_its_appends_and_takes_no_other_entry_along() {
        let queue = WriteQueue::default();
        let _deferred = [0, 1].map(|index| append(&queue, index, Linger::Long, 5));
        assert!(push(&queue, CallerClass::Backend, shard(0), 1));
        assert!(queue.wait_for_short_linger().now_or_never().is_none());
        let _prompt = append(&queue, 0, Linger::Short, 5);
        assert!(queue.wait_for_short_linger().now_or_never().is_some());

        for (linger, index, append_count, list_count) in [(Linger::Short, 0, 2, 0), (Linger::Long, 1, 1, 1)] {
            let round = queue.take_round(linger);
            let entries = Vec::from_iter(round.appends.iter().map(|batch| (batch.shard, batch.appends.len())));
            assert_eq!((entries, round.lists.len()), (vec![(shard(index), append_count)], list_count));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_is_not_sent_after_its_deadline_and_only_a_deferred_one_after_its_client_has_left() {
        let queue = WriteQueue::default();
        let _expired = [Linger::Short, Linger::Long].map(|linger| append(&queue, 0, linger, 0));
        drop(append(&queue, 1, Linger::Short, 5));
        drop(append(&queue, 2, Linger::Long, 5));
        let mut round = queue.take_round(Linger::Long);
        let is_sent = Vec::from_iter(round.appends.iter_mut().map(|batch| batch.take_wanted_events().is_some()));
        assert_eq!(is_sent, [false, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_collection_is_busy_only_while_and_shortly_after_many_appends_are_unfinished() {
        let load = AppendLoad::default();
        let few: Vec<_> = (0..MAX_QUIET_APPENDS).map(|_| load.start_append()).collect();
        assert!(few.iter().all(|append| !append.is_collection_busy));
        assert!(load.start_append().is_collection_busy);
        drop(few);
        assert!(load.start_append().is_collection_busy);
        tokio::time::advance(BUSY_PERIOD).await;
        assert!(!load.start_append().is_collection_busy);
    }
}

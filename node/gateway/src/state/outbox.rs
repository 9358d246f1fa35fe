//! The bounded queue of served recommendations that wait to be stored.

use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{ShardId, UserId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most items in one collection's lists that are queued or being written: about 30 MB with the longest ids.
const MAX_QUEUED_ITEMS: usize = 100_000;
/// The limit for all collections together, which no single one can reach.
const MAX_QUEUED_ITEMS_PER_NODE: usize = 2 * MAX_QUEUED_ITEMS;
/// The limit for one shard, so that a shard without a leader cannot fill the whole queue.
const MAX_QUEUED_ITEMS_PER_SHARD: usize = MAX_QUEUED_ITEMS / 4;
/// How long to wait for a batch to fill.
pub(super) const LINGER: Duration = Duration::from_millis(100);
/// The longest wait for the batches of many shards. It bounds the lists that a node loses when it stops.
const MAX_LINGER: Duration = Duration::from_secs(1);
/// With this many items, batches wait only for [`LINGER`], so that waiting takes little of the queue's capacity.
const MAX_LINGERING_ITEMS: usize = MAX_QUEUED_ITEMS_PER_SHARD / 10;

/// The largest stored context takes about as much memory as this many items.
const ITEMS_PER_CONTEXT: usize = 10;

/// Returns the number of items that a recommendation counts as, towards limits on memory.
pub(crate) fn size_in_items(recommendation: &StoredRecommendation) -> usize {
    let context_size = if recommendation.context.is_empty() { 0 } else { ITEMS_PER_CONTEXT };
    recommendation.items.len() + context_size
}

pub(crate) type RecommendationBatch = Vec<(UserId, StoredRecommendation)>;

/// The bounded queue of recommendations that wait to be written to their users' shards.
#[derive(Default)]
pub struct RecommendationOutbox {
    state: Mutex<OutboxState>,
    not_empty: Notify,
}

#[derive(Default)]
struct OutboxState {
    queued: BTreeMap<ShardId, RecommendationBatch>,
    /// Includes the items of batches that are being written.
    item_counts: BTreeMap<ShardId, usize>,
}

impl OutboxState {
    /// Returns how long the queued batches should wait in all. Each becomes a log entry, which costs far more than a
    /// list in it does. With a fixed wait, the same lists would make more entries the more shards there are.
    fn linger(&self) -> Duration {
        if self.item_counts.values().sum::<usize>() >= MAX_LINGERING_ITEMS {
            return LINGER;
        }
        (LINGER * self.queued.len() as u32).min(MAX_LINGER)
    }

    /// Returns the used and the maximum number of items for each limit that applies to a shard.
    fn usage_of_limits(&self, shard: ShardId) -> [(usize, usize); 3] {
        let of_collection = self.item_counts.iter().filter(|(other, _)| other.collection == shard.collection);
        [
            (self.item_counts.get(&shard).copied().unwrap_or(0), MAX_QUEUED_ITEMS_PER_SHARD),
            (of_collection.map(|(_, count)| count).sum(), MAX_QUEUED_ITEMS),
            (self.item_counts.values().sum(), MAX_QUEUED_ITEMS_PER_NODE),
        ]
    }
}

impl RecommendationOutbox {
    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.state.lock()
    }

    /// Queues a non-empty recommendation. Returns false if the queue is full.
    pub fn push(&self, destination: ShardId, user_id: UserId, recommendation: StoredRecommendation) -> bool {
        let mut state = self.lock();
        let size = size_in_items(&recommendation);
        if state.usage_of_limits(destination).iter().any(|(used, max)| used + size > *max) {
            return false;
        }

        *state.item_counts.entry(destination).or_default() += size;
        state.queued.entry(destination).or_default().push((user_id, recommendation));
        self.not_empty.notify_one();
        true
    }

    /// Returns true if half of the whole queue, or of this destination's part, is taken.
    pub(crate) fn is_half_full(&self, destination: &ShardId) -> bool {
        self.lock().usage_of_limits(*destination).iter().any(|(used, max)| *used >= max / 2)
    }

    pub(crate) async fn take_batches(&self) -> BTreeMap<ShardId, RecommendationBatch> {
        self.not_empty.notified().await;
        let started_at = Instant::now();
        while started_at.elapsed() < self.lock().linger() {
            tokio::time::sleep(LINGER).await; // Lets the batches fill.
        }
        std::mem::take(&mut self.lock().queued)
    }

    /// Frees the capacity of a batch that has been written or dropped.
    pub fn release(&self, destination: ShardId, item_count: usize) {
        let mut state = self.lock();
        state.item_counts.entry(destination).and_modify(|queued_count| *queued_count -= item_count);
        state.item_counts.retain(|_, queued_count| *queued_count > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::recommendation_store::Impression;
    use docent_types::{CollectionId, ItemId, Keyspace};

    fn list_of_100_items() -> StoredRecommendation {
        let items = vec![Impression { item_id: ItemId::new("i").unwrap(), position: 1, probability: None }; 100];
        StoredRecommendation {
            recommendation_id: "r".into(),
            timestamp_ms: 0,
            version: 1,
            scenario: None,
            items,
            is_shown: true,
            prediction: None,
            context: Default::default(),
        }
    }

    /// Serves a list in each `interval` of paused time, to each shard in turn. Returns the number that are taken first.
    async fn count_lists_taken_together(shard_count: usize, interval: Duration) -> usize {
        let outbox = RecommendationOutbox::default();
        let serve = async {
            for index in (0..).take(shard_count).cycle() {
                let shard = ShardId::in_default_collection(Keyspace::Users, index);
                assert!(outbox.push(shard, UserId::new("u").unwrap(), list_of_100_items()));
                tokio::time::sleep(interval).await; // Between two requests.
            }
        };
        tokio::select! {
            batches = outbox.take_batches() => batches.values().map(Vec::len).sum(),
            () = serve => unreachable!("lists are served forever"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lists_for_more_shards_wait_longer_unless_they_are_many() {
        let interval = Duration::from_millis(70);
        assert_eq!(count_lists_taken_together(1, interval).await, 2);
        assert_eq!(count_lists_taken_together(8, interval).await, 12);
        assert_eq!(count_lists_taken_together(64, interval).await, 15);
        assert!(count_lists_taken_together(64, Duration::from_millis(2)).await < 60);
    }

    #[tokio::test]
    async fn the_outbox_is_bounded_in_total_and_per_shard_until_batches_are_written() {
        let answer = list_of_100_items();
        let outbox = RecommendationOutbox::default();
        let to = |index| ShardId::in_default_collection(Keyspace::Users, index);
        let push = |shard| outbox.push(to(shard), UserId::new("u").unwrap(), answer.clone());
        assert_eq!([0, 1, 2, 3, 4].map(|shard| (0..1_000).filter(|_| push(shard)).count()), [250, 250, 250, 250, 0]);
        assert_eq!(outbox.take_batches().await[&to(0)].len(), 250);
        assert!(!push(0));
        let foreign_shard = ShardId { collection: CollectionId(1), ..to(0) };
        assert!(outbox.push(foreign_shard, UserId::new("u").unwrap(), answer.clone()));
    }
}

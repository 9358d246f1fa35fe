//! Recently served lists that are stored only if an event refers to them.
//!
//! A list is not stored while the cluster gets no feedback on lists, or while its user is unknown. Without this buffer,
//! a site's first clicks and each new visitor's first click would have no list to be compared with.

use docent_placement::hash::fingerprint;
use docent_proto::internal::held_lists::ListReference;
use docent_types::recommendation_store::{Impression, StoredRecommendation};
use docent_types::{CollectionId, UserId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The memory for one class of callers, unless the node's memory budget lowers it.
pub const DEFAULT_MAX_BYTES: usize = 128 << 20;
/// The time between calls of [`HeldLists::expire`].
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// Together with [`EXPIRY_INTERVAL`], this keeps no list for more than half an hour.
const MAX_AGE: Duration = Duration::from_secs(29 * 60);
/// What the allocator and a reference count add to a text.
const TEXT_OVERHEAD_BYTES: usize = 32;
/// A node of a map, of which a context has one or two.
const MAP_NODE_BYTES: usize = 640;
/// A queue may have twice the capacity that it uses.
const QUEUE_ENTRY_BYTES: usize = 2 * size_of::<QueueEntry>();

/// A gateway's newest lists that were not stored. Times are monotonic.
pub struct HeldLists {
    states: Mutex<BTreeMap<CollectionId, HeldListsState>>,
    max_bytes: AtomicUsize,
}

impl Default for HeldLists {
    fn default() -> HeldLists {
        HeldLists { states: Mutex::default(), max_bytes: AtomicUsize::new(DEFAULT_MAX_BYTES) }
    }
}

/// The lists of one collection.
#[derive(Default)]
struct HeldListsState {
    /// By the fingerprint of the recommendation id.
    lists: BTreeMap<u64, Box<HeldList>>,
    /// Oldest first. An entry stays when its list is taken.
    queue: VecDeque<QueueEntry>,
    /// The memory of `lists` and `queue`.
    bytes: usize,
}

struct HeldList {
    user_id: UserId,
    recommendation: StoredRecommendation,
}

struct QueueEntry {
    key: u64,
    held_at: Duration,
}

impl HeldList {
    /// Estimates the memory of the list, with its share of the map that holds it.
    fn memory_bytes(&self) -> usize {
        let list = &self.recommendation;
        let ids =
            [self.user_id.as_str(), list.recommendation_id.as_str(), list.scenario.as_deref().unwrap_or_default()];
        let item_ids = list.items.iter().map(|item| item.item_id.as_str());
        let context = list.context.iter().flat_map(|(key, value)| [key.as_str(), value.as_str()]);
        let texts = ids.into_iter().chain(item_ids).chain(context);
        let text_bytes: usize = texts.map(|text| text.len() + TEXT_OVERHEAD_BYTES).sum();
        let prediction_bytes = list.prediction.as_ref().map_or(0, |prediction| size_of_val(&*prediction.features));
        size_of::<HeldList>()
            + 4 * size_of::<u64>()
            + list.items.capacity() * size_of::<Impression>()
            + list.context.len().div_ceil(8) * MAP_NODE_BYTES
            + text_bytes
            + prediction_bytes
    }
}

impl HeldListsState {
    fn remove(&mut self, key: u64) -> Option<Box<HeldList>> {
        let list = self.lists.remove(&key)?;
        self.bytes -= list.memory_bytes();
        Some(list)
    }

    /// Removes the oldest entry of the queue. Returns true if that drops a list, which no event has taken.
    fn remove_oldest(&mut self) -> bool {
        let Some(oldest) = self.queue.pop_front() else { return false };
        self.bytes -= QUEUE_ENTRY_BYTES;
        self.remove(oldest.key).is_some()
    }
}

impl HeldLists {
    /// Limits the memory of the lists of all collections.
    pub fn set_max_bytes(&self, max_bytes: usize) {
        self.max_bytes.store(max_bytes, Ordering::Relaxed);
    }

    /// Estimates the memory of the lists.
    pub fn used_bytes(&self) -> usize {
        self.states.lock().values().map(|state| state.bytes).sum()
    }

    /// Adds a list. If the memory is full, it evicts the oldest lists of the collection that holds most, and returns
    /// their number.
    #[must_use]
    pub fn insert(
        &self,
        collection: CollectionId,
        user_id: UserId,
        recommendation: StoredRecommendation,
        now: Duration,
    ) -> u64 {
        let key = fingerprint(&recommendation.recommendation_id);
        let list = Box::new(HeldList { user_id, recommendation });
        let bytes = list.memory_bytes() + QUEUE_ENTRY_BYTES;

        let mut states = self.states.lock();
        let state = states.entry(collection).or_default();
        if let Some(replaced) = state.lists.insert(key, list) {
            state.bytes -= replaced.memory_bytes();
        }
        state.queue.push_back(QueueEntry { key, held_at: now });
        state.bytes += bytes;

        let max_bytes = self.max_bytes.load(Ordering::Relaxed);
        let mut evicted_count = 0;
        while states.values().map(|state| state.bytes).sum::<usize>() > max_bytes
            && let Some(largest) = states.values_mut().max_by_key(|state| state.bytes)
        {
            evicted_count += u64::from(largest.remove_oldest());
        }
        evicted_count
    }

    /// Removes and returns a list, provided that it was served to this user.
    pub(crate) fn take(&self, collection: CollectionId, reference: &ListReference) -> Option<StoredRecommendation> {
        let key = reference.list_fingerprint;
        let mut states = self.states.lock();
        let state = states.get_mut(&collection)?;
        let list = state.lists.get(&key)?;
        if list.user_id != reference.user_id {
            return None;
        }
        state.remove(key).map(|list| list.recommendation)
    }

    /// Drops the lists that have been held for too long, and returns their number.
    pub(crate) fn expire(&self, now: Duration) -> u64 {
        let mut expired_count = 0;
        self.states.lock().retain(|_, state| {
            while state.queue.front().is_some_and(|oldest| oldest.held_at + MAX_AGE <= now) {
                expired_count += u64::from(state.remove_oldest());
            }
            // Otherwise every collection that was once busy would keep a queue of the full size.
            state.queue.shrink_to_fit();
            !state.queue.is_empty()
        });
        expired_count
    }

    /// Drops the lists of the collections that no longer exist.
    pub(crate) fn retain_collections(&self, exists: impl Fn(CollectionId) -> bool) {
        self.states.lock().retain(|collection, _| exists(*collection));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    /// Holds Ann's lists `0`, `1` and so on, one second apart.
    fn hold(list_count: usize, items_per_list: usize) -> HeldLists {
        let held = HeldLists::default();
        assert_eq!(hold_in(&held, CollectionId::DEFAULT, list_count, items_per_list), 0);
        held
    }

    /// Returns the number of evicted lists.
    fn hold_in(held: &HeldLists, collection: CollectionId, list_count: usize, items_per_list: usize) -> u64 {
        let mut evicted_count = 0;
        let item = Impression { item_id: ItemId::new("lamp").unwrap(), position: 1, probability: None };
        for number in 0..list_count {
            let list = StoredRecommendation {
                recommendation_id: number.to_string(),
                timestamp_ms: 0,
                version: 1,
                scenario: None,
                items: vec![item.clone(); items_per_list],
                is_shown: true,
                prediction: None,
                context: BTreeMap::new(),
            };
            let now = Duration::from_secs(number as u64);
            evicted_count += held.insert(collection, UserId::new("ann").unwrap(), list, now);
        }
        evicted_count
    }

    fn take(held: &HeldLists, user: &str, id: &str) -> bool {
        let reference = ListReference { user_id: UserId::new(user).unwrap(), list_fingerprint: fingerprint(id) };
        held.take(CollectionId::DEFAULT, &reference).is_some()
    }

    #[test]
    fn a_list_is_released_once_and_only_for_its_user() {
        let held = hold(1, 10);
        assert_eq!(["bob", "ann", "ann"].map(|user| take(&held, user, "0")), [false, true, false]);
    }

    #[test]
    fn only_memory_limits_the_lists_and_each_evicted_one_is_counted() {
        assert!(take(&hold(10_000, 50), "ann", "0"));

        let held = HeldLists::default();
        let max_bytes = hold(5, 10).used_bytes();
        held.set_max_bytes(max_bytes);
        assert_eq!(hold_in(&held, CollectionId::DEFAULT, 7, 10), 2);
        assert_eq!(held.used_bytes(), max_bytes);
        assert_eq!(["1", "2"].map(|id| take(&held, "ann", id)), [false, true]);
    }

    #[test]
    fn an_old_list_expires_and_is_counted_unless_an_event_took_it() {
        let held = hold(3, 10);
        assert!(take(&held, "ann", "0"));
        assert_eq!(held.expire(MAX_AGE + Duration::from_secs(1)), 1);
        assert_eq!(["1", "2"].map(|id| take(&held, "ann", id)), [false, true]);
        assert_eq!(held.used_bytes(), QUEUE_ENTRY_BYTES);
    }

    #[test]
    fn a_busy_collection_neither_evicts_nor_shares_the_lists_of_another() {
        let held = hold(1, 1);
        held.set_max_bytes(10 * held.used_bytes());
        assert!(hold_in(&held, CollectionId(1), 101, 1) > 0);
        assert_eq!(["0", "100"].map(|id| take(&held, "ann", id)), [true, false]);
    }
}

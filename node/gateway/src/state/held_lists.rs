//! Recently served lists that are stored only if an event refers to them.
//!
//! A list is not stored while the cluster gets no feedback on lists, or while its user is unknown. Without this buffer,
//! a site's first clicks and each new visitor's first click would have no list to be compared with.

use docent_placement::hash::fingerprint;
use docent_proto::internal::held_lists::ListReference;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{CollectionId, UserId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

pub(super) const MAX_HELD_LISTS: usize = 5_000;
/// The maximum total of their items: about 20 MB with the longest ids.
const MAX_HELD_ITEMS: usize = 60_000;
/// The memory of a list's item with the longest id.
const BYTES_PER_ITEM: usize = 320;
/// The memory for one class of callers, unless the node's memory budget lowers it.
pub const MAX_BYTES: usize = MAX_HELD_ITEMS * BYTES_PER_ITEM;
/// The time between calls of [`HeldLists::expire`].
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// Together with [`EXPIRY_INTERVAL`], this keeps no list for more than half an hour.
const MAX_AGE: Duration = Duration::from_secs(29 * 60);
/// The largest stored context takes about as much memory as this many items.
const ITEMS_PER_CONTEXT: usize = 10;

/// Returns the number of items that a recommendation counts as, towards the limit on memory.
fn size_in_items(recommendation: &StoredRecommendation) -> usize {
    let context_size = if recommendation.context.is_empty() { 0 } else { ITEMS_PER_CONTEXT };
    recommendation.items.len() + context_size
}

/// A gateway's newest lists that were not stored. Times are monotonic.
pub struct HeldLists {
    states: Mutex<BTreeMap<CollectionId, HeldListsState>>,
    max_items: AtomicUsize,
}

impl Default for HeldLists {
    fn default() -> HeldLists {
        HeldLists { states: Mutex::default(), max_items: AtomicUsize::new(MAX_HELD_ITEMS) }
    }
}

/// The lists of one collection.
#[derive(Default)]
struct HeldListsState {
    /// By the fingerprint of the recommendation id.
    lists: BTreeMap<u64, Box<HeldList>>,
    /// Oldest first. An entry stays when its list is taken.
    queue: VecDeque<QueueEntry>,
    /// The sum over `queue`.
    item_count: usize,
}

struct HeldList {
    user_id: UserId,
    recommendation: StoredRecommendation,
}

struct QueueEntry {
    key: u64,
    held_at: Duration,
    item_count: usize,
}

impl HeldListsState {
    fn remove_oldest(&mut self) {
        if let Some(oldest) = self.queue.pop_front() {
            self.lists.remove(&oldest.key);
            self.item_count -= oldest.item_count;
        }
    }
}

impl HeldLists {
    /// Limits the memory of the lists of all collections.
    pub fn set_max_bytes(&self, max_bytes: usize) {
        self.max_items.store(max_bytes / BYTES_PER_ITEM, Ordering::Relaxed);
    }

    /// Returns the memory of the lists, as if they had the longest ids.
    pub fn used_bytes(&self) -> usize {
        self.states.lock().values().map(|state| state.item_count * BYTES_PER_ITEM).sum()
    }

    /// Adds a list, and evicts the oldest ones of the collection that holds most if there are too many.
    pub fn insert(
        &self,
        collection: CollectionId,
        user_id: UserId,
        recommendation: StoredRecommendation,
        now: Duration,
    ) {
        let key = fingerprint(&recommendation.recommendation_id);
        let item_count = size_in_items(&recommendation);
        let list = Box::new(HeldList { user_id, recommendation });

        let mut states = self.states.lock();
        let state = states.entry(collection).or_default();
        state.lists.insert(key, list);
        state.queue.push_back(QueueEntry { key, held_at: now, item_count });
        state.item_count += item_count;
        while let Some(state) = state_to_evict_from(&mut states, self.max_items.load(Ordering::Relaxed)) {
            state.remove_oldest();
        }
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
        state.lists.remove(&key).map(|list| list.recommendation)
    }

    /// Drops the lists that have been held for too long.
    pub(crate) fn expire(&self, now: Duration) {
        self.states.lock().retain(|_, state| {
            while state.queue.front().is_some_and(|oldest| oldest.held_at + MAX_AGE <= now) {
                state.remove_oldest();
            }
            // Otherwise every collection that was once busy would keep a queue of the full size.
            state.queue.shrink_to_fit();
            !state.queue.is_empty()
        });
    }

    /// Drops the lists of the collections that no longer exist.
    pub(crate) fn retain_collections(&self, exists: impl Fn(CollectionId) -> bool) {
        self.states.lock().retain(|collection, _| exists(*collection));
    }
}

/// Returns the collection with the largest part of a limit that is exceeded, if any is.
fn state_to_evict_from(
    states: &mut BTreeMap<CollectionId, HeldListsState>,
    max_items: usize,
) -> Option<&mut HeldListsState> {
    if states.values().map(|state| state.queue.len()).sum::<usize>() > MAX_HELD_LISTS {
        states.values_mut().max_by_key(|state| state.queue.len())
    } else if states.values().map(|state| state.item_count).sum::<usize>() > max_items {
        states.values_mut().max_by_key(|state| state.item_count)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::recommendation_store::Impression;

    /// Holds Ann's lists `0`, `1` and so on, one second apart.
    fn hold(list_count: usize, items_per_list: usize) -> HeldLists {
        hold_in(HeldLists::default(), CollectionId::DEFAULT, list_count, items_per_list)
    }

    fn hold_in(held: HeldLists, collection: CollectionId, list_count: usize, items_per_list: usize) -> HeldLists {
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
            held.insert(collection, UserId::new("ann").unwrap(), list, Duration::from_secs(number as u64));
        }
        held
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
    fn the_oldest_list_goes_when_there_are_too_many_lists_or_items_or_it_is_too_old() {
        let aged = hold(2, 10);
        aged.expire(MAX_AGE);
        for held in [hold(MAX_HELD_LISTS + 1, 1), hold(MAX_HELD_ITEMS / 100 + 1, 100), aged] {
            assert_eq!(["0", "1"].map(|id| take(&held, "ann", id)), [false, true]);
        }
    }

    #[test]
    fn a_busy_collection_neither_evicts_nor_shares_the_lists_of_another() {
        let held = hold_in(hold(1, 1), CollectionId(1), MAX_HELD_LISTS + 1, 1);
        assert_eq!(["0", "100"].map(|id| take(&held, "ann", id)), [true, false]);
    }
}

//! Recently served lists that are stored only if an event refers to them.
//!
//! A list is not stored while the cluster gets no feedback on lists, or while its user is unknown. Without this buffer,
//! a site's first clicks and each new visitor's first click would have no list to be compared with.

use crate::state::outbox::size_in_items;
use docent_placement::hash::fingerprint;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{TenantId, UserId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const MAX_HELD_LISTS: usize = 5_000;
/// The maximum total of their items: about 20 MB with the longest ids.
const MAX_HELD_ITEMS: usize = 60_000;
/// The time between calls of [`HeldLists::expire`].
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// Together with [`EXPIRY_INTERVAL`], this keeps no list for more than half an hour.
const MAX_AGE: Duration = Duration::from_secs(29 * 60);

/// A gateway's newest lists that were not stored. Times are monotonic.
#[derive(Default)]
pub struct HeldLists(Mutex<HeldListsState>);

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
    tenant: TenantId,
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
    /// Adds a list, and evicts the oldest ones if there are too many.
    pub fn insert(&self, tenant: TenantId, user_id: UserId, recommendation: StoredRecommendation, now: Duration) {
        let key = fingerprint(&recommendation.recommendation_id);
        let item_count = size_in_items(&recommendation);
        let list = Box::new(HeldList { tenant, user_id, recommendation });

        let mut state = self.0.lock();
        state.lists.insert(key, list);
        state.queue.push_back(QueueEntry { key, held_at: now, item_count });
        state.item_count += item_count;
        while state.queue.len() > MAX_HELD_LISTS || state.item_count > MAX_HELD_ITEMS {
            state.remove_oldest();
        }
    }

    /// Removes and returns a list, provided that it was served to this user.
    pub(crate) fn take(
        &self,
        tenant: &TenantId,
        user_id: &UserId,
        recommendation_id: &str,
    ) -> Option<StoredRecommendation> {
        let key = fingerprint(recommendation_id);
        let mut state = self.0.lock();
        let list = state.lists.get(&key)?;
        if list.tenant != *tenant || list.user_id != *user_id {
            return None;
        }
        state.lists.remove(&key).map(|list| list.recommendation)
    }

    /// Drops the lists that have been held for too long.
    pub(crate) fn expire(&self, now: Duration) {
        let mut state = self.0.lock();
        while state.queue.front().is_some_and(|oldest| oldest.held_at + MAX_AGE <= now) {
            state.remove_oldest();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::recommendation_store::Impression;

    /// Holds Ann's lists `0`, `1` and so on, one second apart.
    fn hold(list_count: usize, items_per_list: usize) -> HeldLists {
        let held = HeldLists::default();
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
            held.insert(TenantId::default(), UserId::new("ann").unwrap(), list, Duration::from_secs(number as u64));
        }
        held
    }

    fn take(held: &HeldLists, user: &str, id: &str) -> bool {
        held.take(&TenantId::default(), &UserId::new(user).unwrap(), id).is_some()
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
}

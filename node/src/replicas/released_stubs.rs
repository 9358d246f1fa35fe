//! The stubs of an item shard whose events an undo is deleting.
//!
//! Only the user shards know whether an item has other events, and their counts arrive with a delay. Every replica
//! therefore watches these stubs for a while, and the leader removes those whose count is zero. A count that was wrong
//! corrects itself: an item with events gets a new stub, and that stub is still watched.

use docent_runtime::Deadline;
use docent_serving::item_table::ItemTable;
use docent_types::ItemId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a stub is watched. It covers the counting of a large shard, and an election.
const WATCH_PERIOD: Duration = Duration::from_secs(600);

/// The watched stubs, each with the end of its period. There are no more than the shard has had items.
#[derive(Debug, Default)]
pub struct ReleasedStubs(Mutex<BTreeMap<ItemId, Deadline>>);

impl ReleasedStubs {
    pub(crate) fn watch<'a>(&self, item_ids: impl Iterator<Item = &'a ItemId>) {
        for item_id in item_ids {
            self.0.lock().insert(item_id.clone(), Deadline::after(WATCH_PERIOD));
        }
    }

    /// Stops watching items that are in use again.
    pub(crate) fn forget(&self, item_ids: &[ItemId]) {
        let mut watched = self.0.lock();
        for item_id in item_ids {
            watched.remove(item_id);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Drops the stubs whose period has ended, and returns up to `limit` others that still exist and have no events.
    pub(crate) fn find_unused(&self, items: &ItemTable, limit: usize) -> Vec<ItemId> {
        let item_ids: Vec<ItemId> = {
            let mut watched = self.0.lock();
            watched.retain(|_, end| !end.has_passed());
            watched.keys().cloned().collect()
        };
        item_ids.into_iter().filter(|item_id| items.is_known_without_events(item_id)).take(limit).collect()
    }
}

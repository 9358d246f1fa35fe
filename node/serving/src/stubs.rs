//! Decides whether lists may have the items that only events have named.
//!
//! Beside a catalog, such an id is a mistake, as `undefined` is, or a product that cannot be shown yet. Without a catalog
//! or beside a partial one, these ids are the items. The two cases differ in how many of all items are stubs.

use docent_shard::ApplyEffects;
use docent_types::ItemId;
use docent_types::item::{Item, ItemState};
use std::collections::HashMap;

/// A catalog counts as whole if it has this many items for each stub.
const MIN_CATALOG_ITEMS_PER_STUB: u64 = 4;
/// The share of stubs says nothing about a smaller catalog.
const MIN_CATALOG_ITEMS: u64 = 10;

/// The stubs of an item table.
#[derive(Debug, Default)]
pub(crate) struct StubTracker {
    /// Whether each stub is taken down.
    is_taken_down: HashMap<ItemId, bool>,
    taken_down_count: usize,
    are_hidden: bool,
}

impl StubTracker {
    pub(crate) fn upsert_item(&mut self, state: &ItemState) {
        let id = &state.item.item_id;
        if state.item != Item::stub(id.clone()) {
            return self.remove_item(id);
        }
        self.is_taken_down.entry(id.clone()).or_default();
        self.set_taken_down(id, state.is_taken_down);
    }

    pub(crate) fn remove_item(&mut self, id: &ItemId) {
        self.taken_down_count -= usize::from(self.is_taken_down.remove(id) == Some(true));
    }

    pub(crate) fn set_taken_down(&mut self, id: &ItemId, is_taken_down: bool) {
        if let Some(stored) = self.is_taken_down.get_mut(id) {
            self.taken_down_count = self.taken_down_count + usize::from(is_taken_down) - usize::from(*stored);
            *stored = is_taken_down;
        }
    }

    /// Returns true if an item is a stub beside a whole catalog.
    pub(crate) fn hides(&self, id: &ItemId) -> bool {
        self.are_hidden && self.is_taken_down.contains_key(id)
    }

    /// Decides anew for a table that shows `visible_count` items, and returns the stubs to hide or to show, if any.
    pub(crate) fn review(&mut self, visible_count: u64) -> Option<ApplyEffects> {
        let stub_count = (self.is_taken_down.len() - self.taken_down_count) as u64;
        let catalog_count = if self.are_hidden { visible_count } else { visible_count.saturating_sub(stub_count) };
        let should_hide = catalog_count >= MIN_CATALOG_ITEMS.max(MIN_CATALOG_ITEMS_PER_STUB * stub_count);
        if should_hide == self.are_hidden {
            return None;
        }
        self.are_hidden = should_hide;
        let stubs = self.is_taken_down.iter().filter(|(_, is_taken_down)| !**is_taken_down);
        let mut ids = Vec::from_iter(stubs.map(|(id, _)| id.clone()));
        ids.sort_unstable();
        Some(if should_hide {
            ApplyEffects { items_taken_down: ids, ..ApplyEffects::default() }
        } else {
            ApplyEffects { items_restored: ids, ..ApplyEffects::default() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stubs_are_hidden_while_they_are_few_and_a_take_down_outlasts_that() {
        let ids = ["undefined", "banned"].map(|id| ItemId::new(id).unwrap());
        let mut tracker = StubTracker::default();
        tracker.upsert_item(&ItemState::new(Item::stub(ids[0].clone()), false));
        tracker.upsert_item(&ItemState::new(Item::stub(ids[1].clone()), true));
        assert!(tracker.review(10).is_none());
        assert_eq!(tracker.review(11).unwrap().items_taken_down, ids[..1]);
        assert!(tracker.review(10).is_none() && tracker.hides(&ids[0]));
        assert_eq!(tracker.review(9).unwrap().items_restored, ids[..1]);
    }
}

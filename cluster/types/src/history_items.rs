//! The sets of items that filters name as `history` and `history("purchase")`.

use crate::ItemId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most ids in one set, and their most bytes. A set is sent to every item shard with each search.
pub const MAX_HISTORY_IDS: usize = 10_000;
const MAX_HISTORY_ID_BYTES: usize = 256 << 10;

/// Chooses the items of a history by their events.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HistorySelector {
    /// An item counts if it has an event of one of these types, whatever came later: a course stays completed after a
    /// bad rating. Only a purchase that is refunded in full does not count.
    /// If there are no types, it counts if it has a like that no dislike has followed.
    pub event_types: BTreeSet<String>,
}

/// What an event does to a set. Between events of the same time, the greater one decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryChange {
    Add,
    Remove,
}

impl HistorySelector {
    /// Returns the effect of an event on its item. `signal` is positive for a like and negative for a dislike.
    pub fn change_for(&self, event_type: Option<&str>, signal: f32) -> Option<HistoryChange> {
        if !self.event_types.is_empty() {
            self.event_types.contains(event_type?).then_some(HistoryChange::Add)
        } else if signal > 0.0 {
            Some(HistoryChange::Add)
        } else if signal < 0.0 {
            Some(HistoryChange::Remove)
        } else {
            None
        }
    }
}

/// The items that a [`HistorySelector`] has chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryItems {
    pub ids: BTreeSet<ItemId>,
    /// True if some were left out because there are too many.
    pub is_truncated: bool,
}

impl HistoryItems {
    /// Takes ids until the set is full, so the most important ones must come first.
    pub fn bounded(item_ids: impl IntoIterator<Item = ItemId>) -> HistoryItems {
        let mut ids = BTreeSet::new();
        let mut id_bytes = 0;
        for item_id in item_ids {
            if ids.contains(&item_id) {
                continue;
            }
            id_bytes += item_id.as_str().len();
            if ids.len() == MAX_HISTORY_IDS || id_bytes > MAX_HISTORY_ID_BYTES {
                return HistoryItems { ids, is_truncated: true };
            }
            ids.insert(item_id);
        }
        HistoryItems { ids, is_truncated: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_bounded_in_ids_and_in_bytes_and_says_when_it_is_cut() {
        for (width, capacity) in [(8_usize, MAX_HISTORY_IDS), (128, MAX_HISTORY_ID_BYTES / 128)] {
            let ids: Vec<ItemId> = (0..=capacity).map(|id| ItemId::new(format!("{id:0width$}")).unwrap()).collect();
            let full = HistoryItems::bounded([&ids[..capacity], &ids[..1]].concat());
            assert!(!full.is_truncated);
            assert_eq!(HistoryItems::bounded(ids), HistoryItems { ids: full.ids, is_truncated: true });
        }
    }
}

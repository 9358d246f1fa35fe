//! Sums up, for a user's own queries, how often they have looked at each item and what came of it.

use super::assumed_examination;
use super::showings::{ExposureEvent, MAX_IMPRESSIONS, Showing, ShowingSource, join_showings};
use docent_shard::layout::record::check_stored_id;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::visit::VISIT_TIMEOUT_MS;
use docent_types::{ItemId, Result};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The number of the most recently shown items that a query takes into account.
const MAX_SHOWN_ITEMS: usize = 256;

/// A user's newest impressions and likes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentExposureEvents {
    /// Sorted. An event's item number is an index into it.
    item_ids: Vec<ItemId>,
    events: Vec<ExposureEvent>,
}

/// One user's exposure to one item.
#[derive(Clone, Debug, PartialEq)]
pub struct ShownItem {
    pub item_id: ItemId,
    /// The showings up to the first click, each weighted by its [`assumed_examination`].
    pub looks: f32,
    pub is_clicked: bool,
    /// The same sum over the showings since the user last liked the item.
    pub ignored_looks: f32,
    /// The time of the newest showing, in Unix milliseconds.
    pub last_ms: i64,
}

impl RecentExposureEvents {
    /// Keeps the newest of `events`, which come with their items' ids, and numbers their items.
    pub(crate) fn new(mut events: Vec<(&str, ExposureEvent)>) -> Result<RecentExposureEvents> {
        if events.len() > MAX_IMPRESSIONS {
            events.sort_by_key(|(_, event)| Reverse(event.time_ms));
            events.truncate(MAX_IMPRESSIONS);
        }
        events.sort_by_key(|(id, _)| *id);
        let mut recent = RecentExposureEvents::default();
        for (item, item_events) in (0..).zip(events.chunk_by(|a, b| a.0 == b.0)) {
            recent.item_ids.push(check_stored_id(ItemId::new(item_events[0].0))?);
            recent.events.extend(item_events.iter().map(|(_, event)| ExposureEvent { item, ..*event }));
        }
        Ok(recent)
    }

    /// Returns true if there is an impression event, in which case the served lists add little.
    pub fn has_impressions(&self) -> bool {
        self.events.iter().any(|event| event.is_impression)
    }

    /// Returns the approximate size of the allocations, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let id_bytes: usize = self.item_ids.iter().map(|id| 2 * size_of::<ItemId>() + id.as_str().len()).sum();
        id_bytes + size_of_val(&*self.events)
    }

    /// Returns the 256 items that were shown most recently, for a request at `request_ms`. `last_like_ms` returns the time
    /// of the user's newest like of an item.
    ///
    /// Lists of the current visit do not count until they get a click, and neither is an item ignored by its newest
    /// showing in that visit. The user may still be looking at them, and a reload should show the same items.
    pub fn shown_items(
        &self,
        lists: &[StoredRecommendation],
        request_ms: i64,
        last_like_ms: &dyn Fn(&ItemId) -> Option<i64>,
    ) -> Vec<ShownItem> {
        let mut ids: Vec<&ItemId> = self.item_ids.iter().collect();
        let mut served_numbers: BTreeMap<&str, u32> = BTreeMap::new();
        for item in lists.iter().flat_map(|list| &list.items) {
            served_numbers.entry(item.item_id.as_str()).or_insert_with(|| {
                let index = self.item_ids.binary_search(&item.item_id).unwrap_or_else(|_| {
                    ids.push(&item.item_id);
                    ids.len() - 1
                });
                index as u32
            });
        }

        let visit_start_ms = request_ms.saturating_sub(VISIT_TIMEOUT_MS);
        let mut showings = join_showings(&self.events, lists, i64::MIN, &mut |id| served_numbers[id]);
        showings.retain(|showing| showing.source != ShowingSource::UnclickedList || showing.time_ms < visit_start_ms);
        let mut items = Vec::new();
        for item_showings in showings.chunk_by(|a, b| a.item == b.item) {
            let item_id = ids[item_showings[0].item as usize];
            items.push(summarize(item_id, item_showings, last_like_ms(item_id), visit_start_ms));
        }
        items.sort_by_key(|item| Reverse(item.last_ms));
        items.truncate(MAX_SHOWN_ITEMS);
        items
    }
}

/// Sums the chronological showings of one item, of which there is at least one.
fn summarize(item_id: &ItemId, showings: &[Showing], last_like_ms: Option<i64>, visit_start_ms: i64) -> ShownItem {
    let last_ms = showings[showings.len() - 1].time_ms;
    let mut item = ShownItem { item_id: item_id.clone(), looks: 0.0, is_clicked: false, ignored_looks: 0.0, last_ms };
    for (index, showing) in showings.iter().enumerate() {
        let look = assumed_examination(showing.position);
        if !item.is_clicked {
            item.looks += look;
        }
        item.is_clicked |= showing.is_clicked;
        let is_on_screen = index + 1 == showings.len() && showing.time_ms >= visit_start_ms;
        if !showing.is_clicked && !is_on_screen && Some(showing.time_ms) > last_like_ms {
            item.ignored_looks += look;
        }
    }
    item
}

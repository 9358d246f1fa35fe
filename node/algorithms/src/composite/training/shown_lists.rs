//! Samples the shown lists from which the ranker learns, and finds their clicks in a user's timeline.
//! See `docs/design/models.md#shown-lists-and-the-goal`.

use super::timeline::{TimelineView, UserEvents};
use docent_placement::hash::fingerprint;
use docent_train::timeline::TimelineEvent;
use docent_train::user_side::UserSide;
use docent_train::{TrainError, UserInput};
use docent_types::clicked_lists::ClickedList;
use std::collections::{BTreeMap, BTreeSet};

/// All usable lists of a virtual worker are sampled until they have this many items. That makes about 50,000 lists of
/// ten in total, whose features take 100 MB.
const MAX_ITEMS_PER_VIRTUAL_WORKER: usize = 8_192;
const MAX_LISTS_PER_USER: usize = 16;
/// The maximum number of users per virtual worker whose events are read, 131,072 in total.
const MAX_READ_USERS: usize = 2_048;
/// If this many users of a virtual worker have no usable list, the others are not read.
const PROBED_USERS: usize = 128;

/// The sampled lists of one worker's users.
#[derive(Default)]
pub(super) struct ShownListSample {
    pub(super) by_row: BTreeMap<usize, Vec<ClickedList>>,
}

impl ShownListSample {
    /// Reads lists whose clicks are held out. The sample does not depend on how users are divided among workers.
    pub(super) fn read(side: &UserSide, input: &dyn UserInput) -> Result<ShownListSample, TrainError> {
        let mut by_row = BTreeMap::new();
        for (virtual_worker, rows) in &side.virtual_workers {
            let mut rows = Vec::from_iter(rows.clone().filter(|row| side.timelines.users.has_held_out_events(*row)));
            rows.sort_by_key(|row| side.user_hashes[*row]);
            let mut item_count = 0;
            for (read_count, row) in rows.into_iter().take(MAX_READ_USERS).enumerate() {
                if item_count >= MAX_ITEMS_PER_VIRTUAL_WORKER || (item_count == 0 && read_count >= PROBED_USERS) {
                    break;
                }
                let timeline = side.timelines.users.decode(row);
                let user = TimelineView::from_decoded(side, &timeline);
                let mut lists = input.exposure(*virtual_worker, &user.timeline.id)?.lists;
                if lists.is_empty() {
                    continue;
                }
                let events = user.events(side.user_hashes[row]);
                lists.retain(|list| split_at_list(user, &events, list).is_some());
                lists.truncate(MAX_LISTS_PER_USER);
                item_count += lists.iter().map(|list| list.items.len()).sum::<usize>();
                if !lists.is_empty() {
                    by_row.insert(row, lists);
                }
            }
        }
        Ok(ShownListSample { by_row })
    }

    /// Returns the fingerprints of all items of the lists.
    pub(super) fn item_fingerprints(&self) -> BTreeSet<u64> {
        self.by_row.values().flatten().flat_map(|list| &list.items).map(|item| fingerprint(&item.item_id)).collect()
    }
}

/// Returns the indexes of the events that are a list's clicks.
pub(super) fn click_indexes(user: TimelineView<'_>, events: &UserEvents, list: &ClickedList) -> Vec<usize> {
    let mut indexes = Vec::new();
    for item in list.items.iter().filter(|item| item.is_clicked) {
        let on_item: Vec<usize> =
            (0..events.all.len()).filter(|index| *user.item_id(events.all[*index].item) == item.item_id).collect();
        // An event's timestamp comes from the client, so a click may seem slightly earlier than its list.
        let first_after = on_item.iter().find(|index| events.all[**index].timestamp_ms >= list.time_ms);
        indexes.extend(first_after.or(on_item.last()).copied());
    }
    indexes
}

/// Returns a user's events before a list, and the held-out events that are its clicks.
///
/// Returns `None` if the channels were trained on one of its clicks or on a later event, and if either result is empty:
/// the fitted ranker is never used without a history, and a click whose event was deleted is no longer a like.
pub(super) fn split_at_list(
    user: TimelineView<'_>,
    events: &UserEvents,
    list: &ClickedList,
) -> Option<(Vec<TimelineEvent>, Vec<TimelineEvent>)> {
    let click_indexes = click_indexes(user, events, list);
    let mut past = Vec::new();
    let mut clicks = Vec::new();
    for (index, event) in events.all.iter().enumerate() {
        let is_click = click_indexes.contains(&index);
        if !is_click && event.timestamp_ms <= list.time_ms {
            past.push(*event);
        } else if index < events.trained_count {
            return None;
        } else if is_click {
            clicks.push(*event);
        }
    }
    (!past.is_empty() && !clicks.is_empty()).then_some((past, clicks))
}

//! Reads the items that a user has viewed, begun or liked lately, for the lists that begin with their history.

use crate::activity::UserActivity;
use crate::history::EventInterpretation;
use docent_shard::layout::record::check_stored_id;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::history_list::{HistoryList, MAX_RECENT_ITEMS, RecentItem};
use docent_types::order_line::{CANCELLATION_TYPE, UNKNOWN_PRODUCT_ID};
use docent_types::query::BasketEvent;
use docent_types::schema::defaults::COMPLETE;
use docent_types::schema::measure::ValueMeasure;
use docent_types::schema::{FeedbackKind, HidePolicy, INTERACTION, Schema};
use docent_types::{DAY_MS, ItemId, Result};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// An item is finished from this share on, because people skip credits and footers.
const FINISHED_SHARE: f32 = 0.9;
/// An item is begun from this share on. Less is a glance or an automatic start.
const BEGUN_SHARE: f32 = 0.02;
/// Progress that is reported this long after an item was finished begins it anew. Sooner, the user is looking back.
const RESTART_AFTER_MS: i64 = DAY_MS;

/// Says which of a user's items are wanted.
#[derive(Clone, Copy, Debug)]
pub struct RecentItemsQuery<'a> {
    pub list: HistoryList,
    /// If set, only events of these types add an item. Any event can remove one.
    pub event_types: Option<&'a [String]>,
    /// The events that follow the stored ones, oldest first.
    pub pending_events: &'a [BasketEvent],
}

/// Returns up to [`MAX_RECENT_ITEMS`] items, newest first.
///
/// # Errors
/// `Corrupt` if a stored id is invalid.
pub fn recent_items(
    activity: &UserActivity,
    query: RecentItemsQuery<'_>,
    EventInterpretation { schema, now_ms, .. }: EventInterpretation<'_>,
) -> Result<Vec<RecentItem>> {
    let mut stored = activity.events_for_lists();
    stored.retain(|event| !event.is_impression);
    // The events of one request have the same time, and were sent in the order in which they happened.
    stored.sort_by_key(|event| (event.timestamp_ms, event.sequence));

    let mut history = RecentHistory::new(query, schema);
    for event in stored {
        let event_type = activity.event_type(event);
        history.add(activity.item_id(event), event_type, event.value, event.timestamp_ms);
    }
    for event in query.pending_events {
        let event_type = event.event_type.as_deref().unwrap_or(INTERACTION);
        history.add(event.item_id.as_str(), event_type, event.value, event.timestamp_ms.unwrap_or(now_ms));
    }
    history.finish()
}

/// What a user's events so far say about one item.
#[derive(Default)]
struct ItemHistory {
    /// The number of the last event that added the item, unless a later one has removed it.
    added_by: Option<usize>,
    progress: Option<f32>,
    finished_ms: Option<i64>,
}

/// Follows a user's events from the oldest to the newest.
struct RecentHistory<'a> {
    query: RecentItemsQuery<'a>,
    schema: &'a Schema,
    /// True if the site reports how far users have come. Opening an item then does not begin it.
    has_progress_type: bool,
    items: BTreeMap<&'a str, ItemHistory>,
    event_count: usize,
}

impl<'a> RecentHistory<'a> {
    fn new(query: RecentItemsQuery<'a>, schema: &'a Schema) -> RecentHistory<'a> {
        let has_progress_type = query.list == HistoryList::Continue
            && schema.types.values().any(|declared| declared.measure == Some(ValueMeasure::Share));
        RecentHistory { query, schema, has_progress_type, items: BTreeMap::new(), event_count: 0 }
    }

    fn add(&mut self, item_id: &'a str, event_type: &str, value: Option<f32>, timestamp_ms: i64) {
        let schema = self.schema;
        if event_type == CANCELLATION_TYPE && self.query.list == HistoryList::Liked {
            self.items.remove(item_id);
        }
        let Some(declared) = schema.feedback_type(event_type).filter(|_| item_id != UNKNOWN_PRODUCT_ID) else { return };
        let signal = declared.signal(value);
        if signal < 0.0 {
            // Taking an item off a wish list, or sending it back, does not ask to forget that it was viewed.
            let is_undoing = schema.is_removal(event_type) || DEFAULT_REFUND_TYPES.contains(&event_type);
            if !is_undoing || self.query.list == HistoryList::Liked {
                self.items.remove(item_id);
            }
            return;
        }

        let share = reported_share(schema, event_type, value);
        let is_positive = declared.meaning == FeedbackKind::Positive;
        let is_named = self.query.event_types.map(|names| names.iter().any(|name| name == event_type));
        // A purchase is no view, because it may have been made at a till or by a subscription.
        let is_view = is_named.unwrap_or(is_positive && !schema.is_purchase(event_type));
        let item = self.items.entry(item_id).or_default();
        item.progress = share.or(item.progress);
        self.event_count += 1;

        let is_added = match self.query.list {
            HistoryList::RecentlyViewed => is_view,
            HistoryList::Liked => is_named.unwrap_or(signal > 0.0),
            HistoryList::Continue => {
                let ends_item = !self.has_progress_type && is_positive && declared.hides != HidePolicy::Never;
                if share.map_or(event_type == COMPLETE || ends_item, |share| share >= FINISHED_SHARE) {
                    item.finished_ms = Some(timestamp_ms);
                    item.added_by = None;
                    return;
                }
                let is_begun = match share {
                    Some(share) => {
                        let is_restart = |finished_ms: i64| timestamp_ms.saturating_sub(finished_ms) > RESTART_AFTER_MS;
                        share >= BEGUN_SHARE && item.finished_ms.is_none_or(is_restart)
                    }
                    None => !self.has_progress_type && item.finished_ms.is_none(),
                };
                is_view && is_begun
            }
        };
        if is_added {
            item.added_by = Some(self.event_count);
        }
    }

    fn finish(self) -> Result<Vec<RecentItem>> {
        let mut items = Vec::from_iter(self.items.into_iter().filter(|(_, item)| item.added_by.is_some()));
        items.sort_unstable_by_key(|(_, item)| Reverse(item.added_by));
        items.truncate(MAX_RECENT_ITEMS);
        items
            .into_iter()
            .map(|(id, item)| Ok(RecentItem { item_id: check_stored_id(ItemId::new(id))?, progress: item.progress }))
            .collect()
    }
}

/// Returns the share of its item that an event reports. A view or a play whose values the schema does not explain
/// reports one if its value is from 0 to 1.
fn reported_share(schema: &Schema, event_type: &str, value: Option<f32>) -> Option<f32> {
    let value = value?;
    let is_declared = schema.types.get(event_type)?.measure == Some(ValueMeasure::Share);
    let looks_like_share = (0.0..=1.0).contains(&value) && schema.ignores_consumed_amount(event_type);
    (is_declared || looks_like_share).then(|| value.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = DAY_MS / 24;

    /// An event as its item, type, value and hour.
    type Row = (&'static str, &'static str, Option<f32>, i64);

    fn list(list: HistoryList, schema: &Schema, event_types: Option<&[String]>, rows: &[Row]) -> Vec<String> {
        let mut history = RecentHistory::new(RecentItemsQuery { list, event_types, pending_events: &[] }, schema);
        for &(item_id, event_type, value, hour) in rows {
            history.add(item_id, event_type, value, hour * HOUR_MS);
        }
        history.finish().unwrap().into_iter().map(|item| item.item_id.into()).collect()
    }

    fn schema_with_progress() -> Schema {
        let mut schema = Schema::default();
        schema.types.get_mut("watch").unwrap().measure = Some(ValueMeasure::Share);
        schema
    }

    #[test]
    fn recently_viewed_has_each_opened_item_once_and_neither_orders_nor_dislikes() {
        let rows = [
            ("a", "view", None, 0),
            ("b", "view", None, 1),
            ("disliked", "view", None, 2),
            ("glance", "watch", Some(0.01), 3),
            ("a", "view", None, 4),
            ("bought", "purchase", Some(9.0), 5),
            ("shown", "impression", None, 6),
            ("disliked", "not_interested", None, 7),
            ("b", "unbookmark", None, 8),
        ];
        let schema = schema_with_progress();
        assert_eq!(list(HistoryList::RecentlyViewed, &schema, None, &rows), ["a", "glance", "b"]);
        assert_eq!(list(HistoryList::RecentlyViewed, &schema, Some(&["watch".to_owned()]), &rows), ["glance"]);
        assert_eq!(list(HistoryList::Liked, &schema, None, &rows), ["bought", "a"]);
    }

    #[test]
    fn continue_has_what_was_begun_until_it_is_finished_and_again_if_it_is_restarted_later() {
        let rows = [
            ("half", "watch", Some(0.5), 0),
            ("half", "like", None, 0),
            ("opened", "view", None, 0),
            ("glance", "watch", Some(0.01), 0),
            ("done", "watch", Some(0.4), 0),
            ("done", "watch", Some(0.95), 1),
            ("done", "watch", Some(0.1), 2),
            ("completed", "watch", Some(0.4), 0),
            ("completed", "complete", None, 1),
            ("again", "watch", Some(1.0), 2),
            ("again", "watch", Some(0.3), 50),
        ];
        assert_eq!(list(HistoryList::Continue, &schema_with_progress(), None, &rows), ["again", "half"]);
    }

    #[test]
    fn without_declared_progress_an_opened_item_is_begun_until_an_event_ends_it() {
        let rows = [
            ("opened", "view", None, 0),
            ("read", "view", None, 1),
            ("read", "read", None, 2),
            ("read", "view", None, 90),
            ("watched", "watch", Some(0.97), 3),
            ("half", "watch", Some(0.5), 4),
        ];
        assert_eq!(list(HistoryList::Continue, &Schema::default(), None, &rows), ["half", "opened"]);
    }
}

//! Reads, for training, the lists from which a user chose their likes.

use crate::context_features::encode_context;
use crate::exposure::{ExposureEvent, Showing, join_showings};
use crate::user_events::scan_user_events;
use docent_shard::{StateView, UserShard};
use docent_types::clicked_lists::{ClickedList, ListedItem, ListedLike, TrainingExposure};
use docent_types::context::EncodedContext;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::schema::Schema;
use docent_types::{Result, UserId};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Impressions of one session that belong to no recommendation form one list if they are at most this far apart.
const MAX_LIST_DURATION_MS: i64 = 60_000;
/// A longer list is divided.
const MAX_LIST_ITEMS: usize = 100;
/// The number of a user's newest impressions and likes that are always read. It bounds the cost of a bot.
const MAX_EVENTS: usize = 4_096;

/// An impression or a like whose item has no number yet.
struct NamedEvent {
    item_id: Arc<str>,
    event: ExposureEvent,
    context: EncodedContext,
    /// See `EventRecord::counts_for_rates`.
    counts_for_rates: bool,
}

/// Numbers items in the order of their first use.
#[derive(Default)]
struct ItemNumbers {
    ids: Vec<Arc<str>>,
    numbers: BTreeMap<Arc<str>, u32>,
}

impl ItemNumbers {
    fn number(&mut self, id: Arc<str>) -> u32 {
        *self.numbers.entry(id.clone()).or_insert_with(|| {
            self.ids.push(id);
            self.ids.len() as u32 - 1
        })
    }
}

/// What the showings of one list have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ListKey {
    Stored(usize),
    Recommendation(u64),
    Session(u32),
}

impl ListKey {
    fn of(showing: &Showing) -> ListKey {
        match showing.stored_at {
            Some((list, _)) => ListKey::Stored(list),
            None if showing.recommendation != 0 => ListKey::Recommendation(showing.recommendation),
            None => ListKey::Session(showing.session),
        }
    }
}

/// Joins a user's impressions, stored recommendations and likes. A user who has opted out of training has none.
/// `training_id` returns the id under which an item is trained. Scans all of the user's events.
pub fn training_exposure(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    schema: &Schema,
    training_id: &dyn Fn(&str) -> Arc<str>,
) -> Result<TrainingExposure> {
    if !shard.user_record(view, user_id)?.is_some_and(|user| user.consent.train) {
        return Ok(TrainingExposure::default());
    }
    let mut events: Vec<NamedEvent> = Vec::new();
    scan_user_events(shard, view, user_id, schema, usize::MAX, |classified| {
        let record = classified.record;
        if let Some(event) = ExposureEvent::new(classified, 0) {
            let context = encode_context(record.context.iter().copied());
            let counts_for_rates = record.counts_for_rates();
            events.push(NamedEvent { item_id: training_id(record.item_id), event, context, counts_for_rates });
        }
        if events.len() >= 2 * MAX_EVENTS {
            keep_newest(&mut events);
        }
    })?;
    keep_newest(&mut events);
    let stored = shard.stored_recommendations(user_id).read_since(view, i64::MIN)?;
    Ok(join(events, &stored, training_id))
}

/// Sorts events by time and drops the oldest. The result does not depend on their ids, which may be random.
fn keep_newest(events: &mut Vec<NamedEvent>) {
    events.sort_by(|a, b| (a.event, &a.item_id).cmp(&(b.event, &b.item_id)));
    events.drain(..events.len().saturating_sub(MAX_EVENTS));
}

fn join(
    named: Vec<NamedEvent>,
    stored: &[StoredRecommendation],
    training_id: &dyn Fn(&str) -> Arc<str>,
) -> TrainingExposure {
    let mut exposure = TrainingExposure::default();
    let mut items = ItemNumbers::default();
    let mut events = Vec::with_capacity(named.len());
    let mut impression_contexts = BTreeMap::new();
    for NamedEvent { item_id, event, context, counts_for_rates } in named {
        let item = items.number(item_id.clone());
        if event.is_impression {
            impression_contexts.insert((item, event.time_ms), context);
        } else if event.recommendation != 0 || event.position != 0 {
            exposure.likes.push(ListedLike { item_id, is_recommended: event.recommendation != 0 });
        }
        if counts_for_rates {
            events.push(ExposureEvent { item, ..event });
        }
    }

    let showings = join_showings(&events, stored, i64::MIN, &mut |id| items.number(training_id(id)));
    for group in group_into_lists(showings) {
        let first = group[0];
        let mut list = ClickedList { time_ms: first.time_ms, ..ClickedList::default() };
        if let Some((index, _)) = first.stored_at {
            let pairs = stored[index].context.iter().map(|(key, value)| (key.as_str(), value.as_str()));
            list.context = encode_context(pairs);
        } else if let Some(context) = impression_contexts.get(&(first.item, first.time_ms)) {
            list.context = context.clone();
        }
        for showing in group {
            let item_id = items.ids[showing.item as usize].clone();
            if showing.is_clicked {
                let is_recommended = showing.recommendation != 0 || showing.stored_at.is_some();
                exposure.likes.push(ListedLike { item_id: item_id.clone(), is_recommended });
            }
            list.items.push(ListedItem { item_id, position: showing.position.max(1), is_clicked: showing.is_clicked });
        }
        let click_count = list.items.iter().filter(|item| item.is_clicked).count();
        if 0 < click_count && click_count < list.items.len() {
            exposure.lists.push(list);
        }
    }
    exposure.lists.sort_by_key(|list| Reverse(list.time_ms));
    exposure
}

/// Groups showings into lists of distinct items. No list is empty, and each begins with its earliest showing.
fn group_into_lists(mut showings: Vec<Showing>) -> Vec<Vec<Showing>> {
    showings.sort_by_key(|showing| (ListKey::of(showing), showing.time_ms, showing.position));
    let mut lists: Vec<Vec<Showing>> = Vec::new();
    for showing in showings {
        let Some(list) = lists.last_mut().filter(|list| continues_list(list, &showing)) else {
            lists.push(vec![showing]);
            continue;
        };
        match list.iter_mut().find(|other| other.item == showing.item) {
            Some(earlier) => earlier.is_clicked |= showing.is_clicked,
            None => list.push(showing),
        }
    }
    lists
}

fn continues_list(list: &[Showing], showing: &Showing) -> bool {
    let key = ListKey::of(showing);
    let is_late = showing.time_ms.saturating_sub(list[0].time_ms) > MAX_LIST_DURATION_MS;
    let has_ended = list.len() >= MAX_LIST_ITEMS || (is_late && matches!(key, ListKey::Session(_)));
    key == ListKey::of(&list[0]) && !has_ended
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: &str, seconds: i64, is_impression: bool, recommendation: u64) -> NamedEvent {
        let time_ms = seconds * 1_000;
        let event = ExposureEvent { item: 0, time_ms, is_impression, recommendation, ..ExposureEvent::default() };
        NamedEvent { item_id: id.into(), event, context: EncodedContext::default(), counts_for_rates: true }
    }

    #[test]
    fn impressions_form_lists_by_their_recommendation_or_else_by_time() {
        let impressions = [("a", 0, 0), ("b", 1, 0), ("c", 2, 7), ("d", 500, 7), ("e", 600, 0), ("f", 600, 0)];
        let mut events = Vec::from(impressions.map(|(id, seconds, list)| event(id, seconds, true, list)));
        events.extend([event("b", 9, false, 0), event("d", 509, false, 7), event("searched", 700, false, 0)]);
        let exposure = join(events, &[], &|id| Arc::from(id));

        let lists = exposure.lists.iter().map(|list| list.items.iter().map(|item| &*item.item_id).collect::<String>());
        assert_eq!(Vec::from_iter(lists), ["cd", "ab"]);
        let likes = BTreeMap::from_iter(exposure.likes.iter().map(|like| (&*like.item_id, like.is_recommended)));
        assert_eq!(likes, BTreeMap::from([("b", false), ("d", true)]));
    }

    #[test]
    fn a_pages_events_without_a_signed_list_form_no_list() {
        let events = [event("a", 0, true, 7), event("b", 0, true, 7), event("b", 9, false, 7)];
        let claims = events.map(|event| NamedEvent { counts_for_rates: false, ..event });
        assert!(join(claims.into(), &[], &|id| Arc::from(id)).lists.is_empty());
    }
}

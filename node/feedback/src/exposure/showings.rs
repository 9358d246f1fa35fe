//! Joins one user's impression events, served lists and likes into *showings*: one for each time an item was shown.

use docent_placement::hash::fingerprint;
use docent_shard::layout::record::EventRecord;
use docent_types::goal::{ATTRIBUTION_WINDOW_MS, EventTypeRoles};
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::schema::{FeedbackKind, Schema};
use docent_types::visit::VISIT_TIMEOUT_MS;
use std::collections::BTreeMap;

/// The number of a user's newest impression events that count. It bounds the work for, and the weight of, one id.
pub(super) const MAX_IMPRESSIONS: usize = 1_000;
/// A click may be dated this long before its impression, because clients report impressions in batches.
const MAX_REPORTING_DELAY_MS: i64 = 60_000;
/// Bounds [`GoalEvent::log_value`] in both directions.
const MAX_LOG_VALUE: f32 = 20.0;

/// An impression or a like.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExposureEvent {
    /// A number that the caller has given to the item.
    pub item: u32,
    /// In Unix milliseconds.
    pub time_ms: i64,
    /// False for a like.
    pub is_impression: bool,
    /// The fingerprint of the recommendation id, or 0 without one.
    pub recommendation: u64,
    /// Counted from 1, or 0 if it is unknown.
    pub position: u32,
    /// A hash of an impression's session id, or 0 without one.
    pub session: u32,
}

impl ExposureEvent {
    /// Returns `None` for an event that is neither an impression nor a like.
    pub fn new(event: &EventRecord<'_>, item: u32, schema: &Schema) -> Option<ExposureEvent> {
        let event_type = schema.types.get(event.event_type)?;
        let is_impression = event_type.meaning == FeedbackKind::Impression;
        if !is_impression && event_type.signal(event.value) <= 0.0 {
            return None;
        }
        Some(ExposureEvent {
            item,
            time_ms: event.timestamp_ms,
            is_impression,
            recommendation: event.recommendation_id.map_or(0, fingerprint),
            position: event.position.unwrap_or(0),
            session: event.session_id.filter(|_| is_impression).map_or(0, |id| (fingerprint(id) as u32).max(1)),
        })
    }
}

/// A like that reaches the [goal](docent_types::goal).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GoalEvent {
    /// A number that the caller has given to the item.
    pub item: u32,
    /// In Unix milliseconds.
    pub time_ms: i64,
    /// The logarithm of its value if that is the goal, and otherwise 0. A mean of logarithms tolerates a bulk order.
    pub log_value: f32,
}

impl GoalEvent {
    /// Returns `None` for an event that does not reach the goal.
    pub fn new(event: &EventRecord<'_>, item: u32, schema: &Schema, roles: &EventTypeRoles) -> Option<GoalEvent> {
        if schema.signal(event.event_type, event.value) <= 0.0 || !roles.is_goal(schema, event.event_type) {
            return None;
        }
        let value =
            if schema.is_value_goal(event.event_type) { event.value.filter(|value| *value > 0.0)? } else { 1.0 };
        let log_value = libm::logf(value).clamp(-MAX_LOG_VALUE, MAX_LOG_VALUE);
        Some(GoalEvent { item, time_ms: event.timestamp_ms, log_value })
    }
}

/// The evidence that an item was shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShowingSource {
    /// It was served, but nothing proves that a person saw the list.
    UnclickedList,
    /// It was served in a list that got a click.
    ClickedList,
    /// The client reported it.
    Impression,
}

/// One time that an item was shown to a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Showing {
    /// The caller's number for the item.
    pub item: u32,
    /// In Unix milliseconds.
    pub time_ms: i64,
    /// Counted from 1, or 0 if it is unknown.
    pub position: u32,
    pub source: ShowingSource,
    pub is_clicked: bool,
    /// The fingerprint of the recommendation id, or 0 without one.
    pub recommendation: u64,
    /// The index of the stored recommendation and the item's index in it, if there is one.
    pub stored_at: Option<(usize, usize)>,
    /// See [`ExposureEvent::session`].
    pub session: u32,
}

impl Showing {
    /// Returns the goal to which a click on this showing has led. `goals` must be sorted by item and then by time.
    pub(super) fn conversion<'a>(&self, goals: &'a [GoalEvent]) -> Option<&'a GoalEvent> {
        let earliest = (self.item, self.time_ms.saturating_sub(MAX_REPORTING_DELAY_MS));
        let next = goals.get(goals.partition_point(|goal| (goal.item, goal.time_ms) < earliest))?;
        let is_in_time = next.time_ms.saturating_sub(self.time_ms) < ATTRIBUTION_WINDOW_MS;
        (self.is_clicked && next.item == self.item && is_in_time).then_some(next)
    }

    /// Returns true if this showing only repeats an `earlier` one, as a reload does. An impression without a session or
    /// a recommendation id never does, because the client has decided that it is worth reporting.
    fn repeats(&self, earlier: &Showing) -> bool {
        if self.item != earlier.item || self.time_ms.saturating_sub(earlier.time_ms) >= VISIT_TIMEOUT_MS {
            return false;
        }
        let is_same_list = self.recommendation != 0 && self.recommendation == earlier.recommendation;
        let is_same_session = self.session != 0 && self.session == earlier.session;
        let is_unconfirmed = self.source.min(earlier.source) == ShowingSource::UnclickedList;
        is_same_list || is_same_session || is_unconfirmed
    }
}

/// Returns a user's showings from `since_ms` on, ordered by item and then by time.
///
/// `events` and `lists` may be in any order, and `item_number` must number the items of `lists` as those of `events`
/// are. A list that has impression events counts only through them. For a user with impression events, any other list
/// counts only if it was clicked, because the client would have reported it otherwise.
pub fn join_showings(
    events: &[ExposureEvent],
    lists: &[StoredRecommendation],
    since_ms: i64,
    item_number: &mut dyn FnMut(&str) -> u32,
) -> Vec<Showing> {
    let mut showings = newest_impressions(events, since_ms);
    let mut served = served_items(lists, since_ms, item_number);
    let mut is_reported = vec![false; lists.len()];
    for showing in &mut showings {
        let Some(origin) = find_cause(&mut served, showing.item, showing.recommendation, showing.time_ms) else {
            continue;
        };
        showing.stored_at = origin.stored_at;
        if showing.position == 0 {
            showing.position = origin.position;
        }
        if let Some((list, _)) = origin.stored_at {
            is_reported[list] = true;
        }
    }

    let mut is_clicked = vec![false; lists.len()];
    for like in events.iter().filter(|event| !event.is_impression) {
        if let Some(impression) = find_cause(&mut showings, like.item, like.recommendation, like.time_ms) {
            impression.is_clicked = true;
        } else if like.recommendation != 0
            && let Some(item) = find_cause(&mut served, like.item, like.recommendation, like.time_ms)
            && let Some((list, _)) = item.stored_at
        {
            item.is_clicked = true;
            is_clicked[list] = true;
        }
    }

    let has_impressions = !showings.is_empty();
    for item in served {
        let Some((list, _)) = item.stored_at else { continue };
        if is_reported[list] || !lists[list].is_shown {
            continue;
        }
        if is_clicked[list] {
            showings.push(Showing { source: ShowingSource::ClickedList, ..item });
        } else if !has_impressions {
            showings.push(item);
        }
    }
    sort_by_item_and_time(&mut showings);
    without_reloads(showings)
}

fn sort_by_item_and_time(showings: &mut [Showing]) {
    showings.sort_by_key(|showing| (showing.item, showing.time_ms));
}

fn newest_impressions(events: &[ExposureEvent], since_ms: i64) -> Vec<Showing> {
    let mut showings = Vec::new();
    for event in events.iter().filter(|event| event.is_impression && event.time_ms >= since_ms) {
        showings.push(Showing {
            item: event.item,
            time_ms: event.time_ms,
            position: event.position,
            source: ShowingSource::Impression,
            is_clicked: false,
            recommendation: event.recommendation,
            stored_at: None,
            session: event.session,
        });
    }
    if showings.len() > MAX_IMPRESSIONS {
        // The sort is stable, so the choice does not depend on how the caller numbers items.
        showings.sort_by_key(|showing| showing.time_ms);
        showings.drain(..showings.len() - MAX_IMPRESSIONS);
    }
    sort_by_item_and_time(&mut showings);
    showings
}

fn served_items(
    lists: &[StoredRecommendation],
    since_ms: i64,
    item_number: &mut dyn FnMut(&str) -> u32,
) -> Vec<Showing> {
    let mut served = Vec::new();
    for (list_index, list) in lists.iter().enumerate().filter(|(_, list)| list.timestamp_ms >= since_ms) {
        let recommendation = fingerprint(&list.recommendation_id);
        for (item_index, item) in list.items.iter().enumerate() {
            served.push(Showing {
                item: item_number(item.item_id.as_str()),
                time_ms: list.timestamp_ms,
                position: item.position,
                source: ShowingSource::UnclickedList,
                is_clicked: false,
                recommendation,
                stored_at: Some((list_index, item_index)),
                session: 0,
            });
        }
    }
    sort_by_item_and_time(&mut served);
    served
}

/// Returns the one of the sorted `showings` that led to an event on `item`. If both have a recommendation id, that
/// decides. Otherwise it is the newest showing of the same visit.
fn find_cause(showings: &mut [Showing], item: u32, recommendation: u64, time_ms: i64) -> Option<&mut Showing> {
    let start = showings.partition_point(|showing| showing.item < item);
    let end = showings.partition_point(|showing| showing.item <= item);
    showings[start..end].iter_mut().rev().find(|showing| {
        if recommendation != 0 && showing.recommendation != 0 {
            return showing.recommendation == recommendation;
        }
        (-MAX_REPORTING_DELAY_MS..VISIT_TIMEOUT_MS).contains(&time_ms.saturating_sub(showing.time_ms))
    })
}

/// Of sorted showings that repeat each other, keeps one: the clicked one, or else the first with the best evidence.
fn without_reloads(mut showings: Vec<Showing>) -> Vec<Showing> {
    showings.dedup_by(|later, kept| {
        let is_repeat = later.repeats(kept);
        if is_repeat && (later.is_clicked, later.source) > (kept.is_clicked, kept.source) {
            *kept = *later;
        }
        is_repeat
    });
    showings
}

/// Groups the showings of stored recommendations by the index of their list. Each group is in the order of its list.
pub(super) fn by_stored_list(showings: &[Showing]) -> BTreeMap<usize, Vec<Showing>> {
    let mut groups: BTreeMap<usize, Vec<Showing>> = BTreeMap::new();
    for showing in showings {
        if let Some((list, _)) = showing.stored_at {
            groups.entry(list).or_default().push(*showing);
        }
    }
    for group in groups.values_mut() {
        group.sort_by_key(|showing| showing.stored_at);
    }
    groups
}

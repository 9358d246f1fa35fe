//! Joins one user's impression events, served lists and likes into *showings*: one for each time an item was shown.

use crate::meaning::ClassifiedEvent;
use docent_placement::hash::fingerprint;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::visit::VISIT_TIMEOUT_MS;
use std::collections::BTreeMap;

/// The number of a user's newest impression events that count. It bounds the work for, and the weight of, one id.
pub(crate) const MAX_IMPRESSIONS: usize = 1_000;
/// A click may be dated this long before its impression, because clients report impressions in batches.
pub(super) const MAX_REPORTING_DELAY_MS: i64 = 60_000;

/// An impression or a like.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
    pub is_purchase: bool,
    /// A hash of the signed list that proves a browser's event, or 0 for any other event.
    pub signed_list: u32,
}

impl ExposureEvent {
    /// Returns `None` for an event that is neither an impression nor a like.
    pub(crate) fn new(event: &ClassifiedEvent<'_>, item: u32) -> Option<ExposureEvent> {
        let is_impression = event.is_impression();
        if !is_impression && !event.is_like() {
            return None;
        }
        Some(ExposureEvent {
            item,
            time_ms: event.record.timestamp_ms,
            is_impression,
            recommendation: event.record.recommendation_id.map_or(0, fingerprint),
            position: event.record.position.unwrap_or(0),
            session: if is_impression { event.session() } else { 0 },
            is_purchase: event.is_purchase(),
            signed_list: event.signed_list(),
        })
    }

    fn report(&self) -> ImpressionReport {
        ImpressionReport { list: self.recommendation, time_ms: self.time_ms, is_from_browser: self.signed_list != 0 }
    }
}

/// What tells a new showing of an item from another report of the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ImpressionReport {
    /// The fingerprint of the recommendation id, or 0 without one.
    pub(crate) list: u64,
    pub(crate) time_ms: i64,
    pub(crate) is_from_browser: bool,
}

impl ImpressionReport {
    /// Returns true if this reports the same showing as an `earlier` report of its item. Only the one who reported a list
    /// first, the page or the backend, can report that it was shown again in a later visit, as a cached list may be.
    pub(crate) fn repeats(&self, earlier: &ImpressionReport) -> bool {
        let is_same_visit = self.time_ms.saturating_sub(earlier.time_ms) < VISIT_TIMEOUT_MS;
        self.list != 0
            && self.list == earlier.list
            && (is_same_visit || self.is_from_browser != earlier.is_from_browser)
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    let mut impressions =
        Vec::from_iter(events.iter().filter(|event| event.is_impression && event.time_ms >= since_ms));
    if impressions.len() > MAX_IMPRESSIONS {
        // The sort is stable, so the choice does not depend on how the caller numbers items.
        impressions.sort_by_key(|event| event.time_ms);
        impressions.drain(..impressions.len() - MAX_IMPRESSIONS);
    }
    // A page chooses the times and sessions of its events, so a signed list proves only one showing of each item.
    impressions.sort_by_key(|event| (event.item, event.signed_list, event.time_ms));
    impressions.dedup_by(|a, b| a.signed_list != 0 && a.signed_list == b.signed_list && a.item == b.item);
    impressions.sort_by_key(|event| (event.item, event.recommendation, event.time_ms));
    impressions.dedup_by(|later, earlier| later.item == earlier.item && later.report().repeats(&earlier.report()));

    let mut showings = Vec::with_capacity(impressions.len());
    for event in impressions {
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
pub(super) fn find_cause(
    showings: &mut [Showing],
    item: u32,
    recommendation: u64,
    time_ms: i64,
) -> Option<&mut Showing> {
    let start = showings.partition_point(|showing| showing.item < item);
    let end = showings.partition_point(|showing| showing.item <= item);
    let of_item = &mut showings[start..end];
    // A cached list may be shown again days later. Such a showing is the cause only if there is no earlier one.
    let latest_ms = time_ms.saturating_add(MAX_REPORTING_DELAY_MS);
    let earlier_count = of_item.partition_point(|showing| showing.time_ms <= latest_ms);
    let (earlier, later) = of_item.split_at_mut(earlier_count);
    earlier.iter_mut().rev().chain(later).find(|showing| {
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

//! Finds the items that a user keeps ignoring.
//!
//! An item is fatigued once it was shown in enough visits since its last positive event. The evidence is the user's
//! impression events if there are recent ones, and otherwise the lists that the user was served. Old visits count less.

use crate::history::Interaction;
use docent_types::limits::MAX_FUTURE_MS;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::visit::{EventMoment, VISIT_TIMEOUT_MS, visit_numbers};
use docent_types::{DAY_MS, ItemId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A visit counts in full up to this age.
const FADE_START_MS: i64 = 7 * DAY_MS;
/// From the start of fading, a visit's weight falls linearly until it is 0 at this age.
pub const FADE_END_MS: i64 = 28 * DAY_MS;
/// The most items that are fatigued for one user, because every search carries them all.
const MAX_FATIGUED_ITEMS: usize = 1_000;

/// For each item, the visits in which a user was shown it since its last positive event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IgnoredItems {
    /// Each visit is represented by the time of one of its impressions, in milliseconds since the Unix epoch.
    visit_times: BTreeMap<ItemId, Vec<i64>>,
}

impl IgnoredItems {
    /// Reads the visits from the lists that a user was served, in any order. A pause in those lists ends a visit.
    /// `likes` must be sorted by item id.
    pub fn from_recommendations(recommendations: &[StoredRecommendation], likes: &[Interaction]) -> IgnoredItems {
        let mut lists: Vec<&StoredRecommendation> = recommendations.iter().collect();
        lists.sort_by_key(|list| list.timestamp_ms);
        let visits = visit_numbers(lists.iter().map(|list| EventMoment { time_ms: list.timestamp_ms, session: 0 }));

        let mut times_by_item_and_visit: BTreeMap<(&ItemId, u32), i64> = BTreeMap::new();
        for (list, visit) in lists.into_iter().zip(visits).filter(|(list, _)| list.is_shown) {
            for item in &list.items {
                let like = likes.binary_search_by(|like| like.item_id.cmp(&item.item_id)).ok();
                if like.is_none_or(|index| likes[index].last_ms < list.timestamp_ms) {
                    times_by_item_and_visit.insert((&item.item_id, visit), list.timestamp_ms);
                }
            }
        }
        let mut ignored = IgnoredItems::default();
        for ((item_id, _), time_ms) in times_by_item_and_visit {
            ignored.visit_times.entry(item_id.clone()).or_default().push(time_ms);
        }
        ignored
    }

    /// Adds an item with the times that [`visits_of_impressions`] returned for it.
    pub(crate) fn insert(&mut self, item_id: ItemId, visit_times: Vec<i64>) {
        self.visit_times.insert(item_id, visit_times);
    }

    /// Returns the items whose faded number of visits, rounded, is at least `threshold`, each with that number. Of more
    /// than 1,000 such items, it returns those with the most visits.
    pub fn fatigued_items(&self, threshold: u32, now_ms: i64) -> BTreeMap<ItemId, u32> {
        let mut fatigued = Vec::new();
        for (item_id, times) in &self.visit_times {
            let weight: f64 = times.iter().map(|time_ms| visit_weight(now_ms.saturating_sub(*time_ms))).sum();
            let visit_count = weight.round() as u32;
            if visit_count >= threshold {
                fatigued.push((item_id.clone(), visit_count));
            }
        }
        fatigued.sort_by_key(|(_, visit_count)| Reverse(*visit_count));
        fatigued.into_iter().take(MAX_FATIGUED_ITEMS).collect()
    }

    /// Returns the approximate size of the allocations, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let entry_bytes = size_of::<(ItemId, Vec<i64>)>();
        self.visit_times.iter().map(|(id, times)| entry_bytes + id.as_str().len() + size_of_val(&**times)).sum()
    }
}

/// Returns one time for each visit among the impression events of one item.
///
/// The events of one session are one visit, until they pause. An event without a session is a visit by itself, because
/// the client has decided that it is worth reporting.
pub(crate) fn visits_of_impressions(mut impressions: Vec<EventMoment>) -> Vec<i64> {
    impressions.sort_by_key(|moment| (moment.session, moment.time_ms));
    let visits = impressions.chunk_by(|earlier, later| {
        let is_same_session = earlier.session != 0 && earlier.session == later.session;
        is_same_session && later.time_ms.saturating_sub(earlier.time_ms) < VISIT_TIMEOUT_MS
    });
    visits.map(|visit| visit[0].time_ms).collect()
}

/// Returns how much a visit of this age counts, from 0 to 1. One that a wrong clock has dated would never fade.
fn visit_weight(age_ms: i64) -> f64 {
    if age_ms < -MAX_FUTURE_MS {
        return 0.0;
    }
    let remaining_ms = FADE_END_MS.saturating_sub(age_ms);
    (remaining_ms as f64 / (FADE_END_MS - FADE_START_MS) as f64).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::recommendation_store::Impression;

    const HOUR_MS: i64 = 3_600_000;

    fn tea() -> ItemId {
        ItemId::new("tea").unwrap()
    }

    fn list(timestamp_ms: i64) -> StoredRecommendation {
        StoredRecommendation {
            recommendation_id: format!("r{timestamp_ms}"),
            timestamp_ms,
            version: 1,
            scenario: None,
            items: vec![Impression { item_id: tea(), position: 1, probability: None }],
            is_shown: true,
            prediction: None,
            context: Default::default(),
        }
    }

    fn hourly_lists(count: i64) -> Vec<StoredRecommendation> {
        (0..count).rev().map(|hour| list(hour * HOUR_MS)).collect()
    }

    fn visit_count(lists: &[StoredRecommendation], likes: &[Interaction], now_ms: i64) -> u32 {
        let fatigued = IgnoredItems::from_recommendations(lists, likes).fatigued_items(1, now_ms);
        fatigued.get(&tea()).copied().unwrap_or(0)
    }

    #[test]
    fn a_visit_counts_once_however_long_it_is() {
        let page_views: Vec<_> = (0..100).map(|minute| list(minute * 60_000)).collect();
        assert_eq!(visit_count(&page_views, &[], DAY_MS), 1);
        assert_eq!(visit_count(&hourly_lists(4), &[], DAY_MS), 4);
    }

    #[test]
    fn lists_that_were_not_shown_do_not_count() {
        let mut lists = hourly_lists(4);
        lists[1].is_shown = false;
        assert_eq!(visit_count(&lists, &[], DAY_MS), 3);
    }

    #[test]
    fn a_positive_event_restarts_the_count() {
        let count_after_like =
            |time_ms| visit_count(&hourly_lists(4), &[Interaction::new(tea(), 1.0, time_ms)], DAY_MS);
        assert_eq!([-1, HOUR_MS, 4 * HOUR_MS].map(count_after_like), [4, 2, 0]);
    }

    #[test]
    fn visits_count_in_full_for_a_week_and_are_forgotten_after_four() {
        let count_on_day = |day: i64| visit_count(&hourly_lists(9), &[], day * DAY_MS);
        assert_eq!([1, 7, 14, 21, 29].map(count_on_day), [9, 9, 6, 3, 0]);
    }

    #[test]
    fn impression_events_count_once_for_each_session_or_pause() {
        let events = [(0, 7), (1, 8), (2, 7), (3, 0), (3, 0), (HOUR_MS, 7)];
        let impressions = events.map(|(time_ms, session)| EventMoment { time_ms, session });
        assert_eq!(visits_of_impressions(impressions.to_vec()), [3, 3, 0, HOUR_MS, 1]);
    }

    #[test]
    fn only_the_most_ignored_items_are_fatigued_if_there_are_too_many() {
        let mut ignored = IgnoredItems::default();
        for number in 0..MAX_FATIGUED_ITEMS {
            ignored.insert(ItemId::new(format!("i{number}")).unwrap(), vec![0; 2]);
        }
        ignored.insert(tea(), vec![0; 3]);
        let fatigued = ignored.fatigued_items(2, 0);
        assert_eq!((fatigued.len(), fatigued[&tea()]), (MAX_FATIGUED_ITEMS, 3));
        assert_eq!(ignored.fatigued_items(3, 0).len(), 1);
    }
}

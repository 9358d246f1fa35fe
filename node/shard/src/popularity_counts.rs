//! Daily counts of the users who liked or disliked each item: the input to popularity.
//!
//! A user counts once for each item, on the day of their newest signal, so the sum over any window that ends today is a
//! number of distinct users. The counts are recomputed from the events when needed; no stored counter can drift from
//! them.

use crate::key::{self, RecordKind};
use crate::record::{EventRecord, decode};
use crate::view::StateView;
use docent_types::error::Result;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Slot, SlotRange, TenantId};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

const DAY_MS: i64 = 86_400_000;
/// The number of recent days that are counted individually. Older days are grouped into buckets of four weeks.
pub const EXACT_DAYS: i32 = 64;
/// The number of days in each bucket of older counts. Without buckets, an item that has been popular for ten years
/// would have 3,650 entries.
const DAYS_PER_OLD_BUCKET: i32 = 28;

/// The numbers of users whose newest signal for an item falls on one day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyCounts {
    /// Days since 1970-01-01, UTC.
    pub day: i32,
    /// Users whose newest signal is a like.
    pub likes: u32,
    /// Users whose newest signal is a dislike.
    pub dislikes: u32,
}

/// The counts of one item over all users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularityCounts {
    /// The number of stored events of any type.
    pub event_count: u64,
    /// The counts of each day, sorted by day.
    pub days: Vec<DailyCounts>,
}

/// Converts milliseconds since the Unix epoch to days since the epoch, saturating at the range of `i32`.
pub fn day_number(timestamp_ms: i64) -> i32 {
    timestamp_ms.div_euclid(DAY_MS).clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

impl PopularityCounts {
    /// Adds one user's signal. `today` is the current [`day_number`]; it decides which days are grouped into buckets.
    pub fn add(&mut self, signal: UserItemSignal, today: i32) {
        self.event_count += signal.event_count;
        let Some((timestamp_ms, is_like)) = signal.newest_signal else { return };
        let day = day_number(timestamp_ms);
        let is_exact = day > today.saturating_sub(EXACT_DAYS);
        let day = if is_exact { day } else { day.saturating_sub(day.rem_euclid(DAYS_PER_OLD_BUCKET)) };
        self.merge_day(DailyCounts { day, likes: u32::from(is_like), dislikes: u32::from(!is_like) });
    }

    /// Updates a sum over shards by replacing one shard's `old` counts with its `new` ones.
    pub fn replace_shard_counts(&mut self, old: &PopularityCounts, new: &PopularityCounts) {
        self.event_count = self.event_count.saturating_sub(old.event_count).saturating_add(new.event_count);
        for old_day in &old.days {
            if let Ok(index) = self.days.binary_search_by_key(&old_day.day, |day| day.day) {
                let day = &mut self.days[index];
                day.likes = day.likes.saturating_sub(old_day.likes);
                day.dislikes = day.dislikes.saturating_sub(old_day.dislikes);
            }
        }
        for new_day in &new.days {
            self.merge_day(*new_day);
        }
        self.days.retain(|day| (day.likes, day.dislikes) != (0, 0));
    }

    fn merge_day(&mut self, other: DailyCounts) {
        match self.days.binary_search_by_key(&other.day, |day| day.day) {
            Ok(index) => {
                let day = &mut self.days[index];
                day.likes = day.likes.saturating_add(other.likes);
                day.dislikes = day.dislikes.saturating_add(other.dislikes);
            }
            Err(index) => self.days.insert(index, other),
        }
    }
}

/// One user's event count and newest signal for one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserItemSignal {
    /// The number of stored events of any type.
    pub event_count: u64,
    /// The time of the newest like or dislike in milliseconds since the Unix epoch, and whether it is a like. A dislike
    /// wins a tie. `None` if all events are neutral.
    pub newest_signal: Option<(i64, bool)>,
}

/// The fields of an event that popularity depends on.
#[derive(Clone, Copy)]
struct PopularityEvent {
    item: u32,
    timestamp_ms: i64,
    /// `Some(true)` for a like, `Some(false)` for a dislike, and `None` for an event that counts as neither.
    is_like: Option<bool>,
}

/// Visits each pair of a user in `slots` and an item on which that user has events. Items are identified by the number
/// that `item_number` assigns to their id.
///
/// # Errors
/// Fails if the store cannot be read, or with the first error from `item_number` or `visit`.
pub fn scan_user_item_signals(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    schema: &Schema,
    item_number: &mut dyn FnMut(&str) -> Result<u32>,
    visit: &mut dyn FnMut(u32, UserItemSignal) -> Result<()>,
) -> Result<()> {
    let mut current_slot = Slot(slots.first);
    let mut current_user_key: Vec<u8> = Vec::new();
    let mut user_events: Vec<PopularityEvent> = Vec::new();
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        let Some(parsed) =
            key::parse(key).filter(|parsed| parsed.tenant == tenant.as_str() && parsed.kind == RecordKind::Event)
        else {
            return Ok(ControlFlow::Continue(()));
        };

        // The user's key includes the id's terminator, so it is not a prefix of any other user's keys.
        let is_same_user =
            parsed.slot == current_slot && !current_user_key.is_empty() && parsed.suffix.starts_with(&current_user_key);
        if !is_same_user {
            flush_user_signals(&mut user_events, visit)?;
            let (_, event_id) = key::split_id(parsed.suffix)?;
            current_slot = parsed.slot;
            current_user_key.clear();
            current_user_key.extend_from_slice(&parsed.suffix[..parsed.suffix.len() - event_id.len()]);
        }

        let event: EventRecord<'_> = decode("event", value)?;
        let item = item_number(event.item_id)?;
        let is_like = if schema.signal(event.event_type, event.value) < 0.0 {
            Some(false)
        } else if schema.counts_as_popular(event.event_type, event.value) {
            Some(true)
        } else {
            None
        };
        user_events.push(PopularityEvent { item, timestamp_ms: event.timestamp_ms, is_like });
        Ok(ControlFlow::Continue(()))
    })?;
    flush_user_signals(&mut user_events, visit)
}

/// Aggregates one user's events by item, visits each aggregate, and empties `user_events`.
fn flush_user_signals(
    user_events: &mut Vec<PopularityEvent>,
    visit: &mut dyn FnMut(u32, UserItemSignal) -> Result<()>,
) -> Result<()> {
    user_events.sort_unstable_by_key(|event| event.item);
    for item_events in user_events.chunk_by(|a, b| a.item == b.item) {
        let like_ms = newest_timestamp_ms(item_events, true);
        let dislike_ms = newest_timestamp_ms(item_events, false);
        let newest_signal = like_ms.max(dislike_ms).map(|timestamp_ms| (timestamp_ms, like_ms > dislike_ms));
        visit(item_events[0].item, UserItemSignal { event_count: item_events.len() as u64, newest_signal })?;
    }
    user_events.clear();
    Ok(())
}

/// Returns the time of the newest like, or of the newest dislike.
fn newest_timestamp_ms(events: &[PopularityEvent], is_like: bool) -> Option<i64> {
    events.iter().filter(|event| event.is_like == Some(is_like)).map(|event| event.timestamp_ms).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_counts_once_per_item_on_the_day_of_the_newest_signal() {
        let today = 20_000;
        let day_ms = |day: i32| i64::from(day) * DAY_MS + 5;
        let event = |day, is_like| PopularityEvent { item: 7, timestamp_ms: day_ms(day), is_like };
        let count = |events: &[PopularityEvent]| {
            let mut events = events.to_vec();
            let mut counts = PopularityCounts::default();
            let mut visit = |item, signal| {
                assert_eq!(item, 7);
                counts.add(signal, today);
                Ok(())
            };
            flush_user_signals(&mut events, &mut visit).unwrap();
            (counts.event_count, counts.days.iter().map(|day| (day.day, day.likes, day.dislikes)).collect::<Vec<_>>())
        };
        assert_eq!(
            count(&[event(today, Some(true)); 5_000]),
            (5_000, vec![(today, 1, 0)]),
            "repeated events of one user should count once"
        );
        assert_eq!(count(&[event(today - 3, Some(true)), event(today - 1, Some(false))]), (2, vec![(today - 1, 0, 1)]));
        assert_eq!(count(&[event(today - 1, Some(true)), event(today - 3, Some(false))]), (2, vec![(today - 1, 1, 0)]));
        assert_eq!(count(&[event(today, Some(true)), event(today, Some(false))]), (2, vec![(today, 0, 1)]));
        assert_eq!(
            count(&[event(today, None)]),
            (1, vec![]),
            "an impression should count as neither a like nor a dislike"
        );
    }

    #[test]
    fn old_days_are_bucketed_and_extreme_times_saturate() {
        let today = 20_000;
        let mut counts = PopularityCounts::default();
        for day in (today - 200..=today).chain([i32::MIN, i32::MAX]) {
            counts.add(
                UserItemSignal { event_count: 1, newest_signal: Some((i64::from(day).saturating_mul(DAY_MS), true)) },
                today,
            );
        }
        assert!(counts.days.len() < 75, "{} entries", counts.days.len());
        assert_eq!(counts.days.iter().map(|day| day.likes).sum::<u32>(), 203);
        assert_eq!([i64::MIN, -1, 0, i64::MAX].map(day_number), [i32::MIN, -1, 0, i32::MAX]);
    }

    #[test]
    fn a_shards_share_of_a_sum_can_be_replaced() {
        let counts = |days: &[(i32, u32, u32)]| PopularityCounts {
            event_count: days.len() as u64,
            days: days.iter().map(|&(day, likes, dislikes)| DailyCounts { day, likes, dislikes }).collect(),
        };
        let mut sum = PopularityCounts::default();
        let first = counts(&[(3, 2, 0), (5, 1, 1)]);
        let second = counts(&[(5, 4, 0)]);
        sum.replace_shard_counts(&PopularityCounts::default(), &first);
        sum.replace_shard_counts(&PopularityCounts::default(), &second);
        assert_eq!((sum.event_count, &sum.days), (3, &counts(&[(3, 2, 0), (5, 5, 1)]).days));
        sum.replace_shard_counts(&first, &counts(&[(4, 1, 0)]));
        assert_eq!((sum.event_count, &sum.days), (2, &counts(&[(4, 1, 0), (5, 4, 0)]).days));
    }
}

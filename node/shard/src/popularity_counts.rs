//! Daily counts of the users who liked or disliked each item: the input to popularity.
//!
//! A user counts once an item, on the day of the newest word, so that the sum over any last days is a number of people. Tallies are counted from the events
//! themselves whenever they are needed: nothing is kept beside the events that could disagree with them.

use crate::key::{self, RecordKind};
use crate::record::{EventRecord, decode};
use crate::view::StateView;
use docent_types::error::Result;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Slot, SlotRange, TenantId};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

const DAY_MS: i64 = 86_400_000;
/// Days that are told apart before today; older ones are joined, [`DAYS_PER_OLD_BUCKET`] at a time.
pub const EXACT_DAYS: i32 = 64;
/// Four weeks: with more data than this a popular item of ten years would have 3,650 entries.
const DAYS_PER_OLD_BUCKET: i32 = 28;

/// Users whose newest word on an item fell on one day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyCounts {
    /// Days since 1970-01-01, UTC.
    pub day: i32,
    /// Users who like it.
    pub likes: u32,
    /// Users who do not.
    pub dislikes: u32,
}

/// The counts of one item over all users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularityCounts {
    /// Kept events of every type.
    pub event_count: u64,
    /// Sorted by day.
    pub days: Vec<DailyCounts>,
}

/// The day of a time in milliseconds since 1970; years beyond five million are the same day.
pub fn day_number(timestamp_ms: i64) -> i32 {
    timestamp_ms.div_euclid(DAY_MS).clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

impl PopularityCounts {
    /// Adds what one user said. `today` says how old a day is.
    pub fn add(&mut self, said: UserItemSignal, today: i32) {
        self.event_count += said.event_count;
        let Some((timestamp_ms, is_like)) = said.newest_signal else { return };
        let day = day_number(timestamp_ms);
        let is_exact = day > today.saturating_sub(EXACT_DAYS);
        let day = if is_exact { day } else { day.saturating_sub(day.rem_euclid(DAYS_PER_OLD_BUCKET)) };
        let (likes, dislikes) = (u32::from(is_like), u32::from(!is_like));
        self.merge_day(DailyCounts { day, likes, dislikes });
    }

    /// Replaces a shard's share of a sum over shards.
    pub fn replace_shard_counts(&mut self, old: &PopularityCounts, new: &PopularityCounts) {
        self.event_count = self.event_count.saturating_sub(old.event_count).saturating_add(new.event_count);
        for old in &old.days {
            if let Ok(at) = self.days.binary_search_by_key(&old.day, |day| day.day) {
                let day = &mut self.days[at];
                day.likes = day.likes.saturating_sub(old.likes);
                day.dislikes = day.dislikes.saturating_sub(old.dislikes);
            }
        }
        new.days.iter().for_each(|day| self.merge_day(*day));
        self.days.retain(|day| (day.likes, day.dislikes) != (0, 0));
    }

    fn merge_day(&mut self, other: DailyCounts) {
        match self.days.binary_search_by_key(&other.day, |day| day.day) {
            Ok(at) => {
                let day = &mut self.days[at];
                day.likes = day.likes.saturating_add(other.likes);
                day.dislikes = day.dislikes.saturating_add(other.dislikes);
            }
            Err(at) => self.days.insert(at, other),
        }
    }
}

/// One user's event count and newest signal for one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserItemSignal {
    /// Kept events of every type.
    pub event_count: u64,
    /// The newest word, if any event was one: its time in milliseconds since 1970, and whether it is a like. At the same moment the dislike counts.
    pub newest_signal: Option<(i64, bool)>,
}

/// One event, as far as it counts here.
#[derive(Clone, Copy)]
struct PopularityEvent {
    item: u32,
    timestamp_ms: i64,
    /// Whether it is a like; `None` where it says nothing.
    is_like: Option<bool>,
}

/// Visits every pair of a user and an item with kept events in `slots`, once, with the item's number, which `number` gives.
///
/// # Errors
/// The store's, `number`'s and `visit`'s.
pub fn scan_user_item_signals(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    schema: &Schema,
    number: &mut dyn FnMut(&str) -> Result<u32>,
    visit: &mut dyn FnMut(u32, UserItemSignal) -> Result<()>,
) -> Result<()> {
    let (mut slot, mut user, mut said) = (Slot(slots.first), Vec::<u8>::new(), Vec::<PopularityEvent>::new());
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        let Some(parts) =
            key::parse(key).filter(|parts| parts.tenant == tenant.as_str() && parts.kind == RecordKind::Event)
        else {
            return Ok(ControlFlow::Continue(()));
        };
        // An id ends with a mark, so that no other user's begins with it.
        if parts.slot != slot || user.is_empty() || !parts.suffix.starts_with(&user) {
            flush_user_signals(&mut said, visit)?;
            let (_, event_id) = key::split_id(parts.suffix)?;
            slot = parts.slot;
            user.clear();
            user.extend_from_slice(&parts.suffix[..parts.suffix.len() - event_id.len()]);
        }
        let event: EventRecord<'_> = decode("event", value)?;
        let (item, timestamp_ms) = (number(event.item_id)?, event.timestamp_ms);
        let opinion = match schema.signal(event.event_type, event.value) {
            word if word < 0.0 => Some(false),
            _ => schema.counts_as_popular(event.event_type, event.value).then_some(true),
        };
        said.push(PopularityEvent { item, timestamp_ms, is_like: opinion });
        Ok(ControlFlow::Continue(()))
    })?;
    flush_user_signals(&mut said, visit)
}

/// Visits the pairs of one user.
fn flush_user_signals(
    said: &mut Vec<PopularityEvent>,
    visit: &mut dyn FnMut(u32, UserItemSignal) -> Result<()>,
) -> Result<()> {
    said.sort_unstable_by_key(|word| word.item);
    for words in said.chunk_by(|a, b| a.item == b.item) {
        let newest =
            |opinion| words.iter().filter(|word| word.is_like == Some(opinion)).map(|word| word.timestamp_ms).max();
        let (like, dislike) = (newest(true), newest(false));
        let newest = like.max(dislike).map(|at| (at, like > dislike));
        visit(words[0].item, UserItemSignal { event_count: words.len() as u64, newest_signal: newest })?;
    }
    said.clear();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_counts_once_an_item_on_the_day_of_the_newest_word() {
        let today = 20_000;
        let at = |day: i32| i64::from(day) * DAY_MS + 5;
        let word = |day, opinion| PopularityEvent { item: 7, timestamp_ms: at(day), is_like: opinion };
        let said = |words: &[PopularityEvent]| {
            let (mut words, mut tally) = (words.to_vec(), PopularityCounts::default());
            let mut visit = |item, said| {
                assert_eq!(item, 7);
                tally.add(said, today);
                Ok(())
            };
            flush_user_signals(&mut words, &mut visit).unwrap();
            (tally.event_count, tally.days.iter().map(|day| (day.day, day.likes, day.dislikes)).collect::<Vec<_>>())
        };
        assert_eq!(said(&[word(today, Some(true)); 5_000]), (5_000, vec![(today, 1, 0)]), "one visitor is one visitor");
        assert_eq!(said(&[word(today - 3, Some(true)), word(today - 1, Some(false))]), (2, vec![(today - 1, 0, 1)]));
        assert_eq!(said(&[word(today - 1, Some(true)), word(today - 3, Some(false))]), (2, vec![(today - 1, 1, 0)]));
        assert_eq!(said(&[word(today, Some(true)), word(today, Some(false))]), (2, vec![(today, 0, 1)]));
        assert_eq!(said(&[word(today, None)]), (1, vec![]), "an impression is no word");
    }

    #[test]
    fn old_days_are_joined_and_any_time_has_a_day() {
        let today = 20_000;
        let mut tally = PopularityCounts::default();
        for day in (today - 200..=today).chain([i32::MIN, i32::MAX]) {
            tally.add(
                UserItemSignal { event_count: 1, newest_signal: Some((i64::from(day).saturating_mul(DAY_MS), true)) },
                today,
            );
        }
        assert!(tally.days.len() < 75, "{} entries", tally.days.len());
        assert_eq!(tally.days.iter().map(|day| day.likes).sum::<u32>(), 203);
        assert_eq!([i64::MIN, -1, 0, i64::MAX].map(day_number), [i32::MIN, -1, 0, i32::MAX]);
    }

    #[test]
    fn a_shards_share_of_a_sum_can_be_replaced() {
        let tally = |days: &[(i32, u32, u32)]| PopularityCounts {
            event_count: days.len() as u64,
            days: days.iter().map(|&(day, likes, dislikes)| DailyCounts { day, likes, dislikes }).collect(),
        };
        let (mut sum, first, second) =
            (PopularityCounts::default(), tally(&[(3, 2, 0), (5, 1, 1)]), tally(&[(5, 4, 0)]));
        sum.replace_shard_counts(&PopularityCounts::default(), &first);
        sum.replace_shard_counts(&PopularityCounts::default(), &second);
        assert_eq!((sum.event_count, &sum.days), (3, &tally(&[(3, 2, 0), (5, 5, 1)]).days));
        sum.replace_shard_counts(&first, &tally(&[(4, 1, 0)]));
        assert_eq!((sum.event_count, &sum.days), (2, &tally(&[(4, 1, 0), (5, 4, 0)]).days));
    }
}

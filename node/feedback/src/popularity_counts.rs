//! Counts of the users who liked or disliked each item, in buckets of time: the input to popularity and live counts.
//!
//! A user counts once for each item, at the time of their newest signal, so the sum over any window that ends now is a
//! number of distinct users. The counts are computed from the events and never stored. They are signed integers, so
//! the same types describe a change of counts, and a sum depends neither on the order nor on the sharding.

mod segment;
mod user_exposure;

pub use segment::{decode_segments, encode_segment};
pub use user_exposure::exposure_counts;

use crate::exposure::{ExposureCounts, ExposureEvent, GoalEvent};
use crate::signals::{ListClickTimes, extent_in_time};
use docent_placement::hash::fingerprint;
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::{EventRecord, check_stored_id, decode};
use docent_shard::{StateView, UserShard};
use docent_types::burst::HistoryDepth;
use docent_types::error::Result;
use docent_types::goal::EventTypeRoles;
use docent_types::schema::{FeedbackKind, Schema};
use docent_types::{Keyspace, Slot, SlotRange, UserId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The length of a *period*, which is the unit of time of the counts: five minutes.
pub const PERIOD_MS: i64 = 300_000;
pub const PERIODS_PER_HOUR: i32 = 12;
pub const PERIODS_PER_DAY: i32 = 24 * PERIODS_PER_HOUR;

/// The sizes of buckets, coarsest first, each with the age from which it is used. Both are in periods, and each size
/// divides the one before it. Without the coarsest, an item that has been popular for ten years would have 3,650
/// buckets.
const BUCKET_TIERS: [BucketTier; 3] = [
    BucketTier { size: 28 * PERIODS_PER_DAY, min_age: 64 * PERIODS_PER_DAY },
    BucketTier { size: PERIODS_PER_DAY, min_age: 15 * PERIODS_PER_DAY },
    BucketTier { size: PERIODS_PER_HOUR, min_age: 25 * PERIODS_PER_HOUR },
];

struct BucketTier {
    size: i32,
    min_age: i32,
}

/// Converts milliseconds since the Unix epoch to periods since the epoch, saturating at the range of `i32`.
pub fn period_number(timestamp_ms: i64) -> i32 {
    timestamp_ms.div_euclid(PERIOD_MS).clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

/// The division of time into buckets during one hour: five minutes for the last 25 hours, hours for the last 15 days,
/// days for the last 64 days, and four weeks before that.
///
/// Each bucket lies within one bucket of every later layout, so counts can be carried over without the events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketLayout {
    /// The first period of the hour.
    hour_start: i32,
}

impl BucketLayout {
    /// Returns the layout at a time in milliseconds since the Unix epoch.
    pub fn at(now_ms: i64) -> BucketLayout {
        BucketLayout { hour_start: round_down(period_number(now_ms), PERIODS_PER_HOUR) }
    }

    /// Returns the number of the UTC day that contains the layout's hour.
    pub fn day(self) -> i32 {
        self.hour_start.div_euclid(PERIODS_PER_DAY)
    }

    /// Returns the first period of the bucket that contains `period`.
    pub fn bucket_start(self, period: i32) -> i32 {
        for tier in &BUCKET_TIERS {
            let tier_end = round_down(self.hour_start.saturating_sub(tier.min_age), tier.size);
            if period < tier_end {
                return round_down(period, tier.size);
            }
        }
        period
    }
}

/// Returns the times, in ascending Unix milliseconds, from which `period` lies in a coarser bucket than before.
pub fn coarsening_times_ms(period: i32) -> impl Iterator<Item = i64> {
    BUCKET_TIERS.iter().rev().map(move |tier| {
        let bucket_end = i64::from(round_down(period, tier.size)) + i64::from(tier.size);
        (bucket_end + i64::from(tier.min_age)) * PERIOD_MS
    })
}

fn round_down(period: i32, size: i32) -> i32 {
    period.saturating_sub(period.rem_euclid(size))
}

/// The numbers of users with one depth of history whose signals for an item fall into one bucket of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketCounts {
    /// The [`period_number`] at which the bucket starts.
    pub start: i32,
    /// Users whose newest signal is a like in this bucket.
    pub likes: i32,
    /// Users whose newest signal is a dislike in this bucket.
    pub dislikes: i32,
    /// Users who still like the item, and whose oldest like is in this bucket. A repeated like does not move it, so
    /// these counts can be compared between two spans of time.
    pub first_likes: i32,
    /// Users who still like the item, and whose newest *organic* like is in this bucket: one that Docent's lists did
    /// not cause, of a type that [makes trends](EventTypeRoles::makes_trends). Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub organic_likes: i32,
    /// How much history these users have now. Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub depth: HistoryDepth,
}

/// The counts of one item, or a change of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularityCounts {
    /// The number of stored events of any type.
    pub event_count: i64,
    /// The buckets that have a count other than 0, in ascending order of time and then of depth.
    pub buckets: Vec<BucketCounts>,
    /// The showings and their clicks, or `None` if all those counts are 0. Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub exposure: Option<Box<ExposureCounts>>,
}

impl PopularityCounts {
    /// Returns true if all counts are 0.
    pub fn is_empty(&self) -> bool {
        self.event_count == 0 && self.buckets.is_empty() && self.exposure.is_none()
    }

    /// Adds one user's signal.
    pub fn add_signal(&mut self, signal: UserItemSignal, layout: BucketLayout) {
        self.add_weighted_signal(signal, layout, 1);
    }

    /// Subtracts one user's signal.
    pub fn subtract_signal(&mut self, signal: UserItemSignal, layout: BucketLayout) {
        self.add_weighted_signal(signal, layout, -1);
    }

    fn add_weighted_signal(&mut self, signal: UserItemSignal, layout: BucketLayout, weight: i32) {
        self.event_count += signal.event_count as i64 * i64::from(weight);
        let empty = BucketCounts { depth: signal.depth, ..BucketCounts::default() };
        match signal.feedback {
            Some(TimedFeedback::Like { first_ms, newest_ms, organic_ms }) => {
                let start = layout.bucket_start(period_number(newest_ms));
                let mut newest = BucketCounts { start, likes: weight, ..empty };
                match layout.bucket_start(period_number(first_ms)) {
                    start if start == newest.start => newest.first_likes = weight,
                    start => self.add_bucket(BucketCounts { start, first_likes: weight, ..empty }),
                }
                match organic_ms.map(|time_ms| layout.bucket_start(period_number(time_ms))) {
                    Some(start) if start == newest.start => newest.organic_likes = weight,
                    Some(start) => self.add_bucket(BucketCounts { start, organic_likes: weight, ..empty }),
                    None => {}
                }
                self.add_bucket(newest);
            }
            Some(TimedFeedback::Dislike { newest_ms }) => {
                let start = layout.bucket_start(period_number(newest_ms));
                self.add_bucket(BucketCounts { start, dislikes: weight, ..empty });
            }
            None => {}
        }
    }

    /// Adds other counts, or a change.
    pub fn add(&mut self, other: &PopularityCounts) {
        self.event_count += other.event_count;
        for bucket in &other.buckets {
            self.add_bucket(*bucket);
        }
        if let Some(exposure) = &other.exposure {
            self.add_exposure(exposure, 1);
        }
    }

    /// Adds `factor` times some counts of exposure.
    pub fn add_exposure(&mut self, other: &ExposureCounts, factor: i64) {
        self.exposure.get_or_insert_default().add_times(other, factor);
        self.exposure.take_if(|exposure| exposure.is_empty());
    }

    /// Reverses the sign of every count.
    pub fn negate(&mut self) {
        self.event_count = -self.event_count;
        for bucket in &mut self.buckets {
            bucket.likes = -bucket.likes;
            bucket.dislikes = -bucket.dislikes;
            bucket.first_likes = -bucket.first_likes;
            bucket.organic_likes = -bucket.organic_likes;
        }
        if let Some(exposure) = self.exposure.take() {
            self.add_exposure(&exposure, -1);
        }
    }

    /// Merges the buckets into those of `layout`, which must not be earlier than the one that they were counted in.
    pub fn coarsen(&mut self, layout: BucketLayout) {
        for bucket in std::mem::take(&mut self.buckets) {
            self.add_bucket(BucketCounts { start: layout.bucket_start(bucket.start), ..bucket });
        }
    }

    fn add_bucket(&mut self, other: BucketCounts) {
        match self.buckets.binary_search_by_key(&(other.start, other.depth), |bucket| (bucket.start, bucket.depth)) {
            Ok(index) => {
                let bucket = &mut self.buckets[index];
                bucket.likes += other.likes;
                bucket.dislikes += other.dislikes;
                bucket.first_likes += other.first_likes;
                bucket.organic_likes += other.organic_likes;
                if bucket.likes == 0 && bucket.dislikes == 0 && bucket.first_likes == 0 && bucket.organic_likes == 0 {
                    self.buckets.remove(index);
                }
            }
            Err(index) => self.buckets.insert(index, other),
        }
    }
}

/// Item ids with their counts, or with changes of them. A *segment* is such a list, sorted by id and encoded by
/// [`encode_segment`].
pub type ItemCounts<'a> = Vec<(&'a str, PopularityCounts)>;

/// Adds up the entries of each item. The result is sorted by id, and leaves out items whose counts cancel.
pub fn sum_by_item(mut entries: ItemCounts<'_>) -> ItemCounts<'_> {
    // The stable sort merges the sorted runs of segments in linear time.
    entries.sort_by_key(|(id, _)| *id);
    let mut sums: ItemCounts<'_> = Vec::new();
    for (id, counts) in entries {
        match sums.last_mut() {
            Some((last_id, sum)) if *last_id == id => sum.add(&counts),
            _ => sums.push((id, counts)),
        }
    }
    sums.retain(|(_, sum)| !sum.is_empty());
    sums
}

/// One user's event count and feedback for one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserItemSignal {
    /// The number of stored events of any type.
    pub event_count: u64,
    /// `None` if all events are neutral.
    pub feedback: Option<TimedFeedback>,
    /// How much history the user has on all items together.
    pub depth: HistoryDepth,
}

/// Whether a user's newest signal for an item is a like or a dislike, which wins a tie. Times are in milliseconds since
/// the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimedFeedback {
    Like { first_ms: i64, newest_ms: i64, organic_ms: Option<i64> },
    Dislike { newest_ms: i64 },
}

/// The fields of an event that popularity depends on.
#[derive(Clone, Copy)]
struct PopularityEvent {
    item: u32,
    /// For a purchase or a dislike, the fingerprint of the item's own id. The variants of a product share their `item`.
    variant: Option<u64>,
    timestamp_ms: i64,
    /// See [`EventRecord::trusted_time_ms`].
    trusted_time_ms: Option<i64>,
    is_from_browser: bool,
    /// `Some(true)` for a like, `Some(false)` for a dislike, and `None` for an event that counts as neither.
    is_like: Option<bool>,
    /// True for any like or dislike, also of a type that does not count towards popularity.
    is_feedback: bool,
    /// True for an impression, and for a like with a recommendation id.
    shows_exposure: bool,
    /// See [`EventTypeRoles::makes_trends`].
    makes_trends: bool,
}

impl PopularityEvent {
    fn new(event: &EventRecord<'_>, item: u32, schema: &Schema, roles: &EventTypeRoles) -> PopularityEvent {
        let event_type = schema.types.get(event.event_type);
        let signal = event_type.map_or(0.0, |declared| declared.signal(event.value));
        let is_impression = event_type.is_some_and(|declared| declared.meaning == FeedbackKind::Impression);
        let is_like = if signal < 0.0 {
            Some(false)
        } else if schema.counts_as_popular(event.event_type, event.value) {
            Some(true)
        } else {
            None
        };
        let is_purchase_or_dislike = signal < 0.0 || schema.is_purchase(event.event_type);
        PopularityEvent {
            item,
            variant: is_purchase_or_dislike.then(|| fingerprint(event.item_id)),
            timestamp_ms: event.timestamp_ms,
            trusted_time_ms: event.trusted_time_ms(),
            is_from_browser: event.is_from_browser(),
            is_like,
            is_feedback: is_like.is_some() || signal > 0.0,
            shows_exposure: is_impression || (signal > 0.0 && event.recommendation_id.is_some()),
            makes_trends: roles.makes_trends(event.event_type),
        }
    }

    fn decode(
        value: &[u8],
        schema: &Schema,
        roles: &EventTypeRoles,
        item_number: &mut dyn FnMut(&str) -> Result<u32>,
    ) -> Result<PopularityEvent> {
        let event: EventRecord<'_> = decode("event", value)?;
        Ok(PopularityEvent::new(&event, item_number(event.item_id)?, schema, roles))
    }

    fn shows_exposure_since(&self, since_ms: i64) -> bool {
        self.shows_exposure && self.timestamp_ms >= since_ms
    }
}

/// The result of [`item_signals`].
#[derive(Debug)]
pub struct UserSignals {
    /// In ascending order of item number.
    pub items: Vec<(u32, UserItemSignal)>,
    /// The impressions and likes, which save [`exposure_counts`] a second scan of the events.
    exposure_events: Vec<ExposureEvent>,
    goals: Vec<GoalEvent>,
}

impl UserSignals {
    fn new(events: &[CountedEvent]) -> Result<UserSignals> {
        let mut popularity_events: Vec<PopularityEvent> = events.iter().map(|event| event.popularity).collect();
        let mut items = Vec::new();
        flush_user_signals(&mut popularity_events, &mut |item, signal| {
            items.push((item, signal));
            Ok(())
        })?;
        Ok(UserSignals {
            items,
            exposure_events: events.iter().filter_map(|event| event.exposure).collect(),
            goals: events.iter().filter_map(|event| event.goal).collect(),
        })
    }
}

/// What one event means for the counts of likes and of exposure.
struct CountedEvent {
    sequence: u64,
    popularity: PopularityEvent,
    exposure: Option<ExposureEvent>,
    goal: Option<GoalEvent>,
}

impl CountedEvent {
    fn new(event: &EventRecord<'_>, item: u32, schema: &Schema, roles: &EventTypeRoles) -> CountedEvent {
        CountedEvent {
            sequence: event.sequence.log_index,
            popularity: PopularityEvent::new(event, item, schema, roles),
            exposure: if event.counts_for_rates() { ExposureEvent::new(event, item, schema) } else { None },
            // A goal needs no signed id, because it counts only after a click that has one.
            goal: GoalEvent::new(event, item, schema, roles),
        }
    }
}

/// The result of [`signal_change`].
#[derive(Debug)]
pub struct SignalChange {
    pub old: UserSignals,
    pub new: UserSignals,
}

/// The result of [`scan_user_item_signals`].
#[derive(Debug)]
pub struct ScannedUsers {
    /// The number of users who have events.
    pub user_count: u64,
    /// The users, with or without events, for whom [`exposure_counts`] may find something.
    pub with_exposure: BTreeSet<UserId>,
}

/// Returns one user's signals, by the number that `item_number` assigns to each item's id.
///
/// # Errors
/// Fails if the store cannot be read, or with the first error from `item_number`.
pub fn item_signals(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    schema: &Schema,
    roles: &EventTypeRoles,
    item_number: &mut dyn FnMut(&str) -> Result<u32>,
) -> Result<UserSignals> {
    let mut events = Vec::new();
    view.scan_prefix(&shard.key(RecordKind::Event, user_id), &mut |_, value| {
        let event: EventRecord<'_> = decode("event", value)?;
        events.push(CountedEvent::new(&event, item_number(event.item_id)?, schema, roles));
        Ok(ControlFlow::Continue(()))
    })?;
    UserSignals::new(&events)
}

/// Returns one user's signals without and with the events whose sequence numbers exceed `old_sequence`, from
/// a single scan. `item_number` is also told whether the event is one of those.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn signal_change(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    old_sequence: u64,
    schema: &Schema,
    roles: &EventTypeRoles,
    item_number: &mut dyn FnMut(&str, bool) -> u32,
) -> Result<SignalChange> {
    let mut events: Vec<CountedEvent> = Vec::new();
    view.scan_prefix(&shard.key(RecordKind::Event, user_id), &mut |_, value| {
        let event: EventRecord<'_> = decode("event", value)?;
        let item = item_number(event.item_id, event.sequence.log_index > old_sequence);
        events.push(CountedEvent::new(&event, item, schema, roles));
        Ok(ControlFlow::Continue(()))
    })?;
    let new = UserSignals::new(&events)?;
    events.retain(|event| event.sequence <= old_sequence);
    Ok(SignalChange { old: UserSignals::new(&events)?, new })
}

/// Visits each pair of a user in `slots` and an item on which that user has events. Items are identified by the number
/// that `item_number` assigns to their id. Events before `exposure_since_ms` are no sign of exposure.
///
/// # Errors
/// Fails if the store cannot be read, or with the first error from `item_number` or `visit`.
pub fn scan_user_item_signals(
    view: &dyn StateView,
    slots: SlotRange,
    schema: &Schema,
    roles: &EventTypeRoles,
    exposure_since_ms: i64,
    item_number: &mut dyn FnMut(&str) -> Result<u32>,
    visit: &mut dyn FnMut(u32, UserItemSignal) -> Result<()>,
) -> Result<ScannedUsers> {
    let mut with_exposure = BTreeSet::new();
    let mut current_user_has_exposure = false;
    let mut user_count = 0;
    let mut current_slot = Slot(slots.first);
    let mut current_user_key: Vec<u8> = Vec::new();
    let mut user_events: Vec<PopularityEvent> = Vec::new();
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        let Some(parsed) = key::parse(key) else {
            return Ok(ControlFlow::Continue(()));
        };
        if parsed.kind == RecordKind::RecommendationWindow {
            with_exposure.insert(user_of_key(parsed.suffix)?);
        }
        if parsed.kind != RecordKind::Event {
            return Ok(ControlFlow::Continue(()));
        }

        // The user's key includes the id's terminator, so it is not a prefix of any other user's keys.
        let is_same_user =
            parsed.slot == current_slot && !current_user_key.is_empty() && parsed.suffix.starts_with(&current_user_key);
        if !is_same_user {
            flush_user_signals(&mut user_events, visit)?;
            user_count += 1;
            current_user_has_exposure = false;
            let (_, event_id) = key::split_id(parsed.suffix)?;
            current_slot = parsed.slot;
            current_user_key.clear();
            current_user_key.extend_from_slice(&parsed.suffix[..parsed.suffix.len() - event_id.len()]);
        }

        let event = PopularityEvent::decode(value, schema, roles, item_number)?;
        if !current_user_has_exposure && event.shows_exposure_since(exposure_since_ms) {
            current_user_has_exposure = true;
            with_exposure.insert(user_of_key(parsed.suffix)?);
        }
        user_events.push(event);
        Ok(ControlFlow::Continue(()))
    })?;
    flush_user_signals(&mut user_events, visit)?;
    Ok(ScannedUsers { user_count, with_exposure })
}

fn user_of_key(suffix: &[u8]) -> Result<UserId> {
    let (user_id, _) = key::split_id(suffix)?;
    check_stored_id(UserId::new(user_id))
}

/// Classifies a user by all of their events, which must be sorted by item.
fn history_depth(events: &[PopularityEvent]) -> HistoryDepth {
    let mut extent = extent_in_time(events.iter().map(|event| event.trusted_time_ms));
    for item_events in events.chunk_by(|a, b| a.item == b.item) {
        let has_reported_feedback = item_events.iter().any(|event| event.is_feedback && !event.is_from_browser);
        extent.items += 1;
        extent.feedback_items += usize::from(item_events.iter().any(|event| event.is_feedback));
        extent.reported_items += usize::from(has_reported_feedback);
    }
    extent.depth()
}

/// Aggregates one user's events by item, visits each aggregate, and empties `user_events`.
fn flush_user_signals(
    user_events: &mut Vec<PopularityEvent>,
    visit: &mut dyn FnMut(u32, UserItemSignal) -> Result<()>,
) -> Result<()> {
    user_events.sort_unstable_by_key(|event| event.item);
    let depth = history_depth(user_events);
    for item_events in user_events.chunk_by(|a, b| a.item == b.item) {
        let signal =
            UserItemSignal { event_count: item_events.len() as u64, feedback: timed_feedback(item_events), depth };
        visit(item_events[0].item, signal)?;
    }
    user_events.clear();
    Ok(())
}

/// Returns the feedback in one user's events on one item.
fn timed_feedback(events: &[PopularityEvent]) -> Option<TimedFeedback> {
    let newest_like_ms = timestamps_ms(events, true).max();
    let newest_dislike_ms = timestamps_ms(events, false).max();
    if newest_like_ms > newest_dislike_ms || keeps_a_variant(events) {
        Some(TimedFeedback::Like {
            first_ms: timestamps_ms(events, true).min()?,
            newest_ms: newest_like_ms?,
            organic_ms: newest_organic_like_ms(events),
        })
    } else {
        Some(TimedFeedback::Dislike { newest_ms: newest_dislike_ms? })
    }
}

/// See [`BucketCounts::organic_likes`].
fn newest_organic_like_ms(events: &[PopularityEvent]) -> Option<i64> {
    let clicks = events.iter().filter(|event| event.is_feedback && event.shows_exposure);
    let clicks = ListClickTimes::new(clicks.map(|event| event.timestamp_ms));
    let likes = events.iter().filter(|event| event.is_like == Some(true) && event.makes_trends);
    likes.map(|like| like.timestamp_ms).filter(|time_ms| !clicks.have_caused(*time_ms)).max()
}

/// Returns true if the user has bought a variant and has not rejected it since. Whoever returns one size and keeps
/// another likes the product.
fn keeps_a_variant(events: &[PopularityEvent]) -> bool {
    let mut newest_by_variant = BTreeMap::new();
    for event in events {
        let (Some(variant), Some(is_like)) = (event.variant, event.is_like) else { continue };
        // A dislike wins a tie.
        let time_and_is_dislike = (event.timestamp_ms, !is_like);
        let newest = newest_by_variant.entry(variant).or_insert(time_and_is_dislike);
        *newest = time_and_is_dislike.max(*newest);
    }
    newest_by_variant.values().any(|(_, is_dislike)| !is_dislike)
}

/// Returns the times of the likes, or of the dislikes.
fn timestamps_ms(events: &[PopularityEvent], is_like: bool) -> impl Iterator<Item = i64> {
    events.iter().filter(move |event| event.is_like == Some(is_like)).map(|event| event.timestamp_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i32 = 20_000 * PERIODS_PER_DAY + 100;

    fn time_ms(period: i32) -> i64 {
        i64::from(period) * PERIOD_MS + 5
    }

    fn like_at(period: i32) -> UserItemSignal {
        let feedback = TimedFeedback::Like {
            first_ms: time_ms(period),
            newest_ms: time_ms(period),
            organic_ms: Some(time_ms(period)),
        };
        UserItemSignal { event_count: 1, feedback: Some(feedback), depth: HistoryDepth::Established }
    }

    /// Counts one user's events, each a period and whether it is a like. Returns the start, likes, dislikes and first
    /// likes of each bucket.
    fn count(events: &[(i32, Option<bool>)]) -> Vec<[i32; 4]> {
        let mut user_events = Vec::new();
        for &(period, is_like) in events {
            user_events.push(PopularityEvent {
                item: 7,
                variant: None,
                timestamp_ms: time_ms(period),
                trusted_time_ms: Some(time_ms(period)),
                makes_trends: true,
                is_from_browser: false,
                is_like,
                is_feedback: is_like.is_some(),
                shows_exposure: false,
            });
        }
        let mut counts = PopularityCounts::default();
        let mut visit = |_, signal| {
            counts.add_signal(signal, BucketLayout::at(time_ms(NOW)));
            Ok(())
        };
        flush_user_signals(&mut user_events, &mut visit).unwrap();
        assert_eq!(counts.event_count, events.len() as i64);
        counts.buckets.iter().map(|bucket| [bucket.start, bucket.likes, bucket.dislikes, bucket.first_likes]).collect()
    }

    #[test]
    fn a_user_counts_once_per_item_at_the_time_of_the_newest_signal() {
        assert_eq!(count(&[(NOW, Some(true)); 5_000]), [[NOW, 1, 0, 1]]);
        assert_eq!(count(&[(NOW - 3, Some(true)), (NOW, Some(true))]), [[NOW - 3, 0, 0, 1], [NOW, 1, 0, 0]]);
        assert_eq!(count(&[(NOW - 3, Some(true)), (NOW - 1, Some(false))]), [[NOW - 1, 0, 1, 0]]);
        assert_eq!(count(&[(NOW - 1, Some(true)), (NOW - 3, Some(false))]), [[NOW - 1, 1, 0, 1]]);
        assert_eq!(count(&[(NOW, Some(true)), (NOW, Some(false))]), [[NOW, 0, 1, 0]]);
        assert!(count(&[(NOW, None)]).is_empty(), "an impression should count as neither a like nor a dislike");
    }

    /// Counts one like in every period of the 200 days up to [`NOW`].
    fn count_every_period(layout: BucketLayout) -> PopularityCounts {
        let mut counts = PopularityCounts::default();
        for period in NOW - 200 * PERIODS_PER_DAY..=NOW {
            counts.add_signal(like_at(period), layout);
        }
        counts
    }

    #[test]
    fn older_buckets_are_coarser_and_extreme_times_saturate() {
        let layout = BucketLayout::at(time_ms(NOW));
        let mut counts = count_every_period(layout);
        for (age_hours, size) in [(0, 1), (24, 1), (27, 12), (14 * 24, 12), (17 * 24, 288), (100 * 24, 28 * 288)] {
            let bucket = counts.buckets.iter().rfind(|bucket| bucket.start <= NOW - age_hours * PERIODS_PER_HOUR);
            assert_eq!(bucket.unwrap().likes, size, "at an age of {age_hours} hours");
        }
        counts.add_signal(like_at(i32::MIN), layout);
        counts.add_signal(like_at(i32::MAX), layout);
        assert!(counts.buckets.len() < 800, "{} buckets", counts.buckets.len());
        assert_eq!([i64::MIN, -1, 0, i64::MAX].map(period_number), [i32::MIN, -1, 0, i32::MAX]);
    }

    #[test]
    fn coarsened_counts_equal_those_of_a_later_count() {
        let mut counts = count_every_period(BucketLayout::at(time_ms(NOW)));
        for hours_later in [1, 30, 20 * 24, 90 * 24] {
            let layout = BucketLayout::at(time_ms(NOW + hours_later * PERIODS_PER_HOUR));
            counts.coarsen(layout);
            assert_eq!(counts, count_every_period(layout), "{hours_later} hours later");
        }
    }

    #[test]
    fn a_sum_leaves_out_the_items_whose_counts_cancel() {
        let mut one = PopularityCounts::default();
        one.add_signal(like_at(NOW), BucketLayout::at(time_ms(NOW)));
        let mut minus_one = one.clone();
        minus_one.negate();
        let entries = vec![("b", one.clone()), ("a", one.clone()), ("b", minus_one)];
        assert_eq!(sum_by_item(entries), [("a", one)]);
    }
}

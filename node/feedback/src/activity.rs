//! One user's classified events, in a form that new events update and that stays small.
//!
//! Lists, live counts and results all read a [`UserActivity`]. Most events are *routine*: they belong to no order, are
//! no dislike, and hide nothing at the time of the user's newest event, like views and impressions. Lists and live
//! counts use only the newest routine events of each type. [`UserActivity::trim`] drops what no reader uses, so a
//! trimmed activity reads like a complete one.

mod event;
mod future_events;
mod scan;

pub(crate) use event::ActivityEvent;
pub use scan::scan_activities;

use crate::exposure::MAX_IMPRESSIONS;
use crate::meaning::{ClassifiedEvent, OrderTypes};
use crate::results::{ImpressionKey, ResultRole, earliest_report_ms};
use crate::user_events::scan_user_events;
use docent_placement::hash::fingerprint;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::{StateView, UserShard};
use docent_types::event_block::EventBlock;
use docent_types::event_record::EventRecord;
use docent_types::history_items::MAX_HISTORY_IDS;
use docent_types::order_line::UNKNOWN_PRODUCT_ID;
use docent_types::schema::Schema;
use docent_types::{Result, UserId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The number of a user's newest routine events of one type that count. A query has as many likes by default.
const MAX_ROUTINE_EVENTS: usize = 2_000;
/// The same for impressions if the schema has fatigue, which looks further back than click rates do.
const MAX_IMPRESSIONS_FOR_FATIGUE: usize = 10_000;
/// The events that arrived last are not trimmed, because live counts have yet to read them. After this many further
/// events, an activity is trimmed again.
const UNTRIMMED_ARRIVALS: usize = 1_000;

/// The events of one user as one schema classifies them.
///
/// An event's *sequence number* is the log index of its `EventSequence`. Readers that take such a number see the user
/// as they were at that point of the log.
#[derive(Clone, Debug, Default)]
pub struct UserActivity {
    /// In the order of [`ActivityEvent::sort_key`], which is chronological.
    events: Vec<ActivityEvent>,
    /// The events' item ids, concatenated.
    item_ids: String,
    types: Vec<ActivityType>,
    type_indexes: BTreeMap<Arc<str>, usize>,
    early_refunds: EarlyRefunds,
    /// Events up to this sequence number may have been dropped.
    trimmed_through: u64,
    /// The number of events that the latest trim has left.
    trimmed_count: usize,
    /// The earliest time of each dropped impression of a list, sorted, so that the results count no later report of it.
    trimmed_impressions: Vec<(ImpressionKey, i64)>,
}

/// An event type that occurs in an activity.
#[derive(Clone, Debug)]
struct ActivityType {
    name: Arc<str>,
    max_routine_events: usize,
}

/// The result of [`UserActivity::read`].
#[derive(Debug)]
pub enum ActivityRead {
    Complete(UserActivity),
    UnknownUser,
    TooManyEvents,
}

impl UserActivity {
    /// Reads all events of a user, unless there are more than `max_events`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn read(
        shard: &UserShard,
        view: &dyn StateView,
        user_id: &UserId,
        schema: &Schema,
        max_events: usize,
    ) -> Result<ActivityRead> {
        UserActivity::read_selected(shard, view, user_id, schema, max_events, &|_| true)
    }

    /// Like [`Self::read`], as if only the events existed for which `is_selected` holds.
    pub fn read_selected(
        shard: &UserShard,
        view: &dyn StateView,
        user_id: &UserId,
        schema: &Schema,
        max_events: usize,
        is_selected: &dyn Fn(&EventRecord<'_>) -> bool,
    ) -> Result<ActivityRead> {
        let Some(record) = shard.user_record(view, user_id)? else { return Ok(ActivityRead::UnknownUser) };
        let mut activity = UserActivity { early_refunds: shard.early_refunds(&record), ..UserActivity::default() };
        let is_complete = scan_user_events(shard, view, user_id, schema, max_events, |event| {
            if is_selected(event.record) {
                activity.push(shard, schema, event);
            }
        })?;
        if !is_complete {
            return Ok(ActivityRead::TooManyEvents);
        }
        activity.sort();
        Ok(ActivityRead::Complete(activity))
    }

    /// Like [`Self::read`] without a limit. An unknown user has no events.
    pub fn read_all(
        shard: &UserShard,
        view: &dyn StateView,
        user_id: &UserId,
        schema: &Schema,
    ) -> Result<UserActivity> {
        match UserActivity::read(shard, view, user_id, schema, usize::MAX)? {
            ActivityRead::Complete(activity) => Ok(activity),
            ActivityRead::UnknownUser | ActivityRead::TooManyEvents => Ok(UserActivity::default()),
        }
    }

    /// Adds the events of an encoded block, whatever their timestamps. It skips those up to `read_sequence`, which the
    /// store already had when the activity was read. `schema` must be the one with which it was read.
    ///
    /// # Errors
    /// Fails if a record is corrupt. The activity must then be discarded.
    pub fn add_records(&mut self, shard: &UserShard, schema: &Schema, block: &[u8], read_sequence: u64) -> Result<()> {
        for record in EventBlock::decode(block)?.events() {
            self.push_record(shard, schema, &record?, read_sequence + 1)?;
        }
        // The stable sort takes linear time, because nearly all events are in order already.
        self.events.sort_by_key(|event| event.sort_key(&self.item_ids));
        if self.events.len() >= self.trimmed_count + UNTRIMMED_ARRIVALS {
            self.trim();
        }
        Ok(())
    }

    /// Drops the old routine events that lists, filters, live counts and results no longer use, and frees their memory.
    pub fn trim(&mut self) {
        if self.events.len() > UNTRIMMED_ARRIVALS {
            let mut sequences = Vec::from_iter(self.events.iter().map(|event| event.sequence.log_index));
            let (_, first_untrimmed, _) = sequences.select_nth_unstable(self.events.len() - UNTRIMMED_ARRIVALS);
            self.trimmed_through = first_untrimmed.saturating_sub(1);
            self.drop_unused_events();
        }
        self.trimmed_count = self.events.len();
        self.events.shrink_to_fit();
        self.item_ids.shrink_to_fit();
        self.trimmed_impressions.shrink_to_fit();
    }

    /// Returns true if the activity can be read at this sequence number, and so at any later one.
    pub fn reaches_back_to(&self, sequence: u64) -> bool {
        self.trimmed_through <= sequence
    }

    /// Returns the number of events in memory.
    pub fn event_count(&self) -> usize {
        self.events.len()
    }

    /// Returns the item of each event with one of these sequence numbers.
    pub fn items_of_events(&self, sequences: RangeInclusive<u64>) -> impl Iterator<Item = &str> {
        let events = self.events.iter().filter(move |event| sequences.contains(&event.sequence.log_index));
        events.map(|event| self.item_id(event)).filter(|item_id| *item_id != UNKNOWN_PRODUCT_ID)
    }

    /// Leaves out the lines and refunds of one order. `number` returns the pseudonym of its number, and is called only
    /// if the user has an order.
    pub fn without_order(&self, number: impl FnOnce() -> Option<String>) -> Cow<'_, UserActivity> {
        let number_of = |event: &ActivityEvent| event.order_event()?.order.stated_number();
        if self.events.iter().any(|event| number_of(event).is_some())
            && let Some(number) = number().as_deref().map(fingerprint)
        {
            let mut activity = self.clone();
            activity.events.retain(|event| number_of(event) != Some(number));
            return Cow::Owned(activity);
        }
        Cow::Borrowed(self)
    }

    /// Returns the approximate size of the allocations, in bytes.
    pub fn heap_bytes(&self) -> usize {
        /// A type's name, and its share of the map's nodes.
        const TYPE_BYTES: usize = 200;
        let order_bytes: usize = self.events.iter().map(ActivityEvent::heap_bytes).sum();
        self.events.capacity() * size_of::<ActivityEvent>()
            + order_bytes
            + self.item_ids.capacity()
            + self.trimmed_impressions.capacity() * size_of::<(ImpressionKey, i64)>()
            + self.types.len() * TYPE_BYTES
    }

    /// Returns all events in memory, oldest first. Besides the counted ones, they include every click on a list, and
    /// the newest event on each item that a filter can name.
    pub(crate) fn events(&self) -> &[ActivityEvent] {
        &self.events
    }

    /// Returns the events that lists use, oldest first: the counted ones, and the newest like of each recently liked
    /// item. Thousands of events on a few items thus do not erase a user's taste.
    pub(crate) fn events_for_lists(&self) -> Vec<&ActivityEvent> {
        if self.events.len() <= MAX_ROUTINE_EVENTS {
            return self.counted_events(u64::MAX);
        }
        let mut limiter = RoutineEventLimiter::new(&self.types);
        let mut liked_items = BTreeSet::new();
        let mut events = Vec::new();
        for event in self.events.iter().rev() {
            let is_newest_like = event.is_like()
                && liked_items.len() < MAX_ROUTINE_EVENTS
                && liked_items.insert(fingerprint(self.item_id(event)));
            if limiter.admit(event) || is_newest_like {
                events.push(event);
            }
        }
        events.reverse();
        events
    }

    /// Returns the events that live counts use at a sequence number, oldest first.
    pub(crate) fn counted_events(&self, max_sequence: u64) -> Vec<&ActivityEvent> {
        let mut limiter = RoutineEventLimiter::new(&self.types);
        let newest_first = self.events.iter().rev().filter(|event| event.sequence.log_index <= max_sequence);
        let mut counted = Vec::from_iter(newest_first.filter(|event| limiter.admit(event)));
        counted.reverse();
        counted
    }

    /// Returns the earliest time of the reports of an impression that are no longer among [`Self::events`].
    pub(crate) fn trimmed_impression_ms(&self, key: ImpressionKey) -> Option<i64> {
        earliest_report_ms(&self.trimmed_impressions, key)
    }

    pub(crate) fn item_id(&self, event: &ActivityEvent) -> &str {
        &self.item_ids[event.item_id_range.clone()]
    }

    pub(crate) fn event_type(&self, event: &ActivityEvent) -> &str {
        &self.types[event.type_index].name
    }

    /// Returns the names of the event types, by [`ActivityEvent::type_index`].
    pub(crate) fn type_names(&self) -> impl Iterator<Item = &str> {
        self.types.iter().map(|event_type| &*event_type.name)
    }

    /// Appends an event. The caller restores the order.
    pub(crate) fn push(&mut self, shard: &UserShard, schema: &Schema, event: &ClassifiedEvent<'_>) {
        let type_index = self.type_index(event, schema);
        let start = self.item_ids.len();
        self.item_ids.push_str(event.record.item_id);
        let item_id_range = start..self.item_ids.len();
        self.events.push(ActivityEvent::new(shard, schema, event, &self.early_refunds, item_id_range, type_index));
    }

    fn push_record(
        &mut self,
        shard: &UserShard,
        schema: &Schema,
        stored: &EventRecord<'_>,
        min_sequence: u64,
    ) -> Result<()> {
        stored.for_each_event(|record| {
            if record.sequence.log_index >= min_sequence {
                self.push(shard, schema, &ClassifiedEvent::new(record, schema, OrderTypes::Preference));
            }
            Ok(())
        })
    }

    fn sort(&mut self) {
        self.events.sort_by_cached_key(|event| event.sort_key(&self.item_ids));
    }

    fn type_index(&mut self, event: &ClassifiedEvent<'_>, schema: &Schema) -> usize {
        if let Some(index) = self.type_indexes.get(event.event_type) {
            return *index;
        }
        let max_routine_events = if !event.is_impression() {
            MAX_ROUTINE_EVENTS
        } else if schema.fatigue_threshold().is_some() {
            MAX_IMPRESSIONS_FOR_FATIGUE
        } else {
            MAX_IMPRESSIONS
        };
        let index = self.types.len();
        let name: Arc<str> = event.event_type.into();
        self.type_indexes.insert(name.clone(), index);
        self.types.push(ActivityType { name, max_routine_events });
        index
    }

    /// Further events can only displace others, so an event that is unused at `trimmed_through` stays unused.
    fn drop_unused_events(&mut self) {
        let old_item_ids = std::mem::take(&mut self.item_ids);
        let mut limiter = RoutineEventLimiter::new(&self.types);
        let mut items_by_type: BTreeMap<(usize, bool), BTreeSet<&str>> = BTreeMap::new();
        for mut event in std::mem::take(&mut self.events).into_iter().rev() {
            let item_id = &old_item_ids[event.item_id_range.clone()];
            if event.sequence.log_index <= self.trimmed_through {
                let is_counted = limiter.admit(&event);
                // One item beyond the limit lets a filter report that its history was truncated.
                let items = items_by_type.entry((event.type_index, event.is_like())).or_default();
                let is_newest_of_item = items.len() <= MAX_HISTORY_IDS && items.insert(item_id);
                if !is_counted && !is_newest_of_item && !event.result.is_dependent() {
                    if let ResultRole::Impression(origin) = event.result {
                        let key = ImpressionKey::new(event.recommendation, item_id, origin);
                        self.trimmed_impressions.push((key, event.timestamp_ms));
                    }
                    continue;
                }
            }
            event.item_id_range = self.item_ids.len()..self.item_ids.len() + item_id.len();
            self.item_ids.push_str(item_id);
            self.events.push(event);
        }
        self.events.reverse();
        self.trimmed_impressions.sort();
        self.trimmed_impressions.dedup_by_key(|(key, _)| *key);
    }
}

/// Decides which events count, when it is shown them from the newest to the oldest.
struct RoutineEventLimiter {
    /// For each type, the remaining events from backends, from browsers that prove their list, and from other browsers.
    /// Each source has its own limit, so that a flood from a browser cannot displace a backend's events.
    remaining: Vec<[usize; 3]>,
    newest_ms: Option<i64>,
}

impl RoutineEventLimiter {
    fn new(types: &[ActivityType]) -> RoutineEventLimiter {
        let remaining = types.iter().map(|event_type| [event_type.max_routine_events; 3]).collect();
        RoutineEventLimiter { remaining, newest_ms: None }
    }

    fn admit(&mut self, event: &ActivityEvent) -> bool {
        let newest_ms = *self.newest_ms.get_or_insert(event.timestamp_ms);
        if !event.is_routine_at(newest_ms) {
            return true;
        }
        let source = usize::from(event.is_from_browser) + usize::from(!event.counts_for_rates);
        let remaining = &mut self.remaining[event.type_index][source];
        let is_admitted = *remaining > 0;
        *remaining = remaining.saturating_sub(1);
        is_admitted
    }
}

//! Events that borrow their texts from a block or a command. A scan reads millions of them and retains little of each.

use crate::error::{Error, ErrorKind, Result};
use crate::event::{Event, EventKind, Impression};
use crate::event_source::Origin;
use crate::experiment::ORDER_ID_KEY;
use crate::id::{EventId, ItemId, UserId};
use crate::order_line::{OrderLine, OrderSource};
use serde::{Deserialize, Serialize};

/// An event's position in the shard's log. Later means newer, regardless of timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventSequence {
    /// The log index of the command.
    pub log_index: u64,
    /// The event's index within the command.
    pub offset: u32,
}

/// A borrowed [`Event`] without its user, and with its position in the log.
///
/// A record may hold several impressions, so read it through [`EventRecord::for_each_event`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventRecord<'a> {
    pub event_id: &'a str,
    pub sequence: EventSequence,
    pub timestamp_ms: i64,
    pub item_id: &'a str,
    pub event_type: &'a str,
    pub value: Option<f32>,
    pub session_id: Option<&'a str>,
    pub recommendation_id: Option<&'a str>,
    pub position: Option<u32>,
    /// Sorted by key.
    pub context: Vec<(&'a str, &'a str)>,
    pub import: Option<u32>,
    pub origin: Origin,
    pub kind: EventKind<&'a str>,
}

impl<'a> From<&'a Event> for EventRecord<'a> {
    fn from(event: &'a Event) -> EventRecord<'a> {
        EventRecord {
            event_id: event.event_id.as_str(),
            sequence: EventSequence::default(),
            timestamp_ms: event.timestamp_ms,
            item_id: event.item_id.as_str(),
            event_type: &event.event_type,
            value: event.value,
            session_id: event.session_id.as_deref(),
            recommendation_id: event.recommendation_id.as_deref(),
            position: event.position,
            context: event.context.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            import: event.import,
            origin: event.origin,
            kind: event.kind.map_texts(String::as_str),
        }
    }
}

impl<'a> EventRecord<'a> {
    /// Returns the record as it is stored by the command at this position in the log.
    #[must_use]
    pub fn sequenced_at(mut self, sequence: EventSequence) -> EventRecord<'a> {
        self.sequence = sequence;
        self.origin.is_dated_on_arrival = false;
        if let EventKind::Impressions(impressions) = &mut self.kind {
            impressions.iter_mut().for_each(|impression| impression.sequence = sequence);
        }
        self
    }

    /// Copies the record into an event.
    ///
    /// # Errors
    /// `Corrupt` if an id is invalid.
    pub fn to_event(&self, user_id: UserId) -> Result<Event> {
        let corrupt = |error: Error| Error::new(ErrorKind::Corrupt, format!("a stored id is invalid: {error}"));
        Ok(Event {
            event_id: EventId::new(self.event_id).map_err(corrupt)?,
            user_id,
            item_id: ItemId::new(self.item_id).map_err(corrupt)?,
            event_type: self.event_type.into(),
            value: self.value,
            timestamp_ms: self.timestamp_ms,
            session_id: self.session_id.map(Into::into),
            recommendation_id: self.recommendation_id.map(Into::into),
            position: self.position,
            context: self.context.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect(),
            import: self.import,
            origin: self.origin,
            kind: self.kind.map_texts(|&text| text.to_owned()),
        })
    }

    /// Returns the value of an entry of the context.
    pub fn context_value(&self, wanted_key: &str) -> Option<&'a str> {
        self.context.iter().find(|(key, _)| *key == wanted_key).map(|(_, value)| *value)
    }

    /// Returns true if the event is the claim of a browser, and not the report of a backend.
    pub fn is_from_browser(&self) -> bool {
        self.origin.browser.is_some()
    }

    /// Returns false for a browser's event without the signed id of a list that showed its item to its user.
    pub fn counts_for_rates(&self) -> bool {
        self.origin.browser.is_none_or(|mark| mark.is_listed)
    }

    /// Returns the time by which the user's age is judged: a backend's timestamp, or the arrival of a browser's event.
    /// It is `None` for an event that was imported without a time.
    pub fn trusted_time_ms(&self) -> Option<i64> {
        match self.origin.browser {
            Some(mark) => Some(mark.arrival_ms.unwrap_or(self.timestamp_ms)),
            None => (!self.origin.is_undated).then_some(self.timestamp_ms),
        }
    }

    /// Returns when the event, or the order that it takes back, happened according to its source. It is 0 for a row
    /// without a time, which gets a later one whenever it is read.
    pub fn source_time_ms(&self) -> i64 {
        let own_time_ms = if self.origin.is_undated { 0 } else { self.timestamp_ms };
        self.ordered_ms().unwrap_or(own_time_ms).min(own_time_ms)
    }

    /// Returns what the event says about its order, if anything.
    pub fn order(&self) -> Option<&OrderLine<&'a str>> {
        self.kind.order()
    }

    /// See [`OrderLine::ordered_ms`].
    pub fn ordered_ms(&self) -> Option<i64> {
        self.order()?.ordered_ms
    }

    /// Returns the way in which a purchase or a refund has arrived.
    pub fn order_source(&self) -> OrderSource {
        let has_order_id = self.context_value(ORDER_ID_KEY).is_some();
        OrderSource::of(self.origin, self.order(), has_order_id, self.import.is_some())
    }

    /// Returns the number of the import that created the event, and those of the later ones that had it too.
    pub fn imports(&self) -> impl Iterator<Item = u32> {
        self.import.into_iter().chain(self.origin.later_imports.as_slice().iter().copied())
    }

    /// Returns true if the record holds the impressions of a list.
    pub fn is_list(&self) -> bool {
        matches!(self.kind, EventKind::Impressions(_))
    }

    /// Returns the number of events that [`Self::for_each_event`] visits.
    pub fn event_count(&self) -> usize {
        match &self.kind {
            EventKind::Impressions(impressions) => impressions.len(),
            _ => 1,
        }
    }

    /// Visits an ordinary record once, and that of a list once for each impression, in their order of arrival. An
    /// impression has the record's id, and the sequence of the event that added it.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn for_each_event(&self, mut visit: impl FnMut(&EventRecord<'a>) -> Result<()>) -> Result<()> {
        let EventKind::Impressions(impressions) = &self.kind else { return visit(self) };
        impressions.iter().try_for_each(|impression| visit(&self.with_impression(impression)))
    }

    /// Returns the impressions of a list, or this event as the only one.
    pub fn impressions(&self) -> Vec<Impression<&'a str>> {
        match &self.kind {
            EventKind::Impressions(impressions) => impressions.clone(),
            _ => vec![self.as_impression()],
        }
    }

    pub(crate) fn as_impression(&self) -> Impression<&'a str> {
        Impression {
            item_id: self.item_id,
            position: self.position.unwrap_or(0),
            timestamp_ms: self.timestamp_ms,
            sequence: self.sequence,
            browser: self.origin.browser,
            import: self.import,
        }
    }

    /// Returns the event of one impression in this record's list.
    pub fn with_impression(&self, impression: &Impression<&'a str>) -> EventRecord<'a> {
        EventRecord {
            sequence: impression.sequence,
            timestamp_ms: impression.timestamp_ms,
            item_id: impression.item_id,
            position: Some(impression.position),
            context: Vec::new(),
            import: impression.import,
            origin: Origin {
                browser: impression.browser,
                is_dated_on_arrival: self.origin.is_dated_on_arrival,
                ..Origin::default()
            },
            kind: EventKind::Action,
            ..*self
        }
    }

    /// Returns a record of this record's list, or `None` without impressions. Its own fields are those of the newest
    /// one, so that expiry and erasure need not look inside.
    pub fn with_impressions(&self, impressions: Vec<Impression<&'a str>>) -> Option<EventRecord<'a>> {
        let newest = self.with_impression(impressions.iter().max_by_key(|impression| impression.timestamp_ms)?);
        Some(EventRecord { position: None, kind: EventKind::Impressions(impressions), ..newest })
    }
}

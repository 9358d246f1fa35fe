//! Events: what a user did with an item.

use crate::error::{Error, Result};
use crate::event_record::EventSequence;
use crate::event_source::{BROWSER_SOURCE, BrowserMark, Origin};
use crate::id::{EventId, ItemId, UserId};
use crate::limits;
use crate::merge::MergeLink;
use crate::order_line::OrderLine;
use crate::pseudonym::has_valid_id_length;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An interaction of a user with an item. Two events with the same `(user_id, event_id)` are duplicates, whatever their
/// other fields are.
///
/// It is stored and logged in [blocks](crate::event_block). In other messages it has the form of [`crate::legacy`].
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The id that the client chose, or one that the gateway generated if there was none.
    pub event_id: EventId,
    pub user_id: UserId,
    pub item_id: ItemId,
    /// The type, 1 to 64 bytes: `view`, `click`, `purchase`, `rating`, or the client's own.
    pub event_type: Arc<str>,
    /// An optional finite number, such as the stars of a rating, the price of a purchase or the seconds of a view.
    pub value: Option<f32>,
    /// Event time in milliseconds since 1970; not negative, and at most a day ahead of the receiving node's clock.
    pub timestamp_ms: i64,
    /// The id of the client's session in which the event happened.
    pub session_id: Option<Arc<str>>,
    /// The id of the recommendation that showed the item.
    pub recommendation_id: Option<Arc<str>>,
    /// The item's position in that recommendation, counted from 1.
    pub position: Option<u32>,
    /// Free-form key-value pairs that describe the situation, such as the device or the weekday.
    pub context: BTreeMap<String, String>,
    /// The number of the import that added the event. See [`crate::import`].
    pub import: Option<u32>,
    pub origin: Origin,
    pub kind: EventKind,
}

/// What an event is, with the fields that only this kind has. `Text` is the type of their texts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum EventKind<Text = String> {
    /// A view, a click, a rating or anything else that a user does with one item.
    #[default]
    Action,
    /// The seen items of one list, in their order of arrival. There is at least one, and the event has no context.
    Impressions(Vec<Impression<Text>>),
    /// A line of an order, or its cancellation or return. At least one of its fields is set.
    Order(Box<OrderLine<Text>>),
}

/// The fields in which the impressions of one list can differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impression<Text = String> {
    pub item_id: Text,
    /// Counted from 1.
    pub position: u32,
    pub timestamp_ms: i64,
    /// The place of the event that added the item. The shard sets it.
    pub sequence: EventSequence,
    pub browser: Option<BrowserMark>,
    pub import: Option<u32>,
}

impl<Text> EventKind<Text> {
    /// Returns what the event says about its order, if anything.
    pub fn order(&self) -> Option<&OrderLine<Text>> {
        match self {
            EventKind::Order(line) => Some(line),
            _ => None,
        }
    }

    /// Changes what a single event says about its order. It is an action if nothing remains.
    pub fn change_order(&mut self, change: impl FnOnce(&mut OrderLine<Text>))
    where
        Text: Default,
    {
        if let EventKind::Order(line) = self {
            change(line);
            if line.is_empty() {
                *self = EventKind::Action;
            }
        } else if matches!(self, EventKind::Action) {
            let mut line = OrderLine::default();
            change(&mut line);
            if !line.is_empty() {
                *self = EventKind::Order(Box::new(line));
            }
        }
    }

    /// Borrows or copies the texts.
    pub fn map_texts<'a, Other>(&'a self, map: impl Fn(&'a Text) -> Other) -> EventKind<Other> {
        match self {
            EventKind::Action => EventKind::Action,
            EventKind::Order(line) => EventKind::Order(Box::new(line.map_texts(map))),
            EventKind::Impressions(impressions) => {
                let mapped = impressions.iter().map(|seen| {
                    let Impression { position, timestamp_ms, sequence, browser, import, .. } = *seen;
                    Impression { item_id: map(&seen.item_id), position, timestamp_ms, sequence, browser, import }
                });
                EventKind::Impressions(mapped.collect())
            }
        }
    }
}

impl Event {
    /// Creates a backend's action without any optional field.
    pub fn new(event_id: EventId, user_id: UserId, item_id: ItemId, event_type: Arc<str>, timestamp_ms: i64) -> Event {
        Event {
            event_id,
            user_id,
            item_id,
            event_type,
            value: None,
            timestamp_ms,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: BTreeMap::new(),
            import: None,
            origin: Origin::default(),
            kind: EventKind::Action,
        }
    }

    /// Returns true if a backend says that this event came from a browser.
    pub fn is_relayed_from_browser(&self) -> bool {
        self.context.get(BROWSER_SOURCE.0).is_some_and(|source| source == BROWSER_SOURCE.1)
    }

    /// Returns true if the event is marked as a browser's claim.
    pub fn has_browser_mark(&self) -> bool {
        self.origin.browser.is_some()
    }

    /// Marks a validated event as a browser's claim.
    pub fn set_browser_mark(&mut self, mark: BrowserMark) {
        self.context.remove(BROWSER_SOURCE.0);
        self.origin.browser = Some(mark);
    }

    /// Returns the numbers of the import that created a stored event, and of the later ones that had it too.
    pub fn imports(&self) -> impl Iterator<Item = u32> {
        self.import.into_iter().chain(self.origin.later_imports.as_slice().iter().copied())
    }

    /// Validates all fields except the ids, which their constructors validate. `now_ms` is the receiving node's clock.
    pub fn validate(&self, now_ms: i64) -> Result<()> {
        validate_name("type", &self.event_type)?;
        if let Some(value) = self.value
            && !value.is_finite()
        {
            return Err(Error::invalid("value", "value must be a finite number"));
        }
        if self.import == Some(0) {
            return Err(Error::invalid("import", "import must be at least 1"));
        }
        validate_position(self.position)?;
        validate_timestamp(self.timestamp_ms, now_ms)?;
        if self.session_id.as_ref().is_some_and(|id| !has_valid_id_length(id, limits::MAX_ID_BYTES)) {
            return Err(id_length_error("session_id"));
        }
        if self.recommendation_id.as_ref().is_some_and(|id| id.is_empty() || id.len() > limits::MAX_ID_BYTES) {
            return Err(id_length_error("recommendation_id"));
        }
        validate_attributes("context", &self.context)
    }
}

fn id_length_error(field: &str) -> Error {
    Error::invalid(field, format!("{field} must have 1 to {} bytes", limits::MAX_ID_BYTES))
}

/// The result of ingesting one event of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventOutcome {
    /// The event is stored durably on a majority of replicas.
    Accepted,
    /// An event with this id is already stored. It is not counted again.
    Duplicate,
    /// A duplicate with the same item and type but a different value. The client may send it again as a replacement.
    ValueDiffers,
    /// Not stored, because the user's `collect` consent is off.
    NotCollected,
    /// Not stored, because the shard rejected it when applying the command.
    Rejected(Error),
    /// Not stored, because it happened before its user was erased.
    Erased,
    /// Not stored, because its user id is an alias. It must be forwarded to the account.
    Alias(MergeLink),
    /// Not stored, because its user is being merged. It must be sent again when the merge has ended.
    MergePending,
}

/// Checks that a name, such as an event type or a key, has 1 to 64 bytes.
pub fn validate_name(field: &str, text: &str) -> Result<()> {
    if text.is_empty() || text.len() > limits::MAX_NAME_BYTES {
        return Err(Error::invalid(field, format!("{field} must have 1 to {} bytes", limits::MAX_NAME_BYTES)));
    }
    Ok(())
}

/// Checks the position of an event's item in the list that the user saw, which counts from 1.
pub fn validate_position(position: Option<u32>) -> Result<()> {
    if position == Some(0) {
        return Err(Error::invalid("position", "position is 0, but positions count from 1; give the first item 1"));
    }
    Ok(())
}

/// Checks a timestamp against the receiving node's clock.
pub fn validate_timestamp(timestamp_ms: i64, now_ms: i64) -> Result<()> {
    if timestamp_ms < 0 {
        return Err(Error::invalid("timestamp", "timestamp is before 1970"));
    }
    if timestamp_ms > now_ms.saturating_add(limits::MAX_FUTURE_MS) {
        return Err(Error::invalid("timestamp", "timestamp is more than a day in the future; is it in milliseconds?"));
    }
    Ok(())
}

/// Checks the number of entries in a context, and the lengths of its keys and values.
pub fn validate_attributes(field: &str, map: &BTreeMap<String, String>) -> Result<()> {
    validate_attributes_with_limit(field, map, limits::MAX_CONTEXT_ENTRIES, |_| limits::MAX_TEXT_BYTES)
}

/// Checks the size of all attribute values of an item or a user together.
pub(crate) fn validate_total_size(attributes: &BTreeMap<String, String>, max: usize) -> Result<()> {
    let bytes: usize = attributes.values().map(String::len).sum();
    if bytes > max {
        let message = format!("the attribute values have {bytes} bytes in total; at most {max} are allowed");
        return Err(Error::invalid("attributes", message));
    }
    Ok(())
}

/// Like [`validate_attributes`], but with other limits. `max_bytes` gives that of each value.
pub(crate) fn validate_attributes_with_limit(
    field: &str,
    map: &BTreeMap<String, String>,
    max_entries: usize,
    max_bytes: fn(&str) -> usize,
) -> Result<()> {
    if map.len() > max_entries {
        return Err(Error::invalid(
            field,
            format!("{field} has {} entries; at most {max_entries} are allowed", map.len()),
        ));
    }
    for (key, value) in map {
        if key.is_empty() || key.len() > limits::MAX_NAME_BYTES {
            return Err(Error::invalid(
                field,
                format!("each key of {field} must have 1 to {} bytes", limits::MAX_NAME_BYTES),
            ));
        }
        if value.len() > max_bytes(value) {
            return Err(Error::invalid(
                format!("{field}.{key}"),
                format!("the value has {} bytes; at most {} are allowed", value.len(), max_bytes(value)),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event() -> Event {
        Event::new(
            EventId::new("e").unwrap(),
            UserId::new("u").unwrap(),
            ItemId::new("i").unwrap(),
            "view".into(),
            1_000,
        )
    }

    fn field_of(event: Event) -> Option<String> {
        event.validate(10_000).err().and_then(|error| error.field)
    }

    #[test]
    fn a_validation_error_names_the_invalid_field() {
        assert_eq!(field_of(event()), None);
        assert_eq!(field_of(Event { value: Some(f32::NAN), ..event() }).as_deref(), Some("value"));
        assert_eq!(field_of(Event { value: Some(f32::INFINITY), ..event() }).as_deref(), Some("value"));
        assert_eq!(field_of(Event { timestamp_ms: -1, ..event() }).as_deref(), Some("timestamp"));
        assert_eq!(field_of(Event { timestamp_ms: 86_410_001, ..event() }).as_deref(), Some("timestamp"));
        assert_eq!(field_of(Event { timestamp_ms: 86_410_000, ..event() }), None);
        assert_eq!(field_of(Event { event_type: "".into(), ..event() }).as_deref(), Some("type"));
        assert_eq!(field_of(Event { import: Some(0), ..event() }).as_deref(), Some("import"));
        assert_eq!(field_of(Event { position: Some(0), ..event() }).as_deref(), Some("position"));
        assert_eq!(field_of(Event { position: Some(1), ..event() }), None);
        let long = BTreeMap::from([("k".to_owned(), "v".repeat(3_000))]);
        assert_eq!(field_of(Event { context: long, ..event() }).as_deref(), Some("context.k"));
    }
}

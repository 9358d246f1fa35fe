//! Events: what a user did with an item.

use crate::error::{Error, Result};
use crate::id::{EventId, ItemId, UserId};
use crate::limits;
use crate::merge::MergeLink;
use crate::pseudonym::has_valid_id_length;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An interaction of a user with an item. Two events with the same `(user_id, event_id)` are duplicates, whatever their
/// other fields are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The id that the client chose, or one that the gateway generated if there was none.
    pub event_id: EventId,
    pub user_id: UserId,
    pub item_id: ItemId,
    /// The type, 1 to 64 bytes: `view`, `click`, `purchase`, `rating`, or the client's own.
    #[serde(rename = "type")]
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
}

impl Event {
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

/// Checks the number of entries in a map of attributes, and the lengths of its keys and values.
pub fn validate_attributes(field: &str, map: &BTreeMap<String, String>) -> Result<()> {
    validate_attributes_with_limit(field, map, |_| limits::MAX_TEXT_BYTES)
}

/// Checks the size of all attribute values of an item or a user together.
pub(crate) fn validate_total_size(attributes: &BTreeMap<String, String>) -> Result<()> {
    let bytes: usize = attributes.values().map(String::len).sum();
    let max = limits::MAX_TOTAL_ATTRIBUTE_BYTES;
    if bytes > max {
        let message = format!("the attribute values have {bytes} bytes in total; at most {max} are allowed");
        return Err(Error::invalid("attributes", message));
    }
    Ok(())
}

/// Like [`validate_attributes`], but `max_bytes` gives the length limit of each value.
pub(crate) fn validate_attributes_with_limit(
    field: &str,
    map: &BTreeMap<String, String>,
    max_bytes: fn(&str) -> usize,
) -> Result<()> {
    if map.len() > limits::MAX_ATTRIBUTES {
        return Err(Error::invalid(
            field,
            format!("{field} has {} entries; at most {} are allowed", map.len(), limits::MAX_ATTRIBUTES),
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
        Event {
            event_id: EventId::new("e").unwrap(),
            user_id: UserId::new("u").unwrap(),
            item_id: ItemId::new("i").unwrap(),
            event_type: "view".into(),
            value: None,
            timestamp_ms: 1_000,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: BTreeMap::new(),
            import: None,
        }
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

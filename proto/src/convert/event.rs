//! Converts events in both directions, in the form in which clients see them. The gateway, not this module, fills in the
//! fields that a client may omit, and reads the reserved keys of a context.

use super::absent_if_empty;
use crate::v1;
use docent_types::event::{Event, EventKind};
use docent_types::event_source::Origin;
use docent_types::{Error, EventId, ItemId, UserId};
use std::sync::Arc;

impl From<Event> for v1::Event {
    fn from(mut event: Event) -> v1::Event {
        event.present_source();
        v1::Event {
            event_id: event.event_id.into(),
            user_id: event.user_id.into(),
            item_id: event.item_id.into(),
            r#type: event.event_type.as_ref().to_owned(),
            value: event.value,
            timestamp_ms: Some(event.timestamp_ms),
            session_id: event.session_id.as_deref().unwrap_or_default().to_owned(),
            recommendation_id: event.recommendation_id.as_deref().unwrap_or_default().to_owned(),
            position: event.position,
            context: event.context,
            import: event.import.unwrap_or_default(),
        }
    }
}

impl TryFrom<v1::Event> for Event {
    type Error = Error;

    /// Fails if an id or the timestamp is missing. [`Event::validate`] checks the ranges.
    fn try_from(event: v1::Event) -> Result<Event, Error> {
        Ok(Event {
            event_id: EventId::new(event.event_id)?,
            user_id: UserId::new(event.user_id)?,
            item_id: ItemId::new(event.item_id)?,
            event_type: event.r#type.into(),
            value: event.value,
            timestamp_ms: event.timestamp_ms.ok_or_else(|| Error::invalid("timestamp", "timestamp is missing"))?,
            session_id: absent_if_empty(event.session_id).map(Arc::from),
            recommendation_id: absent_if_empty(event.recommendation_id).map(Arc::from),
            position: event.position,
            context: event.context,
            import: (event.import != 0).then_some(event.import),
            origin: Origin::default(),
            kind: EventKind::Action,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn an_event_round_trips_through_its_message() {
        let full = Event {
            event_id: EventId::new("e1").unwrap(),
            user_id: UserId::new("u1").unwrap(),
            item_id: ItemId::new("i1").unwrap(),
            event_type: "rating".into(),
            value: Some(4.5),
            timestamp_ms: 1_700_000_000_000,
            session_id: Some("s".into()),
            recommendation_id: Some("r".into()),
            position: Some(1),
            context: BTreeMap::from([("device".to_owned(), "phone".to_owned())]),
            import: Some(3),
            origin: Origin::default(),
            kind: EventKind::Action,
        };
        let bare = Event {
            value: None,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: BTreeMap::new(),
            import: None,
            ..full.clone()
        };
        for event in [full, bare] {
            assert_eq!(Event::try_from(v1::Event::from(event.clone())).unwrap(), event);
        }
    }

    #[test]
    fn the_error_for_a_missing_field_names_it() {
        let message =
            v1::Event { event_id: "e".into(), item_id: "i".into(), timestamp_ms: Some(1), ..Default::default() };
        assert_eq!(Event::try_from(message).unwrap_err().field.as_deref(), Some("user_id"));
    }
}

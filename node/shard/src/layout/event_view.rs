//! Events that borrow their text from an encoded command.
//!
//! Decoding an owned [`Event`] takes about 13 allocations. An import would pay for them on the leader and again
//! on each replica, so [`UserCommand::Append`], the command of nearly all events, is read in place instead.

use crate::layout::record::try_decode;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::limits::{MAX_EVENT_ID_BYTES, MAX_ID_BYTES};
use docent_types::pseudonym::has_valid_id_length;
use docent_types::{Result, codec};
use serde::Deserialize;

/// A command of a user shard, as [`crate::UserShard::apply`] takes it.
#[derive(Debug, PartialEq)]
pub enum UserCommandView<'a> {
    /// An append that was read in place. It has the same effect as the owned command.
    Append(AppendView<'a>),
    Owned(UserCommand),
}

impl<'a> UserCommandView<'a> {
    /// Decodes an encoded [`UserCommand`], in place if it is an append.
    ///
    /// # Errors
    /// The same as [`codec::decode`].
    pub fn decode(bytes: &'a [u8]) -> Result<UserCommandView<'a>> {
        match try_decode(bytes) {
            Some(append) => Ok(UserCommandView::Append(append)),
            None => codec::decode("a command of a user shard", bytes).map(UserCommandView::Owned),
        }
    }
}

impl From<UserCommand> for UserCommandView<'_> {
    fn from(command: UserCommand) -> Self {
        UserCommandView::Owned(command)
    }
}

/// A borrowed [`Event`], with the same fields and the same encoding.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct EventView<'a> {
    pub(crate) event_id: &'a str,
    pub(crate) user_id: &'a str,
    pub(crate) item_id: &'a str,
    pub(crate) event_type: &'a str,
    pub(crate) value: Option<f32>,
    pub(crate) timestamp_ms: i64,
    #[serde(borrow)]
    pub(crate) session_id: Option<&'a str>,
    #[serde(borrow)]
    pub(crate) recommendation_id: Option<&'a str>,
    pub(crate) position: Option<u32>,
    /// Sorted by key.
    #[serde(borrow)]
    pub(crate) context: Vec<(&'a str, &'a str)>,
    pub(crate) import: Option<u32>,
}

impl<'a> From<&'a Event> for EventView<'a> {
    fn from(event: &'a Event) -> EventView<'a> {
        EventView {
            event_id: event.event_id.as_str(),
            user_id: event.user_id.as_str(),
            item_id: event.item_id.as_str(),
            event_type: &event.event_type,
            value: event.value,
            timestamp_ms: event.timestamp_ms,
            session_id: event.session_id.as_deref(),
            recommendation_id: event.recommendation_id.as_deref(),
            position: event.position,
            context: event.context.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            import: event.import,
        }
    }
}

impl EventView<'_> {
    /// Returns true if an [`Event`] could have been encoded like this: its ids have valid lengths, and its context is a
    /// sorted map.
    fn is_well_formed(&self) -> bool {
        has_valid_id_length(self.event_id, MAX_EVENT_ID_BYTES)
            && has_valid_id_length(self.user_id, MAX_ID_BYTES)
            && (1..=MAX_ID_BYTES).contains(&self.item_id.len())
            && self.context.is_sorted_by(|(key, _), (next_key, _)| key < next_key)
    }
}

/// A borrowed [`UserCommand::Append`].
///
/// Deserializing one fails for any other command, and for an append that is not well formed. The caller then decodes
/// an owned [`UserCommand`], which reports what is wrong.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(try_from = "EncodedAppendCommand<'a>", bound(deserialize = "'de: 'a"))]
pub struct AppendView<'a> {
    pub(crate) events: Vec<EventView<'a>>,
    /// The time that the gateway gave to the events that had none, if the command states it.
    pub(crate) received_ms: Option<i64>,
}

impl<'a> AppendView<'a> {
    /// Borrows the events of a command that states no time of receipt.
    pub fn new(events: &'a [Event]) -> AppendView<'a> {
        AppendView { events: events.iter().map(EventView::from).collect(), received_ms: None }
    }

    pub(crate) fn received_at(self, received_ms: i64) -> AppendView<'a> {
        AppendView { received_ms: Some(received_ms), ..self }
    }

    /// Returns the number of events in the append.
    pub fn event_count(&self) -> usize {
        self.events.len()
    }
}

/// The first variant of [`UserCommand`]. Variants and fields are encoded by position.
#[derive(Deserialize)]
enum EncodedAppendCommand<'a> {
    Append {
        #[serde(borrow, with = "codec::after_namespace")]
        events: Vec<EventView<'a>>,
        received_ms: i64,
    },
}

impl<'a> TryFrom<EncodedAppendCommand<'a>> for AppendView<'a> {
    type Error = &'static str;

    fn try_from(command: EncodedAppendCommand<'a>) -> Result<AppendView<'a>, &'static str> {
        let EncodedAppendCommand::Append { events, received_ms } = command;
        if !events.iter().all(EventView::is_well_formed) {
            return Err("an event has an invalid id or context");
        }
        Ok(AppendView { events, received_ms: Some(received_ms) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{EventId, ItemId, UserId};
    use proptest::prelude::*;

    prop_compose! {
        fn any_event()(
            ids in ["[a-z\0é]{1,32}", "[a-z\0é]{1,128}", "[a-z\0é]{1,128}"],
            event_type in "[a-z]{1,9}",
            value in any::<Option<i16>>(),
            timestamp_ms in any::<i64>(),
            session_id in proptest::option::of("[a-z]{1,9}"),
            recommendation_id in proptest::option::of("[a-z]{1,9}"),
            position in any::<Option<u32>>(),
            context in proptest::collection::btree_map("[a-c]{1,2}", "[a-z]{0,5}", 0..4),
            import in any::<Option<u32>>(),
        ) -> Event {
            Event {
                event_id: EventId::new(&ids[0]).unwrap(),
                user_id: UserId::new(&ids[1]).unwrap(),
                item_id: ItemId::new(&ids[2]).unwrap(),
                event_type: event_type.into(),
                value: value.map(f32::from),
                timestamp_ms,
                session_id: session_id.map(Into::into),
                recommendation_id: recommendation_id.map(Into::into),
                position,
                context,
                import,
            }
        }
    }

    fn encode_append(events: Vec<Event>) -> Vec<u8> {
        codec::encode(&UserCommand::Append { events, received_ms: 1 << 40 }).to_vec()
    }

    proptest! {
        #[test]
        fn every_append_is_read_in_place(events in proptest::collection::vec(any_event(), 0..4)) {
            let bytes = encode_append(events.clone());
            let expected = UserCommandView::Append(AppendView::new(&events).received_at(1 << 40));
            prop_assert_eq!(UserCommandView::decode(&bytes).unwrap(), expected);
        }

        #[test]
        fn whatever_is_read_in_place_is_the_same_append_when_decoded(
            event in any_event(), position in any::<prop::sample::Index>(), byte in any::<u8>(),
        ) {
            let mut bytes = encode_append(vec![Event { value: None, ..event }]);
            *position.get_mut(&mut bytes) = byte;
            if let Some(view) = try_decode::<AppendView<'_>>(&bytes) {
                let Ok(UserCommand::Append { events, received_ms }) = codec::decode("a command", &bytes) else {
                    panic!("{view:?} is not an append");
                };
                // The comparison is of the text, because a changed byte may turn a value into NaN.
                let expected = AppendView::new(&events).received_at(received_ms);
                prop_assert_eq!(format!("{view:?}"), format!("{expected:?}"));
            }
        }

        #[test]
        fn other_commands_with_events_are_not_read_as_appends(event in any_event()) {
            let replace = UserCommand::ReplaceEvents { events: vec![event.clone()] };
            let import = UserCommand::ImportEvents { events: vec![event] };
            for command in [replace, import] {
                let bytes = codec::encode(&command);
                prop_assert_eq!(UserCommandView::decode(&bytes).unwrap(), UserCommandView::Owned(command));
            }
        }
    }
}

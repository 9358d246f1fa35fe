//! Values: a version byte, then postcard. The one codec of stored records.
//!
//! Records borrow from the stored bytes, because a scan decodes hundreds of thousands of events and keeps little of each.

use bytes::Bytes;
use docent_types::codec::{FORMAT_VERSION, unsupported_format_error};
use docent_types::error::{Error, ErrorKind, Result};
use docent_types::event::Event;
use docent_types::item::Item;
use docent_types::merge::CopyProgress;
use docent_types::user::Consent;
use docent_types::{EventId, ItemId, UserId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An event's position in the shard's log. Later means newer, regardless of timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventSequence {
    /// The log index of the command.
    pub log_index: u64,
    /// The event's index within the command.
    pub offset: u32,
}

/// A user's attributes and consent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UserRecord {
    pub consent: Consent,
    /// Free-form key-value pairs.
    pub attributes: BTreeMap<String, String>,
    /// Whether the user was erased and came back: there is an [`ErasedRecord`] then.
    pub was_erased: bool,
    /// Whether an import was told to bring the user back after the latest erasure. Until then imports leave the user out.
    pub was_restored: bool,
    /// The account that this id is being merged into, or is an alias of.
    pub merge_target: Option<MergeTarget>,
    /// The visitors that this account has accepted. Always empty while `merge_target` is set.
    pub visitors: BTreeMap<UserId, MergedVisitor>,
    /// For an alias, hashes of the ids of the latest events that went to the account, newest last. An erasure puts them
    /// into the alias's mark.
    pub moved_event_hashes: Vec<[u8; 4]>,
}

/// The visitor's side of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeTarget {
    pub account: UserId,
    pub merge_id: u64,
    /// False while the visitor is frozen, and true once the id is an alias.
    pub is_committed: bool,
    /// Whether the visitor had a record before the merge. If not, an aborted merge deletes the record again.
    pub visitor_was_known: bool,
}

/// The account's side of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedVisitor {
    pub merge_id: u64,
    /// Whether the account allowed collection when it accepted the visitor. It decides for all of the visitor's events.
    pub keeps_events: bool,
    pub progress: CopyProgress,
}

/// The tombstone of an erased user, stored under a key that does not contain the id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedRecord {
    /// Events up to this time are refused.
    pub erased_ms: i64,
    /// Retained so that an erasure does not lift an opt-out.
    pub consent: Consent,
    /// Hashes of the newest erased events' ids, newest first: clients that send no times are refused by them.
    pub event_id_hashes: Vec<[u8; 4]>,
}

/// An event without what its key says.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventRecord<'a> {
    /// The event's position in the log.
    pub sequence: EventSequence,
    /// The event time, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    pub item_id: &'a str,
    pub event_type: &'a str,
    /// Stars, price, seconds.
    pub value: Option<f32>,
    /// The client's session.
    #[serde(borrow)]
    pub session_id: Option<&'a str>,
    /// The answer that showed the item.
    #[serde(borrow)]
    pub recommendation_id: Option<&'a str>,
    /// The item's position in that answer.
    pub position: Option<u32>,
    /// Free context, sorted by key.
    #[serde(borrow)]
    pub context: Vec<(&'a str, &'a str)>,
    /// The import that brought it.
    pub import: Option<u32>,
}

impl<'a> EventRecord<'a> {
    /// The record of `event`, kept at `at`.
    pub fn from_event(event: &'a Event, at: EventSequence) -> EventRecord<'a> {
        EventRecord {
            sequence: at,
            timestamp_ms: event.timestamp_ms,
            item_id: event.item_id.as_str(),
            event_type: &event.event_type,
            value: event.value,
            session_id: event.session_id.as_deref(),
            recommendation_id: event.recommendation_id.as_deref(),
            position: event.position,
            context: event.context.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            import: event.import,
        }
    }

    /// The event under the ids of its key.
    pub fn into_event(self, user_id: UserId, event_id: EventId) -> Result<Event> {
        Ok(Event {
            event_id,
            user_id,
            item_id: check_stored_id(ItemId::new(self.item_id))?,
            event_type: self.event_type.into(),
            value: self.value,
            timestamp_ms: self.timestamp_ms,
            session_id: self.session_id.map(Into::into),
            recommendation_id: self.recommendation_id.map(Into::into),
            position: self.position,
            context: self.context.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            import: self.import,
        })
    }
}

/// An item's metadata and take-down.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ItemRecord {
    /// Never shown while set.
    pub is_taken_down: bool,
    pub item: Item,
}

/// The tombstone of a deleted item; its counts remain too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRecord {
    /// Whether it was taken down, which a deletion does not lift.
    pub is_taken_down: bool,
    /// Set if the item was deleted by undoing the import that created it. Any later import may create it again.
    pub is_undone_import: bool,
}

/// The bytes of a record.
pub fn encode<T: Serialize>(record: &T) -> Bytes {
    let mut bytes = Vec::with_capacity(64);
    bytes.push(FORMAT_VERSION);
    let bytes = postcard::to_extend(record, bytes);
    Bytes::from(bytes.expect("postcard writes any record to a growing buffer"))
}

/// The record of `bytes`; `what` names it in the error.
pub fn decode<'a, T: Deserialize<'a>>(what: &str, bytes: &'a [u8]) -> Result<T> {
    match bytes.split_first() {
        None => Err(corruption_error(format!("a stored {what} is empty"))),
        Some((&found, _)) if found != FORMAT_VERSION => {
            Err(unsupported_format_error(&format!("a stored {what}"), found.into()))
        }
        Some((_, body)) => match postcard::take_from_bytes::<T>(body) {
            Ok((record, [])) => Ok(record),
            Ok((_, rest)) => Err(corruption_error(format!("a stored {what} has {} bytes too many", rest.len()))),
            Err(error) => Err(corruption_error(format!("a stored {what} cannot be decoded: {error}"))),
        },
    }
}

/// Skips a record's first field, of type `T`, and returns the remaining bytes.
pub(crate) fn skip_first_field<'a, T: Deserialize<'a>>(what: &str, bytes: &'a [u8]) -> Result<&'a [u8]> {
    let split = bytes.split_first().filter(|(version, _)| **version == FORMAT_VERSION);
    let (_, body) = split.ok_or_else(|| corruption_error(format!("a stored {what} has an unknown format")))?;
    match postcard::take_from_bytes::<T>(body) {
        Ok((_, rest)) => Ok(rest),
        Err(error) => Err(corruption_error(format!("a stored {what} cannot be decoded: {error}"))),
    }
}

/// The event id at the end of a key.
pub(crate) fn decode_event_id(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| corruption_error("a stored event id is not UTF-8"))
}

/// A stored id that breaks its limits is corrupt, not the client's fault.
pub(crate) fn check_stored_id<T>(id: Result<T>) -> Result<T> {
    id.map_err(|error| corruption_error(format!("a stored id is broken: {error}")))
}

pub(crate) fn corruption_error(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Corrupt, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_record_of_another_format_is_refused_by_number() {
        let error = decode::<UserRecord>("user", &[FORMAT_VERSION + 1, 0]).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unsupported);
        assert!(error.message.contains(&format!("user has format {}", FORMAT_VERSION + 1)), "{error}");
    }

    proptest! {
        #[test]
        fn any_bytes_decode_or_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let versioned = [&[FORMAT_VERSION][..], &bytes].concat();
            for bytes in [&bytes, &versioned] {
                let _ = decode::<UserRecord>("user", bytes);
                let _ = decode::<EventRecord<'_>>("event", bytes);
                let _ = decode::<ItemRecord>("item", bytes);
                let _ = decode::<ErasedRecord>("mark of an erased user", bytes);
            }
        }

        #[test]
        fn an_event_is_read_back(
            item in ".{1,20}", kind in ".{1,9}", value in any::<Option<i16>>(), timestamp_ms in any::<i64>(),
            session in proptest::option::of(".{1,9}"), context in proptest::collection::btree_map(".{1,5}", ".{0,5}", 0..4),
        ) {
            let event = Event {
                event_id: EventId::new("e").unwrap(), user_id: UserId::new("u").unwrap(), item_id: ItemId::new(item).unwrap(),
                event_type: kind.as_str().into(), value: value.map(f32::from), timestamp_ms,
                session_id: session.as_deref().map(Into::into), recommendation_id: None, position: None, context, import: value.map(|value| value.unsigned_abs().into()),
            };
            let at = EventSequence { log_index: u64::MAX, offset: u32::MAX };
            let bytes = encode(&EventRecord::from_event(&event, at));
            let record: EventRecord<'_> = decode("event", &bytes).unwrap();
            prop_assert_eq!(record.sequence, at);
            prop_assert_eq!(record.into_event(event.user_id.clone(), event.event_id.clone()).unwrap(), event);
        }
    }
}

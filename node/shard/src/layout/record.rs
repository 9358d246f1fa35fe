//! The records that are a shard's values. They are encoded as [`codec`] describes, and events are always packed.
//!
//! Event records borrow from the stored bytes, because a scan decodes hundreds of thousands of them and retains little
//! of each.

use crate::layout::event_view::EventView;
use bytes::Bytes;
use docent_types::codec::{self, BASE_FORMAT, FieldSince34, FieldSince35, FieldSince36, encoded_len};
use docent_types::context::UNDATED_KEY;
use docent_types::error::{Error, ErrorKind, Result};
use docent_types::event::Event;
use docent_types::event_source::{BROWSER_MARK_KEY, BrowserMark, LATER_IMPORTS_KEY};
use docent_types::item::Item;
use docent_types::merge::CopyProgress;
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::product::ProductName;
use docent_types::user::Consent;
use docent_types::{EventId, ItemId, UserId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use docent_types::codec::encode;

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
    /// Whether the user was erased and the id was later used again. If so, an [`ErasedRecord`] exists too. A
    /// restore also sets this for a user whom it knows only from an opt-out, and who may have no such record.
    pub was_erased: bool,
    /// Whether an import has explicitly restored the user since the latest erasure. Until then imports skip the user.
    pub was_restored: bool,
    /// The account that this id is being merged into, or is an alias of.
    pub merge_target: Option<MergeTarget>,
    /// The visitors that this account has accepted. Always empty while `merge_target` is set.
    pub visitors: BTreeMap<UserId, MergedVisitor>,
    /// For an alias, hashes of the ids of the latest events that went to the account, newest last. An erasure puts them
    /// into the alias's mark.
    pub moved_event_hashes: Vec<[u8; 4]>,
    /// The marks of the events that were deleted last, newest last.
    #[serde(with = "FieldSince34::<8>")]
    pub deleted_events: Vec<DeletedEvent>,
    /// For the attributes that the collector has changed, the time before which a call is too old to change them again.
    #[serde(with = "FieldSince34::<9>")]
    pub attribute_times_ms: BTreeMap<String, i64>,
    /// Hashes of the orders whose refund arrived before their purchases, newest last.
    #[serde(with = "FieldSince34::<10>")]
    pub refunded_order_hashes: Vec<[u8; 4]>,
    /// An upper bound on the stored events that browsers have sent.
    #[serde(with = "FieldSince34::<11>")]
    pub browser_usage: BrowserUsage,
    /// The time of the last deletion for which `deleted_events` had no room. No source may add an older event.
    #[serde(with = "FieldSince35::<12>")]
    pub deletion_overflow_ms: Option<i64>,
    /// When the user had opted out of collection. An alias has none, because its account has taken them over.
    #[serde(with = "FieldSince36::<13>")]
    pub opt_out_periods: OptOutPeriods,
}

/// An amount of events from browsers. That of a user only grows between evictions, which count it anew, so deletions
/// and expiry need not maintain it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowserUsage {
    pub(crate) event_count: u64,
    /// The length of the events' items, types, sessions, recommendation ids and contexts.
    pub(crate) text_bytes: u64,
}

/// The mark of a deleted event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedEvent {
    pub(crate) id_hash: [u8; 4],
    /// A hash of the id, item, type and value. Without the id, it cannot be tested against an item.
    pub(crate) content_hash: [u8; 4],
    /// The time of the deletion, or of the event if that is later, in milliseconds since 1970.
    pub(crate) deleted_ms: i64,
    /// A hash of the item and the time that the event's source states, which stay the same when a query changes.
    #[serde(with = "FieldSince35::<4>")]
    pub(crate) row_hash: Option<[u8; 4]>,
}

/// The visitor's side of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeTarget {
    pub account: UserId,
    pub merge_id: u64,
    /// False while the merge is in progress, and true once the id is an alias.
    pub is_committed: bool,
    /// Whether the visitor had a record before the merge. If not, an aborted merge deletes the record again.
    pub visitor_was_known: bool,
}

/// The account's side of a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedVisitor {
    pub merge_id: u64,
    /// Whether the account allowed collection when it accepted the visitor. This one decision applies to all of the
    /// visitor's events.
    pub keeps_events: bool,
    pub progress: CopyProgress,
}

/// The tombstone of an erased user, stored under a key that does not contain the id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedRecord {
    /// Events up to this time, in milliseconds since the Unix epoch, are rejected.
    pub erased_ms: i64,
    /// The user's consent flags, which are kept so that an erasure does not undo an opt-out.
    pub consent: Consent,
    /// Hashes of the ids of the most recent erased events, newest first. They catch events that a client resends
    /// without a timestamp.
    pub event_id_hashes: Vec<[u8; 4]>,
}

/// A stored event. Its user id and event id are in the key.
///
/// A record may hold several impressions, so read it through [`EventRecord::for_each_event`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventRecord<'a> {
    /// The event's position in the log.
    pub sequence: EventSequence,
    /// The event time, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    pub item_id: &'a str,
    pub event_type: &'a str,
    /// A rating, a price, a duration or a similar quantity.
    pub value: Option<f32>,
    /// The id of the client's session.
    #[serde(borrow)]
    pub session_id: Option<&'a str>,
    /// The recommendation that showed the item.
    #[serde(borrow)]
    pub recommendation_id: Option<&'a str>,
    /// The item's position in that recommendation, counted from 1.
    pub position: Option<u32>,
    /// Free-form context, sorted by key.
    #[serde(borrow)]
    pub context: Vec<(&'a str, &'a str)>,
    /// The id of the import that created the event.
    pub import: Option<u32>,
}

impl<'a> EventRecord<'a> {
    /// Creates the record of `event` at the given position in the log.
    pub fn from_event(event: impl Into<EventView<'a>>, sequence: EventSequence) -> EventRecord<'a> {
        let event = event.into();
        EventRecord {
            sequence,
            timestamp_ms: event.timestamp_ms,
            item_id: event.item_id,
            event_type: event.event_type,
            value: event.value,
            session_id: event.session_id,
            recommendation_id: event.recommendation_id,
            position: event.position,
            context: event.context,
            import: event.import,
        }
    }

    /// Returns true if the event is the claim of a browser, and not the report of a backend.
    pub fn is_from_browser(&self) -> bool {
        self.browser_mark().is_some()
    }

    /// Returns the entry of the context under [`LATER_IMPORTS_KEY`].
    pub(crate) fn later_imports(&self) -> Option<&'a str> {
        self.context.iter().find(|(key, _)| *key == LATER_IMPORTS_KEY).map(|(_, numbers)| *numbers)
    }

    /// Replaces that entry.
    pub(crate) fn with_later_imports(mut self, numbers: Option<&'a str>) -> EventRecord<'a> {
        self.context.retain(|(key, _)| *key != LATER_IMPORTS_KEY);
        self.context.extend(numbers.map(|numbers| (LATER_IMPORTS_KEY, numbers)));
        self.context.sort_unstable();
        self
    }

    /// Returns `None` for the report of a backend.
    pub(crate) fn browser_mark(&self) -> Option<BrowserMark> {
        let (_, value) = self.context.first().filter(|(key, _)| *key == BROWSER_MARK_KEY)?;
        Some(BrowserMark::decode(value, self.timestamp_ms))
    }

    /// Returns false for a browser's event without the signed id of a list that showed its item to its user.
    pub fn counts_for_rates(&self) -> bool {
        self.browser_mark().is_none_or(|mark| mark.is_listed)
    }

    /// Returns the time by which the user's age is judged: a backend's timestamp, or the arrival of a browser's event.
    /// It is `None` for an event that was imported without a time.
    pub fn trusted_time_ms(&self) -> Option<i64> {
        match self.browser_mark() {
            Some(mark) => Some(mark.arrival_ms),
            None => self.context.iter().all(|(key, _)| *key != UNDATED_KEY).then_some(self.timestamp_ms),
        }
    }

    /// Returns the same bytes as [`encode`], with a single allocation.
    pub(crate) fn encode(&self) -> Bytes {
        // A vector without spare capacity becomes `Bytes` without a second allocation.
        let mut bytes = vec![BASE_FORMAT; encoded_len(self)];
        postcard::to_slice(self, &mut bytes[1..]).expect("the buffer has the record's encoded length");
        Bytes::from(bytes)
    }

    /// Rebuilds the event, given the ids from its key.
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

/// An item's metadata and take-down flag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ItemRecord {
    /// The item is never recommended while this is set.
    pub is_taken_down: bool,
    pub item: Item,
    /// When the item was taken down, in milliseconds since 1970, if it is and the command had the time.
    #[serde(with = "FieldSince34::<3>")]
    pub taken_down_ms: Option<i64>,
    /// The expiry that the item had when a whole catalog last hid it. It applies again when the item returns.
    #[serde(with = "FieldSince34::<4>")]
    pub suspended_expires_ms: Option<i64>,
}

impl ItemRecord {
    /// Creates a record without any optional status.
    pub fn new(item: Item, is_taken_down: bool) -> ItemRecord {
        ItemRecord { is_taken_down, item, taken_down_ms: None, suspended_expires_ms: None }
    }
}

/// The tombstone of a deleted item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeletedRecord {
    /// Whether the item was taken down. The take-down applies again if the item is recreated.
    pub is_taken_down: bool,
    /// Set if the item was deleted by undoing the import that created it. Any later import may create it again.
    pub is_undone_import: bool,
    /// What remains of the item's metadata; see [`crate::items::deleted_labels`].
    #[serde(with = "FieldSince34::<3>")]
    pub labels: Option<Item>,
    /// The product of which the item was a variant.
    #[serde(with = "FieldSince36::<4>")]
    pub product: Option<ProductName>,
}

/// Decodes a value that borrows from `bytes`, or returns `None` unless they are exactly a `T` in the base format.
pub fn try_decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    let body = bytes.strip_prefix(&[BASE_FORMAT])?;
    let (value, rest) = postcard::take_from_bytes(body).ok()?;
    rest.is_empty().then_some(value)
}

/// Decodes a record. `description` names it in error messages.
///
/// # Errors
/// Returns `Unsupported` for an unknown format or field, and `Corrupt` for malformed bytes.
pub fn decode<'a, T: Deserialize<'a>>(description: &str, bytes: &'a [u8]) -> Result<T> {
    match bytes.split_first() {
        None => Err(corruption_error(format!("a stored {description} is empty"))),
        Some((&version, _)) if version != BASE_FORMAT => codec::decode(&format!("a stored {description}"), bytes),
        Some((_, body)) => match postcard::take_from_bytes::<T>(body) {
            Ok((record, [])) => Ok(record),
            Ok((_, rest)) => Err(corruption_error(format!("a stored {description} has {} trailing bytes", rest.len()))),
            Err(error) => Err(corruption_error(format!("a stored {description} cannot be decoded: {error}"))),
        },
    }
}

/// Skips a record's first field, of type `T`, and returns the remaining bytes.
pub(crate) fn skip_first_field<'a, T: Deserialize<'a>>(description: &str, bytes: &'a [u8]) -> Result<&'a [u8]> {
    let split = bytes.split_first().filter(|(version, _)| **version == BASE_FORMAT);
    let (_, body) = split.ok_or_else(|| corruption_error(format!("a stored {description} has an unknown format")))?;
    match postcard::take_from_bytes::<T>(body) {
        Ok((_, rest)) => Ok(rest),
        Err(error) => Err(corruption_error(format!("a stored {description} cannot be decoded: {error}"))),
    }
}

/// Decodes the event id at the end of a key.
pub fn decode_event_id(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| corruption_error("a stored event id is not UTF-8"))
}

/// Reports a stored id that fails validation as corruption, so that it is not blamed on the client's request.
pub fn check_stored_id<T>(id: Result<T>) -> Result<T> {
    id.map_err(|error| corruption_error(format!("a stored id is invalid: {error}")))
}

/// Returns the error for stored bytes that cannot be right.
pub fn corruption_error(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Corrupt, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_record_of_another_format_is_rejected_with_its_version() {
        let error = decode::<UserRecord>("user", &[docent_types::codec::FORMAT_VERSION + 1, 0]).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unsupported);
        assert!(
            error.message.contains(&format!("user has format {}", docent_types::codec::FORMAT_VERSION + 1)),
            "{error}"
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let versioned = [&[BASE_FORMAT][..], &bytes].concat();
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
            session in proptest::option::of(".{1,9}"),
            context in proptest::collection::btree_map(".{1,5}", ".{0,5}", 0..4),
        ) {
            let event = Event {
                event_id: EventId::new("e").unwrap(),
                user_id: UserId::new("u").unwrap(),
                item_id: ItemId::new(item).unwrap(),
                event_type: kind.as_str().into(),
                value: value.map(f32::from),
                timestamp_ms,
                session_id: session.as_deref().map(Into::into),
                recommendation_id: None,
                position: None,
                context,
                import: value.map(|value| value.unsigned_abs().into()),
            };
            let sequence = EventSequence { log_index: u64::MAX, offset: u32::MAX };
            let bytes = encode(&EventRecord::from_event(&event, sequence));
            let record: EventRecord<'_> = decode("event", &bytes).unwrap();
            prop_assert_eq!(&record.encode(), &bytes);
            prop_assert_eq!(record.sequence, sequence);
            prop_assert_eq!(record.into_event(event.user_id.clone(), event.event_id.clone()).unwrap(), event);
        }
    }
}

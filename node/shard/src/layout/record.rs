//! The records that are a shard's values, apart from [events](crate::events). They are encoded as [`codec`] describes.

use docent_types::UserId;
use docent_types::codec::{self, BASE_FORMAT, FieldSince34, FieldSince35, FieldSince36};
use docent_types::error::{Error, ErrorKind, Result};
use docent_types::item::Item;
use docent_types::merge::CopyProgress;
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::product::ProductName;
use docent_types::user::Consent;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use docent_types::codec::encode;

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
                let _ = docent_types::legacy::decode_record("e", bytes);
                let _ = decode::<ItemRecord>("item", bytes);
                let _ = decode::<ErasedRecord>("mark of an erased user", bytes);
            }
        }
    }
}

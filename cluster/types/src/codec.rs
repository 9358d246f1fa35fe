//! The binary encoding of Docent's stored records and internal messages: a format byte followed by the value.
//!
//! A value has one of two layouts, and which one depends only on the value:
//!
//! - *packed* (postcard, [`BASE_FORMAT`]), if it uses only the original fields of its types;
//! - *numbered* (protobuf, a later format), if an [`AddedField`] anywhere in it is set.
//!
//! A released type grows only by such fields and by variants at the end of an enum, and neither is used until the
//! cluster has been [finalized](crate::upgrade) at their format. Decoding rejects unknown formats, fields and variants,
//! does work bounded by the input's length, and never panics.
//! See `docs/design/formats-and-upgrades.md#numbered-fields`.

mod added_field;
pub mod byte_string;
mod decode_error;
mod decoder;
mod encoder;
#[cfg(test)]
mod layout_tests;
mod namespace;
mod numbered;

pub use added_field::{AddedField, FieldSince34, FieldSince35, FieldSince36};
pub(crate) use namespace::each_after_namespace;
pub use namespace::{NAMESPACE, after_namespace};

use crate::error::{Error, ErrorKind, Result};
use bytes::Bytes;
use decoder::Decoder;
use serde::{Deserialize, Serialize};

/// The newest format that this binary reads and writes.
pub const FORMAT_VERSION: u8 = 36;

/// The format of the previous release, from which a rolling upgrade starts. Older members are refused, and no node
/// serves in a cluster of an older format. Older *data* is the subject of [`crate::legacy`].
pub const MIN_PEER_FORMAT: u8 = 35;

/// The first format with field numbers.
const NUMBERED_FIELDS_FORMAT: u8 = 34;

/// The format of the packed layout, and the oldest of a value that this binary reads.
///
/// A value starts with this number unless it uses a field that has been added since. Members of different releases
/// therefore encode the same value as the same bytes, which the digests of replicas rely on.
pub const BASE_FORMAT: u8 = 33;

/// Returns true if this binary reads data of the given format.
pub fn is_readable_format(format: u32) -> bool {
    (u32::from(BASE_FORMAT)..=u32::from(FORMAT_VERSION)).contains(&format)
}

/// Encodes `value` in the oldest format that has all the fields that are set in it.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    encoder::encode(BASE_FORMAT, &|encoder| value.serialize(encoder))
}

/// Encodes `value` as if an added field were set in it. Tests also use this to check that a type can grow.
pub fn encode_numbered<T: Serialize>(value: &T) -> Bytes {
    encode_in_format(NUMBERED_FIELDS_FORMAT, value)
}

/// Encodes `value` in `min_format`, or in a later one if its fields need that.
pub(crate) fn encode_in_format<T: Serialize>(min_format: u8, value: &T) -> Bytes {
    encoder::encode(min_format, &|encoder| value.serialize(encoder))
}

/// Returns the format that a reader of an encoded value must support.
pub fn format_of(encoded: &[u8]) -> u8 {
    encoded.first().copied().unwrap_or(BASE_FORMAT)
}

/// Returns the length of [`encode`]'s result without allocating it. The keys and lengths of the numbered layout, one or
/// two bytes for each field, are not counted.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    1 + postcard::serialized_size(value).expect("computing an encoded length cannot fail")
}

/// Returns the error for data in a format that this binary does not read. `subject` names the data.
pub fn unsupported_format_error(subject: &str, found: u32) -> Error {
    let message = if found > FORMAT_VERSION.into() {
        format!(
            "{subject} has format {found}, but this binary reads formats up to {FORMAT_VERSION}: use a newer docent \
             (docs/upgrades.md)"
        )
    } else {
        format!(
            "{subject} has format {found}, but this binary reads formats from {BASE_FORMAT} on: use an older docent, \
             or migrate the data by export and import (docs/operations.md)"
        )
    };
    Error::new(ErrorKind::Unsupported, message)
}

/// Decodes a value that must fill `bytes` exactly. `subject` names it in errors, as in "user record".
///
/// # Errors
/// Returns `Unsupported` for a format, field or variant that this binary does not know, and `Corrupt` for any other
/// invalid input.
pub fn decode<'a, T: Deserialize<'a>>(subject: &str, bytes: &'a [u8]) -> Result<T> {
    let mut decoder = Decoder::new(subject, bytes)?;
    match T::deserialize(&mut decoder) {
        Ok(value) => decoder.finish(subject).and(Ok(value)),
        Err(error) => Err(error.describe(subject)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ItemCommand, UserCommand};
    use proptest::prelude::*;

    #[test]
    fn another_format_is_rejected_with_both_versions_and_a_remedy() {
        let newer = decode::<u32>("user record", &[FORMAT_VERSION + 1, 0]).unwrap_err();
        assert_eq!(newer.kind, ErrorKind::Unsupported);
        assert!(newer.message.contains(&format!("user record has format {}", FORMAT_VERSION + 1)), "{newer}");
        assert!(newer.message.contains(&format!("up to {FORMAT_VERSION}: use a newer docent")), "{newer}");

        let older = decode::<u32>("user record", &[BASE_FORMAT - 1, 0]).unwrap_err();
        assert_eq!(older.kind, ErrorKind::Unsupported);
        assert!(older.message.contains(&format!("user record has format {}", BASE_FORMAT - 1)), "{older}");
        assert!(older.message.contains(&format!("from {BASE_FORMAT} on: use an older docent")), "{older}");
    }

    #[test]
    fn an_unknown_variant_is_unsupported_and_not_corrupt() {
        for bytes in [&[BASE_FORMAT, 99][..], &[BASE_FORMAT, 99, 1, 2, 3]] {
            let user = decode::<UserCommand>("a command", bytes).unwrap_err();
            let item = decode::<ItemCommand>("a command", bytes).unwrap_err();
            for error in [user, item] {
                assert!(
                    error.kind == ErrorKind::Unsupported && error.message.contains("run a newer docent"),
                    "{error}"
                );
            }
        }
        let cut = encode(&UserCommand::Digest).slice(..1);
        assert_eq!(decode::<UserCommand>("a command", &cut).unwrap_err().kind, ErrorKind::Corrupt);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<crate::command::UserCommand>("command", &bytes);
            let _ = decode::<crate::metadata::ClusterMetadata>("catalog", &bytes);
        }

        #[test]
        fn encoding_round_trips(texts in proptest::collection::vec(".{0,20}", 0..10)) {
            prop_assert_eq!(decode::<Vec<String>>("texts", &encode(&texts)).unwrap(), texts);
        }
    }
}

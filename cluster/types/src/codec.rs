//! The binary encoding of Docent's stored records and internal messages: a format version byte followed by postcard.
//!
//! postcard is not self-describing, so a released layout never changes. A later format only adds to it, for example
//! variants at the end of an enum, and nothing new is written until the cluster has been [finalized](crate::upgrade) at
//! that format. Decoding rejects unknown versions and variants, does work bounded by the input's length, and never
//! panics. `docs/decisions/0088-rolling-upgrades.md` has the rules for changing a layout.

use crate::error::{Error, ErrorKind, Result};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The newest format that this binary reads and writes.
pub const FORMAT_VERSION: u8 = TAKE_DOWN_TIME_FORMAT;

/// The format that records when an item was taken down.
pub const TAKE_DOWN_TIME_FORMAT: u8 = 34;

/// The format of the first release, and the oldest that this binary reads.
///
/// A value starts with this number unless its type has been given another layout since. Members of different releases
/// therefore encode the same value as the same bytes, which the digests of replicas rely on.
pub const BASE_FORMAT: u8 = 33;

/// Returns true if this binary reads data of the given format.
pub fn is_readable_format(format: u32) -> bool {
    (u32::from(BASE_FORMAT)..=u32::from(FORMAT_VERSION)).contains(&format)
}

/// Encodes `value`, starting with [`BASE_FORMAT`].
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let bytes = postcard::serialize_with_flavor(value, EncodeBuffer(vec![BASE_FORMAT]));
    Bytes::from(bytes.expect("encoding into a Vec cannot fail"))
}

/// Returns the length of [`encode`]'s result without allocating it.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    let size = postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default());
    1 + size.expect("computing an encoded length cannot fail")
}

/// Extracts the last field of an encoded value, as if that field had been encoded alone. `Head` is the type of
/// everything before it, and `subject` names the value in errors.
///
/// # Errors
/// `Corrupt` if `bytes` do not begin with a `Head`.
pub fn encoded_tail<Head: DeserializeOwned>(subject: &str, bytes: &[u8]) -> Result<Bytes> {
    let (format, body) = bytes.split_at(bytes.len().min(1));
    let (_, rest) = postcard::take_from_bytes::<Head>(body).map_err(|error| decode_error(subject, &error))?;
    Ok([format, rest].concat().into())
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
             or migrate the data by export and import (docs/upgrades.md)"
        )
    };
    Error::new(ErrorKind::Unsupported, message)
}

/// An output buffer that appends whole slices. postcard's own flavor for an existing buffer appends byte by byte.
struct EncodeBuffer(Vec<u8>);

impl postcard::ser_flavors::Flavor for EncodeBuffer {
    type Output = Vec<u8>;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Vec<u8>> {
        Ok(self.0)
    }
}

/// Decodes a value that must fill `bytes` exactly. `subject` names it in errors, as in "user record".
///
/// # Errors
/// Returns `Unsupported` for a format or variant that this binary does not know, and `Corrupt` for any other invalid
/// input.
pub fn decode<T: DeserializeOwned>(subject: &str, bytes: &[u8]) -> Result<T> {
    match bytes.split_first() {
        None => Err(Error::new(ErrorKind::Corrupt, format!("{subject} is empty"))),
        Some((&found, _)) if found != BASE_FORMAT => Err(unsupported_format_error(subject, found.into())),
        Some((_, body)) => match postcard::take_from_bytes::<T>(body) {
            Ok((value, [])) => Ok(value),
            Ok((_, rest)) => {
                Err(Error::new(ErrorKind::Corrupt, format!("{subject} has {} unexpected trailing bytes", rest.len())))
            }
            Err(error) => Err(decode_error(subject, &error)),
        },
    }
}

/// Classifies a postcard error.
///
/// postcard reports an unknown variant and a value that fails its type's validation in the same way. All decoded bytes
/// are protected by a checksum, so such input is not corrupt: a newer binary wrote it.
fn decode_error(subject: &str, error: &postcard::Error) -> Error {
    match error {
        postcard::Error::SerdeDeCustom => Error::new(
            ErrorKind::Unsupported,
            format!("{subject} contains a value that this binary does not know: run a newer docent"),
        ),
        _ => Error::new(ErrorKind::Corrupt, format!("{subject} cannot be decoded: {error}")),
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

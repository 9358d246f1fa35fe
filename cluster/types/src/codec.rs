//! The binary encoding of Docent's stored records and internal messages: a format version byte followed by postcard.
//!
//! postcard is not self-describing, so a version stands for one exact set of types. Any change to a stored or sent
//! layout must increase [`FORMAT_VERSION`]. Decoding rejects other versions and unknown variants, does work bounded by
//! the input's length, and never panics. `docs/decisions/0012-format-version.md` explains how data moves between
//! formats.

use crate::error::{Error, ErrorKind, Result};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The only format that this binary reads and writes. Formats 1 to 10 were abandoned before the first release.
pub const FORMAT_VERSION: u8 = 32;

/// Encodes `value`, starting with the format version.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let bytes = postcard::serialize_with_flavor(value, EncodeBuffer(vec![FORMAT_VERSION]));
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
    let age = if found > FORMAT_VERSION.into() { "a newer" } else { "an older" };
    let message = format!(
        "{subject} has format {found}, but this binary reads only format {FORMAT_VERSION}: use {age} docent, \
         or migrate the data by export and import (docs/operations.md)"
    );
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
        Some((&found, _)) if found != FORMAT_VERSION => Err(unsupported_format_error(subject, found.into())),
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
        for (found, way_out) in
            [(FORMAT_VERSION + 1, "use a newer docent"), (FORMAT_VERSION - 1, "use an older docent")]
        {
            let error = decode::<u32>("user record", &[found, 0]).unwrap_err();
            let numbers = format!("user record has format {found}, but this binary reads only format {FORMAT_VERSION}");
            assert_eq!(error.kind, ErrorKind::Unsupported);
            assert!(error.message.contains(&numbers) && error.message.contains(way_out), "{error}");
            assert!(error.message.contains("export and import"), "{error}");
        }
    }

    #[test]
    fn an_unknown_variant_is_unsupported_and_not_corrupt() {
        for bytes in [&[FORMAT_VERSION, 99][..], &[FORMAT_VERSION, 99, 1, 2, 3]] {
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

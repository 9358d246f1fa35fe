//! The one binary codec of our own records and messages: a version byte (the *format*), then postcard.
//!
//! postcard is not self-describing, so the number stands for one exact set of types: whoever changes a stored or sent layout raises
//! [`FORMAT_VERSION`]. Another number is refused, never guessed at, and so is a variant that we do not know. Decoding is bounded by the input's
//! length and never panics. What carries data from one format to another: `docs/decisions/0012-versions.md`.

use crate::error::{Error, ErrorKind, Result};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The format that this docent reads and writes. Those of 1 to 10 were given up before the first release.
pub const FORMAT_VERSION: u8 = 26;

/// The bytes of `value`.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let bytes = postcard::serialize_with_flavor(value, EncodeBuffer(vec![FORMAT_VERSION]));
    Bytes::from(bytes.expect("postcard writes any value of our types to a growing buffer"))
}

/// The length of [`encode`]'s bytes, without making them.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    let size = postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default());
    1 + size.expect("postcard measures any value of our types")
}

/// The last field of an encoded value as if it had been encoded alone; `Head` is everything before it.
///
/// # Errors
/// `Corrupt` if `bytes` do not begin with a `Head`.
pub fn encoded_tail<Head: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<Bytes> {
    let (format, body) = bytes.split_at(bytes.len().min(1));
    let (_, rest) = postcard::take_from_bytes::<Head>(body).map_err(|error| decode_error(what, &error))?;
    Ok([format, rest].concat().into())
}

/// Says that `what` has another format than ours, and what to do.
pub fn unsupported_format_error(what: &str, found: u32) -> Error {
    let age = if found > FORMAT_VERSION.into() { "a newer" } else { "an older" };
    let message = format!(
        "{what} has format {found}, and this docent reads format {FORMAT_VERSION} alone: use {age} docent, or carry the data over by \
         export and import (docs/operations.md)"
    );
    Error::new(ErrorKind::Unsupported, message)
}

/// A growing buffer that takes slices whole; postcard's own for a buffer that is there takes them byte by byte.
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

/// The value of `bytes`; `what` names it in the error.
///
/// # Errors
/// `Unsupported` for a format or a variant that this binary does not know; `Corrupt` for bytes that are no such value.
pub fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    match bytes.split_first() {
        None => Err(Error::new(ErrorKind::Corrupt, format!("{what} is empty"))),
        Some((&found, _)) if found != FORMAT_VERSION => Err(unsupported_format_error(what, found.into())),
        Some((_, body)) => match postcard::take_from_bytes::<T>(body) {
            Ok((value, [])) => Ok(value),
            Ok((_, rest)) => Err(Error::new(ErrorKind::Corrupt, format!("{what} has {} bytes too many", rest.len()))),
            Err(error) => Err(decode_error(what, &error)),
        },
    }
}

/// postcard says the same of an unknown variant and of a value that its type refuses. What we decode is behind a checksum: such bytes
/// were written as they are, by a docent that knows more than this one.
fn decode_error(what: &str, error: &postcard::Error) -> Error {
    match error {
        postcard::Error::SerdeDeCustom => Error::new(
            ErrorKind::Unsupported,
            format!("{what} has a known format but content that this docent does not recognise: run a newer docent"),
        ),
        _ => Error::new(ErrorKind::Corrupt, format!("{what} cannot be decoded: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ItemCommand, UserCommand};
    use proptest::prelude::*;

    #[test]
    fn another_format_is_refused_by_number_with_what_to_do() {
        for (found, way_out) in
            [(FORMAT_VERSION + 1, "use a newer docent"), (FORMAT_VERSION - 1, "use an older docent")]
        {
            let error = decode::<u32>("user record", &[found, 0]).unwrap_err();
            let numbers =
                format!("user record has format {found}, and this docent reads format {FORMAT_VERSION} alone");
            assert_eq!(error.kind, ErrorKind::Unsupported);
            assert!(error.message.contains(&numbers) && error.message.contains(way_out), "{error}");
            assert!(error.message.contains("export and import"), "{error}");
        }
    }

    #[test]
    fn a_variant_of_a_newer_binary_is_unknown_and_not_damage() {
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
        fn any_bytes_decode_or_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<crate::command::UserCommand>("command", &bytes);
            let _ = decode::<crate::metadata::ClusterMetadata>("catalog", &bytes);
        }

        #[test]
        fn what_was_written_is_read(texts in proptest::collection::vec(".{0,20}", 0..10)) {
            prop_assert_eq!(decode::<Vec<String>>("texts", &encode(&texts)).unwrap(), texts);
        }
    }
}

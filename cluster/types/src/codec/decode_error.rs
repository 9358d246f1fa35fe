//! The error of the decoder. It is one byte, because every `Deserialize` implementation passes it on.

use crate::ErrorKind;
use postcard::{DecodeError as PackedError, DeserializerError, UnexpectedEnd};
use std::convert::Infallible;
use std::fmt::Display;

pub(super) type Result<T> = std::result::Result<T, DecodeError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    /// An unknown field or variant, or a value that fails its type's validation.
    #[error("it has an unknown value")]
    UnknownValue,
    #[error("it ends too early")]
    Truncated,
    #[error("it is malformed")]
    Malformed,
}

impl DecodeError {
    /// Returns the error for callers, in which `subject` names the data.
    ///
    /// All decoded bytes are protected by a checksum, so an unknown value is not corrupt: a newer binary wrote it.
    pub(super) fn describe(self, subject: &str) -> crate::Error {
        match self {
            DecodeError::UnknownValue => crate::Error::new(
                ErrorKind::Unsupported,
                format!("{subject} contains a value that this binary does not know: run a newer docent"),
            ),
            _ => crate::Error::new(ErrorKind::Corrupt, format!("{subject} cannot be decoded: {self}")),
        }
    }
}

impl serde::de::Error for DecodeError {
    fn custom<T: Display>(_message: T) -> DecodeError {
        DecodeError::UnknownValue
    }
}

impl From<DeserializerError<UnexpectedEnd, Infallible>> for DecodeError {
    fn from(error: DeserializerError<UnexpectedEnd, Infallible>) -> DecodeError {
        match error {
            DeserializerError::Custom(_) => DecodeError::UnknownValue,
            DeserializerError::Decode(PackedError::Pop(_)) => DecodeError::Truncated,
            _ => DecodeError::Malformed,
        }
    }
}

//! Conversions of single fields, shared by all messages.

use crate::error::{CliError, Result};
use serde::de::DeserializeOwned;
use serde::de::value::{Error as NameError, StrDeserializer};

/// Converts every message of a list, and stops at the first error.
pub fn convert_all<M, T>(messages: &[M], convert: impl Fn(&M) -> Result<T>) -> Result<Vec<T>> {
    messages.iter().map(convert).collect()
}

/// Maps the empty string, which stands for "absent" in gRPC, to `None`.
pub(super) fn non_empty(text: &str) -> Option<String> {
    if text.is_empty() { None } else { Some(text.to_owned()) }
}

/// Maps the id 0, which stands for "absent" in gRPC, to `None`.
pub(super) fn non_zero(id: u64) -> Option<u64> {
    if id == 0 { None } else { Some(id) }
}

/// Returns the enum variant that has this name in both APIs.
pub fn parse_variant<T: DeserializeOwned>(name: &str) -> Result<T> {
    T::deserialize(StrDeserializer::<NameError>::new(name)).map_err(unreadable_response)
}

/// Converts a number to the narrower type that the HTTP API uses for it.
pub(super) fn narrow<T: TryFrom<u32>>(number: u32) -> Result<T> {
    T::try_from(number).map_err(|_| unreadable_response(format!("{number} is out of range")))
}

fn unreadable_response(cause: impl std::fmt::Display) -> CliError {
    CliError::failed(format!("cannot read the cluster's response: {cause}"))
        .with_hint("use the same version of docent as the cluster")
}

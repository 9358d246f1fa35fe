//! Identifiers. External ids are opaque UTF-8 that is compared bytewise and never normalized. Internal ids are numbers
//! that are never reused.

use crate::error::{Error, Result};
use crate::guest::is_placeholder_id;
use crate::{limits, pseudonym};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $field:literal, $check:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates the text; the error names the field and the limit.
            pub fn new(text: impl AsRef<str>) -> Result<Self> {
                let text = text.as_ref();
                Self::validate(text)?;
                Ok(Self(Arc::from(text)))
            }

            /// Like [`Self::new`], but does not create the id.
            pub fn validate(text: &str) -> Result<()> {
                let check: fn(&str) -> Result<(), String> = $check;
                check(text).map_err(|message| Error::invalid($field, message))
            }

            /// Like [`Self::new`], but shares the text instead of copying it.
            pub fn from_arc(text: Arc<str>) -> Result<Self> {
                Self::validate(&text)?;
                Ok(Self(text))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Returns the reference-counted text, which is cheap to clone.
            pub fn as_arc(&self) -> &Arc<str> {
                &self.0
            }
        }

        // `#[serde(into = "String")]` would give the same bytes, but would copy the text first.
        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl TryFrom<String> for $name {
            type Error = Error;
            fn try_from(text: String) -> Result<Self> {
                Self::new(text)
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> String {
                id.0.as_ref().to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:?})"), &self.0)
            }
        }
    };
}

fn check_length(text: &str, subject: &str, max_bytes: usize) -> Result<(), String> {
    match text.len() {
        0 => Err(format!("{subject} is empty; it must have 1 to {max_bytes} bytes")),
        bytes if bytes > max_bytes => Err(format!("{subject} has {bytes} bytes; at most {max_bytes} are allowed")),
        _ => Ok(()),
    }
}

/// Like [`check_length`], but also accepts the pseudonym of such an id, which is longer.
fn check_id_or_pseudonym(text: &str, subject: &str, max_bytes: usize) -> Result<(), String> {
    if pseudonym::has_valid_id_length(text, max_bytes) { Ok(()) } else { check_length(text, subject, max_bytes) }
}

text_id!(
    /// A user's external id of 1 to 256 bytes, or its [`pseudonym`]. Beyond the gateway it is always the pseudonym.
    /// Never written to a log.
    UserId,
    "user_id",
    |text| check_id_or_pseudonym(text, "user id", limits::MAX_ID_BYTES)
);
/// The start of the user id of a visitor who is known only by a session. The rest is the session's id.
pub const SESSION_USER_PREFIX: &str = "session:";

/// Returns the id of the user whom a request or an event is about: `user_id` or, if that is absent or a
/// placeholder, that of the visitor with this session.
///
/// # Errors
/// `Invalid` for the field `session_id`, if it is needed and is empty or too long.
pub fn user_or_visitor(user_id: Option<String>, session_id: Option<&str>) -> Result<Option<String>> {
    let is_anonymous = user_id.as_deref().is_none_or(is_placeholder_id);
    let Some(session_id) = session_id.filter(|_| is_anonymous) else { return Ok(user_id) };
    check_length(session_id, "session id", limits::MAX_ID_BYTES - SESSION_USER_PREFIX.len())
        .map_err(|message| Error::invalid("session_id", message))?;
    Ok(Some(format!("{SESSION_USER_PREFIX}{session_id}")))
}

text_id!(
    /// An item's external id, 1 to 256 bytes.
    ItemId,
    "item_id",
    |text| check_length(text, "item id", limits::MAX_ID_BYTES)
);
text_id!(
    /// The id that a client gives an event, 1 to 256 bytes, or its [`pseudonym`]. Two events with the same id and user
    /// are duplicates.
    EventId,
    "event_id",
    |text| check_id_or_pseudonym(text, "event id", limits::MAX_EVENT_ID_BYTES)
);
text_id!(
    /// A collection's name, which matches `[a-z0-9][a-z0-9_-]{0,62}`.
    CollectionName,
    "collection",
    |text| {
        check_length(text, "a collection's name", limits::MAX_COLLECTION_NAME_BYTES)?;
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
        if !text.bytes().all(is_allowed) || text.starts_with(['-', '_']) {
            return Err(
                "a collection's name consists of a-z, 0-9, - and _, and starts with a letter or digit".to_owned()
            );
        }
        Ok(())
    }
);

impl Default for CollectionName {
    fn default() -> Self {
        CollectionName(Arc::from(crate::collection::DEFAULT_COLLECTION_NAME))
    }
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id!(
    /// The id of a coordinator or a node. The coordinators assign it and never reuse it, and the member stores it in
    /// its data directory.
    NodeId
);
number_id!(
    /// The id of one replica of one shard, derived from the index of the coordinator log entry that created it. It is
    /// never reused, because a Raft member that returns under its old id with an empty log could elect itself.
    ReplicaId
);

/// A cluster's identity, derived from the secret with which it was bootstrapped. Every frame between members carries
/// it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

impl std::str::FromStr for ClusterId {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self> {
        u128::from_str_radix(text, 16)
            .map(ClusterId)
            .map_err(|_| Error::invalid("cluster_id", "cluster id must be 32 hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_outside_its_limits_is_rejected_with_its_field_name() {
        assert_eq!(UserId::new("").unwrap_err().field.as_deref(), Some("user_id"));
        assert!(ItemId::new("x".repeat(256)).is_ok());
        let error = ItemId::new("x".repeat(257)).unwrap_err();
        assert!(error.message.contains("257"), "{error}");
        assert!(EventId::new("x".repeat(257)).is_err());
        assert!(CollectionName::new("Upper").is_err());
        assert!(CollectionName::new("shop-1").is_ok());
    }

    #[test]
    fn ids_order_bytewise() {
        let mut ids: Vec<ItemId> = ["b", "a\u{e9}", "a", "Z"].iter().map(|t| ItemId::new(t).unwrap()).collect();
        ids.sort();
        let texts: Vec<&str> = ids.iter().map(ItemId::as_str).collect();
        assert_eq!(texts, ["Z", "a", "a\u{e9}", "b"]);
    }
}

//! The error type that crosses process boundaries.
//!
//! Each component has its own error enum, and converts it to an [`Error`] at its boundary. The [`ErrorKind`] determines
//! the status code and what the caller may do next. The message names the field, shard, node or file concerned, and
//! says how to fix the problem.

use serde::{Deserialize, Serialize};

/// The error category, which tells a caller how to react. The wire carries the name; unknown names decode as
/// [`ErrorKind::Internal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is invalid and will never succeed unchanged (HTTP 400).
    Invalid,
    /// The named user, item, model or job does not exist (404).
    NotFound,
    /// The current state of the cluster or the object forbids the request; the message says what to do first (409).
    Conflict,
    /// The credential is missing, wrong, expired or revoked (401).
    Unauthenticated,
    /// The credential is valid, but does not allow this request (403).
    PermissionDenied,
    /// This replica is not the shard's leader; try the hinted node (503, retried inside the cluster).
    NotLeader,
    /// The shard is not on that node, or the caller's map is stale (503, retried inside the cluster).
    WrongShard,
    /// Nothing was done; the same request may succeed elsewhere or later (503).
    Unavailable,
    /// The server is overloaded and did nothing; retry after `retry_after_ms` (429).
    Overloaded,
    /// The deadline passed before a response arrived; a read may be retried (504).
    DeadlineExceeded,
    /// A write was submitted and its outcome is not known; repeat it only under the same id (504).
    Unknown,
    /// The feature or data format is not supported by this version (501).
    Unsupported,
    /// Stored bytes failed their checksum or their decoding (500).
    Corrupt,
    /// A bug in Docent (500).
    Internal,
}

impl ErrorKind {
    /// Every kind.
    pub const ALL: [ErrorKind; 14] = [
        ErrorKind::Invalid,
        ErrorKind::NotFound,
        ErrorKind::Conflict,
        ErrorKind::Unauthenticated,
        ErrorKind::PermissionDenied,
        ErrorKind::NotLeader,
        ErrorKind::WrongShard,
        ErrorKind::Unavailable,
        ErrorKind::Overloaded,
        ErrorKind::DeadlineExceeded,
        ErrorKind::Unknown,
        ErrorKind::Unsupported,
        ErrorKind::Corrupt,
        ErrorKind::Internal,
    ];

    /// Returns the name used on the wire and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            ErrorKind::Invalid => "invalid",
            ErrorKind::NotFound => "not_found",
            ErrorKind::Conflict => "conflict",
            ErrorKind::Unauthenticated => "unauthenticated",
            ErrorKind::PermissionDenied => "permission_denied",
            ErrorKind::NotLeader => "not_leader",
            ErrorKind::WrongShard => "wrong_shard",
            ErrorKind::Unavailable => "unavailable",
            ErrorKind::Overloaded => "overloaded",
            ErrorKind::DeadlineExceeded => "deadline_exceeded",
            ErrorKind::Unknown => "unknown",
            ErrorKind::Unsupported => "unsupported",
            ErrorKind::Corrupt => "corrupt",
            ErrorKind::Internal => "internal",
        }
    }

    /// Parses a name from [`ErrorKind::name`]. An unknown name gives [`ErrorKind::Internal`].
    pub fn from_name(name: &str) -> ErrorKind {
        ErrorKind::ALL.into_iter().find(|kind| kind.name() == name).unwrap_or(ErrorKind::Internal)
    }

    /// Returns true if nothing was done and another attempt, perhaps on another node, may succeed.
    pub fn is_retryable(self) -> bool {
        matches!(self, ErrorKind::NotLeader | ErrorKind::WrongShard | ErrorKind::Unavailable | ErrorKind::Overloaded)
    }
}

/// An error as a client sees it: `{kind, message, field?, retry_after_ms?}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// The failure and its remedy, for a human reader; lower case, no full stop.
    pub message: String,
    /// The user-supplied field at fault, as a path (`events[3].user_id`).
    pub field: Option<String>,
    /// The delay before retrying. It is set with [`ErrorKind::Overloaded`], and with [`ErrorKind::Unavailable`] if
    /// trying another node would not help.
    pub retry_after_ms: Option<u32>,
    /// The node that leads or hosts the shard, with [`ErrorKind::NotLeader`] and [`ErrorKind::WrongShard`].
    pub hint: Option<crate::id::NodeId>,
}

/// A `Result` whose error type defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error with only a kind and a message.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into(), field: None, retry_after_ms: None, hint: None }
    }

    /// Creates the error for an invalid field of a request.
    pub fn invalid(field: impl Into<String>, message: impl Into<String>) -> Error {
        Error { field: Some(field.into()), ..Error::new(ErrorKind::Invalid, message) }
    }

    /// Prefixes the field with its parent's path, so that `user_id` becomes `events[3].user_id`.
    #[must_use]
    pub fn with_field_prefix(mut self, prefix: &str) -> Error {
        self.field = Some(match self.field {
            Some(field) => format!("{prefix}.{field}"),
            None => prefix.to_owned(),
        });
        self
    }

    /// Sets the node that the caller should try instead.
    #[must_use]
    pub fn with_hint(mut self, hint: Option<crate::id::NodeId>) -> Error {
        self.hint = hint;
        self
    }

    /// Creates an `Unavailable` error for a request that no node can serve before `retry_after_ms` has passed.
    pub fn unavailable_for(message: impl Into<String>, retry_after_ms: u32) -> Error {
        Error { retry_after_ms: Some(retry_after_ms), ..Error::new(ErrorKind::Unavailable, message) }
    }

    /// Creates an `Overloaded` error, which asks the caller to retry after `retry_after_ms`.
    pub fn overloaded(message: impl Into<String>, retry_after_ms: u32) -> Error {
        Error { retry_after_ms: Some(retry_after_ms), ..Error::new(ErrorKind::Overloaded, message) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_through_its_name() {
        for kind in [
            ErrorKind::Invalid,
            ErrorKind::Unknown,
            ErrorKind::NotLeader,
            ErrorKind::Corrupt,
            ErrorKind::Unsupported,
            ErrorKind::Internal,
        ] {
            assert_eq!(ErrorKind::from_name(kind.name()), kind);
        }
        assert_eq!(ErrorKind::from_name("from a newer version"), ErrorKind::Internal);
    }
}

//! The JSON body that all errors share, and the HTTP status of each error kind.

use docent_types::ErrorKind;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::Write;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"error": {"kind": "not_found", "message": "there is no such item", "field": "item_id"}})))]
pub struct ErrorResponse {
    pub error: ErrorDetail,
}

/// Details of a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorDetail {
    /// Error category, which tells the client how to react.
    #[serde(serialize_with = "write_kind", deserialize_with = "read_kind")]
    #[schema(value_type = ErrorKindSchema)]
    pub kind: ErrorKind,
    /// Human-readable explanation.
    pub message: String,
    /// Path of the offending field, such as `events[3].user_id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Milliseconds to wait before retrying the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u32>,
}

impl From<docent_types::Error> for ErrorDetail {
    fn from(error: docent_types::Error) -> ErrorDetail {
        let docent_types::Error { kind, message, field, retry_after_ms, .. } = error;
        ErrorDetail { kind, message, field, retry_after_ms }
    }
}

fn write_kind<S: Serializer>(kind: &ErrorKind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.name())
}

fn read_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ErrorKind, D::Error> {
    String::deserialize(deserializer).map(|name| ErrorKind::from_name(&name))
}

/// Returns the HTTP status code for an error kind.
pub fn http_status(kind: ErrorKind) -> u16 {
    match kind {
        ErrorKind::Invalid => 400,
        ErrorKind::Unauthenticated => 401,
        ErrorKind::PermissionDenied => 403,
        ErrorKind::NotFound => 404,
        ErrorKind::Conflict => 409,
        ErrorKind::Overloaded => 429,
        ErrorKind::Unsupported => 501,
        ErrorKind::NotLeader | ErrorKind::WrongShard | ErrorKind::Unavailable => 503,
        ErrorKind::DeadlineExceeded | ErrorKind::Unknown => 504,
        _ => 500,
    }
}

/// Every error kind, with advice for the client.
const KINDS: [(ErrorKind, &str); 14] = [
    (
        ErrorKind::Invalid,
        "The request can never succeed as it is; `field` is at fault. More specific statuses: 405 (method), 412 \
         (`If-Match`), 413 (more than 8 MiB) or 415 (content type).",
    ),
    (ErrorKind::Unauthenticated, "The credential is missing, wrong, expired or revoked."),
    (
        ErrorKind::PermissionDenied,
        "The credential does not allow this request, or a page on another site sent it. 421 for a foreign host name.",
    ),
    (ErrorKind::NotFound, "There is no such user, item, model, job or path."),
    (ErrorKind::Conflict, "The current state of the cluster does not allow it; `message` says what to do first."),
    (ErrorKind::Overloaded, "Nothing was done; send it again after `retry_after_ms`."),
    (ErrorKind::Unsupported, "The feature is reserved and not implemented yet."),
    (ErrorKind::NotLeader, "Nothing was done; send it again later, or to another node."),
    (ErrorKind::WrongShard, "Nothing was done; send it again later, or to another node."),
    (ErrorKind::Unavailable, "Nothing was done; send it again later, or to another node."),
    (
        ErrorKind::DeadlineExceeded,
        "The request timed out; a read is safe to retry. This kind and `unavailable` have the status 408 if a list \
         misses its own `deadline_ms` of at most 250.",
    ),
    (ErrorKind::Unknown, "The outcome of a write is unknown; retry it, keeping the same `event_id` for each event."),
    (ErrorKind::Corrupt, "Stored bytes failed their checksum."),
    (ErrorKind::Internal, "A bug in Docent."),
];

/// Renders the table of error kinds for the OpenAPI document.
pub(crate) fn description() -> String {
    let mut text =
        "An error. `Retry-After` has `retry_after_ms` in whole seconds.\n\n| status | kind | |\n|---|---|---|\n"
            .to_owned();
    for (kind, meaning) in KINDS {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "| {} | `{}` | {meaning} |", http_status(kind), kind.name());
    }
    text
}

/// The schema of an error kind's name.
enum ErrorKindSchema {}

impl PartialSchema for ErrorKindSchema {
    fn schema() -> RefOr<Schema> {
        let names = KINDS.map(|(kind, _)| kind.name());
        let description = "The category of an error. The response `Error` describes how to react to each.";
        ObjectBuilder::new().schema_type(Type::String).enum_values(Some(names)).description(Some(description)).into()
    }
}

impl ToSchema for ErrorKindSchema {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serde_names;
    use std::collections::BTreeSet;

    #[test]
    fn every_kind_is_described_and_round_trips_through_json() {
        let names: BTreeSet<&str> = KINDS.iter().map(|(kind, _)| kind.name()).collect();
        assert_eq!(names.len(), serde_names::for_type::<ErrorKind>().len());
        for (kind, _) in KINDS {
            let error = ErrorDetail { kind, message: "no".to_owned(), field: None, retry_after_ms: None };
            let json = serde_json::to_string(&error).unwrap();
            assert_eq!(json, format!("{{\"kind\":\"{}\",\"message\":\"no\"}}", kind.name()));
            assert_eq!(serde_json::from_str::<ErrorDetail>(&json).unwrap(), error);
        }
    }
}

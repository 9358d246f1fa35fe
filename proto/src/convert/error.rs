//! Converts errors to and from the wire: as a detail in a response, or as a gRPC status whose metadata keeps what the
//! status code loses.

use crate::v1;
use docent_types::{Error, ErrorKind};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Metadata key of [`ErrorKind::name`].
pub const KIND_KEY: &str = "docent-error-kind";
/// Metadata key of the invalid field's name, escaped where it is not plain ASCII.
pub const FIELD_KEY: &str = "docent-error-field";
/// Metadata key of the milliseconds to wait before a retry.
pub const RETRY_KEY: &str = "docent-retry-after-ms";

impl From<Error> for v1::ErrorDetail {
    fn from(error: Error) -> v1::ErrorDetail {
        v1::ErrorDetail {
            kind: error.kind.name().to_owned(),
            message: error.message,
            field: error.field.unwrap_or_default(),
            retry_after_ms: error.retry_after_ms,
        }
    }
}

impl From<v1::ErrorDetail> for Error {
    fn from(detail: v1::ErrorDetail) -> Error {
        Error {
            kind: ErrorKind::from_name(&detail.kind),
            message: detail.message,
            field: super::absent_if_empty(detail.field),
            retry_after_ms: detail.retry_after_ms,
            hint: None,
        }
    }
}

/// Returns the gRPC status code for an error kind.
pub fn grpc_code(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::Conflict => Code::FailedPrecondition,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::PermissionDenied => Code::PermissionDenied,
        ErrorKind::NotLeader | ErrorKind::WrongShard | ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::Overloaded => Code::ResourceExhausted,
        ErrorKind::DeadlineExceeded | ErrorKind::Unknown => Code::DeadlineExceeded,
        ErrorKind::Unsupported => Code::Unimplemented,
        ErrorKind::Corrupt => Code::DataLoss,
        _ => Code::Internal,
    }
}

/// Converts an error to a gRPC status.
pub fn to_status(error: Error) -> Status {
    let mut status = Status::new(grpc_code(error.kind), error.message);
    let metadata = status.metadata_mut();
    metadata.insert(KIND_KEY, MetadataValue::from_static(error.kind.name()));
    if let Some(field) = error.field.and_then(|field| field.escape_default().to_string().parse().ok()) {
        metadata.insert(FIELD_KEY, field);
    }
    if let Some(retry_after_ms) = error.retry_after_ms {
        metadata.insert(RETRY_KEY, retry_after_ms.into());
    }
    status
}

/// Converts a gRPC status to an error, whether it comes from Docent or from the transport.
pub fn from_status(status: &Status) -> Error {
    let kind = match metadata_text(status, KIND_KEY) {
        Some(name) => ErrorKind::from_name(name),
        None => kind_for_code(status.code()),
    };
    Error {
        kind,
        message: status.message().to_owned(),
        field: metadata_text(status, FIELD_KEY).map(str::to_owned),
        retry_after_ms: metadata_text(status, RETRY_KEY).and_then(|value| value.parse().ok()),
        hint: None,
    }
}

/// Returns a metadata value of a status, or `None` if it is absent or not printable ASCII.
fn metadata_text<'a>(status: &'a Status, key: &str) -> Option<&'a str> {
    status.metadata().get(key)?.to_str().ok()
}

/// Returns the error kind for a gRPC status that lacks Docent's metadata.
fn kind_for_code(code: Code) -> ErrorKind {
    match code {
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid,
        Code::NotFound => ErrorKind::NotFound,
        Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => ErrorKind::Conflict,
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::Unavailable => ErrorKind::Unavailable,
        Code::ResourceExhausted => ErrorKind::Overloaded,
        Code::DeadlineExceeded | Code::Cancelled => ErrorKind::DeadlineExceeded,
        Code::Unimplemented => ErrorKind::Unsupported,
        Code::DataLoss => ErrorKind::Corrupt,
        _ => ErrorKind::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_round_trips_through_a_status_and_through_a_detail() {
        let errors = [
            Error::invalid("events[3].user_id", "user id is empty"),
            Error::overloaded("too many requests", 250),
            Error::new(ErrorKind::Unknown, "no answer in time"),
            Error::new(ErrorKind::DeadlineExceeded, "no answer in time"),
            Error::new(ErrorKind::Corrupt, "bad bytes"),
        ];
        for error in errors {
            assert_eq!(from_status(&to_status(error.clone())), error);
            assert_eq!(Error::from(v1::ErrorDetail::from(error.clone())), error);
        }
    }

    #[test]
    fn a_field_name_that_is_not_valid_in_a_header_is_escaped() {
        let error = from_status(&to_status(Error::invalid("context.\u{e9}\n", "too long")));
        assert_eq!(error.kind, ErrorKind::Invalid);
        assert_eq!(error.field.as_deref(), Some("context.\\u{e9}\\n"));
    }

    #[test]
    fn a_transport_status_gets_its_kind_from_its_code() {
        assert_eq!(from_status(&Status::unavailable("connection refused")).kind, ErrorKind::Unavailable);
        assert_eq!(from_status(&Status::out_of_range("too large")).kind, ErrorKind::Invalid);
    }
}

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
    let text = |key: &str| status.metadata().get(key).and_then(|value| value.to_str().ok());
    let kind = text(KIND_KEY).map_or_else(|| kind_for_code(status.code()), ErrorKind::from_name);
    Error {
        kind,
        message: status.message().to_owned(),
        field: text(FIELD_KEY).map(str::to_owned),
        retry_after_ms: text(RETRY_KEY).and_then(|value| value.parse().ok()),
        hint: None,
    }
}

/// The error kind for a gRPC status that lacks our metadata.
fn kind_for_code(code: Code) -> ErrorKind {
    match code {
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid,
        Code::NotFound => ErrorKind::NotFound,
        Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => ErrorKind::Conflict,
        Code::Unauthenticated | Code::PermissionDenied => ErrorKind::Unauthenticated,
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
    fn an_error_survives_its_status_and_its_detail() {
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
    fn a_field_that_is_no_header_text_does_not_lose_the_error() {
        let back = from_status(&to_status(Error::invalid("context.\u{e9}\n", "too long")));
        assert_eq!(back.kind, ErrorKind::Invalid);
        assert_eq!(back.field.as_deref(), Some("context.\\u{e9}\\n"));
    }

    #[test]
    fn a_status_of_the_transport_gets_a_kind() {
        assert_eq!(from_status(&Status::unavailable("connection refused")).kind, ErrorKind::Unavailable);
        assert_eq!(from_status(&Status::out_of_range("too large")).kind, ErrorKind::Invalid);
    }
}

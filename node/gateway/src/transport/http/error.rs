//! Errors as `{error:{kind, message, field?, retry_after_ms?}}` under the status of their kind.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::errors::{self, ErrorResponse};
use docent_types::{Error, ErrorKind};

/// An error on its way to a client.
#[derive(Debug)]
pub(crate) struct HttpError {
    error: Error,
    status: StatusCode,
}

/// The HTTP status of a kind.
fn status_for_kind(kind: ErrorKind) -> StatusCode {
    StatusCode::from_u16(errors::http_status(kind)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

impl HttpError {
    /// An error whose status HTTP knows better than its kind.
    pub(crate) fn with_status(error: Error, status: StatusCode) -> HttpError {
        HttpError { error, status }
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> HttpError {
        HttpError { status: status_for_kind(error.kind), error }
    }
}

impl From<HttpError> for Error {
    fn from(problem: HttpError) -> Error {
        problem.error
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let retry_after_ms = self.error.retry_after_ms;
        let kind = self.error.kind;
        let mut response = (self.status, axum::Json(ErrorResponse { error: self.error.into() })).into_response();
        response.extensions_mut().insert(kind);
        if let Some(ms) = retry_after_ms {
            // The header counts whole seconds.
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)));
        }
        response
    }
}

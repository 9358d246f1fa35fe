//! Converts errors into HTTP responses with a JSON body.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::errors::{self, ErrorResponse};
use docent_types::{Error, ErrorKind};

/// An error with the HTTP status that it will be sent with.
#[derive(Debug)]
pub struct HttpError {
    error: Error,
    status: StatusCode,
}

/// Returns the default HTTP status of an error kind.
fn status_for_kind(kind: ErrorKind) -> StatusCode {
    StatusCode::from_u16(errors::http_status(kind)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

impl HttpError {
    /// Creates an error with a more specific status than that of its kind, such as 413 for `Invalid`.
    pub(crate) fn with_status(error: Error, status: StatusCode) -> HttpError {
        HttpError { error, status }
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> HttpError {
        HttpError { status: status_for_kind(error.kind), error }
    }
}

impl From<HttpError> for Error {
    fn from(http_error: HttpError) -> Error {
        http_error.error
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let retry_after_ms = self.error.retry_after_ms;
        let kind = self.error.kind;
        let mut response = (self.status, axum::Json(ErrorResponse { error: self.error.into() })).into_response();
        // The request counter reads the kind from the extensions.
        response.extensions_mut().insert(kind);
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(ms) = retry_after_ms {
            // `Retry-After` is in whole seconds.
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)));
        }
        response
    }
}

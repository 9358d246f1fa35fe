//! Errors as `{error:{kind, message, field?, retry_after_ms?}}` under the status of their kind.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::errors::{self, Refusal};
use docent_types::{Error, Kind};

/// An error on its way to a client.
#[derive(Debug)]
pub(crate) struct Problem {
    error: Error,
    status: StatusCode,
}

/// The HTTP status of a kind.
fn status(kind: Kind) -> StatusCode {
    StatusCode::from_u16(errors::status(kind)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

impl Problem {
    /// An error whose status HTTP knows better than its kind.
    pub(crate) fn with_status(error: Error, status: StatusCode) -> Problem {
        Problem { error, status }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        Problem { status: status(error.kind), error }
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Error {
        problem.error
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let retry_after_ms = self.error.retry_after_ms;
        let kind = self.error.kind;
        let mut response = (self.status, axum::Json(Refusal { error: self.error.into() })).into_response();
        response.extensions_mut().insert(kind);
        if let Some(ms) = retry_after_ms {
            // The header counts whole seconds.
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000)));
        }
        response
    }
}

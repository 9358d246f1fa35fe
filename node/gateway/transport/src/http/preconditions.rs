//! `ETag` and `If-Match`, with which a client changes an object only if it is unchanged since the client read it.

use super::body::discard_body;
use super::error::HttpError;
use axum::extract::{FromRequestParts, Request};
use axum::http::header::{ETAG, HeaderName, IF_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use docent_types::Error;
use docent_types::command::IF_MATCH as IF_MATCH_FIELD;

/// The revision from the `If-Match` header, or `None` for an unconditional write.
pub(super) struct IfMatch(pub(super) Option<u64>);

impl<S: Send + Sync> FromRequestParts<S> for IfMatch {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<IfMatch, HttpError> {
        Ok(IfMatch(parse_if_match(&parts.headers)?))
    }
}

fn parse_if_match(headers: &HeaderMap) -> Result<Option<u64>, Error> {
    let Some(header) = headers.get(IF_MATCH) else { return Ok(None) };
    match header.to_str().ok().and_then(parse_etag) {
        Some(revision) => Ok(Some(revision)),
        None => {
            let message = "If-Match must be the ETag from a GET response, including its quotes";
            Err(Error::invalid(IF_MATCH_FIELD, message))
        }
    }
}

/// Parses an `ETag` that [`etag`] produced: 16 hexadecimal digits in quotes.
fn parse_etag(text: &str) -> Option<u64> {
    let digits = text.trim().strip_prefix('"')?.strip_suffix('"')?;
    if digits.len() != 16 {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

/// Returns the `ETag` header for an object's revision.
pub(super) fn etag(revision: u64) -> [(HeaderName, String); 1] {
    [(ETAG, format!("\"{revision:016x}\""))]
}

/// Converts the error of a conditional write. A revision mismatch gets the status 412.
pub(super) fn to_http_error(error: Error) -> HttpError {
    match error.field.as_deref() {
        Some(IF_MATCH_FIELD) => HttpError::with_status(error, StatusCode::PRECONDITION_FAILED),
        _ => error.into(),
    }
}

/// Middleware for routes with conditional writes. Unlike [`IfMatch`], it can read the body before it rejects the
/// header.
pub(super) async fn check_if_match(request: Request, next: Next) -> Result<Response, HttpError> {
    if let Err(error) = parse_if_match(request.headers()) {
        discard_body(request).await;
        return Err(error.into());
    }
    Ok(next.run(request).await)
}

/// Middleware for routes without conditional writes. Ignoring `If-Match` would make the write unconditional.
pub(super) async fn reject_if_match(request: Request, next: Next) -> Result<Response, HttpError> {
    if request.headers().contains_key(IF_MATCH) {
        let message = "If-Match is for PUT, PATCH and DELETE of one user or item";
        discard_body(request).await;
        return Err(Error::invalid(IF_MATCH_FIELD, message).into());
    }
    Ok(next.run(request).await)
}

//! `ETag` and `IfRevision-Match`: a client changes an object only while it is as it saw it.

use super::error::HttpError;
use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::header::{ETAG, HeaderName, IF_MATCH};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use docent_types::Error;
use docent_types::command::IF_MATCH as IF_MATCH_FIELD;

/// Paths of objects with an `ETag`.
const CONDITIONAL_PATHS: [&str; 2] = ["/v1/users/{id}", "/v1/items/{id}"];

/// The revision that an object must still have; `None` where that is all the same.
pub(super) struct IfMatch(pub(super) Option<u64>);

impl<S: Send + Sync> FromRequestParts<S> for IfMatch {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<IfMatch, HttpError> {
        let Some(header) = parts.headers.get(IF_MATCH) else { return Ok(IfMatch(None)) };
        let tag = header.to_str().ok().and_then(|text| text.trim().strip_prefix('"')?.strip_suffix('"'));
        let revision = tag.filter(|tag| tag.len() == 16).and_then(|tag| u64::from_str_radix(tag, 16).ok());
        let unknown =
            || Error::invalid(IF_MATCH_FIELD, "If-Match must be the ETag from a GET response, including its quotes");
        Ok(IfMatch(Some(revision.ok_or_else(unknown)?)))
    }
}

/// The header of an answer to `GET`.
pub(super) fn etag(revision: u64) -> [(HeaderName, String); 1] {
    [(ETAG, format!("\"{revision:016x}\""))]
}

/// The error of a guarded write.
pub(super) fn to_http_error(error: Error) -> HttpError {
    match error.field.as_deref() {
        Some(IF_MATCH_FIELD) => HttpError::with_status(error, StatusCode::PRECONDITION_FAILED),
        _ => error.into(),
    }
}

/// Refuses `IfRevision-Match` where nobody heeds it: what is sent would be written all the same.
pub(super) async fn reject_unsupported_if_match(request: Request, next: Next) -> Result<Response, HttpError> {
    let path = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let is_write = [Method::PUT, Method::PATCH, Method::DELETE].contains(request.method());
    let is_heeded = is_write && path.is_some_and(|path| CONDITIONAL_PATHS.contains(&path));
    match request.headers().contains_key(IF_MATCH) && !is_heeded {
        true => Err(Error::invalid(IF_MATCH_FIELD, "If-Match is for PUT, PATCH and DELETE of one user or item").into()),
        false => Ok(next.run(request).await),
    }
}

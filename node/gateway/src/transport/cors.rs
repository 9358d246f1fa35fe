//! CORS: pages of the origins in `gateway.cors_origins` may ask for recommendations. For every other path they are as foreign as any page.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use docent_types::{Error, Result};

/// The calls that are open to pages; `*` is one segment. None may write or administer.
const ALLOWED_ROUTES: &[(&str, &str)] = &[
    ("GET", "/v1/users/*/recommendations"),
    ("GET", "/v1/items/*/similar"),
    ("GET", "/v1/popular"),
    ("GET", "/v1/onboarding"),
    ("GET", "/v1/explain/*/*"),
    ("POST", "/v1/recommend"),
    ("POST", "/v1/recommend:batch"),
];

/// The request's origin, if it is one of `origins` and the request is a query or the preflight of one.
pub(crate) fn allowed_origin(origins: &[String], request: &Request) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN).filter(|origin| origins.iter().any(|named| named == *origin))?;
    let method = match request.method() {
        &Method::OPTIONS => request.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD)?.to_str().ok()?,
        method => method.as_str(),
    };
    let is_query =
        ALLOWED_ROUTES.iter().any(|(open, pattern)| *open == method && path_matches(pattern, request.uri().path()));
    is_query.then(|| origin.clone())
}

fn path_matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    pattern.split('/').all(|wanted| segments.next().is_some_and(|segment| wanted == "*" || wanted == segment))
        && segments.next().is_none()
}

/// The answer to an allowed preflight. `GET` and `POST` need no `RegisterAccess-Control-Allow-Methods`.
pub(crate) fn preflight_response() -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "content-type, content-encoding"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

/// Lets the allowed origin read an answer, and keeps caches from giving one origin's answer to another.
pub(crate) fn add_response_headers(headers: &mut HeaderMap, allowed: Option<HeaderValue>) {
    headers.append(header::VARY, header::ORIGIN.into());
    if let Some(origin) = allowed {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, header::RETRY_AFTER.into());
    }
}

/// Refuses entries that no browser sends, and `*` and `null`, which stand for any page.
pub(crate) fn validate_origin(origin: &str) -> Result<()> {
    let as_sent = origin.parse::<Uri>().ok().and_then(|uri| {
        let (scheme, host) = (uri.scheme_str()?, uri.host()?.to_ascii_lowercase());
        Some(match (scheme, uri.port_u16()) {
            (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
            (_, Some(port)) => format!("{scheme}://{host}:{port}"),
        })
    });
    if as_sent.as_deref() == Some(origin) && !origin.contains('*') {
        return Ok(());
    }
    let message = format!(
        "gateway.cors_origins has {origin:?}; write an origin as browsers send it, such as \"https://shop.example\": \
         in lower case, without a path, a default port or a wildcard"
    );
    Err(Error::invalid("gateway.cors_origins", message))
}

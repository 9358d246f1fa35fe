//! Cross-origin resource sharing (CORS).
//!
//! Pages from the origins in `gateway.cors_origins` may call the routes that the table of operations opens to browsers.
//! On all other routes they are treated like any other foreign page.
//!
//! This does not use `tower-http`'s `CorsLayer`, which responds to every `OPTIONS` request with 200, whatever its
//! origin and path. Here only an allowed preflight succeeds, and the same decision exempts a request from the
//! cross-site check in [`super::origin`].

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use docent_api::operations::{Route, RouteSpec};
use docent_types::{Error, Result};

/// The origins that may make cross-origin calls, and the routes that they may call.
#[derive(Debug)]
pub(crate) struct CorsPolicy {
    origins: Vec<String>,
    open_routes: Vec<RouteSpec>,
}

impl CorsPolicy {
    /// Creates the policy, or returns `None` if there are no origins and CORS is off.
    pub(crate) fn new(origins: &[String]) -> Option<CorsPolicy> {
        if origins.is_empty() {
            return None;
        }
        let open_routes = Route::ALL.iter().map(|route| route.spec()).filter(|spec| spec.is_open_to_browsers).collect();
        Some(CorsPolicy { origins: origins.to_vec(), open_routes })
    }

    /// Returns the request's origin if it is allowed and the request calls an open route, or is the preflight of such a
    /// call.
    pub(crate) fn allowed_origin(&self, request: &Request) -> Option<HeaderValue> {
        let origin = request.headers().get(header::ORIGIN)?;
        if !self.origins.iter().any(|allowed| allowed == origin) {
            return None;
        }
        let method = match request.method() {
            &Method::OPTIONS => request.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD)?.to_str().ok()?,
            method => method.as_str(),
        };
        let path = request.uri().path();
        let is_open =
            self.open_routes.iter().any(|route| route.method.as_str() == method && path_matches(route.path, path));
        is_open.then(|| origin.clone())
    }
}

/// Returns whether `path` matches a template in which `{name}` represents any one segment.
fn path_matches(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    for expected in template.split('/') {
        let Some(segment) = segments.next() else { return false };
        let is_parameter = expected.starts_with('{') && expected.ends_with('}');
        if !is_parameter && expected != segment {
            return false;
        }
    }
    segments.next().is_none()
}

/// Returns the response to an allowed preflight. `GET` and `POST` need no `Access-Control-Allow-Methods`.
pub(crate) fn preflight_response() -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "content-type, content-encoding"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

/// Lets the allowed origin read a response, and keeps caches from serving one origin's response to another.
pub(crate) fn add_response_headers(headers: &mut HeaderMap, allowed_origin: Option<HeaderValue>) {
    headers.append(header::VARY, header::ORIGIN.into());
    if let Some(origin) = allowed_origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, header::RETRY_AFTER.into());
    }
}

/// Formats an origin as browsers send it: in lower case, without a path and without a default port.
fn canonical_origin(origin: &str) -> Option<String> {
    let uri: Uri = origin.parse().ok()?;
    let scheme = uri.scheme_str()?;
    let host = uri.host()?.to_ascii_lowercase();
    Some(match (scheme, uri.port_u16()) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

/// Rejects a configured origin that no browser would send, and also `*` and `null`, which could be any page.
pub(crate) fn validate_origin(origin: &str) -> Result<()> {
    if canonical_origin(origin).as_deref() == Some(origin) && !origin.contains('*') {
        return Ok(());
    }
    let message = format!(
        "gateway.cors_origins has {origin:?}; write an origin as browsers send it, such as \"https://shop.example\": \
         in lower case, without a path, a default port or a wildcard"
    );
    Err(Error::invalid("gateway.cors_origins", message))
}

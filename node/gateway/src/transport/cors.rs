//! Cross-origin resource sharing (CORS).
//!
//! Pages from the origins in `gateway.cors_origins` may call the routes that the table of operations opens to browsers.
//! On all other routes they are treated like any other foreign page.
//!
//! `tower-http` answers preflights and adds the response headers. It responds to every `OPTIONS` request with 200, but a
//! browser proceeds only if that response names its origin. [`CorsPolicy`] decides whether it does, and the same
//! decision exempts a request from the cross-site check in [`super::origin`].

use axum::http::{HeaderMap, Method, Uri, header};
use docent_api::operations::{Route, RouteSpec};
use docent_types::{Error, Result};
use std::sync::Arc;
use std::time::Duration;
use tower_http::cors::{AllowOrigin, CorsLayer};

/// How long a browser may reuse the response to a preflight.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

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

    /// Returns whether a request comes from an allowed origin and calls an open route, or is the preflight of such a
    /// call.
    pub(crate) fn allows(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
        let Some(origin) = headers.get(header::ORIGIN) else { return false };
        if !self.origins.iter().any(|allowed| allowed == origin) {
            return false;
        }
        let called_method = if method == Method::OPTIONS {
            headers.get(header::ACCESS_CONTROL_REQUEST_METHOD).and_then(|value| value.to_str().ok())
        } else {
            Some(method.as_str())
        };
        self.open_routes
            .iter()
            .any(|route| Some(route.method.as_str()) == called_method && path_matches(route.path, uri.path()))
    }
}

/// Builds the middleware that answers preflights and lets allowed pages read responses.
pub(crate) fn layer(policy: Arc<CorsPolicy>) -> CorsLayer {
    let allow_origin =
        AllowOrigin::predicate(move |_origin, request| policy.allows(&request.method, &request.uri, &request.headers));
    // The open routes use only `GET` and `POST`, which need no `Access-Control-Allow-Methods`.
    CorsLayer::new()
        .allow_origin(allow_origin)
        .allow_headers([header::AUTHORIZATION, header::CONTENT_TYPE, header::CONTENT_ENCODING])
        .expose_headers([header::RETRY_AFTER])
        .max_age(PREFLIGHT_MAX_AGE)
        .vary([header::ORIGIN])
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

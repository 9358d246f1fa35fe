//! Cross-origin resource sharing (CORS), for the routes that the table of operations opens to browsers.
//!
//! A page from any origin may call them with a publishable key or a user token. Access control then verifies that
//! credential and compares the origin with its key's, and the page can read a refusal. Without a credential, pages from
//! the origins in `gateway.cors_origins` may request lists from a port that needs no key.
//!
//! `tower-http` answers preflights and adds the response headers. It responds to every `OPTIONS` request with 200, but
//! a browser proceeds only if that response names its origin. [`CorsPolicy`] decides whether it does, and the same
//! decision exempts a request from the cross-site check in `super::origin`.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, Method, Uri, header};
use axum::middleware::Next;
use axum::response::Response;
use docent_api::operations::{AccessKind, Operation, Route, RouteSpec};
use docent_security::api_key::presented_kind;
use docent_types::api_key::ApiKeyKind;
use docent_types::collection::COLLECTION_HEADER;
use std::sync::Arc;
use std::time::Duration;
use tower::{Layer, ServiceExt};
use tower_http::cors::{AllowOrigin, CorsLayer};

/// How long a browser may reuse the response to a preflight.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);
/// The header that Segment's browser SDK adds when it repeats a request.
const RETRY_COUNT_HEADER: HeaderName = HeaderName::from_static("x-retry-count");
/// The headers that a page's tracing library adds to every request.
const TRACEPARENT_HEADER: HeaderName = HeaderName::from_static(docent_runtime::traces::TRACEPARENT_HEADER);
const TRACESTATE_HEADER: HeaderName = HeaderName::from_static("tracestate");

/// The routes that pages may call across origins, and the origins that may do so without a credential.
#[derive(Debug)]
pub(crate) struct CorsPolicy {
    keyless_origins: Vec<String>,
    open_routes: Vec<(RouteSpec, Operation)>,
}

impl CorsPolicy {
    pub(crate) fn new(keyless_origins: &[String]) -> CorsPolicy {
        let mut open_routes = Vec::new();
        for route in Route::ALL {
            if route.operation().permission().is_open_to_browsers {
                open_routes.push((route.spec(), route.operation()));
            }
        }
        CorsPolicy { keyless_origins: keyless_origins.to_vec(), open_routes }
    }

    /// Returns whether a page may make this request and read the response, or whether it is the preflight of such a
    /// request.
    pub(crate) fn allows(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
        let Some(origin) = headers.get(header::ORIGIN) else { return false };
        let is_preflight = method == Method::OPTIONS;
        let called_method =
            if is_preflight { header_text(headers, &header::ACCESS_CONTROL_REQUEST_METHOD) } else { method.as_str() };
        let Some(operation) = self.find_open_route(called_method, uri.path()) else { return false };
        let permission = operation.permission();
        // The collector's key may be in the body, of which a preflight shows nothing.
        if permission.roles.is_none() || (is_preflight && operation == Operation::Collect) {
            return true;
        }

        let has_browser_credential = if is_preflight {
            // A preflight does not show the credential. The request that follows it is judged again.
            let mut header_names = header_text(headers, &header::ACCESS_CONTROL_REQUEST_HEADERS).split(',');
            header_names.any(|name| name.trim().eq_ignore_ascii_case(header::AUTHORIZATION.as_str()))
        } else {
            matches!(presented_key_kind(headers), Some(ApiKeyKind::Publishable | ApiKeyKind::Signing))
        };
        let is_keyless_origin = self.keyless_origins.iter().any(|allowed| allowed == origin);
        has_browser_credential || (is_keyless_origin && permission.kind == AccessKind::Read)
    }

    fn find_open_route(&self, method: &str, path: &str) -> Option<Operation> {
        let mut routes = self.open_routes.iter();
        let found = routes.find(|(route, _)| route.method.as_str() == method && path_matches(route.path, path));
        found.map(|(_, operation)| *operation)
    }
}

/// Returns the kind of key that a request's credential appears to belong to.
pub(crate) fn presented_key_kind(headers: &HeaderMap) -> Option<ApiKeyKind> {
    presented_kind(headers.get(header::AUTHORIZATION)?.as_bytes())
}

/// Returns a header's value, or an empty text if it is missing or is not text.
fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Middleware that answers preflights and lets allowed pages read responses. Requests without an origin pass unchanged.
pub(crate) async fn serve_pages(State(policy): State<Arc<CorsPolicy>>, request: Request, next: Next) -> Response {
    if !request.headers().contains_key(header::ORIGIN) {
        return next.run(request).await;
    }
    let allow_origin =
        AllowOrigin::predicate(move |_origin, request| policy.allows(&request.method, &request.uri, &request.headers));
    // The open routes use only `GET` and `POST`, which need no `Access-Control-Allow-Methods`.
    let cors = CorsLayer::new()
        .allow_origin(allow_origin)
        .allow_headers([
            header::AUTHORIZATION,
            header::CONTENT_TYPE,
            header::CONTENT_ENCODING,
            HeaderName::from_static(COLLECTION_HEADER),
            RETRY_COUNT_HEADER,
            TRACEPARENT_HEADER,
            TRACESTATE_HEADER,
        ])
        .expose_headers([header::RETRY_AFTER])
        .max_age(PREFLIGHT_MAX_AGE)
        .vary([header::ORIGIN]);
    // The future is boxed, so that it does not enlarge that of every other request.
    let Ok(response) = Box::pin(cors.layer(next).oneshot(request)).await;
    response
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

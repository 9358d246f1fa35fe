//! Handlers for the calls of Segment's and RudderStack's SDKs.

use super::body::read_plain_body;
use super::error::HttpError;
use super::{HttpState, JsonResult, PathSegment, RouteHandler, boxed, decode_segment};
use crate::collector::CollectorPort;
use crate::connection_handler::RequestResources;
use crate::groups::HandlerGroups;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use docent_api::collector::{
    BrowserSdkDestination, BrowserSdkIntegrations, BrowserSdkMetrics, BrowserSdkSettings, CollectorResponse,
};
use docent_api::operations::Operation;
use docent_gateway::admission::decoded_size::MAX_INLINE_DECODE_BYTES;
use docent_gateway::admission::request_count::count_request;
use docent_handlers::collector::body::{BodyKind, estimate_decoded_bytes};
use docent_runtime::threads::block_in_place_if;
use docent_types::limits::MAX_REQUEST_BYTES;
use std::sync::Arc;

/// Returns the handler of a route whose body is of this kind.
pub(super) fn handler(kind: BodyKind) -> RouteHandler {
    boxed(move |State(app): State<HttpState>, request: Request| collect(app, request, kind))
}

async fn collect(app: HttpState, mut request: Request, kind: BodyKind) -> JsonResult<CollectorResponse> {
    let resources = request.extensions().get::<Arc<RequestResources>>().cloned();
    let body = read_plain_body(&mut request, MAX_REQUEST_BYTES).await?;
    if let Some(resources) = resources {
        let decoded_bytes = block_in_place_if(body.len() > MAX_INLINE_DECODE_BYTES, || estimate_decoded_bytes(&body));
        resources.reserve_for_decoding(decoded_bytes).await?;
    }
    Ok(Json(app.gateway.collector().collect(&body, kind).await?))
}

/// Returns settings that name the address of this request. Without one, the SDK would send its calls to Segment.
pub(super) async fn browser_sdk_settings(
    Extension(port): Extension<Arc<CollectorPort>>,
    write_key: PathSegment,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    let host = first_header_value(&headers, "x-forwarded-host")
        .or_else(|| uri.authority().map(|authority| authority.as_str()))
        .or_else(|| first_header_value(&headers, "host"))
        .unwrap_or("localhost");
    // A page that was loaded with TLS cannot call without it, so a proxy must have terminated it.
    let is_secure_page = first_header_value(&headers, "origin").is_some_and(|origin| origin.starts_with("https:"));
    let uses_tls =
        port.uses_tls || is_secure_page || first_header_value(&headers, "x-forwarded-proto") == Some("https");

    let collector = BrowserSdkDestination {
        api_key: decode_segment(write_key)?,
        api_host: format!("{host}/v1"),
        protocol: if uses_tls { "https" } else { "http" }.to_owned(),
    };
    let settings = BrowserSdkSettings {
        integrations: BrowserSdkIntegrations { collector },
        metrics: BrowserSdkMetrics { sample_rate: 0 },
    };
    count_request(Operation::GetBrowserSdkSettings.name(), "ok");
    // The response repeats headers of the request, so a shared cache must not give it to anybody else.
    Ok(([(header::CACHE_CONTROL, "private, max-age=300")], Json(settings)).into_response())
}

/// Returns the first entry of a header that a chain of proxies may have turned into a list.
fn first_header_value<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()?.split(',').next().map(str::trim)
}

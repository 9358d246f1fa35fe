//! Starts and ends the span of a client's request. It is named after the operation, because a path can hold a user id.

use crate::origin::is_grpc;
use crate::request_count;
use axum::http::{HeaderMap, header};
use axum::response::Response;
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::identity::principal::Principal;
use docent_runtime::traces::{Attribute, ClientTrust, TRACEPARENT_HEADER, TraceSpan};

/// Starts the span of a request that access control has admitted. Probes, scrapes and unknown paths get none.
pub(crate) fn start(caller: &Gateway, operation: Option<Operation>, headers: &HeaderMap) -> TraceSpan {
    let Some(operation) = operation.filter(|operation| is_traced(*operation)) else { return TraceSpan::default() };
    let traceparent = headers.get(TRACEPARENT_HEADER).and_then(|value| value.to_str().ok());
    let span = TraceSpan::for_request(operation.name(), traceparent, client_trust(caller.principal(), headers));
    span.record(Attribute::Operation(operation.name()));
    span.record(Attribute::Protocol(if is_grpc(headers) { "grpc" } else { "http" }));
    span.record(Attribute::Node(caller.router().local_node_id));
    if let Some(collection) = caller.collection_label() {
        span.record(Attribute::Collection(collection.clone()));
    }
    span
}

/// Ends the span of a request with the status of its response.
pub(crate) fn finish(span: TraceSpan, response: &Response) {
    if !is_grpc(response.headers()) {
        span.record(Attribute::HttpStatus(response.status().as_u16()));
    }
    span.finish(request_count::error_kind(response));
}

fn is_traced(operation: Operation) -> bool {
    let is_public = operation.permission().roles.is_none();
    !is_public && operation != Operation::GetMetrics
}

/// Trusts a caller with roles. On a port that needs no key, it trusts every caller but a web page.
fn client_trust(principal: &Principal, headers: &HeaderMap) -> ClientTrust {
    let is_browser = if principal.has_credential() {
        principal.is_browser()
    } else {
        headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site")
    };
    if is_browser { ClientTrust::Untrusted } else { ClientTrust::Trusted }
}

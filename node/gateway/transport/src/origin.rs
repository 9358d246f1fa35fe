//! Protects the query port from cross-site requests.
//!
//! A loopback port may require no key, and a browser on the same machine can reach it. Without these checks, any web
//! page could write through that browser. The origin is checked even if a request has a key, because a proxy may have
//! added the key to whatever a browser sent.
//!
//! - Browsers identify cross-site requests. They send `Origin` with every one that is not a `GET`, and newer browsers
//!   also send `Sec-Fetch-Site`.
//! - A page cannot read the response to a cross-site `GET`, but a request for a list is stored as shown to its user. A
//!   `GET` that a browser marks as coming from a foreign script, image or frame is therefore rejected too. Links work.
//! - Forms in browsers too old for that can send three content types. `text/plain` and `multipart/form-data` are
//!   rejected. URL-encoded forms are allowed, because they cannot carry JSON (the braces are escaped) and are the
//!   default of `curl -d`.
//! - With DNS rebinding, an attacker's host name points to this machine, and the browser treats its pages as
//!   same-origin. Such requests are recognized by their `Host` header.

use crate::cors::{CorsPolicy, presented_key_kind};
use crate::http::error::HttpError;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use docent_proto::convert::error::to_status;
use docent_runtime::net::is_local_host_name;
use docent_types::api_key::ApiKeyKind;
use docent_types::{Error, ErrorKind};
use std::sync::Arc;

/// The host names by which clients may address the port.
#[derive(Clone, Debug)]
pub enum AllowedHosts {
    /// The port requires no key. It accepts IP addresses, `localhost` and the listed names.
    Local(Arc<[String]>),
    /// The port requires keys, which a page does not get by rebinding a name, so it accepts any name.
    Any,
}

impl AllowedHosts {
    /// Returns whether `host`, which may include a port, is allowed.
    fn allows(&self, host: &str) -> bool {
        let AllowedHosts::Local(extra_names) = self else { return true };
        let name_without_port = host.rsplit_once(':').map(|(name, _)| name);
        is_local_host_name(host)
            || extra_names.iter().any(|name| name == host || Some(name.as_str()) == name_without_port)
    }
}

/// The configuration of [`check_origin`].
#[derive(Clone, Debug)]
pub(crate) struct OriginPolicy {
    pub(crate) hosts: AllowedHosts,
    pub(crate) cors: Arc<CorsPolicy>,
}

/// Middleware that rejects requests that a foreign page may have sent, unless the CORS policy allows them.
pub(crate) async fn check_origin(State(policy): State<OriginPolicy>, request: Request, next: Next) -> Response {
    let is_allowed_by_cors = policy.cors.allows(request.method(), request.uri(), request.headers());
    match rejection_for(&policy.hosts, &request, is_allowed_by_cors) {
        None => next.run(request).await,
        Some((error, _)) if is_grpc(request.headers()) => to_status(error).into_http(),
        Some((error, status)) => HttpError::with_status(error, status).into_response(),
    }
}

/// Returns whether the headers belong to a gRPC request or response.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the error and HTTP status with which to reject the request, or `None` if it may proceed.
pub fn rejection_for<B>(
    hosts: &AllowedHosts,
    request: &axum::http::Request<B>,
    is_allowed_by_cors: bool,
) -> Option<(Error, StatusCode)> {
    let headers = request.headers();
    let host = request.uri().authority().map(|authority| authority.as_str()).or_else(|| header_text(headers, "host"));
    if host.is_some_and(|host| !hosts.allows(host)) {
        let message = "this port serves only clients on its own machine, but was addressed by another host name; \
               use 127.0.0.1, or add the name to gateway.allowed_hosts";
        return Some((forbidden("host", message), StatusCode::MISDIRECTED_REQUEST));
    }
    let is_cross_site = is_cross_site(headers, host, hosts);
    let is_from_foreign_page = headers.contains_key(header::ORIGIN) && is_cross_site;
    if is_from_foreign_page && presented_key_kind(headers) == Some(ApiKeyKind::Secret) {
        let message = "a web page sent a secret key, so its visitors can read that key; revoke it, and use a \
               publishable key or a user token";
        return Some((forbidden("origin", message), StatusCode::FORBIDDEN));
    }

    let is_read = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    let is_subresource = header_text(headers, "sec-fetch-dest").is_some_and(|destination| destination != "document");
    if is_cross_site && !is_allowed_by_cors && (!is_read || is_subresource) {
        let message = "cross-site requests may only send events and request lists, with a publishable key or a user \
               token; make other calls from your own server";
        return Some((forbidden("origin", message), StatusCode::FORBIDDEN));
    }
    if is_read {
        return None;
    }

    let content_type = header_text(headers, "content-type").unwrap_or_default().to_ascii_lowercase();
    if content_type.starts_with("text/plain") || content_type.starts_with("multipart/form-data") {
        let message = "bodies are JSON: send content-type: application/json";
        return Some((Error::invalid("content-type", message), StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    None
}

/// Returns whether a browser has marked the request as coming from a page of another origin.
fn is_cross_site(headers: &HeaderMap, host: Option<&str>, hosts: &AllowedHosts) -> bool {
    let fetch_site = header_text(headers, "sec-fetch-site");
    // The browser's own verdict also holds behind a proxy that replaces `Host`. Pages cannot set this header.
    if fetch_site == Some("same-origin") {
        return false;
    }
    if fetch_site.is_some_and(|site| site != "none") {
        return true;
    }

    // Browsers send no `Sec-Fetch-Site` over plain HTTP, except to their own machine.
    let Some(origin) = header_text(headers, "origin") else { return false };
    let Some((_, origin_host)) = origin.split_once("://") else { return true };
    let forwarded_host = header_text(headers, "x-forwarded-host").filter(|name| hosts.allows(name));
    Some(origin_host) != host && Some(origin_host) != forwarded_host
}

/// Returns a header's value. One that is not text becomes `?`, so that it still counts as present.
fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

fn forbidden(header_name: &str, message: &str) -> Error {
    Error { field: Some(header_name.to_owned()), ..Error::new(ErrorKind::PermissionDenied, message) }
}

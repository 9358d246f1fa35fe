//! Pages on the web must not use a browser to write here: everything listens without a password, and a browser on the same machine reaches a loopback port.
//!
//! - A browser says where a request comes from: `EventFileContext` is in every cross-site request that is not a `GET`, and newer ones add `Sec-Fetch-MemberSandbox`.
//! - Forms of browsers too old for that can send three content types. `text/plain` and `multipart/form-data` are refused; the third cannot carry JSON, as
//!   forms escape its braces, and is what `curl -d` says when it is not told otherwise.
//! - A page whose name was made to point to this machine (DNS rebinding) counts as our own for the browser. It calls us by that name.

use crate::transport::cors;
use crate::transport::http::error::HttpError;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use docent_proto::convert::error::to_status;
use docent_runtime::net::is_local_host_name;
use docent_types::{Error, ErrorKind};
use std::sync::Arc;

/// By which names clients may call.
#[derive(Clone, Debug)]
pub enum AllowedHosts {
    /// The port is for this machine alone: an address, `localhost`, and these.
    Local(Arc<[String]>),
    /// Others reach the port too, by whatever name.
    Any,
}

/// Lets through what no foreign page can have sent, and the queries of pages of `origins`.
pub(crate) async fn check_origin(
    State((hosts, origins)): State<(AllowedHosts, Option<Arc<[String]>>)>,
    request: Request,
    next: Next,
) -> Response {
    let allowed = origins.as_ref().and_then(|origins| cors::allowed_origin(origins, &request));
    let mut response = match rejection_for(&hosts, &request, allowed.is_some()) {
        None if allowed.is_some() && request.method() == Method::OPTIONS => cors::preflight_response(),
        None => next.run(request).await,
        Some((error, _)) if is_grpc(request.headers()) => to_status(error).into_http(),
        Some((error, status)) => HttpError::with_status(error, status).into_response(),
    };
    if origins.is_some() && !is_grpc(response.headers()) {
        cors::add_response_headers(response.headers_mut(), allowed);
    }
    response
}

/// Whether a request or an answer is gRPC's.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

fn rejection_for<B>(
    hosts: &AllowedHosts,
    request: &axum::http::Request<B>,
    is_allowed_page: bool,
) -> Option<(Error, StatusCode)> {
    let text = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = request.uri().authority().map(|authority| authority.as_str()).or_else(|| text("host"));
    if let (AllowedHosts::Local(more), Some(host)) = (hosts, host)
        && !is_local_host_name(host)
        && !more.iter().any(|known| host == known || host.rsplit_once(':').is_some_and(|(name, _)| name == known))
    {
        let message = "this port is for clients on its own machine, and was called by a foreign name; call 127.0.0.1, or add the name to gateway.allowed_hosts";
        return Some((
            Error { field: Some("host".to_owned()), ..Error::new(ErrorKind::Unauthenticated, message) },
            StatusCode::MISDIRECTED_REQUEST,
        ));
    }
    if matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) {
        return None;
    }
    let is_own_page = |origin: &str| origin.split_once("://").is_some_and(|(_, from)| Some(from) == host);
    let is_foreign = text("origin").is_some_and(|origin| !is_own_page(origin))
        || text("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none");
    if is_foreign && !is_allowed_page {
        let message = "pages of other sites may only ask for recommendations, and only if gateway.cors_origins names them; let your own server make the call";
        return Some((
            Error { field: Some("origin".to_owned()), ..Error::new(ErrorKind::Unauthenticated, message) },
            StatusCode::FORBIDDEN,
        ));
    }
    let content_type = text("content-type").unwrap_or_default().to_ascii_lowercase();
    let is_of_a_form = ["text/plain", "multipart/form-data"].iter().any(|form| content_type.starts_with(form));
    is_of_a_form.then(|| {
        let message = "bodies are JSON: send content-type: application/json";
        (Error::invalid("content-type", message), StatusCode::UNSUPPORTED_MEDIA_TYPE)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Headers = [(&'static str, &'static str)];

    fn status_of(method: &str, headers: &Headers) -> u16 {
        let mut request = axum::http::Request::builder().method(method).uri("/v1/events");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let hosts = AllowedHosts::Local(["docent.example".to_owned()].into());
        rejection_for(&hosts, &request.body(()).unwrap(), false).map_or(200, |(_, status)| status.as_u16())
    }

    #[test]
    fn a_page_on_the_web_cannot_write() {
        let host = ("host", "127.0.0.1:7501");
        let cases: &[(&str, &Headers, u16)] = &[
            ("POST", &[host, ("content-type", "text/plain"), ("origin", "https://evil.example")], 403),
            ("POST", &[host, ("content-type", "application/x-www-form-urlencoded"), ("origin", "null")], 403),
            ("DELETE", &[host, ("origin", "http://127.0.0.1:3000")], 403),
            ("POST", &[host, ("sec-fetch-site", "cross-site")], 403),
            ("POST", &[host, ("sec-fetch-site", "same-site")], 403),
            ("POST", &[host, ("content-type", "text/plain;charset=UTF-8")], 415),
            ("POST", &[host, ("content-type", "Multipart/Form-Data; boundary=x")], 415),
            ("POST", &[("host", "evil.example:7501"), ("origin", "http://evil.example:7501")], 421),
            ("GET", &[("host", "evil.example")], 421),
        ];
        for (method, headers, status) in cases {
            assert_eq!(status_of(method, headers), *status, "{method} {headers:?}");
        }
    }

    #[test]
    fn clients_that_are_no_pages_need_no_headers() {
        let host = ("host", "localhost:7501");
        let cases: &[(&str, &Headers)] = &[
            ("POST", &[]),
            ("POST", &[host, ("content-type", "application/x-www-form-urlencoded")]),
            ("PUT", &[host, ("content-type", "application/json")]),
            ("POST", &[host, ("origin", "http://localhost:7501"), ("sec-fetch-site", "same-origin")]),
            ("GET", &[host, ("sec-fetch-site", "cross-site")]),
            ("POST", &[("host", "docent.example:80")]),
        ];
        for (method, headers) in cases {
            assert_eq!(status_of(method, headers), 200, "{method} {headers:?}");
        }
    }
}

//! Serves `GET /healthz`, `GET /readyz` and `GET /metrics` on the internal port.
//!
//! The two probes need neither TLS nor a credential. The metrics need both, unless the port is bound to a loopback
//! address.

use docent_runtime::net::is_local_host_name;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// A function that renders the process's metrics in the Prometheus text format.
pub type MetricsRenderer = Arc<dyn Fn() -> String + Send + Sync>;
/// A function that returns true if the value of an `Authorization` header allows reading the metrics.
pub type MetricsAuthorizer = Arc<dyn Fn(&str) -> bool + Send + Sync>;
/// A function that returns why the member is not ready, or `None` if it is. Anybody can read the reason.
pub type ReadinessCheck = Arc<dyn Fn() -> BoxFuture<'static, Option<&'static str>> + Send + Sync>;

/// The HTTP pages of an internal port.
#[derive(Clone)]
pub struct HttpEndpoints {
    pub not_ready_reason: ReadinessCheck,
    /// `None` for a node, which serves its metrics on the query port.
    pub metrics: Option<MetricsEndpoint>,
}

/// The metrics page and its access restriction.
#[derive(Clone)]
pub struct MetricsEndpoint {
    pub render: MetricsRenderer,
    /// Decides about requests over TLS to a port that other machines can reach.
    pub authorize: MetricsAuthorizer,
}

/// How a request has reached the port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpTransport {
    /// The port is bound to a loopback address, so the client is on this machine.
    Loopback,
    Tls,
    Plaintext,
}

/// A connection with or without TLS. As a trait object, it lets hyper's server be compiled once for both.
pub(crate) trait HttpStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> HttpStream for S {}

impl HttpEndpoints {
    /// Serves one HTTP request and closes the connection.
    pub(crate) async fn serve_request(&self, socket: Box<dyn HttpStream>, transport: HttpTransport) {
        let endpoints = self.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let endpoints = endpoints.clone();
            let (head, _body) = request.into_parts();
            async move { Ok::<_, Infallible>(endpoints.respond(&head, transport).await) }
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        if let Err(error) = connection.await {
            tracing::debug!(%error, "cannot serve an HTTP request on the internal port");
        }
    }

    async fn respond(&self, request: &Parts, transport: HttpTransport) -> Response<String> {
        let host = request.headers.get(HOST).map(|host| host.to_str().unwrap_or("?"));
        // Rejecting other host names protects against DNS rebinding by a web page.
        if transport == HttpTransport::Loopback && host.is_some_and(|host| !is_local_host_name(host)) {
            let text = "unknown host name; use this port's IP address or localhost\n";
            return text_response(StatusCode::MISDIRECTED_REQUEST, text);
        }
        match (request.uri.path(), &self.metrics) {
            ("/healthz", _) => text_response(StatusCode::OK, "ok\n"),
            ("/readyz", _) => match (self.not_ready_reason)().await {
                None => text_response(StatusCode::OK, "ready\n"),
                Some(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
            },
            ("/metrics", Some(metrics)) => metrics.respond(request, transport),
            (_, Some(_)) => {
                text_response(StatusCode::NOT_FOUND, "not found; this port serves /metrics, /healthz and /readyz\n")
            }
            (_, None) => text_response(StatusCode::NOT_FOUND, "not found; this port serves /healthz and /readyz\n"),
        }
    }
}

impl MetricsEndpoint {
    fn respond(&self, request: &Parts, transport: HttpTransport) -> Response<String> {
        match transport {
            HttpTransport::Plaintext => {
                text_response(StatusCode::FORBIDDEN, "the metrics need https and an API key that may read them\n")
            }
            HttpTransport::Tls if !self.is_authorized(request) => {
                text_response(StatusCode::UNAUTHORIZED, "the metrics need an API key that may read them\n")
            }
            HttpTransport::Tls | HttpTransport::Loopback => text_response(StatusCode::OK, (self.render)()),
        }
    }

    fn is_authorized(&self, request: &Parts) -> bool {
        let header = request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        header.is_some_and(|header| (self.authorize)(header))
    }
}

fn text_response(status: StatusCode, text: impl Into<String>) -> Response<String> {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use super::HttpTransport::{Loopback, Plaintext, Tls};
    use super::*;
    use futures::{FutureExt, future};

    fn get(transport: HttpTransport, path: &str, host: &str, authorization: &str) -> (u16, String) {
        let metrics = MetricsEndpoint {
            render: Arc::new(|| "up 1\n".to_owned()),
            authorize: Arc::new(|header| header == "Bearer right"),
        };
        let request = Request::get(path).header(HOST, host).header(AUTHORIZATION, authorization).body(()).unwrap();
        let not_ready_reason: ReadinessCheck = Arc::new(|| future::ready(Some("no leader")).boxed());
        let endpoints = HttpEndpoints { not_ready_reason, metrics: Some(metrics) };
        let response = endpoints.respond(&request.into_parts().0, transport).now_or_never().unwrap();
        (response.status().as_u16(), response.into_body())
    }

    #[test]
    fn a_loopback_port_serves_metrics_only_to_local_host_names() {
        assert_eq!(get(Loopback, "/metrics", "127.0.0.1:7401", ""), (200, "up 1\n".to_owned()));
        assert_eq!(get(Loopback, "/metrics", "evil.example:7401", "").0, 421);
        assert_eq!(get(Loopback, "/v1/events", "localhost", "").0, 404);
    }

    #[test]
    fn any_other_port_serves_metrics_only_over_tls_and_with_a_credential() {
        assert_eq!(get(Tls, "/metrics", "coordinator-1.example:7401", "Bearer right").0, 200);
        assert_eq!(get(Tls, "/metrics", "localhost", "Bearer wrong").0, 401);
        assert_eq!(get(Plaintext, "/metrics", "localhost", "Bearer right").0, 403);
    }

    #[test]
    fn the_probes_need_neither_tls_nor_a_credential() {
        assert_eq!(get(Plaintext, "/healthz", "coordinator-1.example:7401", "").0, 200);
        assert_eq!(get(Plaintext, "/readyz", "10.0.0.1:7401", ""), (503, "not ready: no leader\n".to_owned()));
    }
}

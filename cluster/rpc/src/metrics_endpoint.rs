//! Serves `GET /metrics` and `GET /healthz` on the internal port, which is the only port that a coordinator has.
//!
//! Unless the port is bound to a loopback address, the metrics need TLS and a credential.

use docent_runtime::net::is_local_host_name;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// A function that renders the process's metrics in the Prometheus text format.
pub type MetricsRenderer = Arc<dyn Fn() -> String + Send + Sync>;
/// A function that returns true if the value of an `Authorization` header allows reading the metrics.
pub type MetricsAuthorizer = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The metrics page and its access restriction.
#[derive(Clone)]
pub struct MetricsEndpoint {
    pub render: MetricsRenderer,
    /// Decides about requests over TLS to a port that other machines can reach.
    pub authorize: MetricsAuthorizer,
}

/// How a request has reached the port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetricsTransport {
    /// The port is bound to a loopback address, so the client is on this machine.
    Loopback,
    Tls,
    Plaintext,
}

impl MetricsEndpoint {
    /// Serves one HTTP request and closes the connection.
    pub(crate) async fn serve_request(&self, socket: impl AsyncRead + AsyncWrite + Unpin, transport: MetricsTransport) {
        let endpoint = self.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            std::future::ready(Ok::<_, Infallible>(endpoint.respond(&request, transport)))
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        if let Err(error) = connection.await {
            tracing::debug!(%error, "cannot serve a metrics request");
        }
    }

    fn respond<B>(&self, request: &Request<B>, transport: MetricsTransport) -> Response<String> {
        let host = request.headers().get(HOST).map(|host| host.to_str().unwrap_or("?"));
        // Rejecting other host names protects against DNS rebinding by a web page.
        if transport == MetricsTransport::Loopback && host.is_some_and(|host| !is_local_host_name(host)) {
            let text = "unknown host name; use this port's IP address or localhost\n";
            return text_response(StatusCode::MISDIRECTED_REQUEST, text);
        }
        match request.uri().path() {
            "/healthz" => text_response(StatusCode::OK, "ok\n"),
            "/metrics" if transport == MetricsTransport::Plaintext => {
                text_response(StatusCode::FORBIDDEN, "the metrics need https and an API key that may read them\n")
            }
            "/metrics" if transport == MetricsTransport::Tls && !self.is_authorized(request) => {
                text_response(StatusCode::UNAUTHORIZED, "the metrics need an API key that may read them\n")
            }
            "/metrics" => text_response(StatusCode::OK, (self.render)()),
            _ => text_response(StatusCode::NOT_FOUND, "not found; this port serves /metrics and /healthz\n"),
        }
    }

    fn is_authorized<B>(&self, request: &Request<B>) -> bool {
        let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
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
    use super::MetricsTransport::{Loopback, Plaintext, Tls};
    use super::*;

    fn get(transport: MetricsTransport, path: &str, host: &str, authorization: &str) -> (u16, String) {
        let endpoint = MetricsEndpoint {
            render: Arc::new(|| "up 1\n".to_owned()),
            authorize: Arc::new(|header| header == "Bearer right"),
        };
        let request = Request::get(path).header(HOST, host).header(AUTHORIZATION, authorization).body(()).unwrap();
        let response = endpoint.respond(&request, transport);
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
        assert_eq!(get(Plaintext, "/healthz", "coordinator-1.example:7401", "").0, 200);
    }
}

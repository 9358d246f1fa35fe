//! Serves `GET /metrics` and `GET /healthz` on the internal port, which is the only port that a coordinator has.

use crate::accepted_connection::AcceptedConnection;
use docent_runtime::net::is_local_host_name;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::Arc;

/// A function that renders the process's metrics in the Prometheus text format.
pub type MetricsRenderer = Arc<dyn Fn() -> String + Send + Sync>;

/// The first bytes of a scrape connection.
pub(crate) const HTTP_GET_PREFIX: &[u8] = b"GET ";

/// The metrics page and its access restriction.
#[derive(Clone)]
pub(crate) struct MetricsEndpoint {
    pub(crate) render: MetricsRenderer,
    /// True if the port is bound to a loopback address. Requests must then use a local host name.
    pub(crate) is_loopback_only: bool,
}

/// Serves one HTTP request and closes the connection.
pub(crate) async fn serve_request(accepted: AcceptedConnection, endpoint: MetricsEndpoint) {
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let response = respond(&request, &endpoint);
        async { Ok::<_, Infallible>(response) }
    });
    let connection =
        hyper::server::conn::http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(accepted), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "cannot serve a metrics request");
    }
}

fn respond<B>(request: &Request<B>, endpoint: &MetricsEndpoint) -> Response<String> {
    let host = request.headers().get(HOST).map(|host| host.to_str().unwrap_or("?"));
    // Rejecting other host names protects against DNS rebinding by a web page.
    let is_foreign_host = endpoint.is_loopback_only && host.is_some_and(|host| !is_local_host_name(host));
    let (status, text) = if is_foreign_host {
        (StatusCode::MISDIRECTED_REQUEST, "unknown host name; use this port's IP address or localhost\n".to_owned())
    } else {
        match request.uri().path() {
            "/metrics" => (StatusCode::OK, (endpoint.render)()),
            "/healthz" => (StatusCode::OK, "ok\n".to_owned()),
            _ => (StatusCode::NOT_FOUND, "not found; this port serves /metrics and /healthz\n".to_owned()),
        }
    };

    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_port_serves_metrics_only_to_local_host_names() {
        let endpoint =
            |is_loopback_only| MetricsEndpoint { render: Arc::new(|| "up 1\n".to_owned()), is_loopback_only };
        let get = |is_loopback_only, path: &str, host: &str| {
            let request = Request::get(path).header(HOST, host).body(()).unwrap();
            let response = respond(&request, &endpoint(is_loopback_only));
            (response.status().as_u16(), response.into_body())
        };
        assert_eq!(get(true, "/metrics", "127.0.0.1:7401"), (200, "up 1\n".to_owned()));
        assert_eq!(get(true, "/metrics", "evil.example:7401").0, 421);
        assert_eq!(get(false, "/metrics", "coordinator-1.example:7401").0, 200);
        assert_eq!(get(true, "/v1/events", "localhost").0, 404);
    }
}

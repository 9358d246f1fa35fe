//! `GET /metrics` and `GET /healthz` on an internal port, which coordinators have no other than: one request a connection.

use crate::connection_router::AcceptedConnection;
use docent_runtime::net::is_local_host_name;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::Arc;

/// Gives the process's metrics in Prometheus' text form.
pub type MetricsRenderer = Arc<dyn Fn() -> String + Send + Sync>;

/// The first bytes of a scrape connection.
pub(crate) const HTTP_GET_PREFIX: &[u8] = b"GET ";

/// The metrics page and its access restriction.
#[derive(Clone)]
pub(crate) struct MetricsEndpoint {
    pub(crate) render: MetricsRenderer,
    /// The port is for this machine alone.
    pub(crate) is_loopback_only: bool,
}

/// Answers the one request.
pub(crate) async fn serve_request(accepted: AcceptedConnection, page: MetricsEndpoint) {
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let response = respond(&request, &page);
        async { Ok::<_, Infallible>(response) }
    });
    let connection =
        hyper::server::conn::http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(accepted), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "metrics were not taken");
    }
}

fn respond<B>(request: &Request<B>, page: &MetricsEndpoint) -> Response<String> {
    let host = request.headers().get(HOST).map(|host| host.to_str().unwrap_or("?"));
    let (status, text) = match request.uri().path() {
        // A page that made its name point here may read nothing (DNS rebinding).
        _ if page.is_loopback_only && host.is_some_and(|host| !is_local_host_name(host)) => {
            (StatusCode::MISDIRECTED_REQUEST, "call this port by its address\n".to_owned())
        }
        "/metrics" => (StatusCode::OK, (page.render)()),
        "/healthz" => (StatusCode::OK, "ok\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, "there are /metrics and /healthz\n".to_owned()),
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
    fn metrics_are_given_to_who_calls_by_address() {
        let page = |is_local| MetricsEndpoint { render: Arc::new(|| "up 1\n".to_owned()), is_loopback_only: is_local };
        let ask = |is_local, path: &str, host: &str| {
            let request = Request::get(path).header(HOST, host).body(()).unwrap();
            let response = respond(&request, &page(is_local));
            (response.status().as_u16(), response.into_body())
        };
        assert_eq!(ask(true, "/metrics", "127.0.0.1:7401"), (200, "up 1\n".to_owned()));
        assert_eq!(ask(true, "/metrics", "evil.example:7401").0, 421);
        assert_eq!(ask(false, "/metrics", "coordinator-1.example:7401").0, 200);
        assert_eq!(ask(true, "/v1/events", "localhost").0, 404);
    }
}

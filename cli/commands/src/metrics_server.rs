//! Serves a connector's metrics at `GET /metrics`. They hold counts and the names of topics, and need no key.

use crate::error::{CliError, Result};
use docent_runtime::listener::{ConnectionLimits, EvictableSocket};
use docent_runtime::telemetry::MetricsExporter;
use docent_runtime::{LimitedListener, OnExit, Supervisor};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;

/// A connection carries one request, and is closed when this time has passed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    max_client_connections: 32,
    first_request_timeout: CONNECTION_TIMEOUT,
    idle_timeout: CONNECTION_TIMEOUT,
};

/// Serves the metrics until `supervisor` is shut down.
///
/// # Errors
/// The address cannot be bound.
pub async fn start(address: SocketAddr, exporter: MetricsExporter, supervisor: &Supervisor) -> Result<()> {
    let cannot_listen = |error| CliError::failed(format!("cannot serve metrics on {address}: {error}"));
    let listener = TcpListener::bind(address).await.map_err(cannot_listen)?;
    tracing::info!("serving metrics at http://{}/metrics", listener.local_addr().map_err(cannot_listen)?);

    let mut listener = LimitedListener::new("metrics", Box::new(listener), CONNECTION_LIMITS);
    let connections = supervisor.clone();
    supervisor.spawn_cancellable("metrics listener", OnExit::Log, async move {
        loop {
            let socket = listener.accept().await;
            connections.spawn_cancellable("metrics request", OnExit::Log, serve(socket, exporter.clone()));
        }
    });
    Ok(())
}

async fn serve(socket: EvictableSocket, exporter: MetricsExporter) -> docent_types::Result<()> {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(respond(request.uri().path(), &exporter)))
    });
    let connection =
        hyper::server::conn::http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "cannot serve a metrics request");
    }
    Ok(())
}

fn respond(path: &str, exporter: &MetricsExporter) -> Response<String> {
    let (status, text) = match path {
        "/metrics" => (StatusCode::OK, exporter.render()),
        "/healthz" => (StatusCode::OK, "ok\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, "not found; this port serves /metrics and /healthz\n".to_owned()),
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response
}

//! The one query port: gRPC and HTTP/JSON over one router, and what a client may cost.

use crate::gateway::Gateway;
use crate::settings::GatewaySettings;
use crate::transport::connection_handler::ConnectionHandler;
use crate::transport::decoded_size;
use crate::transport::grpc::{GrpcService, add_error_kind};
use crate::transport::health::{self, GatewayServingState};
use crate::transport::http::{self, RenderMetrics};
use crate::transport::large_body_queue::LargeBodyQueue;
use crate::transport::origin::{self, AllowedHosts};
use crate::transport::reflection;
use crate::transport::request_count;
use axum::middleware;
use docent_proto::v1::docent_server::DocentServer;
use docent_runtime::listener::{ConnectionLimits, EvictableSocket};
use docent_runtime::{LimitedListener, OnExit, Supervisor};
use docent_types::limits::MAX_REQUEST_BYTES;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tonic::service::Routes;

/// An answer may be larger than any request: an export's page holds what a shard sent.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// Bytes of a request's head: 64 KiB of path and query, and as many of headers.
const MAX_HEADER_BYTES: usize = 128 << 10;
/// Bytes that an HTTP/2 client may send ahead on one connection.
const CONNECTION_WINDOW: u32 = 1 << 20;
/// As [`CONNECTION_WINDOW`], of one request.
const STREAM_WINDOW: u32 = 256 << 10;
/// Requests at once on one connection.
const MAX_CONCURRENT_STREAMS: u32 = 128;
/// Bytes of one answer that HTTP/2 takes before the client does.
const MAX_SEND_BUFFER_BYTES: usize = 256 << 10;
/// An HTTP/2 connection is asked after so much silence whether it lives, and has as long to answer.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// Interval between checks for stalled clients.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Routes of both protocols. `render_metrics` gives the text of `/metrics`.
pub fn service(gateway: Gateway, render_metrics: RenderMetrics, hosts: AllowedHosts) -> axum::Router {
    let grpc = DocentServer::new(GrpcService(gateway.clone()))
        .max_decoding_message_size(MAX_REQUEST_BYTES)
        .max_encoding_message_size(MAX_RESPONSE_BYTES);
    let origins = &gateway.settings().cors_origins;
    let origins = (!origins.is_empty()).then(|| Arc::<[String]>::from(origins.clone()));
    Routes::from(http::router(gateway.clone(), render_metrics).merge(reflection::router(gateway.clone())))
        .add_service(grpc)
        .add_service(health::service(gateway))
        .into_axum_router()
        .layer(middleware::from_fn(decoded_size::reserve_for_grpc))
        .layer(middleware::map_response(add_error_kind))
        .layer(middleware::from_fn_with_state((hosts, origins), origin::check_origin))
}

/// Connection limits for a query port with room for `connections_max` clients.
pub fn connection_limits(settings: &GatewaySettings, connections_max: usize) -> ConnectionLimits {
    ConnectionLimits {
        max_client_connections: settings.connections_max.min(connections_max),
        first_request_timeout: Duration::from_millis(settings.first_request_timeout_ms),
        idle_timeout: Duration::from_millis(settings.idle_timeout_ms),
    }
}

/// Serves both protocols on `port` until the supervisor cancels. Requests at work are answered first.
pub fn serve(gateway: Gateway, render_metrics: RenderMetrics, mut port: LimitedListener, supervisor: &Supervisor) {
    let memory = gateway.inner.memory_budget.clone();
    let is_local = port.local_addr().is_ok_and(|addr| addr.ip().is_loopback());
    let hosts =
        if is_local { AllowedHosts::Local(gateway.settings().allowed_hosts.clone().into()) } else { AllowedHosts::Any };
    let http = connection_builder(&gateway.inner.settings);
    let (phase, process) = (gateway.inner.serving_state.clone(), supervisor.clone());
    supervisor.spawn("health", OnExit::Fatal, async move {
        process.cancelled().await;
        phase.send_replace(GatewayServingState::Stopped);
        Ok(())
    });
    let (routes, queue) = (service(gateway, render_metrics, hosts), LargeBodyQueue::default());
    let (clients, swept) = (supervisor.clone(), memory.clone());
    supervisor.spawn_cancellable("query server", OnExit::Fatal, async move {
        loop {
            let socket = port.accept().await;
            let connection = socket.connection().clone();
            let exchange = ConnectionHandler {
                routes: routes.clone(),
                memory_budget: memory.clone(),
                connection,
                large_body_queue: queue.clone(),
            };
            clients.spawn("client", OnExit::Log, serve_connection(http.clone(), socket, exchange, clients.clone()));
        }
    });
    supervisor.spawn_cancellable("slow clients", OnExit::Fatal, async move {
        loop {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await; // time limits of clients
            swept.evict_stalled_clients();
        }
    });
}

fn connection_builder(settings: &GatewaySettings) -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        // Counts from the end of the last request too, so it cannot be shorter than what is idle.
        .header_read_timeout(Duration::from_millis(settings.idle_timeout_ms))
        .max_buf_size(MAX_HEADER_BYTES);
    http.http2()
        .timer(TokioTimer::new())
        .initial_connection_window_size(CONNECTION_WINDOW)
        .initial_stream_window_size(STREAM_WINDOW)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .max_send_buf_size(MAX_SEND_BUFFER_BYTES)
        // Pings keep a connection with a quiet health watch from counting as idle.
        .keep_alive_interval(KEEPALIVE.min(Duration::from_millis(settings.idle_timeout_ms / 3)))
        .keep_alive_timeout(KEEPALIVE);
    http
}

/// One connection until its client or the process ends it.
async fn serve_connection(
    http: Builder<TokioExecutor>,
    socket: EvictableSocket,
    exchange: ConnectionHandler,
    supervisor: Supervisor,
) -> docent_types::Result<()> {
    let service = hyper::service::service_fn(move |request| {
        let exchange = exchange.clone();
        async { Ok::<_, Infallible>(request_count::serve_and_count_rejections(exchange.serve(request)).await) }
    });
    let mut served = std::pin::pin!(http.serve_connection(TokioIo::new(socket), service));
    let ended = tokio::select! {
        ended = served.as_mut() => ended,
        () = supervisor.cancelled() => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = ended {
        // The library answers a request whose head it cannot parse by itself.
        if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
            request_count::count_unparsed(docent_types::ErrorKind::Invalid);
        }
        tracing::trace!(%error, "a client's connection broke");
    }
    Ok(())
}

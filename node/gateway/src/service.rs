//! The one query port: gRPC and HTTP/JSON over one router, and what a client may cost.

use crate::decoded_size;
use crate::exchange::Exchange;
use crate::gateway::Gateway;
use crate::grpc::{Grpc, name_kind};
use crate::health::{self, Phase};
use crate::http::{self, RenderMetrics};
use crate::origin::{self, Hosts};
use crate::queue::Queue;
use crate::reflection;
use crate::request_count;
use crate::settings::GatewaySettings;
use axum::middleware;
use docent_proto::v1::docent_server::DocentServer;
use docent_runtime::port::{Guarded, Limits};
use docent_runtime::{OnExit, Port, Supervisor};
use docent_types::limits::REQUEST_BYTES_MAX;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tonic::service::Routes;

/// An answer may be larger than any request: an export's page holds what a shard sent.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Bytes of a request's head: 64 KiB of path and query, and as many of headers.
const HEAD_BYTES_MAX: usize = 128 << 10;
/// Bytes that an HTTP/2 client may send ahead on one connection.
const CONNECTION_WINDOW: u32 = 1 << 20;
/// As [`CONNECTION_WINDOW`], of one request.
const STREAM_WINDOW: u32 = 256 << 10;
/// Requests at once on one connection.
const STREAMS_MAX: u32 = 128;
/// Bytes of one answer that HTTP/2 takes before the client does.
const SEND_BYTES_MAX: usize = 256 << 10;
/// An HTTP/2 connection is asked after so much silence whether it lives, and has as long to answer.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// Interval between checks for stalled clients.
const SWEEP: Duration = Duration::from_secs(1);

/// Routes of both protocols. `render_metrics` gives the text of `/metrics`.
pub fn service(gateway: Gateway, render_metrics: RenderMetrics, hosts: Hosts) -> axum::Router {
    let grpc = DocentServer::new(Grpc(gateway.clone()))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(ANSWER_BYTES_MAX);
    let origins = &gateway.settings().cors_origins;
    let origins = (!origins.is_empty()).then(|| Arc::<[String]>::from(origins.clone()));
    Routes::from(http::router(gateway.clone(), render_metrics).merge(reflection::router(gateway.clone())))
        .add_service(grpc)
        .add_service(health::service(gateway))
        .into_axum_router()
        .layer(middleware::from_fn(decoded_size::reserve_for_grpc))
        .layer(middleware::map_response(name_kind))
        .layer(middleware::from_fn_with_state((hosts, origins), origin::check))
}

/// Connection limits for a query port with room for `connections_max` clients.
pub fn limits(settings: &GatewaySettings, connections_max: usize) -> Limits {
    Limits {
        guests_max: settings.connections_max.min(connections_max),
        begin: Duration::from_millis(settings.begin_ms),
        idle: Duration::from_millis(settings.idle_ms),
    }
}

/// Serves both protocols on `port` until the supervisor cancels. Requests at work are answered first.
pub fn serve(gateway: Gateway, render_metrics: RenderMetrics, mut port: Port, supervisor: &Supervisor) {
    let memory = gateway.shared.memory.clone();
    let is_local = port.local_addr().is_ok_and(|addr| addr.ip().is_loopback());
    let hosts = if is_local { Hosts::Local(gateway.settings().hosts.clone().into()) } else { Hosts::Any };
    let http = protocols(&gateway.shared.settings);
    let (phase, process) = (gateway.shared.phase.clone(), supervisor.clone());
    supervisor.spawn("health", OnExit::Fatal, async move {
        process.cancelled().await;
        phase.send_replace(Phase::Stopped);
        Ok(())
    });
    let (routes, queue) = (service(gateway, render_metrics, hosts), Queue::default());
    let (clients, swept) = (supervisor.clone(), memory.clone());
    supervisor.spawn_cancellable("query server", OnExit::Fatal, async move {
        loop {
            let socket = port.accept().await;
            let connection = socket.connection().clone();
            let exchange =
                Exchange { routes: routes.clone(), memory: memory.clone(), connection, queue: queue.clone() };
            clients.spawn("client", OnExit::Log, client(http.clone(), socket, exchange, clients.clone()));
        }
    });
    supervisor.spawn_cancellable("slow clients", OnExit::Fatal, async move {
        loop {
            tokio::time::sleep(SWEEP).await; // time limits of clients
            swept.sweep();
        }
    });
}

fn protocols(settings: &GatewaySettings) -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        // Counts from the end of the last request too, so it cannot be shorter than what is idle.
        .header_read_timeout(Duration::from_millis(settings.idle_ms))
        .max_buf_size(HEAD_BYTES_MAX);
    http.http2()
        .timer(TokioTimer::new())
        .initial_connection_window_size(CONNECTION_WINDOW)
        .initial_stream_window_size(STREAM_WINDOW)
        .max_concurrent_streams(STREAMS_MAX)
        .max_send_buf_size(SEND_BYTES_MAX)
        // Pings keep a connection with a quiet health watch from counting as idle.
        .keep_alive_interval(KEEPALIVE.min(Duration::from_millis(settings.idle_ms / 3)))
        .keep_alive_timeout(KEEPALIVE);
    http
}

/// One connection until its client or the process ends it.
async fn client(
    http: Builder<TokioExecutor>,
    socket: Guarded,
    exchange: Exchange,
    supervisor: Supervisor,
) -> docent_types::Result<()> {
    let service = hyper::service::service_fn(move |request| {
        let exchange = exchange.clone();
        async { Ok::<_, Infallible>(request_count::counting_refusals(exchange.serve(request)).await) }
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
            request_count::count_unparsed(docent_types::Kind::Invalid);
        }
        tracing::trace!(%error, "a client's connection broke");
    }
    Ok(())
}

//! Serves gRPC and HTTP/JSON on one port, and sets the limits of client connections.

use crate::access::{self, AccessPolicy};
use crate::collector::{self, CollectorPort};
use crate::connection::{self, ClientStream, RequestService};
use crate::connection_handler::ConnectionHandler;
use crate::console::{self, ConsoleFiles};
use crate::cors::{self, CorsPolicy};
use crate::groups::HandlerGroups;
use crate::grpc::error_kind_header::add_error_kind;
use crate::origin::{self, AllowedHosts, OriginPolicy};
use crate::provider_client::HttpProviderClient;
use crate::{decoded_size, grpc, health, http, in_process, reflection, request_count, tls};
use axum::extract::Request;
use axum::middleware;
use axum::response::Response;
use axum::routing::any;
use docent_gateway::gateway::health::GatewayServingState;
use docent_gateway::{Gateway, GatewaySettings, QueryServer, RenderMetrics};
use docent_proto::convert::error::to_status;
use docent_proto::server::SERVICE_NAME;
use docent_runtime::listener::EvictableSocket;
use docent_runtime::{LimitedListener, OnExit, Supervisor};
use docent_security::oidc::MAX_PROVIDER_TOKEN_BYTES;
use docent_security::server_tls::ServerTls;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tonic::service::Routes;

/// Maximum size of a request's head: 64 KiB for the path and query string, and as much for the headers.
const MAX_HEADER_BYTES: usize = 128 << 10;
/// Maximum size of a request's head in HTTP/2 with single sign-on: hyper's default, and the longest token.
const MAX_HEADER_LIST_BYTES_WITH_TOKEN: u32 = (16 << 10) + MAX_PROVIDER_TOKEN_BYTES as u32;
/// HTTP/2 flow-control window of a connection, in bytes.
const CONNECTION_WINDOW: u32 = 1 << 20;
/// HTTP/2 flow-control window of one request, in bytes.
const STREAM_WINDOW: u32 = 256 << 10;
/// Maximum number of concurrent requests on one connection.
const MAX_CONCURRENT_STREAMS: u32 = 128;
/// Bytes of one response that HTTP/2 buffers while the client is not reading.
const MAX_SEND_BUFFER_BYTES: usize = 256 << 10;
/// Interval between HTTP/2 pings on a quiet connection, and the timeout for their acknowledgement.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// Interval between checks for stalled clients.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Who can reach a query port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenScope {
    /// Only processes on this machine can. They need a key unless `gateway.require_keys` is false.
    Loopback,
    /// Other machines can, so every client needs a key.
    Network,
}

impl ListenScope {
    fn requires_keys(self, settings: &GatewaySettings) -> bool {
        self == ListenScope::Network || settings.requires_keys_on_loopback()
    }
}

/// The server of a node's query port.
#[derive(Default)]
pub struct ApiServer {
    /// Without files, the port serves only the API.
    pub console_files: ConsoleFiles,
}

impl QueryServer for ApiServer {
    fn start(
        &self,
        gateway: &Gateway,
        render_metrics: RenderMetrics,
        port: LimitedListener,
        tls: Option<ServerTls>,
        supervisor: &Supervisor,
    ) {
        supervisor.spawn_cancellable("experiment monitor", OnExit::Fatal, {
            let gateway = gateway.clone();
            async move { gateway.experiments().monitor_experiments().await }
        });
        supervisor.spawn_cancellable("pause detector", OnExit::Fatal, {
            let gateway = gateway.clone();
            async move { gateway.detect_pauses().await }
        });
        supervisor.spawn_cancellable("freshness", OnExit::Fatal, {
            let gateway = gateway.clone();
            async move { gateway.recommendations().probe_freshness().await }
        });
        if let Some(provider) = gateway.authenticator().provider() {
            let client = HttpProviderClient::new(&gateway.settings().oidc);
            supervisor.spawn_cancellable("provider keys", OnExit::Fatal, provider.clone().refresh(client));
        }
        serve(gateway.clone(), render_metrics, &self.console_files, port, tls, supervisor);
    }

    fn connect_in_process(&self, gateway: &Gateway, supervisor: &Supervisor) -> DuplexStream {
        in_process::connect(gateway, supervisor)
    }
}

/// Builds the router for both protocols. `render_metrics` produces the body of `/metrics`.
pub fn service(gateway: Gateway, render_metrics: RenderMetrics, scope: ListenScope) -> axum::Router {
    let settings = gateway.settings();
    let are_keys_required = scope.requires_keys(settings);
    let hosts =
        if are_keys_required { AllowedHosts::Any } else { AllowedHosts::Local(settings.allowed_hosts.clone().into()) };
    let cors_policy = Arc::new(CorsPolicy::new(&settings.cors_origins));
    let origin_policy = OriginPolicy { hosts, cors: cors_policy.clone() };
    let access_policy = Arc::new(AccessPolicy::new(gateway.clone(), are_keys_required));
    let uses_tls = settings.uses_tls(scope == ListenScope::Loopback);
    let collector_port = Arc::new(CollectorPort::new(are_keys_required, uses_tls));

    let routes = http::router(render_metrics)
        .route(&format!("/{SERVICE_NAME}/{{*method}}"), any(serve_grpc))
        .merge(reflection::router(gateway.clone()));
    // A request passes the layers from the last to the first. Access control thus precedes every read of its body.
    Routes::from(routes)
        .add_service(health::service(gateway.clone()))
        .into_axum_router()
        .layer(middleware::from_fn(decoded_size::reserve_for_grpc))
        .layer(middleware::map_response(add_error_kind))
        .layer(middleware::from_fn_with_state(origin_policy, origin::check_origin))
        .layer(middleware::from_fn_with_state(access_policy, access::control_access))
        // CORS encloses the checks, so that an allowed page can also read why its request was rejected.
        .layer(middleware::from_fn_with_state(cors_policy, cors::serve_pages))
        // All other layers look for the key in `Authorization: Bearer`, so this one comes first.
        .layer(middleware::from_fn_with_state(collector_port, collector::adapt_to_sdks))
}

/// Serves a call of `docent.v1.Docent` with a service that acts for its caller.
async fn serve_grpc(mut request: Request) -> Response {
    match access::take_caller_gateway(&mut request) {
        Ok(gateway) => grpc::serve(gateway, request).await,
        Err(error) => to_status(error).into_http(),
    }
}

/// Serves both protocols on `port` until the supervisor is cancelled. Requests in flight are then completed. With
/// `tls`, the port serves no request in plaintext.
pub fn serve(
    gateway: Gateway,
    render_metrics: RenderMetrics,
    console_files: &ConsoleFiles,
    mut port: LimitedListener,
    tls: Option<ServerTls>,
    supervisor: &Supervisor,
) {
    let memory_budgets = gateway.pools().map(|pool| pool.memory_budget.clone());
    let is_loopback = port.local_addr().is_ok_and(|addr| addr.ip().is_loopback());
    let scope = if is_loopback { ListenScope::Loopback } else { ListenScope::Network };
    let http = connection_builder(gateway.settings());

    // Health watches and reflection streams never end by themselves, and would block a graceful shutdown.
    let serving_state = gateway.serving_state().clone();
    let shutdown = supervisor.clone();
    supervisor.spawn("health", OnExit::Fatal, async move {
        shutdown.cancelled().await;
        serving_state.send_replace(GatewayServingState::Stopped);
        Ok(())
    });

    let routes = console::add_routes(service(gateway.clone(), render_metrics, scope), &gateway, console_files);
    let client_supervisor = supervisor.clone();
    supervisor.spawn_cancellable("query server", OnExit::Fatal, async move {
        loop {
            let socket = port.accept().await;
            let handler = ConnectionHandler {
                routes: routes.clone(),
                gateway: gateway.clone(),
                are_keys_required: scope.requires_keys(gateway.settings()),
                connection: socket.connection().clone(),
                has_called_health: Arc::default(),
            };
            let connection = serve_client(http.clone(), socket, tls.clone(), handler, client_supervisor.clone());
            client_supervisor.spawn("client", OnExit::Log, connection);
        }
    });

    supervisor.spawn_cancellable("slow clients", OnExit::Fatal, async move {
        loop {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await; // A stall causes no event, so it has to be polled for.
            let mut used_bytes: usize = 0;
            for budget in &memory_budgets {
                budget.evict_stalled_clients();
                used_bytes += budget.used_bytes();
            }
            metrics::gauge!("docent_gateway_memory_bytes").set(used_bytes as f64);
        }
    });
}

fn connection_builder(settings: &GatewaySettings) -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        // This timer starts at the end of the previous request, so it must not be shorter than the idle timeout.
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
    if settings.oidc.issuer.is_some() {
        http.http2().max_header_list_size(MAX_HEADER_LIST_BYTES_WITH_TOKEN);
    }
    http
}

/// Completes the TLS handshake, if the port has one, and serves the connection.
async fn serve_client(
    http: Builder<TokioExecutor>,
    socket: EvictableSocket,
    server_tls: Option<ServerTls>,
    handler: ConnectionHandler,
    supervisor: Supervisor,
) -> docent_types::Result<()> {
    let Some(server_tls) = server_tls else {
        return serve_connection(http, Box::new(socket), handler, supervisor).await;
    };
    let stream = tokio::select! {
        stream = tls::accept(&server_tls, socket, &http) => stream,
        () = supervisor.cancelled() => None,
    };
    match stream {
        Some(stream) => serve_connection(http, Box::new(stream), handler, supervisor).await,
        None => Ok(()),
    }
}

/// Serves one connection until the client closes it or the process shuts down.
async fn serve_connection(
    http: Builder<TokioExecutor>,
    stream: Box<dyn ClientStream>,
    handler: ConnectionHandler,
    supervisor: Supervisor,
) -> docent_types::Result<()> {
    let service =
        RequestService::new(move |request| request_count::serve_and_count_rejections(handler.clone().serve(request)));
    if let Err(error) = connection::serve(&http, stream, service, Box::pin(supervisor.cancelled())).await {
        // hyper responds to a request with a malformed head by itself, so no handler has counted it.
        if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
            request_count::count_unparsed(docent_types::ErrorKind::Invalid);
        }
        tracing::trace!(%error, "client connection failed");
    }
    Ok(())
}

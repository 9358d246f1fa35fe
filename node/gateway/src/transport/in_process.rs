//! Serves the gRPC API to a client in the node's own process, which needs neither a port, nor TLS, nor a key.

use crate::gateway::Gateway;
use crate::transport::service::grpc_server;
use docent_runtime::{OnExit, Supervisor};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::DuplexStream;
use tower::ServiceExt;

/// The bytes that may be in transit in each direction.
const BUFFER_BYTES: usize = 1 << 20;

impl Gateway {
    /// Opens a connection on which `docent.v1.Docent` is served with this handle's roles, and returns the client's end.
    /// The task that serves it ends when that is dropped.
    pub fn connect_in_process(&self, supervisor: &Supervisor) -> DuplexStream {
        let (client_end, server_end) = tokio::io::duplex(BUFFER_BYTES);
        let gateway = self.clone();
        let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
            grpc_server(gateway.clone()).oneshot(request)
        });
        let connection = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(server_end), service);
        supervisor.spawn_cancellable("in-process client", OnExit::Log, async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "the connection of an in-process client broke");
            }
            Ok(())
        });
        client_end
    }
}

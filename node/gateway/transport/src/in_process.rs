//! Serves the gRPC API to a client in the node's own process, which needs neither a port, nor TLS, nor a key.

use crate::collection_name::take_collection_name;
use crate::connection::{self, RequestService};
use crate::grpc;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use docent_gateway::Gateway;
use docent_proto::convert::error::to_status;
use docent_runtime::{OnExit, Supervisor};
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto::Builder;
use std::future::pending;
use tokio::io::DuplexStream;

/// The bytes that may be in transit in each direction.
const BUFFER_BYTES: usize = 1 << 20;

/// Opens a connection on which `docent.v1.Docent` is served with the roles of `gateway`, and returns the client's end.
/// The task that serves it ends when that is dropped.
pub(crate) fn connect(gateway: &Gateway, supervisor: &Supervisor) -> DuplexStream {
    let (client_end, server_end) = tokio::io::duplex(BUFFER_BYTES);
    let gateway = gateway.clone();
    let service = RequestService::new(move |request| serve(gateway.clone(), request.map(Body::new)));
    supervisor.spawn_cancellable("in-process client", OnExit::Log, async move {
        let http = Builder::new(TokioExecutor::new()).http2_only();
        if let Err(error) = connection::serve(&http, Box::new(server_end), service, Box::pin(pending())).await {
            tracing::debug!(%error, "the connection of an in-process client broke");
        }
        Ok(())
    });
    client_end
}

/// Serves a call in the collection that it names, or else in that of `gateway`.
async fn serve(gateway: Gateway, mut request: Request) -> Response {
    let selected = match take_collection_name(&mut request) {
        Ok(named) => gateway.select_collection(named.as_ref()).await,
        Err(error) => Err(error),
    };
    match selected {
        Ok(gateway) => grpc::serve(gateway, request).await,
        Err(error) => to_status(error).into_http(),
    }
}

//! Runs the TLS handshake of each connection to the internal port, and routes it to the server for its protocol.

use crate::accepted_connection::AcceptedConnection;
use crate::http_endpoints::{HttpEndpoints, HttpStream, HttpTransport};
use docent_runtime::LimitedListener;
use docent_runtime::listener::EvictableSocket;
use docent_security::MemberTls;
use docent_security::member_tls::{ConnectionKind, IncomingConnection};
use futures::{Stream, StreamExt, future, stream};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The timeout for a client's handshake, and then for an HTTP request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The destinations of an internal port's connections.
pub(crate) struct ConnectionRouter {
    pub(crate) tls: Arc<MemberTls>,
    pub(crate) training_sender: mpsc::Sender<AcceptedConnection>,
    pub(crate) bulk_sender: mpsc::Sender<AcceptedConnection>,
    pub(crate) http_endpoints: Option<HttpEndpoints>,
    /// True if the port is bound to a loopback address.
    pub(crate) is_loopback_only: bool,
}

impl ConnectionRouter {
    /// Accepts and routes connections forever. Those for the main gRPC server appear in the returned stream.
    ///
    /// Handshakes run concurrently, so a client that sends nothing does not block others. The listener limits their
    /// number.
    pub(crate) fn route_connections(
        self,
        listener: LimitedListener,
    ) -> impl Stream<Item = io::Result<AcceptedConnection>> + Send {
        let router = Arc::new(self);
        let incoming =
            stream::unfold(listener, |mut listener| async move { Some((listener.accept().await, listener)) });
        let routed = incoming.map(move |socket| router.clone().route(socket)).buffer_unordered(usize::MAX);
        routed.filter_map(future::ready).map(Ok)
    }

    /// Returns the connection if it is for the main gRPC server, and `None` if it went elsewhere or was refused.
    async fn route(self: Arc<Self>, socket: EvictableSocket) -> Option<AcceptedConnection> {
        let connection = socket.connection().clone();
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.tls.accept(Box::new(socket))).await;
        let (kind, stream) = match handshake.map_err(io::Error::from).flatten() {
            Ok(IncomingConnection::Docent(kind, stream)) => (kind, stream),
            Ok(IncomingConnection::Https(stream)) => {
                self.serve_http(Box::new(stream), HttpTransport::Tls).await;
                return None;
            }
            Ok(IncomingConnection::Plaintext(socket)) => {
                self.serve_http(Box::new(socket), HttpTransport::Plaintext).await;
                return None;
            }
            // Probes of the port close their connection without sending anything.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
            Err(error) => {
                tracing::debug!(%error, "a TLS handshake on the internal port failed");
                metrics::counter!("docent_rpc_handshake_failures_total").increment(1);
                return None;
            }
        };

        if stream.peer().is_some() {
            connection.mark_as_member();
        }
        let accepted = AcceptedConnection::new(stream);
        match kind {
            ConnectionKind::Rpc | ConnectionKind::Join => Some(accepted),
            // If the low-priority training server is not keeping up, the main server takes the connection.
            ConnectionKind::Training => self.training_sender.try_send(accepted).err().map(|error| error.into_inner()),
            ConnectionKind::Bulk => {
                // Waiting for the channel delays only this connection. Sending fails only at shutdown.
                let _ = self.bulk_sender.send(accepted).await;
                None
            }
        }
    }

    async fn serve_http(&self, socket: Box<dyn HttpStream>, transport: HttpTransport) {
        let Some(endpoints) = &self.http_endpoints else { return };
        let transport = if self.is_loopback_only { HttpTransport::Loopback } else { transport };
        let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, endpoints.serve_request(socket, transport)).await;
    }
}

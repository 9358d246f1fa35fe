//! Answers `GET /healthz` and `GET /readyz` on the internal port until the RPC server takes the port over.
//!
//! A node may replay its journal or wait for the coordinators for a long time. If its liveness probe went unanswered
//! meanwhile, it would be killed and would have to start again.

use crate::http_endpoints::{HttpEndpoints, HttpTransport};
use docent_runtime::listener::EvictableSocket;
use docent_runtime::{LimitedListener, OnExit, Supervisor};
use docent_types::{Error, ErrorKind, Result};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, future};
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;

/// The time allowed for one request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection: the content type of a handshake record (RFC 8446, section 5.1).
const TLS_HANDSHAKE_BYTE: u8 = 22;

/// A task that reports a member as alive and not ready. Dropping it closes the port.
pub struct StartupProbeServer {
    stop_sender: oneshot::Sender<()>,
    listener_receiver: oneshot::Receiver<LimitedListener>,
}

impl StartupProbeServer {
    /// Starts answering probes on `listener`. The connections of other members are closed, and they retry.
    pub fn spawn(mut listener: LimitedListener, supervisor: &Supervisor) -> StartupProbeServer {
        let (stop_sender, mut stop_receiver) = oneshot::channel();
        let (listener_sender, listener_receiver) = oneshot::channel();
        supervisor.spawn_cancellable("startup probes", OnExit::FatalIfFailed, async move {
            // The listener limits the number of connections.
            let mut requests = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    _ = &mut stop_receiver => break,
                    Some(_) = requests.next() => {}
                    socket = listener.accept() => {
                        requests.push(tokio::time::timeout(REQUEST_TIMEOUT, answer_probe(socket)));
                    }
                }
            }
            // Sending fails if the start has failed, and the port is then closed.
            let _ = listener_sender.send(listener);
            Ok(())
        });
        StartupProbeServer { stop_sender, listener_receiver }
    }

    /// Stops answering and returns the listener.
    ///
    /// # Errors
    /// `Unavailable` if the process is shutting down.
    pub async fn into_listener(self) -> Result<LimitedListener> {
        drop(self.stop_sender);
        self.listener_receiver.await.map_err(|_| Error::new(ErrorKind::Unavailable, "this process is shutting down"))
    }
}

async fn answer_probe(socket: EvictableSocket) {
    let (mut reader, writer) = tokio::io::split(socket);
    let Ok(first_byte) = reader.read_u8().await else { return };
    // A member would mistake an HTTP error for a failed TLS handshake.
    if first_byte == TLS_HANDSHAKE_BYTE {
        return;
    }
    let reader = Cursor::new([first_byte]).chain(reader);
    let endpoints = HttpEndpoints {
        not_ready_reason: Arc::new(|| future::ready(Some("starting, or waiting to join; see the log")).boxed()),
        metrics: None,
    };
    endpoints.serve_request(Box::new(tokio::io::join(reader, writer)), HttpTransport::Plaintext).await;
}

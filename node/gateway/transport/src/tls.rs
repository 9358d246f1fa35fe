//! The TLS handshake of the query port, and the response to a client that speaks plaintext to it.
//!
//! The connection's own task awaits both, so they never delay the listener. Neither counts as a request. The listener
//! therefore closes such a connection after `gateway.first_request_timeout_ms`, and prefers it when it needs a slot.

use crate::connection::{self, RequestService};
use crate::http::error::HttpError;
use crate::origin::is_grpc;
use axum::http::{HeaderValue, Request, Version, header};
use axum::response::{IntoResponse, Response};
use docent_proto::convert::error::to_status;
use docent_runtime::listener::EvictableSocket;
use docent_security::server_tls::ServerTls;
use docent_types::Error;
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto::Builder;
use std::future::{pending, ready};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_rustls::server::TlsStream;

/// The first byte that a TLS client sends: the content type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;
/// The encrypted bytes that wait for a client that is not reading. The memory budget does not count them.
const MAX_SEND_BUFFER_BYTES: usize = 32 << 10;

/// A socket whose first byte has been inspected. Larger reads and all writes bypass the buffer.
type PeekedSocket = BufReader<EvictableSocket>;

/// Completes the handshake. Returns `None` if the client left, failed the handshake or spoke plaintext.
///
/// TLS is layered over the evictable socket, so evictions and the detection of stalls work as without it.
pub(crate) async fn accept(
    server_tls: &ServerTls,
    socket: EvictableSocket,
    http: &Builder<TokioExecutor>,
) -> Option<TlsStream<PeekedSocket>> {
    let peer = socket.connection().peer_addr();
    let mut socket = BufReader::with_capacity(1, socket);
    let first_byte = *socket.fill_buf().await.ok()?.first()?;
    if first_byte != HANDSHAKE_RECORD {
        count_failure("plaintext");
        reject_plaintext_requests(socket, http).await;
        return None;
    }

    match server_tls.accept(socket).await {
        Ok(mut stream) => {
            stream.get_mut().1.set_buffer_limit(Some(MAX_SEND_BUFFER_BYTES));
            Some(stream)
        }
        Err(error) => {
            count_failure("handshake");
            tracing::debug!(%peer, %error, "a client's TLS handshake failed");
            None
        }
    }
}

fn count_failure(reason: &'static str) {
    metrics::counter!("docent_query_tls_failures_total", "reason" => reason).increment(1);
}

/// Responds to every request with an error that says how to connect. No request reaches the gateway.
async fn reject_plaintext_requests(socket: PeekedSocket, http: &Builder<TokioExecutor>) {
    let service = RequestService::new(|request| ready(plaintext_rejection(&request)));
    if let Err(error) = connection::serve(http, Box::new(socket), service, Box::pin(pending())).await {
        tracing::trace!(%error, "plaintext connection to the TLS port failed");
    }
}

fn plaintext_rejection(request: &Request<Incoming>) -> Response {
    let error = Error::invalid("tls", "this port requires TLS, but the request came in plaintext; use https://");
    if is_grpc(request.headers()) {
        return to_status(error).into_http();
    }
    let mut response = HttpError::from(error).into_response();
    if request.version() < Version::HTTP_2 {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

//! Classifies each connection to the internal port by its first bytes, and routes it to the server for its protocol.

use crate::accepted_connection::AcceptedConnection;
use crate::bulk;
use crate::metrics_endpoint::{self, MetricsEndpoint};
use crate::wire::TRAINING_WINDOW_BYTES;
use bytes::BytesMut;
use docent_runtime::LimitedListener;
use docent_runtime::listener::EvictableSocket;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt, stream};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

/// The HTTP/2 client preface (RFC 9113, section 3.4), which is followed by a SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME_TYPE: u8 = 4;
/// The size of one HTTP/2 setting: a 16-bit identifier and a 32-bit value.
const SETTING_BYTES: usize = 6;
/// The identifier of `SETTINGS_INITIAL_WINDOW_SIZE`.
const INITIAL_WINDOW_SIZE_SETTING: u16 = 4;
/// A SETTINGS frame with more settings than this is not inspected. Docent's clients send fewer.
const MAX_SETTINGS: usize = 32;
/// The timeout for a client's first bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection's purpose, detected from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionKind {
    /// gRPC for training, recognized by its HTTP/2 window size.
    Training,
    /// Bulk reads, served by [`bulk`].
    Bulk,
    /// An HTTP `GET`, served by [`metrics_endpoint`].
    Metrics,
    /// Everything else, served by the main gRPC server.
    General,
}

/// Accepts and routes connections forever. Training and bulk connections are sent to their channels, requests for
/// metrics are answered directly, and all other connections appear in the returned stream.
///
/// Connections are classified concurrently, so a client that sends nothing does not block others.
pub(crate) fn route_connections(
    listener: LimitedListener,
    training_sender: mpsc::Sender<AcceptedConnection>,
    bulk_sender: mpsc::Sender<AcceptedConnection>,
    metrics_endpoint: Option<MetricsEndpoint>,
) -> impl Stream<Item = io::Result<AcceptedConnection>> + Send {
    let incoming = stream::unfold(listener, |mut listener| async move { Some((listener.accept().await, listener)) });
    let router = ConnectionRouter {
        incoming: incoming.boxed(),
        classifying: FuturesUnordered::new(),
        training_sender,
        bulk_sender,
        metrics_endpoint,
    };
    stream::unfold(router, |mut router| async move { Some((Ok(router.next_general_connection().await), router)) })
}

struct ConnectionRouter {
    incoming: BoxStream<'static, EvictableSocket>,
    /// The calls of [`classify_and_dispatch`] that are in progress.
    classifying: FuturesUnordered<BoxFuture<'static, Option<(AcceptedConnection, ConnectionKind)>>>,
    training_sender: mpsc::Sender<AcceptedConnection>,
    bulk_sender: mpsc::Sender<AcceptedConnection>,
    metrics_endpoint: Option<MetricsEndpoint>,
}

impl ConnectionRouter {
    /// Routes connections until there is one for the main gRPC server, and returns it.
    async fn next_general_connection(&mut self) -> AcceptedConnection {
        loop {
            let classified = tokio::select! {
                Some(socket) = self.incoming.next() => {
                    let task = classify_and_dispatch(socket, self.bulk_sender.clone(), self.metrics_endpoint.clone());
                    self.classifying.push(Box::pin(task));
                    continue;
                }
                Some(classified) = self.classifying.next() => classified,
            };
            let Some((accepted, kind)) = classified else { continue };
            if kind != ConnectionKind::Training {
                return accepted;
            }

            // If the low-priority training server is not keeping up, use the main server rather than block all routing.
            if let Err(error) = self.training_sender.try_send(accepted) {
                return error.into_inner();
            }
        }
    }
}

/// Classifies a connection and returns it if it is for gRPC. Returns `None` if it was a bulk or metrics connection and
/// has been dispatched, or if it closed or timed out first.
async fn classify_and_dispatch(
    mut socket: EvictableSocket,
    bulk_sender: mpsc::Sender<AcceptedConnection>,
    metrics_endpoint: Option<MetricsEndpoint>,
) -> Option<(AcceptedConnection, ConnectionKind)> {
    let mut first_bytes = BytesMut::new();
    let kind =
        tokio::time::timeout(FIRST_BYTES_TIMEOUT, read_connection_kind(&mut socket, &mut first_bytes)).await.ok()??;

    let consumed_bytes = if kind == ConnectionKind::Bulk { bulk::BULK_PREFACE.len() } else { 0 };
    let peeked_bytes = first_bytes.split_off(consumed_bytes).freeze();
    let accepted = AcceptedConnection::new(socket, peeked_bytes);
    match kind {
        ConnectionKind::Bulk => {
            // Waiting for the channel delays only this connection.
            let _ = bulk_sender.send(accepted).await;
            None
        }
        ConnectionKind::Metrics => {
            let request = metrics_endpoint::serve_request(accepted, metrics_endpoint?);
            let _ = tokio::time::timeout(FIRST_BYTES_TIMEOUT, request).await;
            None
        }
        ConnectionKind::Training | ConnectionKind::General => Some((accepted, kind)),
    }
}

/// Reads into `first_bytes` until they identify the connection's kind. Returns `None` if it closes or fails first.
async fn read_connection_kind(socket: &mut EvictableSocket, first_bytes: &mut BytesMut) -> Option<ConnectionKind> {
    loop {
        if let Some(kind) = classify_connection(first_bytes) {
            return Some(kind);
        }
        if socket.read_buf(first_bytes).await.ok()? == 0 {
            return None;
        }
    }
}

/// Classifies a connection by its first bytes, or returns `None` if more are needed.
fn classify_connection(first_bytes: &[u8]) -> Option<ConnectionKind> {
    if first_bytes.starts_with(metrics_endpoint::HTTP_GET_PREFIX) {
        return Some(ConnectionKind::Metrics);
    }
    if first_bytes.starts_with(bulk::BULK_PREFACE) {
        return Some(ConnectionKind::Bulk);
    }
    if let Some(frame) = first_bytes.strip_prefix(HTTP2_PREFACE) {
        return classify_http2_connection(frame);
    }

    let prefixes = [metrics_endpoint::HTTP_GET_PREFIX, bulk::BULK_PREFACE, HTTP2_PREFACE];
    let is_incomplete = prefixes.iter().any(|prefix| prefix.starts_with(first_bytes));
    if is_incomplete { None } else { Some(ConnectionKind::General) }
}

/// Classifies an HTTP/2 connection by the window size in its first frame, or returns `None` if more bytes are needed.
fn classify_http2_connection(frame: &[u8]) -> Option<ConnectionKind> {
    let (header, payload) = frame.split_at_checked(FRAME_HEADER_BYTES)?;
    let payload_bytes = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
    let frame_type = header[3];
    if frame_type != SETTINGS_FRAME_TYPE || payload_bytes > MAX_SETTINGS * SETTING_BYTES {
        return Some(ConnectionKind::General);
    }

    let (settings, _) = payload.get(..payload_bytes)?.as_chunks::<SETTING_BYTES>();
    for setting in settings {
        let (id, value) = setting.split_at(size_of::<u16>());
        if id == INITIAL_WINDOW_SIZE_SETTING.to_be_bytes() && value == TRAINING_WINDOW_BYTES.to_be_bytes() {
            return Some(ConnectionKind::Training);
        }
    }
    Some(ConnectionKind::General)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first bytes of an HTTP/2 client with these settings, followed by some more data.
    fn http2_opening(settings: &[(u16, u32)]) -> Vec<u8> {
        let mut bytes = HTTP2_PREFACE.to_vec();
        let length = u32::try_from(settings.len() * SETTING_BYTES).unwrap();
        bytes.extend_from_slice(&length.to_be_bytes()[1..]);
        bytes.extend_from_slice(&[SETTINGS_FRAME_TYPE, 0, 0, 0, 0, 0]);
        for (id, value) in settings {
            bytes.extend_from_slice(&id.to_be_bytes());
            bytes.extend_from_slice(&value.to_be_bytes());
        }
        bytes.extend_from_slice(b"what comes next");
        bytes
    }

    #[test]
    fn training_is_recognized_by_its_window_size_once_the_settings_are_complete() {
        let window = (4, TRAINING_WINDOW_BYTES);
        let cases = [
            (vec![(2, 0), window, (5, 1 << 14)], ConnectionKind::Training),
            (vec![(4, crate::wire::BULK_WINDOW_BYTES)], ConnectionKind::General),
            (vec![(5, TRAINING_WINDOW_BYTES)], ConnectionKind::General),
            (vec![], ConnectionKind::General),
        ];
        for (settings, expected) in cases {
            let bytes = http2_opening(&settings);
            let bytes_needed = HTTP2_PREFACE.len() + FRAME_HEADER_BYTES + settings.len() * SETTING_BYTES;
            for length in 0..=bytes.len() {
                let expected_kind = (length >= bytes_needed).then_some(expected);
                assert_eq!(classify_connection(&bytes[..length]), expected_kind, "{settings:?}, {length} bytes");
            }
        }
    }

    #[test]
    fn a_bulk_connection_is_recognized_by_its_preface() {
        let bytes = [bulk::BULK_PREFACE, b"what comes next"].concat();
        for length in 0..=bytes.len() {
            let expected_kind = (length >= bulk::BULK_PREFACE.len()).then_some(ConnectionKind::Bulk);
            assert_eq!(classify_connection(&bytes[..length]), expected_kind, "{length} bytes");
        }
    }

    #[test]
    fn a_metrics_request_is_recognized_by_its_method() {
        for (bytes, expected) in [(&b"G"[..], None), (b"GET", None), (b"GET /metrics", Some(ConnectionKind::Metrics))] {
            assert_eq!(classify_connection(bytes), expected, "{bytes:?}");
        }
    }

    #[test]
    fn unexpected_bytes_are_classified_as_general_without_waiting_for_more() {
        let mut ping = http2_opening(&[]);
        ping[HTTP2_PREFACE.len() + 3] = 6;
        let many = http2_opening(&vec![(4, TRAINING_WINDOW_BYTES); MAX_SETTINGS + 1]);
        for bytes in [&b"POST / HTTP/1.1"[..], b"docent bulk 2", b"PRI * HTTP/2.1", &[0], &ping, &many] {
            assert_eq!(classify_connection(bytes), Some(ConnectionKind::General), "{bytes:?}");
        }
    }
}

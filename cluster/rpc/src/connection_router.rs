//! Accepted connections of whatever network, as tonic takes them, and what each of them is for.

use crate::bulk;
use crate::metrics_endpoint::{self, MetricsEndpoint};
use crate::wire::TRAINING_WINDOW_BYTES;
use bytes::{Bytes, BytesMut};
use docent_runtime::listener::EvictableSocket;
use docent_runtime::net::Socket;
use docent_runtime::{ConnectionHandle, LimitedListener};
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt, stream};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tonic::transport::server::Connected;

/// The HTTP/2 client preface (RFC 9113, section 3.4), which is followed by a SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME_TYPE: u8 = 4;
/// An identifier and a value.
const SETTING_BYTES: usize = 6;
/// Beyond, settings are not looked at: clients of Docent send fewer.
const MAX_SETTINGS: usize = 32;
/// The timeout for a client's first bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection, and what was read of it to see whose it is. Only its own type may be `Connected`, which is tonic's.
pub(crate) struct AcceptedConnection {
    peeked_bytes: Bytes,
    socket: Box<dyn Socket>,
    connection: ConnectionHandle,
}

/// A connection's purpose, detected from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionKind {
    /// HTTP/2 with training's window.
    Training,
    /// Served by [`bulk`].
    Bulk,
    /// Served by [`scrape`].
    Metrics,
    /// Whatever else there is.
    General,
}

/// Every connection that comes, for ever, but for those of training, which go to `training`, those for bytes in bulk, and those that ask for metrics. It
/// waits for no client: others come while one does not begin.
pub(crate) fn route_connections(
    port: LimitedListener,
    training: mpsc::Sender<AcceptedConnection>,
    bulk: mpsc::Sender<AcceptedConnection>,
    page: Option<MetricsEndpoint>,
) -> impl Stream<Item = io::Result<AcceptedConnection>> + Send {
    let incoming = stream::unfold(port, |mut port| async move { Some((port.accept().await, port)) });
    let state = (incoming.boxed(), FuturesUnordered::new(), training);
    stream::unfold(state, move |(mut incoming, mut beginning, training)| {
        let (bulk, page) = (bulk.clone(), page.clone());
        async move {
            loop {
                tokio::select! {
                    Some(socket) = incoming.next() => beginning.push(classify_and_dispatch(socket, bulk.clone(), page.clone())),
                    Some(begun) = beginning.next() => match begun {
                        Some((accepted, true)) => match training.try_send(accepted) {
                            Ok(()) => {}
                            // Rather here than that others wait for who steps back.
                            Err(TrySendError::Full(accepted) | TrySendError::Closed(accepted)) => {
                                return Some((Ok(accepted), (incoming, beginning, training)));
                            }
                        },
                        Some((accepted, false)) => return Some((Ok(accepted), (incoming, beginning, training))),
                        None => {}
                    },
                }
            }
        }
    })
}

/// Reads as much as says what a connection is for, and whether that is training. `None` when it ended before, never began, went to `bulk` or was answered.
async fn classify_and_dispatch(
    mut socket: EvictableSocket,
    bulk: mpsc::Sender<AcceptedConnection>,
    page: Option<MetricsEndpoint>,
) -> Option<(AcceptedConnection, bool)> {
    let mut begun = BytesMut::new();
    let read = async {
        loop {
            if let Some(purpose) = classify_connection(&begun) {
                return Some(purpose);
            }
            if socket.read_buf(&mut begun).await.ok()? == 0 {
                return None;
            }
        }
    };
    let purpose = tokio::time::timeout(FIRST_BYTES_TIMEOUT, read).await.ok().flatten()?;
    let is_bulk = purpose == ConnectionKind::Bulk;
    let begun = begun.split_off(if is_bulk { bulk::BULK_PREFACE.len() } else { 0 }).freeze();
    let connection = socket.connection().clone();
    let accepted = AcceptedConnection { peeked_bytes: begun, socket: Box::new(socket), connection };
    match purpose {
        // Its reader waits, nobody else does.
        ConnectionKind::Bulk => {
            bulk.send(accepted).await.ok()?;
            return None;
        }
        ConnectionKind::Metrics => {
            let _slow =
                tokio::time::timeout(FIRST_BYTES_TIMEOUT, metrics_endpoint::serve_request(accepted, page?)).await;
            return None;
        }
        ConnectionKind::Training | ConnectionKind::General => {}
    }
    Some((accepted, purpose == ConnectionKind::Training))
}

/// Classifies a connection by its first bytes; `None` if more are needed.
fn classify_connection(begun: &[u8]) -> Option<ConnectionKind> {
    let get = begun.len().min(metrics_endpoint::HTTP_GET_PREFIX.len());
    if get > 0 && begun[..get] == metrics_endpoint::HTTP_GET_PREFIX[..get] {
        return (get == metrics_endpoint::HTTP_GET_PREFIX.len()).then_some(ConnectionKind::Metrics);
    }
    let hello = begun.len().min(bulk::BULK_PREFACE.len());
    if hello > 0 && begun[..hello] == bulk::BULK_PREFACE[..hello] {
        return (hello == bulk::BULK_PREFACE.len()).then_some(ConnectionKind::Bulk);
    }
    let preface = begun.len().min(HTTP2_PREFACE.len());
    if begun[..preface] != HTTP2_PREFACE[..preface] {
        return Some(ConnectionKind::General);
    }
    let (header, settings) = begun.get(HTTP2_PREFACE.len()..)?.split_at_checked(FRAME_HEADER_BYTES)?;
    let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
    if header[3] != SETTINGS_FRAME_TYPE || length > MAX_SETTINGS * SETTING_BYTES {
        return Some(ConnectionKind::General);
    }
    // SETTINGS_INITIAL_WINDOW_SIZE.
    let [a, b, c, d] = TRAINING_WINDOW_BYTES.to_be_bytes();
    let is_training = settings.get(..length)?.chunks(SETTING_BYTES).any(|setting| setting == [0, 4, a, b, c, d]);
    Some(if is_training { ConnectionKind::Training } else { ConnectionKind::General })
}

impl AcceptedConnection {
    /// The connection, which proves to be a member's or not.
    pub(crate) fn connection(&self) -> &ConnectionHandle {
        &self.connection
    }

    /// The same connection on the runtime that this is called on.
    pub(crate) fn move_to_current_runtime(self) -> io::Result<AcceptedConnection> {
        Ok(AcceptedConnection { socket: self.socket.move_to_current_runtime()?, ..self })
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = ConnectionHandle;

    fn connect_info(&self) -> ConnectionHandle {
        self.connection.clone()
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.peeked_bytes.is_empty() {
            return Pin::new(&mut self.socket).poll_read(context, into);
        }
        let count = self.peeked_bytes.len().min(into.remaining());
        into.put_slice(&self.peeked_bytes.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The opening bytes of a client with these settings, plus some trailing data.
    fn begins(settings: &[(u16, u32)]) -> Vec<u8> {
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
    fn a_connection_is_known_by_its_window_as_soon_as_its_settings_are_there() {
        let window = (4, TRAINING_WINDOW_BYTES);
        let cases = [
            (vec![(2, 0), window, (5, 1 << 14)], ConnectionKind::Training),
            (vec![(4, crate::wire::BULK_WINDOW_BYTES)], ConnectionKind::General),
            (vec![(5, TRAINING_WINDOW_BYTES)], ConnectionKind::General),
            (vec![], ConnectionKind::General),
        ];
        for (settings, expected) in cases {
            let bytes = begins(&settings);
            let enough = HTTP2_PREFACE.len() + FRAME_HEADER_BYTES + settings.len() * SETTING_BYTES;
            for length in 0..=bytes.len() {
                let known = (length >= enough).then_some(expected);
                assert_eq!(classify_connection(&bytes[..length]), known, "{settings:?}, {length} bytes");
            }
        }
    }

    #[test]
    fn bytes_in_bulk_are_known_by_their_greeting() {
        let bytes = [bulk::BULK_PREFACE, b"what comes next"].concat();
        for length in 0..=bytes.len() {
            let known = (length >= bulk::BULK_PREFACE.len()).then_some(ConnectionKind::Bulk);
            assert_eq!(classify_connection(&bytes[..length]), known, "{length} bytes");
        }
    }

    #[test]
    fn who_asks_for_metrics_is_known_by_the_method() {
        for (bytes, expected) in [(&b"G"[..], None), (b"GET", None), (b"GET /metrics", Some(ConnectionKind::Metrics))] {
            assert_eq!(classify_connection(bytes), expected, "{bytes:?}");
        }
    }

    #[test]
    fn what_no_member_sends_is_not_waited_for() {
        let mut ping = begins(&[]);
        ping[HTTP2_PREFACE.len() + 3] = 6;
        let many = begins(&vec![(4, TRAINING_WINDOW_BYTES); MAX_SETTINGS + 1]);
        for bytes in [&b"POST / HTTP/1.1"[..], b"docent bulk 2", b"PRI * HTTP/2.1", &[0], &ping, &many] {
            assert_eq!(classify_connection(bytes), Some(ConnectionKind::General), "{bytes:?}");
        }
    }
}

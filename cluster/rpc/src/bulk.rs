//! Bulk reads: a request, a short response header, and then a stream of raw bytes. Both the client and the server are
//! here.
//!
//! A bulk read uses TLS without HTTP/2, because that framing costs as much processor time as the kernel spends on
//! the bytes. A connection carries one read at a time and is then reused. Cancelling a read closes it.
//!
//! Everything after the handshake, which admits only members, is frames, each a little-endian
//! `u32` length followed by that many bytes. A request is one frame with an [`Envelope`]. A response is one frame with
//! a [`Reply`], any number of chunks, and an empty frame.
//!
//! TCP provides the flow control: the server produces the next chunk only after it has written the previous one.

use crate::accepted_connection::AcceptedConnection;
use crate::connector::MemberConnector;
use crate::peer_client::{BulkResponse, ChunkStream};
use crate::server::RpcServer;
use crate::wire;
use bytes::{Buf, Bytes, BytesMut};
use docent_proto::transport::{Envelope, Reply};
use docent_runtime::BackgroundRuntime;
use docent_security::member_tls::{ConnectionKind, ExpectedPeer, MemberStream};
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const LENGTH_BYTES: usize = size_of::<u32>();
/// The maximum size of a response header.
const MAX_HEADER_BYTES: usize = 1 << 20;
/// The bytes that a client reserves in its read buffer before each read from the socket: enough for several chunks.
const CLIENT_READ_BYTES: usize = 256 << 10;
/// The bytes that the server reserves in its read buffer before each read from the socket. They are few, because a
/// connection keeps them while it waits for a request.
const SERVER_READ_BYTES: usize = 4 << 10;
/// The timeout for an idle connection, and for a sender whose reader has stalled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A socket that sends and receives length-prefixed frames.
struct FramedSocket<S> {
    socket: S,
    read_buffer: BytesMut,
    /// The bytes reserved in the read buffer before each read from the socket.
    read_bytes: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> FramedSocket<S> {
    /// Wraps a client's socket, with a large read buffer for responses.
    fn for_client(socket: S) -> FramedSocket<S> {
        FramedSocket { socket, read_buffer: BytesMut::new(), read_bytes: CLIENT_READ_BYTES }
    }

    /// Wraps the server's socket, with a small read buffer for requests.
    fn for_server(socket: S) -> FramedSocket<S> {
        FramedSocket { socket, read_buffer: BytesMut::new(), read_bytes: SERVER_READ_BYTES }
    }

    async fn fill_buffer(&mut self) -> io::Result<()> {
        self.read_buffer.reserve(self.read_bytes);
        match self.socket.read_buf(&mut self.read_buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads a frame's length prefix.
    async fn read_length(&mut self) -> io::Result<usize> {
        while self.read_buffer.len() < LENGTH_BYTES {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.get_u32_le() as usize)
    }

    /// Reads a complete frame of at most `max_bytes`.
    async fn read_frame(&mut self, max_bytes: usize) -> io::Result<Bytes> {
        let length = self.read_length().await?;
        if length > max_bytes {
            return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit of {max_bytes}")));
        }
        while self.read_buffer.len() < length {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.split_to(length).freeze())
    }

    /// Reads a request, whose memory is freed when the caller drops it.
    async fn read_request(&mut self) -> io::Result<Bytes> {
        let request = self.read_frame(MAX_MESSAGE_BYTES).await?;
        // The buffer shares the request's allocation, and would keep it for as long as the connection is open.
        self.read_buffer = BytesMut::from(&self.read_buffer[..]);
        Ok(request)
    }

    /// Returns the bytes that have arrived of the current frame, of which `remaining_bytes` are unread. It waits only
    /// if none have arrived.
    async fn read_partial(&mut self, remaining_bytes: usize) -> io::Result<Bytes> {
        if self.read_buffer.is_empty() {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.split_to(remaining_bytes.min(self.read_buffer.len())).freeze())
    }

    async fn send_frame(&mut self, frame: Bytes) -> io::Result<()> {
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?.to_le_bytes();
        let mut prefixed_frame = Buf::chain(&length[..], frame);
        let send = async {
            self.socket.write_all_buf(&mut prefixed_frame).await?;
            self.socket.flush().await
        };
        tokio::time::timeout(IDLE_TIMEOUT, send).await?
    }

    /// Sends a request and reads the header of its response.
    async fn send_request(&mut self, request: Bytes) -> io::Result<Reply> {
        self.send_frame(request).await?;
        let header = self.read_frame(MAX_HEADER_BYTES).await?;
        docent_proto::from_bytes("the response to a bulk read", header).map_err(io::Error::other)
    }
}

/// Serves bulk reads on one connection until the client closes it or it becomes idle.
pub(crate) async fn serve(server: RpcServer, accepted: AcceptedConnection) -> Result<()> {
    let mut socket = FramedSocket::for_server(accepted.move_to_current_runtime().map_err(client_lost_error)?);

    while let Ok(Ok(request)) = tokio::time::timeout(IDLE_TIMEOUT, socket.read_request()).await {
        let (header, mut chunks) = match open_bulk_response(&server, request).await {
            Ok(BulkResponse { header, chunks }) => (Ok(header), chunks),
            Err(error) => (Err(error), stream::empty().boxed()),
        };
        socket.send_frame(docent_proto::to_bytes(&wire::result_to_reply(header))).await.map_err(client_lost_error)?;
        while let Some(chunk) = chunks.try_next().await? {
            // An empty frame would end the response early.
            if !chunk.is_empty() {
                socket.send_frame(chunk).await.map_err(client_lost_error)?;
            }
        }
        socket.send_frame(Bytes::new()).await.map_err(client_lost_error)?;
    }
    Ok(())
}

fn client_lost_error(error: io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, format!("the connection to a bulk read client broke: {error}"))
}

async fn open_bulk_response(server: &RpcServer, request: Bytes) -> Result<BulkResponse> {
    let envelope: Envelope = docent_proto::from_bytes("the envelope of a bulk read", request)?;
    let (handler, body, deadline) = server.open_envelope(envelope)?;
    deadline.run_with_timeout("opening the stream", handler.read_bulk(body, deadline)).await
}

/// The pool of idle connections, by member.
type IdleConnections = BTreeMap<NodeId, Vec<FramedSocket<MemberStream>>>;

/// The client side of bulk reads, with its connection pool.
pub(crate) struct BulkClient {
    connector: MemberConnector,
    /// The runtime whose I/O driver polls the connections, whichever task reads them.
    background: BackgroundRuntime,
    idle_connections: Mutex<IdleConnections>,
}

/// Reads the chunks of one response, and then returns the connection to the pool.
struct BulkChunkReader {
    socket: FramedSocket<MemberStream>,
    /// The unread bytes of the current chunk.
    remaining_bytes: usize,
    /// The key under which the connection is returned to the pool.
    node: NodeId,
    client: Arc<BulkClient>,
}

impl BulkClient {
    pub(crate) fn new(connector: MemberConnector, background: BackgroundRuntime) -> Arc<BulkClient> {
        Arc::new(BulkClient { connector, background, idle_connections: Mutex::default() })
    }

    /// Starts a bulk read from the member `node` at `addr`.
    pub(crate) async fn read(self: &Arc<Self>, node: NodeId, addr: &str, envelope: &Envelope) -> Result<BulkResponse> {
        let connection_error = move |error: io::Error| {
            Error::new(ErrorKind::Unknown, format!("the bulk connection to node {node} broke: {error}"))
        };
        let (reply, socket) =
            self.send_request(node, addr, docent_proto::to_bytes(envelope), &connection_error).await?;

        let reader = BulkChunkReader { socket, remaining_bytes: 0, node, client: self.clone() };
        let chunks: ChunkStream = stream::try_unfold(reader, BulkChunkReader::next).map_err(connection_error).boxed();
        Ok(BulkResponse { header: wire::reply_to_result(reply)?, chunks })
    }

    /// Sends a request on a pooled or new connection, and returns the response header with that connection.
    async fn send_request(
        &self,
        node: NodeId,
        addr: &str,
        request: Bytes,
        connection_error: &impl Fn(io::Error) -> Error,
    ) -> Result<(Reply, FramedSocket<MemberStream>)> {
        // The server may have closed a pooled connection. Reads are idempotent, so trying the next one is safe.
        while let Some(mut socket) = self.take_idle_connection(node) {
            if !socket.socket.is_closing()
                && let Ok(reply) = socket.send_request(request.clone()).await
            {
                return Ok((reply, socket));
            }
        }

        let connect = self.connector.clone().connect(addr.to_owned(), ConnectionKind::Bulk, ExpectedPeer::Member(node));
        let connected = self.background.run(connect).await.flatten();
        let stream =
            connected.map_err(|error| Error::new(ErrorKind::Unavailable, format!("{addr} is unreachable: {error}")))?;
        let mut socket = FramedSocket::for_client(stream);
        let reply = socket.send_request(request).await.map_err(connection_error)?;
        Ok((reply, socket))
    }

    fn take_idle_connection(&self, node: NodeId) -> Option<FramedSocket<MemberStream>> {
        self.idle_connections.lock().get_mut(&node)?.pop()
    }
}

impl BulkChunkReader {
    /// Returns the next bytes of the response, which may be only part of a chunk, or `None` at its end.
    async fn next(mut self) -> io::Result<Option<(Bytes, BulkChunkReader)>> {
        if self.remaining_bytes == 0 {
            self.remaining_bytes = self.socket.read_length().await?;
        }
        if self.remaining_bytes == 0 {
            self.return_to_pool();
            return Ok(None);
        }

        let bytes = self.socket.read_partial(self.remaining_bytes).await?;
        self.remaining_bytes -= bytes.len();
        Ok(Some((bytes, self)))
    }

    fn return_to_pool(self) {
        // Wrap the socket again to drop its read buffer, which an idle connection does not need.
        let socket = FramedSocket::for_client(self.socket.socket);
        self.client.idle_connections.lock().entry(self.node).or_default().push(socket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn frames_are_reassembled_however_the_bytes_are_split() {
        for buffer_bytes in 1..=20 {
            let (sender, receiver) = tokio::io::duplex(buffer_bytes);
            let mut sender = FramedSocket::for_server(sender);
            let mut receiver = FramedSocket::for_client(receiver);
            let send = async {
                sender.send_frame(Bytes::from_static(b"a request")).await.unwrap();
                sender.send_frame(Bytes::new()).await.unwrap();
                sender.send_frame(Bytes::from_static(b"more")).await.unwrap();
                drop(sender);
            };
            let receive = async {
                assert_eq!(
                    &receiver.read_frame(9).await.unwrap()[..],
                    b"a request",
                    "wrong frame with a buffer of {buffer_bytes} bytes"
                );
                assert_eq!(receiver.read_length().await.unwrap(), 0);
                assert_eq!(receiver.read_length().await.unwrap(), 4);
                let mut more = Vec::new();
                while more.len() < 4 {
                    more.extend_from_slice(&receiver.read_partial(4 - more.len()).await.unwrap());
                }
                assert_eq!(more, b"more");
                assert_eq!(receiver.read_length().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            };
            tokio::join!(send, receive);
        }
    }

    #[tokio::test]
    async fn the_server_waits_with_a_small_buffer_also_after_a_large_request() {
        let (client, server) = tokio::io::duplex(1 << 20);
        let mut client = FramedSocket::for_client(client);
        let mut server = FramedSocket::for_server(server);
        let large_request = Bytes::from(vec![7; 100_000]);
        client.send_frame(large_request.clone()).await.unwrap();
        client.send_frame(Bytes::from_static(b"next")).await.unwrap();

        let received = server.read_request().await.unwrap();
        assert_eq!(received, large_request);
        assert!(received.is_unique(), "the connection still holds the request's memory");
        assert_eq!(&server.read_request().await.unwrap()[..], b"next");
        assert!(server.read_request().now_or_never().is_none());
        assert!(server.read_buffer.capacity() <= 8 << 10);
    }

    #[tokio::test]
    async fn a_malformed_response_is_rejected() {
        let cases: [(&[u8], &str); 3] = [
            (&[255; 9], "a frame of 4294967295 bytes"),
            (&[3, 0, 0, 0, 255, 255, 255], "the response to a bulk read"),
            (&[3, 0, 0, 0, 255], "end of file"),
        ];
        for (bytes, expected) in cases {
            let (client, mut server) = tokio::io::duplex(64);
            server.write_all(bytes).await.unwrap();
            server.shutdown().await.unwrap();
            let message = FramedSocket::for_client(client).send_request(Bytes::new()).await.unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}

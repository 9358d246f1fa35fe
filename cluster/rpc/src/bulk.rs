//! Bytes in bulk: a request, a short answer, and bytes behind it that nobody packs into messages.
//!
//! Such a read has a TCP connection to itself, which is kept for the next one: HTTP/2 spends as much on its frames as the kernel does on their bytes
//! (decision 0028). Who asks says [`BULK_PREFACE`] once, and its cluster's id. All that follows are frames, a length (little-endian u32) and as many bytes: a
//! request is an [`Envelope`]; what comes back is a [`Reply`], and chunks until one is empty. TCP's windows are the credits: a reader that does not read
//! holds its sender back, which makes a chunk only when there is room for it. What was given up is closed; how many bytes there are is for the reply to say.

use crate::admission::MAX_NON_MEMBER_REQUEST_BYTES;
use crate::connection_router::AcceptedConnection;
use crate::peer_client::{BulkResponse, ChunkStream};
use crate::server::RpcServer;
use crate::wire;
use bytes::{Buf, Bytes, BytesMut};
use docent_proto::transport::{Envelope, Reply};
use docent_runtime::BackgroundRuntime;
use docent_runtime::net::{NetworkProvider, Socket};
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::{Error, ErrorKind, Result};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The greeting that a client sends first.
pub(crate) const BULK_PREFACE: &[u8] = b"docent bulk 1\n";
const LENGTH_BYTES: usize = size_of::<u32>();
const CLUSTER_ID_BYTES: usize = size_of::<u128>();
/// The longest answer before the bytes.
const MAX_HEADER_BYTES: usize = 1 << 20;
/// Bytes that there is room for whenever some are taken from the operating system: several chunks.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// The timeout for an idle connection, and for a sender whose reader has stalled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection, and what has come and is not taken yet.
struct FramedSocket<S> {
    socket: S,
    read_buffer: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> FramedSocket<S> {
    fn new(socket: S) -> FramedSocket<S> {
        FramedSocket { socket, read_buffer: BytesMut::new() }
    }

    async fn fill_buffer(&mut self) -> io::Result<()> {
        self.read_buffer.reserve(READ_BUFFER_BYTES);
        match self.socket.read_buf(&mut self.read_buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads the client's cluster id, which follows the greeting.
    async fn read_cluster_id(&mut self) -> io::Result<Bytes> {
        while self.read_buffer.len() < CLUSTER_ID_BYTES {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.split_to(CLUSTER_ID_BYTES).freeze())
    }

    /// Reads a frame's length prefix.
    async fn read_length(&mut self) -> io::Result<usize> {
        while self.read_buffer.len() < LENGTH_BYTES {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.get_u32_le() as usize)
    }

    /// A whole frame.
    async fn read_frame(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        let length = self.read_length().await?;
        if length > bytes_max {
            return Err(io::Error::other(format!("a frame of {length} bytes, more than {bytes_max}")));
        }
        while self.read_buffer.len() < length {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.split_to(length).freeze())
    }

    /// The next bytes of a frame of which `left` are not taken yet, as many as have come.
    async fn read_partial(&mut self, left: usize) -> io::Result<Bytes> {
        if self.read_buffer.is_empty() {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.split_to(left.min(self.read_buffer.len())).freeze())
    }

    async fn send_frame(&mut self, frame: Bytes) -> io::Result<()> {
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?.to_le_bytes();
        let sent =
            tokio::time::timeout(IDLE_TIMEOUT, self.socket.write_all_buf(&mut Buf::chain(&length[..], frame))).await;
        sent.map_err(io::Error::from)?
    }

    /// Sends a request; gives its answer.
    async fn send_request(&mut self, request: Bytes) -> io::Result<Reply> {
        self.send_frame(request).await?;
        docent_proto::from_bytes("the answer to a bulk read", self.read_frame(MAX_HEADER_BYTES).await?)
            .map_err(io::Error::other)
    }
}

/// The receiving side of one connection, until who asked closes it or asks for nothing any more.
pub(crate) async fn serve(server: RpcServer, accepted: AcceptedConnection) -> Result<()> {
    let lost =
        |error: io::Error| Error::new(ErrorKind::Unavailable, format!("a reader of bytes in bulk is gone: {error}"));
    let connection = accepted.connection().clone();
    let mut frames = FramedSocket::new(accepted.move_to_current_runtime().map_err(lost)?);
    let cluster = tokio::time::timeout(IDLE_TIMEOUT, frames.read_cluster_id()).await.map_err(io::Error::from).flatten();
    let is_member = server.is_member(&cluster.map_err(lost)?);
    let bytes_max = if is_member { MAX_MESSAGE_BYTES } else { MAX_NON_MEMBER_REQUEST_BYTES };
    if is_member {
        connection.mark_as_member();
    }
    while let Ok(Ok(request)) = tokio::time::timeout(IDLE_TIMEOUT, frames.read_frame(bytes_max)).await {
        let (answer, mut chunks) = match open_bulk_response(&server, request).await {
            Ok(BulkResponse { header: head, chunks }) => (Ok(head), chunks),
            Err(error) => (Err(error), stream::empty().boxed()),
        };
        frames.send_frame(docent_proto::to_bytes(&wire::result_to_reply(answer))).await.map_err(lost)?;
        while let Some(chunk) = chunks.try_next().await? {
            if !chunk.is_empty() {
                frames.send_frame(chunk).await.map_err(lost)?;
            }
        }
        frames.send_frame(Bytes::new()).await.map_err(lost)?;
    }
    Ok(())
}

async fn open_bulk_response(server: &RpcServer, request: Bytes) -> Result<BulkResponse> {
    let envelope: Envelope = docent_proto::from_bytes("the envelope of a bulk read", request)?;
    let (handler, body, deadline) = server.open_envelope(envelope)?;
    deadline.run_with_timeout("opening the stream", handler.read_bulk(body, deadline)).await
}

/// Connections on which nothing is read just now, by address.
type IdleConnections = BTreeMap<Arc<str>, Vec<FramedSocket<Box<dyn Socket>>>>;

/// The asking side.
pub(crate) struct BulkClient {
    net: Arc<dyn NetworkProvider>,
    /// The runtime whose I/O driver polls the connections, whichever task reads them.
    background: BackgroundRuntime,
    idle_connections: Mutex<IdleConnections>,
}

/// Bytes that come.
struct BulkChunkReader {
    frames: FramedSocket<Box<dyn Socket>>,
    /// Of the chunk that has begun.
    remaining_bytes: usize,
    /// The key under which the connection is returned to the pool.
    addr: Arc<str>,
    client: Arc<BulkClient>,
}

impl BulkClient {
    pub(crate) fn new(net: Arc<dyn NetworkProvider>, background: BackgroundRuntime) -> Arc<BulkClient> {
        Arc::new(BulkClient { net, background, idle_connections: Mutex::default() })
    }

    fn idle_connections(&self) -> MutexGuard<'_, IdleConnections> {
        self.idle_connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks `to`, which is at `addr`.
    pub(crate) async fn read(
        self: &Arc<Self>,
        to: impl Display,
        addr: &str,
        envelope: &Envelope,
    ) -> Result<BulkResponse> {
        let to = to.to_string();
        let broken = move |error: io::Error| {
            Error::new(ErrorKind::Unknown, format!("the connection to node {to} for bytes in bulk broke: {error}"))
        };
        // A process without a cluster reads nothing in bulk; it would be refused.
        let cluster = envelope.cluster_id.as_ref().try_into().map_or(0, u128::from_be_bytes);
        let (reply, frames) = self.send_request(addr, cluster, docent_proto::to_bytes(envelope), &broken).await?;
        let incoming = BulkChunkReader { frames, remaining_bytes: 0, addr: addr.into(), client: self.clone() };
        let chunks: ChunkStream = stream::try_unfold(incoming, BulkChunkReader::next).map_err(broken).boxed();
        Ok(BulkResponse { header: wire::reply_to_result(reply)?, chunks })
    }

    async fn send_request(
        &self,
        addr: &str,
        cluster: u128,
        request: Bytes,
        broken: &impl Fn(io::Error) -> Error,
    ) -> Result<(Reply, FramedSocket<Box<dyn Socket>>)> {
        // One that was kept may have been closed since. Reads may be repeated.
        loop {
            let kept = self.idle_connections().get_mut(addr).and_then(Vec::pop);
            let Some(mut frames) = kept else { break };
            if let Ok(reply) = frames.send_request(request.clone()).await {
                return Ok((reply, frames));
            }
        }
        let socket = self.background.run(self.net.connect(addr)).await.flatten();
        let socket =
            socket.map_err(|error| Error::new(ErrorKind::Unavailable, format!("{addr} is unreachable: {error}")))?;
        let mut frames = FramedSocket::new(socket);
        frames.socket.write_all(&[BULK_PREFACE, &cluster.to_be_bytes()].concat()).await.map_err(broken)?;
        let reply = frames.send_request(request).await.map_err(broken)?;
        Ok((reply, frames))
    }
}

impl BulkChunkReader {
    async fn next(mut self) -> io::Result<Option<(Bytes, BulkChunkReader)>> {
        if self.remaining_bytes == 0 {
            self.remaining_bytes = self.frames.read_length().await?;
        }
        if self.remaining_bytes == 0 {
            let BulkChunkReader { frames, addr, client: readers, .. } = self;
            // Without the room that it read into.
            let frames = FramedSocket::new(frames.socket);
            readers.idle_connections().entry(addr).or_default().push(frames);
            return Ok(None);
        }
        let some = self.frames.read_partial(self.remaining_bytes).await?;
        self.remaining_bytes -= some.len();
        Ok(Some((some, self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_come_whole_however_they_are_cut() {
        for room in 1..=20 {
            let (here, there) = tokio::io::duplex(room);
            let (mut here, mut there) = (FramedSocket::new(here), FramedSocket::new(there));
            let send = async {
                here.send_frame(Bytes::from_static(b"a request")).await.unwrap();
                here.send_frame(Bytes::new()).await.unwrap();
                here.send_frame(Bytes::from_static(b"more")).await.unwrap();
                drop(here);
            };
            let receive = async {
                assert_eq!(&there.read_frame(9).await.unwrap()[..], b"a request", "{room} bytes at a time");
                assert_eq!(there.read_length().await.unwrap(), 0);
                assert_eq!(there.read_length().await.unwrap(), 4);
                let mut more = Vec::new();
                while more.len() < 4 {
                    more.extend_from_slice(&there.read_partial(4 - more.len()).await.unwrap());
                }
                assert_eq!(more, b"more");
                assert_eq!(there.read_length().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            };
            tokio::join!(send, receive);
        }
    }

    #[tokio::test]
    async fn what_is_no_answer_is_refused() {
        let wrong: [(&[u8], &str); 3] = [
            (&[255; 9], "a frame of 4294967295 bytes"),
            (&[3, 0, 0, 0, 255, 255, 255], "the answer to a bulk read"),
            (&[3, 0, 0, 0, 255], "end of file"),
        ];
        for (bytes, expected) in wrong {
            let (here, mut there) = tokio::io::duplex(64);
            there.write_all(bytes).await.unwrap();
            there.shutdown().await.unwrap();
            let refused = FramedSocket::new(here).send_request(Bytes::new()).await.unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
    }
}

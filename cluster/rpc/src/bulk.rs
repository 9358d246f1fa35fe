//! Bytes in bulk: a request, a short answer, and bytes behind it that nobody packs into messages.
//!
//! Such a read has a TCP connection to itself, which is kept for the next one: HTTP/2 spends as much on its frames as the kernel does on their bytes
//! (decision 0028). Who asks says [`HELLO`] once, and its cluster's id. All that follows are frames, a length (little-endian u32) and as many bytes: a
//! request is an [`Envelope`]; what comes back is a [`Reply`], and chunks until one is empty. TCP's windows are the credits: a reader that does not read
//! holds its sender back, which makes a chunk only when there is room for it. What was given up is closed; how many bytes there are is for the reply to say.

use crate::caller::{Bulk, Chunks};
use crate::guests::GUEST_BYTES_MAX;
use crate::server::Server;
use crate::socket::Accepted;
use crate::wire;
use bytes::{Buf, Bytes, BytesMut};
use docent_proto::transport::{Envelope, Reply};
use docent_runtime::Background;
use docent_runtime::net::{Net, Socket};
use docent_types::limits::MESSAGE_BYTES_MAX;
use docent_types::{Error, Kind, Result};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The greeting that a client sends first.
pub(crate) const HELLO: &[u8] = b"docent bulk 1\n";
const LENGTH_BYTES: usize = size_of::<u32>();
const CLUSTER_BYTES: usize = size_of::<u128>();
/// The longest answer before the bytes.
const HEAD_BYTES_MAX: usize = 1 << 20;
/// Bytes that there is room for whenever some are taken from the operating system: several chunks.
const READ_BYTES: usize = 256 << 10;
/// The timeout for an idle connection, and for a sender whose reader has stalled.
const PATIENCE: Duration = Duration::from_secs(60);

/// A connection, and what has come and is not taken yet.
struct Frames<S> {
    socket: S,
    came: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    fn of(socket: S) -> Frames<S> {
        Frames { socket, came: BytesMut::new() }
    }

    async fn receive(&mut self) -> io::Result<()> {
        self.came.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.came).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads the client's cluster id, which follows the greeting.
    async fn cluster(&mut self) -> io::Result<Bytes> {
        while self.came.len() < CLUSTER_BYTES {
            self.receive().await?;
        }
        Ok(self.came.split_to(CLUSTER_BYTES).freeze())
    }

    /// Reads a frame's length prefix.
    async fn length(&mut self) -> io::Result<usize> {
        while self.came.len() < LENGTH_BYTES {
            self.receive().await?;
        }
        Ok(self.came.get_u32_le() as usize)
    }

    /// A whole frame.
    async fn frame(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        let length = self.length().await?;
        if length > bytes_max {
            return Err(io::Error::other(format!("a frame of {length} bytes, more than {bytes_max}")));
        }
        while self.came.len() < length {
            self.receive().await?;
        }
        Ok(self.came.split_to(length).freeze())
    }

    /// The next bytes of a frame of which `left` are not taken yet, as many as have come.
    async fn some(&mut self, left: usize) -> io::Result<Bytes> {
        if self.came.is_empty() {
            self.receive().await?;
        }
        Ok(self.came.split_to(left.min(self.came.len())).freeze())
    }

    async fn send(&mut self, frame: Bytes) -> io::Result<()> {
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?.to_le_bytes();
        let sent = tokio::time::timeout(PATIENCE, self.socket.write_all_buf(&mut Buf::chain(&length[..], frame))).await;
        sent.map_err(io::Error::from)?
    }

    /// Sends a request; gives its answer.
    async fn ask(&mut self, request: Bytes) -> io::Result<Reply> {
        self.send(request).await?;
        docent_proto::from_bytes("the answer to a bulk read", self.frame(HEAD_BYTES_MAX).await?)
            .map_err(io::Error::other)
    }
}

/// The receiving side of one connection, until who asked closes it or asks for nothing any more.
pub(crate) async fn serve(server: Server, accepted: Accepted) -> Result<()> {
    let lost = |error: io::Error| Error::new(Kind::Unavailable, format!("a reader of bytes in bulk is gone: {error}"));
    let connection = accepted.connection().clone();
    let mut frames = Frames::of(accepted.moved_here().map_err(lost)?);
    let cluster = tokio::time::timeout(PATIENCE, frames.cluster()).await.map_err(io::Error::from).flatten();
    let is_member = server.is_member(&cluster.map_err(lost)?);
    let bytes_max = if is_member { MESSAGE_BYTES_MAX } else { GUEST_BYTES_MAX };
    if is_member {
        connection.admit();
    }
    while let Ok(Ok(request)) = tokio::time::timeout(PATIENCE, frames.frame(bytes_max)).await {
        let (answer, mut chunks) = match open(&server, request).await {
            Ok(Bulk { head, chunks }) => (Ok(head), chunks),
            Err(error) => (Err(error), stream::empty().boxed()),
        };
        frames.send(docent_proto::to_bytes(&wire::reply(answer))).await.map_err(lost)?;
        while let Some(chunk) = chunks.try_next().await? {
            if !chunk.is_empty() {
                frames.send(chunk).await.map_err(lost)?;
            }
        }
        frames.send(Bytes::new()).await.map_err(lost)?;
    }
    Ok(())
}

async fn open(server: &Server, request: Bytes) -> Result<Bulk> {
    let envelope: Envelope = docent_proto::from_bytes("the envelope of a bulk read", request)?;
    let (handler, body, deadline) = server.open(envelope)?;
    deadline.bound("opening the stream", handler.read(body, deadline)).await
}

/// Connections on which nothing is read just now, by address.
type Idle = BTreeMap<Arc<str>, Vec<Frames<Box<dyn Socket>>>>;

/// The asking side.
pub(crate) struct Readers {
    net: Arc<dyn Net>,
    /// The runtime whose I/O driver polls the connections, whichever task reads them.
    background: Background,
    idle: Mutex<Idle>,
}

/// Bytes that come.
struct Incoming {
    frames: Frames<Box<dyn Socket>>,
    /// Of the chunk that has begun.
    left: usize,
    /// The key under which the connection is returned to the pool.
    addr: Arc<str>,
    readers: Arc<Readers>,
}

impl Readers {
    pub(crate) fn new(net: Arc<dyn Net>, background: Background) -> Arc<Readers> {
        Arc::new(Readers { net, background, idle: Mutex::default() })
    }

    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks `to`, which is at `addr`.
    pub(crate) async fn read(self: &Arc<Self>, to: impl Display, addr: &str, envelope: &Envelope) -> Result<Bulk> {
        let to = to.to_string();
        let broken = move |error: io::Error| {
            Error::new(Kind::Unknown, format!("the connection to node {to} for bytes in bulk broke: {error}"))
        };
        // A process without a cluster reads nothing in bulk; it would be refused.
        let cluster = envelope.cluster_id.as_ref().try_into().map_or(0, u128::from_be_bytes);
        let (reply, frames) = self.ask(addr, cluster, docent_proto::to_bytes(envelope), &broken).await?;
        let incoming = Incoming { frames, left: 0, addr: addr.into(), readers: self.clone() };
        let chunks: Chunks = stream::try_unfold(incoming, Incoming::next).map_err(broken).boxed();
        Ok(Bulk { head: wire::result(reply)?, chunks })
    }

    async fn ask(
        &self,
        addr: &str,
        cluster: u128,
        request: Bytes,
        broken: &impl Fn(io::Error) -> Error,
    ) -> Result<(Reply, Frames<Box<dyn Socket>>)> {
        // One that was kept may have been closed since. Reads may be repeated.
        loop {
            let kept = self.idle().get_mut(addr).and_then(Vec::pop);
            let Some(mut frames) = kept else { break };
            if let Ok(reply) = frames.ask(request.clone()).await {
                return Ok((reply, frames));
            }
        }
        let socket = self.background.run(self.net.connect(addr)).await.flatten();
        let socket =
            socket.map_err(|error| Error::new(Kind::Unavailable, format!("{addr} is unreachable: {error}")))?;
        let mut frames = Frames::of(socket);
        frames.socket.write_all(&[HELLO, &cluster.to_be_bytes()].concat()).await.map_err(broken)?;
        let reply = frames.ask(request).await.map_err(broken)?;
        Ok((reply, frames))
    }
}

impl Incoming {
    async fn next(mut self) -> io::Result<Option<(Bytes, Incoming)>> {
        if self.left == 0 {
            self.left = self.frames.length().await?;
        }
        if self.left == 0 {
            let Incoming { frames, addr, readers, .. } = self;
            // Without the room that it read into.
            let frames = Frames::of(frames.socket);
            readers.idle().entry(addr).or_default().push(frames);
            return Ok(None);
        }
        let some = self.frames.some(self.left).await?;
        self.left -= some.len();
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
            let (mut here, mut there) = (Frames::of(here), Frames::of(there));
            let send = async {
                here.send(Bytes::from_static(b"a request")).await.unwrap();
                here.send(Bytes::new()).await.unwrap();
                here.send(Bytes::from_static(b"more")).await.unwrap();
                drop(here);
            };
            let receive = async {
                assert_eq!(&there.frame(9).await.unwrap()[..], b"a request", "{room} bytes at a time");
                assert_eq!(there.length().await.unwrap(), 0);
                assert_eq!(there.length().await.unwrap(), 4);
                let mut more = Vec::new();
                while more.len() < 4 {
                    more.extend_from_slice(&there.some(4 - more.len()).await.unwrap());
                }
                assert_eq!(more, b"more");
                assert_eq!(there.length().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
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
            let refused = Frames::of(here).ask(Bytes::new()).await.unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
    }
}

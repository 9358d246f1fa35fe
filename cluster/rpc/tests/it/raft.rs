//! Raft's messages: votes and heartbeats have a connection of their own.

use crate::{PATIENCE, SERVER, serve_at};
use bytes::Bytes;
use docent_raft::{Member, MessageKind, Transport, TransportError};
use docent_rpc::{Identity, Peers, RaftTransport};
use docent_runtime::net::{Listen, Net, Socket, Tcp};
use docent_runtime::{Background, Supervisor};
use docent_types::ClusterId;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// The buffer capacity of a connection.
const ROOM_BYTES: usize = 64 << 10;

/// TCP on which every connection takes so many bytes and no more, and says when one is full.
struct Congested(watch::Sender<bool>);

struct Full {
    socket: Box<dyn Socket>,
    left: usize,
    is_full: watch::Sender<bool>,
}

impl Net for Congested {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        Tcp.listen(addr)
    }

    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let is_full = self.0.clone();
        let connected = Tcp.connect(addr);
        connected.map_ok(|socket| Box::new(Full { socket, left: ROOM_BYTES, is_full }) as Box<dyn Socket>).boxed()
    }
}

impl Socket for Full {
    fn moved_here(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        Ok(self)
    }
}

impl AsyncRead for Full {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl AsyncWrite for Full {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let room = bytes.len().min(self.left);
        if room == 0 && !bytes.is_empty() {
            self.is_full.send_replace(true);
            return Poll::Pending;
        }
        let written = Pin::new(&mut self.socket).poll_write(context, &bytes[..room]);
        if let Poll::Ready(Ok(count)) = written {
            self.left -= count;
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[tokio::test]
async fn a_heartbeat_does_not_wait_behind_log_entries_on_a_full_line() {
    let (_server, address, _) = serve_at("127.0.0.1:0", &Background::default()).await;
    let identity = Identity::default();
    identity.set_cluster(ClusterId(1)).unwrap();
    identity.learn(SERVER, &address);
    let (is_full, mut seen) = watch::channel(false);
    let peers = Peers::new(Arc::new(identity), Arc::new(Congested(is_full)), Background::default());
    let transport = RaftTransport::new(peers, Supervisor::new());
    let member = Member { replica: 1, node: SERVER.0, addr: address };
    let call = |kind, bytes| transport.call(&member, 1, kind, Bytes::from(vec![0; bytes]), PATIENCE);
    let heartbeat = async {
        seen.wait_for(|is_full| *is_full).await.unwrap();
        call(MessageKind::Heartbeat, 100).await
    };
    tokio::select! {
        entries = call(MessageKind::Append, 1 << 20) => panic!("the line took all: {entries:?}"),
        // The server hosts no raft groups: that it says so is an answer.
        heartbeat = heartbeat => assert!(matches!(heartbeat, Err(TransportError::Refused { .. })), "{heartbeat:?}"),
    }
}

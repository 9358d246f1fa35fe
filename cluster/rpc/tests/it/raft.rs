//! Tests that Raft's votes and heartbeats use a connection of their own.

use crate::{CLIENT, SERVER, TEST_TIMEOUT, member_identity, serve_at};
use bytes::Bytes;
use docent_raft::{GroupTransport, RaftMember, RaftMessageKind, TransportError};
use docent_rpc::{GrpcPeerClient, RaftTransport};
use docent_runtime::net::{NetworkListener, NetworkProvider, Socket, TcpNetwork};
use docent_runtime::{BackgroundRuntime, Supervisor};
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
const CAPACITY_BYTES: usize = 64 << 10;

/// A TCP network whose connections stall after [`CAPACITY_BYTES`], and which signals when one has stalled.
struct CongestedNetwork(watch::Sender<bool>);

struct CongestedSocket {
    socket: Box<dyn Socket>,
    remaining_bytes: usize,
    is_full: watch::Sender<bool>,
}

impl NetworkProvider for CongestedNetwork {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>> {
        TcpNetwork.listen(addr)
    }

    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let is_full = self.0.clone();
        let connected = TcpNetwork.connect(addr);
        connected
            .map_ok(|socket| {
                Box::new(CongestedSocket { socket, remaining_bytes: CAPACITY_BYTES, is_full }) as Box<dyn Socket>
            })
            .boxed()
    }
}

impl Socket for CongestedSocket {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        Ok(self)
    }
}

impl AsyncRead for CongestedSocket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl AsyncWrite for CongestedSocket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let writable_bytes = bytes.len().min(self.remaining_bytes);
        if writable_bytes == 0 && !bytes.is_empty() {
            self.is_full.send_replace(true);
            return Poll::Pending;
        }
        let written = Pin::new(&mut self.socket).poll_write(context, &bytes[..writable_bytes]);
        if let Poll::Ready(Ok(count)) = written {
            self.remaining_bytes -= count;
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
async fn a_heartbeat_does_not_wait_behind_log_entries_on_a_congested_link() {
    let (_server, address, _) = serve_at("127.0.0.1:0", &BackgroundRuntime::default()).await;
    let identity = member_identity(ClusterId(1), CLIENT);
    identity.set_address(SERVER, &address);
    let (is_full, mut seen) = watch::channel(false);
    let peers =
        GrpcPeerClient::new(Arc::new(identity), Arc::new(CongestedNetwork(is_full)), BackgroundRuntime::default());
    let transport = RaftTransport::new(peers, Supervisor::new());
    let member = RaftMember { replica: 1, node: SERVER.0, addr: address };
    let call = |kind, bytes| transport.call(&member, 1, kind, Bytes::from(vec![0; bytes]), TEST_TIMEOUT);
    let heartbeat = async {
        seen.wait_for(|is_full| *is_full).await.unwrap();
        call(RaftMessageKind::Heartbeat, 100).await
    };
    tokio::select! {
        entries = call(RaftMessageKind::Append, 1 << 20) => panic!("the append did not stall: {entries:?}"),
        // The server hosts no Raft groups, so a rejection shows that the heartbeat arrived.
        heartbeat = heartbeat => assert!(matches!(heartbeat, Err(TransportError::Rejected { .. })), "{heartbeat:?}"),
    }
}

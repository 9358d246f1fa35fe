//! A connection to the internal port whose first bytes have been inspected.

use bytes::Bytes;
use docent_runtime::ConnectionHandle;
use docent_runtime::listener::EvictableSocket;
use docent_runtime::net::Socket;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// An accepted connection that first replays the bytes that were read to classify it. It also implements tonic's
/// `Connected`, which the orphan rule forbids for the runtime's socket type.
pub(crate) struct AcceptedConnection {
    peeked_bytes: Bytes,
    socket: Box<dyn Socket>,
    connection: ConnectionHandle,
}

impl AcceptedConnection {
    /// Wraps a socket from which `peeked_bytes` have already been read.
    pub(crate) fn new(socket: EvictableSocket, peeked_bytes: Bytes) -> AcceptedConnection {
        let connection = socket.connection().clone();
        AcceptedConnection { peeked_bytes, socket: Box::new(socket), connection }
    }

    /// Returns the listener's handle for this connection.
    pub(crate) fn connection(&self) -> &ConnectionHandle {
        &self.connection
    }

    /// Moves the socket to the current runtime. See [`Socket::move_to_current_runtime`].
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
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.peeked_bytes.is_empty() {
            return Pin::new(&mut self.socket).poll_read(context, buffer);
        }
        let count = self.peeked_bytes.len().min(buffer.remaining());
        buffer.put_slice(&self.peeked_bytes.split_to(count));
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

//! A connection to the internal port whose TLS handshake has finished.

use crate::handler::Caller;
use docent_security::member_tls::MemberStream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// An accepted connection. It implements tonic's `Connected`, which attaches the [`Caller`] to each of its requests.
pub(crate) struct AcceptedConnection {
    socket: MemberStream,
}

impl AcceptedConnection {
    pub(crate) fn new(socket: MemberStream) -> AcceptedConnection {
        AcceptedConnection { socket }
    }

    /// Returns who is at the other end, as the handshake has established.
    pub(crate) fn caller(&self) -> Caller {
        self.socket.peer().map_or(Caller::Anonymous, Caller::Member)
    }

    /// Moves the socket to the current runtime, which then drives its I/O.
    pub(crate) fn move_to_current_runtime(self) -> io::Result<AcceptedConnection> {
        self.socket.move_to_current_runtime().map(AcceptedConnection::new)
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller()
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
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

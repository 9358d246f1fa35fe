//! An established TLS connection, which fails once its peer is no longer accepted.

use super::verifier::PeerIdentity;
use docent_runtime::net::Socket;
use docent_types::NodeId;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsStream;

/// The socket beneath TLS. rustls reads 4 KiB at a time, so without a buffer a large message takes many system calls.
pub(super) type BufferedSocket = BufReader<Box<dyn Socket>>;
const READ_BUFFER_BYTES: usize = 64 << 10;

pub(super) fn buffered(socket: Box<dyn Socket>) -> BufferedSocket {
    BufReader::with_capacity(READ_BUFFER_BYTES, socket)
}

/// The handle through which a connection to a member is closed from outside.
pub(super) struct ConnectionCloser {
    pub(super) peer: PeerIdentity,
    close_at: Mutex<Option<Instant>>,
    waker: AtomicWaker,
}

impl ConnectionCloser {
    pub(super) fn new(peer: PeerIdentity) -> ConnectionCloser {
        ConnectionCloser { peer, close_at: Mutex::default(), waker: AtomicWaker::new() }
    }

    /// Makes reads and writes fail after `delay`, unless they are to fail earlier already.
    pub(super) fn close_after(&self, delay: Duration) {
        let requested = Instant::now() + delay;
        let mut close_at = self.close_at.lock();
        *close_at = Some(close_at.map_or(requested, |earlier| earlier.min(requested)));
        drop(close_at);
        self.waker.wake();
    }
}

/// A TLS connection on an internal port. Written bytes may stay in its buffer until it is flushed. One task at a time
/// may use it.
pub struct MemberStream {
    tls: Box<TlsStream<BufferedSocket>>,
    /// `None` if the peer has shown no member certificate.
    control: Option<Arc<ConnectionCloser>>,
    close_timer: Option<Pin<Box<Sleep>>>,
}

impl MemberStream {
    pub(super) fn new(tls: TlsStream<BufferedSocket>, control: Option<Arc<ConnectionCloser>>) -> MemberStream {
        MemberStream { tls: Box::new(tls), control, close_timer: None }
    }

    /// Returns the id in the peer's member certificate, or `None` if it has shown none.
    pub fn peer(&self) -> Option<NodeId> {
        self.control.as_ref().map(|control| control.peer.node)
    }

    /// Returns true if the connection is about to be closed, and should get no new request.
    pub fn is_closing(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.close_at.lock().is_some())
    }

    /// Moves the socket to the current runtime. See [`Socket::move_to_current_runtime`].
    pub fn move_to_current_runtime(mut self) -> io::Result<MemberStream> {
        let slot = self.tls.get_mut().0.get_mut();
        let socket = std::mem::replace(slot, Box::new(tokio::io::empty()));
        *slot = socket.move_to_current_runtime()?;
        Ok(self)
    }

    /// Fails if the connection has been closed. Otherwise arranges that the task is woken when it is.
    fn check_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(control) = &self.control else { return Ok(()) };
        control.waker.register(context.waker());
        let Some(close_at) = *control.close_at.lock() else { return Ok(()) };
        let timer = self.close_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(close_at)));
        if Instant::now() < close_at && timer.as_mut().poll(context).is_pending() {
            return Ok(());
        }
        let message = format!("member {} was removed, or the CA of its certificate was retired", control.peer.node);
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, message))
    }
}

impl AsyncRead for MemberStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        // One read returns one TLS record of at most 16 KiB. Taking all that have arrived saves the callers work.
        let initial_bytes = buffer.filled().len();
        while buffer.remaining() > 0 {
            let filled_bytes = buffer.filled().len();
            match Pin::new(&mut self.tls).poll_read(context, buffer) {
                Poll::Ready(Ok(())) if buffer.filled().len() > filled_bytes => {}
                _ if filled_bytes > initial_bytes => break,
                // A process that exits sends no TLS alert. The protocols above frame their messages, so they notice a
                // truncation themselves.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                other => return other,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MemberStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_shutdown(context)
    }
}

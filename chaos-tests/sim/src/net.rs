//! Implements the runtime's network traits on turmoil's TCP streams, applying the faults stored in [`NetworkLinks`].

use crate::links::{LinkDirection, MachineState, NetworkLinks};
use docent_runtime::net::{NetworkListener, NetworkProvider, Socket};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use turmoil::net::{TcpListener, TcpStream};

/// The maximum size of one read.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum size of one read on a rate-limited link. It is small so that one connection cannot starve the others.
const RATE_LIMITED_CHUNK_BYTES: usize = 2 << 10;
/// The time until a connection is refused, which is one round trip.
const REFUSAL_DELAY: Duration = Duration::from_millis(2);

/// One host's access to the simulated network.
#[derive(Clone)]
pub struct SimNet {
    local_ip: IpAddr,
    links: NetworkLinks,
}

impl SimNet {
    /// Creates the network interface of the host with this address.
    pub fn new(local_ip: IpAddr, links: NetworkLinks) -> SimNet {
        SimNet { local_ip, links }
    }

    async fn open(self, addr: String) -> io::Result<Box<dyn Socket>> {
        let peer_addr: SocketAddr =
            addr.parse().map_err(|_| io::Error::other(format!("{addr} is not a socket address")))?;
        let outgoing = (self.local_ip, peer_addr.ip());
        let incoming = (peer_addr.ip(), self.local_ip);
        std::future::poll_fn(|cx| {
            // `&` does not short-circuit, so the waker is registered for both directions.
            let is_open = self.links.can_deliver(outgoing, cx.waker()) & self.links.can_deliver(incoming, cx.waker());
            if is_open { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        tokio::time::sleep(self.links.sample_delay(outgoing) + self.links.sample_delay(incoming)).await; // simulated: injected network latency
        if self.links.machine(peer_addr.ip()) != MachineState::Up || self.links.is_refused(outgoing) {
            tokio::time::sleep(REFUSAL_DELAY).await; // simulated: the round trip of a refused connection
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let stream = TcpStream::connect(peer_addr).await?;
        Ok(Box::new(SimSocket::new(stream, self.links.clone(), self.local_ip, peer_addr, outgoing)))
    }
}

impl NetworkProvider for SimNet {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>> {
        let net = self.clone();
        let addr = addr.to_owned();
        async move {
            let requested: SocketAddr =
                addr.parse().map_err(|_| io::Error::other(format!("{addr} is not a socket address")))?;
            let listener = TcpListener::bind(("0.0.0.0", requested.port())).await?;
            let address = SocketAddr::new(net.local_ip, listener.local_addr()?.port());
            Ok(Box::new(SimListener { listener, address, links: net.links }) as Box<dyn NetworkListener>)
        }
        .boxed()
    }

    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        self.clone().open(addr.to_owned()).boxed()
    }
}

struct SimListener {
    listener: TcpListener,
    address: SocketAddr,
    links: NetworkLinks,
}

impl NetworkListener for SimListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>> {
        async {
            let (stream, from) = self.listener.accept().await?;
            let local_ip = self.address.ip();
            let socket = SimSocket::new(stream, self.links.clone(), local_ip, from, (from.ip(), local_ip));
            Ok((Box::new(socket) as Box<dyn Socket>, from))
        }
        .boxed()
    }
}

/// A TCP stream whose incoming bytes are held back while their link is partitioned, delayed or busy.
struct SimSocket {
    stream: TcpStream,
    links: NetworkLinks,
    incoming: LinkDirection,
    /// The direction in which the connection was opened.
    opened_direction: LinkDirection,
    endpoint_id: u64,
    /// The local and remote port, for the trace.
    ports: (u16, u16),
    generation: u64,
    /// Bytes received from turmoil that are still delayed or have not been read yet.
    buffered: Vec<u8>,
    delay: Option<Pin<Box<Sleep>>>,
}

impl SimSocket {
    fn new(
        stream: TcpStream,
        links: NetworkLinks,
        local_ip: IpAddr,
        peer_addr: SocketAddr,
        opened_direction: LinkDirection,
    ) -> SimSocket {
        let incoming = (peer_addr.ip(), local_ip);
        let ports = (stream.local_addr().map_or(0, |addr| addr.port()), peer_addr.port());
        let generation = links.connection_generation(opened_direction);
        let endpoint_id = links.new_endpoint_id();
        SimSocket {
            stream,
            links,
            incoming,
            opened_direction,
            endpoint_id,
            ports,
            generation,
            buffered: Vec::new(),
            delay: None,
        }
    }

    fn ensure_not_reset(&self) -> io::Result<()> {
        if self.links.connection_generation(self.opened_direction) == self.generation {
            Ok(())
        } else {
            Err(io::ErrorKind::ConnectionReset.into())
        }
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        self.links.remove_endpoint(self.endpoint_id);
    }
}

impl Socket for SimSocket {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        // A simulated host has only one runtime, so the socket does not need to move.
        Ok(self)
    }
}

impl AsyncRead for SimSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.ensure_not_reset()?;
        if !self.links.can_deliver(self.incoming, cx.waker()) {
            return Poll::Pending;
        }
        if self.buffered.is_empty() {
            let is_rate_limited = self.links.is_rate_limited(self.incoming);
            let max_bytes = if is_rate_limited { RATE_LIMITED_CHUNK_BYTES } else { CHUNK_BYTES };
            let mut chunk = vec![0; max_bytes.min(buf.remaining().max(1))];
            let mut chunk_buf = ReadBuf::new(&mut chunk);
            let read = Pin::new(&mut self.stream).poll_read(cx, &mut chunk_buf);
            if read.is_pending() {
                self.links.wake_on_reset(self.endpoint_id, cx.waker());
            }
            ready!(read)?;
            let received = chunk_buf.filled().len();
            chunk.truncate(received);
            if received == 0 {
                return Poll::Ready(Ok(()));
            }
            self.buffered = chunk;
            let mut delay = self.links.sample_delay(self.incoming);
            if is_rate_limited {
                delay +=
                    self.links.transmission_time(self.incoming, received, turmoil::sim_elapsed().unwrap_or_default());
            }
            self.delay = (!delay.is_zero()).then(|| Box::pin(tokio::time::sleep(delay))); // simulated: injected network latency
        }
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        let count = self.buffered.len().min(buf.remaining());
        buf.put_slice(&self.buffered[..count]);
        self.buffered.drain(..count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.ensure_not_reset()?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        let (to, from) = self.incoming;
        let hash = blake3::hash(&buf[..written]).to_hex();
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let (local_port, peer_port) = self.ports;
        self.links.trace().record(
            now,
            "sent",
            format_args!("{from}:{local_port} {to}:{peer_port} {written} bytes {}", &hash[..12]),
        );
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

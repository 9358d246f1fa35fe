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
    pub fn new(here: IpAddr, links: NetworkLinks) -> SimNet {
        SimNet { local_ip: here, links }
    }

    async fn open(self, addr: String) -> io::Result<Box<dyn Socket>> {
        let there: SocketAddr = addr.parse().map_err(|_| io::Error::other(format!("{addr} is no address")))?;
        let out = (self.local_ip, there.ip());
        let back = (there.ip(), self.local_ip);
        std::future::poll_fn(|cx| {
            // `&` does not short-circuit, so the waker is registered for both directions.
            let passes = self.links.can_deliver(out, cx.waker()) & self.links.can_deliver(back, cx.waker());
            if passes { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        tokio::time::sleep(self.links.sample_delay(out) + self.links.sample_delay(back)).await; // simulated: injected network latency
        if self.links.machine(there.ip()) != MachineState::Up || self.links.is_refused(out) {
            tokio::time::sleep(REFUSAL_DELAY).await; // simulated: the round trip of a refused connection
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let stream = TcpStream::connect(there).await?;
        Ok(Box::new(SimSocket::new(stream, self.links.clone(), self.local_ip, there, out)))
    }
}

impl NetworkProvider for SimNet {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>> {
        let net = self.clone();
        let addr = addr.to_owned();
        async move {
            let asked: SocketAddr = addr.parse().map_err(|_| io::Error::other(format!("{addr} is no address")))?;
            let listener = TcpListener::bind(("0.0.0.0", asked.port())).await?;
            let at = SocketAddr::new(net.local_ip, listener.local_addr()?.port());
            Ok(Box::new(SimListener { listener, address: at, links: net.links }) as Box<dyn NetworkListener>)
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
            let here = self.address.ip();
            let linked = SimSocket::new(stream, self.links.clone(), here, from, (from.ip(), here));
            Ok((Box::new(linked) as Box<dyn Socket>, from))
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
    fn new(stream: TcpStream, links: NetworkLinks, here: IpAddr, there: SocketAddr, made: LinkDirection) -> SimSocket {
        let incoming = (there.ip(), here);
        let ports = (stream.local_addr().map_or(0, |addr| addr.port()), there.port());
        let age = links.connection_generation(made);
        let end = links.new_endpoint_id();
        SimSocket {
            stream,
            links,
            incoming,
            opened_direction: made,
            endpoint_id: end,
            ports,
            generation: age,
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
            let has_rate = self.links.is_rate_limited(self.incoming);
            let most = if has_rate { RATE_LIMITED_CHUNK_BYTES } else { CHUNK_BYTES };
            let mut chunk = vec![0; most.min(buf.remaining().max(1))];
            let mut into = ReadBuf::new(&mut chunk);
            let read = Pin::new(&mut self.stream).poll_read(cx, &mut into);
            if read.is_pending() {
                self.links.wake_on_reset(self.endpoint_id, cx.waker());
            }
            ready!(read)?;
            let came = into.filled().len();
            chunk.truncate(came);
            if came == 0 {
                return Poll::Ready(Ok(()));
            }
            self.buffered = chunk;
            let mut late = self.links.sample_delay(self.incoming);
            if has_rate {
                late += self.links.transmission_time(self.incoming, came, turmoil::sim_elapsed().unwrap_or_default());
            }
            self.delay = (!late.is_zero()).then(|| Box::pin(tokio::time::sleep(late))); // simulated: injected network latency
        }
        if let Some(late) = &mut self.delay {
            ready!(late.as_mut().poll(cx));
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
        let at = turmoil::sim_elapsed().unwrap_or_default();
        let (here, there) = self.ports;
        self.links.trace().record(
            at,
            "sent",
            format_args!("{from}:{here} {to}:{there} {written} bytes {}", &hash[..12]),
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

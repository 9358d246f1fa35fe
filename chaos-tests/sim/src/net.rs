//! Implements the runtime's network traits on turmoil's TCP streams, applying the faults stored in [`NetworkLinks`].

use crate::links::{Links, Machine, Way};
use docent_runtime::net::{Listen, Net, Socket};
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
const PIECE_BYTES: usize = 2 << 10;
/// The time until a connection is refused, which is one round trip.
const REFUSED_AFTER: Duration = Duration::from_millis(2);

/// One host's access to the simulated network.
#[derive(Clone)]
pub struct SimNet {
    here: IpAddr,
    links: Links,
}

impl SimNet {
    /// Creates the network interface of the host with this address.
    pub fn new(here: IpAddr, links: Links) -> SimNet {
        SimNet { here, links }
    }

    async fn open(self, addr: String) -> io::Result<Box<dyn Socket>> {
        let there: SocketAddr = addr.parse().map_err(|_| io::Error::other(format!("{addr} is no address")))?;
        let (out, back) = ((self.here, there.ip()), (there.ip(), self.here));
        std::future::poll_fn(|cx| {
            // `&` does not short-circuit, so the waker is registered for both directions.
            let passes = self.links.passes(out, cx.waker()) & self.links.passes(back, cx.waker());
            if passes { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        tokio::time::sleep(self.links.lateness(out) + self.links.lateness(back)).await; // simulated: the delay that is the fault
        if self.links.machine(there.ip()) != Machine::Up || self.links.is_refused(out) {
            tokio::time::sleep(REFUSED_AFTER).await; // simulated: what a refusal takes on the wire
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let stream = TcpStream::connect(there).await?;
        Ok(Box::new(Linked::new(stream, self.links.clone(), self.here, there, out)))
    }
}

impl Net for SimNet {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        let (net, addr) = (self.clone(), addr.to_owned());
        async move {
            let asked: SocketAddr = addr.parse().map_err(|_| io::Error::other(format!("{addr} is no address")))?;
            let listener = TcpListener::bind(("0.0.0.0", asked.port())).await?;
            let at = SocketAddr::new(net.here, listener.local_addr()?.port());
            Ok(Box::new(Door { listener, at, links: net.links }) as Box<dyn Listen>)
        }
        .boxed()
    }

    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        self.clone().open(addr.to_owned()).boxed()
    }
}

struct Door {
    listener: TcpListener,
    at: SocketAddr,
    links: Links,
}

impl Listen for Door {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.at)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>> {
        async {
            let (stream, from) = self.listener.accept().await?;
            let here = self.at.ip();
            let linked = Linked::new(stream, self.links.clone(), here, from, (from.ip(), here));
            Ok((Box::new(linked) as Box<dyn Socket>, from))
        }
        .boxed()
    }
}

/// A TCP stream whose incoming bytes are held back while their link is partitioned, delayed or busy.
struct Linked {
    stream: TcpStream,
    links: Links,
    incoming: Way,
    /// The direction in which the connection was opened.
    made: Way,
    end: u64,
    /// The local and remote port, for the trace.
    ports: (u16, u16),
    age: u64,
    /// Bytes received from turmoil that are still delayed or have not been read yet.
    held: Vec<u8>,
    late: Option<Pin<Box<Sleep>>>,
}

impl Linked {
    fn new(stream: TcpStream, links: Links, here: IpAddr, there: SocketAddr, made: Way) -> Linked {
        let incoming = (there.ip(), here);
        let ports = (stream.local_addr().map_or(0, |addr| addr.port()), there.port());
        let (age, end) = (links.age(made), links.new_end());
        Linked { stream, links, incoming, made, end, ports, age, held: Vec::new(), late: None }
    }

    fn check(&self) -> io::Result<()> {
        if self.links.age(self.made) == self.age { Ok(()) } else { Err(io::ErrorKind::ConnectionReset.into()) }
    }
}

impl Drop for Linked {
    fn drop(&mut self) {
        self.links.forget_end(self.end);
    }
}

impl Socket for Linked {
    fn moved_here(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        // A simulated host has only one runtime, so the socket does not need to move.
        Ok(self)
    }
}

impl AsyncRead for Linked {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        if !self.links.passes(self.incoming, cx.waker()) {
            return Poll::Pending;
        }
        if self.held.is_empty() {
            let has_rate = self.links.has_rate(self.incoming);
            let most = if has_rate { PIECE_BYTES } else { CHUNK_BYTES };
            let mut chunk = vec![0; most.min(buf.remaining().max(1))];
            let mut into = ReadBuf::new(&mut chunk);
            let read = Pin::new(&mut self.stream).poll_read(cx, &mut into);
            if read.is_pending() {
                self.links.wait_broken(self.end, cx.waker());
            }
            ready!(read)?;
            let came = into.filled().len();
            chunk.truncate(came);
            if came == 0 {
                return Poll::Ready(Ok(()));
            }
            self.held = chunk;
            let mut late = self.links.lateness(self.incoming);
            if has_rate {
                late += self.links.transmission(self.incoming, came, turmoil::sim_elapsed().unwrap_or_default());
            }
            self.late = (!late.is_zero()).then(|| Box::pin(tokio::time::sleep(late))); // simulated: the delay that is the fault
        }
        if let Some(late) = &mut self.late {
            ready!(late.as_mut().poll(cx));
            self.late = None;
        }
        let count = self.held.len().min(buf.remaining());
        buf.put_slice(&self.held[..count]);
        self.held.drain(..count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Linked {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        let (to, from) = self.incoming;
        let hash = blake3::hash(&buf[..written]).to_hex();
        let at = turmoil::sim_elapsed().unwrap_or_default();
        let (here, there) = self.ports;
        self.links.trace().note(at, "sent", format_args!("{from}:{here} {to}:{there} {written} bytes {}", &hash[..12]));
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

//! The network seam: streams between addresses, and the machine's own TCP behind it. A simulation brings another.

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// One connection: bytes in order, both ways.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    /// The same connection, watched from now on by the runtime that this is called on, whichever did so before.
    ///
    /// # Errors
    /// What the operating system says.
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>>;
}

impl Socket for TcpStream {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        Ok(Box::new(TcpStream::from_std(self.into_std()?)?))
    }
}

/// Takes connections at one address.
pub trait NetworkListener: Send + Sync + 'static {
    /// The address, with the port that was given where 0 was asked for.
    ///
    /// # Errors
    /// What the operating system says.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// The next connection and where it comes from. May be dropped and called again.
    ///
    /// # Errors
    /// What the operating system says; the listener goes on.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>>;
}

/// A network. Small messages are sent at once.
pub trait NetworkProvider: Send + Sync + 'static {
    /// Listens at `addr`, an IP address and a port.
    ///
    /// # Errors
    /// `AddrInUse`, and what else the operating system says.
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>>;

    /// Connects to `addr`, `host:port`. Bounded by the caller.
    ///
    /// # Errors
    /// What the operating system says.
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;
}

/// TCP of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNetwork;

impl NetworkProvider for TcpNetwork {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>> {
        let bound = TcpListener::bind(addr.to_owned());
        bound.map_ok(|listener| Box::new(listener) as Box<dyn NetworkListener>).boxed()
    }

    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        TcpStream::connect(addr.to_owned()).map(|socket| with_nodelay(socket?)).boxed()
    }
}

impl NetworkListener for TcpListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>> {
        let accepted = async {
            let (socket, from) = TcpListener::accept(self).await?;
            Ok((with_nodelay(socket)?, from))
        };
        accepted.boxed()
    }
}

/// Without this p99 of a small call is 44 ms, on whichever side it is missing.
fn with_nodelay(socket: TcpStream) -> io::Result<Box<dyn Socket>> {
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}

/// Whether a request's `Host`, with or without a port, can be this machine's own name: an address, or a name without a dot. A page on the web can make
/// names of its own point to this machine, and then calls it by them.
pub fn is_local_host_name(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    address.parse::<IpAddr>().is_ok() || !name.contains('.') || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn what_is_sent_arrives_on_the_other_side() {
        let mut listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (accepted, connected) = tokio::join!(listener.accept(), TcpNetwork.connect(&addr.to_string()));
        let ((mut there, _), mut here) = (accepted.unwrap(), connected.unwrap());
        here.write_all(b"hello").await.unwrap();
        let mut bytes = [0; 5];
        there.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"hello");
        assert_eq!(TcpNetwork.listen(&addr.to_string()).await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_name_of_somebody_else_is_told_from_our_own() {
        for own in ["127.0.0.1:7501", "127.0.0.1", "[::1]:7501", "localhost:7501", "docent", "app.localhost:1"] {
            assert!(is_local_host_name(own), "{own}");
        }
        for other in ["evil.example", "evil.example:7501", "127.0.0.1.evil.example:7501", "localhost.evil.example"] {
            assert!(!is_local_host_name(other), "{other}");
        }
    }
}

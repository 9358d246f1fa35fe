//! Traits for listening and connecting, and their TCP implementation. The simulation provides its own implementation.

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

/// The most connections that wait to be accepted, unless `net.core.somaxconn` is lower. The kernel ignores further
/// attempts, which clients repeat only after a second. With tokio's 128, that happens whenever a large pool connects.
const LISTEN_BACKLOG: u32 = 4_096;

/// An ordered, bidirectional byte stream.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    /// Deregisters the socket from its tokio runtime and registers it with the current one, which then drives its I/O.
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>>;
}

impl Socket for TcpStream {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        Ok(Box::new(TcpStream::from_std(self.into_std()?)?))
    }
}

/// A socket without a peer. It holds the place of a socket that is being moved out of a wrapper.
impl Socket for tokio::io::Empty {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        Ok(self)
    }
}

/// Accepts connections at one address.
pub trait NetworkListener: Send + Sync + 'static {
    /// Returns the bound address. If port 0 was requested, it has the port that was assigned.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Accepts the next connection and returns it with the peer's address. It must be cancel safe.
    ///
    /// # Errors
    /// Returns the operating system's error. The listener remains usable.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>>;
}

/// Creates listeners and outgoing connections. Its sockets must send small messages without delay (`TCP_NODELAY`).
///
/// ```no_run
/// use docent_runtime::net::{NetworkProvider, Socket};
///
/// async fn connect_to_self(network: &dyn NetworkProvider) -> std::io::Result<Box<dyn Socket>> {
///     let listener = network.listen("127.0.0.1:0").await?;
///     let addr = listener.local_addr()?.to_string();
///     network.connect(&addr).await
/// }
/// ```
pub trait NetworkProvider: Send + Sync + 'static {
    /// Listens at `addr`, an IP address and a port.
    ///
    /// # Errors
    /// Returns `AddrInUse` if the port is taken, or another error of the operating system.
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>>;

    /// Connects to `addr`, given as `host:port`. There is no timeout, so the caller must apply one.
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;
}

/// The operating system's TCP stack.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNetwork;

impl NetworkProvider for TcpNetwork {
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn NetworkListener>>> {
        let bound = resolve_and_listen(addr.to_owned());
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
            let (socket, peer_addr) = TcpListener::accept(self).await?;
            Ok((with_nodelay(socket)?, peer_addr))
        };
        accepted.boxed()
    }
}

/// Listens at the first address of `addr` that can be bound.
async fn resolve_and_listen(addr: String) -> io::Result<TcpListener> {
    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "the host name has no address");
    for resolved in lookup_host(addr).await? {
        match listen_with_backlog(resolved) {
            Ok(listener) => return Ok(listener),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn listen_with_backlog(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted process must not have to wait until its old connections have expired.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Disables Nagle's algorithm. If either side leaves it on, the p99 latency of a small call is 44 ms.
fn with_nodelay(socket: TcpStream) -> io::Result<Box<dyn Socket>> {
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}

/// Returns the host of `host:port`, or `None` unless the port is 1 to 65535 and the host is a name, an IPv4 address or
/// an IPv6 address in brackets.
pub fn parse_host(addr: &str) -> Option<&str> {
    let (host, port) = addr.rsplit_once(':')?;
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    let is_name = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_host = is_name || addr.parse::<SocketAddr>().is_ok();
    (is_host && is_port).then_some(host)
}

/// Returns true if an HTTP `Host` header, with or without a port, is an IP address, `localhost`, or a name under
/// `.localhost`.
///
/// Rejecting other hosts prevents DNS rebinding, in which a web page points its own name at this machine to call it.
/// That includes names without a dot, which any device on the local network can claim.
pub fn is_local_host_name(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let last_label = name.rsplit('.').next().unwrap_or(name);
    address.parse::<IpAddr>().is_ok() || last_label.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn hundreds_of_clients_can_connect_before_the_first_is_accepted() {
        let Ok(kernel_limit) = std::fs::read_to_string("/proc/sys/net/core/somaxconn") else { return };
        let client_count = kernel_limit.trim().parse::<usize>().unwrap().min(500);
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let timeout = std::time::Duration::from_secs(30);
        for _ in 0..client_count {
            // A connection keeps its place in the backlog after the client has closed it.
            std::net::TcpStream::connect_timeout(&addr, timeout).expect("the backlog should have room");
        }
    }

    #[tokio::test]
    async fn sent_bytes_arrive_at_the_peer() {
        let mut listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (accepted, connected) = tokio::join!(listener.accept(), TcpNetwork.connect(&addr.to_string()));
        let (mut server, _) = accepted.unwrap();
        let mut client = connected.unwrap();
        client.write_all(b"hello").await.unwrap();
        let mut bytes = [0; 5];
        server.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"hello");
        assert_eq!(TcpNetwork.listen(&addr.to_string()).await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn an_address_has_a_name_or_an_ip_address_and_a_port() {
        for (addr, host) in [("node-0.docent.:1", "node-0.docent."), ("10.0.0.1:1", "10.0.0.1"), ("[::1]:1", "[::1]")] {
            assert_eq!(parse_host(addr), Some(host));
        }
        for addr in ["", ":1", "node", "node:0", "node:65536", "::1:1", "https://node:1", "a:1 b:1"] {
            assert_eq!(parse_host(addr), None, "{addr}");
        }
    }

    #[test]
    fn local_host_names_are_distinguished_from_foreign_ones() {
        for own in ["127.0.0.1:7501", "127.0.0.1", "[::1]:7501", "localhost:7501", "LOCALHOST", "app.localhost:1"] {
            assert!(is_local_host_name(own), "{own}");
        }
        for other in [
            "printer",
            "notlocalhost:1",
            "evil.example",
            "evil.example:7501",
            "127.0.0.1.evil.example:7501",
            "localhost.evil.example",
        ] {
            assert!(!is_local_host_name(other), "{other}");
        }
    }
}

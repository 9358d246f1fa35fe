//! The connections of one listening port. Guests are counted: at most so many at once, and the one that has done nothing for longest makes room for the
//! next. A connection that proves to be a member's is no guest any more. Nothing that goes wrong with a connection ends the port.

use crate::net::{NetworkListener, Socket};
use crate::recent_alerts::RecentAlerts;
use futures::task::AtomicWaker;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The interval between sweeps for expired connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The time an evicted connection gets to close before another is evicted.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_millis(50);
/// Pause after a connection could not be taken for want of descriptors or memory.
const ACCEPT_ERROR_BACKOFF: Duration = Duration::from_millis(100);
/// The least time between two log lines about the same trouble.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A connection without a single request counts as idle for so many times longer than one that had some.
const UNUSED_IDLE_FACTOR: u64 = 64;

/// Limits on a port's guest connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Their number at once, at least 1.
    pub max_client_connections: usize,
    /// Time from the connection to its first request.
    pub first_request_timeout: Duration,
    /// Time without a request and without a byte in either direction.
    pub idle_timeout: Duration,
}

/// A listener with its connections.
pub struct LimitedListener {
    name: &'static str,
    listener: Box<dyn NetworkListener>,
    limits: ConnectionLimits,
    recent_alerts: Option<(RecentAlerts, &'static str)>,
    connections: Arc<ClientConnections>,
    next_id: u64,
    last_sweep: Instant,
    last_logged: Option<Instant>,
}

struct ClientConnections {
    started: Instant,
    by_id: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    connection_closed: Notify,
}

struct ConnectionState {
    id: u64,
    connections: Arc<ClientConnections>,
    /// Milliseconds since the port was opened, as the two below.
    opened_ms: u64,
    /// The last byte.
    last_io_ms: AtomicU64,
    /// The last request's begin or end.
    last_request_ms: AtomicU64,
    active_requests: AtomicUsize,
    has_sent_request: AtomicBool,
    is_evicted: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// A handle on one connection, for whoever serves it.
#[derive(Clone)]
pub struct ConnectionHandle(Arc<ConnectionState>);

/// As long as it lives, the server has something to do for the connection, which is not idle then.
pub struct BusyGuard(ConnectionHandle);

/// The socket of a connection, which fails once the connection is cut.
pub struct EvictableSocket {
    socket: Box<dyn Socket>,
    slot: ConnectionSlot,
}

/// Leaves the port when it is dropped.
struct ConnectionSlot(ConnectionHandle);

impl std::fmt::Debug for LimitedListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Port").field("name", &self.name).field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ConnectionHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Connection").field(&self.0.id).finish()
    }
}

impl ClientConnections {
    fn by_id(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ConnectionState>>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl LimitedListener {
    /// Takes connections from `listener`; `name` is for logs and metrics.
    pub fn new(name: &'static str, listener: Box<dyn NetworkListener>, limits: ConnectionLimits) -> LimitedListener {
        let started = Instant::now();
        let guests = Arc::new(ClientConnections { started, by_id: Mutex::default(), connection_closed: Notify::new() });
        LimitedListener {
            name,
            listener,
            limits,
            recent_alerts: None,
            connections: guests,
            next_id: 0,
            last_sweep: started,
            last_logged: None,
        }
    }

    /// Notes in `hits`, as `setting`, when all connections are taken.
    #[must_use]
    pub fn with_alerts(self, hits: RecentAlerts, setting: &'static str) -> LimitedListener {
        LimitedListener { recent_alerts: Some((hits, setting)), ..self }
    }

    /// The address, with the port that was given where 0 was asked for.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The next connection, once there is room for it. May be dropped and called again.
    pub async fn accept(&mut self) -> EvictableSocket {
        loop {
            if self.last_sweep.elapsed() >= SWEEP_INTERVAL {
                self.sweep();
            }
            if self.connections.by_id().len() >= self.limits.max_client_connections.max(1) {
                self.evict_idlest().await;
                continue;
            }
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = tokio::time::sleep(SWEEP_INTERVAL) => continue, // whoever is over time goes even if nobody comes
            };
            match accepted {
                Ok((socket, _)) => return self.register(socket),
                Err(error) if is_client_error(error.kind()) => {}
                Err(error) => self.handle_accept_error(&error).await,
            }
        }
    }

    fn register(&mut self, socket: Box<dyn Socket>) -> EvictableSocket {
        self.next_id += 1;
        let now_ms = self.connections.now_ms();
        let state = Arc::new(ConnectionState {
            id: self.next_id,
            connections: self.connections.clone(),
            opened_ms: now_ms,
            last_io_ms: AtomicU64::new(now_ms),
            last_request_ms: AtomicU64::new(now_ms),
            active_requests: AtomicUsize::new(0),
            has_sent_request: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let count = {
            let mut guests = self.connections.by_id();
            guests.insert(state.id, state.clone());
            guests.len()
        };
        metrics::gauge!("docent_connections", "port" => self.name).set(count as f64);
        EvictableSocket { socket, slot: ConnectionSlot(ConnectionHandle(state)) }
    }

    /// Cuts the guest that has been idle for longest, and waits until one has left.
    async fn evict_idlest(&mut self) {
        let (is_leaving, idlest) = {
            let guests = self.connections.by_id();
            let now_ms = self.connections.now_ms();
            let idle = guests.values().filter(|guest| guest.active_requests.load(Relaxed) == 0);
            let idlest = idle.max_by_key(|guest| guest.idle_timeout_ms(now_ms)).cloned();
            (guests.values().any(|guest| guest.is_evicted.load(Relaxed)), idlest)
        };
        if let Some((hits, setting)) = &self.recent_alerts {
            hits.record_limit_reached(setting);
        }
        if let Some(idlest) = idlest.filter(|_| !is_leaving) {
            self.evict(&idlest, "full");
            if self.should_log() {
                let (port, guests_max) = (self.name, self.limits.max_client_connections);
                tracing::info!(port, guests_max, "all connections are taken: the idle ones make room for new ones");
            }
        }
        // Nobody is idle, or who was cut does not get to run: looked at again after a while.
        let _late = tokio::time::timeout(EVICTION_GRACE_PERIOD, self.connections.connection_closed.notified()).await;
    }

    /// The operating system has no descriptor or no memory for a connection.
    async fn handle_accept_error(&mut self, error: &io::Error) {
        if self.should_log() {
            tracing::warn!(port = self.name, %error, "connections cannot be taken; raise the limit of open files (ulimit -n)");
        }
        self.evict_idlest().await;
        tokio::time::sleep(ACCEPT_ERROR_BACKOFF).await; // what lacks comes back when others end
    }

    fn should_log(&mut self) -> bool {
        let may = self.last_logged.is_none_or(|told| told.elapsed() >= MIN_LOG_INTERVAL);
        if may {
            self.last_logged = Some(Instant::now());
        }
        may
    }

    fn sweep(&mut self) {
        self.last_sweep = Instant::now();
        let now_ms = self.connections.now_ms();
        let over: Vec<_> =
            self.connections.by_id().values().filter_map(|guest| guest.expiry_reason(now_ms, &self.limits)).collect();
        over.iter().for_each(|(guest, why)| self.evict(guest, why));
        metrics::gauge!("docent_connections", "port" => self.name).set(self.connections.by_id().len() as f64);
    }

    fn evict(&self, guest: &Arc<ConnectionState>, reason: &'static str) {
        metrics::counter!("docent_connections_evicted_total", "port" => self.name, "reason" => reason).increment(1);
        ConnectionHandle(guest.clone()).close();
    }
}

/// Whether the client alone is the reason.
fn is_client_error(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, NotConnected};
    matches!(kind, ConnectionAborted | ConnectionRefused | ConnectionReset | NotConnected)
}

impl ConnectionState {
    fn idle_timeout_ms(&self, now_ms: u64) -> u64 {
        let idle_timeout_ms = 1 + now_ms.saturating_sub(self.last_request_ms.load(Relaxed));
        if self.has_sent_request.load(Relaxed) {
            idle_timeout_ms
        } else {
            idle_timeout_ms.saturating_mul(UNUSED_IDLE_FACTOR)
        }
    }

    /// Returns the connection and the reason if it has timed out.
    fn expiry_reason(
        self: &Arc<ConnectionState>,
        now_ms: u64,
        limits: &ConnectionLimits,
    ) -> Option<(Arc<ConnectionState>, &'static str)> {
        let since = |ms: u64| Duration::from_millis(now_ms.saturating_sub(ms));
        if self.active_requests.load(Relaxed) > 0 || self.is_evicted.load(Relaxed) {
            return None;
        }
        if !self.has_sent_request.load(Relaxed) {
            return (since(self.opened_ms) >= limits.first_request_timeout).then(|| (self.clone(), "no_request"));
        }
        let last_ms = self.last_io_ms.load(Relaxed).max(self.last_request_ms.load(Relaxed));
        (since(last_ms) >= limits.idle_timeout).then(|| (self.clone(), "idle"))
    }
}

impl ConnectionHandle {
    /// A request has begun, or goes on.
    pub fn touch(&self) {
        self.0.has_sent_request.store(true, Relaxed);
        self.0.last_request_ms.store(self.0.connections.now_ms(), Relaxed);
    }

    /// The server works for this connection until the answer is dropped.
    pub fn mark_busy(&self) -> BusyGuard {
        self.touch();
        self.0.active_requests.fetch_add(1, Relaxed);
        BusyGuard(self.clone())
    }

    /// A member's connection from now on: neither counted nor cut.
    pub fn mark_as_member(&self) {
        if !self.0.has_sent_request.swap(true, Relaxed) {
            self.unregister();
        }
    }

    /// Ends the connection: whoever reads or writes gets an error.
    pub fn close(&self) {
        self.0.is_evicted.store(true, SeqCst);
        self.0.reader.wake();
        self.0.writer.wake();
    }

    /// The time of the last read or write.
    pub fn last_io(&self) -> Instant {
        self.0.connections.started + Duration::from_millis(self.0.last_io_ms.load(Relaxed))
    }

    fn unregister(&self) {
        if self.0.connections.by_id().remove(&self.0.id).is_some() {
            self.0.connections.connection_closed.notify_one();
        }
    }

    fn is_evicted(&self) -> bool {
        self.0.is_evicted.load(SeqCst)
    }

    /// Hands on what the socket says; where it has nothing to say yet, a cut wakes who waits.
    fn track_poll<T>(
        &self,
        waker: &AtomicWaker,
        context: &Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.0.last_io_ms.store(self.0.connections.now_ms(), Relaxed);
            return polled;
        }
        waker.register(context.waker());
        if self.is_evicted() { Poll::Ready(Err(evicted_error())) } else { Poll::Pending }
    }
}

fn evicted_error() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the connection was cut to make room, or for its silence")
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.touch();
        self.0.0.active_requests.fetch_sub(1, Relaxed);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.unregister();
    }
}

impl EvictableSocket {
    /// The connection of this socket.
    pub fn connection(&self) -> &ConnectionHandle {
        &self.slot.0
    }
}

impl Socket for EvictableSocket {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        let EvictableSocket { socket, slot: seat } = *self;
        Ok(Box::new(EvictableSocket { socket: socket.move_to_current_runtime()?, slot: seat }))
    }
}

impl AsyncRead for EvictableSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let EvictableSocket { socket, slot: ConnectionSlot(connection) } = self.get_mut();
        if connection.is_evicted() {
            return Poll::Ready(Err(evicted_error()));
        }
        let polled = Pin::new(socket).poll_read(context, into);
        connection.track_poll(&connection.0.reader, context, polled)
    }
}

impl AsyncWrite for EvictableSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let EvictableSocket { socket, slot: ConnectionSlot(connection) } = self.get_mut();
        if connection.is_evicted() {
            return Poll::Ready(Err(evicted_error()));
        }
        let polled = Pin::new(socket).poll_write_vectored(context, slices);
        connection.track_poll(&connection.0.writer, context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{NetworkProvider, TcpNetwork};
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const LONG: Duration = Duration::from_secs(600);

    async fn port(guests_max: usize, begin: Duration) -> (LimitedListener, String) {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        (
            LimitedListener::new(
                "test",
                listener,
                ConnectionLimits {
                    max_client_connections: guests_max,
                    first_request_timeout: begin,
                    idle_timeout: LONG,
                },
            ),
            addr,
        )
    }

    /// Ends when the other side has closed the connection.
    async fn closed(socket: &mut Box<dyn Socket>) {
        assert_eq!(socket.read(&mut [0]).await.unwrap_or(0), 0);
    }

    #[tokio::test]
    async fn the_idlest_connection_makes_room_and_members_stay() {
        let (mut port, addr) = port(2, LONG).await;
        let mut sockets = Vec::new();
        let mut guarded = Vec::new();
        for _ in 0..2 {
            sockets.push(TcpNetwork.connect(&addr).await.unwrap());
            guarded.push(port.accept().await);
        }
        guarded[0].connection().mark_as_member();
        let works = guarded[1].connection().mark_busy();
        sockets.push(TcpNetwork.connect(&addr).await.unwrap());
        guarded.push(port.accept().await);
        // Full again: the member is not counted, and who is worked for is not idle.
        sockets.push(TcpNetwork.connect(&addr).await.unwrap());
        let mut idle = guarded.pop().unwrap();
        let (next, read) = tokio::join!(port.accept(), async move { idle.read(&mut [0]).await });
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        closed(&mut sockets[2]).await;
        guarded.push(next);
        drop(works);
        for (socket, guarded) in [0, 1, 3].into_iter().zip(&mut guarded) {
            sockets[socket].write_all(b"x").await.unwrap();
            assert_eq!(guarded.read_u8().await.unwrap(), b'x', "connection {socket}");
        }
    }

    #[tokio::test]
    async fn a_connection_that_says_nothing_is_closed() {
        let (mut port, addr) = port(100, Duration::ZERO).await;
        let mut socket = TcpNetwork.connect(&addr).await.unwrap();
        let mut silent = port.accept().await;
        let serve = async move { silent.read(&mut [0]).await };
        tokio::select! {
            _ = port.accept() => panic!("nobody else came"),
            read = serve => assert!(read.is_err()),
        }
        closed(&mut socket).await;
    }

    /// Has no descriptor at first.
    struct FailOnceListener(Box<dyn NetworkListener>, bool);

    impl NetworkListener for FailOnceListener {
        fn local_addr(&self) -> io::Result<SocketAddr> {
            self.0.local_addr()
        }

        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>> {
            match std::mem::replace(&mut self.1, false) {
                true => async { Err(io::Error::from_raw_os_error(nix::libc::EMFILE)) }.boxed(),
                false => self.0.accept(),
            }
        }
    }

    #[tokio::test]
    async fn a_port_outlives_a_want_of_descriptors() {
        let (port, addr) = port(100, LONG).await;
        let mut port = LimitedListener { listener: Box::new(FailOnceListener(port.listener, true)), ..port };
        let _socket = TcpNetwork.connect(&addr).await.unwrap();
        let _accepted = port.accept().await;
        assert!(port.last_logged.is_some(), "it is said once");
    }
}

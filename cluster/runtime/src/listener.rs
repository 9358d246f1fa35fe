//! A listener that limits the number and idle time of its client connections.
//!
//! At the limit, the connection that has been idle longest is evicted to admit the next one. Connections that identify
//! themselves as cluster members are exempt. No error on a connection stops the listener.
//!
//! While untrusted connections fill more than a quarter of the port, one of them is evicted instead.

use crate::net::{NetworkListener, Socket};
use crate::recent_alerts::RecentAlerts;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The interval between sweeps for expired connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The time an evicted connection gets to close before another is evicted.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_millis(50);
/// The pause after `accept` fails for lack of file descriptors or memory.
const ACCEPT_ERROR_BACKOFF: Duration = Duration::from_millis(100);
/// The minimum time between two log lines of one listener.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Multiplies the idle time of a connection that has never sent a request, so that such connections are evicted first.
const UNUSED_IDLE_FACTOR: u64 = 64;
/// Fewer untrusted connections than this may all be trusted clients that have not sent their first request yet.
const MIN_UNTRUSTED_CONNECTIONS: usize = 4;

/// Limits on a listener's client connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of open client connections. Zero is treated as 1.
    pub max_client_connections: usize,
    /// A connection is closed if it sends no request within this time after it was accepted.
    pub first_request_timeout: Duration,
    /// A connection is closed after this time without a request and without traffic in either direction.
    pub idle_timeout: Duration,
}

/// A [`NetworkListener`] that enforces [`ConnectionLimits`].
pub struct LimitedListener {
    name: &'static str,
    listener: Box<dyn NetworkListener>,
    limits: ConnectionLimits,
    /// Where to record that the connection limit was reached, and the name of the setting for that limit.
    recent_alerts: Option<(RecentAlerts, &'static str)>,
    connections: Arc<ClientConnections>,
    next_id: u64,
    last_sweep: Instant,
    last_logged: Option<Instant>,
}

/// The open connections that count towards the limit.
struct ClientConnections {
    started: Instant,
    by_id: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    connection_closed: Notify,
}

/// The state of one connection. Times are in milliseconds since the listener was created.
struct ConnectionState {
    id: u64,
    connections: Arc<ClientConnections>,
    peer_addr: SocketAddr,
    opened_ms: u64,
    /// When a read or write last completed.
    last_io_ms: AtomicU64,
    /// When a request last started, made progress or finished.
    last_request_ms: AtomicU64,
    active_requests: AtomicUsize,
    has_sent_request: AtomicBool,
    is_trusted: AtomicBool,
    is_preemptible: AtomicBool,
    is_evicted: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// A handle through which the server reports a connection's activity, or closes it.
#[derive(Clone)]
pub struct ConnectionHandle(Arc<ConnectionState>);

/// Marks a connection as busy with a request. It is not evicted while a guard exists, unless it is preemptible.
pub struct BusyGuard(ConnectionHandle);

/// An accepted socket whose reads and writes fail once its connection has been evicted.
pub struct EvictableSocket {
    socket: Box<dyn Socket>,
    slot: ConnectionSlot,
}

/// Removes a connection from its listener's count when it is dropped.
struct ConnectionSlot(ConnectionHandle);

impl std::fmt::Debug for LimitedListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LimitedListener")
            .field("name", &self.name)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ConnectionHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ConnectionHandle").field(&self.0.id).finish()
    }
}

impl ClientConnections {
    fn count(&self) -> usize {
        self.by_id.lock().len()
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the connection to evict. Returns `None` if all are busy, or if an evicted connection is still closing
    /// and will soon free a slot.
    fn eviction_candidate(&self) -> Option<Arc<ConnectionState>> {
        let connections = self.by_id.lock();
        let now_ms = self.now_ms();
        if connections.values().any(|connection| connection.is_evicted.load(Relaxed)) {
            return None;
        }
        if let Some(untrusted) = untrusted_eviction_candidate(&connections, now_ms) {
            return Some(untrusted);
        }
        // Of equally idle connections, `max_by_key` returns the last. That must be the oldest, or a burst of stalled
        // connections could displace a client that arrived in the same millisecond.
        connections
            .values()
            .rev()
            .filter(|connection| connection.is_idle())
            .max_by_key(|connection| connection.weighted_idle_ms(now_ms))
            .cloned()
    }
}

/// Chooses among the untrusted connections, if they are more than a quarter of all. An idle one is preferred. The newer
/// half is spared, because a trusted client needs time for its handshake and its first request.
fn untrusted_eviction_candidate(
    connections: &BTreeMap<u64, Arc<ConnectionState>>,
    now_ms: u64,
) -> Option<Arc<ConnectionState>> {
    let mut untrusted: Vec<_> =
        connections.values().filter(|connection| !connection.is_trusted.load(Relaxed)).collect();
    if untrusted.len() < MIN_UNTRUSTED_CONNECTIONS || untrusted.len() <= connections.len() / 4 {
        return None;
    }
    untrusted.truncate(untrusted.len() / 2);
    untrusted
        .into_iter()
        .rev()
        .filter(|connection| connection.is_idle() || connection.is_preemptible.load(Relaxed))
        .max_by_key(|connection| (connection.is_idle(), connection.weighted_idle_ms(now_ms)))
        .cloned()
}

impl LimitedListener {
    /// Wraps `listener`. The `name` appears as `port` in logs and metrics.
    pub fn new(name: &'static str, listener: Box<dyn NetworkListener>, limits: ConnectionLimits) -> LimitedListener {
        let eviction_labels: [(&str, &[&str]); 2] = [("port", &[name]), ("reason", &["full", "no_request", "idle"])];
        crate::telemetry::register_counter("docent_connections_evicted_total", &eviction_labels);
        let started = Instant::now();
        let connections =
            Arc::new(ClientConnections { started, by_id: Mutex::default(), connection_closed: Notify::new() });
        LimitedListener {
            name,
            listener,
            limits,
            recent_alerts: None,
            connections,
            next_id: 0,
            last_sweep: started,
            last_logged: None,
        }
    }

    /// Makes the listener record an alert under the name `setting` whenever it reaches its connection limit.
    #[must_use]
    pub fn with_alerts(self, alerts: RecentAlerts, setting: &'static str) -> LimitedListener {
        LimitedListener { recent_alerts: Some((alerts, setting)), ..self }
    }

    /// Returns the bound address. If port 0 was requested, it has the port that was assigned.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts the next connection, first evicting another if the limit has been reached. It is cancel safe.
    ///
    /// Timed-out connections are closed only while this method is being polled, so call it in a loop.
    pub async fn accept(&mut self) -> EvictableSocket {
        loop {
            if self.last_sweep.elapsed() >= SWEEP_INTERVAL {
                self.sweep();
            }
            if self.connections.count() >= self.limits.max_client_connections.max(1) {
                self.evict_idlest().await;
                continue;
            }

            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = tokio::time::sleep(SWEEP_INTERVAL) => continue, // Sweep even if no client connects.
            };
            match accepted {
                Ok((socket, peer_addr)) => return self.register(socket, peer_addr),
                Err(error) if is_client_error(error.kind()) => {}
                Err(error) => self.handle_accept_error(&error).await,
            }
        }
    }

    fn register(&mut self, socket: Box<dyn Socket>, peer_addr: SocketAddr) -> EvictableSocket {
        self.next_id += 1;
        let now_ms = self.connections.now_ms();
        let state = Arc::new(ConnectionState {
            id: self.next_id,
            connections: self.connections.clone(),
            peer_addr,
            opened_ms: now_ms,
            last_io_ms: AtomicU64::new(now_ms),
            last_request_ms: AtomicU64::new(now_ms),
            active_requests: AtomicUsize::new(0),
            has_sent_request: AtomicBool::new(false),
            is_trusted: AtomicBool::new(false),
            is_preemptible: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let count = {
            let mut connections = self.connections.by_id.lock();
            connections.insert(state.id, state.clone());
            connections.len()
        };
        metrics::gauge!("docent_connections", "port" => self.name).set(count as f64);
        EvictableSocket { socket, slot: ConnectionSlot(ConnectionHandle(state)) }
    }

    /// Evicts the connection that has been idle longest, and waits briefly for a connection to close.
    async fn evict_idlest(&mut self) {
        let candidate = self.connections.eviction_candidate();
        if let Some((alerts, setting)) = &self.recent_alerts {
            alerts.record_limit_reached(setting);
        }
        if let Some(connection) = candidate {
            self.evict(&connection, "full");
            if self.should_log() {
                tracing::info!(
                    port = self.name,
                    connections_max = self.limits.max_client_connections,
                    "connection limit reached; closing idle connections to admit new ones"
                );
            }
        }

        // The wait times out if no connection is idle or the evicted one is slow to close. The caller then retries.
        let _ = tokio::time::timeout(EVICTION_GRACE_PERIOD, self.connections.connection_closed.notified()).await;
    }

    /// Frees a connection and backs off after the operating system has run out of file descriptors or memory.
    async fn handle_accept_error(&mut self, error: &io::Error) {
        if self.should_log() {
            tracing::warn!(port = self.name, %error, "cannot accept connections; raise ulimit -n (open files)");
        }
        self.evict_idlest().await;
        tokio::time::sleep(ACCEPT_ERROR_BACKOFF).await; // Give other connections time to close.
    }

    /// Returns true at most once per [`MIN_LOG_INTERVAL`], so that clients cannot flood the log.
    fn should_log(&mut self) -> bool {
        let is_due = self.last_logged.is_none_or(|logged_at| logged_at.elapsed() >= MIN_LOG_INTERVAL);
        if is_due {
            self.last_logged = Some(Instant::now());
        }
        is_due
    }

    /// Evicts all connections that have timed out.
    fn sweep(&mut self) {
        self.last_sweep = Instant::now();
        let now_ms = self.connections.now_ms();

        let mut expired = Vec::new();
        for connection in self.connections.by_id.lock().values() {
            if let Some(reason) = connection.expiry_reason(now_ms, &self.limits) {
                expired.push((Arc::clone(connection), reason));
            }
        }
        for (connection, reason) in &expired {
            self.evict(connection, reason);
        }
        metrics::gauge!("docent_connections", "port" => self.name).set(self.connections.count() as f64);
    }

    fn evict(&self, connection: &Arc<ConnectionState>, reason: &'static str) {
        metrics::counter!("docent_connections_evicted_total", "port" => self.name, "reason" => reason).increment(1);
        ConnectionHandle(connection.clone()).close();
    }
}

/// Returns true if an `accept` error was caused by one client and says nothing about the listener.
fn is_client_error(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, NotConnected};
    matches!(kind, ConnectionAborted | ConnectionRefused | ConnectionReset | NotConnected)
}

impl ConnectionState {
    fn is_idle(&self) -> bool {
        self.active_requests.load(Relaxed) == 0
    }

    /// Returns the time since the last request, weighted for choosing a connection to evict. The highest goes first.
    fn weighted_idle_ms(&self, now_ms: u64) -> u64 {
        // Adding 1 lets the factor apply even to a connection that was opened in this millisecond.
        let idle_ms = 1 + now_ms.saturating_sub(self.last_request_ms.load(Relaxed));
        if self.has_sent_request.load(Relaxed) { idle_ms } else { idle_ms.saturating_mul(UNUSED_IDLE_FACTOR) }
    }

    /// Returns the metric label of the timeout that the connection has exceeded, if any.
    fn expiry_reason(&self, now_ms: u64, limits: &ConnectionLimits) -> Option<&'static str> {
        if self.active_requests.load(Relaxed) > 0 || self.is_evicted.load(Relaxed) {
            return None;
        }
        if !self.has_sent_request.load(Relaxed) {
            let age = Duration::from_millis(now_ms.saturating_sub(self.opened_ms));
            return (age >= limits.first_request_timeout).then_some("no_request");
        }

        let last_active_ms = self.last_io_ms.load(Relaxed).max(self.last_request_ms.load(Relaxed));
        let idle_time = Duration::from_millis(now_ms.saturating_sub(last_active_ms));
        (idle_time >= limits.idle_timeout).then_some("idle")
    }
}

impl ConnectionHandle {
    /// Records that a request has started or made progress, which resets the idle time.
    pub fn touch(&self) {
        self.0.has_sent_request.store(true, Relaxed);
        self.0.last_request_ms.store(self.0.connections.now_ms(), Relaxed);
    }

    /// Protects the connection from eviction until the returned guard is dropped.
    pub fn mark_busy(&self) -> BusyGuard {
        self.touch();
        self.0.active_requests.fetch_add(1, Relaxed);
        BusyGuard(self.clone())
    }

    /// Marks the connection as a cluster member's, so that it is neither counted nor evicted. This has no effect once a
    /// request has started on the connection.
    pub fn mark_as_member(&self) {
        if !self.0.has_sent_request.swap(true, Relaxed) {
            self.unregister();
        }
    }

    /// Records that the client has proved who it is, so that a flood of other connections does not displace this one.
    pub fn mark_as_trusted(&self) {
        self.0.is_trusted.store(true, Relaxed);
    }

    /// Lets a full port evict the connection even while it is busy, unless it is also marked as trusted.
    pub fn mark_as_preemptible(&self) {
        self.0.is_preemptible.store(true, Relaxed);
    }

    /// Closes the connection. Pending and future reads and writes fail with `ConnectionAborted`.
    pub fn close(&self) {
        self.0.is_evicted.store(true, SeqCst);
        self.0.reader.wake();
        self.0.writer.wake();
    }

    /// Returns the time of the last read or write.
    pub fn last_io(&self) -> Instant {
        self.0.connections.started + Duration::from_millis(self.0.last_io_ms.load(Relaxed))
    }

    /// Returns the address from which the connection came.
    pub fn peer_addr(&self) -> SocketAddr {
        self.0.peer_addr
    }

    fn unregister(&self) {
        if self.0.connections.by_id.lock().remove(&self.0.id).is_some() {
            self.0.connections.connection_closed.notify_one();
        }
    }

    fn is_evicted(&self) -> bool {
        self.0.is_evicted.load(SeqCst)
    }

    /// Passes on the result of polling the socket. If it is pending, registers `waker` so that an eviction wakes the
    /// task.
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
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "connection closed: it timed out or the connection limit was reached",
    )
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
    /// Returns the handle of this socket's connection.
    pub fn connection(&self) -> &ConnectionHandle {
        &self.slot.0
    }
}

impl Socket for EvictableSocket {
    fn move_to_current_runtime(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        let EvictableSocket { socket, slot } = *self;
        Ok(Box::new(EvictableSocket { socket: socket.move_to_current_runtime()?, slot }))
    }
}

impl AsyncRead for EvictableSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let EvictableSocket { socket, slot: ConnectionSlot(connection) } = self.get_mut();
        if connection.is_evicted() {
            return Poll::Ready(Err(evicted_error()));
        }
        let polled = Pin::new(socket).poll_read(context, buffer);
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

    async fn listen(max_client_connections: usize, first_request_timeout: Duration) -> (LimitedListener, String) {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let limits = ConnectionLimits { max_client_connections, first_request_timeout, idle_timeout: LONG };
        (LimitedListener::new("test", listener, limits), addr)
    }

    /// Waits until the other side has closed the connection.
    async fn closed(socket: &mut Box<dyn Socket>) {
        assert_eq!(socket.read(&mut [0]).await.unwrap_or(0), 0);
    }

    #[tokio::test]
    async fn the_idlest_connection_is_evicted_and_members_are_exempt() {
        let (mut port, addr) = listen(2, LONG).await;
        let mut sockets = Vec::new();
        let mut accepted = Vec::new();
        for _ in 0..2 {
            sockets.push(TcpNetwork.connect(&addr).await.unwrap());
            accepted.push(port.accept().await);
        }
        accepted[0].connection().mark_as_member();
        let busy_guard = accepted[1].connection().mark_busy();
        sockets.push(TcpNetwork.connect(&addr).await.unwrap());
        accepted.push(port.accept().await);
        // The limit is reached again. The member is not counted and the busy connection is not idle, so the third
        // connection is evicted.
        sockets.push(TcpNetwork.connect(&addr).await.unwrap());
        let mut idle = accepted.pop().unwrap();
        let (next, read) = tokio::join!(port.accept(), async move { idle.read(&mut [0]).await });
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        closed(&mut sockets[2]).await;
        accepted.push(next);
        drop(busy_guard);
        for (socket, accepted) in [0, 1, 3].into_iter().zip(&mut accepted) {
            sockets[socket].write_all(b"x").await.unwrap();
            assert_eq!(accepted.read_u8().await.unwrap(), b'x', "connection {socket}");
        }
    }

    #[tokio::test]
    async fn the_oldest_of_equally_idle_connections_is_evicted_first() {
        let (mut port, addr) = listen(100, LONG).await;
        let _clients = [TcpNetwork.connect(&addr).await.unwrap(), TcpNetwork.connect(&addr).await.unwrap()];
        let accepted = [port.accept().await, port.accept().await];
        for socket in &accepted {
            socket.connection().0.last_request_ms.store(0, Relaxed);
        }
        assert_eq!(port.connections.eviction_candidate().unwrap().id, accepted[0].connection().0.id);
    }

    #[tokio::test]
    async fn busy_strangers_displace_neither_an_idle_trusted_connection_nor_a_new_one() {
        let (mut port, addr) = listen(100, LONG).await;
        let mut pairs = Vec::new();
        for _ in 0..6 {
            pairs.push((TcpNetwork.connect(&addr).await.unwrap(), port.accept().await));
        }
        let connections: Vec<&ConnectionHandle> = pairs.iter().map(|(_, accepted)| accepted.connection()).collect();
        connections[0].mark_as_trusted();
        let mut busy_guards = Vec::new();
        for stranger in &connections[1..5] {
            stranger.mark_as_preemptible();
            busy_guards.push(stranger.mark_busy());
        }
        assert_eq!(port.connections.eviction_candidate().unwrap().id, connections[1].0.id);
    }

    #[tokio::test]
    async fn a_connection_that_sends_no_request_is_closed() {
        let (mut port, addr) = listen(100, Duration::ZERO).await;
        let mut socket = TcpNetwork.connect(&addr).await.unwrap();
        let mut silent = port.accept().await;
        let serve = async move { silent.read(&mut [0]).await };
        tokio::select! {
            _ = port.accept() => panic!("no other client connected"),
            read = serve => assert!(read.is_err()),
        }
        closed(&mut socket).await;
    }

    /// A listener whose first `accept` fails with "too many open files".
    struct FailOnceListener(Box<dyn NetworkListener>, bool);

    impl NetworkListener for FailOnceListener {
        fn local_addr(&self) -> io::Result<SocketAddr> {
            self.0.local_addr()
        }

        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, SocketAddr)>> {
            if std::mem::take(&mut self.1) {
                return async { Err(io::Error::from_raw_os_error(nix::libc::EMFILE)) }.boxed();
            }
            self.0.accept()
        }
    }

    #[tokio::test]
    async fn the_listener_survives_running_out_of_file_descriptors() {
        let (port, addr) = listen(100, LONG).await;
        let mut port = LimitedListener { listener: Box::new(FailOnceListener(port.listener, true)), ..port };
        let _socket = TcpNetwork.connect(&addr).await.unwrap();
        let _accepted = port.accept().await;
        assert!(port.last_logged.is_some(), "the accept error should be logged");
    }
}

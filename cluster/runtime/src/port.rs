//! The connections of one listening port. Guests are counted: at most so many at once, and the one that has done nothing for longest makes room for the
//! next. A connection that proves to be a member's is no guest any more. Nothing that goes wrong with a connection ends the port.

use crate::hits::Hits;
use crate::net::{Listen, Socket};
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
const SWEEP: Duration = Duration::from_secs(1);
/// The time an evicted connection gets to close before another is evicted.
const LEAVE: Duration = Duration::from_millis(50);
/// Pause after a connection could not be taken for want of descriptors or memory.
const LACK: Duration = Duration::from_millis(100);
/// The least time between two log lines about the same trouble.
const TELL: Duration = Duration::from_secs(60);
/// A connection without a single request counts as idle for so many times longer than one that had some.
const SILENT: u64 = 64;

/// Limits on a port's guest connections.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Their number at once, at least 1.
    pub guests_max: usize,
    /// Time from the connection to its first request.
    pub begin: Duration,
    /// Time without a request and without a byte in either direction.
    pub idle: Duration,
}

/// A listener with its connections.
pub struct Port {
    name: &'static str,
    listener: Box<dyn Listen>,
    limits: Limits,
    hits: Option<(Hits, &'static str)>,
    guests: Arc<Guests>,
    next: u64,
    swept: Instant,
    told: Option<Instant>,
}

struct Guests {
    started: Instant,
    by_id: Mutex<BTreeMap<u64, Arc<State>>>,
    left: Notify,
}

struct State {
    id: u64,
    guests: Arc<Guests>,
    /// Milliseconds since the port was opened, as the two below.
    opened_ms: u64,
    /// The last byte.
    moved_ms: AtomicU64,
    /// The last request's begin or end.
    used_ms: AtomicU64,
    at_work: AtomicUsize,
    has_asked: AtomicBool,
    is_cut: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// A handle on one connection, for whoever serves it.
#[derive(Clone)]
pub struct Connection(Arc<State>);

/// As long as it lives, the server has something to do for the connection, which is not idle then.
pub struct Work(Connection);

/// The socket of a connection, which fails once the connection is cut.
pub struct Guarded {
    socket: Box<dyn Socket>,
    seat: Seat,
}

/// Leaves the port when it is dropped.
struct Seat(Connection);

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Port").field("name", &self.name).field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Connection").field(&self.0.id).finish()
    }
}

impl Guests {
    fn by_id(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<State>>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Port {
    /// Takes connections from `listener`; `name` is for logs and metrics.
    pub fn new(name: &'static str, listener: Box<dyn Listen>, limits: Limits) -> Port {
        let started = Instant::now();
        let guests = Arc::new(Guests { started, by_id: Mutex::default(), left: Notify::new() });
        Port { name, listener, limits, hits: None, guests, next: 0, swept: started, told: None }
    }

    /// Notes in `hits`, as `setting`, when all connections are taken.
    #[must_use]
    pub fn with_hits(self, hits: Hits, setting: &'static str) -> Port {
        Port { hits: Some((hits, setting)), ..self }
    }

    /// The address, with the port that was given where 0 was asked for.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The next connection, once there is room for it. May be dropped and called again.
    pub async fn accept(&mut self) -> Guarded {
        loop {
            if self.swept.elapsed() >= SWEEP {
                self.sweep();
            }
            if self.guests.by_id().len() >= self.limits.guests_max.max(1) {
                self.make_room().await;
                continue;
            }
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = tokio::time::sleep(SWEEP) => continue, // whoever is over time goes even if nobody comes
            };
            match accepted {
                Ok((socket, _)) => return self.seat(socket),
                Err(error) if is_of_connection(error.kind()) => {}
                Err(error) => self.lack(&error).await,
            }
        }
    }

    fn seat(&mut self, socket: Box<dyn Socket>) -> Guarded {
        self.next += 1;
        let now_ms = self.guests.now_ms();
        let state = Arc::new(State {
            id: self.next,
            guests: self.guests.clone(),
            opened_ms: now_ms,
            moved_ms: AtomicU64::new(now_ms),
            used_ms: AtomicU64::new(now_ms),
            at_work: AtomicUsize::new(0),
            has_asked: AtomicBool::new(false),
            is_cut: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let count = {
            let mut guests = self.guests.by_id();
            guests.insert(state.id, state.clone());
            guests.len()
        };
        metrics::gauge!("docent_connections", "port" => self.name).set(count as f64);
        Guarded { socket, seat: Seat(Connection(state)) }
    }

    /// Cuts the guest that has been idle for longest, and waits until one has left.
    async fn make_room(&mut self) {
        let (is_leaving, idlest) = {
            let guests = self.guests.by_id();
            let now_ms = self.guests.now_ms();
            let idle = guests.values().filter(|guest| guest.at_work.load(Relaxed) == 0);
            let idlest = idle.max_by_key(|guest| guest.idle_ms(now_ms)).cloned();
            (guests.values().any(|guest| guest.is_cut.load(Relaxed)), idlest)
        };
        if let Some((hits, setting)) = &self.hits {
            hits.note(setting);
        }
        if let Some(idlest) = idlest.filter(|_| !is_leaving) {
            self.cut(&idlest, "full");
            if self.may_tell() {
                let (port, guests_max) = (self.name, self.limits.guests_max);
                tracing::info!(port, guests_max, "all connections are taken: the idle ones make room for new ones");
            }
        }
        // Nobody is idle, or who was cut does not get to run: looked at again after a while.
        let _late = tokio::time::timeout(LEAVE, self.guests.left.notified()).await;
    }

    /// The operating system has no descriptor or no memory for a connection.
    async fn lack(&mut self, error: &io::Error) {
        if self.may_tell() {
            tracing::warn!(port = self.name, %error, "connections cannot be taken; raise the limit of open files (ulimit -n)");
        }
        self.make_room().await;
        tokio::time::sleep(LACK).await; // what lacks comes back when others end
    }

    fn may_tell(&mut self) -> bool {
        let may = self.told.is_none_or(|told| told.elapsed() >= TELL);
        if may {
            self.told = Some(Instant::now());
        }
        may
    }

    fn sweep(&mut self) {
        self.swept = Instant::now();
        let now_ms = self.guests.now_ms();
        let over: Vec<_> = self.guests.by_id().values().filter_map(|guest| guest.over(now_ms, &self.limits)).collect();
        over.iter().for_each(|(guest, why)| self.cut(guest, why));
        metrics::gauge!("docent_connections", "port" => self.name).set(self.guests.by_id().len() as f64);
    }

    fn cut(&self, guest: &Arc<State>, reason: &'static str) {
        metrics::counter!("docent_connections_cut_total", "port" => self.name, "reason" => reason).increment(1);
        Connection(guest.clone()).cut();
    }
}

/// Whether the client alone is the reason.
fn is_of_connection(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, NotConnected};
    matches!(kind, ConnectionAborted | ConnectionRefused | ConnectionReset | NotConnected)
}

impl State {
    fn idle_ms(&self, now_ms: u64) -> u64 {
        let idle_ms = 1 + now_ms.saturating_sub(self.used_ms.load(Relaxed));
        if self.has_asked.load(Relaxed) { idle_ms } else { idle_ms.saturating_mul(SILENT) }
    }

    /// Returns the connection and the reason if it has timed out.
    fn over(self: &Arc<State>, now_ms: u64, limits: &Limits) -> Option<(Arc<State>, &'static str)> {
        let since = |ms: u64| Duration::from_millis(now_ms.saturating_sub(ms));
        if self.at_work.load(Relaxed) > 0 || self.is_cut.load(Relaxed) {
            return None;
        }
        if !self.has_asked.load(Relaxed) {
            return (since(self.opened_ms) >= limits.begin).then(|| (self.clone(), "silent"));
        }
        let last_ms = self.moved_ms.load(Relaxed).max(self.used_ms.load(Relaxed));
        (since(last_ms) >= limits.idle).then(|| (self.clone(), "idle"))
    }
}

impl Connection {
    /// A request has begun, or goes on.
    pub fn touch(&self) {
        self.0.has_asked.store(true, Relaxed);
        self.0.used_ms.store(self.0.guests.now_ms(), Relaxed);
    }

    /// The server works for this connection until the answer is dropped.
    pub fn work(&self) -> Work {
        self.touch();
        self.0.at_work.fetch_add(1, Relaxed);
        Work(self.clone())
    }

    /// A member's connection from now on: neither counted nor cut.
    pub fn admit(&self) {
        if !self.0.has_asked.swap(true, Relaxed) {
            self.leave();
        }
    }

    /// Ends the connection: whoever reads or writes gets an error.
    pub fn cut(&self) {
        self.0.is_cut.store(true, SeqCst);
        self.0.reader.wake();
        self.0.writer.wake();
    }

    /// The time of the last read or write.
    pub fn moved(&self) -> Instant {
        self.0.guests.started + Duration::from_millis(self.0.moved_ms.load(Relaxed))
    }

    fn leave(&self) {
        if self.0.guests.by_id().remove(&self.0.id).is_some() {
            self.0.guests.left.notify_one();
        }
    }

    fn is_cut(&self) -> bool {
        self.0.is_cut.load(SeqCst)
    }

    /// Hands on what the socket says; where it has nothing to say yet, a cut wakes who waits.
    fn watched<T>(
        &self,
        waker: &AtomicWaker,
        context: &Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.0.moved_ms.store(self.0.guests.now_ms(), Relaxed);
            return polled;
        }
        waker.register(context.waker());
        if self.is_cut() { Poll::Ready(Err(cut())) } else { Poll::Pending }
    }
}

fn cut() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the connection was cut to make room, or for its silence")
}

impl Drop for Work {
    fn drop(&mut self) {
        self.0.touch();
        self.0.0.at_work.fetch_sub(1, Relaxed);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.leave();
    }
}

impl Guarded {
    /// The connection of this socket.
    pub fn connection(&self) -> &Connection {
        &self.seat.0
    }
}

impl Socket for Guarded {
    fn moved_here(self: Box<Self>) -> io::Result<Box<dyn Socket>> {
        let Guarded { socket, seat } = *self;
        Ok(Box::new(Guarded { socket: socket.moved_here()?, seat }))
    }
}

impl AsyncRead for Guarded {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Guarded { socket, seat: Seat(connection) } = self.get_mut();
        if connection.is_cut() {
            return Poll::Ready(Err(cut()));
        }
        let polled = Pin::new(socket).poll_read(context, into);
        connection.watched(&connection.0.reader, context, polled)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Guarded { socket, seat: Seat(connection) } = self.get_mut();
        if connection.is_cut() {
            return Poll::Ready(Err(cut()));
        }
        let polled = Pin::new(socket).poll_write_vectored(context, slices);
        connection.watched(&connection.0.writer, context, polled)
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
    use crate::net::{Net, Tcp};
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const LONG: Duration = Duration::from_secs(600);

    async fn port(guests_max: usize, begin: Duration) -> (Port, String) {
        let listener = Tcp.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        (Port::new("test", listener, Limits { guests_max, begin, idle: LONG }), addr)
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
            sockets.push(Tcp.connect(&addr).await.unwrap());
            guarded.push(port.accept().await);
        }
        guarded[0].connection().admit();
        let works = guarded[1].connection().work();
        sockets.push(Tcp.connect(&addr).await.unwrap());
        guarded.push(port.accept().await);
        // Full again: the member is not counted, and who is worked for is not idle.
        sockets.push(Tcp.connect(&addr).await.unwrap());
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
        let mut socket = Tcp.connect(&addr).await.unwrap();
        let mut silent = port.accept().await;
        let serve = async move { silent.read(&mut [0]).await };
        tokio::select! {
            _ = port.accept() => panic!("nobody else came"),
            read = serve => assert!(read.is_err()),
        }
        closed(&mut socket).await;
    }

    /// Has no descriptor at first.
    struct Lacking(Box<dyn Listen>, bool);

    impl Listen for Lacking {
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
        let mut port = Port { listener: Box::new(Lacking(port.listener, true)), ..port };
        let _socket = Tcp.connect(&addr).await.unwrap();
        let _accepted = port.accept().await;
        assert!(port.told.is_some(), "it is said once");
    }
}

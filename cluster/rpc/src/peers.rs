//! The real [`Caller`]: pooled channels, one connection a member and class of traffic, so that gradients and exports never stand
//! before a query, nor either before a vote.

use crate::bulk::Readers;
use crate::caller::{Bulk, Caller, Chunks};
use crate::guests;
use crate::handler::Handler;
use crate::identity::Identity;
use crate::wire;
use bytes::Bytes;
use docent_proto::internal::Service;
use docent_proto::transport::Envelope;
use docent_proto::transport::internal_client::InternalClient;
use docent_runtime::net::Net;
use docent_runtime::{Background, Deadline};
use docent_types::limits::MESSAGE_BYTES_MAX;
use docent_types::{Error, Kind, NodeId, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint, Uri};

/// The timeout for connecting to a member.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Traffic that must not wait for another's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Votes and heartbeats.
    Raft,
    /// Log entries.
    Log,
    /// Queries, writes, the coordinator.
    Query,
    /// Parts, exports, snapshots.
    Bulk,
    /// Training, which steps back behind all others.
    Training,
}

impl Class {
    fn of(service: Service) -> Class {
        match service {
            Service::Coordinator | Service::Shard | Service::Catalog => Class::Query,
            Service::Parts | Service::Export => Class::Bulk,
            Service::Train => Class::Training,
        }
    }

    /// The ping timeout. It is longer for low-priority training and for log entries, which delay pings on a slow link;
    /// the heartbeat connection detects dead peers in those cases.
    fn patience(self) -> Duration {
        Duration::from_secs(if matches!(self, Class::Training | Class::Log) { 10 } else { 2 })
    }

    fn window(self) -> u32 {
        match self {
            Class::Raft | Class::Log | Class::Query => wire::WINDOW,
            Class::Bulk => wire::WINDOW_BULK,
            Class::Training => wire::WINDOW_TRAINING,
        }
    }
}

/// Calls other members over pooled channels; calls to this process go straight to its own handlers.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    identity: Arc<Identity>,
    net: Arc<dyn Net>,
    background: Background,
    local: Mutex<BTreeMap<u32, Arc<dyn Handler>>>,
    channels: Mutex<BTreeMap<(String, Class), Channel>>,
    readers: Arc<Readers>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers").field("identity", &self.shared.identity).finish_non_exhaustive()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Peers {
    /// Peers of the process that `identity` names, over `net`. What training sends and receives is carried in the `background`.
    pub fn new(identity: Arc<Identity>, net: Arc<dyn Net>, background: Background) -> Peers {
        let readers = Readers::new(net.clone(), background.clone());
        let shared = Shared { identity, net, background, local: Mutex::default(), channels: Mutex::default(), readers };
        Peers { shared: Arc::new(shared) }
    }

    /// Serves calls to this process's own node id by `handler`, without a socket.
    pub fn serve_locally(&self, service: Service, handler: Arc<dyn Handler>) {
        locked(&self.shared.local).insert(service as u32, handler);
    }

    /// The identity and address book.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.shared.identity
    }

    /// A call to an address instead of a node: how a new node finds its cluster.
    pub async fn call_address(&self, addr: &str, service: Service, body: Bytes, deadline: Deadline) -> Result<Bytes> {
        let envelope = wire::envelope(&self.shared.identity, service, body, deadline);
        let mut client = client(self.channel(addr, Class::of(service))?);
        let call = async {
            let reply = client.call(guests::request(&self.shared.identity, envelope)).await;
            let reply = reply.map_err(|status| wire::broken(addr, &status))?;
            wire::result(reply.into_inner())
        };
        deadline.bound(&format!("the call to {addr}"), call).await
    }

    /// A fetch from an address instead of a node.
    pub async fn fetch_address(&self, addr: &str, service: Service, body: Bytes, deadline: Deadline) -> Result<Chunks> {
        let envelope = wire::envelope(&self.shared.identity, service, body, deadline);
        let mut client = client(self.channel(addr, Class::of(service))?);
        let request = guests::request(&self.shared.identity, envelope);
        let open = async { client.fetch(request).await.map_err(|status| wire::broken(addr, &status)) };
        let stream = deadline.bound(&format!("the stream from {addr}"), open).await?.into_inner();
        let addr = addr.to_owned();
        let chunks = stream.map(move |reply| match reply {
            Ok(reply) => wire::result(reply),
            Err(status) => Err(wire::broken(&addr, &status)),
        });
        Ok(chunks.boxed())
    }

    /// The channel to a member; connects when first used and again after a failure.
    pub(crate) fn channel_to(&self, node: NodeId, hint: Option<&str>, class: Class) -> Result<Channel> {
        match (self.address(node), hint) {
            (Err(_), Some(hint)) => self.channel(hint, class),
            (known, _) => self.channel(&known?, class),
        }
    }

    /// Drops a member's connection: the next call makes a new one.
    pub(crate) fn forget(&self, node: NodeId, hint: Option<&str>, class: Class) {
        let addr = self.address(node).ok().or(hint.map(str::to_owned));
        if let Some(addr) = addr {
            locked(&self.shared.channels).remove(&(addr, class));
        }
    }

    /// Whether the machine of a member says that nobody listens at its port. Silence is no answer.
    pub(crate) async fn is_refused_by(&self, node: NodeId, hint: &str) -> bool {
        let addr = self.address(node).unwrap_or_else(|_| hint.to_owned());
        let connected = tokio::time::timeout(CONNECT_WITHIN, self.shared.net.connect(&addr)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    fn address(&self, node: NodeId) -> Result<String> {
        let unknown = || Error::new(Kind::Unavailable, format!("the address of node {node} is not known yet"));
        self.shared.identity.address(node).ok_or_else(unknown)
    }

    fn channel(&self, addr: &str, class: Class) -> Result<Channel> {
        let mut channels = locked(&self.shared.channels);
        if let Some(channel) = channels.get(&(addr.to_owned(), class)) {
            return Ok(channel.clone());
        }
        let (net, target) = (self.shared.net.clone(), addr.to_owned());
        let connector = tower::service_fn(move |_: Uri| net.connect(&target).map_ok(TokioIo::new));
        let mut endpoint = endpoint(addr, class)?;
        if let (Class::Training, Some(runtime)) = (class, self.shared.background.handle()) {
            endpoint = endpoint.executor(Aside(runtime.clone()));
        }
        let channel = endpoint.connect_with_connector_lazy(connector);
        channels.insert((addr.to_owned(), class), channel.clone());
        Ok(channel)
    }

    /// The way to a member, and what is sent on it.
    fn outgoing(&self, to: NodeId, service: Service, body: Bytes, deadline: Deadline) -> Result<(Channel, Envelope)> {
        let channel = self.channel_to(to, None, Class::of(service))?;
        Ok((channel, wire::envelope(&self.shared.identity, service, body, deadline)))
    }

    fn local(&self, to: NodeId, service: Service) -> Option<Arc<dyn Handler>> {
        (self.shared.identity.node() == Some(to))
            .then(|| locked(&self.shared.local).get(&(service as u32)).cloned())
            .flatten()
    }
}

/// Runs the tasks of a connection.
struct Aside(Handle);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Aside {
    fn execute(&self, task: F) {
        let _detached = self.0.spawn(task);
    }
}

/// Configures a connection. Pings detect a hung peer within about four seconds, or twelve on training and log
/// connections.
fn endpoint(addr: &str, class: Class) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|error| Error::invalid("address", format!("{addr:?} is not an address: {error}")))?;
    Ok(endpoint
        .connect_timeout(CONNECT_WITHIN)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(class.patience())
        .initial_stream_window_size(class.window())
        .initial_connection_window_size(16 << 20)
        .max_frame_size(wire::FRAME_BYTES_MAX))
}

pub(crate) fn client(channel: Channel) -> InternalClient<Channel> {
    InternalClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl Caller for Peers {
    fn call(&self, to: NodeId, service: Service, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        if let Some(handler) = self.local(to, service) {
            return async move { deadline.bound("the local call", handler.call(body, deadline)).await }.boxed();
        }
        let peers = self.clone();
        async move {
            let (channel, envelope) = peers.outgoing(to, service, body, deadline)?;
            let call = async {
                let request = guests::request(&peers.shared.identity, envelope);
                let reply = client(channel).call(request).await.map_err(|status| wire::broken(to, &status))?;
                wire::result(reply.into_inner())
            };
            deadline.bound(&format!("the call to node {to}"), call).await
        }
        .boxed()
    }

    fn fetch(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<Chunks>> {
        if let Some(handler) = self.local(to, service) {
            return async move { deadline.bound("the local stream", handler.fetch(body, deadline)).await }.boxed();
        }
        let peers = self.clone();
        async move { peers.fetch_address(&peers.address(to)?, service, body, deadline).await }.boxed()
    }

    fn read(&self, to: NodeId, service: Service, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bulk>> {
        if let Some(handler) = self.local(to, service) {
            return async move { deadline.bound("the local read", handler.read(body, deadline)).await }.boxed();
        }
        let peers = self.clone();
        async move {
            let addr = peers.address(to)?;
            let envelope = wire::envelope(&peers.shared.identity, service, body, deadline);
            let read = peers.shared.readers.read(to, &addr, &envelope);
            deadline.bound(&format!("the read from node {to}"), read).await
        }
        .boxed()
    }
}

//! The gRPC implementation of [`PeerClient`]. It keeps one connection per member and traffic class, so that gradients
//! and exports never delay a query, and none of them delays a vote.

use crate::bulk::BulkClient;
use crate::connector::{CONNECT_TIMEOUT, MemberConnector};
use crate::handler::RpcHandler;
use crate::identity::ProcessIdentity;
use crate::peer_client::{BulkResponse, ChunkStream, PeerClient, decode_shard_response};
use crate::{call_spans, wire};
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::ShardResponse;
use docent_proto::transport::Envelope;
use docent_proto::transport::internal_client::InternalClient;
use docent_runtime::net::NetworkProvider;
use docent_runtime::{BackgroundRuntime, Deadline};
use docent_security::member_tls::{ConnectionKind, ExpectedPeer, MemberStream, OTHER_PROTOCOL_REFUSAL};
use docent_types::admission::CaFingerprint;
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint, Uri};

/// A class of traffic that gets its own connection, so that it does not queue behind the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TrafficClass {
    /// Votes and heartbeats.
    Raft,
    /// Log entries.
    Log,
    /// Queries, writes and calls to the coordinators.
    Query,
    /// Model parts, exports and snapshots.
    Bulk,
    /// Training, which runs at a lower priority than all the others.
    Training,
}

impl TrafficClass {
    fn for_service(service: ServiceId) -> TrafficClass {
        match service {
            ServiceId::Coordinator
            | ServiceId::Shard
            | ServiceId::MetadataWatch
            | ServiceId::Statistics
            | ServiceId::Collector
            | ServiceId::ListChanges
            | ServiceId::TextEncoders
            | ServiceId::HeldLists => TrafficClass::Query,
            ServiceId::Parts | ServiceId::Export | ServiceId::Examples | ServiceId::Comparisons => TrafficClass::Bulk,
            ServiceId::Train => TrafficClass::Training,
        }
    }

    /// Returns the timeout for keep-alive pings. It is longer for training, which runs at low priority, and for log
    /// entries, which delay pings on a slow link. The heartbeat connection detects a dead peer sooner.
    fn ping_timeout(self) -> Duration {
        Duration::from_secs(if matches!(self, TrafficClass::Training | TrafficClass::Log) { 10 } else { 2 })
    }

    fn window_bytes(self) -> u32 {
        match self {
            TrafficClass::Raft | TrafficClass::Log | TrafficClass::Query => wire::DEFAULT_WINDOW_BYTES,
            TrafficClass::Bulk | TrafficClass::Training => wire::BULK_WINDOW_BYTES,
        }
    }

    fn connection_kind(self) -> ConnectionKind {
        if self == TrafficClass::Training { ConnectionKind::Training } else { ConnectionKind::Rpc }
    }
}

/// The open channels, by address, member and traffic class.
#[derive(Default)]
struct ChannelPool {
    channels: BTreeMap<(String, ExpectedPeer, TrafficClass), Channel>,
    /// The value of `MemberTls::trust_generation` under which they were created.
    trust_generation: u64,
}

/// Calls other members over pooled gRPC channels. Calls to this process itself go directly to its handlers.
#[derive(Clone)]
pub struct GrpcPeerClient {
    inner: Arc<GrpcPeerClientInner>,
}

struct GrpcPeerClientInner {
    identity: Arc<ProcessIdentity>,
    connector: MemberConnector,
    background: BackgroundRuntime,
    local_handlers: Mutex<BTreeMap<u32, Arc<dyn RpcHandler>>>,
    pool: Mutex<ChannelPool>,
    bulk_client: Arc<BulkClient>,
}

impl std::fmt::Debug for GrpcPeerClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GrpcPeerClient").field("identity", &self.inner.identity).finish_non_exhaustive()
    }
}

impl GrpcPeerClient {
    /// Creates a client for the process with this `identity`. Training and bulk connections run on the `background`
    /// runtime.
    pub fn new(
        identity: Arc<ProcessIdentity>,
        net: Arc<dyn NetworkProvider>,
        background: BackgroundRuntime,
    ) -> GrpcPeerClient {
        let connector = MemberConnector { net, tls: identity.tls().clone() };
        let bulk_client = BulkClient::new(connector.clone(), background.clone());
        let inner = GrpcPeerClientInner {
            identity,
            connector,
            background,
            local_handlers: Mutex::default(),
            pool: Mutex::default(),
            bulk_client,
        };
        GrpcPeerClient { inner: Arc::new(inner) }
    }

    /// Registers the handler for calls to this process's own node id, which bypass the network.
    pub fn serve_locally(&self, service: ServiceId, handler: Arc<dyn RpcHandler>) {
        self.inner.local_handlers.lock().insert(service as u32, handler);
    }

    /// Returns this process's identity and address book.
    pub fn identity(&self) -> &Arc<ProcessIdentity> {
        &self.inner.identity
    }

    /// Calls the coordinator at an address like [`PeerClient::call`]. A node's settings do not say which one it is.
    pub fn call_address<'a>(
        &'a self,
        addr: &'a str,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let span = call_spans::for_call(&self.inner.identity, service, None);
            let envelope = wire::build_envelope(&self.inner.identity, service, body, deadline, span.traceparent());
            let mut client =
                client(self.channel(addr, ExpectedPeer::AnyCoordinator, TrafficClass::for_service(service))?);
            let call = async {
                let reply = client.call(envelope).await.map_err(|status| wire::status_to_error(addr, &status))?;
                wire::reply_to_result(reply.into_inner())
            };
            span.run(deadline.run_with_timeout(&format!("the call to {addr}"), call)).await
        })
    }

    /// Calls the coordinator at an address without showing a certificate, on a connection of its own. That suffices to
    /// join and to renew certificates. A new node passes the authority that its join token names.
    ///
    /// # Errors
    /// `Unauthenticated` with the field `coordinators` if the peer is not a coordinator of this cluster, in which case
    /// nothing was sent to it. `Unsupported` if it has another protocol. Otherwise those of [`PeerClient::call`].
    pub fn call_to_join<'a>(
        &'a self,
        addr: &'a str,
        token_authority: Option<CaFingerprint>,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let envelope =
                wire::build_envelope(&self.inner.identity, ServiceId::Coordinator, body, deadline, String::new());
            let connector = self.inner.connector.clone();
            let target = addr.to_owned();
            let connect = Box::new(move || connector.clone().connect_to_join(target.clone(), token_authority).boxed());
            let mut client = client(lazy_channel(&endpoint(addr, TrafficClass::Query)?, connect));
            let call = async {
                let reply = client.call(envelope).await.map_err(|status| join_error(addr, &status))?;
                wire::reply_to_result(reply.into_inner())
            };
            deadline.run_with_timeout(&format!("the call to {addr}"), call).await
        })
    }

    /// Opens a stream from the coordinator at an address like [`PeerClient::fetch`].
    pub fn fetch_address<'a>(
        &'a self,
        addr: &'a str,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<ChunkStream>> {
        Box::pin(self.fetch_from(addr, ExpectedPeer::AnyCoordinator, service, body, deadline, String::new()))
    }

    async fn fetch_from(
        &self,
        addr: &str,
        peer: ExpectedPeer,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
        traceparent: String,
    ) -> Result<ChunkStream> {
        let envelope = wire::build_envelope(&self.inner.identity, service, body, deadline, traceparent);
        let mut client = client(self.channel(addr, peer, TrafficClass::for_service(service))?);
        let open = async { client.fetch(envelope).await.map_err(|status| wire::status_to_error(addr, &status)) };
        let stream = deadline.run_with_timeout(&format!("the stream from {addr}"), open).await?.into_inner();
        let addr = addr.to_owned();
        let chunks = stream.map(move |reply| match reply {
            Ok(reply) => wire::reply_to_result(reply),
            Err(status) => Err(wire::status_to_error(&addr, &status)),
        });
        Ok(chunks.boxed())
    }

    /// Returns the channel to a member, using `fallback_addr` if the address book has no entry for it. The channel
    /// connects on first use and reconnects after a failure.
    pub(crate) fn channel_to(&self, node: NodeId, fallback_addr: Option<&str>, class: TrafficClass) -> Result<Channel> {
        match (self.address(node), fallback_addr) {
            (Ok(addr), _) => self.channel(&addr, ExpectedPeer::Member(node), class),
            (Err(_), Some(addr)) => self.channel(addr, ExpectedPeer::Member(node), class),
            (Err(error), None) => Err(error),
        }
    }

    /// Removes a member's channel from the pool, so that the next call opens a new connection.
    pub(crate) fn drop_connection(&self, node: NodeId, fallback_addr: Option<&str>, class: TrafficClass) {
        let addr = self.address(node).ok().or(fallback_addr.map(str::to_owned));
        if let Some(addr) = addr {
            self.inner.pool.lock().channels.remove(&(addr, ExpectedPeer::Member(node), class));
        }
    }

    /// Returns true if connecting to a member fails with "connection refused". A timeout or any other error gives
    /// false.
    pub(crate) async fn is_connection_refused(&self, node: NodeId, fallback_addr: &str) -> bool {
        let addr = self.address(node).unwrap_or_else(|_| fallback_addr.to_owned());
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.inner.connector.net.connect(&addr)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    fn address(&self, node: NodeId) -> Result<String> {
        let addr = self.inner.identity.address(node);
        addr.ok_or_else(|| Error::new(ErrorKind::Unavailable, format!("the address of node {node} is not known yet")))
    }

    fn channel(&self, addr: &str, peer: ExpectedPeer, class: TrafficClass) -> Result<Channel> {
        let trust_generation = self.inner.connector.tls.trust_generation();
        let mut pool = self.inner.pool.lock();
        if pool.trust_generation < trust_generation {
            // Connections with retired certificates close soon. Their calls finish, and new calls use new connections.
            *pool = ChannelPool { channels: BTreeMap::new(), trust_generation };
        }
        let key = (addr.to_owned(), peer, class);
        if let Some(channel) = pool.channels.get(&key) {
            return Ok(channel.clone());
        }

        let connector = self.inner.connector.clone();
        let target = addr.to_owned();
        let connect =
            Box::new(move || connector.clone().connect(target.clone(), class.connection_kind(), peer).boxed());
        let mut endpoint = endpoint(addr, class)?;
        if class == TrafficClass::Training
            && let Some(runtime) = self.inner.background.handle()
        {
            endpoint = endpoint.executor(BackgroundExecutor(runtime.clone()));
        }
        let channel = lazy_channel(&endpoint, connect);
        pool.channels.insert(key, channel.clone());
        Ok(channel)
    }

    /// Returns the channel and the envelope for a call to a member.
    fn prepare_call(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
        traceparent: String,
    ) -> Result<(Channel, Envelope)> {
        let channel = self.channel_to(to, None, TrafficClass::for_service(service))?;
        Ok((channel, wire::build_envelope(&self.inner.identity, service, body, deadline, traceparent)))
    }

    /// Returns the local handler of `service` if `to` is this process.
    fn local_handler(&self, to: NodeId, service: ServiceId) -> Option<Arc<dyn RpcHandler>> {
        if self.inner.identity.node() != Some(to) {
            return None;
        }
        self.inner.local_handlers.lock().get(&(service as u32)).cloned()
    }
}

/// Converts the status of a failed [`GrpcPeerClient::call_to_join`].
fn join_error(addr: &str, status: &tonic::Status) -> Error {
    let Some(reason) = wire::handshake_refusal(status) else {
        let error = wire::status_to_error(addr, status);
        // The cause tells a name that does not resolve from a port that is closed.
        return match wire::io_cause(status) {
            Some(cause) => Error { message: format!("{}: {cause}", error.message), ..error },
            None => error,
        };
    };
    if reason.to_string() == OTHER_PROTOCOL_REFUSAL {
        return Error::new(ErrorKind::Unsupported, format!("cannot join the coordinator at {addr}: {reason}"));
    }
    let message = format!("{addr} is not a coordinator that this node trusts: {reason}");
    Error { field: Some("coordinators".to_owned()), ..Error::new(ErrorKind::Unauthenticated, message) }
}

/// Runs a connection's tasks on the background runtime.
struct BackgroundExecutor(Handle);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for BackgroundExecutor {
    fn execute(&self, task: F) {
        let _detached = self.0.spawn(task);
    }
}

/// Opens one connection of a channel. It is a trait object, so that tonic's channel is compiled only once.
type ConnectFn = Box<dyn Fn() -> BoxFuture<'static, std::io::Result<MemberStream>> + Send>;

fn lazy_channel(endpoint: &Endpoint, connect: ConnectFn) -> Channel {
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| connect().map_ok(TokioIo::new)))
}

/// Configures a connection. Pings detect a hung peer within about four seconds, or twelve on training and log
/// connections.
fn endpoint(addr: &str, class: TrafficClass) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|error| Error::invalid("address", format!("{addr:?} is not an address: {error}")))?;
    Ok(endpoint
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(class.ping_timeout())
        .initial_stream_window_size(class.window_bytes())
        .initial_connection_window_size(16 << 20)
        .max_frame_size(wire::MAX_FRAME_BYTES))
}

/// Returns a gRPC client for `channel` with Docent's message size limits.
pub(crate) fn client(channel: Channel) -> InternalClient<Channel> {
    InternalClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

impl PeerClient for GrpcPeerClient {
    fn call(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<Bytes>> {
        let span = call_spans::for_call(&self.inner.identity, service, Some(to));
        if let Some(handler) = self.local_handler(to, service) {
            let handler_span = call_spans::for_local_handler(&self.inner.identity, service, &span);
            let handle = async move { deadline.run_with_timeout("the local call", handler.call(body, deadline)).await };
            return span.run(handler_span.run(handle)).boxed();
        }
        let this = self.clone();
        let traceparent = span.traceparent();
        let remote_call = async move {
            let (channel, envelope) = this.prepare_call(to, service, body, deadline, traceparent)?;
            let call = async {
                let reply =
                    client(channel).call(envelope).await.map_err(|status| wire::status_to_error(to, &status))?;
                wire::reply_to_result(reply.into_inner())
            };
            deadline.run_with_timeout(&format!("the call to node {to}"), call).await
        };
        span.run(remote_call).boxed()
    }

    fn call_shard(&self, to: NodeId, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<ShardResponse>> {
        let Some(handler) = self.local_handler(to, ServiceId::Shard) else {
            return decode_shard_response(self.call(to, ServiceId::Shard, body, deadline));
        };
        let span = call_spans::for_call(&self.inner.identity, ServiceId::Shard, Some(to));
        let handler_span = call_spans::for_local_handler(&self.inner.identity, ServiceId::Shard, &span);
        let handle =
            async move { deadline.run_with_timeout("the local call", handler.call_shard(body, deadline)).await };
        span.run(handler_span.run(handle)).boxed()
    }

    fn fetch(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<ChunkStream>> {
        let span = call_spans::for_call(&self.inner.identity, service, Some(to));
        if let Some(handler) = self.local_handler(to, service) {
            let handler_span = call_spans::for_local_handler(&self.inner.identity, service, &span);
            let open =
                async move { deadline.run_with_timeout("the local stream", handler.fetch(body, deadline)).await };
            return span.run(handler_span.run(open)).boxed();
        }
        let this = self.clone();
        let traceparent = span.traceparent();
        let open = async move {
            let addr = this.address(to)?;
            this.fetch_from(&addr, ExpectedPeer::Member(to), service, body, deadline, traceparent).await
        };
        span.run(open).boxed()
    }

    fn read_bulk(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<BulkResponse>> {
        if let Some(handler) = self.local_handler(to, service) {
            return async move { deadline.run_with_timeout("the local read", handler.read_bulk(body, deadline)).await }
                .boxed();
        }
        let this = self.clone();
        async move {
            let addr = this.address(to)?;
            let envelope = wire::build_envelope(&this.inner.identity, service, body, deadline, String::new());
            let read = this.inner.bulk_client.read(to, &addr, &envelope);
            deadline.run_with_timeout(&format!("the read from node {to}"), read).await
        }
        .boxed()
    }
}

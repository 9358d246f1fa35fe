//! A proxy in front of each node's internal port that delivers every training request twice.
//!
//! In production, a sender that misses a response repeats its request, so training requests must be idempotent. The
//! proxy forwards each such request, discards the response, forwards the request again and returns the second response.
//! All other traffic passes through unchanged. The proxy holds the cluster's secret, so it can take the place of either
//! side of a TLS connection.
//!
//! Behind the proxy, a dead node looks like a node that returns errors, so tests that use the proxy should not kill
//! nodes.

use crate::test_cluster::member_certificates::{credentials, member_tls};
use anyhow::{Context, Result, bail};
use docent_proto::internal::ServiceId;
use docent_proto::transport::internal_client::InternalClient;
use docent_proto::transport::internal_server::{Internal, InternalServer};
use docent_proto::transport::{Envelope, RaftFrame, Reply, SnapshotChunk};
use docent_runtime::net::{NetworkProvider, TcpNetwork};
use docent_security::member_tls::{ConnectionKind, ExpectedPeer, IncomingConnection, MemberStream};
use docent_security::{ClusterSecret, MemberTls};
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

/// The id under which the proxy calls the nodes. No test cluster has that many.
const PROXY_NODE_ID: u64 = 1_000_000;
/// A limit above the size of any message between members.
const MAX_MESSAGE_BYTES: usize = 1 << 30;

/// The proxy for all nodes of a test cluster.
#[derive(Debug)]
pub struct DuplicatingProxy {
    runtime: Runtime,
    duplicated_count: Arc<AtomicU64>,
}

impl DuplicatingProxy {
    /// Creates a proxy that is not yet listening for any node.
    pub(super) fn build() -> Result<DuplicatingProxy> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(DuplicatingProxy { runtime, duplicated_count: Arc::default() })
    }

    /// Starts proxying for the member at `address`, and returns the address that other members should use instead.
    pub(super) fn listen_for(&self, address: &str, secret_file: &Path) -> Result<SocketAddr> {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let proxy_address = listener.local_addr()?;
        let _in_runtime = self.runtime.enter();
        let secret = ClusterSecret::read(secret_file)?;
        let client_tls = member_tls(&credentials(&secret, PROXY_NODE_ID)?)?;
        let node =
            Arc::new(ProxiedNode { address: address.to_owned(), secret, client_tls, server_tls: OnceCell::new() });
        let target = node.clone();
        let connect = tower::service_fn(move |_| target.clone().connect(ConnectionKind::Training).map_ok(TokioIo::new));
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_with_connector_lazy(connect);
        let member = InternalClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let service = InternalServer::new(ProxyService { member, duplicated_count: self.duplicated_count.clone() })
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (grpc_connections, connections) = mpsc::channel(1);
        let server = Server::builder().add_service(service).serve_with_incoming(ReceiverStream::new(connections));
        // Both tasks stop when the runtime is dropped.
        self.runtime.spawn(server);
        self.runtime.spawn(route_connections(listener, grpc_connections, node, self.duplicated_count.clone()));
        Ok(proxy_address)
    }

    /// Returns the number of requests that were delivered twice.
    pub fn duplicated_count(&self) -> u64 {
        self.duplicated_count.load(Ordering::Relaxed)
    }
}

/// The node behind one of the proxy's ports.
struct ProxiedNode {
    address: String,
    secret: ClusterSecret,
    client_tls: Arc<MemberTls>,
    /// A certificate with the node's id, which is known only once the node has joined.
    server_tls: OnceCell<Arc<MemberTls>>,
}

impl ProxiedNode {
    async fn connect(self: Arc<Self>, kind: ConnectionKind) -> io::Result<MemberStream> {
        self.client_tls.connect(TcpNetwork.connect(&self.address).await?, kind, ExpectedPeer::AnyMember).await
    }

    async fn copy_identity(self: Arc<Self>) -> Result<Arc<MemberTls>> {
        let id = self.clone().connect(ConnectionKind::Rpc).await?.peer().context("the node has no certificate")?;
        member_tls(&credentials(&self.secret, id.0)?)
    }
}

async fn route_connections(
    listener: TcpListener,
    training_connections: mpsc::Sender<io::Result<DuplexStream>>,
    node: Arc<ProxiedNode>,
    duplicated_count: Arc<AtomicU64>,
) {
    while let Ok((socket, _)) = listener.accept().await {
        tokio::spawn(route_connection(socket, training_connections.clone(), node.clone(), duplicated_count.clone()));
    }
}

/// Serves one connection according to its kind, until either side closes it.
async fn route_connection(
    socket: TcpStream,
    training_connections: mpsc::Sender<io::Result<DuplexStream>>,
    node: Arc<ProxiedNode>,
    duplicated_count: Arc<AtomicU64>,
) -> Result<()> {
    socket.set_nodelay(true)?;
    let tls = node.server_tls.get_or_try_init(|| node.clone().copy_identity()).await?;
    let IncomingConnection::Docent(kind, mut caller) = tls.accept(Box::new(socket)).await? else {
        bail!("the connection is not from a member")
    };
    match kind {
        ConnectionKind::Bulk => duplicate_bulk_reads(caller, node.connect(kind).await?, &duplicated_count).await?,
        ConnectionKind::Training => {
            let (mut decrypted, served) = tokio::io::duplex(1 << 20);
            training_connections.send(Ok(served)).await.ok().context("the proxy has stopped")?;
            tokio::io::copy_bidirectional(&mut caller, &mut decrypted).await?;
        }
        ConnectionKind::Rpc | ConnectionKind::Join => {
            tokio::io::copy_bidirectional(&mut caller, &mut node.connect(kind).await?).await?;
        }
    }
    Ok(())
}

/// Proxies a bulk transfer connection, which only training uses. Each read is completed once and discarded, then
/// repeated for the caller. Returns when either side closes.
async fn duplicate_bulk_reads(
    mut reader: MemberStream,
    mut member: MemberStream,
    duplicated_count: &AtomicU64,
) -> io::Result<()> {
    loop {
        let request = read_frame(&mut reader).await?;
        member.write_all(&request).await?;
        member.flush().await?;
        forward_response(&mut member, &mut tokio::io::sink()).await?;
        duplicated_count.fetch_add(1, Ordering::Relaxed);
        member.write_all(&request).await?;
        member.flush().await?;
        forward_response(&mut member, &mut reader).await?;
    }
}

/// Forwards one bulk response: a header frame, then chunks up to and including an empty one.
async fn forward_response(from: &mut MemberStream, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    to.write_all(&read_frame(from).await?).await?;
    loop {
        let chunk = read_frame(from).await?;
        to.write_all(&chunk).await?;
        if chunk.len() == size_of::<u32>() {
            return to.flush().await;
        }
    }
}

/// Reads one length-prefixed frame and returns it with its prefix.
async fn read_frame(from: &mut MemberStream) -> io::Result<Vec<u8>> {
    let length = from.read_u32_le().await?;
    let mut frame = length.to_le_bytes().to_vec();
    from.take(length.into()).read_to_end(&mut frame).await?;
    Ok(frame)
}

/// The gRPC service that forwards the requests of training connections to one member.
struct ProxyService {
    member: InternalClient<Channel>,
    duplicated_count: Arc<AtomicU64>,
}

#[tonic::async_trait]
impl Internal for ProxyService {
    type FetchStream = BoxStream<'static, Result<Reply, Status>>;
    type RaftStream = BoxStream<'static, Result<RaftFrame, Status>>;

    async fn call(&self, request: Request<Envelope>) -> Result<Response<Reply>, Status> {
        let mut member = self.member.clone();
        let envelope = request.into_inner();
        if envelope.service == ServiceId::Train as u32 {
            member.call(envelope.clone()).await?;
            self.duplicated_count.fetch_add(1, Ordering::Relaxed);
        }
        member.call(envelope).await
    }

    async fn fetch(&self, request: Request<Envelope>) -> Result<Response<Self::FetchStream>, Status> {
        let replies = self.member.clone().fetch(request.into_inner()).await?;
        Ok(Response::new(replies.into_inner().boxed()))
    }

    async fn raft(&self, _: Request<Streaming<RaftFrame>>) -> Result<Response<Self::RaftStream>, Status> {
        Err(Status::unimplemented("Raft does not use training connections"))
    }

    async fn snapshot(&self, _: Request<Streaming<SnapshotChunk>>) -> Result<Response<Reply>, Status> {
        Err(Status::unimplemented("Raft does not use training connections"))
    }
}

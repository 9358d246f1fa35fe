//! A proxy in front of each node's internal port that delivers every training request twice.
//!
//! In production, a sender that misses a response repeats its request, so training requests must be idempotent. The
//! proxy forwards each such request, discards the response, forwards the request again and returns the second response.
//! All other traffic passes through unchanged.
//!
//! Behind the proxy, a dead node looks like a node that returns errors, so tests that use the proxy should not kill
//! nodes.

use anyhow::Result;
use docent_proto::internal::ServiceId;
use docent_proto::transport::internal_client::InternalClient;
use docent_proto::transport::internal_server::{Internal, InternalServer};
use docent_proto::transport::{Envelope, RaftFrame, Reply, SnapshotChunk};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

/// The header in which members send their cluster id. The proxy must forward it.
const CLUSTER_KEY: &str = "docent-cluster";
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
    pub(super) fn listen_for(&self, address: &str) -> Result<SocketAddr> {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let proxy_address = listener.local_addr()?;
        let _in_runtime = self.runtime.enter();
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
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
        self.runtime.spawn(route_connections(
            listener,
            grpc_connections,
            address.to_owned(),
            self.duplicated_count.clone(),
        ));
        Ok(proxy_address)
    }

    /// Returns the number of requests that were delivered twice.
    pub fn duplicated_count(&self) -> u64 {
        self.duplicated_count.load(Ordering::Relaxed)
    }
}

/// Accepts connections and routes them by their first byte. Bulk transfers start with Docent's greeting, and gRPC
/// connections with HTTP/2's `PRI`.
async fn route_connections(
    listener: TcpListener,
    grpc_connections: mpsc::Sender<io::Result<TcpStream>>,
    member: String,
    duplicated_count: Arc<AtomicU64>,
) {
    while let Ok((socket, _)) = listener.accept().await {
        let grpc_connections = grpc_connections.clone();
        let member = member.clone();
        let duplicated_count = duplicated_count.clone();
        tokio::spawn(async move {
            let mut first_byte = [0];
            socket.peek(&mut first_byte).await?;
            if first_byte != *b"d" {
                return grpc_connections.send(Ok(socket)).await.map_err(io::Error::other);
            }
            duplicate_bulk_reads(socket, TcpStream::connect(member).await?, &duplicated_count).await
        });
    }
}

/// Proxies a bulk transfer connection, which only training uses. Each read is completed once and discarded, then
/// repeated for the caller. Returns when either side closes.
async fn duplicate_bulk_reads(
    mut reader: TcpStream,
    mut member: TcpStream,
    duplicated_count: &AtomicU64,
) -> io::Result<()> {
    reader.set_nodelay(true)?;
    member.set_nodelay(true)?;
    let mut byte = 0;
    while byte != b'\n' {
        byte = reader.read_u8().await?;
        member.write_u8(byte).await?;
    }
    // The greeting is followed by the cluster id.
    member.write_u128(reader.read_u128().await?).await?;
    loop {
        let request = read_frame(&mut reader).await?;
        member.write_all(&request).await?;
        forward_response(&mut member, &mut tokio::io::sink()).await?;
        duplicated_count.fetch_add(1, Ordering::Relaxed);
        member.write_all(&request).await?;
        forward_response(&mut member, &mut reader).await?;
    }
}

/// Forwards one bulk response: a header frame, then chunks up to and including an empty one.
async fn forward_response(from: &mut TcpStream, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    to.write_all(&read_frame(from).await?).await?;
    loop {
        let chunk = read_frame(from).await?;
        to.write_all(&chunk).await?;
        if chunk.len() == size_of::<u32>() {
            return Ok(());
        }
    }
}

/// Reads one length-prefixed frame and returns it with its prefix.
async fn read_frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = from.read_u32_le().await?;
    let mut frame = length.to_le_bytes().to_vec();
    from.take(length.into()).read_to_end(&mut frame).await?;
    Ok(frame)
}

/// The gRPC service that forwards requests to one member.
struct ProxyService {
    member: InternalClient<Channel>,
    duplicated_count: Arc<AtomicU64>,
}

#[tonic::async_trait]
impl Internal for ProxyService {
    type FetchStream = BoxStream<'static, Result<Reply, Status>>;
    type RaftStream = BoxStream<'static, Result<RaftFrame, Status>>;

    async fn call(&self, request: Request<Envelope>) -> Result<Response<Reply>, Status> {
        let metadata = request.metadata().clone();
        let mut member = self.member.clone();
        let envelope = request.into_inner();
        if envelope.service == ServiceId::Train as u32 {
            member.call(with_cluster_header(&metadata, envelope.clone())).await?;
            self.duplicated_count.fetch_add(1, Ordering::Relaxed);
        }
        member.call(with_cluster_header(&metadata, envelope)).await
    }

    async fn fetch(&self, request: Request<Envelope>) -> Result<Response<Self::FetchStream>, Status> {
        let metadata = request.metadata().clone();
        let replies = self.member.clone().fetch(with_cluster_header(&metadata, request.into_inner())).await?;
        Ok(Response::new(replies.into_inner().boxed()))
    }

    async fn raft(&self, request: Request<Streaming<RaftFrame>>) -> Result<Response<Self::RaftStream>, Status> {
        let metadata = request.metadata().clone();
        let replies =
            self.member.clone().raft(with_cluster_header(&metadata, until_first_error(request.into_inner()))).await?;
        Ok(Response::new(replies.into_inner().boxed()))
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Reply>, Status> {
        let metadata = request.metadata().clone();
        self.member.clone().snapshot(with_cluster_header(&metadata, until_first_error(request.into_inner()))).await
    }
}

/// Wraps a message in a request that carries the original sender's cluster id header.
fn with_cluster_header<T>(metadata: &MetadataMap, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(cluster) = metadata.get(CLUSTER_KEY) {
        request.metadata_mut().insert(CLUSTER_KEY, cluster.clone());
    }
    request
}

/// Yields messages until the stream ends or fails.
fn until_first_error<T: Send + 'static>(stream: Streaming<T>) -> impl Stream<Item = T> + Send {
    stream.take_while(|message| futures::future::ready(message.is_ok())).filter_map(|message| async { message.ok() })
}

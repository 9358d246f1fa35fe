//! A proxy in front of each node's internal port that delivers every training request twice.
//!
//! In production, a sender that misses a response repeats its request, so training requests must be idempotent. The
//! proxy forwards each such request, discards the response, forwards the request again and returns the second response.
//! All other traffic passes through unchanged.
//!
//! Behind the proxy, a dead node looks like a node that returns errors, so tests that use the proxy should not kill
//! nodes.

use anyhow::Result;
use docent_proto::internal::Service;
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
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// The proxy for all nodes of a test cluster.
#[derive(Debug)]
pub struct Repeater {
    runtime: Runtime,
    repeated: Arc<AtomicU64>,
}

impl Repeater {
    /// Creates a proxy that is not yet listening for any node.
    pub(super) fn build() -> Result<Repeater> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Repeater { runtime, repeated: Arc::default() })
    }

    /// Starts proxying for the member at `address`, and returns the address that other members should use instead.
    pub(super) fn before(&self, address: &str) -> Result<SocketAddr> {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let own = listener.local_addr()?;
        let _in_runtime = self.runtime.enter();
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
        let member = InternalClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let service = InternalServer::new(Before { member, repeated: self.repeated.clone() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (calls, connections) = mpsc::channel(1);
        let server = Server::builder().add_service(service).serve_with_incoming(ReceiverStream::new(connections));
        // Both tasks stop when the runtime is dropped.
        self.runtime.spawn(server);
        self.runtime.spawn(sort(listener, calls, address.to_owned(), self.repeated.clone()));
        Ok(own)
    }

    /// Returns the number of requests that were delivered twice.
    pub fn repeated(&self) -> u64 {
        self.repeated.load(Ordering::Relaxed)
    }
}

/// Accepts connections and routes them by their first byte. Bulk transfers start with Docent's greeting, and gRPC
/// connections with HTTP/2's `PRI`.
async fn sort(
    listener: TcpListener,
    calls: mpsc::Sender<io::Result<TcpStream>>,
    member: String,
    repeated: Arc<AtomicU64>,
) {
    while let Ok((socket, _)) = listener.accept().await {
        let (calls, member, repeated) = (calls.clone(), member.clone(), repeated.clone());
        tokio::spawn(async move {
            let mut first = [0];
            socket.peek(&mut first).await?;
            if first != *b"d" {
                return calls.send(Ok(socket)).await.map_err(io::Error::other);
            }
            read_twice(socket, TcpStream::connect(member).await?, &repeated).await
        });
    }
}

/// Proxies a bulk transfer connection, which only training uses. Each read is completed once and discarded, then
/// repeated for the caller. Returns when either side closes.
async fn read_twice(mut reader: TcpStream, mut member: TcpStream, repeated: &AtomicU64) -> io::Result<()> {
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
        let request = frame(&mut reader).await?;
        member.write_all(&request).await?;
        hand_on(&mut member, &mut tokio::io::sink()).await?;
        repeated.fetch_add(1, Ordering::Relaxed);
        member.write_all(&request).await?;
        hand_on(&mut member, &mut reader).await?;
    }
}

/// Forwards one bulk response: a header frame, then chunks up to and including an empty one.
async fn hand_on(from: &mut TcpStream, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    to.write_all(&frame(from).await?).await?;
    loop {
        let chunk = frame(from).await?;
        to.write_all(&chunk).await?;
        if chunk.len() == size_of::<u32>() {
            return Ok(());
        }
    }
}

/// Reads one length-prefixed frame and returns it with its prefix.
async fn frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = from.read_u32_le().await?;
    let mut frame = length.to_le_bytes().to_vec();
    from.take(length.into()).read_to_end(&mut frame).await?;
    Ok(frame)
}

/// The gRPC service that forwards requests to one member.
struct Before {
    member: InternalClient<Channel>,
    repeated: Arc<AtomicU64>,
}

#[tonic::async_trait]
impl Internal for Before {
    type FetchStream = BoxStream<'static, Result<Reply, Status>>;
    type RaftStream = BoxStream<'static, Result<RaftFrame, Status>>;

    async fn call(&self, request: Request<Envelope>) -> Result<Response<Reply>, Status> {
        let (from, mut member) = (request.metadata().clone(), self.member.clone());
        let envelope = request.into_inner();
        if envelope.service == Service::Train as u32 {
            member.call(of(&from, envelope.clone())).await?;
            self.repeated.fetch_add(1, Ordering::Relaxed);
        }
        member.call(of(&from, envelope)).await
    }

    async fn fetch(&self, request: Request<Envelope>) -> Result<Response<Self::FetchStream>, Status> {
        let from = request.metadata().clone();
        let replies = self.member.clone().fetch(of(&from, request.into_inner())).await?;
        Ok(Response::new(replies.into_inner().boxed()))
    }

    async fn raft(&self, request: Request<Streaming<RaftFrame>>) -> Result<Response<Self::RaftStream>, Status> {
        let from = request.metadata().clone();
        let replies = self.member.clone().raft(of(&from, unbroken(request.into_inner()))).await?;
        Ok(Response::new(replies.into_inner().boxed()))
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Reply>, Status> {
        let from = request.metadata().clone();
        self.member.clone().snapshot(of(&from, unbroken(request.into_inner()))).await
    }
}

/// Wraps a message in a request that carries the original sender's cluster id header.
fn of<T>(from: &MetadataMap, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(cluster) = from.get(CLUSTER_KEY) {
        request.metadata_mut().insert(CLUSTER_KEY, cluster.clone());
    }
    request
}

/// Yields messages until the stream ends or fails.
fn unbroken<T: Send + 'static>(stream: Streaming<T>) -> impl Stream<Item = T> + Send {
    stream.take_while(|message| futures::future::ready(message.is_ok())).filter_map(|message| async { message.ok() })
}

//! Tests over real sockets. This file covers bulk reads, and which runtime serves each kind of call.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod peer_exits;
mod raft;

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::ShardResponse;
use docent_rpc::peer_client::{BulkResponse, ChunkStream};
use docent_rpc::{GrpcPeerClient, PeerClient, ProcessIdentity, RpcHandler, RpcServer, admission};
use docent_runtime::net::{NetworkProvider, TcpNetwork};
use docent_runtime::{BackgroundRuntime, BlockingExecutor, Clock, Deadline, LimitedListener, Supervisor, SystemClock};
use docent_security::ClusterSecret;
use docent_types::{ClusterId, Error, ErrorKind, NodeId, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS: usize = 1_000;
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const SERVER: NodeId = NodeId(107);
const CLIENT: NodeId = NodeId(108);

static SECRET: LazyLock<ClusterSecret> = LazyLock::new(|| ClusterSecret::generate().unwrap());

/// Returns the identity of a member with a certificate from [`SECRET`].
fn member_identity(cluster: ClusterId, node: NodeId) -> ProcessIdentity {
    let clock = Arc::new(SystemClock::default());
    let credentials = SECRET.issue_credentials(node, &["localhost".to_owned()], clock.now_ms(), 10 * TEST_TIMEOUT);
    let identity = ProcessIdentity::new(clock);
    identity.tls().install(&credentials.unwrap()).unwrap();
    identity.set_cluster(cluster).unwrap();
    identity
}

/// A handler whose behaviour is selected by the request's body. It counts the chunks that it produces for `held`.
struct ChunkHandler {
    produced_count: watch::Sender<usize>,
}

/// Returns the chunk with this index, which differs from its neighbours.
fn chunk(index: usize) -> Bytes {
    vec![index as u8; CHUNK_BYTES].into()
}

impl RpcHandler for ChunkHandler {
    fn call(&self, _: Bytes, _: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        async { Ok(Bytes::from(std::thread::current().name().unwrap_or_default().to_owned())) }.boxed()
    }

    fn read_bulk(&self, body: Bytes, _: Deadline) -> BoxFuture<'static, Result<BulkResponse>> {
        let produced_count = self.produced_count.clone();
        let breaks = &body[..] == b"breaks";
        let held = &body[..] == b"held";
        let chunks = stream::iter(0..CHUNKS).map(move |index| {
            produced_count.send_modify(|produced_count| *produced_count += usize::from(held));
            if breaks && index == 3 { Err(Error::new(ErrorKind::Unavailable, "gone")) } else { Ok(chunk(index)) }
        });
        let response = match &body[..] {
            b"nothing" => Ok(BulkResponse { header: Bytes::from_static(b"empty"), chunks: stream::empty().boxed() }),
            b"refused" => Err(Error::new(ErrorKind::NotFound, "there is no such blob")),
            body => Ok(BulkResponse { header: Bytes::copy_from_slice(body), chunks: chunks.boxed() }),
        };
        futures::future::ready(response).boxed()
    }
}

/// Starts a server in cluster 1, and returns a client that belongs to `client_cluster` and knows its address.
async fn serve(client_cluster: ClusterId) -> (Supervisor, GrpcPeerClient, watch::Receiver<usize>) {
    serve_with_background(client_cluster, &BackgroundRuntime::default()).await
}

/// Works like [`serve`], but with training on the `background` runtime.
async fn serve_with_background(
    client_cluster: ClusterId,
    background: &BackgroundRuntime,
) -> (Supervisor, GrpcPeerClient, watch::Receiver<usize>) {
    let (supervisor, address, produced_receiver) = serve_at("127.0.0.1:0", background).await;
    let identity = member_identity(client_cluster, CLIENT);
    identity.set_address(SERVER, &address);
    (supervisor, GrpcPeerClient::new(Arc::new(identity), Arc::new(TcpNetwork), background.clone()), produced_receiver)
}

async fn serve_at(address: &str, background: &BackgroundRuntime) -> (Supervisor, String, watch::Receiver<usize>) {
    let (produced_count, produced_receiver) = watch::channel(0);
    let supervisor = Supervisor::new();
    let listener = TcpNetwork.listen(address).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let identity = member_identity(ClusterId(1), SERVER);
    let handler = Arc::new(ChunkHandler { produced_count });
    let handlers: Vec<(ServiceId, Arc<dyn RpcHandler>)> = vec![
        (ServiceId::Train, handler.clone()),
        (ServiceId::MetadataWatch, handler.clone()),
        (ServiceId::Export, handler),
    ];
    RpcServer::new(supervisor.clone(), Arc::new(identity), handlers, None).serve(
        LimitedListener::new("internal", listener, admission::connection_limits(1_024)),
        background,
        None,
    );
    (supervisor, address, produced_receiver)
}

/// Returns the name of the thread that serves a call.
async fn thread(peers: &GrpcPeerClient, service: ServiceId) -> String {
    let response = peers.call(SERVER, service, Bytes::new(), Deadline::after(TEST_TIMEOUT)).await.unwrap();
    String::from_utf8(response.to_vec()).unwrap()
}

async fn read(peers: &GrpcPeerClient, service: ServiceId, body: &'static [u8]) -> Result<BulkResponse> {
    peers.read_bulk(SERVER, service, Bytes::from_static(body), Deadline::after(TEST_TIMEOUT)).await
}

#[tokio::test]
async fn a_response_from_a_local_shard_is_never_encoded() {
    struct UnencodedHandler;

    impl RpcHandler for UnencodedHandler {
        fn call_shard(&self, _: Bytes, _: Deadline) -> BoxFuture<'static, Result<ShardResponse>> {
            futures::future::ready(Ok(ShardResponse::Time(7))).boxed()
        }
    }

    let identity = member_identity(ClusterId(1), CLIENT);
    identity.set_node(CLIENT).unwrap();
    let peers = GrpcPeerClient::new(Arc::new(identity), Arc::new(TcpNetwork), BackgroundRuntime::default());
    peers.serve_locally(ServiceId::Shard, Arc::new(UnencodedHandler));
    let response = peers.call_shard(CLIENT, Bytes::new(), Deadline::after(TEST_TIMEOUT)).await;
    assert_eq!(response.unwrap(), ShardResponse::Time(7));
}

#[tokio::test]
async fn a_bulk_read_returns_the_header_and_all_bytes_in_order() {
    let (supervisor, peers, _) = serve(ClusterId(1)).await;
    let BulkResponse { header, chunks } = read(&peers, ServiceId::Train, b"all").await.unwrap();
    assert_eq!(&header[..], b"all");
    let received = chunks.try_fold(Vec::new(), |mut all, chunk| {
        all.extend_from_slice(&chunk);
        futures::future::ok(all)
    });
    let received = received.await.unwrap();
    assert_eq!(received.len(), CHUNKS * CHUNK_BYTES);
    assert!(received.chunks(CHUNK_BYTES).enumerate().all(|(index, received)| received == chunk(index)));
    let BulkResponse { header, chunks } = read(&peers, ServiceId::Train, b"nothing").await.unwrap();
    assert_eq!((&header[..], chunks.count().await), (&b"empty"[..], 0));
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
}

#[tokio::test]
async fn rejected_and_aborted_bulk_reads_return_errors() {
    let (_supervisor, peers, _) = serve(ClusterId(1)).await;
    let error_kind = async |service, body| read(&peers, service, body).await.err().map(|error| error.kind);
    assert_eq!(error_kind(ServiceId::Train, b"refused").await, Some(ErrorKind::NotFound));
    assert_eq!(
        error_kind(ServiceId::Parts, b"all").await,
        Some(ErrorKind::Unsupported),
        "a service without a handler should be reported as unsupported"
    );
    // When the connection breaks, earlier chunks and even the header may be lost.
    let read_all_chunks =
        async || read(&peers, ServiceId::Train, b"breaks").await?.chunks.try_collect::<Vec<_>>().await;
    assert_eq!(read_all_chunks().await.unwrap_err().kind, ErrorKind::Unknown);
    let (_supervisor, stranger, _) = serve(ClusterId(2)).await;
    assert!(
        read(&stranger, ServiceId::Train, b"all").await.is_err(),
        "a client from another cluster should be rejected"
    );
}

#[tokio::test]
async fn bulk_reads_work_again_after_the_server_restarts() {
    let (supervisor, peers, _) = serve(ClusterId(1)).await;
    let read_all_chunks = async || read(&peers, ServiceId::Train, b"all").await?.chunks.try_collect::<Vec<_>>().await;
    assert!(read_all_chunks().await.is_ok());
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
    assert_eq!(read_all_chunks().await.unwrap_err().kind, ErrorKind::Unavailable);
    let address = peers.identity().address(SERVER).unwrap();
    let (supervisor, ..) = serve_at(&address, &BackgroundRuntime::default()).await;
    assert!(read_all_chunks().await.is_ok());
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
    // The last read's connection is still in the pool, but the server has closed it.
    let (_supervisor, ..) = serve_at(&address, &BackgroundRuntime::default()).await;
    assert!(read_all_chunks().await.is_ok());
}

#[tokio::test]
async fn a_stalled_reader_applies_backpressure_to_the_server() {
    /// Twice Linux's default limit for a socket's send buffer (`tcp_wmem` in tcp(7)). A receive buffer grows only as it
    /// is read.
    const MAX_AHEAD_BYTES: usize = 8 << 20;
    let (_supervisor, peers, produced_count) = serve(ClusterId(1)).await;
    let held = read(&peers, ServiceId::Train, b"held").await.unwrap().chunks;
    let count_bytes = async |chunks: ChunkStream| {
        let sum = chunks.try_fold(0, |sum, chunk| futures::future::ok(sum + chunk.len()));
        tokio::time::timeout(TEST_TIMEOUT, sum).await.unwrap().unwrap()
    };
    // Reading another stream in full gives the server time to produce data for the stream that is not being read.
    let other = read(&peers, ServiceId::Train, b"all").await.unwrap().chunks;
    assert_eq!(count_bytes(other).await, CHUNKS * CHUNK_BYTES);
    let ahead = *produced_count.borrow() * CHUNK_BYTES;
    assert!(ahead <= MAX_AHEAD_BYTES, "the server produced {ahead} bytes although the client read none");
    assert_eq!(count_bytes(held).await, CHUNKS * CHUNK_BYTES);
    assert_eq!(*produced_count.borrow(), CHUNKS);
}

#[tokio::test]
async fn only_training_calls_run_on_the_background_runtime() {
    let background = BackgroundRuntime::start("docent-bulk", BlockingExecutor::Os, 0).unwrap();
    let (supervisor, peers, _) = serve_with_background(ClusterId(1), &background).await;
    let test_thread = std::thread::current().name().unwrap().to_owned();
    assert_eq!(thread(&peers, ServiceId::Train).await, "docent-bulk");
    assert_eq!(thread(&peers, ServiceId::MetadataWatch).await, test_thread);
    assert_eq!(thread(&peers, ServiceId::Export).await, test_thread);
    let all = read(&peers, ServiceId::Train, b"all").await.unwrap().chunks;
    assert_eq!(all.try_collect::<Vec<_>>().await.unwrap().concat().len(), CHUNKS * CHUNK_BYTES);
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
}

#[tokio::test]
async fn silent_clients_do_not_block_others_and_unserved_protocols_are_disconnected() {
    let background = BackgroundRuntime::start("docent-bulk", BlockingExecutor::Os, 0).unwrap();
    let (_supervisor, peers, _) = serve_with_background(ClusterId(1), &background).await;
    let addr = peers.identity().address(SERVER).unwrap();
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpNetwork.connect(&addr).await.unwrap());
    }
    assert_eq!(thread(&peers, ServiceId::Train).await, "docent-bulk");
    let mut stranger = TcpNetwork.connect(&addr).await.unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\nhost: docent\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    // The server may respond or reset the connection. All that matters is that it ends.
    let _result = tokio::time::timeout(TEST_TIMEOUT, stranger.read_to_end(&mut response)).await.unwrap();
    assert_ne!(thread(&peers, ServiceId::MetadataWatch).await, "docent-bulk");
    drop(silent);
}

//! Bulk reads over real sockets, on whose threads calls are carried, and raft's messages over a line that takes no more.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod peer_exits;

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_rpc::peer_client::{BulkResponse, ChunkStream};
use docent_rpc::{GrpcPeerClient, PeerClient, ProcessIdentity, RpcHandler, RpcServer, admission};
use docent_runtime::net::{NetworkProvider, TcpNetwork};
use docent_runtime::{BackgroundRuntime, BlockingExecutor, Deadline, LimitedListener, Supervisor};
use docent_types::{ClusterId, Error, ErrorKind, NodeId, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

mod raft;

const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS: usize = 1_000;
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const SERVER: NodeId = NodeId(7);

/// Serves what the request names, and counts the chunks that it made of what is held.
struct ChunkHandler {
    made: watch::Sender<usize>,
}

/// Chunk `at`, unlike its neighbours.
fn chunk(at: usize) -> Bytes {
    vec![at as u8; CHUNK_BYTES].into()
}

impl RpcHandler for ChunkHandler {
    fn call(&self, _: Bytes, _: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        async { Ok(Bytes::from(std::thread::current().name().unwrap_or_default().to_owned())) }.boxed()
    }

    fn read_bulk(&self, body: Bytes, _: Deadline) -> BoxFuture<'static, Result<BulkResponse>> {
        let (made, breaks, held) = (self.made.clone(), &body[..] == b"breaks", &body[..] == b"held");
        let chunks = stream::iter(0..CHUNKS).map(move |at| {
            made.send_modify(|made| *made += usize::from(held));
            if breaks && at == 3 { Err(Error::new(ErrorKind::Unavailable, "gone")) } else { Ok(chunk(at)) }
        });
        let answer = match &body[..] {
            b"nothing" => Ok(BulkResponse { header: Bytes::from_static(b"empty"), chunks: stream::empty().boxed() }),
            b"refused" => Err(Error::new(ErrorKind::NotFound, "there is no such blob")),
            body => Ok(BulkResponse { header: Bytes::copy_from_slice(body), chunks: chunks.boxed() }),
        };
        futures::future::ready(answer).boxed()
    }
}

/// A server, and a peer of the given cluster that knows where it is.
async fn serve(of: ClusterId) -> (Supervisor, GrpcPeerClient, watch::Receiver<usize>) {
    serve_with_background(of, &BackgroundRuntime::default()).await
}

/// As [`serve`], with training in the `background`.
async fn serve_with_background(
    of: ClusterId,
    background: &BackgroundRuntime,
) -> (Supervisor, GrpcPeerClient, watch::Receiver<usize>) {
    let (supervisor, address, seen) = serve_at("127.0.0.1:0", background).await;
    let identity = ProcessIdentity::default();
    identity.set_cluster(of).unwrap();
    identity.set_address(SERVER, &address);
    (supervisor, GrpcPeerClient::new(Arc::new(identity), Arc::new(TcpNetwork), background.clone()), seen)
}

async fn serve_at(address: &str, background: &BackgroundRuntime) -> (Supervisor, String, watch::Receiver<usize>) {
    let (made, seen) = watch::channel(0);
    let supervisor = Supervisor::new();
    let listener = TcpNetwork.listen(address).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let identity = ProcessIdentity::default();
    identity.set_cluster(ClusterId(1)).unwrap();
    let store = Arc::new(ChunkHandler { made });
    let handlers: Vec<(ServiceId, Arc<dyn RpcHandler>)> =
        vec![(ServiceId::Train, store.clone()), (ServiceId::MetadataWatch, store.clone()), (ServiceId::Export, store)];
    RpcServer::new(supervisor.clone(), Arc::new(identity), handlers, None).serve(
        LimitedListener::new("internal", listener, admission::connection_limits(1_024)),
        background,
        None,
    );
    (supervisor, address, seen)
}

/// The thread on which a call is served.
async fn thread(peers: &GrpcPeerClient, service: ServiceId) -> String {
    let answer = peers.call(SERVER, service, Bytes::new(), Deadline::after(TEST_TIMEOUT)).await.unwrap();
    String::from_utf8(answer.to_vec()).unwrap()
}

async fn read(peers: &GrpcPeerClient, service: ServiceId, what: &'static [u8]) -> Result<BulkResponse> {
    peers.read_bulk(SERVER, service, Bytes::from_static(what), Deadline::after(TEST_TIMEOUT)).await
}

#[tokio::test]
async fn bytes_come_behind_their_answer_in_order() {
    let (supervisor, peers, _) = serve(ClusterId(1)).await;
    let BulkResponse { header: head, chunks } = read(&peers, ServiceId::Train, b"all").await.unwrap();
    assert_eq!(&head[..], b"all");
    let got = chunks.try_fold(Vec::new(), |mut all, chunk| {
        all.extend_from_slice(&chunk);
        futures::future::ok(all)
    });
    let got = got.await.unwrap();
    assert_eq!(got.len(), CHUNKS * CHUNK_BYTES);
    assert!(got.chunks(CHUNK_BYTES).enumerate().all(|(at, got)| got == chunk(at)));
    let BulkResponse { header: head, chunks } = read(&peers, ServiceId::Train, b"nothing").await.unwrap();
    assert_eq!((&head[..], chunks.count().await), (&b"empty"[..], 0));
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
}

#[tokio::test]
async fn what_is_refused_says_so_and_a_stream_that_is_given_up_ends_with_an_error() {
    let (_supervisor, peers, _) = serve(ClusterId(1)).await;
    let kind = async |service, what| read(&peers, service, what).await.err().map(|error| error.kind);
    assert_eq!(kind(ServiceId::Train, b"refused").await, Some(ErrorKind::NotFound));
    assert_eq!(kind(ServiceId::Parts, b"all").await, Some(ErrorKind::Unsupported), "nobody serves that");
    // What was sent before may be lost with it, even the answer.
    let all = async || read(&peers, ServiceId::Train, b"breaks").await?.chunks.try_collect::<Vec<_>>().await;
    assert_eq!(all().await.unwrap_err().kind, ErrorKind::Unknown);
    let (_supervisor, stranger, _) = serve(ClusterId(2)).await;
    assert!(read(&stranger, ServiceId::Train, b"all").await.is_err(), "of another cluster");
}

#[tokio::test]
async fn a_member_that_started_again_is_read_from() {
    let (supervisor, peers, _) = serve(ClusterId(1)).await;
    let all = async || read(&peers, ServiceId::Train, b"all").await?.chunks.try_collect::<Vec<_>>().await;
    assert!(all().await.is_ok());
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
    assert_eq!(all().await.unwrap_err().kind, ErrorKind::Unavailable);
    let address = peers.identity().address(SERVER).unwrap();
    let (supervisor, ..) = serve_at(&address, &BackgroundRuntime::default()).await;
    assert!(all().await.is_ok());
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
    // The connection of the last read is kept, and closed on the other side.
    let (_supervisor, ..) = serve_at(&address, &BackgroundRuntime::default()).await;
    assert!(all().await.is_ok());
}

#[tokio::test]
async fn a_reader_that_does_not_read_holds_its_sender_back() {
    /// Twice what Linux lets a sender's socket grow to unless told otherwise (tcp(7), `tcp_wmem`); a receiver's grows only as it is read.
    const AHEAD_MAX: usize = 8 << 20;
    let (_supervisor, peers, made) = serve(ClusterId(1)).await;
    let held = read(&peers, ServiceId::Train, b"held").await.unwrap().chunks;
    let bytes = async |chunks: ChunkStream| {
        let sum = chunks.try_fold(0, |sum, chunk| futures::future::ok(sum + chunk.len()));
        tokio::time::timeout(TEST_TIMEOUT, sum).await.unwrap().unwrap()
    };
    // Another stream comes whole, and has as long as that takes to draw this one along.
    let other = read(&peers, ServiceId::Train, b"all").await.unwrap().chunks;
    assert_eq!(bytes(other).await, CHUNKS * CHUNK_BYTES);
    let ahead = *made.borrow() * CHUNK_BYTES;
    assert!(ahead <= AHEAD_MAX, "{ahead} bytes ahead of a reader that took none");
    assert_eq!(bytes(held).await, CHUNKS * CHUNK_BYTES);
    assert_eq!(*made.borrow(), CHUNKS);
}

#[tokio::test]
async fn training_alone_is_carried_in_the_background() {
    let background = BackgroundRuntime::start(BlockingExecutor::Os, 0).unwrap();
    let (supervisor, peers, _) = serve_with_background(ClusterId(1), &background).await;
    let here = std::thread::current().name().unwrap().to_owned();
    assert_eq!(thread(&peers, ServiceId::Train).await, "docent-bulk");
    assert_eq!(thread(&peers, ServiceId::MetadataWatch).await, here);
    assert_eq!(thread(&peers, ServiceId::Export).await, here);
    let all = read(&peers, ServiceId::Train, b"all").await.unwrap().chunks;
    assert_eq!(all.try_collect::<Vec<_>>().await.unwrap().concat().len(), CHUNKS * CHUNK_BYTES);
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
}

#[tokio::test]
async fn who_does_not_begin_holds_nobody_up_and_who_speaks_something_else_is_sent_away() {
    let background = BackgroundRuntime::start(BlockingExecutor::Os, 0).unwrap();
    let (_supervisor, peers, _) = serve_with_background(ClusterId(1), &background).await;
    let addr = peers.identity().address(SERVER).unwrap();
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpNetwork.connect(&addr).await.unwrap());
    }
    assert_eq!(thread(&peers, ServiceId::Train).await, "docent-bulk");
    let mut stranger = TcpNetwork.connect(&addr).await.unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\nhost: docent\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // It is told or cut; what matters is that it ends.
    let _told = tokio::time::timeout(TEST_TIMEOUT, stranger.read_to_end(&mut answer)).await.unwrap();
    assert_ne!(thread(&peers, ServiceId::MetadataWatch).await, "docent-bulk");
    drop(silent);
}

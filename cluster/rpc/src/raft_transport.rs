//! The client side of the Raft transport. All groups on a pair of nodes share two multiplexed streams, each on its own
//! connection: one for log entries, and a high-priority one so that votes and heartbeats never queue behind them.
//!
//! The frames queued for a slow member are limited in number and size, and a frame whose call has timed out is not
//! sent.

use crate::grpc_client::{GrpcPeerClient, TrafficClass, client};
use crate::identity::FORMAT_VERSION;
use crate::peer_exits::PeerExitDetector;
use bytes::Bytes;
use docent_proto::transport::{RaftFrame, Reply, SnapshotChunk};
use docent_raft::{GroupTransport, RaftMember, RaftMessageKind, TransportError};
use docent_runtime::{OnExit, Supervisor};
use docent_types::NodeId;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// The maximum number of frames queued on one link. Further calls fail immediately, and Raft retries them.
const MAX_QUEUED_FRAMES: usize = 4_096;
/// The maximum total size of the frames queued on one link. Further calls wait, and a larger frame is queued alone.
const MAX_QUEUED_BYTES: usize = 4 << 20;
/// The number of frames buffered between a link's queue and its connection. They still count towards the size limit.
const OUTBOUND_BUFFER_FRAMES: usize = 16;
/// The pause after a stream has failed, which limits the cost of a dead member.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The gRPC implementation of [`GroupTransport`].
#[derive(Clone)]
pub struct RaftTransport {
    peers: GrpcPeerClient,
    supervisor: Supervisor,
    links: Arc<Mutex<PeerLinks>>,
    peer_exits: PeerExitDetector,
}

/// The links by node id and traffic class.
type PeerLinks = BTreeMap<(u64, TrafficClass), Arc<PeerLink>>;

/// One multiplexed stream to one member, with its queue and unanswered calls.
struct PeerLink {
    node: u64,
    /// Either [`TrafficClass::Raft`] or [`TrafficClass::Log`].
    traffic_class: TrafficClass,
    next_frame_id: AtomicU64,
    queue: mpsc::Sender<QueuedFrame>,
    byte_permits: Arc<Semaphore>,
    /// Notifies the log link when the high-priority link to the same member has failed.
    reset_notify: Notify,
    /// The calls that are waiting for a response, by frame id.
    pending_calls: Mutex<BTreeMap<u64, oneshot::Sender<Result<Bytes, TransportError>>>>,
}

/// A frame with its share of the link's byte permits, which is released when the connection takes the frame.
struct QueuedFrame {
    frame: RaftFrame,
    _permit: OwnedSemaphorePermit,
}

impl QueuedFrame {
    fn into_frame(self) -> RaftFrame {
        self.frame
    }
}

impl RaftTransport {
    /// Creates a transport that uses the connections of `peers`.
    pub fn new(peers: GrpcPeerClient, supervisor: Supervisor) -> RaftTransport {
        RaftTransport { peers, supervisor, links: Arc::default(), peer_exits: PeerExitDetector::default() }
    }

    /// Returns the link to a member, starting it on first use.
    fn link(&self, target: &RaftMember, traffic_class: TrafficClass) -> Arc<PeerLink> {
        let mut links = self.links.lock();
        links.entry((target.node, traffic_class)).or_insert_with(|| self.start_link(target, traffic_class)).clone()
    }

    fn start_link(&self, target: &RaftMember, traffic_class: TrafficClass) -> Arc<PeerLink> {
        let (queue, frames) = mpsc::channel(MAX_QUEUED_FRAMES);
        let link = Arc::new(PeerLink {
            node: target.node,
            traffic_class,
            next_frame_id: AtomicU64::new(0),
            queue,
            byte_permits: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)),
            reset_notify: Notify::new(),
            pending_calls: Mutex::default(),
        });
        let task = run_link(self.clone(), link.clone(), target.addr.clone(), frames);
        self.supervisor.spawn("raft link", OnExit::Fatal, task);
        link
    }

    /// Fails the log link to a member whose high-priority link has failed. The log link has a longer ping timeout, so
    /// by itself it would notice a dead member much later.
    fn reset_log_link(&self, node: u64) {
        let links = self.links.lock();
        if let Some(link) = links.get(&(node, TrafficClass::Log)) {
            link.reset_notify.notify_waiters();
        }
    }
}

impl PeerLink {
    fn unreachable_error(&self, message: impl Into<String>) -> TransportError {
        TransportError::Unreachable { node: self.node, message: message.into() }
    }

    /// Queues a frame once there is space for it, and waits for its response.
    async fn send_and_wait(
        &self,
        frame: RaftFrame,
        response: oneshot::Receiver<Result<Bytes, TransportError>>,
    ) -> Result<Bytes, TransportError> {
        let permit_count = frame.body.len().min(MAX_QUEUED_BYTES) as u32;
        let permit = self.byte_permits.clone().acquire_many_owned(permit_count).await;
        let permit = permit.map_err(|_| self.unreachable_error("this process is shutting down"))?;
        self.queue
            .try_send(QueuedFrame { frame, _permit: permit })
            .map_err(|_| self.unreachable_error("the send queue is full"))?;
        response.await.unwrap_or_else(|_| Err(self.unreachable_error("the stream ended")))
    }

    fn is_pending(&self, id: u64) -> bool {
        self.pending_calls.lock().contains_key(&id)
    }

    /// Completes the call with this frame id, if it is still waiting.
    fn resolve(&self, id: u64, result: Result<Bytes, TransportError>) {
        let waiter = self.pending_calls.lock().remove(&id);
        if let Some(waiter) = waiter {
            // Sending fails if the caller has just timed out.
            let _ = waiter.send(result);
        }
    }

    /// Discards all queued frames and fails all pending calls, after the stream has failed.
    fn fail_all(&self, frames: &mut mpsc::Receiver<QueuedFrame>, message: &str) {
        while frames.try_recv().is_ok() {}
        let pending_calls = std::mem::take(&mut *self.pending_calls.lock());
        for waiter in pending_calls.into_values() {
            let _ = waiter.send(Err(self.unreachable_error(message)));
        }
    }
}

/// Removes a call from its link's pending calls if it fails, times out or is cancelled.
struct PendingCallGuard {
    link: Arc<PeerLink>,
    id: u64,
    /// True if the call has succeeded, in which case it has already been removed.
    is_finished: bool,
}

impl Drop for PendingCallGuard {
    fn drop(&mut self) {
        if !self.is_finished {
            self.link.pending_calls.lock().remove(&self.id);
        }
    }
}

/// Runs a link until shutdown. It opens a stream when there is a frame to send, and again after each failure.
async fn run_link(
    transport: RaftTransport,
    link: Arc<PeerLink>,
    addr: String,
    mut frames: mpsc::Receiver<QueuedFrame>,
) -> docent_types::Result<()> {
    let RaftTransport { peers, supervisor, .. } = &transport;
    loop {
        let first_frame = tokio::select! {
            frame = frames.recv() => frame,
            () = supervisor.cancelled() => None,
        };
        let Some(first_frame) = first_frame else { return Ok(()) };
        let reason = tokio::select! {
            reason = run_stream(peers, &link, &addr, first_frame, &mut frames) => reason,
            () = link.reset_notify.notified() => {
                peers.drop_connection(NodeId(link.node), Some(&addr), link.traffic_class);
                "its heartbeat connection failed".to_owned()
            }
            () = supervisor.cancelled() => return Ok(()),
        };

        tracing::debug!(node = link.node, traffic_class = ?link.traffic_class, reason, "raft stream ended");
        if link.traffic_class == TrafficClass::Raft {
            transport.reset_log_link(link.node);
        }
        link.fail_all(&mut frames, &reason);
        metrics::counter!("docent_rpc_raft_stream_failures_total").increment(1);
        tokio::time::sleep(RECONNECT_DELAY).await; // Between two connection attempts.
    }
}

/// Opens a stream, and sends frames and receives responses on it until it fails. Returns the reason for the failure.
async fn run_stream(
    peers: &GrpcPeerClient,
    link: &PeerLink,
    addr: &str,
    first_frame: QueuedFrame,
    frames: &mut mpsc::Receiver<QueuedFrame>,
) -> String {
    let channel = match peers.channel_to(NodeId(link.node), Some(addr), link.traffic_class) {
        Ok(channel) => channel,
        Err(error) => return error.to_string(),
    };
    let (sender, outbound) = mpsc::channel(OUTBOUND_BUFFER_FRAMES);
    let outbound = ReceiverStream::new(outbound).map(QueuedFrame::into_frame as fn(QueuedFrame) -> RaftFrame);
    let mut inbound = match client(channel).raft(outbound).await {
        Ok(response) => response.into_inner(),
        Err(status) => return status.message().to_owned(),
    };

    tokio::select! {
        reason = send_frames(link, first_frame, frames, &sender) => reason,
        reason = receive_responses(link, &mut inbound) => reason,
    }
}

/// Moves frames from the link's queue to its stream until that fails, and returns the reason.
async fn send_frames(
    link: &PeerLink,
    first_frame: QueuedFrame,
    frames: &mut mpsc::Receiver<QueuedFrame>,
    outbound: &mpsc::Sender<QueuedFrame>,
) -> String {
    let mut queued = first_frame;
    loop {
        // Skip a frame whose call timed out in the queue. Raft sends a new one if it is still needed.
        if link.is_pending(queued.frame.id) && outbound.send(queued).await.is_err() {
            return "the stream was closed".to_owned();
        }
        match frames.recv().await {
            Some(next) => queued = next,
            None => return "this process is shutting down".to_owned(),
        }
    }
}

/// Completes pending calls with the responses on the stream until it fails, and returns the reason.
async fn receive_responses(link: &PeerLink, inbound: &mut Streaming<RaftFrame>) -> String {
    loop {
        match inbound.message().await {
            Ok(Some(reply)) if reply.error.is_empty() => link.resolve(reply.id, Ok(reply.body)),
            Ok(Some(reply)) => {
                let message = String::from_utf8_lossy(&reply.error).into_owned();
                link.resolve(reply.id, Err(TransportError::Rejected { node: link.node, message }));
            }
            Ok(None) => return "the peer closed the stream".to_owned(),
            Err(status) => return status.message().to_owned(),
        }
    }
}

/// Uploads a snapshot's chunks and returns the reply. They pass through a channel, because the compiler cannot prove
/// that tonic's future is `Send` over a boxed stream (rust-lang/rust#102211).
async fn upload_snapshot(channel: Channel, mut stream: BoxStream<'static, SnapshotChunk>) -> Result<Reply, Status> {
    let (sender, receiver) = mpsc::channel(2);
    let feed = async move {
        while let Some(chunk) = stream.next().await {
            if sender.send(chunk).await.is_err() {
                return;
            }
        }
    };
    let mut client = client(channel);
    let (reply, ()) = tokio::join!(client.snapshot(ReceiverStream::new(receiver)), feed);
    reply.map(tonic::Response::into_inner)
}

/// Builds the messages of a snapshot upload: `first`, the data chunks, and an end marker. An error in `chunks` ends the
/// stream without the marker, which tells the receiver that the upload was aborted.
fn snapshot_chunks(
    first: SnapshotChunk,
    chunks: BoxStream<'static, Result<Bytes, TransportError>>,
) -> BoxStream<'static, SnapshotChunk> {
    let end_marker = SnapshotChunk { is_last: true, ..SnapshotChunk::default() };
    let data = chunks
        .map_ok(|data| SnapshotChunk { data, ..SnapshotChunk::default() })
        .chain(futures::stream::once(async { Ok(end_marker) }))
        // Returning `None` from `scan` ends the stream at the first error.
        .scan((), |(), chunk| futures::future::ready(chunk.ok()));
    futures::stream::once(async { first }).chain(data).boxed()
}

impl GroupTransport for RaftTransport {
    fn call(
        &self,
        target: &RaftMember,
        group: u64,
        kind: RaftMessageKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let traffic_class = if kind.is_high_priority() { TrafficClass::Raft } else { TrafficClass::Log };
        let link = self.link(target, traffic_class);
        let cluster_id = self.peers.identity().cluster_id_bytes();
        let to_replica = target.replica;
        async move {
            let id = link.next_frame_id.fetch_add(1, Ordering::Relaxed);
            let (sender, receiver) = oneshot::channel();
            link.pending_calls.lock().insert(id, sender);
            let mut call_guard = PendingCallGuard { link: link.clone(), id, is_finished: false };

            let kind = u32::from(kind.to_wire());
            let frame = RaftFrame {
                id,
                group,
                to_replica,
                kind,
                body,
                cluster_id,
                format: FORMAT_VERSION,
                error: Bytes::new(),
            };
            let result = tokio::time::timeout(timeout, link.send_and_wait(frame, receiver))
                .await
                .unwrap_or(Err(TransportError::TimedOut { node: link.node }));
            call_guard.is_finished = result.is_ok();
            result
        }
        .boxed()
    }

    fn wait_for_peer_exit(&self, target: &RaftMember) -> BoxFuture<'static, ()> {
        let mut exit_count = self.peer_exits.subscribe(target, &self.peers, &self.supervisor);
        async move {
            if exit_count.changed().await.is_err() {
                // The monitor has stopped because this process is shutting down, which says nothing about the peer.
                std::future::pending::<()>().await;
            }
        }
        .boxed()
    }

    fn send_snapshot(
        &self,
        target: &RaftMember,
        group: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, TransportError>>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let peers = self.peers.clone();
        let RaftMember { replica: to_replica, node, addr } = target.clone();
        let first_chunk = SnapshotChunk {
            cluster_id: peers.identity().cluster_id_bytes(),
            format: FORMAT_VERSION,
            group,
            to_replica,
            header,
            ..SnapshotChunk::default()
        };
        let stream = snapshot_chunks(first_chunk, chunks);
        async move {
            let channel = match peers.channel_to(NodeId(node), Some(&addr), TrafficClass::Bulk) {
                Ok(channel) => channel,
                Err(error) => return Err(TransportError::Unreachable { node, message: error.message }),
            };
            match tokio::time::timeout(timeout, upload_snapshot(channel, stream)).await {
                Ok(Ok(reply)) => crate::wire::reply_to_result(reply)
                    .map_err(|error| TransportError::Rejected { node, message: error.message }),
                Ok(Err(status)) => Err(TransportError::Unreachable { node, message: status.message().to_owned() }),
                Err(_) => Err(TransportError::TimedOut { node }),
            }
        }
        .boxed()
    }
}

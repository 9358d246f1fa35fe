//! The multiplexed raft stream, client side: all groups of a node pair share one stream a lane, and urgent frames (votes, heartbeats)
//! have a lane with a connection of its own, so that they never wait behind log entries, here or in a socket.
//!
//! What waits for a slow member is bounded in bytes, and a frame that nobody waits for any more is not sent.

use crate::admission;
use crate::grpc_client::{GrpcPeerClient, TrafficClass, client};
use crate::identity::ProcessIdentity;
use crate::peer_exits::PeerExitDetector;
use crate::wire::FORMAT_VERSION;
use bytes::Bytes;
use docent_proto::transport::{RaftFrame, Reply, SnapshotChunk};
use docent_raft::{GroupTransport, RaftMember, RaftMessageKind, TransportError};
use docent_runtime::{OnExit, Supervisor};
use docent_types::NodeId;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

/// Frames that may wait for one member's stream; beyond, calls fail at once and raft tries again.
const MAX_QUEUED_FRAMES: usize = 4_096;
/// Bytes of frames that may wait for one lane of a member; more wait with their callers. A larger frame goes alone.
const MAX_QUEUED_BYTES: usize = 4 << 20;
/// Frames handed to the connection; their bytes still count.
const OUTBOUND_BUFFER_FRAMES: usize = 16;
/// Pause after a failed connection, so that a dead member costs little.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Carries raft's messages; see `docent_raft::GroupTransport`.
#[derive(Clone)]
pub struct RaftTransport {
    peers: GrpcPeerClient,
    supervisor: Supervisor,
    links: Arc<Mutex<PeerLinks>>,
    peer_exits: PeerExitDetector,
}

/// By member and lane (urgent or not).
type PeerLinks = BTreeMap<(u64, bool), Arc<PeerLink>>;

/// One lane to one member.
struct PeerLink {
    node: u64,
    is_high_priority: bool,
    next_frame_id: AtomicU64,
    queue: mpsc::Sender<QueuedFrame>,
    byte_permits: Arc<Semaphore>,
    /// Told when the member's other lane has broken.
    reset_notify: Notify,
    pending_calls: Mutex<BTreeMap<u64, oneshot::Sender<Result<Bytes, TransportError>>>>,
}

/// A frame, and its part of the room until the connection takes it.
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
    /// A transport over `peers`.
    pub fn new(peers: GrpcPeerClient, supervisor: Supervisor) -> RaftTransport {
        RaftTransport { peers, supervisor, links: Arc::default(), peer_exits: PeerExitDetector::default() }
    }

    fn link(&self, target: &RaftMember, is_urgent: bool) -> Arc<PeerLink> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let link = links.entry((target.node, is_urgent)).or_insert_with(|| {
            let (queue, frames) = mpsc::channel(MAX_QUEUED_FRAMES);
            let link = Arc::new(PeerLink {
                node: target.node,
                is_high_priority: is_urgent,
                next_frame_id: AtomicU64::new(0),
                queue,
                byte_permits: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)),
                reset_notify: Notify::new(),
                pending_calls: Mutex::default(),
            });
            self.supervisor.spawn(
                "raft link",
                OnExit::Fatal,
                run_link(self.clone(), link.clone(), target.addr.clone(), frames),
            );
            link
        });
        link.clone()
    }

    /// A member that does not answer pings on the quiet lane is gone, which the busy one would find out much later.
    fn reset_log_link(&self, node: u64) {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = links.get(&(node, false)) {
            link.reset_notify.notify_waiters();
        }
    }
}

impl PeerLink {
    fn unreachable_error(&self, message: impl Into<String>) -> TransportError {
        TransportError::Unreachable { node: self.node, message: message.into() }
    }

    fn traffic_class(&self) -> TrafficClass {
        if self.is_high_priority { TrafficClass::Raft } else { TrafficClass::Log }
    }

    fn is_pending(&self, id: u64) -> bool {
        self.pending_calls.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&id)
    }

    fn resolve(&self, id: u64, result: Result<Bytes, TransportError>) {
        let waiter = self.pending_calls.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        if let Some(waiter) = waiter {
            // A caller that no longer waits has dropped its end.
            let _late = waiter.send(result);
        }
    }

    /// Fails everything that waits: the stream they were on is gone.
    fn fail_all(&self, frames: &mut mpsc::Receiver<QueuedFrame>, message: &str) {
        while frames.try_recv().is_ok() {}
        let waiting = std::mem::take(&mut *self.pending_calls.lock().unwrap_or_else(PoisonError::into_inner));
        for waiter in waiting.into_values() {
            let _late = waiter.send(Err(self.unreachable_error(message)));
        }
    }
}

/// Removes the waiter of a call that ended without an answer.
struct PendingCallGuard {
    link: Arc<PeerLink>,
    id: u64,
    is_finished: AtomicBool,
}

impl Drop for PendingCallGuard {
    fn drop(&mut self) {
        if !self.is_finished.load(Ordering::Relaxed) {
            self.link.pending_calls.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.id);
        }
    }
}

/// Connects when there is something to send, and again after each failure.
async fn run_link(
    transport: RaftTransport,
    link: Arc<PeerLink>,
    addr: String,
    mut frames: mpsc::Receiver<QueuedFrame>,
) -> docent_types::Result<()> {
    let (peers, supervisor) = (&transport.peers, &transport.supervisor);
    loop {
        let first = tokio::select! {
            first = frames.recv() => first,
            () = supervisor.cancelled() => None,
        };
        let Some(first) = first else { return Ok(()) };
        let broken = tokio::select! {
            broken = run_stream(peers, &link, &addr, first, &mut frames) => broken,
            () = link.reset_notify.notified() => {
                peers.drop_connection(NodeId(link.node), Some(&addr), link.traffic_class());
                "the member does not answer on its other connection".to_owned()
            }
            () = supervisor.cancelled() => return Ok(()),
        };
        tracing::debug!(node = link.node, is_urgent = link.is_high_priority, reason = broken, "raft stream ended");
        if link.is_high_priority {
            transport.reset_log_link(link.node);
        }
        link.fail_all(&mut frames, &broken);
        metrics::counter!("docent_rpc_raft_stream_failures_total").increment(1);
        tokio::time::sleep(RECONNECT_DELAY).await; // a pause between attempts, not a wait for an event
    }
}

/// One stream until it breaks; says why.
async fn run_stream(
    peers: &GrpcPeerClient,
    link: &PeerLink,
    addr: &str,
    first: QueuedFrame,
    frames: &mut mpsc::Receiver<QueuedFrame>,
) -> String {
    let (sender, outbound) = mpsc::channel(OUTBOUND_BUFFER_FRAMES);
    let outbound = ReceiverStream::new(outbound).map(QueuedFrame::into_frame as fn(QueuedFrame) -> RaftFrame);
    let open = async {
        let channel =
            peers.channel_to(NodeId(link.node), Some(addr), link.traffic_class()).map_err(|error| error.to_string())?;
        let request = admission::member_request(peers.identity(), outbound);
        client(channel).raft(request).await.map_err(|status| status.message().to_owned())
    };
    let mut inbound = match open.await {
        Ok(response) => response.into_inner(),
        Err(message) => return message,
    };
    let send = async {
        let mut frame = first;
        loop {
            // Given up while it waited: raft has sent it again, or will.
            if link.is_pending(frame.frame.id) && sender.send(frame).await.is_err() {
                return "the stream was closed".to_owned();
            }
            match frames.recv().await {
                Some(next) => frame = next,
                None => return "this process is shutting down".to_owned(),
            }
        }
    };
    let receive = async {
        loop {
            match inbound.message().await {
                Ok(Some(reply)) if reply.error.is_empty() => link.resolve(reply.id, Ok(reply.body)),
                Ok(Some(reply)) => {
                    let message = String::from_utf8_lossy(&reply.error).into_owned();
                    link.resolve(reply.id, Err(TransportError::Rejected { node: link.node, message }));
                }
                Ok(None) => return "the other side closed the stream".to_owned(),
                Err(status) => return status.message().to_owned(),
            }
        }
    };
    tokio::select! {
        reason = send => reason,
        reason = receive => reason,
    }
}

/// Sends the stream. It goes through a channel because the compiler cannot prove tonic's future `Send` over a boxed stream (rust#102211).
async fn upload_snapshot(
    identity: &ProcessIdentity,
    channel: Channel,
    mut stream: BoxStream<'static, SnapshotChunk>,
) -> Result<Reply, Status> {
    let (sender, receiver) = mpsc::channel(2);
    let feed = async move {
        while let Some(chunk) = stream.next().await {
            if sender.send(chunk).await.is_err() {
                return;
            }
        }
    };
    let mut client = client(channel);
    let (reply, ()) =
        tokio::join!(client.snapshot(admission::member_request(identity, ReceiverStream::new(receiver))), feed);
    reply.map(tonic::Response::into_inner)
}

/// The chunks on the wire. An error of the source ends the stream before its last chunk: the receiver sees that it was given up.
fn snapshot_chunks(
    first: SnapshotChunk,
    chunks: BoxStream<'static, Result<Bytes, TransportError>>,
) -> BoxStream<'static, SnapshotChunk> {
    let last = SnapshotChunk { is_last: true, ..SnapshotChunk::default() };
    let data = chunks
        .map(|chunk| chunk.ok().map(|data| SnapshotChunk { data, ..SnapshotChunk::default() }))
        .chain(futures::stream::once(async { Some(last) }))
        .scan((), |(), chunk| futures::future::ready(chunk));
    futures::stream::once(async { first }).chain(data).boxed()
}

impl GroupTransport for RaftTransport {
    fn call(
        &self,
        target: &RaftMember,
        group: u64,
        kind: RaftMessageKind,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let link = self.link(target, kind.is_high_priority());
        let cluster_id = self.peers.identity().cluster_id_bytes();
        let to_replica = target.replica;
        async move {
            let id = link.next_frame_id.fetch_add(1, Ordering::Relaxed);
            let (sender, receiver) = oneshot::channel();
            link.pending_calls.lock().unwrap_or_else(PoisonError::into_inner).insert(id, sender);
            let waiting = PendingCallGuard { link: link.clone(), id, is_finished: AtomicBool::new(false) };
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
            let answer = async {
                let bytes = frame.body.len().min(MAX_QUEUED_BYTES) as u32;
                let room = link.byte_permits.clone().acquire_many_owned(bytes).await;
                let _room = room.map_err(|_| link.unreachable_error("the process is ending"))?;
                link.queue
                    .try_send(QueuedFrame { frame, _permit: _room })
                    .map_err(|_| link.unreachable_error("its queue is full"))?;
                receiver.await.unwrap_or_else(|_| Err(link.unreachable_error("the stream ended")))
            };
            let answer = tokio::time::timeout(deadline, answer).await;
            waiting.is_finished.store(answer.as_ref().is_ok_and(Result::is_ok), Ordering::Relaxed);
            answer.unwrap_or(Err(TransportError::TimedOut { node: link.node }))
        }
        .boxed()
    }

    fn wait_for_peer_exit(&self, target: &RaftMember) -> BoxFuture<'static, ()> {
        let mut deaths = self.peer_exits.subscribe(target, &self.peers, &self.supervisor);
        async move {
            if deaths.changed().await.is_err() {
                // Nobody looks any more: this process is shutting down.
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
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let peers = self.peers.clone();
        let (node, to_replica, addr) = (target.node, target.replica, target.addr.clone());
        let stream = snapshot_chunks(
            SnapshotChunk {
                cluster_id: peers.identity().cluster_id_bytes(),
                format: FORMAT_VERSION,
                group,
                to_replica,
                header,
                ..SnapshotChunk::default()
            },
            chunks,
        );
        async move {
            let channel = match peers.channel_to(NodeId(node), Some(&addr), TrafficClass::Bulk) {
                Ok(channel) => channel,
                Err(error) => return Err(TransportError::Unreachable { node, message: error.message }),
            };
            match tokio::time::timeout(deadline, upload_snapshot(peers.identity(), channel, stream)).await {
                Ok(Ok(reply)) => crate::wire::reply_to_result(reply)
                    .map_err(|error| TransportError::Rejected { node, message: error.message }),
                Ok(Err(status)) => Err(TransportError::Unreachable { node, message: status.message().to_owned() }),
                Err(_) => Err(TransportError::TimedOut { node }),
            }
        }
        .boxed()
    }
}

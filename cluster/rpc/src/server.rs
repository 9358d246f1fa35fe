//! The server of the internal port. It checks each request's caller, format version and deadline, and passes it to a
//! service's handler or to Raft.

use crate::accepted_connection::AcceptedConnection;
use crate::admission::AdmissionService;
use crate::bulk;
use crate::call_spans;
use crate::connection_router::ConnectionRouter;
use crate::handler::{Caller, RpcHandler};
use crate::http_endpoints::HttpEndpoints;
use crate::identity::ProcessIdentity;
use crate::peer_client::ChunkStream;
use crate::wire;
use crate::wire::MAX_FRAME_BYTES;
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::transport::internal_server::{Internal, InternalServer};
use docent_proto::transport::{Envelope, RaftFrame, Reply, SnapshotChunk};
use docent_raft::{MultiRaft, RaftMessageKind, TransportError};
use docent_runtime::telemetry::register_counter;
use docent_runtime::{BackgroundRuntime, Deadline, LimitedListener, OnExit, Supervisor};
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The number of Raft frames per stream that are handled concurrently. Beyond it, flow control slows the sender down.
const MAX_FRAMES_IN_FLIGHT: usize = 512;
/// The number of calls that a client can cancel before the server has accepted them. During a stall, deadlines and
/// hedging cancel many at once, and h2 would close the connection at its default of 20.
const MAX_PENDING_RESETS: usize = 1_000;
/// A connection is pinged after this idle time, and closed if it does not respond within the same time again. Otherwise
/// the streams of a member that lost power would stay open until TCP times out.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of training or bulk connections that can wait for the background runtime. Further training connections
/// are served on the main runtime.
const MAX_QUEUED_CONNECTIONS: usize = 16;

/// The server for calls between cluster members. Clones share it.
#[derive(Clone)]
pub struct RpcServer {
    inner: Arc<RpcServerInner>,
}

struct RpcServerInner {
    supervisor: Supervisor,
    identity: Arc<ProcessIdentity>,
    handlers: BTreeMap<u32, Arc<dyn RpcHandler>>,
    multi_raft: OnceLock<MultiRaft>,
}

impl RpcServer {
    /// Creates a server with a handler for each service. Raft messages go to `raft`, and are rejected if it is `None`.
    pub fn new(
        supervisor: Supervisor,
        identity: Arc<ProcessIdentity>,
        handlers: Vec<(ServiceId, Arc<dyn RpcHandler>)>,
        raft: Option<MultiRaft>,
    ) -> RpcServer {
        register_counter("docent_rpc_handshake_failures_total", &[]);
        register_counter("docent_rpc_peer_exits_total", &[]);
        register_counter("docent_rpc_raft_stream_failures_total", &[]);
        let handlers = handlers.into_iter().map(|(service, handler)| (service as u32, handler)).collect();
        let multi_raft = raft.map(OnceLock::from).unwrap_or_default();
        RpcServer { inner: Arc::new(RpcServerInner { supervisor, identity, handlers, multi_raft }) }
    }

    /// Spawns the tasks that serve `listener` until shutdown. Training and bulk connections run on the `background`
    /// runtime, and all others on the current one. With `http_endpoints`, the port also serves HTTP requests.
    pub fn serve(
        self,
        listener: LimitedListener,
        background: &BackgroundRuntime,
        http_endpoints: Option<HttpEndpoints>,
    ) {
        let supervisor = self.inner.supervisor.clone();
        let background_runtime = background.handle().cloned().unwrap_or_else(Handle::current);

        let (training_sender, training_receiver) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        let training_connections =
            ReceiverStream::new(training_receiver).map(AcceptedConnection::move_to_current_runtime);
        let training_server = self.clone().serve_grpc(training_connections);
        supervisor.spawn_on(&background_runtime, "training server", OnExit::Fatal, training_server);

        let (bulk_sender, bulk_receiver) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        supervisor.spawn_on(&background_runtime, "bulk server", OnExit::Fatal, self.clone().serve_bulk(bulk_receiver));

        let is_loopback_only = listener.local_addr().is_ok_and(|addr| addr.ip().is_loopback());
        let tls = self.inner.identity.tls().clone();
        let router = ConnectionRouter { tls, training_sender, bulk_sender, http_endpoints, is_loopback_only };
        let connections = router.route_connections(listener);
        supervisor.spawn("internal server", OnExit::Fatal, self.serve_grpc(connections));
    }

    /// Spawns a task for each bulk connection until shutdown.
    async fn serve_bulk(self, mut connections: mpsc::Receiver<AcceptedConnection>) -> Result<()> {
        let supervisor = self.inner.supervisor.clone();
        loop {
            let accepted = tokio::select! {
                accepted = connections.recv() => accepted,
                () = supervisor.cancelled() => None,
            };
            let Some(accepted) = accepted else { return Ok(()) };
            supervisor.spawn_cancellable("bulk read", OnExit::Log, bulk::serve(self.clone(), accepted));
        }
    }

    async fn serve_grpc(self, connections: impl Stream<Item = io::Result<AcceptedConnection>>) -> Result<()> {
        let supervisor = self.inner.supervisor.clone();
        let service = InternalServer::new(self)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let server = tonic::transport::Server::builder()
            .initial_stream_window_size(wire::DEFAULT_WINDOW_BYTES)
            .initial_connection_window_size(16 << 20)
            .max_frame_size(MAX_FRAME_BYTES)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_INTERVAL))
            .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS));
        let service = AdmissionService::new(service);
        tokio::select! {
            served = server.serve_with_incoming(service, connections) => {
                served.map_err(|error| Error::new(ErrorKind::Internal, format!("the internal server failed: {error}")))
            }
            // A graceful shutdown would wait forever for other members' long-lived streams, so drop them.
            () = supervisor.cancelled() => Ok(()),
        }
    }

    /// Checks an envelope's cluster and format, then returns its handler, body and deadline.
    pub(crate) fn open_envelope(&self, envelope: Envelope) -> Result<(Arc<dyn RpcHandler>, Bytes, Deadline)> {
        let is_coordinator = envelope.service == ServiceId::Coordinator as u32;
        self.inner.identity.check_caller(&envelope.cluster_id, envelope.format, is_coordinator)?;

        let Some(handler) = self.inner.handlers.get(&envelope.service).cloned() else {
            let name = match ServiceId::from_number(envelope.service) {
                Some(service) => format!("{service:?}"),
                None => envelope.service.to_string(),
            };
            return Err(Error::new(ErrorKind::Unsupported, format!("this process does not serve {name}")));
        };

        let deadline = wire::envelope_deadline(&envelope);
        if deadline.has_passed() {
            // Unlike `DeadlineExceeded`, `Unavailable` tells the caller that the request had no effect.
            return Err(Error::new(
                ErrorKind::Unavailable,
                "the request's deadline had already passed when it arrived",
            ));
        }
        Ok((handler, envelope.body, deadline))
    }

    /// Keeps nodes out of the coordinators' Raft group, through which they could rewrite the cluster metadata.
    fn check_raft_caller(&self, caller: Caller) -> Result<(), Status> {
        let is_coordinator = self.inner.identity.node().is_some_and(NodeId::is_coordinator);
        match caller {
            Caller::Member(member) if member.is_coordinator() == is_coordinator => Ok(()),
            _ => Err(Status::permission_denied("the caller cannot be a member of this process's Raft groups")),
        }
    }

    fn raft(&self) -> Result<&MultiRaft> {
        self.inner
            .multi_raft
            .get()
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "this process hosts no raft groups yet"))
    }

    /// Handles one Raft frame and returns the response frame, which has the same id.
    async fn handle_raft_frame(&self, frame: RaftFrame) -> RaftFrame {
        let id = frame.id;
        match self.dispatch_raft_frame(frame).await {
            Ok(body) => RaftFrame { id, body, ..RaftFrame::default() },
            Err(message) => RaftFrame { id, error: Bytes::from(message), ..RaftFrame::default() },
        }
    }

    async fn dispatch_raft_frame(&self, frame: RaftFrame) -> Result<Bytes, String> {
        self.inner.identity.check_caller(&frame.cluster_id, frame.format, false).map_err(|error| error.message)?;
        let Some(kind) = u8::try_from(frame.kind).ok().and_then(RaftMessageKind::from_wire) else {
            return Err(format!("unknown raft message kind {}: run a newer docent", frame.kind));
        };
        let multi_raft = self.raft().map_err(|error| error.message)?;
        multi_raft
            .handle_message(frame.group, frame.to_replica, kind, frame.body)
            .await
            .map_err(|error| error.to_string())
    }

    /// Handles the frames of one stream concurrently, so that a slow group does not delay the others.
    async fn handle_raft_stream(
        self,
        mut inbound: Streaming<RaftFrame>,
        replies: mpsc::Sender<Result<RaftFrame, Status>>,
    ) -> Result<()> {
        let permits = Arc::new(Semaphore::new(MAX_FRAMES_IN_FLIGHT));
        loop {
            let frame = tokio::select! {
                frame = inbound.message() => frame,
                // A live peer never ends its stream, so shutdown must interrupt the wait.
                () = self.inner.supervisor.cancelled() => break,
            };
            let Ok(Some(frame)) = frame else { break };
            let Ok(permit) = permits.clone().acquire_owned().await else { break };

            let server = self.clone();
            let replies = replies.clone();
            self.inner.supervisor.spawn("raft frame", OnExit::Log, async move {
                let reply = server.handle_raft_frame(frame).await;
                // Sending fails if the stream has closed, in which case the peer has already failed the call.
                let _ = replies.send(Ok(reply)).await;
                drop(permit);
                Ok(())
            });
        }
        Ok(())
    }

    /// Receives a snapshot upload, whose first message holds the header, and passes it to Raft.
    async fn receive_snapshot(&self, mut inbound: Streaming<SnapshotChunk>) -> Result<Bytes> {
        let first = inbound.message().await.map_err(|status| {
            Error::new(ErrorKind::Unavailable, format!("the snapshot stream broke: {}", status.message()))
        })?;
        let first = first.ok_or_else(|| Error::new(ErrorKind::Invalid, "the snapshot stream is empty"))?;
        self.inner.identity.check_caller(&first.cluster_id, first.format, false)?;

        let chunks = snapshot_data(inbound);
        let installed = self.raft()?.handle_snapshot(first.group, first.to_replica, first.header, chunks).await;
        installed.map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))
    }
}

fn caller_of<T>(request: &Request<T>) -> Caller {
    request.extensions().get().copied().unwrap_or(Caller::Anonymous)
}

/// Returns the data of a snapshot upload's remaining messages. If they end without the end marker, the last item is
/// an error.
fn snapshot_data(inbound: Streaming<SnapshotChunk>) -> BoxStream<'static, Result<Bytes, TransportError>> {
    let chunks = futures::stream::unfold(Some(inbound), |inbound| async move {
        let mut inbound = inbound?;
        let message = match inbound.message().await {
            Ok(Some(chunk)) if chunk.is_last => return None,
            Ok(Some(chunk)) => return Some((Ok(chunk.data), Some(inbound))),
            Ok(None) => "the sender aborted the snapshot".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        // An upload does not name its sender, so the node id is unknown.
        Some((Err(TransportError::Unreachable { node: 0, message }), None))
    });
    chunks.boxed()
}

#[tonic::async_trait]
impl Internal for RpcServer {
    type FetchStream = BoxStream<'static, Result<Reply, Status>>;
    type RaftStream = ReceiverStream<Result<RaftFrame, Status>>;

    async fn call(&self, request: Request<Envelope>) -> Result<Response<Reply>, Status> {
        let caller = caller_of(&request);
        let span = call_spans::for_remote_handler(&self.inner.identity, caller, request.get_ref());
        let handled = async {
            let (handler, body, deadline) = self.open_envelope(request.into_inner())?;
            deadline.run_with_timeout("the call", handler.call_from(caller, body, deadline)).await
        };
        Ok(Response::new(wire::result_to_reply(span.run(handled).await)))
    }

    async fn fetch(&self, request: Request<Envelope>) -> Result<Response<Self::FetchStream>, Status> {
        let span = call_spans::for_remote_handler(&self.inner.identity, caller_of(&request), request.get_ref());
        let opened = async {
            let (handler, body, deadline) = self.open_envelope(request.into_inner())?;
            deadline.run_with_timeout("opening the stream", handler.fetch(body, deadline)).await
        };
        let chunks: ChunkStream = match span.run(opened).await {
            Ok(chunks) => chunks,
            Err(error) => futures::stream::once(async { Err(error) }).boxed(),
        };
        Ok(Response::new(chunks.map(|chunk| Ok(wire::result_to_reply(chunk))).into_stream().boxed()))
    }

    async fn raft(&self, request: Request<Streaming<RaftFrame>>) -> Result<Response<Self::RaftStream>, Status> {
        self.check_raft_caller(caller_of(&request))?;
        let (sender, receiver) = mpsc::channel(MAX_FRAMES_IN_FLIGHT);
        let frames = self.clone().handle_raft_stream(request.into_inner(), sender);
        self.inner.supervisor.spawn("raft stream", OnExit::Log, frames);
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Reply>, Status> {
        self.check_raft_caller(caller_of(&request))?;
        Ok(Response::new(wire::result_to_reply(self.receive_snapshot(request.into_inner()).await)))
    }
}

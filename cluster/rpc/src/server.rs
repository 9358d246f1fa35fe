//! The receiving side: fences, bounds, hands on.

use crate::admission::AdmissionService;
use crate::bulk;
use crate::connection_router::{self, AcceptedConnection};
use crate::handler::RpcHandler;
use crate::identity::ProcessIdentity;
use crate::metrics_endpoint::{MetricsEndpoint, MetricsRenderer};
use crate::peer_client::ChunkStream;
use crate::wire;
use crate::wire::MAX_FRAME_BYTES;
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::transport::internal_server::{Internal, InternalServer};
use docent_proto::transport::{Envelope, RaftFrame, Reply, SnapshotChunk};
use docent_raft::{MultiRaft, RaftMessageKind, TransportError};
use docent_runtime::{BackgroundRuntime, Deadline, LimitedListener, OnExit, Supervisor};
use docent_types::limits::MAX_MESSAGE_BYTES;
use docent_types::{Error, ErrorKind, Result};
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

/// Raft frames of one stream that are handled at the same time; more wait in the stream, which holds the sender back.
const MAX_FRAMES_IN_FLIGHT: usize = 512;
/// Calls that a member may give up before they were looked at: deadlines and hedges do that all at once in a stall, and h2 closes the
/// connection beyond its own limit of 20.
const MAX_PENDING_RESETS: usize = 1_000;
/// A connection is asked whether it lives after this silence and cut when it does not answer for as long again: without it the streams
/// of a member that lost power hold their places until the kernel gives up.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Connections of training that wait for its runtime to take them; more are served with everything else.
const MAX_QUEUED_CONNECTIONS: usize = 16;

/// Serves the members' interface of one process.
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
    /// A server with these handlers.
    pub fn new(
        supervisor: Supervisor,
        identity: Arc<ProcessIdentity>,
        handlers: Vec<(ServiceId, Arc<dyn RpcHandler>)>,
        raft: Option<MultiRaft>,
    ) -> RpcServer {
        let handlers = handlers.into_iter().map(|(service, handler)| (service as u32, handler)).collect();
        let raft = raft.map(OnceLock::from).unwrap_or_default();
        RpcServer { inner: Arc::new(RpcServerInner { supervisor, identity, handlers, multi_raft: raft }) }
    }

    /// Serves until the supervisor cancels: training's connections and bytes in bulk in the `background`, if there is one, and others here. `render` gives
    /// the text of `GET /metrics`, where that is answered here.
    pub fn serve(self, port: LimitedListener, background: &BackgroundRuntime, render: Option<MetricsRenderer>) {
        let supervisor = self.inner.supervisor.clone();
        let runtime = background.handle().cloned().unwrap_or_else(Handle::current);
        let (training, accepted) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        let accepted = ReceiverStream::new(accepted).map(AcceptedConnection::move_to_current_runtime);
        supervisor.spawn_on(&runtime, "training server", OnExit::Fatal, self.clone().serve_grpc(accepted));
        let (bulk, accepted) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        supervisor.spawn_on(&runtime, "bulk server", OnExit::Fatal, self.clone().serve_bulk(accepted));
        let is_local = port.local_addr().is_ok_and(|addr| addr.ip().is_loopback());
        let rest = connection_router::route_connections(
            port,
            training,
            bulk,
            render.map(|render| MetricsEndpoint { render, is_loopback_only: is_local }),
        );
        supervisor.spawn("internal server", OnExit::Fatal, self.serve_grpc(rest));
    }

    async fn serve_bulk(self, mut connections: mpsc::Receiver<AcceptedConnection>) -> Result<()> {
        let supervisor = self.inner.supervisor.clone();
        while let Some(accepted) = tokio::select! {
            accepted = connections.recv() => accepted,
            () = supervisor.cancelled() => None,
        } {
            supervisor.spawn_cancellable("bulk read", OnExit::Log, bulk::serve(self.clone(), accepted));
        }
        Ok(())
    }

    async fn serve_grpc(self, connections: impl Stream<Item = io::Result<AcceptedConnection>>) -> Result<()> {
        let stop = self.inner.supervisor.clone();
        let identity = self.inner.identity.clone();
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
        let service = AdmissionService::new(service, identity);
        tokio::select! {
            served = server.serve_with_incoming(service, connections) => {
                served.map_err(|error| Error::new(ErrorKind::Internal, format!("the internal server failed: {error}")))
            }
            // Streams of other members never end by themselves: they are cut, and their owners connect elsewhere.
            () = stop.cancelled() => Ok(()),
        }
    }

    /// Checks an envelope's cluster and format, then returns its handler, body and deadline.
    pub(crate) fn open_envelope(&self, envelope: Envelope) -> Result<(Arc<dyn RpcHandler>, Bytes, Deadline)> {
        let is_coordinator = envelope.service == ServiceId::Coordinator as u32;
        self.inner.identity.check_caller(&envelope.cluster_id, envelope.format, is_coordinator)?;
        let handler = self.inner.handlers.get(&envelope.service).cloned().ok_or_else(|| {
            let name = ServiceId::from_number(envelope.service).map(|service| format!("{service:?}"));
            let name = name.unwrap_or_else(|| envelope.service.to_string());
            Error::new(ErrorKind::Unsupported, format!("this process does not serve {name}"))
        })?;
        let deadline = wire::envelope_deadline(&envelope);
        match deadline.has_passed() {
            // Not `DeadlineExceeded`: nothing was done, and the caller may say so.
            true => Err(Error::new(ErrorKind::Unavailable, "the deadline was over on arrival")),
            false => Ok((handler, envelope.body, deadline)),
        }
    }

    /// Whether these are the bytes of this process's cluster.
    pub(crate) fn is_member(&self, cluster: &[u8]) -> bool {
        self.inner.identity.cluster().is_some_and(|ours| ours.0.to_be_bytes() == cluster)
    }

    fn raft(&self) -> Result<&MultiRaft> {
        self.inner
            .multi_raft
            .get()
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "this process hosts no raft groups yet"))
    }

    async fn handle_raft_frame(&self, frame: RaftFrame) -> RaftFrame {
        let id = frame.id;
        let handled = async {
            self.inner.identity.check_caller(&frame.cluster_id, frame.format, false).map_err(|error| error.message)?;
            let kind = u8::try_from(frame.kind).ok().and_then(RaftMessageKind::from_wire);
            let kind = kind.ok_or_else(|| format!("unknown raft message kind {}: run a newer docent", frame.kind))?;
            let host = self.raft().map_err(|error| error.message)?;
            host.handle_message(frame.group, frame.to_replica, kind, frame.body)
                .await
                .map_err(|error| error.to_string())
        };
        match handled.await {
            Ok(body) => RaftFrame { id, body, ..RaftFrame::default() },
            Err(message) => RaftFrame { id, error: Bytes::from(message), ..RaftFrame::default() },
        }
    }

    /// Handles the frames of one stream, many at a time: a slow group never stands before another.
    async fn handle_raft_stream(
        self,
        mut inbound: Streaming<RaftFrame>,
        replies: mpsc::Sender<Result<RaftFrame, Status>>,
    ) -> Result<()> {
        let permits = Arc::new(Semaphore::new(MAX_FRAMES_IN_FLIGHT));
        loop {
            let frame = tokio::select! {
                frame = inbound.message() => frame,
                // A living peer's stream does not end by itself.
                () = self.inner.supervisor.cancelled() => break,
            };
            let Ok(Some(frame)) = frame else { break };
            let Ok(permit) = permits.clone().acquire_owned().await else { break };
            let (server, replies) = (self.clone(), replies.clone());
            self.inner.supervisor.spawn("raft frame", OnExit::Log, async move {
                let reply = server.handle_raft_frame(frame).await;
                // A sender that is gone has failed its own calls.
                let _gone = replies.send(Ok(reply)).await;
                drop(permit);
                Ok(())
            });
        }
        Ok(())
    }

    async fn receive_snapshot(&self, mut inbound: Streaming<SnapshotChunk>) -> Result<Bytes> {
        let gone = |status: Status| {
            Error::new(ErrorKind::Unavailable, format!("the snapshot stream broke: {}", status.message()))
        };
        let first = inbound.message().await.map_err(gone)?;
        let first = first.ok_or_else(|| Error::new(ErrorKind::Invalid, "the snapshot stream is empty"))?;
        self.inner.identity.check_caller(&first.cluster_id, first.format, false)?;
        let chunks = futures::stream::unfold(Some(inbound), |inbound| async move {
            let mut inbound = inbound?;
            let given_up = |message: String| TransportError::Unreachable { node: 0, message };
            match inbound.message().await {
                Ok(Some(chunk)) if chunk.is_last => None,
                Ok(Some(chunk)) => Some((Ok(chunk.data), Some(inbound))),
                Ok(None) => Some((Err(given_up("the sender gave up".to_owned())), None)),
                Err(status) => Some((Err(given_up(status.message().to_owned())), None)),
            }
        });
        let host = self.raft()?;
        let installed = host.handle_snapshot(first.group, first.to_replica, first.header, chunks.boxed()).await;
        installed.map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))
    }
}

#[tonic::async_trait]
impl Internal for RpcServer {
    type FetchStream = BoxStream<'static, Result<Reply, Status>>;
    type RaftStream = ReceiverStream<Result<RaftFrame, Status>>;

    async fn call(&self, request: Request<Envelope>) -> Result<Response<Reply>, Status> {
        let handled = async {
            let (handler, body, deadline) = self.open_envelope(request.into_inner())?;
            deadline.run_with_timeout("the call", handler.call(body, deadline)).await
        };
        Ok(Response::new(wire::result_to_reply(handled.await)))
    }

    async fn fetch(&self, request: Request<Envelope>) -> Result<Response<Self::FetchStream>, Status> {
        let opened = async {
            let (handler, body, deadline) = self.open_envelope(request.into_inner())?;
            deadline.run_with_timeout("opening the stream", handler.fetch(body, deadline)).await
        };
        let chunks: ChunkStream = match opened.await {
            Ok(chunks) => chunks,
            Err(error) => futures::stream::once(async { Err(error) }).boxed(),
        };
        Ok(Response::new(chunks.map(|chunk| Ok(wire::result_to_reply(chunk))).into_stream().boxed()))
    }

    async fn raft(&self, request: Request<Streaming<RaftFrame>>) -> Result<Response<Self::RaftStream>, Status> {
        let (sender, receiver) = mpsc::channel(MAX_FRAMES_IN_FLIGHT);
        let frames = self.clone().handle_raft_stream(request.into_inner(), sender);
        self.inner.supervisor.spawn("raft stream", OnExit::Log, frames);
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Reply>, Status> {
        Ok(Response::new(wire::result_to_reply(self.receive_snapshot(request.into_inner()).await)))
    }
}

//! Implements openraft's network traits on a [`GroupTransport`], with one link per peer replica.
//!
//! The optional methods must stay implemented: openraft's default `pre_vote` always grants, and its default
//! `transfer_leader` does nothing.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use docent_runtime::BlockingExecutor;
use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::BoxStream;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::append_pacer::AppendPacing;
use crate::append_sizer::{self, AppendSizer};
use crate::group::DiskFullReplicas;
use crate::lagging_replicas::OutgoingSnapshots;
use crate::options::MAX_APPEND_BYTES;
use crate::raft_metrics::RaftMetrics;
use crate::read_leases::{ReadLeases, lease_holder};
use crate::sleep::ReplicaSleep;
use crate::snapshot_store::RaftSnapshotFile;
use crate::type_config::{RaftSnapshot, ReplicaAddress, TypeConfig, Vote};
use crate::wire::{
    self, AppendRequest, AppendResponse, SnapshotStreamHeader, VoteMessage, VoteRequestWithLease, VoteResponseWithLease,
};
use crate::{GroupTransport, RaftMember, RaftMessageKind, RaftOptions, TransportError, log_store, record};

/// The interval for reporting a replica's progress to openraft while more entries are in flight. Commits wait for that
/// report if the replica completes the majority.
const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which a candidate in a new group asks again for the vote of a replica that is not open yet.
const FIRST_VOTE_RETRY_INTERVAL: Duration = Duration::from_millis(25);

type AppendResponseStream<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Creates the links from one local replica to its peers.
pub(crate) struct ReplicaLinkFactory {
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) transport: Arc<dyn GroupTransport>,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) executor: BlockingExecutor,
    pub(crate) metrics: RaftMetrics,
    pub(crate) disk_full_replicas: DiskFullReplicas,
    pub(crate) outgoing_snapshots: OutgoingSnapshots,
    pub(crate) leases: Arc<ReadLeases>,
    pub(crate) sleep: Arc<ReplicaSleep>,
    pub(crate) defers_first_election: Arc<AtomicBool>,
    /// `None` if the group's followers must not lag.
    pub(crate) pacing: Option<AppendPacing>,
}

impl ReplicaLinkFactory {
    fn link(&self, target: u64, peer: &ReplicaAddress, append_kind: RaftMessageKind) -> ReplicaLink {
        ReplicaLink {
            group: self.group,
            replica: self.replica,
            target: peer.to_member(target),
            append_kind,
            transport: Arc::clone(&self.transport),
            options: Arc::clone(&self.options),
            executor: self.executor,
            metrics: self.metrics.clone(),
            disk_full_replicas: self.disk_full_replicas.clone(),
            outgoing_snapshots: self.outgoing_snapshots.clone(),
            append_sizer: AppendSizer::new(MAX_APPEND_BYTES),
            leases: Arc::clone(&self.leases),
            sleep: Arc::clone(&self.sleep),
            defers_first_election: self.defers_first_election.load(Ordering::Acquire),
            pacing: self.pacing.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for ReplicaLinkFactory {
    type Network = ReplicaLink;

    async fn new_client(&mut self, target: u64, peer: &ReplicaAddress) -> ReplicaLink {
        self.link(target, peer, RaftMessageKind::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &ReplicaAddress) -> ReplicaLink {
        self.link(target, peer, RaftMessageKind::Heartbeat)
    }
}

/// Sends openraft's messages to one peer replica.
pub(crate) struct ReplicaLink {
    group: u64,
    replica: u64,
    target: RaftMember,
    /// Whether this link carries entries or only heartbeats. openraft uses a separate link for each.
    append_kind: RaftMessageKind,
    transport: Arc<dyn GroupTransport>,
    options: Arc<RaftOptions>,
    executor: BlockingExecutor,
    metrics: RaftMetrics,
    disk_full_replicas: DiskFullReplicas,
    outgoing_snapshots: OutgoingSnapshots,
    append_sizer: AppendSizer,
    leases: Arc<ReadLeases>,
    sleep: Arc<ReplicaSleep>,
    defers_first_election: bool,
    pacing: Option<AppendPacing>,
}

impl ReplicaLink {
    /// Sends a request and decodes its response.
    async fn call<Request: Serialize, Response: DeserializeOwned>(
        &self,
        kind: RaftMessageKind,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, RPCError<TypeConfig>> {
        let bytes = self.send(kind, request, timeout).await?;
        record::decode("raft response", &bytes).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    async fn send<Request: Serialize>(
        &self,
        kind: RaftMessageKind,
        request: &Request,
        timeout: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let body = record::encode(request);
        let call = self.transport.call(&self.target, self.group, kind, body, timeout);
        // The transport should enforce the timeout itself. This guards against one that does not.
        let response = match tokio::time::timeout(timeout, call).await {
            Ok(response) => response,
            Err(_) => Err(TransportError::TimedOut { node: self.target.node }),
        };
        response.map_err(|error| self.to_rpc_error(&error, kind, timeout))
    }

    async fn send_append(
        &self,
        request: &AppendRequest,
        timeout: Duration,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let bytes = self.send(self.append_kind, request, timeout).await?;
        let (response, is_disk_full) =
            wire::decode_append_response(&bytes).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        self.disk_full_replicas.record(self.target.replica, is_disk_full);
        Ok(response)
    }

    /// Sends a request's entries in as many messages as the [`AppendSizer`] calls for. If a later message fails, the
    /// entries acknowledged so far are reported as a partial success.
    async fn send_append_in_batches(&mut self, request: AppendRequest) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let started_at = Instant::now();
        let AppendRequest { vote, mut prev_log_id, mut entries, leader_commit } = request;
        let mut last_acknowledged = None;
        loop {
            let (count, bytes) =
                self.append_sizer.next_batch_size(entries.iter().map(log_store::estimated_entry_bytes));
            let remaining_entries = entries.split_off(count);
            let last_sent = entries.last().map(|entry| entry.log_id);
            let message = AppendRequest { vote, prev_log_id, entries, leader_commit };

            let sent_at = Instant::now();
            let result = self.send_append(&message, append_sizer::transfer_timeout(bytes)).await;
            match &result {
                Ok(_) => self.append_sizer.record_response(bytes, sent_at.elapsed()),
                Err(_) => self.append_sizer.record_failure(),
            }

            match (result, last_acknowledged) {
                (Ok(AppendResponse::Success), _) if !remaining_entries.is_empty() => {}
                // openraft resends from the acknowledged entry. If there is a real conflict, it shows up again then.
                (Err(_) | Ok(AppendResponse::Conflict), Some(log_id)) => {
                    return Ok(AppendResponse::PartialSuccess(log_id));
                }
                (result, _) => return result,
            }
            if started_at.elapsed() >= PROGRESS_REPORT_INTERVAL {
                return Ok(AppendResponse::PartialSuccess(last_sent));
            }

            prev_log_id = last_sent;
            entries = remaining_entries;
            last_acknowledged = Some(last_sent);
        }
    }

    /// Asks for a vote in the first term of a group, whose replicas open at slightly different times and all campaign.
    ///
    /// The one with the highest id has the highest vote and would depose any other, so the others give it a head start.
    /// The request is repeated until the election is over or openraft's timeout cancels this call.
    async fn request_first_vote(
        &self,
        request: &VoteRequestWithLease,
        timeout: Duration,
    ) -> Result<VoteResponseWithLease, RPCError<TypeConfig>> {
        if self.defers_first_election {
            tokio::time::sleep(Duration::from_millis(self.options.heartbeat_interval_ms)).await; // The head start.
        }
        while !self.sleep.is_election_over(request.request.vote) {
            if let Ok(response) = self.call(RaftMessageKind::Vote, request, timeout).await {
                return Ok(response);
            }
            tokio::time::sleep(FIRST_VOTE_RETRY_INTERVAL).await; // Between two attempts.
        }
        Err(self.withheld_error("the election is over"))
    }

    /// Returns the error for a message that this replica does not send.
    fn withheld_error(&self, reason: &str) -> RPCError<TypeConfig> {
        let error = TransportError::Unreachable { node: self.target.node, message: reason.to_owned() };
        RPCError::Unreachable(Unreachable::new(&error))
    }

    fn to_rpc_error(&self, error: &TransportError, kind: RaftMessageKind, timeout: Duration) -> RPCError<TypeConfig> {
        let action = match kind {
            RaftMessageKind::Append
            | RaftMessageKind::Heartbeat
            | RaftMessageKind::NodeHeartbeat
            | RaftMessageKind::Freshness => RPCTypes::AppendEntries,
            RaftMessageKind::Vote | RaftMessageKind::PreVote => RPCTypes::Vote,
            RaftMessageKind::TransferLeader => RPCTypes::TransferLeader,
        };
        match error {
            TransportError::TimedOut { .. } => {
                RPCError::Timeout(Timeout { action, id: self.replica, target: self.target.replica, timeout })
            }
            // A rejection also counts as unreachable, so that openraft backs off. An immediate retry would be rejected
            // again.
            other => RPCError::Unreachable(Unreachable::new(other)),
        }
    }

    /// Returns the raw bytes of a snapshot file as a stream of chunks, which ends after the first error.
    fn stream_snapshot_file(&self, snapshot: RaftSnapshotFile) -> BoxStream<'static, Result<Bytes, TransportError>> {
        let chunk_bytes = self.options.chunk_bytes;
        let executor = self.executor;
        let node = self.target.node;
        let chunks = futures::stream::unfold(Some(0_u64), move |offset| {
            let snapshot = snapshot.clone();
            async move {
                let offset = offset?;
                match executor.run_blocking(move || snapshot.read(offset, chunk_bytes)).await.flatten() {
                    Ok(Some(chunk)) => {
                        let next = offset + chunk.len() as u64;
                        Some((Ok(chunk), Some(next)))
                    }
                    Ok(None) => None,
                    Err(error) => {
                        let message = format!("cannot read the snapshot to send: {error}");
                        Some((Err(TransportError::Unreachable { node, message }), None))
                    }
                }
            }
        });
        chunks.boxed()
    }
}

impl RaftNetworkV2<TypeConfig> for ReplicaLink {
    type SnapshotData = RaftSnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (previous, last) = (request.prev_log_id, wire::last_log_id(&request));
        // openraft's timeout for any append is one heartbeat interval. That suits heartbeats, but entries must wait for
        // the link and the follower's disk, and timing out early would only make openraft send them again.
        let response = match self.append_kind {
            RaftMessageKind::Append => self.send_append_in_batches(request).await,
            _ if self.sleep.should_withhold_heartbeat(Instant::now(), request.vote) => {
                Err(self.withheld_error("this leader has lost its quorum"))
            }
            _ => self.send_append(&request, option.soft_ttl()).await,
        };
        let impossible = || record::malformed("append response", "it has a conflict before the first entry");
        response?.into_result(previous, last).ok_or_else(|| RPCError::Network(NetworkError::new(&impossible())))
    }

    /// One response may acknowledge several requests, because openraft matches responses to them by log id.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponseStream<'s>, RPCError<TypeConfig>>>
    where
        S: futures::Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        let requests = input.boxed();
        let messages = match &self.pacing {
            Some(pacing) if self.append_kind == RaftMessageKind::Append => pacing.pace(self.target.replica, requests),
            _ => requests,
        };
        stream_append_sequential::<TypeConfig, _, _>(self, messages, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let candidate = lease_holder(&request.vote);
        let (term, _) = candidate;
        let released = self.leases.campaign(Instant::now(), candidate);
        let request = VoteRequestWithLease { request: request.into(), released };
        let VoteResponseWithLease { response, remaining_lease_ms } = if term == 1 {
            self.request_first_vote(&request, option.soft_ttl()).await?
        } else {
            self.call(RaftMessageKind::Vote, &request, option.soft_ttl()).await?
        };
        if response.vote_granted {
            self.leases.record_vote(Instant::now(), term, Duration::from_millis(remaining_lease_ms));
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A candidate votes for itself, so it must not campaign while an old leader may rely on its promise not to
        // vote.
        if self.leases.is_in_election_blackout(Instant::now()) {
            return Err(self.withheld_error("this replica has just restarted and cannot campaign yet"));
        }
        self.call(RaftMessageKind::PreVote, &VoteMessage::from(request), option.soft_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(RaftMessageKind::TransferLeader, &request, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let last_index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let _send_guard = self.outgoing_snapshots.start(self.target.replica, last_index);

        let file = snapshot.snapshot;
        let header = record::encode(&SnapshotStreamHeader { vote, meta: snapshot.meta, size_bytes: file.size_bytes });
        let timeout = option.hard_ttl() + append_sizer::transfer_timeout(file.size_bytes);
        let chunks = self.stream_snapshot_file(file);
        let transfer = self.transport.send_snapshot(&self.target, self.group, header, chunks, timeout);
        let transfer = tokio::time::timeout(timeout, transfer);
        let result = match select(Box::pin(transfer), Box::pin(cancel)).await {
            Either::Left((Ok(result), _)) => result,
            Either::Left((Err(_), _)) => Err(TransportError::TimedOut { node: self.target.node }),
            Either::Right((closed, _)) => return Err(StreamingError::Closed(closed)),
        };

        let bytes = result.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        let response = record::decode("snapshot response", &bytes)
            .map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        self.metrics.snapshots_sent.increment(1);
        Ok(response)
    }
}

//! openraft's network over [`GroupTransport`]: one link a peer replica, with every optional message implemented (a missing
//! `pre_vote` silently grants, a missing `transfer_leader` silently does nothing).

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use docent_runtime::BlockingExecutor;
use docent_runtime::sabotage::{Bug, is_active};
use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::BoxStream;
use openraft::OptionalSend;
use openraft::RaftNetworkFactory;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkV2};
use openraft::raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::append_sizer::{self, AppendSizer};
use crate::group::DiskFullReplicas;
use crate::lagging_replicas::OutgoingSnapshots;
use crate::raft_metrics::RaftMetrics;
use crate::read_leases::{ReadLeases, lease_holder};
use crate::snapshot_store::RaftSnapshotFile;
use crate::type_config::{ReplicaAddress, TypeConfig, Vote};
use crate::wire::{
    self, AppendRequest, AppendResponse, SnapshotStreamHeader, VoteRequestWithLease, VoteResponseWithLease,
};
use crate::{GroupTransport, RaftMember, RaftMessageKind, RaftOptions, TransportError, log_store, record};

type RaftSnapshot = openraft::Snapshot<crate::type_config::LeaderId, u64, ReplicaAddress, RaftSnapshotFile>;

/// The interval for reporting a replica's progress to openraft while more entries are in flight. Commits wait for that
/// report if the replica completes the majority.
const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Makes links for openraft.
pub(crate) struct ReplicaLinkFactory {
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) transport: Arc<dyn GroupTransport>,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) threads: BlockingExecutor,
    pub(crate) metrics: RaftMetrics,
    /// Replicas whose disk is full.
    pub(crate) disk_full_replicas: DiskFullReplicas,
    /// Replicas that get a snapshot.
    pub(crate) outgoing_snapshots: OutgoingSnapshots,
    pub(crate) leases: Arc<ReadLeases>,
}

impl ReplicaLinkFactory {
    fn link(&self, target: u64, peer: &ReplicaAddress, append: RaftMessageKind) -> ReplicaLink {
        ReplicaLink {
            group: self.group,
            replica: self.replica,
            target: peer.to_member(target),
            append_kind: append,
            transport: Arc::clone(&self.transport),
            options: Arc::clone(&self.options),
            threads: self.threads,
            metrics: self.metrics.clone(),
            disk_full_replicas: self.disk_full_replicas.clone(),
            outgoing_snapshots: self.outgoing_snapshots.clone(),
            append_sizer: AppendSizer::new(self.options.append_bytes_max),
            leases: Arc::clone(&self.leases),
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

/// The way to one replica.
pub(crate) struct ReplicaLink {
    group: u64,
    replica: u64,
    target: RaftMember,
    append_kind: RaftMessageKind,
    transport: Arc<dyn GroupTransport>,
    options: Arc<RaftOptions>,
    threads: BlockingExecutor,
    metrics: RaftMetrics,
    disk_full_replicas: DiskFullReplicas,
    outgoing_snapshots: OutgoingSnapshots,
    append_sizer: AppendSizer,
    leases: Arc<ReadLeases>,
}

impl ReplicaLink {
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: RaftMessageKind,
        request: &Q,
        deadline: Duration,
    ) -> Result<A, RPCError<TypeConfig>> {
        let bytes = self.send(kind, request, deadline).await?;
        record::decode("answer", &bytes).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    async fn send<Q: Serialize>(
        &self,
        kind: RaftMessageKind,
        request: &Q,
        deadline: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let body = record::encode(request);
        let call = self.transport.call(&self.target, self.group, kind, body, deadline);
        // The transport keeps the deadline; this is for one that does not.
        let answer = match tokio::time::timeout(deadline, call).await {
            Ok(answer) => answer,
            Err(_) => Err(TransportError::TimedOut { node: self.target.node }),
        };
        answer.map_err(|error| self.to_rpc_error(&error, kind, deadline))
    }

    async fn send_append(
        &self,
        request: &AppendRequest,
        deadline: Duration,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let bytes = self.send(self.append_kind, request, deadline).await?;
        let (response, is_full) =
            wire::decode_append_response(&bytes).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        self.disk_full_replicas.record(self.target.replica, is_full);
        Ok(response)
    }

    /// Sends entries in messages that fit the line. What was acknowledged of them counts, whatever becomes of the rest.
    async fn send_append_in_batches(&mut self, request: AppendRequest) -> Result<AppendResponse, RPCError<TypeConfig>> {
        if is_active(Bug::AppendsCutShort) {
            return self.send_append(&request, Duration::from_millis(1_500)).await;
        }
        let began = Instant::now();
        let AppendRequest { vote, mut prev_log_id, mut entries, leader_commit } = request;
        let mut acked = None;
        loop {
            let (count, bytes) =
                self.append_sizer.next_batch_size(entries.iter().map(log_store::estimated_entry_bytes));
            let later = entries.split_off(count);
            let last = entries.last().map(|entry| entry.log_id);
            let message = AppendRequest { vote, prev_log_id, entries, leader_commit };
            let sent = Instant::now();
            let answer = self.send_append(&message, append_sizer::transfer_timeout(bytes)).await;
            match &answer {
                Ok(_) => self.append_sizer.record_response(bytes, sent.elapsed()),
                Err(_) => self.append_sizer.record_failure(),
            }
            match (answer, acked) {
                (Ok(AppendResponse::Success), _) if !later.is_empty() => {}
                // The rest is sent again from there; if the other side has changed its mind, it says so then.
                (Err(_) | Ok(AppendResponse::Conflict), Some(acked)) => {
                    return Ok(AppendResponse::PartialSuccess(acked));
                }
                (answer, _) => return answer,
            }
            if began.elapsed() >= PROGRESS_REPORT_INTERVAL {
                return Ok(AppendResponse::PartialSuccess(last));
            }
            (prev_log_id, entries, acked) = (last, later, Some(last));
        }
    }

    fn to_rpc_error(&self, error: &TransportError, kind: RaftMessageKind, timeout: Duration) -> RPCError<TypeConfig> {
        let action = match kind {
            RaftMessageKind::Append | RaftMessageKind::Heartbeat => RPCTypes::AppendEntries,
            RaftMessageKind::Vote | RaftMessageKind::PreVote => RPCTypes::Vote,
            RaftMessageKind::TransferLeader => RPCTypes::TransferLeader,
        };
        match error {
            TransportError::TimedOut { .. } => {
                RPCError::Timeout(Timeout { action, id: self.replica, target: self.target.replica, timeout })
            }
            // A refusal too: at once again would only be refused again.
            other => RPCError::Unreachable(Unreachable::new(other)),
        }
    }

    fn stream_snapshot_file(&self, snapshot: RaftSnapshotFile) -> BoxStream<'static, Result<Bytes, TransportError>> {
        let (chunk_bytes, threads, node) = (self.options.chunk_bytes, self.threads, self.target.node);
        let chunks = futures::stream::unfold(Some(0_u64), move |offset| {
            let snapshot = snapshot.clone();
            async move {
                let offset = offset?;
                match threads.run_blocking(move || snapshot.read(offset, chunk_bytes)).await.and_then(|read| read) {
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
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        // openraft gives every append one heartbeat interval. A heartbeat must keep to that, its sender moves on. Entries wait for the line
        // and for a follower's disk, and given up too early they are only sent again.
        match self.append_kind {
            RaftMessageKind::Append => self.send_append_in_batches(request).await,
            _ => self.send_append(&request, option.soft_ttl()).await,
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let candidate = lease_holder(&request.vote);
        let released = self.leases.campaign(Instant::now(), candidate);
        let ballot = VoteRequestWithLease { request, released };
        let answer: VoteResponseWithLease = self.call(RaftMessageKind::Vote, &ballot, option.soft_ttl()).await?;
        if answer.response.vote_granted {
            self.leases.record_vote(Instant::now(), candidate.0, Duration::from_millis(answer.remaining_lease_ms));
        }
        Ok(answer.response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // Its own vote is one too: it must not help itself to the office while an old leader may still count on it.
        if self.leases.is_in_election_blackout(Instant::now()) {
            let message = "this replica came back only now".to_owned();
            return Err(RPCError::Unreachable(Unreachable::new(&TransportError::Unreachable {
                node: self.target.node,
                message,
            })));
        }
        self.call(RaftMessageKind::PreVote, &request, option.soft_ttl()).await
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
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let _sent = self.outgoing_snapshots.start(self.target.replica, last);
        let file = snapshot.snapshot;
        let header = record::encode(&SnapshotStreamHeader { vote, meta: snapshot.meta, size_bytes: file.size_bytes });
        let deadline = option.hard_ttl() + append_sizer::transfer_timeout(file.size_bytes);
        let sent =
            self.transport.send_snapshot(&self.target, self.group, header, self.stream_snapshot_file(file), deadline);
        let sent = tokio::time::timeout(deadline, sent);
        let answer = match select(Box::pin(sent), Box::pin(cancel)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((closed, _)) => return Err(StreamingError::Closed(closed)),
        };
        let answer = answer.unwrap_or(Err(TransportError::TimedOut { node: self.target.node }));
        let bytes = answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        let response = record::decode("snapshot answer", &bytes);
        let response = response.map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        self.metrics.snapshots_sent.increment(1);
        Ok(response)
    }
}

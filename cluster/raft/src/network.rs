//! openraft's network over [`Transport`]: one link a peer replica, with every optional message implemented (a missing
//! `pre_vote` silently grants, a missing `transfer_leader` silently does nothing).

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use docent_runtime::Threads;
use docent_runtime::sabotage::{Bug, is};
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

use crate::group::Full;
use crate::laggards::Sending;
use crate::leases::{Leases, leader_of};
use crate::meters::Meters;
use crate::pace::{self, Pace};
use crate::raft::{Peer, TypeConfig, Vote};
use crate::snapshot::Snapshot;
use crate::wire::{self, AppendRequest, AppendResponse, Ballot, BallotAnswer, SnapshotHeader};
use crate::{Member, MessageKind, Options, Transport, TransportError, log, record};

type RaftSnapshot = openraft::Snapshot<crate::raft::LeaderId, u64, Peer, Snapshot>;

/// The interval for reporting a replica's progress to openraft while more entries are in flight. Commits wait for that
/// report if the replica completes the majority.
const TELL: Duration = Duration::from_millis(250);

/// Makes links for openraft.
pub(crate) struct Network {
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) options: Arc<Options>,
    pub(crate) threads: Threads,
    pub(crate) meters: Meters,
    /// Replicas whose disk is full.
    pub(crate) full: Full,
    /// Replicas that get a snapshot.
    pub(crate) sending: Sending,
    pub(crate) leases: Arc<Leases>,
}

impl Network {
    fn link(&self, target: u64, peer: &Peer, append: MessageKind) -> Link {
        Link {
            group: self.group,
            replica: self.replica,
            target: peer.member(target),
            append,
            transport: Arc::clone(&self.transport),
            options: Arc::clone(&self.options),
            threads: self.threads,
            meters: self.meters.clone(),
            full: self.full.clone(),
            sending: self.sending.clone(),
            pace: Pace::new(self.options.append_bytes_max),
            leases: Arc::clone(&self.leases),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Link {
        self.link(target, peer, MessageKind::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Link {
        self.link(target, peer, MessageKind::Heartbeat)
    }
}

/// The way to one replica.
pub(crate) struct Link {
    group: u64,
    replica: u64,
    target: Member,
    append: MessageKind,
    transport: Arc<dyn Transport>,
    options: Arc<Options>,
    threads: Threads,
    meters: Meters,
    full: Full,
    sending: Sending,
    pace: Pace,
    leases: Arc<Leases>,
}

impl Link {
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: MessageKind,
        request: &Q,
        deadline: Duration,
    ) -> Result<A, RPCError<TypeConfig>> {
        let bytes = self.send(kind, request, deadline).await?;
        record::decode("answer", &bytes).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    async fn send<Q: Serialize>(
        &self,
        kind: MessageKind,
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
        answer.map_err(|error| self.explain(&error, kind, deadline))
    }

    async fn append(
        &self,
        request: &AppendRequest,
        deadline: Duration,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let bytes = self.send(self.append, request, deadline).await?;
        let (response, is_full) =
            wire::decode_append_answer(&bytes).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        self.full.note(self.target.replica, is_full);
        Ok(response)
    }

    /// Sends entries in messages that fit the line. What was acknowledged of them counts, whatever becomes of the rest.
    async fn append_in_messages(&mut self, request: AppendRequest) -> Result<AppendResponse, RPCError<TypeConfig>> {
        if is(Bug::AppendsCutShort) {
            return self.append(&request, Duration::from_millis(1_500)).await;
        }
        let began = Instant::now();
        let AppendRequest { vote, mut prev_log_id, mut entries, leader_commit } = request;
        let mut acked = None;
        loop {
            let (count, bytes) = self.pace.take(entries.iter().map(log::size_of_entry));
            let later = entries.split_off(count);
            let last = entries.last().map(|entry| entry.log_id);
            let message = AppendRequest { vote, prev_log_id, entries, leader_commit };
            let sent = Instant::now();
            let answer = self.append(&message, pace::time_for(bytes)).await;
            match &answer {
                Ok(_) => self.pace.answered(bytes, sent.elapsed()),
                Err(_) => self.pace.failed(),
            }
            match (answer, acked) {
                (Ok(AppendResponse::Success), _) if !later.is_empty() => {}
                // The rest is sent again from there; if the other side has changed its mind, it says so then.
                (Err(_) | Ok(AppendResponse::Conflict), Some(acked)) => {
                    return Ok(AppendResponse::PartialSuccess(acked));
                }
                (answer, _) => return answer,
            }
            if began.elapsed() >= TELL {
                return Ok(AppendResponse::PartialSuccess(last));
            }
            (prev_log_id, entries, acked) = (last, later, Some(last));
        }
    }

    fn explain(&self, error: &TransportError, kind: MessageKind, timeout: Duration) -> RPCError<TypeConfig> {
        let action = match kind {
            MessageKind::Append | MessageKind::Heartbeat => RPCTypes::AppendEntries,
            MessageKind::Vote | MessageKind::PreVote => RPCTypes::Vote,
            MessageKind::TransferLeader => RPCTypes::TransferLeader,
        };
        match error {
            TransportError::TimedOut { .. } => {
                RPCError::Timeout(Timeout { action, id: self.replica, target: self.target.replica, timeout })
            }
            // A refusal too: at once again would only be refused again.
            other => RPCError::Unreachable(Unreachable::new(other)),
        }
    }

    fn file_stream(&self, snapshot: Snapshot) -> BoxStream<'static, Result<Bytes, TransportError>> {
        let (chunk_bytes, threads, node) = (self.options.chunk_bytes, self.threads, self.target.node);
        let chunks = futures::stream::unfold(Some(0_u64), move |offset| {
            let snapshot = snapshot.clone();
            async move {
                let offset = offset?;
                match threads.blocking(move || snapshot.read(offset, chunk_bytes)).await.and_then(|read| read) {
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

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        // openraft gives every append one heartbeat interval. A heartbeat must keep to that, its sender moves on. Entries wait for the line
        // and for a follower's disk, and given up too early they are only sent again.
        match self.append {
            MessageKind::Append => self.append_in_messages(request).await,
            _ => self.append(&request, option.soft_ttl()).await,
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let candidate = leader_of(&request.vote);
        let released = self.leases.stand(Instant::now(), candidate);
        let ballot = Ballot { request, released };
        let answer: BallotAnswer = self.call(MessageKind::Vote, &ballot, option.soft_ttl()).await?;
        if answer.response.vote_granted {
            self.leases.count_vote(Instant::now(), candidate.0, Duration::from_millis(answer.lease_left_ms));
        }
        Ok(answer.response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // Its own vote is one too: it must not help itself to the office while an old leader may still count on it.
        if self.leases.is_silent(Instant::now()) {
            let message = "this replica came back only now".to_owned();
            return Err(RPCError::Unreachable(Unreachable::new(&TransportError::Unreachable {
                node: self.target.node,
                message,
            })));
        }
        self.call(MessageKind::PreVote, &request, option.soft_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(MessageKind::TransferLeader, &request, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let _sent = self.sending.begin(self.target.replica, last);
        let file = snapshot.snapshot;
        let header = record::encode(&SnapshotHeader { vote, meta: snapshot.meta, bytes: file.bytes });
        let deadline = option.hard_ttl() + pace::time_for(file.bytes);
        let sent = self.transport.send_snapshot(&self.target, self.group, header, self.file_stream(file), deadline);
        let sent = tokio::time::timeout(deadline, sent);
        let answer = match select(Box::pin(sent), Box::pin(cancel)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((closed, _)) => return Err(StreamingError::Closed(closed)),
        };
        let answer = answer.unwrap_or(Err(TransportError::TimedOut { node: self.target.node }));
        let bytes = answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        let response = record::decode("snapshot answer", &bytes);
        let response = response.map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        self.meters.snapshots_sent.increment(1);
        Ok(response)
    }
}

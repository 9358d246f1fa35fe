//! Writes that span shards, calls to a chosen replica, and the steps of a split.

use super::Gateway;
use crate::routing::batch;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use crate::routing::shard_map::ShardMap;
use crate::routing::splits::WrittenProposal;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::split::{SplitCommand, SplitCommandOutcome};
use docent_types::{Keyspace, NodeId, Result, ShardId};
use futures::future::BoxFuture;
use serde::Serialize;
use std::collections::VecDeque;

/// The result of writing one shard's entries of a batch.
struct WrittenShard<T, R> {
    results: Vec<R>,
    /// The entries that were not written, because the shard was split.
    unwritten: Vec<T>,
}

impl Gateway {
    pub fn call_node<'a>(
        &'a self,
        node: NodeId,
        request: &'a ShardRequest,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<ShardResponse>> {
        Box::pin(async move {
            let call = self.router().peer_client.call(node, ServiceId::Shard, request.encode(), deadline);
            ShardResponse::decode(&deadline.run_with_timeout("the replica", call).await?)
        })
    }

    /// Records a shard's leader that was learned outside of any request, from the Raft status of a local replica.
    pub fn record_leader(&self, shard: ShardId, leader: NodeId) {
        self.router().leaders.confirm(shard, leader, false);
    }

    /// Groups the entries of a batch by shard and into proposals, and calls `write` for each proposal. Returns the
    /// results of all calls.
    ///
    /// Shards are written concurrently, and the proposals of one shard in order, so the last of two entries with the
    /// same id wins. If a shard is split, its remaining entries are grouped again.
    ///
    /// # Errors
    /// The error of the first shard that failed. Other entries may have been written.
    pub async fn write_in_proposals<
        T: Clone + Serialize + Send,
        R: Send,
        F: Future<Output = Result<WrittenProposal<R>>> + Send,
    >(
        &self,
        keyspace: Keyspace,
        mut entries: Vec<T>,
        id: fn(&T) -> &str,
        write: impl Fn(ShardId, Vec<T>) -> F + Sync,
    ) -> Result<Vec<R>> {
        let mut results = Vec::new();
        while !entries.is_empty() {
            let view = self.metadata_view()?;
            let mut entries_by_shard: ShardMap<Vec<T>> = ShardMap::default();
            for entry in std::mem::take(&mut entries) {
                entries_by_shard.push(view.shard_for_id(keyspace, id(&entry))?, entry);
            }
            let mut writes = Vec::new();
            for (shard, shard_entries) in entries_by_shard {
                writes.push(write_shard(shard, shard_entries, &write));
            }
            for written in join_all(writes).await {
                let written = written?;
                results.extend(written.results);
                entries.extend(written.unwritten);
            }
        }
        Ok(results)
    }

    /// Commits a split command in the log of a child. The parent's leader calls this.
    ///
    /// # Errors
    /// `Unavailable` if the child has no leader; `Unknown` if the step may have been applied. Steps are safe to repeat.
    pub fn send_split_command(
        &self,
        child: ShardId,
        step: SplitCommand,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<SplitCommandOutcome>> {
        Box::pin(async move {
            let request = match child.keyspace {
                Keyspace::Users => ShardRequest::WriteUsers { shard: child, command: UserCommand::Split(step) },
                Keyspace::Items => ShardRequest::WriteItems { shard: child, command: ItemCommand::Split(step) },
            };
            let router = self.router().for_collection(child.collection);
            match router.call_leader(child, &request, RetryPolicy::Deduplicated, deadline).await? {
                ShardResponse::WroteUsers { outcome: UserOutcome::Split(outcome), .. }
                | ShardResponse::WroteItems { outcome: ItemOutcome::Split(outcome), .. } => Ok(outcome),
                _ => Err(unexpected_shard_response(child)),
            }
        })
    }

    /// Returns true if `node` confirms in time that its replica of a child could serve these model versions.
    pub fn is_child_replica_ready(
        &self,
        child: ShardId,
        node: NodeId,
        versions: Vec<u64>,
        deadline: Deadline,
    ) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let body = ShardRequest::IsReadyToServe { shard: child, versions }.encode();
            let call = self.router().peer_client.call(node, ServiceId::Shard, body, deadline);
            let response = deadline.run_with_timeout("the readiness of a replica", call).await;
            let response = response.and_then(|bytes| ShardResponse::decode(&bytes));
            matches!(response, Ok(ShardResponse::IsReadyToServe(true)))
        })
    }
}

async fn write_shard<T: Clone + Serialize, R, F: Future<Output = Result<WrittenProposal<R>>>>(
    shard: ShardId,
    entries: Vec<T>,
    write: &impl Fn(ShardId, Vec<T>) -> F,
) -> Result<WrittenShard<T, R>> {
    let mut results = Vec::new();
    let mut proposals = VecDeque::from(batch::split_into_proposals(entries));
    while let Some(proposal) = proposals.front_mut() {
        let written = match write(shard, proposal.clone()).await {
            Err(error) if error.is_shard_retired() => break,
            result => result?,
        };
        results.push(written.result);
        if written.entry_count < proposal.len() {
            proposal.drain(..written.entry_count);
        } else {
            proposals.pop_front();
        }
    }
    Ok(WrittenShard { results, unwritten: proposals.into_iter().flatten().collect() })
}

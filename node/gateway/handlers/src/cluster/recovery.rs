//! Inspects and recovers shards that have lost their quorum.

use super::ClusterHandlers;
use docent_api::operations::Operation;
use docent_gateway::routing::concurrent::join_all;
use docent_proto::internal::shard::{ReplicaLog, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::metadata::{ReplicaPlacement, ShardPlacement};
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;

/// Timeout for one replica to report the end of its log.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The most shards that are inspected at a time. A replica that timed out in a queue would look lost.
const MAX_CONCURRENT_INSPECTIONS: usize = 512;

/// The state of one replica's Raft log.
#[derive(Clone, Debug)]
pub struct ReplicaLogStatus {
    pub shard: ShardId,
    pub node: NodeId,
    /// The log's term and indexes, or the reason why the replica did not report them.
    pub log: Result<ReplicaLog>,
    /// True if too few of the shard's voters responded to elect a leader.
    pub has_lost_quorum: bool,
}

impl<'a> ClusterHandlers<'a> {
    /// Asks every replica where its log ends, so that an operator can choose the one to recover from.
    ///
    /// # Errors
    /// `Unavailable` while there are no shards.
    pub fn inspect_replicas(self) -> BoxFuture<'a, Result<Vec<ReplicaLogStatus>>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::InspectReplicas)?;
            let mut inspections = Vec::new();
            for placement in self.covered_shards()? {
                inspections.push(self.inspect_shard(placement));
            }
            let shards: Vec<_> =
                futures::stream::iter(inspections).buffered(MAX_CONCURRENT_INSPECTIONS).collect().await;
            Ok(shards.into_iter().flatten().collect())
        })
    }

    async fn inspect_shard(self, placement: ShardPlacement) -> Vec<ReplicaLogStatus> {
        let shard = placement.id;
        let nodes: BTreeSet<NodeId> = placement.all_replicas().map(|replica| replica.node).collect();
        let mut fetches = Vec::new();
        for node in &nodes {
            fetches.push(self.fetch_replica_log(shard, *node, Deadline::after(INSPECT_TIMEOUT)));
        }
        let logs = join_all(fetches).await;

        // During a move, the newest log may have other voters than the metadata, and an election may need both sets.
        let newest_log = logs.iter().flatten().max_by_key(|log| (log.last_term, log.last_index));
        let has_lost_quorum = lacks_majority(&placement.replicas, &logs)
            || newest_log.is_some_and(|log| lacks_majority(&log.voters, &logs));

        let mut statuses = Vec::new();
        for (node, log) in nodes.into_iter().zip(logs) {
            // The target of a move matters only as a survivor.
            if has_lost_quorum || placement.replicas.iter().any(|replica| replica.node == node) {
                statuses.push(ReplicaLogStatus { shard, node, log, has_lost_quorum });
            }
        }
        statuses
    }

    /// Makes the replica on `node` the only replica of `shard`, and returns the log index from which that applies.
    ///
    /// The replica's log must end at `last_index`. Any later entries that the other replicas had committed are
    /// lost.
    ///
    /// # Errors
    /// `Conflict` if the shard still has a quorum or the log ends elsewhere; any error from calling the node.
    pub fn recover_shard(self, shard: ShardId, node: NodeId, last_index: u64) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::RecoverShard)?;
            let shard = self.gateway.resolve_shard(shard)?;
            let deadline = self.gateway.write_deadline();
            let log = self.fetch_replica_log(shard, node, deadline).await?;
            let request = ShardRequest::Recover { shard, replica: log.replica, last_index };
            match self.gateway.call_node(node, &request, deadline).await? {
                ShardResponse::Recovered(index) => Ok(index),
                _ => Err(unexpected_node_response()),
            }
        })
    }

    async fn fetch_replica_log(self, shard: ShardId, node: NodeId, deadline: Deadline) -> Result<ReplicaLog> {
        match self.gateway.call_node(node, &ShardRequest::ReplicaLog { shard }, deadline).await? {
            ShardResponse::ReplicaLog(log) => Ok(log),
            _ => Err(unexpected_node_response()),
        }
    }
}

/// Returns true if there are voters, and `logs` holds those of at most half of them.
fn lacks_majority(voters: &[ReplicaPlacement], logs: &[Result<ReplicaLog>]) -> bool {
    let responding = logs.iter().flatten().filter(|log| voters.iter().any(|voter| voter.id == log.replica));
    !voters.is_empty() && responding.count() * 2 <= voters.len()
}

fn unexpected_node_response() -> Error {
    Error::new(ErrorKind::Internal, "the node sent an unexpected response")
}

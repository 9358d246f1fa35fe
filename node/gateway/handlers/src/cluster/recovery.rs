//! Inspects and recovers shards that have lost their quorum.

use super::ClusterHandlers;
use docent_api::operations::Operation;
use docent_gateway::routing::concurrent::join_all;
use docent_proto::internal::shard::{ReplicaLog, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use futures::future::BoxFuture;
use std::time::Duration;

/// Timeout for one replica to report the end of its log.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of one replica's Raft log.
#[derive(Clone, Debug)]
pub struct ReplicaLogStatus {
    pub shard: ShardId,
    pub node: NodeId,
    /// The log's term and indexes, or the reason why the replica did not report them.
    pub log: Result<ReplicaLog>,
}

impl<'a> ClusterHandlers<'a> {
    /// Asks every replica where its log ends, so that an operator can choose the one to recover from.
    ///
    /// # Errors
    /// `Unavailable` while there are no shards.
    pub fn inspect_replicas(self) -> BoxFuture<'a, Result<Vec<ReplicaLogStatus>>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::InspectReplicas)?;
            let view = self.gateway.metadata_view()?;
            let replicas = view
                .cluster_metadata
                .collection
                .shards
                .values()
                .flat_map(|shard| shard.replicas.iter().map(|replica| (shard.id, replica.node)));
            let inspections = replicas.map(|(shard, node)| async move {
                let log = self.fetch_replica_log(shard, node, Deadline::after(INSPECT_TIMEOUT)).await;
                ReplicaLogStatus { shard, node, log }
            });
            Ok(join_all(inspections).await)
        })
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

fn unexpected_node_response() -> Error {
    Error::new(ErrorKind::Internal, "the node sent an unexpected response")
}

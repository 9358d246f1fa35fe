//! Inspection and recovery of shards that lost their majority.

use crate::gateway::Gateway;
use crate::principal::Permission;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ReplicaLog, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId, codec};
use futures::future::join_all;
use std::time::Duration;

/// Timeout for one replica to report the end of its log.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica of the catalog, with what it says of its log.
#[derive(Clone, Debug)]
pub struct ReplicaLogStatus {
    /// Of which shard.
    pub shard: ShardId,
    /// On which node.
    pub node: NodeId,
    /// Its log, or why it is not known.
    pub log: Result<ReplicaLog>,
}

impl Gateway {
    /// Asks every replica of the catalog where its log ends.
    ///
    /// # Errors
    /// `Unavailable` while there are no shards.
    pub async fn inspect_replicas(&self) -> Result<Vec<ReplicaLogStatus>> {
        self.principal.require_permission(Permission::Read)?;
        let view = self.metadata_view()?;
        let replicas = view
            .cluster_metadata
            .shards
            .values()
            .flat_map(|shard| shard.replicas.iter().map(|replica| (shard.id, replica.node)));
        let looks = replicas.map(|(shard, node)| async move {
            let log =
                match self.call_node(node, &ShardRequest::ReplicaLog { shard }, Deadline::after(INSPECT_TIMEOUT)).await
                {
                    Ok(ShardResponse::ReplicaLog(log)) => Ok(log),
                    Ok(_) => Err(unexpected_node_response()),
                    Err(error) => Err(error),
                };
            ReplicaLogStatus { shard, node, log }
        });
        Ok(join_all(looks).await)
    }

    /// Makes the replica of `shard` on `node`, whose log must end at `last`, the shard's only one. Gives the log index from which on it
    /// is alone: what the others had committed beyond `last` is gone.
    ///
    /// # Errors
    /// `Conflict` where the shard has a living majority or the log ends elsewhere; the node's.
    pub async fn recover_shard(&self, shard: ShardId, node: NodeId, last: u64) -> Result<u64> {
        self.principal.require_permission(Permission::Write)?;
        let deadline = self.write_deadline();
        let log = match self.call_node(node, &ShardRequest::ReplicaLog { shard }, deadline).await? {
            ShardResponse::ReplicaLog(log) => log,
            _ => return Err(unexpected_node_response()),
        };
        match self
            .call_node(node, &ShardRequest::Recover { shard, replica: log.replica, last_index: last }, deadline)
            .await?
        {
            ShardResponse::Recovered(index) => Ok(index),
            _ => Err(unexpected_node_response()),
        }
    }

    async fn call_node(&self, node: NodeId, request: &ShardRequest, deadline: Deadline) -> Result<ShardResponse> {
        let call = self.inner.router.peer_client.call(node, ServiceId::Shard, codec::encode(request), deadline);
        codec::decode("the shard's answer", &deadline.run_with_timeout("the replica", call).await?)
    }
}

fn unexpected_node_response() -> Error {
    Error::new(ErrorKind::Internal, "the node sent an unexpected response")
}

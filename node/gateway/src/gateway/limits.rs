//! A collection's limit on requests, and the stored bytes that count towards its limit on those.

use super::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use docent_api::operations::{Operation, OperationScope};
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::api_key::Role;
use docent_types::{Error, Result, ShardId};
use std::time::Duration;

impl Gateway {
    /// Returns false for the node's own work, and for an operator's requests that watch or host the collection.
    pub(super) fn is_collection_traffic(&self, operation: Operation) -> bool {
        let permission = operation.permission();
        let is_monitoring = matches!(operation, Operation::GetCollection | Operation::GetCluster)
            && self.principal.own_collection().is_none();
        self.received_at.is_some()
            && permission.roles.is_some()
            && permission.scope == OperationScope::Collection
            && !is_monitoring
    }

    /// Counts a request towards the collection's `requests_per_second`, which allows a burst of one second's requests.
    /// Browsers are counted apart, because anybody could otherwise lock the backend out.
    ///
    /// # Errors
    /// `Overloaded`, after a pause, so that clients that retry at once cannot keep the node busy with refusals.
    pub async fn check_request_rate(&self, operation: Operation) -> Result<()> {
        let limit = self.collection().limits.requests_per_second;
        let Some(limit) = limit.filter(|_| self.is_collection_traffic(operation)) else { return Ok(()) };
        // The operator of the cluster must be able to back up a collection whose clients use up its limit.
        let is_for_operators = operation.permission().roles.is_some_and(|roles| roles.contains(&Role::Operate));
        if is_for_operators && self.principal.has_cluster_role_for(operation) {
            return Ok(());
        }
        let context = &self.context;
        let limiter = if self.principal.is_browser() { &context.public_rate } else { &context.backend_rate };
        let key = self.principal.key().map(|key| key.id);
        let Err(wait) = limiter.lock().try_acquire(self.clock().monotonic(), limit, key, Some(operation)) else {
            return Ok(());
        };

        let pause = Duration::from_millis(self.settings().retry_after_ms.into());
        tokio::time::sleep(pause).await; // Slows down a client that ignores `retry_after_ms`.
        let name = self.collection_name();
        let message = format!(
            "collection {name} has reached its limit on requests, {limit} per second on each node; send fewer, or \
             raise the limit with `docent collections set-limits {name} --requests-per-second N`"
        );
        let retry_after_ms = wait.saturating_sub(pause).as_millis() as u32 + 1;
        Err(Error::overloaded(message, retry_after_ms).with_field_prefix("requests_per_second"))
    }

    /// Asks the leaders of the collection's shards for their sizes, and returns the sum. Those of large shards are
    /// estimates unless the collection has a limit.
    pub async fn stored_bytes(&self, deadline: Deadline) -> Result<u64> {
        let view = self.metadata_view()?;
        let mut reads = Vec::new();
        for shard in view.collection.shards.keys() {
            reads.push(self.shard_bytes(*shard, deadline));
        }
        join_all(reads).await.into_iter().sum()
    }

    async fn shard_bytes(&self, shard: ShardId, deadline: Deadline) -> Result<u64> {
        let request = ShardRequest::GetStoredBytes { shard };
        match self.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::StoredBytes(bytes) => Ok(bytes),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

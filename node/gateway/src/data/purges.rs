//! Stores the receipts of erasures, and prepares the user shards for a purge.

use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use crate::data::users::UserAccess;
use crate::gateway::Gateway;
use crate::routing::concurrent::try_join_all;
use crate::routing::router::RetryPolicy;
use crate::routing::splits::retry_after_splits;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, SnapshotStep, unexpected_shard_response};
use docent_runtime::{Deadline, entropy};
use docent_types::command::UserCommand;
use docent_types::purge::ReceiptId;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, UserId};
use futures::future::BoxFuture;

/// Writes the receipts of erasures and the marks of purges.
#[derive(Clone, Copy)]
pub struct PurgeAccess<'a> {
    gateway: &'a Gateway,
}

impl<'a> PurgeAccess<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Stores the receipt for a person who has just been erased. It goes to the shard of `user_id`, which the erasure
    /// needed anyway.
    ///
    /// # Errors
    /// `Unknown`, because the erasure has taken effect although the request fails.
    pub fn issue_receipt(self, user_id: &'a UserId) -> BoxFuture<'a, Result<ReceiptId>> {
        Box::pin(async move {
            let no_receipt_error = |cause: String| {
                let message = format!("the user is erased, but no receipt was stored; erase again to get one: {cause}");
                Error::new(ErrorKind::Unknown, message)
            };
            let id = ReceiptId(entropy::u128().map_err(|error| no_receipt_error(error.to_string()))?);
            let command = UserCommand::StoreReceipt { id, erased_ms: self.gateway.clock().now_ms() };
            let deadline = self.gateway.write_deadline();
            let stored = retry_after_splits(|| async {
                let shard = self.gateway.metadata_view()?.user_shard(user_id)?;
                self.write_repeatable(shard, command.clone(), deadline).await
            });
            stored.await.map_err(|error| no_receipt_error(error.message))?;
            Ok(id)
        })
    }

    /// Marks every user shard with purge `number`, and then finishes the erasures that are half done. Afterwards, every
    /// erasure whose receipt names this purge or an earlier one is complete on all shards.
    ///
    /// # Errors
    /// Fails if a user shard accepts no writes.
    pub fn prepare_purge(self, number: u64) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let shards = self.gateway.metadata_view()?.shards(Keyspace::Users);
            try_join_all(shards.into_iter().map(|shard| self.mark_purge(shard, number))).await?;

            let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
            let activities = protocol::on_all_shards(&shards, 0, SnapshotStep::ReadActivity).await?;
            let pending: Vec<&UserId> = activities.values().flat_map(|activity| &activity.pending).collect();
            for user_ids in pending.chunks(CONCURRENT_OPERATIONS) {
                try_join_all(
                    user_ids.iter().map(|user_id| UserAccess::new(self.gateway).finish_pending_merge(user_id)),
                )
                .await?;
            }
            Ok(())
        })
    }

    /// Marks a user shard with purge `number`, and returns the log index of the mark.
    ///
    /// # Errors
    /// Fails if the shard accepts no writes.
    pub fn mark_purge(self, shard: ShardId, number: u64) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let command = UserCommand::MarkPurge { number, tracks_expiry: true };
            self.write_repeatable(shard, command, self.gateway.write_deadline()).await
        })
    }

    /// Commits a command that needs no idempotency key because repeating it changes nothing, and returns its log index.
    async fn write_repeatable(self, shard: ShardId, command: UserCommand, deadline: Deadline) -> Result<u64> {
        let request = ShardRequest::WriteUsers { shard, command };
        match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::WroteUsers { position, .. } => Ok(position.index),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

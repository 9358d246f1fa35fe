//! Starts purges, prepares the user shards for them, and stores and reads the receipts of erasures (decision 0066).

use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use crate::gateway::Gateway;
use crate::routing::concurrent::{join_all, try_join_all};
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use crate::routing::splits::retry_after_splits;
use docent_api::operations::Operation;
use docent_api::purges::{ErasureReceipt, PurgeStatus};
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, SnapshotStep};
use docent_runtime::{Deadline, entropy};
use docent_types::command::UserCommand;
use docent_types::purge::{ReceiptId, ReceiptRecord, no_such_receipt};
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, UserId};

impl Gateway {
    /// Starts a purge that covers everything erased or deleted so far, and returns its status.
    ///
    /// # Errors
    /// `Unavailable` if the coordinators have no leader; `Conflict` before the cluster has shards.
    pub async fn start_purge(&self) -> Result<PurgeStatus> {
        let work = async {
            let previous = self.routing_metadata().purges.latest;
            self.change_cluster_metadata(CoordinatorRequest::StartPurge).await?;
            let status = PurgeStatus::from_metadata(&self.routing_metadata());
            status.filter(|status| status.number > previous).ok_or_else(|| {
                Error::new(ErrorKind::Unknown, "the purge has started, but this node has not learned of it yet")
            })
        };
        self.admit(Operation::StartPurge, work).await
    }

    /// Returns the status of the latest purge.
    ///
    /// # Errors
    /// `NotFound` before the first purge.
    pub async fn get_purge(&self) -> Result<PurgeStatus> {
        let work = async {
            let status = PurgeStatus::from_metadata(&self.routing_metadata());
            status.ok_or_else(|| Error::new(ErrorKind::NotFound, "no purge has started yet"))
        };
        self.admit(Operation::GetPurge, work).await
    }

    /// Returns the receipt of an erasure.
    ///
    /// # Errors
    /// `NotFound` if this cluster did not issue it; the error of a user shard that may hold it and did not respond.
    pub async fn get_erasure_receipt(&self, id: &str) -> Result<ErasureReceipt> {
        let work = async {
            let id: ReceiptId = id.parse()?;
            let deadline = self.query_deadline(0);
            let record = retry_after_splits(|| self.find_receipt(id, deadline)).await?;
            Ok(ErasureReceipt::new(id, record, &self.inner.router.cluster_metadata.borrow()))
        };
        self.admit(Operation::GetErasureReceipt, work).await
    }

    /// Asks all user shards, because a receipt's id does not reveal its shard.
    async fn find_receipt(&self, id: ReceiptId, deadline: Deadline) -> Result<ReceiptRecord> {
        let shards = self.metadata_view()?.shards(Keyspace::Users);
        let mut error = no_such_receipt();
        for result in join_all(shards.into_iter().map(|shard| self.read_receipt(shard, id, deadline))).await {
            match result {
                Ok(Some(record)) => return Ok(record),
                Ok(None) => {}
                Err(shard_error) => error = shard_error,
            }
        }
        Err(error)
    }

    async fn read_receipt(&self, shard: ShardId, id: ReceiptId, deadline: Deadline) -> Result<Option<ReceiptRecord>> {
        let request = ShardRequest::GetReceipt { shard, tenant: self.tenant(), id };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::Receipt(record) => Ok(record),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Stores the receipt for a person who has just been erased. It goes to the shard of `user_id`, which the erasure
    /// needed anyway.
    ///
    /// # Errors
    /// `Unknown`, because the erasure has taken effect although the request fails.
    pub(crate) async fn issue_receipt(&self, user_id: &UserId) -> Result<ReceiptId> {
        let no_receipt_error = |cause: String| {
            let message = format!("the user is erased, but no receipt was stored; erase again to get one: {cause}");
            Error::new(ErrorKind::Unknown, message)
        };
        let id = ReceiptId(entropy::u128().map_err(|error| no_receipt_error(error.to_string()))?);
        let command = UserCommand::StoreReceipt { tenant: self.tenant(), id, erased_ms: self.inner.clock.now_ms() };
        let deadline = self.write_deadline();
        let stored = retry_after_splits(|| async {
            let shard = self.metadata_view()?.user_shard(&self.tenant(), user_id)?;
            self.write_repeatable(shard, command.clone(), deadline).await
        });
        stored.await.map_err(|error| no_receipt_error(error.message))?;
        Ok(id)
    }

    /// Marks every user shard with purge `number`, and then finishes the erasures that are half done. Afterwards, every
    /// erasure whose receipt names this purge or an earlier one is complete on all shards.
    ///
    /// # Errors
    /// Fails if a user shard accepts no writes.
    pub async fn prepare_purge(&self, number: u64) -> Result<()> {
        let shards = self.metadata_view()?.shards(Keyspace::Users);
        try_join_all(shards.into_iter().map(|shard| self.mark_purge(shard, number))).await?;

        let shards = self.user_shards(self.write_deadline());
        let activities = protocol::on_all_shards(&shards, 0, SnapshotStep::ReadActivity).await?;
        let pending: Vec<&UserId> =
            activities.values().flat_map(|activity| &activity.pending).map(|(_, id)| id).collect();
        for user_ids in pending.chunks(CONCURRENT_OPERATIONS) {
            try_join_all(user_ids.iter().map(|user_id| self.finish_pending_merge(user_id))).await?;
        }
        Ok(())
    }

    /// Marks a user shard with purge `number`, and returns the log index of the mark.
    ///
    /// # Errors
    /// Fails if the shard accepts no writes.
    pub async fn mark_purge(&self, shard: ShardId, number: u64) -> Result<u64> {
        self.write_repeatable(shard, UserCommand::MarkPurge { number }, self.write_deadline()).await
    }

    /// Commits a command that needs no idempotency key because repeating it changes nothing, and returns its log index.
    async fn write_repeatable(&self, shard: ShardId, command: UserCommand, deadline: Deadline) -> Result<u64> {
        let request = ShardRequest::WriteUsers { shard, command };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::WroteUsers { position, .. } => Ok(position.index),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

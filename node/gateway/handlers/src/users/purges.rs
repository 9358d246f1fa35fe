//! Starts and reports purges, and reads the receipts of erasures.

use super::UserHandlers;
use crate::purge_status::purge_status;
use docent_api::operations::Operation;
use docent_api::purges::{ErasureReceipt, PurgeStatus};
use docent_gateway::routing::concurrent::join_all;
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::splits::retry_after_splits;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::purge::{ReceiptId, ReceiptRecord, no_such_receipt};
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId};
use futures::future::BoxFuture;

impl<'a> UserHandlers<'a> {
    /// Starts a purge that covers everything erased or deleted so far, and returns its status.
    ///
    /// # Errors
    /// `Unavailable` if the coordinators have no leader; `Conflict` before the cluster has shards.
    pub fn start_purge(self) -> BoxFuture<'a, Result<PurgeStatus>> {
        let work = async move {
            let previous = self.gateway.newest_metadata().purges.latest;
            self.gateway.change_cluster_metadata(CoordinatorRequest::StartPurge).await?;
            let status = purge_status(self.gateway);
            status.filter(|status| status.number > previous).ok_or_else(|| {
                Error::new(ErrorKind::Unknown, "the purge has started, but this node has not learned of it yet")
            })
        };
        self.gateway.admit(Operation::StartPurge, work)
    }

    /// Returns the status of the latest purge.
    ///
    /// # Errors
    /// `NotFound` before the first purge.
    pub fn get_purge(self) -> BoxFuture<'a, Result<PurgeStatus>> {
        let work = async move {
            let status = purge_status(self.gateway);
            status.ok_or_else(|| Error::new(ErrorKind::NotFound, "no purge has started yet"))
        };
        self.gateway.admit(Operation::GetPurge, work)
    }

    /// Returns the receipt of an erasure.
    ///
    /// # Errors
    /// `NotFound` if this cluster did not issue it; the error of a user shard that may hold it and did not respond.
    pub fn get_erasure_receipt(self, id: &'a str) -> BoxFuture<'a, Result<ErasureReceipt>> {
        let work = async move {
            let id: ReceiptId = id.parse()?;
            let deadline = self.gateway.query_deadline(0);
            let record = retry_after_splits(|| self.find_receipt(id, deadline)).await?;
            Ok(ErasureReceipt::new(id, record, &self.gateway.newest_metadata(), &self.gateway.collection()))
        };
        self.gateway.admit(Operation::GetErasureReceipt, work)
    }

    /// Asks all user shards, because a receipt's id does not reveal its shard.
    async fn find_receipt(self, id: ReceiptId, deadline: Deadline) -> Result<ReceiptRecord> {
        let shards = self.gateway.metadata_view()?.shards(Keyspace::Users);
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

    async fn read_receipt(self, shard: ShardId, id: ReceiptId, deadline: Deadline) -> Result<Option<ReceiptRecord>> {
        let request = ShardRequest::GetReceipt { shard, id };
        match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::Receipt(record) => Ok(record),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

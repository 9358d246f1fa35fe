//! Makes the counts of served lists durable, with one small write a second for each collection that has served any.

use crate::gateway::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_types::command::UserCommand;
use docent_types::results::ServedListBatch;
use docent_types::{CollectionId, Keyspace, Result, Slot};
use futures::future::BoxFuture;
use std::time::Duration;

/// The pause between two writes. It bounds the counts that a crash loses.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// It is short, because a collection whose shard has no leader delays the next write of the others.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes the counts for the life of the node.
pub fn run_writer(gateway: Gateway) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        loop {
            tokio::time::sleep(WRITE_INTERVAL).await; // Lets the counts accumulate.
            write_due_batches(&gateway, Deadline::after(WRITE_TIMEOUT)).await;
        }
    })
}

/// Writes all counts before the node stops, as far as that is possible within a second.
pub fn flush(gateway: &Gateway) -> BoxFuture<'_, ()> {
    let deadline = Deadline::after(FLUSH_TIMEOUT);
    Box::pin(async move {
        // The first round may only repeat the batches that the writer has in flight.
        write_due_batches(gateway, deadline).await;
        write_due_batches(gateway, deadline).await;
    })
}

fn write_due_batches(gateway: &Gateway, deadline: Deadline) -> BoxFuture<'_, Vec<()>> {
    let batches = gateway.served_lists().due_batches();
    join_all(batches.into_iter().map(move |(collection, batch)| async move {
        let number = batch.number;
        match write_batch(gateway, collection, batch, deadline).await {
            Ok(()) => gateway.served_lists().confirm(number),
            Err(error) => tracing::debug!(%error, "could not store the counts of served lists; retrying"),
        }
    }))
}

async fn write_batch(gateway: &Gateway, id: CollectionId, batch: ServedListBatch, deadline: Deadline) -> Result<()> {
    // The counts of a deleted collection are dropped with it.
    let Ok(gateway) = gateway.in_collection(id) else { return Ok(()) };
    let shard = gateway.metadata_view()?.shard_for_slot(Keyspace::Users, Slot(0))?;
    let request = ShardRequest::WriteUsers { shard, command: UserCommand::CountServedLists(batch) };
    gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
    Ok(())
}

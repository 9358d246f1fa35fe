//! Appends events, and writes the queued events, served lists and counts of lists in rounds.
//!
//! A log entry costs far more than a record in it, so a round has one entry for each shard and kind of record. Rounds
//! and their entries run concurrently, so a shard without a leader delays no other.

use crate::admission::slot_queue::exchange_slot_for;
use crate::data::recommendation_store::RecommendationStore;
use crate::gateway::Gateway;
use crate::routing::batch::estimate_event_bytes;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use crate::state::write_queue::{AppendBatch, AppendResult, Linger, MAX_APPEND_BYTES};
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::{Deadline, traces};
use docent_types::append::AppendPolicy;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::results::ServedListBatch;
use docent_types::{CollectionId, Error, ErrorKind, Keyspace, Result, ShardId, Slot};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::time::Duration;
use tokio::sync::oneshot;

/// The time of [`Linger::Short`], in which the clients of the previous round can send their next events.
const SHORT_LINGER: Duration = Duration::from_millis(1);
/// The longest time of [`Linger::Long`]. It bounds the lists and counts that a crash loses.
const LONG_LINGER: Duration = Duration::from_secs(1);
/// The longest wait for the previous short round, and so the most by which a slow shard delays the others.
const MAX_ROUND_WAIT: Duration = Duration::from_millis(20);
/// It is short, because each round repeats the counts that are not confirmed.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Appends events that fit into one proposal, and keeps those that exist. They share a log entry with those of other
/// requests if `can_defer` is set, in which case the request gives up its slot, or if the collection is busy.
///
/// # Errors
/// Those of [`ShardRouter::call_leader`](crate::routing::router::ShardRouter::call_leader). After a split, the caller
/// divides its events among the new shards.
pub(super) async fn append(
    gateway: &Gateway,
    shard: ShardId,
    events: &[Event],
    can_defer: bool,
    deadline: Deadline,
) -> AppendResult {
    // A log entry has the earliest deadline of its appends, so one that has used up its time would fail the others.
    let has_time = 2 * deadline.remaining() >= Duration::from_millis(gateway.settings().write_deadline_ms);
    let bytes: usize = events.iter().map(estimate_event_bytes).sum();
    if !has_time || bytes > MAX_APPEND_BYTES || gateway.is_draining() {
        return append_alone(gateway, shard, events, deadline).await;
    }
    let class = gateway.caller_class();
    let enqueue = |linger| gateway.write_queue().push_append(class, shard, events, bytes, linger, deadline);

    // A request keeps at least half of its time for the write.
    if can_defer
        && deadline.remaining() >= 2 * LONG_LINGER
        && gateway.memory_budget().can_current_request_wait()
        && let Some(permit) = gateway.pool(class).deferred_requests.try_acquire(shard.collection)
        && let Some(result) = enqueue(Linger::Long)
    {
        exchange_slot_for(permit);
        return wait_for_result(result, deadline).await;
    }

    let unfinished = can_linger_briefly(gateway, shard).then(|| gateway.append_load().start_append());
    if unfinished.as_ref().is_some_and(|append| append.is_collection_busy)
        && let Some(result) = enqueue(Linger::Short)
    {
        return wait_for_result(result, deadline).await;
    }
    append_alone(gateway, shard, events, deadline).await
}

/// Like [`append`], but at once and in a log entry of their own.
async fn append_alone(gateway: &Gateway, shard: ShardId, events: &[Event], deadline: Deadline) -> AppendResult {
    let command = gateway.newest_metadata().append_command(events, AppendPolicy::Keep);
    let request = ShardRequest::WriteUsers { shard, command };
    let response = gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
    event_outcomes(shard, events, response)
}

/// Fails unless the response to an append has an outcome for each of its events.
pub(super) fn event_outcomes(shard: ShardId, events: &[Event], response: ShardResponse) -> AppendResult {
    match response {
        ShardResponse::WroteUsers { position, outcome: UserOutcome::Events(outcomes) }
            if outcomes.len() == events.len() =>
        {
            Ok((position, outcomes))
        }
        _ => {
            let message = format!("shard {shard} sent a response that does not match the events");
            Err(Error::new(ErrorKind::Unknown, message))
        }
    }
}

/// Waiting pays only where an entry is replicated. A traced append is sent alone, so that it keeps its spans.
fn can_linger_briefly(gateway: &Gateway, shard: ShardId) -> bool {
    if traces::is_sampled() || !gateway.write_queue().has_writer() {
        return false;
    }
    let metadata = gateway.router().cluster_metadata.borrow();
    metadata.shard(shard).is_some_and(|placement| placement.replicas.len() > 1)
}

async fn wait_for_result(result: oneshot::Receiver<AppendResult>, deadline: Deadline) -> AppendResult {
    // The writer responds by the deadline, with a more precise error, unless the node is stopping.
    match tokio::time::timeout(deadline.remaining() + LONG_LINGER, result).await {
        Ok(Ok(result)) => result,
        _ => Err(Error::new(ErrorKind::Unknown, "a queued write was interrupted; it may have been applied")),
    }
}

/// Sends the rounds for the life of the node.
pub fn run_writer(gateway: Gateway) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        gateway.write_queue().register_writer();
        futures::join!(write_short_rounds(&gateway), write_regular_rounds(&gateway), write_full_rounds(&gateway));
        Ok(())
    })
}

/// Writes everything before the node stops, as far as that is possible within a second. The gateway must be draining.
pub fn flush(gateway: &Gateway) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let write_all = async {
            // The first round may only repeat the counts that are in flight, and its events may refer to held lists.
            write_records_and_counts(gateway).await;
            futures::join!(write_records_and_counts(gateway), gateway.write_queue().wait_until_idle());
        };
        if tokio::time::timeout(FLUSH_TIMEOUT, write_all).await.is_err() {
            tracing::info!("stopping with unfinished writes; the last served lists may not be stored or counted");
        }
    })
}

/// A short round fills while the previous one is in flight, so rounds grow with the load.
fn write_short_rounds(gateway: &Gateway) -> BoxFuture<'_, ()> {
    let rounds = stream::unfold(None, move |previous_end: Option<oneshot::Receiver<()>>| async move {
        if let Some(previous_end) = previous_end {
            // Calls that take longer continue beside the next round.
            let _ = tokio::time::timeout(MAX_ROUND_WAIT, previous_end).await;
        }
        gateway.write_queue().wait_for_short_linger().await;
        tokio::time::sleep(SHORT_LINGER).await; // Lets the round fill.
        let (end_guard, end) = oneshot::channel();
        Some((end_guard, Some(end)))
    });
    Box::pin(rounds.for_each_concurrent(None, move |end_guard| async move {
        write_records(gateway, Linger::Short).await;
        drop(end_guard);
    }))
}

fn write_regular_rounds(gateway: &Gateway) -> BoxFuture<'_, ()> {
    let rounds = stream::repeat(()).then(move |()| wait_for_regular_round(gateway));
    Box::pin(rounds.for_each_concurrent(None, move |()| write_records_and_counts(gateway)))
}

fn write_full_rounds(gateway: &Gateway) -> BoxFuture<'_, ()> {
    let rounds = stream::repeat(()).then(move |()| gateway.write_queue().wait_for_full_round());
    Box::pin(rounds.for_each_concurrent(None, move |()| write_records(gateway, Linger::Long)))
}

/// Rounds follow the wall clock, so that those of all gateways can share a leader's messages and syncs.
async fn wait_for_regular_round(gateway: &Gateway) {
    let elapsed_ms = gateway.clock().now_ms().rem_euclid(LONG_LINGER.as_millis() as i64);
    tokio::time::sleep(LONG_LINGER - Duration::from_millis(elapsed_ms as u64)).await; // Lets the round fill.
}

async fn write_records_and_counts(gateway: &Gateway) {
    let mut count_writes = Vec::new();
    for (collection, batch) in gateway.served_lists().due_batches() {
        count_writes.push(write_counts(gateway, collection, batch));
    }
    futures::join!(write_records(gateway, Linger::Long), join_all(count_writes));
}

async fn write_records(gateway: &Gateway, linger: Linger) {
    let round = gateway.write_queue().take_round(linger);
    let mut event_writes = Vec::new();
    for batch in round.appends {
        event_writes.push(write_appends(gateway, batch));
    }
    let mut list_writes = Vec::new();
    for (shard, batch) in round.lists {
        list_writes.push(RecommendationStore::new(gateway).write_recommendation_batch(shard, batch));
    }
    futures::join!(join_all(event_writes), join_all(list_writes));
}

/// Writes a batch as one log entry, and responds to each append as if it had been sent alone.
async fn write_appends(gateway: &Gateway, mut batch: AppendBatch) {
    let Some((events, deadline)) = batch.take_wanted_events() else { return };
    let result = match gateway.in_collection(batch.shard.collection) {
        Ok(gateway) => append_alone(&gateway, batch.shard, &events, deadline).await,
        Err(error) => Err(error),
    };
    batch.respond(result);
}

async fn write_counts(gateway: &Gateway, collection: CollectionId, batch: ServedListBatch) {
    let number = batch.number;
    match send_counts(gateway, collection, batch).await {
        Ok(()) => gateway.served_lists().confirm(number),
        Err(error) => tracing::debug!(%error, "could not store the counts of served lists; retrying"),
    }
}

async fn send_counts(gateway: &Gateway, collection: CollectionId, batch: ServedListBatch) -> Result<()> {
    // The counts of a deleted collection are dropped with it.
    let Ok(gateway) = gateway.in_collection(collection) else { return Ok(()) };
    let shard = gateway.metadata_view()?.shard_for_slot(Keyspace::Users, Slot(0))?;
    let request = ShardRequest::WriteUsers { shard, command: UserCommand::CountServedLists(batch) };
    gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, Deadline::after(COUNT_TIMEOUT)).await?;
    Ok(())
}

//! Writes deferred events, served lists and the counts of lists in rounds.
//!
//! A log entry costs far more than a record in it, so a round has one entry for each shard and kind of record. Rounds
//! and their entries run concurrently, so a shard without a leader delays no other.

use crate::admission::slot_queue::exchange_slot_for;
use crate::data::recommendation_store::RecommendationStore;
use crate::gateway::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use crate::state::deferred_writes::{AppendBatch, DeferredAppend};
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::{SHARED_APPEND_FORMAT, SHARED_APPEND_RECEIVED_MS, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::results::ServedListBatch;
use docent_types::{CollectionId, Error, ErrorKind, Keyspace, LogPosition, Result, ShardId, Slot};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::time::Duration;

/// The longest time between two rounds. It bounds the lists and counts that a crash loses.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// It is short, because each round repeats the counts that are not confirmed.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Queues a plain append for the next round, gives up the request's slot, and returns a future of the shard's response.
/// Returns `None` if the caller must send the request itself.
pub(super) fn defer_append(
    gateway: &Gateway,
    request: &ShardRequest,
    deadline: Deadline,
) -> Option<BoxFuture<'static, Result<ShardResponse>>> {
    let ShardRequest::WriteUsers { shard, command: UserCommand::Append { events, .. } } = request else { return None };
    // A request keeps at least half of its time for the write.
    let can_wait = deadline.remaining() >= 2 * ROUND_INTERVAL && gateway.memory_budget().can_current_request_wait();
    if !can_wait || gateway.is_draining() || gateway.newest_metadata().format() < SHARED_APPEND_FORMAT {
        return None;
    }
    let class = gateway.caller_class();
    let permit = gateway.pool(class).deferred_requests.try_acquire(shard.collection)?;
    let result = gateway.deferred_writes().push_append(class, *shard, events, deadline)?;
    exchange_slot_for(permit);
    Some(Box::pin(async move {
        // The writer responds by the deadline, with a more precise error, unless the node is stopping.
        match tokio::time::timeout(deadline.remaining() + ROUND_INTERVAL, result).await {
            Ok(Ok(response)) => response,
            _ => Err(Error::new(ErrorKind::Unknown, "a deferred write was interrupted; it may have been applied")),
        }
    }))
}

/// Sends the rounds for the life of the node.
pub fn run_writer(gateway: Gateway) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        futures::join!(write_regular_rounds(&gateway), write_full_rounds(&gateway));
        Ok(())
    })
}

/// Writes everything before the node stops, as far as that is possible within a second. The gateway must be draining.
pub fn flush(gateway: &Gateway) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let write_all = async {
            // The first round may only repeat the counts that are in flight, and its events may refer to held lists.
            write_records_and_counts(gateway).await;
            futures::join!(write_records_and_counts(gateway), gateway.deferred_writes().wait_until_idle());
        };
        if tokio::time::timeout(FLUSH_TIMEOUT, write_all).await.is_err() {
            tracing::info!("stopping with unfinished writes; the last served lists may not be stored or counted");
        }
    })
}

fn write_regular_rounds(gateway: &Gateway) -> BoxFuture<'_, ()> {
    let rounds = stream::repeat(()).then(move |()| wait_for_regular_round(gateway));
    Box::pin(rounds.for_each_concurrent(None, move |()| write_records_and_counts(gateway)))
}

fn write_full_rounds(gateway: &Gateway) -> BoxFuture<'_, ()> {
    let rounds = stream::repeat(()).then(move |()| gateway.deferred_writes().wait_for_full_round());
    Box::pin(rounds.for_each_concurrent(None, move |()| write_records(gateway)))
}

/// Rounds follow the wall clock, so that those of all gateways can share a leader's messages and syncs.
async fn wait_for_regular_round(gateway: &Gateway) {
    let elapsed_ms = gateway.clock().now_ms().rem_euclid(ROUND_INTERVAL.as_millis() as i64);
    tokio::time::sleep(ROUND_INTERVAL - Duration::from_millis(elapsed_ms as u64)).await; // Lets the round fill.
}

async fn write_records_and_counts(gateway: &Gateway) {
    let mut count_writes = Vec::new();
    for (collection, batch) in gateway.served_lists().due_batches() {
        count_writes.push(write_counts(gateway, collection, batch));
    }
    futures::join!(write_records(gateway), join_all(count_writes));
}

async fn write_records(gateway: &Gateway) {
    let round = gateway.deferred_writes().take_round();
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

/// Writes a batch as one log entry, and responds to each append as if it had been sent alone. After a split, the
/// requests divide their events among the new shards themselves.
async fn write_appends(gateway: &Gateway, batch: AppendBatch) {
    let mut appends = batch.appends;
    // A write must not start after its deadline, for example when the process was paused. One whose client has left is
    // still sent, because a page may close while its events wait.
    appends.retain(|append| !append.deadline.has_passed());
    let Some(deadline) = appends.iter().map(|append| append.deadline).min() else { return };
    let events = appends.iter().flat_map(|append| &append.events).cloned().collect();
    let result = append_events(gateway, batch.shard, events, deadline).await;
    respond_to_each(appends, result);
}

/// Returns the position of the log entry, and exactly one outcome for each event.
async fn append_events(
    gateway: &Gateway,
    shard: ShardId,
    events: Vec<Event>,
    deadline: Deadline,
) -> Result<(LogPosition, Vec<EventOutcome>)> {
    let gateway = gateway.in_collection(shard.collection)?;
    let event_count = events.len();
    let command = UserCommand::Append { events, received_ms: SHARED_APPEND_RECEIVED_MS };
    let request = ShardRequest::WriteUsers { shard, command };
    match gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await {
        Ok(ShardResponse::WroteUsers { position, outcome: UserOutcome::Events(outcomes) })
            if outcomes.len() == event_count =>
        {
            Ok((position, outcomes))
        }
        other => Err(super::events::append_error(shard, other)),
    }
}

fn respond_to_each(appends: Vec<DeferredAppend>, mut result: Result<(LogPosition, Vec<EventOutcome>)>) {
    for append in appends {
        let response = match &mut result {
            Ok((position, outcomes)) => {
                let outcome = UserOutcome::Events(outcomes.drain(..append.events.len()).collect());
                Ok(ShardResponse::WroteUsers { position: *position, outcome })
            }
            Err(error) => Err(error.clone()),
        };
        // Sending fails if the client has left.
        let _ = append.result_sender.send(response);
    }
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

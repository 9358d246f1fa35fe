//! The collector, which turns the calls of Segment's and RudderStack's SDKs into events, attributes and merges.
//!
//! A request is first translated into a [`CollectorPlan`], which needs only the schema and the kind of the caller's
//! credential. The gateway then carries the plan out. An SDK either drops a whole batch or sends all of it again, so a
//! message that cannot be used is only counted, and every step is safe to repeat.
//!
//! | module | responsibility |
//! |---|---|
//! | `body` | splits a request into messages |
//! | `translate` | decides whom a message is about, and what the caller may do with it |
//! | `track` | turns a tracked event into events |
//! | `orders`, `legacy` | store the calls about orders, after and before an upgrade is finalized |
//! | `traits` | turns the traits of `identify` into attributes |
//! | `identity` | merges visitors and stores attributes |
//! | `unused` | counts what was not used in a request |
//!
//! `docent-transport` adapts keys, statuses and error bodies to the SDKs.

pub mod body;
mod identity;
mod legacy;
mod orders;
pub mod track;
pub mod traits;
pub mod translate;
pub mod unused;

use body::BodyKind;
use docent_api::collector::{CollectorResponse, UnusedReason};
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::admission::decoded_size::MAX_INLINE_DECODE_BYTES;
use docent_gateway::data::events::EventIngester;
use docent_gateway::data::events::collected::CollectedOutcome;
use docent_gateway::identity::browser::redact_error;
use docent_runtime::threads::block_in_place_if;
use docent_types::Result;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::upgrade::Feature;
use futures::future::BoxFuture;
use track::TrackedEvent;
use translate::{CollectorCaller, CollectorPlan, translate};
use unused::UnusedCounts;

/// The most memory that an event takes while it is written. The events of one message repeat its ids and its context,
/// so this can be far more than the request's size suggests.
const EVENT_MEMORY_BYTES: usize = 2 << 10;

/// The calls of Segment's and RudderStack's SDKs.
#[derive(Clone, Copy)]
pub struct CollectorHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> CollectorHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Stores what the messages in `body` say, and reports what was not used.
    ///
    /// # Errors
    /// `Invalid` if the body is not a message or a batch of them; nothing was stored then. After an overload or an
    /// outage, a part may have been stored, and it is safe to send the request again.
    pub fn collect(self, body: &'a [u8], kind: BodyKind) -> BoxFuture<'a, Result<CollectorResponse>> {
        Box::pin(async move {
            let result = self.gateway.admit(Operation::Collect, self.collect_admitted(body, kind)).await;
            if self.gateway.principal().is_browser() { result.map_err(redact_error) } else { result }
        })
    }

    async fn collect_admitted(self, body: &[u8], kind: BodyKind) -> Result<CollectorResponse> {
        let view = self.gateway.metadata_view()?;
        let schema = &view.collection.schema;
        let caller = self.collector_caller();
        let now_ms = self.gateway.arrival_ms();
        let is_long = body.len() > MAX_INLINE_DECODE_BYTES;
        let plan = block_in_place_if(is_long, || translate(body, kind, caller, schema, now_ms))?;

        // Merges come first, so that a visitor's opt-out already applies to the user's traits and events.
        let CollectorPlan { message_count, merges, trait_updates, tracked_events, mut unused } = plan;
        let (orders, tracked_events): (Vec<_>, Vec<_>) =
            tracked_events.into_iter().partition(|tracked| tracked.order_call.is_some());
        self.merge_visitors(&merges, &mut unused).await?;
        self.store_traits(&trait_updates, &mut unused).await?;
        let mut stored_count = self.store_tracked_events(&tracked_events, &mut unused).await?;
        stored_count += if view.cluster_metadata.supports(Feature::TypedOrders) {
            self.store_orders(orders, &mut unused).await?
        } else {
            self.store_orders_as_events(orders, &mut unused).await?
        };

        // A request that failed is counted when its repetition succeeds.
        metrics::counter!("docent_collector_messages_total").increment(message_count as u64);
        self.record_unused_input(&unused);
        let is_browser = self.gateway.principal().is_browser();
        Ok(CollectorResponse {
            success: true,
            stored_events: (!is_browser).then_some(stored_count),
            unused: unused.into_response(is_browser),
        })
    }

    fn collector_caller(self) -> CollectorCaller<'a> {
        match self.gateway.principal().user_token() {
            Some(token) => CollectorCaller::UserToken(&token.user_id),
            None if self.gateway.principal().is_browser() => CollectorCaller::PublishableKey,
            None => CollectorCaller::Server,
        }
    }

    /// Writes the events in batches of the usual size, and returns the number of those that are now stored.
    async fn store_tracked_events(self, tracked_events: &[TrackedEvent], unused: &mut UnusedCounts) -> Result<u64> {
        let mut stored_count = 0;
        let mut remaining = tracked_events;
        while !remaining.is_empty() {
            let (batch, rest) = split_off_batch(remaining);
            remaining = rest;
            let event_count: usize = batch.iter().map(TrackedEvent::event_count).sum();
            let _reservation = self.reserve_memory(batch).await?;

            let mut inputs = Vec::with_capacity(event_count);
            let mut message_indexes = Vec::with_capacity(event_count);
            for tracked in batch {
                inputs.extend(tracked.to_inputs());
                message_indexes.resize(inputs.len(), tracked.message_index);
            }
            let outcomes = EventIngester::new(self.gateway).ingest_collected(inputs).await?;
            for (message_index, outcome) in message_indexes.into_iter().zip(outcomes) {
                stored_count += count_outcome(outcome, 1, message_index, unused);
            }
        }
        Ok(stored_count)
    }

    async fn reserve_memory(self, batch: &[TrackedEvent]) -> Result<impl Send + use<'a>> {
        let event_count: usize = batch.iter().map(TrackedEvent::event_count).sum();
        self.gateway.memory_budget().reserve(event_count * EVENT_MEMORY_BYTES, self.gateway.write_deadline()).await
    }

    fn record_unused_input(self, unused: &UnusedCounts) {
        let now_ms = self.gateway.clock().now_ms();
        for ((reason, name), count) in unused.iter() {
            metrics::counter!("docent_collector_unused_total", "reason" => reason.name()).increment(count);
            self.gateway.recent_unused_input().lock().add(*reason, name.clone(), count, now_ms);
        }
    }
}

/// Counts `count` events that are not used, or returns that number if they are stored.
fn count_outcome(outcome: CollectedOutcome, count: usize, message_index: u32, unused: &mut UnusedCounts) -> u64 {
    let mut unused = unused.for_message(message_index);
    match outcome {
        CollectedOutcome::Stored => return count as u64,
        CollectedOutcome::Invalid(field) => unused.add_count(UnusedReason::InvalidEvent, Some(&field), count),
        CollectedOutcome::Unused(reason) => unused.add_count(reason, None, count),
    }
    0
}

/// Splits off the first messages whose events fit into one batch. One message always does.
pub fn split_off_batch(tracked_events: &[TrackedEvent]) -> (&[TrackedEvent], &[TrackedEvent]) {
    let mut event_count = 0;
    for (index, tracked) in tracked_events.iter().enumerate() {
        // An order has one entry more, for its cancellation.
        event_count += tracked.event_count() + usize::from(tracked.order_call.is_some());
        if event_count > MAX_BATCH_SIZE {
            return tracked_events.split_at(index);
        }
    }
    (tracked_events, &[])
}

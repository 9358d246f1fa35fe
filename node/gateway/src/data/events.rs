//! Ingests batches of events.
//!
//! The gateway validates each event and fills in its defaults. It then sends one Raft proposal to each user shard (more
//! if one would be too large), and finally creates stubs for items that it has not seen before. Each event has its own
//! outcome, and a rejected event has no side effects.
//!
//! | module | responsibility |
//! |---|---|
//! | `input`, `outcome`, `json` | what a client sends, and what it is told |
//! | `convert`, `guests` | defaults, pseudonyms and validation |
//! | `browser`, `collected`, `impressions` | the events of browsers and of the collector, and the seen items of lists |
//! | `orders` | typed orders |
//! | `order_owners`, `order_visitors` | one owner for each order, and the merge of the visitor who placed it |
//! | `guest_orders` | the orders of guests whose visitor or session is merged |
//! | `append`, `proposal` | the rounds in which events reach their shards, and one log entry of them |
//! | `legacy` | the second round of some events, and orders as loose lines, until an upgrade is finalized |
//! | `stubs` | the items that only events name |

mod append;
mod browser;
pub mod collected;
mod convert;
mod guest_orders;
mod guests;
mod impressions;
mod input;
mod json;
mod legacy;
mod order_owners;
mod order_visitors;
pub mod orders;
mod outcome;
mod proposal;
mod stubs;

pub use input::EventInput;
pub use outcome::{EventResult, IngestOutcome, IngestResponse};

use crate::data::products::replace_with_variants;
use crate::data::warnings::FlaggedEvents;
use crate::gateway::Gateway;
use crate::routing::batch;
use crate::state::freshness::SampledWrite;
use convert::EventConverter;
use docent_api::operations::Operation;
use docent_runtime::Deadline;
use docent_types::append::{AppendPolicy, BatchAttempt};
use docent_types::checkout::EventSender;
use docent_types::event::Event;
use docent_types::experiment::{DEFAULT_REFUND_TYPES, ORDER_ID_KEY};
use docent_types::retention::EventRetention;
use docent_types::{Error, ErrorKind, ItemId, Result};
use futures::future::BoxFuture;
use outcome::{IndexedResults, fail_all, failed_result, whole_batch_error};
use std::mem::discriminant;

/// Events, each with its index in the client's batch.
type IndexedEvents = Vec<(usize, Event)>;

fn append_policy(should_replace: bool) -> AppendPolicy {
    if should_replace { AppendPolicy::Replace } else { AppendPolicy::Keep }
}

/// Validates and stores events, whether a client, an upload or the collector sent them.
#[derive(Clone, Copy)]
pub struct EventIngester<'a> {
    gateway: &'a Gateway,
    can_defer: bool,
    attempt: Option<BatchAttempt>,
}

impl<'a> EventIngester<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway, can_defer: false, attempt: None }
    }

    /// Sets whether events may wait up to a second to share a log entry. Their results still follow the commit.
    #[must_use]
    pub fn with_deferral(self, can_defer: bool) -> Self {
        Self { can_defer, ..self }
    }

    /// Names the client's batch. A retry with the same key and events gets the outcomes of the first attempt, through
    /// any node, for as long as the shards remember them, also after a split and for aliases.
    #[must_use]
    pub fn with_batch_key(self, key: u64) -> Self {
        Self { attempt: Some(BatchAttempt { batch_key: key, id: self.gateway.id_generator().next_u64() }), ..self }
    }

    /// Ingests a batch of events.
    ///
    /// An event whose id is already stored is a duplicate. With `should_replace`, it replaces the stored event if its
    /// item, type, value or time differs. Stricter rules apply to browsers, which get no results.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 events. `Overloaded` or `Unavailable` if every event failed that way, in which
    /// case nothing was stored.
    pub fn ingest_events(self, inputs: Vec<EventInput>, should_replace: bool) -> BoxFuture<'a, Result<IngestResponse>> {
        Box::pin(async move {
            let policy = append_policy(should_replace);
            if self.gateway.principal().is_browser() {
                return self.gateway.admit(Operation::IngestEvents, self.ingest_from_browser(inputs, policy)).await;
            }
            self.gateway.admit(Operation::IngestEvents, self.ingest_admitted(inputs, policy)).await
        })
    }

    /// Ingests the events of an export. The export's users and items must have been imported first.
    ///
    /// # Errors
    /// The same as [`EventIngester::ingest_events`].
    pub fn import_events(self, inputs: Vec<EventInput>) -> BoxFuture<'a, Result<IngestResponse>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::OverrideConsent)?;
            self.gateway.admit(Operation::ImportEvents, self.ingest_admitted(inputs, AppendPolicy::FromExport)).await
        })
    }

    async fn ingest_admitted(self, inputs: Vec<EventInput>, policy: AppendPolicy) -> Result<IngestResponse> {
        batch::check_size("events", inputs.len())?;
        let view = self.gateway.metadata_view()?;
        let schema = &view.collection.schema;
        let deadline = self.gateway.write_deadline();
        let now_ms = self.gateway.arrival_ms();

        let mut results: Vec<Option<EventResult>> = vec![None; inputs.len()];
        let mut valid_events = IndexedEvents::with_capacity(inputs.len());
        let retention = EventRetention::from_schema(schema);
        let mut converter = EventConverter::new(self.gateway, &view, now_ms);
        converter.is_from_export = policy == AppendPolicy::FromExport;
        for (batch_index, input) in inputs.into_iter().enumerate() {
            match converter.convert(input) {
                Ok(event) if retention.is_expired(&event.event_type, event.timestamp_ms, now_ms) => {
                    results[batch_index] = Some(EventResult { outcome: IngestOutcome::Expired, log_position: None });
                }
                Ok(event) => valid_events.push((batch_index, event)),
                Err(error) => results[batch_index] = Some(failed_result(batch_index, error)),
            }
        }

        if policy != AppendPolicy::FromExport {
            self.replace_product_ids(&mut valid_events, deadline).await;
        }

        self.gateway.report_sales(&valid_events, EventSender::Backend).await;
        let flagged_events = FlaggedEvents::from_events(schema, &valid_events);
        for event_type in flagged_events.undeclared_types() {
            self.gateway.record_undeclared_type(event_type);
        }

        let import = valid_events.first().and_then(|(_, event)| event.import);
        if let Some(import) = import {
            self.gateway.known_items().clear_for_new_import(import);
        }
        let mut new_items: Vec<(usize, ItemId)> = Vec::new();
        for (batch_index, event) in self.events_of_new_items(&valid_events) {
            if policy != AppendPolicy::Replace || !event.is_line_removal() {
                new_items.push((*batch_index, event.item_id.clone()));
            }
        }
        if policy == AppendPolicy::FromExport {
            let item_ids = new_items.drain(..).map(|(_, item_id)| item_id).collect();
            self.create_tombstones(item_ids, deadline).await?;
        }

        let freshness_sample = valid_events.last().map(|(batch_index, event)| (*batch_index, event.user_id.clone()));
        for (batch_index, result) in self.append_with_one_owner(valid_events, policy, deadline).await? {
            results[batch_index] = Some(result);
        }
        let Some(results) = results.into_iter().collect::<Option<Vec<EventResult>>>() else {
            return Err(Error::new(ErrorKind::Internal, "an event of the batch has no result"));
        };
        new_items.retain(|(batch_index, _)| results[*batch_index].outcome == IngestOutcome::Accepted);
        if !new_items.is_empty() {
            let item_ids = new_items.into_iter().map(|(_, item_id)| item_id).collect();
            self.create_stubs(item_ids, import.is_some(), deadline).await;
        }
        for run in results.chunk_by(|a, b| discriminant(&a.outcome) == discriminant(&b.outcome)) {
            metrics::counter!("docent_events_total", "outcome" => run[0].outcome.name()).increment(run.len() as u64);
        }
        let stored_count = results.iter().filter(|result| result.outcome == IngestOutcome::Accepted).count();
        self.gateway.traffic().record_stored_events(stored_count);
        if let Some((batch_index, user_id)) = freshness_sample
            && results[batch_index].outcome == IngestOutcome::Accepted
        {
            self.gateway.sample_freshness(SampledWrite::Event(user_id));
        }

        if let Some(error) = whole_batch_error(&results) {
            return Err(error);
        }
        let mut warnings = flagged_events.to_warnings(schema, &results);
        converter.add_placeholder_warnings(&mut warnings);
        Ok(IngestResponse { results, warnings })
    }

    /// Moves the events that name a product to one of its variants. Those of a sale keep their item, because its other
    /// copies and its refunds must find it whatever has become of the catalog. So do those of a list, which is signed.
    async fn replace_product_ids(self, events: &mut IndexedEvents, deadline: Deadline) {
        let schema = self.gateway.current_schema();
        if schema.product_attribute.is_none() {
            return;
        }
        let mut item_ids = Vec::new();
        for (_, event) in events {
            let is_of_sale = event.context.contains_key(ORDER_ID_KEY)
                || schema.is_purchase(&event.event_type)
                || DEFAULT_REFUND_TYPES.contains(&&*event.event_type);
            if !is_of_sale && event.recommendation_id.is_none() {
                item_ids.push(&mut event.item_id);
            }
        }
        Box::pin(replace_with_variants(self.gateway, item_ids, deadline)).await;
    }
}

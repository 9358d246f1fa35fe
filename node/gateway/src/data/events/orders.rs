//! Ingests batches of typed orders.
//!
//! The gateway validates each order and gives it one owner, whose shard settles it with what is stored. It then creates
//! stubs for new items, and merges the visitors who have placed orders. An invalid line rejects its whole order.

mod convert;
mod write;

use super::order_owners::{
    MAX_MOVE_ROUNDS, OrderClaim, OwnerPlan, Ownership, changed_owner_error, finish_second_search,
};
use super::order_visitors::VisitorOrder;
use super::{EventIngester, IngestOutcome};
use crate::data::recommendation_store::RecommendationStore;
use crate::routing::batch;
use crate::routing::splits::retry_after_splits;
use crate::state::freshness::SampledWrite;
use convert::OrderConverter;
use docent_api::operations::Operation;
use docent_proto::v1;
use docent_runtime::Deadline;
use docent_types::event::EventOutcome;
use docent_types::order::{Order, OrderChange, OrderOutcome, OrderStatus, OrderTime};
use docent_types::order_line::UNKNOWN_PRODUCT_ID;
use docent_types::retention::EventRetention;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, Result, UserId};
use futures::future::BoxFuture;

/// The outcomes of orders that are stored.
pub const ADDED: &str = "added";
pub const CHANGED: &str = "changed";
pub const UNCHANGED: &str = "unchanged";

/// A valid order, and what is known about it so far.
#[derive(Clone)]
struct BatchOrder {
    batch_index: usize,
    order: Order,
    /// The owner that the reading names. That of `order` is the one under whom it is stored.
    claimant: UserId,
    ownership: Ownership,
}

fn is_checkout(orders: &[BatchOrder]) -> bool {
    orders.iter().all(|entry| entry.order.is_report)
}

impl<'a> EventIngester<'a> {
    /// Ingests a batch of orders. With `is_dry_run`, it stores nothing and says what would happen.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 orders, or lines and refunds. After any other error some orders may have been
    /// stored, and it is safe to send all of them again.
    pub fn ingest_orders(
        self,
        orders: Vec<v1::Order>,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<v1::IngestOrdersResponse>> {
        self.gateway.admit(Operation::IngestOrders, self.ingest_admitted_orders(orders, is_dry_run))
    }

    /// Like [`Self::ingest_orders`], within a backend's request that is admitted.
    pub fn ingest_admitted_orders(
        self,
        orders: Vec<v1::Order>,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<v1::IngestOrdersResponse>> {
        Box::pin(self.ingest_order_batch(orders, is_dry_run))
    }

    async fn ingest_order_batch(self, inputs: Vec<v1::Order>, is_dry_run: bool) -> Result<v1::IngestOrdersResponse> {
        batch::check_size("orders", inputs.len())?;
        batch::check_size("lines", inputs.iter().map(|order| order.lines.len() + order.refunds.len()).sum())?;
        let view = self.gateway.metadata_view()?;
        let deadline = self.gateway.write_deadline();
        let now_ms = self.gateway.arrival_ms();

        let mut results = vec![v1::OrderResult::default(); inputs.len()];
        let mut orders = Vec::with_capacity(inputs.len());
        let mut visitors = Vec::new();
        let retention = EventRetention::from_schema(&view.collection.schema);
        let mut converter = OrderConverter::new(self.gateway, &view, now_ms)?;
        for (batch_index, input) in inputs.into_iter().enumerate() {
            if converter.has_customer(&input) {
                visitors.extend(VisitorOrder::from_recent(batch_index, &input, now_ms));
            }
            match converter.convert(input) {
                Ok(order) if is_expired(&order, &retention, now_ms) => {
                    results[batch_index].outcome = IngestOutcome::Expired.name().to_owned();
                }
                Ok(order) => {
                    let claimant = order.owner.clone();
                    orders.push(BatchOrder { batch_index, order, claimant, ownership: Ownership::Stays });
                }
                Err(error) => results[batch_index] = failed_result(batch_index, error),
            }
        }

        self.divert_guest_orders(orders.iter_mut().map(|entry| &mut entry.order).collect(), deadline).await?;
        let plan = self.assign_owners(&mut orders, is_dry_run, deadline).await?;
        let (written, ()) = futures::join!(
            self.write_owned_orders(&orders, is_dry_run, deadline),
            self.register_late(plan.hints, deadline)
        );
        let outcomes = written?;
        if !is_dry_run && !plan.has_search_failed {
            let settled = Box::pin(self.settle_written_orders(&mut orders, &outcomes, deadline)).await;
            finish_second_search(settled, is_checkout(&orders))?;
        }
        if !is_dry_run {
            self.follow_up(&orders, &outcomes, deadline).await;
        }
        for (order, outcome) in orders.iter().zip(outcomes) {
            results[order.batch_index] = to_result(order, outcome);
        }
        let mut warnings = Vec::new();
        if !is_dry_run {
            warnings.extend(self.merge_order_visitors(visitors, &mut results, deadline).await);
        }
        Ok(v1::IngestOrdersResponse { results, warnings })
    }

    /// Gives each order its owner, and returns a plan with the hints that are still to be written.
    async fn assign_owners(self, orders: &mut [BatchOrder], is_dry_run: bool, deadline: Deadline) -> Result<OwnerPlan> {
        let claims = Vec::from_iter(orders.iter().filter_map(|entry| OrderClaim::from_order(&entry.order)));
        let mut plan = if is_dry_run {
            let mut plan = self.plan_owners(&claims, deadline).await?;
            plan.hints.clear();
            plan
        } else {
            self.settle_owners(&claims, is_checkout(orders), deadline).await?
        };
        let numbered = orders.iter_mut().filter(|entry| entry.order.number.is_some());
        for (entry, ownership) in numbered.zip(plan.owners.drain(..)) {
            entry.claimant.clone_from(&entry.order.owner);
            if let Ownership::Other(owner) = &ownership {
                entry.order.owner = owner.clone();
            }
            entry.ownership = ownership;
        }
        Ok(plan)
    }

    /// Joins changed orders with those that other requests have written meanwhile. Their readings are then written
    /// again, so that the result is as if they had come last.
    async fn settle_written_orders(
        self,
        orders: &mut [BatchOrder],
        outcomes: &[Result<OrderOutcome>],
        deadline: Deadline,
    ) -> Result<()> {
        let is_checkout = is_checkout(orders);
        let is_changed = |outcome: &Result<OrderOutcome>| {
            outcome.as_ref().is_ok_and(|outcome| outcome.change != OrderChange::Unchanged)
        };
        let mut numbered = Vec::from_iter(orders.iter_mut().zip(outcomes.iter().map(is_changed)));
        numbered.retain(|(entry, _)| entry.order.number.is_some());
        for _ in 0..MAX_MOVE_ROUNDS {
            if !numbered.iter().any(|(_, is_written)| *is_written) {
                return Ok(());
            }
            let claims = Vec::from_iter(numbered.iter().filter_map(|(entry, is_written)| {
                Some(OrderClaim::from_order(&entry.order)?.after_write(&entry.claimant, *is_written))
            }));
            let plan = self.settle_owners(&claims, is_checkout, deadline).await?;
            let mut rewritten = Vec::new();
            for (index, ((entry, is_written), ownership)) in numbered.iter_mut().zip(plan.owners).enumerate() {
                let is_moved = plan.moved_claims.contains(&index);
                let owner = match &ownership {
                    Ownership::Other(owner) => owner.clone(),
                    _ if is_moved => entry.claimant.clone(),
                    _ => entry.order.owner.clone(),
                };
                *is_written = is_moved || owner != entry.order.owner;
                if *is_written {
                    entry.order.owner = owner;
                    rewritten.push(BatchOrder { ownership, ..entry.clone() });
                }
            }
            for outcome in self.write_owned_orders(&rewritten, false, deadline).await? {
                outcome?;
            }
        }
        if numbered.iter().any(|(_, is_written)| *is_written) { Err(changed_owner_error()) } else { Ok(()) }
    }

    /// Returns the outcome of each order.
    async fn write_owned_orders(
        self,
        orders: &[BatchOrder],
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<Vec<Result<OrderOutcome>>> {
        let mut owned = Vec::with_capacity(orders.len());
        let mut erased = Vec::new();
        for entry in orders {
            match &entry.ownership {
                Ownership::Erased(holders) => erased.extend(holders.iter().map(|holder| (*holder, &entry.order))),
                _ => owned.push(&entry.order),
            }
        }
        let written = if self.gateway.newest_metadata().supports(Feature::TypedOrders) {
            if !is_dry_run {
                retry_after_splits(|| self.correct_erased_orders(&erased, deadline)).await?;
            }
            self.write_orders(&owned, is_dry_run, deadline).await?.into_iter().map(|order| order.outcome).collect()
        } else {
            self.write_orders_as_lines(&owned, is_dry_run, deadline).await?
        };
        let mut written = written.into_iter();
        let outcomes = orders.iter().filter_map(|entry| match entry.ownership {
            Ownership::Erased(_) => {
                Some(Ok(OrderOutcome { refusal: Some(EventOutcome::Erased), ..OrderOutcome::default() }))
            }
            _ => written.next(),
        });
        Ok(outcomes.collect())
    }

    /// Does for the stored lines what follows any stored event.
    async fn follow_up(self, orders: &[BatchOrder], outcomes: &[Result<OrderOutcome>], deadline: Deadline) {
        let mut item_ids: Vec<&ItemId> = Vec::new();
        let mut stored_count = 0;
        let mut latest_stored = None;
        for (BatchOrder { order, .. }, outcome) in orders.iter().zip(outcomes) {
            let Ok(OrderOutcome { events, .. }) = outcome else { continue };
            let lines = order.lines.iter().map(|line| (Some(&line.item_id), line.status));
            let refunds = order.refunds.iter().map(|refund| (refund.item_id.as_ref(), refund.status));
            for ((item_id, status), outcome) in lines.chain(refunds).zip(events) {
                if *outcome == EventOutcome::Accepted && ![status, order.status].contains(&OrderStatus::Removed) {
                    item_ids.extend(item_id.filter(|item_id| item_id.as_str() != UNKNOWN_PRODUCT_ID));
                    stored_count += 1;
                    latest_stored = Some(order);
                }
            }
            if !events.is_empty() && order.lines.iter().any(|line| line.recommendation_id.is_some()) {
                self.store_lists_of(order, events);
            }
        }
        let Some(latest_stored) = latest_stored else { return };
        if let Some(import) = latest_stored.import {
            self.gateway.known_items().clear_for_new_import(import);
        }
        let is_known = self.gateway.known_items().contains_each(item_ids.iter().copied());
        let new_ids = item_ids.into_iter().zip(is_known).filter(|(_, is_known)| !is_known);
        let new_ids = Vec::from_iter(new_ids.map(|(item_id, _)| item_id.clone()));
        self.create_stubs(new_ids, latest_stored.import.is_some(), deadline).await;
        metrics::counter!("docent_events_total", "outcome" => IngestOutcome::Accepted.name())
            .increment(stored_count as u64);
        self.gateway.traffic().record_stored_events(stored_count);
        self.gateway.sample_freshness(SampledWrite::Event(latest_stored.owner.clone()));
        self.gateway.report_orders(latest_stored.import).await;
    }

    /// Stores the lists that the order's stored lines refer to, if a gateway still holds them.
    fn store_lists_of(self, order: &Order, outcomes: &[EventOutcome]) {
        let Ok(shard) = self.gateway.metadata_view().and_then(|view| view.user_shard(&order.owner)) else { return };
        for (event, outcome) in order.to_events().iter().flatten().zip(outcomes) {
            if matches!(outcome, EventOutcome::Accepted | EventOutcome::Duplicate) {
                RecommendationStore::new(self.gateway).store_referenced_list(shard, event);
            }
        }
    }
}

fn is_expired(order: &Order, retention: &EventRetention, now_ms: i64) -> bool {
    let is_dated = !matches!(order.time, OrderTime::Unknown(_));
    let event_type = order.event_type.as_deref().unwrap_or("purchase");
    is_dated && !order.lines.is_empty() && retention.is_expired(event_type, order.time.timestamp_ms(), now_ms)
}

pub(super) fn failed_result(batch_index: usize, error: Error) -> v1::OrderResult {
    let outcome = if error.kind == ErrorKind::Unknown { "unknown" } else { "rejected" };
    let error = error.with_field_prefix(&format!("orders[{batch_index}]"));
    v1::OrderResult { outcome: outcome.to_owned(), error: Some(error.into()), ..v1::OrderResult::default() }
}

fn to_result(entry: &BatchOrder, outcome: Result<OrderOutcome>) -> v1::OrderResult {
    let outcome = match outcome {
        Ok(OrderOutcome { refusal: Some(EventOutcome::Rejected(error)), .. }) | Err(error) => {
            return failed_result(entry.batch_index, error);
        }
        Ok(outcome) => outcome,
    };
    let is_moved = matches!(entry.ownership, Ownership::Moved);
    let name = match (outcome.refusal, outcome.change) {
        (Some(refusal), _) => IngestOutcome::from(refusal).name(),
        _ if is_moved => CHANGED,
        (None, OrderChange::Added) => ADDED,
        (None, OrderChange::Changed) => CHANGED,
        (None, OrderChange::Unchanged) => UNCHANGED,
    };
    let count = |wanted: EventOutcome| outcome.events.iter().filter(|outcome| **outcome == wanted).count() as u32;
    let accepted_count = count(EventOutcome::Accepted);
    let duplicate_count = count(EventOutcome::Duplicate);
    // The shard has just received the moved lines, but for the client their owner has changed.
    let moved_count = if is_moved { duplicate_count } else { 0 };
    v1::OrderResult {
        outcome: name.to_owned(),
        error: None,
        accepted_lines: accepted_count + moved_count,
        duplicate_lines: duplicate_count - moved_count,
        removed_lines: outcome.removed_count,
        is_moved,
        was_legacy_sale: outcome.was_legacy_sale,
    }
}

//! Stores a server's calls about orders as typed orders.

use super::CollectorHandlers;
use super::track::{OrderCall, TrackedEvent};
use super::unused::UnusedCounts;
use crate::order_reader::{OrderReader, counts, is_line, is_refund};
use docent_api::collector::UnusedReason;
use docent_gateway::data::events::EventIngester;
use docent_gateway::data::events::collected::CollectedOutcome;
use docent_gateway::data::events::orders::{ADDED, CHANGED};
use docent_types::event::Event;
use docent_types::id::user_or_visitor;
use docent_types::{Result, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;

impl CollectorHandlers<'_> {
    /// Returns the number of the lines and refunds that are now stored.
    pub(super) async fn store_orders(self, calls: Vec<TrackedEvent>, unused: &mut UnusedCounts) -> Result<u64> {
        let mut stored_count = 0;
        let mut batch = Vec::new();
        let mut users_by_order = BTreeMap::new();
        for call in calls {
            let is_update = call.order_call == Some(OrderCall::Updated);
            // Only an order that is stored can be found under another user.
            let buyer = users_by_order.insert(call.shared.session_id.clone(), call.user_id().to_owned());
            let has_other_user = buyer.is_some_and(|buyer| buyer != call.user_id());
            if is_update || (has_other_user && call.order_call != Some(OrderCall::Completed)) {
                stored_count += self.write_orders(&std::mem::take(&mut batch), unused).await?;
            }
            // A checkout also updates orders that are never completed, and a shop those that it has cancelled.
            if is_update && !self.is_completed(&call).await? {
                unused.for_message(call.message_index).add(UnusedReason::UnknownOrder);
                continue;
            }
            batch.push(call);
        }
        Ok(stored_count + self.write_orders(&batch, unused).await?)
    }

    /// Returns true if the call's user has its order as a sale, or another user has it.
    async fn is_completed(self, call: &TrackedEvent) -> Result<bool> {
        let mut lines = self.read_order(call).await?;
        lines.retain(|event| counts(event) && is_line(event));
        if !lines.is_empty() {
            return Ok(!lines.iter().all(is_refund));
        }
        let order = call.to_order(self.gateway.arrival_ms(), String::new);
        let preview = EventIngester::new(self.gateway).ingest_admitted_orders(vec![order], true).await?;
        Ok(preview.results.iter().all(|result| result.outcome != ADDED))
    }

    async fn write_orders(self, mut calls: &[TrackedEvent], unused: &mut UnusedCounts) -> Result<u64> {
        let ingester = EventIngester::new(self.gateway);
        let mut stored_count = 0;
        while !calls.is_empty() {
            let (batch, rest) = super::split_off_batch(calls);
            calls = rest;
            let _reservation = self.reserve_memory(batch).await?;
            let now_ms = self.gateway.arrival_ms();
            let orders = batch.iter().map(|call| call.to_order(now_ms, || self.gateway.id_generator().next_id()));
            let response = ingester.ingest_admitted_orders(orders.collect(), false).await?;
            for (call, result) in batch.iter().zip(response.results) {
                let may_lack_order = call.event_count() == 0 && result.outcome != CHANGED;
                let is_new = result.outcome == ADDED;
                let outcome = ingester.to_collected_order_outcome(result)?;
                let is_stored = outcome == CollectedOutcome::Stored;
                if is_stored && may_lack_order && (is_new || !self.read_order(call).await?.iter().any(is_line)) {
                    unused.for_message(call.message_index).add(UnusedReason::UnknownOrder);
                } else {
                    stored_count +=
                        super::count_outcome(outcome, call.event_count().max(1), call.message_index, unused);
                }
            }
        }
        Ok(stored_count)
    }

    /// Returns what the user of a call has of its order.
    pub(super) async fn read_order(self, call: &TrackedEvent) -> Result<Vec<Event>> {
        let Some((user_id, number)) = self.identify_order(call) else { return Ok(Vec::new()) };
        OrderReader::new(self.gateway).read_events(user_id, &number).await
    }

    /// Returns the pseudonyms of a call's user and order, or `None` if an id is invalid.
    pub(super) fn identify_order(self, call: &TrackedEvent) -> Option<(UserId, Arc<str>)> {
        let mut ids = self.gateway.id_translator();
        let is_by_guest = self.gateway.current_schema().is_guest_id(call.user_id());
        let customer = (!is_by_guest).then(|| call.user_id().to_owned());
        let owner = user_or_visitor(customer, call.session_id()).ok()??;
        Some((ids.identify_user(&owner).ok()?, ids.pseudonymize_session_id(call.session_id()?).ok()?))
    }
}

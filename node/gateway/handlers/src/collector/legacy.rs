//! The calls about orders as loose events, until an upgrade from format 35 is finalized.
//!
//! A refund may name only its order. Its items are then those of the user's stored purchases.

use super::CollectorHandlers;
use super::track::{MAX_PRODUCTS, OrderCall, TrackedEvent};
use super::unused::UnusedCounts;
use crate::order_reader::is_refund;
use docent_api::collector::UnusedReason;
use docent_gateway::data::merge::{ClusterUserShards, protocol};
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::order_line::OrderSource;
use docent_types::{Result, UserId};
use std::collections::BTreeMap;

impl CollectorHandlers<'_> {
    /// Returns the number of the events that are now stored.
    pub(super) async fn store_orders_as_events(
        self,
        calls: Vec<TrackedEvent>,
        unused: &mut UnusedCounts,
    ) -> Result<u64> {
        let mut with_items = Vec::new();
        let mut refunds = Vec::new();
        for mut call in calls {
            call.shared.context.extend(OrderSource::Collector.context_entry());
            if call.order_call == Some(OrderCall::Updated) {
                unused.for_message(call.message_index).add_named(UnusedReason::IgnoredEvent, "Order Updated");
            } else if call.event_count() > 0 {
                with_items.push(call);
            } else {
                refunds.push(call);
            }
        }
        let mut stored_count = self.store_tracked_events(&with_items, unused).await?;
        for refund in refunds {
            let mut purchases = self.read_order(&refund).await?;
            purchases.retain(|event| !is_refund(event));
            purchases.truncate(MAX_PRODUCTS);
            if purchases.is_empty() {
                self.store_early_refund(&refund).await?;
                unused.for_message(refund.message_index).add(UnusedReason::UnknownOrder);
            }
            let purchases = share_refund(purchases, refund.refunded_amount);
            stored_count += self.store_tracked_events(&[refund.with_items_of(purchases)], unused).await?;
        }
        Ok(stored_count)
    }

    /// Records the refund of an order that may still arrive, so that it does not count then.
    async fn store_early_refund(self, refund: &TrackedEvent) -> Result<()> {
        let Some((user_id, order_id)) = self.identify_order(refund) else { return Ok(()) };
        let timestamp_ms = refund.shared.timestamp_ms.unwrap_or_else(|| self.gateway.arrival_ms());
        let command_for = |target: &UserId| {
            let session_id = order_id.to_string();
            Ok(UserCommand::RefundOrder { user_id: target.clone(), session_id, timestamp_ms })
        };
        let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
        protocol::write_to_person(&shards, &user_id, &command_for).await?;
        Ok(())
    }
}

/// Gives each purchase the value that is refunded of it. An amount below the order's is shared in proportion to prices.
fn share_refund(mut purchases: Vec<Event>, amount: Option<f64>) -> Vec<Event> {
    let Some(amount) = amount.filter(|amount| *amount > 0.0) else { return purchases };
    // An order that has come in several ways is stored several times, and only its most complete copy is used.
    let mut totals: BTreeMap<OrderSource, f64> = BTreeMap::new();
    for purchase in &purchases {
        *totals.entry(purchase.order_source()).or_default() += f64::from(purchase.value.unwrap_or(0.0).max(0.0));
    }
    // What a page claims must not decide what the shop has refunded.
    if totals.len() > 1 {
        totals.remove(&OrderSource::Browser);
    }
    let Some((source, total)) = totals.into_iter().max_by(|a, b| a.1.total_cmp(&b.1)) else { return purchases };
    if amount < total {
        purchases.retain(|purchase| purchase.order_source() == source && purchase.value > Some(0.0));
        for purchase in &mut purchases {
            purchase.value = purchase.value.map(|value| (f64::from(value) * amount / total) as f32);
        }
    }
    purchases
}

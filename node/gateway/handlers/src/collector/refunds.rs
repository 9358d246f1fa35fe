//! Refunds and cancellations of a whole order. Segment's specification lets them name only the order, so their items
//! are those of the user's stored purchases that have the order as their session.

use super::CollectorHandlers;
use super::track::{MAX_PRODUCTS, TrackedEvent};
use super::unused::UnusedCounts;
use crate::event_mappings::is_purchase_type;
use docent_api::collector::UnusedReason;
use docent_gateway::data::merge::{ClusterUserShards, protocol};
use docent_gateway::data::users::UserAccess;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::id::user_or_visitor;
use docent_types::order_line::OrderSource;
use docent_types::schema::Schema;
use docent_types::{Result, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of events that are read at a time.
const PAGE_EVENTS: u32 = 2_000;
/// The most pages that are searched for an order. A search that timed out would make the SDK repeat its whole batch in
/// vain.
const MAX_PAGES: usize = 25;

impl CollectorHandlers<'_> {
    /// Stores an event for each purchase of each refunded order, and returns the number of those that are now stored.
    pub(super) async fn store_order_refunds(
        self,
        refunds: Vec<TrackedEvent>,
        schema: &Schema,
        unused: &mut UnusedCounts,
    ) -> Result<u64> {
        let mut stored_count = 0;
        for refund in refunds {
            let purchases = self.find_purchases(&refund, schema).await?;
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
        let timestamp_ms = refund.timestamp_ms().unwrap_or_else(|| self.gateway.arrival_ms());
        let command_for = |target: &UserId| {
            let session_id = order_id.to_string();
            Ok(UserCommand::RefundOrder { user_id: target.clone(), session_id, timestamp_ms })
        };
        let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
        protocol::write_to_person(&shards, &user_id, &command_for).await?;
        Ok(())
    }

    /// Returns the pseudonyms of a refund's user and order, or `None` if an id is invalid.
    fn identify_order(self, refund: &TrackedEvent) -> Option<(UserId, Arc<str>)> {
        let mut ids = self.gateway.id_translator();
        let is_by_guest = self.gateway.current_schema().is_guest_id(refund.user_id());
        let customer = (!is_by_guest).then(|| refund.user_id().to_owned());
        let owner = user_or_visitor(customer, refund.session_id()).ok()??;
        let user_id = ids.identify_user(&owner).ok()?;
        let order_id = ids.pseudonymize_session_id(refund.session_id()?).ok()?;
        Some((user_id, order_id))
    }

    /// Returns the purchases of the order that `refund` names, in an order that is the same for each repetition.
    async fn find_purchases(self, refund: &TrackedEvent, schema: &Schema) -> Result<Vec<Event>> {
        let Some((user_id, order_id)) = self.identify_order(refund) else { return Ok(Vec::new()) };
        let deadline = self.gateway.write_deadline();
        let link = protocol::resolve_alias(&ClusterUserShards::new(self.gateway, deadline), &user_id).await?;
        let user_id = link.map_or(user_id, |link| link.account);

        let mut purchases = Vec::new();
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let (mut events, next) =
                UserAccess::new(self.gateway).read_events(&user_id, after, PAGE_EVENTS, deadline).await?;
            events.retain(|event| {
                let order_session = event.order().and_then(|line| line.order_session.as_deref());
                order_session == Some(&*order_id) || event.session_id.as_ref() == Some(&order_id)
            });
            events.retain(|event| is_purchase_type(schema, &event.event_type));
            purchases.append(&mut events);
            if next.is_none() || purchases.len() >= MAX_PRODUCTS {
                break;
            }
            after = next;
        }
        purchases.truncate(MAX_PRODUCTS);
        Ok(purchases)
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

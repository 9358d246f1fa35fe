//! Refunds and cancellations of a whole order. Segment's specification lets them name only the order, so their items
//! are those of the user's stored purchases that have the order as their session.

use super::CollectorHandlers;
use super::track::{MAX_PRODUCTS, TrackedEvent};
use super::unused::UnusedCounts;
use crate::event_mappings::is_purchase_type;
use docent_api::collector::UnusedReason;
use docent_gateway::data::merge::{ClusterUserShards, protocol};
use docent_gateway::data::users::UserAccess;
use docent_types::Result;
use docent_types::event::Event;
use docent_types::schema::Schema;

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
                unused.for_message(refund.message_index).add(UnusedReason::UnknownOrder);
            }
            stored_count += self.store_tracked_events(&[refund.with_items_of(purchases)], unused).await?;
        }
        Ok(stored_count)
    }

    /// Returns the purchases of the order that `refund` names, in an order that is the same for each repetition.
    async fn find_purchases(self, refund: &TrackedEvent, schema: &Schema) -> Result<Vec<Event>> {
        let mut ids = self.gateway.id_translator();
        let order_id = refund.session_id().unwrap_or_default();
        let (Ok(user_id), Ok(order_id)) = (ids.identify_user(refund.user_id()), ids.pseudonymize_session_id(order_id))
        else {
            return Ok(Vec::new());
        };
        let deadline = self.gateway.write_deadline();
        let link = protocol::resolve_alias(&ClusterUserShards::new(self.gateway, deadline), &user_id).await?;
        let user_id = link.map_or(user_id, |link| link.account);

        let mut purchases = Vec::new();
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let (mut events, next) =
                UserAccess::new(self.gateway).read_events(&user_id, after, PAGE_EVENTS, deadline).await?;
            events.retain(|event| event.session_id.as_ref() == Some(&order_id));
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

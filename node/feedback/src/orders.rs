//! The order that a purchase or a refund belongs to.

use crate::attribution::{AttributableEvent, EventRole};
use docent_shard::layout::record::EventRecord;
use docent_shard::users::order_lines::find_time;
use docent_shard::{StateView, UserShard};
use docent_types::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
use docent_types::order_line::ORDERED_MS_KEY;
use docent_types::{Result, UserId};

/// What an event says about its order.
#[derive(Clone, Debug, Default)]
pub(crate) struct OrderReference {
    pub(crate) order_id: Option<String>,
    /// The session, which is the order for the collector and for many backends, but may also be a visit.
    pub(crate) session_id: Option<String>,
    /// True if the event certainly names an order.
    pub(crate) is_explicit: bool,
    /// For a cancelled line, the time of its order in milliseconds since 1970.
    pub(crate) ordered_ms: Option<i64>,
}

impl OrderReference {
    pub(crate) fn from_event(event: &EventRecord<'_>) -> OrderReference {
        let order_id = event.context.iter().find(|(key, _)| *key == ORDER_ID_KEY).map(|(_, id)| (*id).to_owned());
        let is_explicit = order_id.is_some() || event.context.contains(&SESSION_IS_ORDER);
        let ordered_ms = find_time(&event.context, ORDERED_MS_KEY);
        OrderReference { order_id, session_id: event.session_id.map(str::to_owned), is_explicit, ordered_ms }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order_id.is_none() && self.session_id.is_none()
    }

    pub(crate) fn is_same_order(&self, other: &OrderReference) -> bool {
        if self.order_id.is_some() && other.order_id.is_some() {
            return self.order_id == other.order_id;
        }
        self.session_id.is_some() && self.session_id == other.session_id
    }
}

/// Adds a refund to a user's `events` for each purchase whose order was refunded before it arrived.
pub(crate) fn add_early_refunds(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    events: &mut Vec<AttributableEvent>,
) -> Result<()> {
    if !events.iter().any(|event| event.role == EventRole::Purchase) {
        return Ok(());
    }
    let early_refunds = shard.early_refunds(&shard.user_record(view, user_id)?.unwrap_or_default());
    let mut refunds = Vec::new();
    for purchase in events.iter().filter(|event| event.role == EventRole::Purchase) {
        if let Some(session_id) = &purchase.order.session_id
            && early_refunds.contains(session_id)
        {
            refunds.push(AttributableEvent { role: EventRole::Refund, ..purchase.clone() });
        }
    }
    events.append(&mut refunds);
    Ok(())
}

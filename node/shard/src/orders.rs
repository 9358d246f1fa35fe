//! The order that a purchase or a refund belongs to, and refunds that arrive before their order (decision 0111).

use crate::ApplyEffects;
use crate::attribution::{AttributableEvent, EventRole};
use crate::key::RecordKind;
use crate::order_lines::find_time;
use crate::record::{EventRecord, encode};
use crate::user::UserShard;
use crate::view::{StateView, Transaction};
use docent_types::command::UserOutcome;
use docent_types::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
use docent_types::order_line::ORDERED_MS_KEY;
use docent_types::{Result, UserId};

/// The number of a user's refunds that are kept for orders that have not arrived. All replicas must use the same value.
const MAX_EARLY_REFUNDS: usize = 100;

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

impl UserShard {
    /// Records the refund of an order that is not stored. It obeys an opt-out and an erasure as an event does.
    pub(crate) fn refund_order(
        &self,
        tx: &mut Transaction<'_>,
        user_id: UserId,
        session_id: &str,
        timestamp_ms: i64,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let user_key = self.key(RecordKind::User, &user_id);
        let mut user = self.record_or_initial(tx, &user_id)?;
        // The refund of an order that was erased with its user must not bring the user back.
        let is_still_erased = user.was_erased && !tx.contains(&user_key)?;
        let is_erased = is_still_erased || self.erasures(tx, &user_id)?.latest_ms() >= Some(timestamp_ms);
        let order_hash = self.erasure_hasher.event_hash(session_id);
        if is_erased || !user.consent.collect || user.refunded_order_hashes.contains(&order_hash) {
            return Ok((UserOutcome::Done, ApplyEffects::default()));
        }
        if user.refunded_order_hashes.len() >= MAX_EARLY_REFUNDS {
            user.refunded_order_hashes.remove(0);
        }
        user.refunded_order_hashes.push(order_hash);
        tx.put(user_key, encode(&user));
        Ok((UserOutcome::Done, ApplyEffects { users_changed: vec![user_id], ..ApplyEffects::default() }))
    }

    /// Adds a refund to a user's `events` for each purchase whose order was refunded before it arrived.
    pub(crate) fn add_early_refunds(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        events: &mut Vec<AttributableEvent>,
    ) -> Result<()> {
        if !events.iter().any(|event| event.role == EventRole::Purchase) {
            return Ok(());
        }
        let order_hashes = self.user_record(view, user_id)?.unwrap_or_default().refunded_order_hashes;
        let mut refunds = Vec::new();
        for purchase in events.iter().filter(|event| event.role == EventRole::Purchase) {
            if let Some(session_id) = &purchase.order.session_id
                && order_hashes.contains(&self.erasure_hasher.event_hash(session_id))
            {
                refunds.push(AttributableEvent { role: EventRole::Refund, ..purchase.clone() });
            }
        }
        events.append(&mut refunds);
        Ok(())
    }
}

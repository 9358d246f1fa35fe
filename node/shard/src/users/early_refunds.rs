//! Stores the refunds that arrive before their order.

use crate::ApplyEffects;
use crate::layout::key::RecordKind;
use crate::layout::record::{UserRecord, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::erasure::ErasureHasher;
use crate::users::state_machine::UserShard;
use docent_types::codec::BASE_FORMAT;
use docent_types::command::UserOutcome;
use docent_types::{Result, UserId};

/// The number of a user's refunds that are kept for orders that have not arrived. All replicas must use the same value.
const MAX_EARLY_REFUNDS: usize = 100;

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

    /// Returns the early refunds in a user's record.
    pub fn early_refunds(&self, user: &UserRecord) -> EarlyRefunds {
        let order_hashes = user.refunded_order_hashes.clone();
        EarlyRefunds { hasher: (!order_hashes.is_empty()).then_some(self.erasure_hasher), order_hashes }
    }

    /// Like [`Self::early_refunds`] for an encoded record, which in most cases need not be decoded.
    ///
    /// # Errors
    /// Fails if the record is corrupt.
    pub fn decode_early_refunds(&self, user: &[u8]) -> Result<EarlyRefunds> {
        // A record in the base format has no added field.
        if user.first() == Some(&BASE_FORMAT) {
            return Ok(EarlyRefunds::default());
        }
        Ok(self.early_refunds(&decode("user", user)?))
    }
}

/// The orders of one user that were refunded before their purchases arrived.
#[derive(Clone, Debug, Default)]
pub struct EarlyRefunds {
    /// `None` if there are no such orders.
    hasher: Option<ErasureHasher>,
    order_hashes: Vec<[u8; 4]>,
}

impl EarlyRefunds {
    /// Returns true if there are no such orders.
    pub fn is_empty(&self) -> bool {
        self.order_hashes.is_empty()
    }

    /// Returns true if the order that is stored as this session was refunded.
    pub fn contains(&self, session_id: &str) -> bool {
        self.hasher.is_some_and(|hasher| self.order_hashes.contains(&hasher.event_hash(session_id)))
    }
}

//! Deduplicates retried writes.
//!
//! A gateway that gets no response from a leader retries with the next one. The first copy may still arrive later, and
//! must not undo what has been written in between. Such a write therefore carries an idempotency key, and a shard
//! stores the keys and outcomes of its most recent log entries.

use crate::layout::key;
use crate::layout::record::{decode, encode};
use crate::state::view::{StateView, Transaction};
use bytes::Bytes;
use docent_types::{Keyspace, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The number of log entries after which a key may be evicted. All replicas must use the same value.
const IDEMPOTENCY_WINDOW_ENTRIES: u64 = 1 << 16;

/// Returns the outcome of the write with this key, if it has been applied already.
pub(crate) fn stored_outcome<T: DeserializeOwned>(
    tx: &Transaction<'_>,
    keyspace: Keyspace,
    idempotency_key: u64,
) -> Result<Option<T>> {
    tx.get(&key::write_outcome(keyspace, idempotency_key))?
        .map(|bytes| decode("outcome of a write", &bytes))
        .transpose()
}

/// Stores the outcome of a write. Keys form a ring, and `ring_position` advances with the log index, so this may evict
/// a key that is at least [`IDEMPOTENCY_WINDOW_ENTRIES`] entries old.
pub(crate) fn store_outcome<T: Serialize>(
    tx: &mut Transaction<'_>,
    keyspace: Keyspace,
    ring_position: u64,
    idempotency_key: u64,
    outcome: &T,
) -> Result<()> {
    let ring_key = key::write_expiry(keyspace, ring_position % IDEMPOTENCY_WINDOW_ENTRIES);
    if let Some(evicted_key) = tx.get(&ring_key)? {
        tx.delete(evicted_key.to_vec());
    }
    let outcome_key = key::write_outcome(keyspace, idempotency_key);
    tx.put(ring_key, Bytes::copy_from_slice(&outcome_key));
    tx.put(outcome_key, encode(outcome));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::view::InMemoryView;
    use docent_types::command::UserOutcome;

    #[test]
    fn an_outcome_is_stored_until_the_window_has_passed() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        let mut store = |index, key, outcome| store_outcome(&mut tx, Keyspace::Users, index, key, &outcome).unwrap();
        store(5, 77, UserOutcome::NotFound);
        store(6, 78, UserOutcome::Done);
        let lookup = |tx: &Transaction<'_>, key| stored_outcome::<UserOutcome>(tx, Keyspace::Users, key).unwrap();
        assert_eq!(lookup(&tx, 77), Some(UserOutcome::NotFound));
        super::store_outcome(&mut tx, Keyspace::Users, 5 + IDEMPOTENCY_WINDOW_ENTRIES, 79, &UserOutcome::Done).unwrap();
        assert_eq!(lookup(&tx, 77), None);
        assert!(lookup(&tx, 78).is_some() && lookup(&tx, 79).is_some());
    }
}

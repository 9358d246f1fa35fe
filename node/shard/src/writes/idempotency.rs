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
use std::collections::BTreeMap;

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
    let outcome_key = key::write_outcome(keyspace, idempotency_key);
    store_in_ring(tx, keyspace, ring_position % IDEMPOTENCY_WINDOW_ENTRIES, outcome_key, outcome)
}

/// Returns the id of the attempt for each remembered log entry of a client's batch of events.
pub(crate) fn stored_attempts(tx: &Transaction<'_>, batch_key: u64) -> Result<BTreeMap<u64, u64>> {
    let stored = tx.get(&attempts_key(batch_key))?;
    Ok(stored.map(|bytes| decode("attempts of a batch", &bytes)).transpose()?.unwrap_or_default())
}

/// A client chooses the batch key, so this is a byte longer than the key of any outcome.
fn attempts_key(batch_key: u64) -> Vec<u8> {
    let mut record_key = key::write_outcome(Keyspace::Users, batch_key);
    record_key.push(0);
    record_key
}

/// Stores the attempts of a batch, in a second ring behind that of the outcomes.
pub(crate) fn store_attempts(
    tx: &mut Transaction<'_>,
    ring_position: u64,
    batch_key: u64,
    attempts: &BTreeMap<u64, u64>,
) -> Result<()> {
    let ring_index = IDEMPOTENCY_WINDOW_ENTRIES + ring_position % IDEMPOTENCY_WINDOW_ENTRIES;
    store_in_ring(tx, Keyspace::Users, ring_index, attempts_key(batch_key), attempts)
}

fn store_in_ring<T: Serialize>(
    tx: &mut Transaction<'_>,
    keyspace: Keyspace,
    ring_index: u64,
    record_key: Vec<u8>,
    value: &T,
) -> Result<()> {
    let ring_key = key::write_expiry(keyspace, ring_index);
    if let Some(evicted_key) = tx.get(&ring_key)? {
        tx.delete(evicted_key.to_vec());
    }
    tx.put(ring_key, Bytes::copy_from_slice(&record_key));
    tx.put(record_key, encode(value));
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

//! Writes that may arrive twice. A gateway that gets no answer from a leader asks the next one; the first copy can still be on its way, and must not undo
//! what was written since. So every such write has a number, and a shard remembers those of its latest entries with their outcomes.

use crate::key;
use crate::record::{decode, encode};
use crate::view::{StateView, Transaction};
use bytes::Bytes;
use docent_types::{Keyspace, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Log entries after which a number may be forgotten. Part of the replicated behaviour.
const IDEMPOTENCY_WINDOW_ENTRIES: u64 = 1 << 16;

/// The outcome of the write with this number, if it was applied.
pub(crate) fn stored_outcome<T: DeserializeOwned>(
    tx: &Transaction<'_>,
    keyspace: Keyspace,
    write: u64,
) -> Result<Option<T>> {
    tx.get(&key::write_outcome(keyspace, write))?.map(|bytes| decode("outcome of a write", &bytes)).transpose()
}

/// Remembers a write of log index `index`, in the place of one that is [`IDEMPOTENCY_WINDOW_ENTRIES`] entries older or more.
pub(crate) fn store_outcome<T: Serialize>(
    tx: &mut Transaction<'_>,
    keyspace: Keyspace,
    index: u64,
    write: u64,
    outcome: &T,
) -> Result<()> {
    let place = key::write_expiry(keyspace, index % IDEMPOTENCY_WINDOW_ENTRIES);
    if let Some(old) = tx.get(&place)? {
        tx.delete(old.to_vec());
    }
    let key = key::write_outcome(keyspace, write);
    tx.put(place, Bytes::copy_from_slice(&key));
    tx.put(key, encode(outcome));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::InMemoryView;
    use docent_types::command::UserOutcome;

    #[test]
    fn a_write_is_known_until_so_many_entries_have_come() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        let mut remember =
            |index, write, outcome| store_outcome(&mut tx, Keyspace::Users, index, write, &outcome).unwrap();
        remember(5, 77, UserOutcome::NotFound);
        remember(6, 78, UserOutcome::Done);
        let known = |tx: &Transaction<'_>, write| stored_outcome::<UserOutcome>(tx, Keyspace::Users, write).unwrap();
        assert_eq!(known(&tx, 77), Some(UserOutcome::NotFound));
        super::store_outcome(&mut tx, Keyspace::Users, 5 + IDEMPOTENCY_WINDOW_ENTRIES, 79, &UserOutcome::Done).unwrap();
        assert_eq!(known(&tx, 77), None);
        assert!(known(&tx, 78).is_some() && known(&tx, 79).is_some());
    }
}

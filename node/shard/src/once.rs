//! Writes that may arrive twice. A gateway that gets no answer from a leader asks the next one; the first copy can still be on its way, and must not undo
//! what was written since. So every such write has a number, and a shard remembers those of its latest entries with their outcomes.

use crate::key;
use crate::record::{decode, encode};
use crate::view::{Tx, View};
use bytes::Bytes;
use docent_types::{Keyspace, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Log entries after which a number may be forgotten. Part of the replicated behaviour.
const REMEMBERED: u64 = 1 << 16;

/// The outcome of the write with this number, if it was applied.
pub(crate) fn outcome<T: DeserializeOwned>(tx: &Tx<'_>, keyspace: Keyspace, write: u64) -> Result<Option<T>> {
    tx.get(&key::written(keyspace, write))?.map(|bytes| decode("outcome of a write", &bytes)).transpose()
}

/// Remembers a write of log index `index`, in the place of one that is [`REMEMBERED`] entries older or more.
pub(crate) fn remember<T: Serialize>(
    tx: &mut Tx<'_>,
    keyspace: Keyspace,
    index: u64,
    write: u64,
    outcome: &T,
) -> Result<()> {
    let place = key::written_at(keyspace, index % REMEMBERED);
    if let Some(old) = tx.get(&place)? {
        tx.delete(old.to_vec());
    }
    let key = key::written(keyspace, write);
    tx.put(place, Bytes::copy_from_slice(&key));
    tx.put(key, encode(outcome));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::MemView;
    use docent_types::command::UserOutcome;

    #[test]
    fn a_write_is_known_until_so_many_entries_have_come() {
        let view = MemView::default();
        let mut tx = Tx::new(&view);
        let mut remember = |index, write, outcome| remember(&mut tx, Keyspace::Users, index, write, &outcome).unwrap();
        remember(5, 77, UserOutcome::NotFound);
        remember(6, 78, UserOutcome::Done);
        let known = |tx: &Tx<'_>, write| outcome::<UserOutcome>(tx, Keyspace::Users, write).unwrap();
        assert_eq!(known(&tx, 77), Some(UserOutcome::NotFound));
        super::remember(&mut tx, Keyspace::Users, 5 + REMEMBERED, 79, &UserOutcome::Done).unwrap();
        assert_eq!(known(&tx, 77), None);
        assert!(known(&tx, 78).is_some() && known(&tx, 79).is_some());
    }
}

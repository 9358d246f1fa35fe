//! The record that makes a shard write blocks, and says when its single events should be folded.
//!
//! The first command of format 36 about events creates it. That command proves that the upgrade is finalized, so from
//! then on older commands write the new form too.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{decode, encode};
use crate::state::view::{StateView, Transaction};
use docent_types::append::FoldState;
use docent_types::{Keyspace, Result, SLOTS, SlotRange};
use std::ops::ControlFlow;

/// Returns `None` if the shard still writes events in format 35.
///
/// # Errors
/// Fails if the store cannot be read or the record is corrupt.
pub fn read_fold_state(view: &dyn StateView) -> Result<Option<FoldState>> {
    view.get(&key::fold_state())?.map(|bytes| decode("state of folding", &bytes)).transpose()
}

pub(crate) fn write_fold_state(tx: &mut Transaction<'_>, state: FoldState) {
    tx.put(key::fold_state(), encode(&state));
}

/// Makes the shard write blocks from now on, and returns its state.
pub(crate) fn enable_blocks(tx: &mut Transaction<'_>) -> Result<FoldState> {
    if let Some(state) = read_fold_state(tx)? {
        return Ok(state);
    }
    // Every user with events has a record, which sorts before them.
    let mut has_users = false;
    let (from, to) = key::slot_bounds(Keyspace::Users, SlotRange { first: 0, end: SLOTS });
    tx.scan(&from, Some(&to), &mut |record_key, _| {
        has_users = key::parse(record_key).is_some_and(|parsed| parsed.kind == RecordKind::User);
        Ok(if has_users { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let state = FoldState { is_migrated: !has_users, ..FoldState::default() };
    write_fold_state(tx, state);
    Ok(state)
}

//! The index of the slots in which each import can be undone, so that undoing a small import reads few undo logs.
//!
//! The index covers a slot only once all its undo logs have been read, because older binaries, restores and splits
//! store them without it. An undo reads every slot that is not covered.

use super::UndoRecord;
use super::store_rows::StoreRecord;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::decode;
use crate::state::view::{StateView, Transaction};
use crate::writes::import_slots;
use crate::writes::read_limit::MAX_COMMAND_READ_BYTES;
use docent_types::{Keyspace, Result, Slot};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// No import has this number. Its slots are those that the index covers.
const COVERED: u32 = 0;

impl UndoRecord {
    /// Returns the imports whose undo changes this log or reports it.
    fn import_ids(&self) -> impl Iterator<Item = u32> {
        let of_entries = self.entries.iter().flat_map(|entry| {
            let confirming_fields = entry.fields.values().flat_map(|field| &field.confirmed_by);
            confirming_fields.chain(&entry.confirmed_by).chain([&entry.import_id])
        });
        of_entries.chain(&self.expired_imports).copied()
    }
}

/// Records the slots in whose undo logs an import has written. With `may_extend`, those that are not covered yet are
/// read and covered, as far as one command may read.
pub(super) fn record_import(
    tx: &mut Transaction<'_>,
    import_id: u32,
    slots: BTreeSet<u16>,
    may_extend: bool,
) -> Result<()> {
    let covered = import_slots::read(tx, Keyspace::Items, COVERED)?;
    let recorded = import_slots::read(tx, Keyspace::Items, import_id)?;
    let mut bytes_read = 0;
    for slot in slots.into_iter().map(Slot) {
        if !covered.contains(slot) {
            if may_extend && bytes_read < MAX_COMMAND_READ_BYTES {
                bytes_read += cover(tx, slot)?;
            }
        } else if !recorded.contains(slot) {
            import_slots::mark(tx, Keyspace::Items, import_id, slot)?;
        }
    }
    Ok(())
}

/// Returns a function that tells whether the undo of an import has to read a slot.
pub(super) fn slots_to_undo(view: &dyn StateView, import_id: u32) -> Result<impl Fn(Slot) -> bool + use<>> {
    let covered = import_slots::read(view, Keyspace::Items, COVERED)?;
    let recorded = import_slots::read(view, Keyspace::Items, import_id)?;
    Ok(move |slot| !covered.contains(slot) || recorded.contains(slot))
}

/// Adds all undo logs of a slot to the index. Returns the number of bytes that it has read.
fn cover(tx: &mut Transaction<'_>, slot: Slot) -> Result<usize> {
    let mut import_ids = BTreeSet::from([COVERED]);
    let mut bytes_read = 0;
    for kind in [RecordKind::ImportUndo, RecordKind::StoreRow] {
        tx.scan_prefix(&key::prefix(slot, kind), &mut |key, value| {
            bytes_read += key.len() + value.len();
            let undo_log: UndoRecord = if kind == RecordKind::StoreRow {
                decode::<StoreRecord>("store's row", value)?.undo_log
            } else {
                decode("undo log", value)?
            };
            import_ids.extend(undo_log.import_ids());
            Ok(ControlFlow::Continue(()))
        })?;
    }
    for import_id in import_ids {
        import_slots::mark(tx, Keyspace::Items, import_id, slot)?;
    }
    Ok(bytes_read)
}

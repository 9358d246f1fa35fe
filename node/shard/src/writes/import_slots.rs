//! Records the slots in which an import has written, so that undoing a small one does not read the whole shard.
//!
//! The set only grows. Whoever uses it must know that it is complete, because format 35 does not maintain it.

use crate::layout::key;
use crate::layout::record::corruption_error;
use crate::state::view::{StateView, Transaction};
use bytes::Bytes;
use docent_types::{Keyspace, Result, SLOTS, Slot};

const SET_BYTES: usize = SLOTS as usize / 8;

/// A set of slots, with one bit for each. The empty one has no bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotSet(Bytes);

impl SlotSet {
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.0.get(usize::from(slot.0 / 8)).is_some_and(|byte| byte >> (slot.0 % 8) & 1 == 1)
    }
}

pub(crate) fn read(view: &dyn StateView, keyspace: Keyspace, import: u32) -> Result<SlotSet> {
    match view.get(&key::import_slots(keyspace, import))? {
        Some(bytes) if bytes.len() != SET_BYTES => Err(corruption_error("the slots of an import are malformed")),
        bytes => Ok(SlotSet(bytes.unwrap_or_default())),
    }
}

pub(crate) fn mark(tx: &mut Transaction<'_>, keyspace: Keyspace, import: u32, slot: Slot) -> Result<()> {
    tx.prefetch_also(key::import_slots(keyspace, import))?;
    let slots = read(tx, keyspace, import)?;
    if !slots.contains(slot) {
        let mut bytes = slots.0.to_vec();
        bytes.resize(SET_BYTES, 0);
        bytes[usize::from(slot.0 / 8)] |= 1 << (slot.0 % 8);
        tx.put(key::import_slots(keyspace, import), bytes.into());
    }
    Ok(())
}

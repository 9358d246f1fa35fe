//! The attributes of items in each store.
//!
//! Each pair of an item and a store has a record of its own, so a write costs the same however many stores list the
//! item. The record also holds the row's undo log, which treats the row as an item that has only attributes.

use super::confirmations::{PERMANENT, StatedFields};
use super::{PriorState, UndoRecord, UndoResult};
use crate::ApplyEffects;
use crate::items::state_machine::ItemShard;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{ItemRecord, check_stored_id, corruption_error, decode, encode};
use crate::state::view::{ScanVisitor, StateView, Transaction};
use docent_types::import::UndoProgress;
use docent_types::item::{Item, ItemChange};
use docent_types::limits::RecordLimits;
use docent_types::store_row::{STORE_CODE, StoreRow, validate_store_row};
use docent_types::{ItemId, Keyspace, Result, Slot, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The stored form of a [`StoreRow`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// Without [`STORE_CODE`], the row was removed, and the record remains only for an undo.
    attributes: BTreeMap<String, String>,
    pub(super) undo_log: UndoRecord,
}

/// Identifies a row within a collection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreRowId {
    pub item_id: ItemId,
    pub store_code: String,
}

impl StoreRowId {
    pub(crate) fn from_key(key: &[u8]) -> Result<StoreRowId> {
        let malformed = || corruption_error("the key of a store's row is malformed");
        let (item_id, store_code) = key::split_id(key::parse(key).ok_or_else(malformed)?.suffix)?;
        let store_code = std::str::from_utf8(store_code).map_err(|_| malformed())?;
        Ok(StoreRowId { item_id: check_stored_id(ItemId::new(item_id))?, store_code: store_code.to_owned() })
    }
}

impl StoreRecord {
    fn to_item_record(&self, id: &StoreRowId) -> ItemRecord {
        ItemRecord::new(Item { attributes: self.attributes.clone(), ..Item::stub(id.item_id.clone()) }, false)
    }

    fn into_row(mut self, id: StoreRowId) -> StoreRow {
        if !self.attributes.contains_key(STORE_CODE) {
            self.attributes.clear();
        }
        StoreRow { item_id: id.item_id, store_code: id.store_code, attributes: self.attributes }
    }

    /// Returns the record after a change, which can be undone if it has an `import_id`.
    ///
    /// # Errors
    /// `Invalid` if the row would exceed its limits.
    pub(crate) fn with_change(
        &self,
        id: &StoreRowId,
        mut change: ItemChange,
        should_replace: bool,
        import_id: Option<u32>,
    ) -> Result<StoreRecord> {
        let is_removal = change.attributes.get(STORE_CODE) == Some(&None);
        change.attributes.insert(STORE_CODE.to_owned(), Some(id.store_code.clone()));
        let mut stated = StatedFields::for_change(&change);
        let before = self.to_item_record(id);
        let mut after = before.clone();
        if should_replace || is_removal {
            stated = StatedFields::All;
            after.item.attributes.clear();
        }
        if !is_removal {
            change.apply_to(&mut after.item);
        }
        validate_store_row(&id.store_code, &after.item.attributes)?;

        let mut undo_log = self.undo_log.clone();
        if let Some(import_id) = import_id
            && after != before
        {
            undo_log.record(import_id, PriorState::Present, &before, &after, false);
        }
        if !undo_log.entries.is_empty() {
            undo_log.confirm(import_id.unwrap_or(PERMANENT), &stated, &after.item);
        }
        Ok(StoreRecord { attributes: after.item.attributes, undo_log })
    }

    /// Reverts what an import has changed, and counts the row like an item. Returns true if the record has changed.
    fn undo(&mut self, id: &StoreRowId, import_id: u32, progress: &mut UndoProgress, limits: &RecordLimits) -> bool {
        let had_confirmed = self.undo_log.withdraw_confirmations(import_id);
        let Some(position) = self.undo_log.entries.iter().position(|entry| entry.import_id == import_id) else {
            progress.expired += u64::from(self.undo_log.expired_imports.contains(&import_id));
            return had_confirmed;
        };
        let mut reverted = self.to_item_record(id);
        match self.undo_log.undo(position, &mut reverted, limits) {
            UndoResult::ChangedSince => progress.changed_since += 1,
            UndoResult::Reverted | UndoResult::Delete { .. } => progress.reverted += 1,
        }
        self.attributes = reverted.item.attributes;
        true
    }
}

impl ItemShard {
    /// Returns a row, which has no attributes if the store does not list the item.
    pub fn store_row(&self, view: &dyn StateView, id: StoreRowId) -> Result<StoreRow> {
        Ok(self.store_record(view, &id)?.into_row(id))
    }

    pub(crate) fn store_record(&self, view: &dyn StateView, id: &StoreRowId) -> Result<StoreRecord> {
        match view.get(&self.store_key(id))? {
            Some(bytes) => decode("store's row", &bytes),
            None => Ok(StoreRecord::default()),
        }
    }

    pub(crate) fn put_store_record(
        &self,
        tx: &mut Transaction<'_>,
        effects: &mut ApplyEffects,
        id: StoreRowId,
        record: StoreRecord,
    ) {
        let key = self.store_key(&id);
        if record == StoreRecord::default() {
            tx.delete(key);
        } else {
            tx.put(key, encode(&record));
        }
        effects.store_rows.push(record.into_row(id));
    }

    pub(super) fn has_store_rows(&self, view: &dyn StateView, item_id: &ItemId) -> Result<bool> {
        let mut has_rows = false;
        view.scan_prefix(&self.key(RecordKind::StoreRow, item_id), &mut |_, _| {
            has_rows = true;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(has_rows)
    }

    /// Removes an item from all stores.
    pub(crate) fn delete_store_rows(
        &self,
        tx: &mut Transaction<'_>,
        effects: &mut ApplyEffects,
        item_id: &ItemId,
    ) -> Result<()> {
        let mut ids = Vec::new();
        tx.scan_prefix(&self.key(RecordKind::StoreRow, item_id), &mut |key, _| {
            ids.push(StoreRowId::from_key(key)?);
            Ok(ControlFlow::Continue(()))
        })?;
        for id in ids {
            self.put_store_record(tx, effects, id, StoreRecord::default());
        }
        Ok(())
    }

    /// Undoes an import in the rows of `progress.next_slot`. Returns the number of bytes that it has read.
    pub(super) fn undo_store_rows(
        &self,
        tx: &mut Transaction<'_>,
        effects: &mut ApplyEffects,
        import_id: u32,
        progress: &mut UndoProgress,
        is_dry_run: bool,
    ) -> Result<usize> {
        let mut bytes_read = 0;
        let mut reverted = Vec::new();
        let prefix = key::prefix(Slot(progress.next_slot), RecordKind::StoreRow);
        tx.scan_prefix(&prefix, &mut |key, value| {
            bytes_read += key.len() + value.len();
            let id = StoreRowId::from_key(key)?;
            let mut record: StoreRecord = decode("store's row", value)?;
            let has_changed = record.undo(&id, import_id, progress, self.limits);
            if has_changed && !is_dry_run {
                reverted.push((id, record));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        for (id, record) in reverted {
            self.put_store_record(tx, effects, id, record);
        }
        Ok(bytes_read)
    }

    fn store_key(&self, id: &StoreRowId) -> Vec<u8> {
        let mut key = self.key(RecordKind::StoreRow, &id.item_id);
        key.extend_from_slice(id.store_code.as_bytes());
        key
    }
}

/// Visits the rows of `slots` that have not been removed, ordered by slot, item and store.
pub fn scan_store_rows(view: &dyn StateView, slots: SlotRange, visit: &mut dyn FnMut(StoreRow)) -> Result<()> {
    let (from, to) = key::slot_bounds(Keyspace::Items, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        if key::parse(key).is_some_and(|parsed| parsed.kind == RecordKind::StoreRow) {
            let row = decode::<StoreRecord>("store's row", value)?.into_row(StoreRowId::from_key(key)?);
            if !row.attributes.is_empty() {
                visit(row);
            }
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Visits the records of `slots`, but seeks past the rows of stores, of which there may be thousands for each item.
pub(crate) fn scan_without_store_rows(view: &dyn StateView, slots: SlotRange, visit: ScanVisitor<'_>) -> Result<()> {
    let (from, to) = key::slot_bounds(Keyspace::Items, slots);
    let mut next_start = Some(from);
    while let Some(start) = next_start.take() {
        view.scan(&start, Some(&to), &mut |key, value| match key::parse(key) {
            Some(parsed) if parsed.kind == RecordKind::StoreRow => {
                next_start = key::successor(&key[..key.len() - parsed.suffix.len()]);
                Ok(ControlFlow::Break(()))
            }
            _ => visit(key, value),
        })?;
    }
    Ok(())
}

//! Partial updates of items by imports, and the undo log that reverts them (decision 0055).
//!
//! An [`UndoRecord`] is stored with each item. For each recent import it holds the earlier value of every field that
//! the import changed, and a hash of the value that it wrote. An undo reverts only the fields that still have that
//! hash, so it does not destroy later writes, and `PUT` and `PATCH` need not know about the log.

use crate::ApplyEffects;
use crate::item::{ItemShard, to_item_state};
use crate::key::{self, RecordKind};
use crate::record::{DeletedRecord, ItemRecord, check_stored_id, decode, encode};
use crate::view::{StateView, Transaction};
use docent_types::codec::encoded_len;
use docent_types::command::ItemOutcome;
use docent_types::error::{Error, Result};
use docent_types::import::{
    ItemUpdate, MAX_IMPORTS, RejectedUpdate, UNDO_DEPTH, UndoProgress, UpdateOptions, UpdateOutcome,
};
use docent_types::item::Item;
use docent_types::{ItemId, Slot, SlotRange, TenantId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// An update of a few bytes rewrites a whole record. So that it does not block the shard for long, a command stops once
/// it has read this many stored bytes; an undo finishes its slot first. All replicas must use the same value.
pub(crate) const MAX_COMMAND_READ_BYTES: usize = 4 << 20;
/// One undo command also stops after this many slots.
const MAX_SLOTS_PER_UNDO: u16 = 256;

/// Returns the rejection that marks the update at which a command stopped. The gateway resends that update and all that
/// follow it.
pub(crate) fn overload_rejection(index: u32) -> RejectedUpdate {
    RejectedUpdate { index, error: Error::overloaded("the records are too large to be updated in one write", 0) }
}

/// Returns the expiry that marks an item as missing from a file of the whole catalog: the earliest that is valid with
/// its `available_from_ms`, or the start of 1970. An import that gives the item a title removes it (decision 0086).
pub fn left_catalog_expiry_ms(available_from_ms: Option<i64>) -> i64 {
    available_from_ms.map_or(0, |from_ms| from_ms.saturating_add(1))
}

/// The undo log of one item.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UndoRecord {
    /// One entry for each of the last [`UNDO_DEPTH`] imports that changed the item, oldest first.
    entries: Vec<UndoEntry>,
    /// The imports whose entries were dropped because of [`UNDO_DEPTH`], at most [`MAX_IMPORTS`]. Undoing one of them
    /// reports this item as expired.
    expired_imports: Vec<u32>,
}

/// What one import did to one item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct UndoEntry {
    import_id: u32,
    prior_state: PriorState,
    /// True if this import took the item down and no other take-down has been requested since.
    took_down: bool,
    fields: BTreeMap<FieldName, FieldUndo>,
}

/// Whether an item existed before an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PriorState {
    Present,
    Unknown,
    /// The item had been deleted, and the import restored it because `restore_deleted` was set.
    Deleted,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct FieldUndo {
    previous: FieldValue,
    written_hash: [u8; 8],
}

/// A field of an item's metadata.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FieldName {
    Title,
    Categories,
    Description,
    Published,
    AvailableFrom,
    Expires,
    Attribute(String),
}

/// The value of a [`FieldName`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldValue {
    Absent,
    Text(String),
    List(Vec<String>),
    Time(i64),
}

impl FieldValue {
    /// Hashes the value without the format's version byte, so that the hash outlives a change of formats.
    fn hash(&self) -> [u8; 8] {
        let mut hash = [0; 8];
        hash.copy_from_slice(&blake3::hash(&encode(self)[1..]).as_bytes()[..8]);
        hash
    }

    fn into_text(self) -> Option<String> {
        if let FieldValue::Text(text) = self { Some(text) } else { None }
    }

    fn into_time(self) -> Option<i64> {
        if let FieldValue::Time(ms) = self { Some(ms) } else { None }
    }
}

impl FieldName {
    /// Returns the built-in fields and the attributes of either item.
    fn fields_in_either(a: &Item, b: &Item) -> BTreeSet<FieldName> {
        use FieldName::{Attribute, AvailableFrom, Categories, Description, Expires, Published, Title};
        let attributes = a.attributes.keys().chain(b.attributes.keys()).cloned().map(Attribute);
        [Title, Categories, Description, Published, AvailableFrom, Expires].into_iter().chain(attributes).collect()
    }

    fn get(&self, item: &Item) -> FieldValue {
        let value = match self {
            FieldName::Title => item.title.clone().map(FieldValue::Text),
            FieldName::Categories if item.categories.is_empty() => None,
            FieldName::Categories => Some(FieldValue::List(item.categories.clone())),
            FieldName::Description => item.description.clone().map(FieldValue::Text),
            FieldName::Published => item.published_ms.map(FieldValue::Time),
            FieldName::AvailableFrom => item.available_from_ms.map(FieldValue::Time),
            FieldName::Expires => item.expires_ms.map(FieldValue::Time),
            FieldName::Attribute(name) => item.attributes.get(name).cloned().map(FieldValue::Text),
        };
        value.unwrap_or(FieldValue::Absent)
    }

    fn set(&self, item: &mut Item, value: FieldValue) {
        match (self, value) {
            (FieldName::Title, value) => item.title = value.into_text(),
            (FieldName::Categories, FieldValue::List(categories)) => item.categories = categories,
            (FieldName::Categories, _) => item.categories.clear(),
            (FieldName::Description, value) => item.description = value.into_text(),
            (FieldName::Published, value) => item.published_ms = value.into_time(),
            (FieldName::AvailableFrom, value) => item.available_from_ms = value.into_time(),
            (FieldName::Expires, value) => item.expires_ms = value.into_time(),
            (FieldName::Attribute(name), FieldValue::Text(text)) => {
                item.attributes.insert(name.clone(), text);
            }
            (FieldName::Attribute(name), _) => {
                item.attributes.remove(name);
            }
        }
    }
}

/// What an undo did to one item.
enum UndoResult {
    Reverted,
    /// At least one value was written after the import, and is kept.
    ChangedSince,
    /// The import had created the item, which is to be deleted.
    Delete {
        was_deleted: bool,
    },
}

impl UndoRecord {
    /// Records a change. An import that changes an item several times has one entry, with the values from before it.
    fn record(&mut self, import_id: u32, prior_state: PriorState, before: &ItemRecord, after: &ItemRecord) {
        let position = self.entries.iter().position(|entry| entry.import_id == import_id);
        let mut entry = match position {
            Some(position) => self.entries.remove(position),
            None => UndoEntry { import_id, prior_state, took_down: false, fields: BTreeMap::new() },
        };
        entry.took_down |= after.is_taken_down && !before.is_taken_down;
        for field in FieldName::fields_in_either(&before.item, &after.item) {
            let current = field.get(&before.item);
            let written = field.get(&after.item);
            if current == written {
                continue;
            }
            let previous = match entry.fields.remove(&field) {
                Some(earlier) if earlier.written_hash == current.hash() => earlier.previous,
                _ => current,
            };
            if previous != written {
                entry.fields.insert(field, FieldUndo { previous, written_hash: written.hash() });
            }
        }
        self.entries.push(entry);

        if self.entries.len() > UNDO_DEPTH {
            let oldest = self.entries.remove(0);
            self.expired_imports.push(oldest.import_id);
        }
        if self.expired_imports.len() > MAX_IMPORTS {
            self.expired_imports.remove(0);
        }
    }

    /// Removes the entry at `position` and reverts that import's changes to `record`. Values that were written after
    /// the import are kept.
    fn undo(&mut self, position: usize, record: &mut ItemRecord) -> UndoResult {
        let entry = self.entries.remove(position);
        let later_entries = &mut self.entries[position..];
        let mut item = record.item.clone();
        let mut all_fields_reverted = true;
        for (field, undo) in entry.fields {
            all_fields_reverted &= revert_field(&mut item, &field, undo, later_entries);
        }
        // The restored values and the kept ones can be invalid together, for example if they exceed the number of
        // attributes. The item then stays as it is.
        if item.validate().is_err() {
            return UndoResult::ChangedSince;
        }
        record.item = item;
        if entry.took_down {
            record.is_taken_down = false;
            record.taken_down_ms = None;
        }

        if entry.prior_state == PriorState::Present {
            return if all_fields_reverted { UndoResult::Reverted } else { UndoResult::ChangedSince };
        }

        // The import created the item. If a later import also wrote to it, that import now counts as its creator.
        if let Some(next_entry) = later_entries.first_mut() {
            next_entry.prior_state = entry.prior_state;
            return UndoResult::ChangedSince;
        }
        let has_no_metadata_left = record.item == Item::stub(record.item.item_id.clone());
        if has_no_metadata_left {
            UndoResult::Delete { was_deleted: entry.prior_state == PriorState::Deleted }
        } else {
            UndoResult::ChangedSince
        }
    }
}

/// Restores the value that `field` had before an import. Returns false, and leaves `item` unchanged, if the field has
/// been written since, either by one of `later_entries` or outside any import.
fn revert_field(item: &mut Item, field: &FieldName, undo: FieldUndo, later_entries: &mut [UndoEntry]) -> bool {
    let next_undo = later_entries.iter_mut().find_map(|entry| entry.fields.get_mut(field));
    if let Some(next_undo) = next_undo {
        // Suppose import 1 changed A to B, and import 2 changed B to C. Once import 1 is undone, undoing import 2 must
        // restore A and not B.
        if next_undo.previous.hash() == undo.written_hash {
            next_undo.previous = undo.previous;
        }
        return false;
    }
    if field.get(item).hash() != undo.written_hash {
        return false;
    }
    field.set(item, undo.previous);
    true
}

impl ItemShard {
    pub(crate) fn import_updates(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        updates: Vec<ItemUpdate>,
        options: UpdateOptions,
        import_id: Option<u32>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut outcome = UpdateOutcome::default();
        // An item is listed once however many lines change it, because a copy for each line could be very large.
        let mut changed: BTreeMap<ItemId, ItemRecord> = BTreeMap::new();
        let mut bytes_read = 0;
        for (index, ItemUpdate { item_id, change, take_down }) in (0..).zip(updates) {
            if bytes_read > MAX_COMMAND_READ_BYTES {
                outcome.rejected.push(overload_rejection(index));
                break;
            }
            let existing = self.item_record(tx, &tenant, &item_id)?;
            bytes_read += encoded_len(&existing);
            let tombstone = if existing.is_none() { self.tombstone(tx, &tenant, &item_id)? } else { None };
            let prior_state = match (&existing, &tombstone) {
                (Some(_), _) => PriorState::Present,
                (None, Some(tombstone)) if !tombstone.is_undone_import => PriorState::Deleted,
                (None, _) => PriorState::Unknown,
            };
            if prior_state == PriorState::Deleted && !options.restore_deleted {
                outcome.skipped.push(index);
                continue;
            }
            let was_taken_down = tombstone.as_ref().is_some_and(|tombstone| tombstone.is_taken_down);
            let before = existing.unwrap_or_else(|| ItemRecord::new(Item::stub(item_id.clone()), was_taken_down));

            let mut item = if options.replace { Item::stub(item_id.clone()) } else { before.item.clone() };
            // A file of stock levels or prices may still list an item that the shop no longer has.
            let is_described = matches!(change.title, Some(Some(_)));
            if is_described && item.expires_ms == Some(left_catalog_expiry_ms(item.available_from_ms)) {
                item.expires_ms = None;
            }
            change.apply_to(&mut item);
            if let Err(error) = item.validate() {
                outcome.rejected.push(RejectedUpdate { index, error });
                continue;
            }
            let after = ItemRecord { is_taken_down: before.is_taken_down || take_down, item, ..before };
            if take_down && before.is_taken_down {
                self.keep_taken_down(tx, &tenant, &item_id, import_id)?;
            }
            if prior_state == PriorState::Present && after == before {
                continue;
            }

            outcome.removals += u32::from(loses_value(&before.item, &after.item));
            if let Some(import_id) = import_id {
                let mut undo_log = self.undo_record(tx, &tenant, &item_id)?;
                bytes_read += encoded_len(&undo_log);
                undo_log.record(import_id, prior_state, &before, &after);
                self.put_undo_record(tx, &tenant, &item_id, &undo_log);
            }
            if tombstone.is_some() {
                tx.delete(self.key(&tenant, RecordKind::Deleted, &item_id));
            }
            tx.put(self.key(&tenant, RecordKind::Item, &item_id), encode(&after));
            changed.insert(item_id, after);
        }
        let items_upserted = changed.into_values().map(to_item_state).collect();
        Ok((ItemOutcome::Updated(outcome), ApplyEffects { items_upserted, ..ApplyEffects::for_tenant(tenant) }))
    }

    pub(crate) fn undo_import(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        import_id: u32,
        slots: SlotRange,
        is_dry_run: bool,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut progress = UndoProgress { next_slot: slots.first, ..UndoProgress::default() };
        let mut item_ids = Vec::new();
        let mut bytes_read = 0;
        let end = slots.end.min(slots.first.saturating_add(MAX_SLOTS_PER_UNDO));
        while progress.next_slot < end && bytes_read < MAX_COMMAND_READ_BYTES {
            let prefix = key::prefix(Slot(progress.next_slot), &tenant, RecordKind::ImportUndo);
            tx.scan_prefix(&prefix, &mut |key, value| {
                bytes_read += key.len() + value.len();
                let undo_log: UndoRecord = decode("undo log", value)?;
                if undo_log.entries.iter().any(|entry| entry.import_id == import_id) {
                    let (item_id, _) = key::split_id(&key[prefix.len()..])?;
                    let item_id = check_stored_id(ItemId::new(item_id))?;
                    bytes_read += tx.get(&self.key(&tenant, RecordKind::Item, &item_id))?.map_or(0, |item| item.len());
                    item_ids.push(item_id);
                } else if undo_log.expired_imports.contains(&import_id) {
                    progress.expired += 1;
                }
                Ok(ControlFlow::Continue(()))
            })?;
            progress.next_slot += 1;
        }

        let mut effects = ApplyEffects::for_tenant(tenant.clone());
        for item_id in item_ids {
            let mut undo_log = self.undo_record(tx, &tenant, &item_id)?;
            let Some(position) = undo_log.entries.iter().position(|entry| entry.import_id == import_id) else {
                continue;
            };
            let Some(mut record) = self.item_record(tx, &tenant, &item_id)? else { continue };
            let result = undo_log.undo(position, &mut record);
            match result {
                UndoResult::Reverted => progress.reverted += 1,
                UndoResult::ChangedSince => progress.changed_since += 1,
                UndoResult::Delete { .. } => progress.deleted += 1,
            }
            if is_dry_run {
                continue;
            }
            if let UndoResult::Delete { was_deleted } = result {
                let tombstone =
                    DeletedRecord { is_taken_down: record.is_taken_down, is_undone_import: !was_deleted, labels: None };
                tx.put(self.key(&tenant, RecordKind::Deleted, &item_id), encode(&tombstone));
                tx.delete(self.key(&tenant, RecordKind::Item, &item_id));
                tx.delete(self.key(&tenant, RecordKind::ImportUndo, &item_id));
                effects.items_deleted.push(item_id);
            } else {
                self.put_undo_record(tx, &tenant, &item_id, &undo_log);
                tx.put(self.key(&tenant, RecordKind::Item, &item_id), encode(&record));
                effects.items_upserted.push(to_item_state(record));
            }
        }
        Ok((ItemOutcome::Undone(progress), effects))
    }

    /// Prevents undos from lifting a take-down that has been requested again since their import. The undo of
    /// `own_import` may still lift it.
    pub(crate) fn keep_taken_down(
        &self,
        tx: &mut Transaction<'_>,
        tenant: &TenantId,
        item_id: &ItemId,
        own_import: Option<u32>,
    ) -> Result<()> {
        let mut log = self.undo_record(tx, tenant, item_id)?;
        let entry = log.entries.iter_mut().find(|entry| entry.took_down && Some(entry.import_id) != own_import);
        if let Some(entry) = entry {
            entry.took_down = false;
            self.put_undo_record(tx, tenant, item_id, &log);
        }
        Ok(())
    }

    fn undo_record(&self, view: &dyn StateView, tenant: &TenantId, item_id: &ItemId) -> Result<UndoRecord> {
        match view.get(&self.key(tenant, RecordKind::ImportUndo, item_id))? {
            Some(bytes) => decode("undo log", &bytes),
            None => Ok(UndoRecord::default()),
        }
    }

    fn put_undo_record(&self, tx: &mut Transaction<'_>, tenant: &TenantId, item_id: &ItemId, log: &UndoRecord) {
        let key = self.key(tenant, RecordKind::ImportUndo, item_id);
        if *log == UndoRecord::default() {
            tx.delete(key);
        } else {
            tx.put(key, encode(log));
        }
    }
}

/// Returns true if a field has a value in `before` and none in `after`.
fn loses_value(before: &Item, after: &Item) -> bool {
    let fields = FieldName::fields_in_either(before, after);
    fields.iter().any(|field| field.get(after) == FieldValue::Absent && field.get(before) != FieldValue::Absent)
}

//! Partial updates of items by imports, and the undo log that reverts them.
//!
//! An [`UndoRecord`] is stored with each item. For each recent import it holds the earlier value of every field that
//! the import changed, and a hash of the value that it wrote. An undo reverts only the fields that still have that
//! hash, so it does not destroy later writes. A write of the same value is recorded as a confirmation.

mod confirmations;
mod slot_index;
pub mod store_rows;
mod stubs;

use crate::ApplyEffects;
use crate::items::state_machine::{ItemShard, to_item_state};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{DeletedRecord, ItemRecord, check_stored_id, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::writes::read_limit::{MAX_COMMAND_READ_BYTES, overload_rejection};
use confirmations::{PERMANENT, StatedFields};
use docent_types::codec::{FieldSince34, encoded_len};
use docent_types::command::ItemOutcome;
use docent_types::error::{Error, Result};
use docent_types::import::{
    ItemUpdate, MAX_IMPORTS, RejectedUpdate, UNDO_DEPTH, UndoProgress, UpdateOptions, UpdateOutcome,
};
use docent_types::item::{Item, ItemChange};
use docent_types::limits::RecordLimits;
use docent_types::product::ProductName;
use docent_types::{ItemId, Slot, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use store_rows::StoreRowId;

/// One undo command stops at the latest after it has read this many slots.
const MAX_SLOTS_PER_UNDO: u16 = 256;

/// Returns the expiry that marks an item as missing from a file of the whole catalog: the earliest that is valid with
/// its `available_from_ms`, or the start of 1970. An import that gives the item a title removes it.
pub fn left_catalog_expiry_ms(available_from_ms: Option<i64>) -> i64 {
    available_from_ms.map_or(0, |from_ms| from_ms.saturating_add(1))
}

fn has_left_catalog(item: &Item) -> bool {
    item.expires_ms == Some(left_catalog_expiry_ms(item.available_from_ms))
}

/// Returns true if an item is a stub, which a whole catalog may have hidden.
fn has_no_metadata(item: &Item) -> bool {
    let has_expiry = item.expires_ms.is_some() && !has_left_catalog(item);
    !item.has_content() && item.published_ms.is_none() && item.available_from_ms.is_none() && !has_expiry
}

/// Returns an item as an imported line leaves it. One that returns to the catalog gets its earlier expiry back.
fn apply_line(before: &ItemRecord, mut change: ItemChange, should_replace: bool) -> Item {
    let mut item = if should_replace { Item::stub(before.item.item_id.clone()) } else { before.item.clone() };
    // A file of stock levels or prices may still list an item that the shop no longer has. A line without a title
    // therefore has to ask for the return, by removing the expiry.
    let is_described = matches!(change.title, Some(Some(_)));
    let is_return = if is_described { change.expires_ms.is_none() } else { change.expires_ms == Some(None) };
    if is_return && has_left_catalog(&item) {
        change.expires_ms = Some(before.suspended_expires_ms);
    }
    change.apply_to(&mut item);
    item.inherit_embeddings(&before.item);
    item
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
    /// The later imports that have listed the item, if it exists because of this one.
    #[serde(with = "FieldSince34::<5>")]
    confirmed_by: Vec<u32>,
    /// True if the import did not list the item, but hid it.
    #[serde(with = "FieldSince34::<6>")]
    is_hiding: bool,
}

impl UndoEntry {
    fn new(import_id: u32, prior_state: PriorState) -> UndoEntry {
        UndoEntry {
            import_id,
            prior_state,
            took_down: false,
            fields: BTreeMap::new(),
            confirmed_by: Vec::new(),
            is_hiding: false,
        }
    }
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
    /// The later imports that have stated the same value, oldest first.
    #[serde(with = "FieldSince34::<3>")]
    confirmed_by: Vec<u32>,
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
    fn record(
        &mut self,
        import_id: u32,
        prior_state: PriorState,
        before: &ItemRecord,
        after: &ItemRecord,
        is_hiding: bool,
    ) {
        let position = self.entries.iter().position(|entry| entry.import_id == import_id);
        let mut entry = match position {
            Some(position) => self.entries.remove(position),
            None => UndoEntry::new(import_id, prior_state),
        };
        entry.is_hiding = is_hiding && position.is_none();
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
                entry
                    .fields
                    .insert(field, FieldUndo { previous, written_hash: written.hash(), confirmed_by: Vec::new() });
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
    fn undo(&mut self, position: usize, record: &mut ItemRecord, limits: &RecordLimits) -> UndoResult {
        let mut entry = self.entries.remove(position);
        let has_confirmed = self.hand_over_confirmed(position, &mut entry);
        let later_entries = &mut self.entries[position..];
        let mut item = record.item.clone();
        let mut all_fields_reverted = !has_confirmed;
        for (field, undo) in entry.fields {
            all_fields_reverted &= revert_field(&mut item, &field, undo, later_entries);
        }
        // The restored values and the kept ones can be invalid together, for example if they exceed the number of
        // attributes. The item then stays as it is.
        if limits.validate_item(&item).is_err() {
            return UndoResult::ChangedSince;
        }
        item.inherit_embeddings(&record.item);
        record.item = item;
        if entry.took_down {
            record.is_taken_down = false;
            record.taken_down_ms = None;
        }

        if entry.prior_state == PriorState::Present {
            return if all_fields_reverted { UndoResult::Reverted } else { UndoResult::ChangedSince };
        }

        // The import created the item. If a later import also listed it, that import now counts as its creator.
        if let Some(next_entry) = later_entries.iter_mut().find(|later| !later.is_hiding) {
            next_entry.prior_state = entry.prior_state;
            return UndoResult::ChangedSince;
        }
        let mut stub = Item::stub(record.item.item_id.clone());
        if !later_entries.is_empty() {
            // All later imports have only hidden the item.
            stub.expires_ms = record.item.expires_ms;
        }
        let has_no_metadata_left = record.item == stub;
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
        updates: Vec<ItemUpdate>,
        options: UpdateOptions,
        import_id: Option<u32>,
        tracks_listing: bool,
        indexes_slots: bool,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut outcome = UpdateOutcome::default();
        let mut effects = ApplyEffects::default();
        // An item is listed once however many lines change it, because a copy for each line could be very large.
        let mut changed: BTreeMap<ItemId, ItemRecord> = BTreeMap::new();
        let mut written_slots = BTreeSet::new();
        let mut bytes_read = 0;
        for (index, ItemUpdate { item_id, mut change, take_down }) in (0..).zip(updates) {
            if bytes_read > MAX_COMMAND_READ_BYTES {
                outcome.rejected.push(overload_rejection(index));
                break;
            }
            let existing = self.item_record(tx, &item_id)?;
            bytes_read += encoded_len(&existing);
            let tombstone = if existing.is_none() { self.tombstone(tx, &item_id)? } else { None };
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

            let should_replace = options.replace && change.store_code.is_none();
            if let Some(store_code) = change.store_code.take() {
                // A store also stocks goods that are not for sale, which every list would show if it could add them.
                if prior_state != PriorState::Present {
                    let message = "the catalog has no such item, and a store's line adds none; import the item first";
                    outcome.rejected.push(RejectedUpdate { index, error: Error::invalid("item_id", message) });
                    continue;
                }
                // An empty change remains, which confirms the item like a line that has only its id.
                let row_change = std::mem::take(&mut change);
                let id = StoreRowId { item_id: item_id.clone(), store_code };
                let stored = self.store_record(tx, &id)?;
                bytes_read += encoded_len(&stored);
                match stored.with_change(&id, row_change, options.replace, import_id) {
                    Ok(record) if record == stored => {}
                    Ok(record) => {
                        self.put_store_record(tx, &mut effects, id, record);
                        written_slots.insert(self.hasher.slot(item_id.as_str()).0);
                    }
                    Err(error) => {
                        outcome.rejected.push(RejectedUpdate { index, error });
                        continue;
                    }
                }
            }

            let stated = tracks_listing.then(|| StatedFields::for_line(&change, &before.item, should_replace));
            let item = apply_line(&before, change, should_replace);
            if let Err(error) = self.limits.validate_item(&item) {
                outcome.rejected.push(RejectedUpdate { index, error });
                continue;
            }
            let mut after = ItemRecord { is_taken_down: before.is_taken_down || take_down, item, ..before };
            if tracks_listing && has_left_catalog(&after.item) && !has_left_catalog(&before.item) {
                after.suspended_expires_ms = before.item.expires_ms;
            }
            if take_down && before.is_taken_down {
                self.keep_taken_down(tx, &item_id, import_id)?;
            }

            let is_changed = prior_state != PriorState::Present || after != before;
            let changing_import = import_id.filter(|_| is_changed);
            if changing_import.is_some() || tracks_listing {
                let mut undo_log = self.undo_record(tx, &item_id)?;
                bytes_read += encoded_len(&undo_log);
                if let Some(import_id) = changing_import {
                    let is_hiding = matches!(stated, Some(StatedFields::Hiding));
                    undo_log.record(import_id, prior_state, &before, &after, is_hiding);
                }
                let confirming_id = import_id.unwrap_or(PERMANENT);
                let has_confirmed = stated.is_some_and(|stated| undo_log.confirm(confirming_id, &stated, &after.item));
                if changing_import.is_some() || has_confirmed {
                    self.put_undo_record(tx, &item_id, &undo_log);
                    written_slots.insert(self.hasher.slot(item_id.as_str()).0);
                }
            }
            if !is_changed {
                continue;
            }

            outcome.removals += u32::from(loses_value(&before.item, &after.item));
            if tombstone.is_some() {
                tx.delete(self.key(RecordKind::Deleted, &item_id));
            }
            tx.put(self.key(RecordKind::Item, &item_id), encode(&after));
            changed.insert(item_id, after);
        }
        if let Some(import_id) = import_id {
            slot_index::record_import(tx, import_id, written_slots, indexes_slots)?;
        }
        let items_upserted = changed.into_values().map(to_item_state).collect();
        Ok((ItemOutcome::Updated(outcome), ApplyEffects { items_upserted, ..effects }))
    }

    pub(crate) fn undo_import(
        &self,
        tx: &mut Transaction<'_>,
        import_id: u32,
        slots: SlotRange,
        is_dry_run: bool,
        product_attribute: Option<&str>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut progress = UndoProgress { next_slot: slots.first, ..UndoProgress::default() };
        let mut effects = ApplyEffects::default();
        let mut item_ids = Vec::new();
        let mut bytes_read = 0;
        let mut slots_read = 0;
        let must_read = slot_index::slots_to_undo(tx, import_id)?;
        while progress.next_slot < slots.end && slots_read < MAX_SLOTS_PER_UNDO && bytes_read < MAX_COMMAND_READ_BYTES {
            if !must_read(Slot(progress.next_slot)) {
                progress.next_slot += 1;
                continue;
            }
            slots_read += 1;
            let prefix = key::prefix(Slot(progress.next_slot), RecordKind::ImportUndo);
            tx.scan_prefix(&prefix, &mut |key, value| {
                bytes_read += key.len() + value.len();
                let mut undo_log: UndoRecord = decode("undo log", value)?;
                let has_entry = undo_log.entries.iter().any(|entry| entry.import_id == import_id);
                if has_entry || undo_log.withdraw_confirmations(import_id) {
                    let (item_id, _) = key::split_id(&key[prefix.len()..])?;
                    let item_id = check_stored_id(ItemId::new(item_id))?;
                    bytes_read += tx.get(&self.key(RecordKind::Item, &item_id))?.map_or(0, |item| item.len());
                    item_ids.push(item_id);
                }
                if !has_entry && undo_log.expired_imports.contains(&import_id) {
                    progress.expired += 1;
                }
                Ok(ControlFlow::Continue(()))
            })?;
            bytes_read += self.undo_store_rows(tx, &mut effects, import_id, &mut progress, is_dry_run)?;
            progress.next_slot += 1;
        }

        for item_id in item_ids {
            let mut undo_log = self.undo_record(tx, &item_id)?;
            undo_log.withdraw_confirmations(import_id);
            let Some(position) = undo_log.entries.iter().position(|entry| entry.import_id == import_id) else {
                if !is_dry_run {
                    self.put_undo_record(tx, &item_id, &undo_log);
                }
                continue;
            };
            let Some(mut record) = self.item_record(tx, &item_id)? else { continue };
            let product = ProductName::of_item(&record.item, product_attribute);
            let result = undo_log.undo(position, &mut record, self.limits);
            match result {
                UndoResult::Reverted => progress.reverted += 1,
                UndoResult::ChangedSince => progress.changed_since += 1,
                UndoResult::Delete { .. } => progress.deleted += 1,
            }
            if is_dry_run {
                continue;
            }
            if let UndoResult::Delete { was_deleted } = result {
                let tombstone = DeletedRecord {
                    is_taken_down: record.is_taken_down,
                    is_undone_import: !was_deleted,
                    labels: None,
                    product,
                };
                tx.put(self.key(RecordKind::Deleted, &item_id), encode(&tombstone));
                tx.delete(self.key(RecordKind::Item, &item_id));
                tx.delete(self.key(RecordKind::ImportUndo, &item_id));
                effects.add_deletion(item_id, tombstone);
            } else {
                self.put_undo_record(tx, &item_id, &undo_log);
                tx.put(self.key(RecordKind::Item, &item_id), encode(&record));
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
        item_id: &ItemId,
        own_import: Option<u32>,
    ) -> Result<()> {
        let mut log = self.undo_record(tx, item_id)?;
        let entry = log.entries.iter_mut().find(|entry| entry.took_down && Some(entry.import_id) != own_import);
        if let Some(entry) = entry {
            entry.took_down = false;
            self.put_undo_record(tx, item_id, &log);
        }
        Ok(())
    }

    fn undo_record(&self, view: &dyn StateView, item_id: &ItemId) -> Result<UndoRecord> {
        match view.get(&self.key(RecordKind::ImportUndo, item_id))? {
            Some(bytes) => decode("undo log", &bytes),
            None => Ok(UndoRecord::default()),
        }
    }

    fn put_undo_record(&self, tx: &mut Transaction<'_>, item_id: &ItemId, log: &UndoRecord) {
        let key = self.key(RecordKind::ImportUndo, item_id);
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

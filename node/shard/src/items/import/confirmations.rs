//! Records which later writes have *confirmed* a value or an item, by stating it again.
//!
//! An undo hands a confirmed value over to the first import that confirmed it, as if that import had written it. A
//! confirmation is not an entry of the undo log, so a daily feed that changes nothing displaces no entry.

use super::{
    FieldName, FieldUndo, FieldValue, PriorState, UndoEntry, UndoRecord, has_no_metadata, left_catalog_expiry_ms,
};
use crate::ApplyEffects;
use crate::items::state_machine::ItemShard;
use crate::state::view::Transaction;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemChange};
use docent_types::{ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// Takes the place of an import's number for a write that cannot be undone.
pub(super) const PERMANENT: u32 = 0;
/// A further confirmation is permanent, after which an unchanged line costs no write. All replicas must use the same
/// value.
const MAX_UNDOABLE_CONFIRMATIONS: usize = 3;

/// The fields that a write sets or removes.
pub(super) enum StatedFields {
    All,
    Only(BTreeSet<FieldName>),
    /// The write says only that the item has left the catalog.
    Hiding,
}

impl StatedFields {
    pub(super) fn for_change(change: &ItemChange) -> StatedFields {
        let built_in = [
            (FieldName::Title, change.title.is_some()),
            (FieldName::Categories, change.categories.is_some()),
            (FieldName::Description, change.description.is_some()),
            (FieldName::Published, change.published_ms.is_some()),
            (FieldName::AvailableFrom, change.available_from_ms.is_some()),
            (FieldName::Expires, change.expires_ms.is_some()),
        ];
        let mut fields: BTreeSet<FieldName> = change.attributes.keys().cloned().map(FieldName::Attribute).collect();
        fields.extend(built_in.into_iter().filter(|(_, is_stated)| *is_stated).map(|(field, _)| field));
        StatedFields::Only(fields)
    }

    /// Returns the fields of an imported line that is about to be applied to `item`.
    pub(super) fn for_line(change: &ItemChange, item: &Item, should_replace: bool) -> StatedFields {
        let expires_ms = Some(Some(left_catalog_expiry_ms(item.available_from_ms)));
        let hiding = ItemChange { expires_ms, ..ItemChange::default() };
        if should_replace {
            StatedFields::All
        } else if *change == hiding {
            StatedFields::Hiding
        } else {
            StatedFields::for_change(change)
        }
    }

    fn confirms(&self, field: &FieldName, undo: &FieldUndo, item: &Item) -> bool {
        match self {
            StatedFields::All => true,
            StatedFields::Hiding => *field == FieldName::Expires,
            StatedFields::Only(fields) => {
                // A title would have brought a hidden item back, so it confirms an earlier return.
                let hidden = FieldValue::Time(left_catalog_expiry_ms(item.available_from_ms));
                let is_return = *field == FieldName::Expires && undo.previous == hidden;
                fields.contains(field) || (is_return && fields.contains(&FieldName::Title))
            }
        }
    }
}

/// Adds an import to a list of confirmations, and returns true if the list has changed.
fn add_confirmation(confirmed_by: &mut Vec<u32>, import_id: u32) -> bool {
    if confirmed_by.contains(&import_id) || confirmed_by.contains(&PERMANENT) {
        return false;
    }
    if import_id == PERMANENT || confirmed_by.len() >= MAX_UNDOABLE_CONFIRMATIONS {
        *confirmed_by = vec![PERMANENT];
    } else {
        confirmed_by.push(import_id);
    }
    true
}

impl UndoRecord {
    /// Records what a write has confirmed, given the resulting `item`. Returns true if the log has changed.
    pub(super) fn confirm(&mut self, import_id: u32, stated: &StatedFields, item: &Item) -> bool {
        let is_listed = !matches!(stated, StatedFields::Hiding);
        let is_bare = has_no_metadata(item);
        let mut has_changed = false;
        let mut overwritten_fields = BTreeSet::new();
        for entry in self.entries.iter_mut().rev() {
            let is_own = entry.import_id == import_id;
            let is_reason_to_exist = entry.prior_state != PriorState::Present || (is_bare && !entry.is_hiding);
            if is_listed && is_reason_to_exist && !is_own {
                has_changed |= add_confirmation(&mut entry.confirmed_by, import_id);
            }
            for (field, undo) in &mut entry.fields {
                let is_latest = overwritten_fields.insert(field);
                if is_own || !is_latest || undo.confirmed_by.contains(&PERMANENT) {
                    continue;
                }
                if stated.confirms(field, undo, item) && field.get(item).hash() == undo.written_hash {
                    has_changed |= add_confirmation(&mut undo.confirmed_by, import_id);
                }
            }
        }
        // Only its entry tells an item that was listed by its id alone from a stub that events have created.
        if is_listed && is_bare && self.entries.iter().all(|entry| entry.is_hiding) {
            self.find_or_add_entry(0, import_id).is_hiding = false;
            has_changed = true;
        }
        has_changed
    }

    /// Removes the confirmations of an import that is undone, and returns true if there were any.
    pub(super) fn withdraw_confirmations(&mut self, import_id: u32) -> bool {
        let mut has_changed = false;
        for entry in &mut self.entries {
            let of_fields = entry.fields.values_mut().map(|undo| &mut undo.confirmed_by);
            for confirmed_by in of_fields.chain([&mut entry.confirmed_by]) {
                has_changed |= confirmed_by.contains(&import_id);
                confirmed_by.retain(|confirming_id| *confirming_id != import_id);
            }
        }
        has_changed
    }

    /// Moves what others have confirmed from `undone`, which was the entry at `position`, to their own entries. Returns
    /// true if there was anything.
    pub(super) fn hand_over_confirmed(&mut self, position: usize, undone: &mut UndoEntry) -> bool {
        let mut has_confirmed = !undone.confirmed_by.is_empty();
        for &import_id in &undone.confirmed_by {
            self.find_or_add_entry(position, import_id).is_hiding = false;
        }
        for (field, mut undo) in std::mem::take(&mut undone.fields) {
            if undo.confirmed_by.is_empty() {
                undone.fields.insert(field, undo);
                continue;
            }
            has_confirmed = true;
            let import_id = undo.confirmed_by.remove(0);
            if import_id == PERMANENT {
                continue;
            }
            let successor = self.find_or_add_entry(position, import_id);
            successor.is_hiding = undone.is_hiding;
            if let Some(own_change) = successor.fields.get_mut(&field) {
                own_change.previous = undo.previous;
            } else {
                successor.fields.insert(field, undo);
            }
        }
        has_confirmed
    }

    /// Returns the entry of an import from `start` on. A new one is placed there in the order of the imports.
    fn find_or_add_entry(&mut self, start: usize, import_id: u32) -> &mut UndoEntry {
        let later_entries = &self.entries[start..];
        let found_offset = later_entries.iter().position(|entry| entry.import_id == import_id);
        let older_count = later_entries.iter().take_while(|entry| entry.import_id < import_id).count();
        if found_offset.is_none() {
            self.entries.insert(start + older_count, UndoEntry::new(import_id, PriorState::Present));
        }
        &mut self.entries[start + found_offset.unwrap_or(older_count)]
    }
}

impl ItemShard {
    /// Executes a command. If it puts or changes items, no undo of an import reverts the values that it states.
    pub(crate) fn execute_and_confirm(
        &self,
        tx: &mut Transaction<'_>,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let stated_by_item = stated_fields(&command);
        let (outcome, effects) = self.execute(tx, command)?;
        for item in effects.items_upserted.iter().map(|state| &state.item) {
            let Some(stated) = stated_by_item.get(&item.item_id) else { continue };
            let mut undo_log = self.undo_record(tx, &item.item_id)?;
            if undo_log.confirm(PERMANENT, stated, item) {
                self.put_undo_record(tx, &item.item_id, &undo_log);
            }
        }
        Ok((outcome, effects))
    }
}

fn stated_fields(command: &ItemCommand) -> BTreeMap<ItemId, StatedFields> {
    match command {
        ItemCommand::IfRevision { command, .. } => stated_fields(command),
        ItemCommand::Put { items, .. } => items.iter().map(|item| (item.item_id.clone(), StatedFields::All)).collect(),
        ItemCommand::Import { items, .. } => {
            // An export also lists the stubs of its cluster.
            let described = items.iter().filter(|state| state.item.has_content());
            described.map(|state| (state.item.item_id.clone(), StatedFields::All)).collect()
        }
        ItemCommand::Change { changes, .. } => {
            let mut stated = BTreeMap::new();
            for (item_id, change) in changes {
                // A change for one store confirms that the item exists, but none of its values.
                let fields = stated.entry(item_id.clone()).or_insert(StatedFields::Only(BTreeSet::new()));
                if change.store_code.is_none() {
                    *fields = StatedFields::for_change(change);
                }
            }
            stated
        }
        _ => BTreeMap::new(),
    }
}

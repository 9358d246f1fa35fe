//! The state machine of an item shard: item metadata, take-downs and deletions.

use crate::ApplyEffects;
use crate::items::deleted_labels::extract_labels;
use crate::items::import::store_rows::{StoreRowId, scan_without_store_rows};
use crate::layout::key::{self, ParsedKey, RecordKind};
use crate::layout::record::{DeletedRecord, ItemRecord, check_stored_id, decode, encode};
use crate::lifecycle::{restore, split};
use crate::state::view::{StateView, Transaction};
use crate::writes::idempotency;
use docent_placement::SlotHasher;
use docent_types::command::{ItemCommand, ItemOutcome, LabelRetention};
use docent_types::error::{Error, Result};
use docent_types::item::{DeletedItem, Item, ItemChange, ItemState};
use docent_types::limits::RecordLimits;
use docent_types::product::ProductName;
use docent_types::{ItemId, Keyspace, Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The total stored size of the items that one command may change. All replicas must use the same value.
pub const MAX_CHANGED_BYTES: usize = 8 << 20;

/// An item with the changes of a command applied, before it is validated and written.
struct ChangedItem {
    record: ItemRecord,
    /// The index, within the command, of the last change to the item.
    last_change_index: u32,
}

/// Applies commands to an item shard and reads from it. The state itself is in a [`StateView`].
///
/// **Invariant:** an item has either a [`RecordKind::Item`] record or a [`RecordKind::Deleted`] tombstone, never both.
#[derive(Clone, Copy, Debug)]
pub struct ItemShard {
    pub(crate) hasher: SlotHasher,
    pub(crate) limits: &'static RecordLimits,
}

impl ItemShard {
    /// Creates a shard that maps ids to slots with `hasher`, which is fixed when the cluster is bootstrapped.
    pub fn new(hasher: SlotHasher) -> ItemShard {
        ItemShard { hasher, limits: &RecordLimits::CURRENT }
    }

    /// Returns this shard with the limits that hold for one log entry.
    pub fn with_limits(self, limits: &'static RecordLimits) -> ItemShard {
        ItemShard { limits, ..self }
    }

    /// Applies the command at `log_index`, which must increase from call to call.
    ///
    /// # Errors
    /// Fails only if the store cannot be read or is corrupt; the replica must then stop. A rejected command is reported
    /// in the outcome.
    pub fn apply(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        if let ItemCommand::Split(step) = command {
            let applied = split::apply_command(tx, Keyspace::Items, log_index, step)?;
            return Ok((ItemOutcome::Split(applied.outcome), self.effects_of_copy(tx, &applied.changed_keys)?));
        }
        let split_record = split::read_split_record(tx, Keyspace::Items)?.unwrap_or_default();
        if !split_record.phase.accepts_writes() {
            return Ok((ItemOutcome::NotServing, ApplyEffects::default()));
        }

        let is_restore = matches!(
            command,
            ItemCommand::Digest
                | ItemCommand::RestoreTakeDowns { .. }
                | ItemCommand::Restore(_)
                | ItemCommand::RestoreDone(_)
        );
        if !is_restore && restore::read_lineage(tx, Keyspace::Items)?.is_some_and(|lineage| !lineage.is_complete) {
            return Ok((ItemOutcome::Restoring, ApplyEffects::default()));
        }
        let ItemCommand::Idempotent { idempotency_key, command, timing } = command else {
            return self.execute(tx, command);
        };
        if let Some(outcome) = idempotency::stored_outcome(tx, Keyspace::Items, idempotency_key)? {
            return Ok((outcome, ApplyEffects::default()));
        }
        let (outcome, effects) = match timing {
            Some(timing) => self.execute_unless_superseded(tx, *command, timing)?,
            None => self.execute(tx, *command)?,
        };
        idempotency::store_outcome(
            tx,
            Keyspace::Items,
            split_record.ring_position(log_index),
            idempotency_key,
            &outcome,
        )?;
        Ok((outcome, effects))
    }

    /// Applies a command without checking for a restore or for a duplicate. Commands that wrap another one recurse
    /// here.
    pub(crate) fn execute(
        &self,
        tx: &mut Transaction<'_>,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        match command {
            ItemCommand::CreateStubs { item_ids } => self.create_stubs(tx, item_ids),
            ItemCommand::CreateTombstones { item_ids } => self.create_tombstones(tx, item_ids),
            ItemCommand::ImportTombstones { items } => self.import_tombstones(tx, items),
            ItemCommand::ReleaseStubs { item_ids } => self.release_stubs(tx, item_ids),
            ItemCommand::RemoveStubs { item_ids } => self.remove_stubs(tx, item_ids),
            ItemCommand::Put { items } => self.put_items(tx, items.into_iter().map(|item| (item, false)), true),
            ItemCommand::Import { items, restore_deleted } => {
                let items = items.into_iter().map(|state| (state.item, state.is_taken_down));
                self.put_items(tx, items, restore_deleted)
            }
            ItemCommand::ImportUpdates { updates, options, import, tracks_listing, indexes_slots } => {
                self.import_updates(tx, updates, options, import, tracks_listing, indexes_slots)
            }
            ItemCommand::UndoImport { import, slots, is_dry_run, product_attribute } => {
                self.undo_import(tx, import, slots, is_dry_run, product_attribute.as_deref())
            }
            ItemCommand::SetTakenDown { item_id, is_taken_down, taken_down_ms } => {
                self.set_taken_down(tx, item_id, is_taken_down, taken_down_ms)
            }
            ItemCommand::Delete { item_id, keep_labels } => self.delete(tx, item_id, keep_labels),
            ItemCommand::Change { changes } => self.apply_changes(tx, changes),
            ItemCommand::PutEmbeddings(embeddings) => self.put_embeddings(tx, embeddings),
            ItemCommand::RemoveEmbeddings { item_ids, kept } => self.remove_embeddings(tx, item_ids, &kept),
            ItemCommand::Digest => Ok((ItemOutcome::Done, ApplyEffects::default())),
            // A split command is applied only if no other command wraps it.
            ItemCommand::Split(_) => Ok((ItemOutcome::NotServing, ApplyEffects::default())),
            ItemCommand::IfRevision { item_id, expected_revision, command } => {
                self.apply_if_revision(tx, item_id, expected_revision, *command)
            }
            // If idempotent commands are nested, only the outermost key counts.
            ItemCommand::Idempotent { command, .. } => self.execute(tx, *command),
            ItemCommand::RestoreTakeDowns { restore, item_ids } => {
                let outcome = self.restore_take_downs(tx, restore, &item_ids)?;
                Ok((ItemOutcome::Restore(outcome), ApplyEffects::default()))
            }
            ItemCommand::Restore(chunk) => {
                let outcome = restore::apply_chunk::<Self>(tx, self.hasher, &chunk)?;
                Ok((ItemOutcome::Restore(outcome), ApplyEffects::default()))
            }
            ItemCommand::RestoreDone(end) => {
                let outcome = restore::finish_restore(tx, Keyspace::Items, &end)?;
                Ok((ItemOutcome::Restore(outcome), ApplyEffects::for_restore(outcome)))
            }
        }
    }

    /// Returns the effects of records that a split has copied into this shard. An item and its tombstone may arrive in
    /// different chunks, so each effect follows from the item's resulting state and not from the record that changed.
    fn effects_of_copy(&self, view: &dyn StateView, changed_keys: &[Vec<u8>]) -> Result<ApplyEffects> {
        let mut effects = ApplyEffects::for_split_step();
        let mut item_ids = BTreeSet::new();
        for changed_key in changed_keys {
            let Some(parsed) = key::parse(changed_key) else {
                continue;
            };
            if matches!(parsed.kind, RecordKind::Item | RecordKind::Deleted) {
                item_ids.insert(check_stored_id(ItemId::new(key::split_id(parsed.suffix)?.0))?);
            } else if parsed.kind == RecordKind::StoreRow {
                effects.store_rows.push(self.store_row(view, StoreRowId::from_key(changed_key)?)?);
            }
        }
        for item_id in item_ids {
            match self.item(view, &item_id)? {
                Some(state) => effects.items_upserted.push(state),
                None => match self.tombstone(view, &item_id)? {
                    Some(tombstone) => effects.add_deletion(item_id, tombstone),
                    None => {
                        effects.items_forgotten.push(item_id.clone());
                        effects.items_deleted.push(item_id);
                    }
                },
            }
        }
        Ok(effects)
    }

    /// Returns an item, or `None` if it does not exist. Its `events` count is left at zero.
    pub fn item(&self, view: &dyn StateView, item_id: &ItemId) -> Result<Option<ItemState>> {
        let Some(record) = self.item_record(view, item_id)? else { return Ok(None) };
        Ok(Some(to_item_state(record)))
    }

    /// Creates a record without metadata for each item that is neither stored nor deleted.
    fn create_stubs(&self, tx: &mut Transaction<'_>, item_ids: Vec<ItemId>) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        for item_id in item_ids {
            if !self.is_known(tx, &item_id)? {
                self.put_stub(tx, &mut effects, item_id);
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    /// Marks items as deleted, unless they are already known.
    fn create_tombstones(
        &self,
        tx: &mut Transaction<'_>,
        item_ids: Vec<ItemId>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut items_deleted = Vec::new();
        for item_id in item_ids {
            if !self.is_known(tx, &item_id)? {
                let deleted =
                    DeletedRecord { is_taken_down: false, is_undone_import: false, labels: None, product: None };
                tx.put(self.key(RecordKind::Deleted, &item_id), encode(&deleted));
                items_deleted.push(item_id);
            }
        }
        Ok((ItemOutcome::Done, ApplyEffects { items_deleted, ..ApplyEffects::default() }))
    }

    /// Stores the tombstones of an export. One that is already stored gains a take-down or a product, and loses nothing.
    fn import_tombstones(
        &self,
        tx: &mut Transaction<'_>,
        items: Vec<DeletedItem>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        for DeletedItem { item_id, is_taken_down, is_undone_import, product } in items {
            if tx.contains(&self.key(RecordKind::Item, &item_id))? {
                continue;
            }
            let tombstone = match self.tombstone(tx, &item_id)? {
                None => DeletedRecord { is_taken_down, is_undone_import, labels: None, product },
                Some(stored) => DeletedRecord {
                    is_taken_down: stored.is_taken_down || is_taken_down,
                    is_undone_import: stored.is_undone_import && is_undone_import,
                    labels: stored.labels,
                    product: stored.product.or(product),
                },
            };
            tx.put(self.key(RecordKind::Deleted, &item_id), encode(&tombstone));
            effects.add_deletion(item_id, tombstone);
        }
        Ok((ItemOutcome::Done, effects))
    }

    /// Returns true if the item exists or has a tombstone. Events create stubs only for other items.
    pub fn is_known(&self, view: &dyn StateView, item_id: &ItemId) -> Result<bool> {
        Ok(view.contains(&self.key(RecordKind::Item, item_id))?
            || view.contains(&self.key(RecordKind::Deleted, item_id))?)
    }

    fn put_stub(&self, tx: &mut Transaction<'_>, effects: &mut ApplyEffects, item_id: ItemId) {
        let record = ItemRecord::new(Item::stub(item_id), false);
        tx.put(self.key(RecordKind::Item, &record.item.item_id), encode(&record));
        effects.items_upserted.push(to_item_state(record));
    }

    /// Stores items, each paired with a flag that takes it down. An existing take-down is never lifted. Deleted items
    /// are skipped unless `restore_deleted` is set.
    fn put_items(
        &self,
        tx: &mut Transaction<'_>,
        items: impl Iterator<Item = (Item, bool)>,
        restore_deleted: bool,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        let mut skipped = Vec::new();
        for (index, (mut item, take_down)) in (0..).zip(items) {
            let stored = self.item_record(tx, &item.item_id)?;
            let stored_take_down = stored.as_ref().map(|record| record.is_taken_down);
            let tombstone = if stored_take_down.is_none() { self.tombstone(tx, &item.item_id)? } else { None };
            if tombstone.as_ref().is_some_and(|tombstone| !tombstone.is_undone_import) && !restore_deleted {
                skipped.push(index);
                continue;
            }
            if tombstone.is_some() {
                tx.delete(self.key(RecordKind::Deleted, &item.item_id));
            }
            if take_down && stored_take_down == Some(true) {
                self.keep_taken_down(tx, &item.item_id, None)?;
            }
            let was_taken_down = stored_take_down.or(tombstone.map(|tombstone| tombstone.is_taken_down));
            let is_taken_down = take_down || was_taken_down.unwrap_or(false);
            match &stored {
                Some(record) => item.inherit_embeddings(&record.item),
                None => item.text_embeddings.clear(),
            }
            let taken_down_ms = stored.and_then(|record| record.taken_down_ms);
            let record = ItemRecord { taken_down_ms, ..ItemRecord::new(item, is_taken_down) };
            tx.put(self.key(RecordKind::Item, &record.item.item_id), encode(&record));
            effects.items_upserted.push(to_item_state(record));
        }
        let outcome = if skipped.is_empty() { ItemOutcome::Done } else { ItemOutcome::Skipped(skipped) };
        Ok((outcome, effects))
    }

    /// Applies all changes or none. Each item is read, validated and written once, however often it is named.
    ///
    /// A change of a few bytes rewrites a whole item. If the items have more than [`MAX_CHANGED_BYTES`] together, the
    /// command is rejected as `Overloaded` at the index of the first change that does not fit. The gateway then resends
    /// it in smaller batches, between which other writes can run.
    fn apply_changes(
        &self,
        tx: &mut Transaction<'_>,
        changes: Vec<(ItemId, ItemChange)>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        let mut changed = BTreeMap::<ItemId, ChangedItem>::new();
        let mut changed_rows = BTreeMap::new();
        let mut skipped = Vec::new();
        let mut bytes_read = 0;
        for (index, (item_id, change)) in (0..).zip(changes) {
            let mut record = match changed.remove(&item_id) {
                Some(earlier) => earlier.record,
                None => {
                    let Some(bytes) = tx.get(&self.key(RecordKind::Item, &item_id))? else {
                        skipped.push(index);
                        continue;
                    };
                    if bytes_read > MAX_CHANGED_BYTES {
                        let error = Error::overloaded("the items are too large to be changed in one write", 0);
                        return Ok((ItemOutcome::Rejected(index, error), effects));
                    }
                    bytes_read += bytes.len();
                    decode("item", &bytes)?
                }
            };
            if let Some(store_code) = change.store_code.clone() {
                let id = StoreRowId { item_id: item_id.clone(), store_code };
                let before = match changed_rows.remove(&id) {
                    Some(earlier) => earlier,
                    None => self.store_record(tx, &id)?,
                };
                match before.with_change(&id, change, false, None) {
                    Ok(after) => changed_rows.insert(id, after),
                    Err(error) => return Ok((ItemOutcome::Rejected(index, error), effects)),
                };
            } else {
                change.apply_to(&mut record.item);
            }
            changed.insert(item_id, ChangedItem { record, last_change_index: index });
        }

        // Report the invalid item whose last change comes first in the command.
        let invalid = changed
            .values()
            .filter_map(|item| Some((item.last_change_index, self.limits.validate_item(&item.record.item).err()?)));
        if let Some((index, error)) = invalid.min_by_key(|(index, _)| *index) {
            return Ok((ItemOutcome::Rejected(index, error), effects));
        }

        for (id, record) in changed_rows {
            self.put_store_record(tx, &mut effects, id, record);
        }
        for (item_id, ChangedItem { record, .. }) in changed {
            tx.put(self.key(RecordKind::Item, &item_id), encode(&record));
            effects.items_upserted.push(to_item_state(record));
        }
        let outcome = if skipped.is_empty() { ItemOutcome::Done } else { ItemOutcome::Skipped(skipped) };
        Ok((outcome, effects))
    }

    fn set_taken_down(
        &self,
        tx: &mut Transaction<'_>,
        item_id: ItemId,
        is_taken_down: bool,
        taken_down_ms: Option<i64>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        let Some(mut record) = self.item_record(tx, &item_id)? else {
            return Ok((ItemOutcome::NotFound, effects));
        };
        self.keep_taken_down(tx, &item_id, None)?;
        if record.is_taken_down != is_taken_down {
            record.is_taken_down = is_taken_down;
            record.taken_down_ms = taken_down_ms.filter(|_| is_taken_down);
            tx.put(self.key(RecordKind::Item, &item_id), encode(&record));
            if is_taken_down {
                effects.items_taken_down.push(item_id);
            } else {
                effects.items_restored.push(item_id);
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    /// Replaces an item, its undo log and its rows in stores with a tombstone, which preserves a take-down and the
    /// name of its product.
    fn delete(
        &self,
        tx: &mut Transaction<'_>,
        item_id: ItemId,
        keep_labels: Option<LabelRetention>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        let Some(ItemRecord { is_taken_down, item, .. }) = self.item_record(tx, &item_id)? else {
            // If undoing an import removed the item, this explicit deletion replaces that tombstone, so that later
            // imports do not recreate the item.
            if let Some(deleted) = self.tombstone(tx, &item_id)? {
                let deleted = DeletedRecord { is_undone_import: false, ..deleted };
                tx.put(self.key(RecordKind::Deleted, &item_id), encode(&deleted));
            }
            return Ok((ItemOutcome::NotFound, effects));
        };
        tx.delete(self.key(RecordKind::Item, &item_id));
        tx.delete(self.key(RecordKind::ImportUndo, &item_id));
        self.delete_store_rows(tx, &mut effects, &item_id)?;
        let product_attribute = keep_labels.as_ref().and_then(|retention| retention.product_attribute.as_deref());
        let product = ProductName::of_item(&item, product_attribute);
        let labels = keep_labels.and_then(|retention| extract_labels(item, &retention));
        let deleted = DeletedRecord { is_taken_down, is_undone_import: false, labels, product };
        tx.put(self.key(RecordKind::Deleted, &item_id), encode(&deleted));
        effects.add_deletion(item_id, deleted);
        Ok((ItemOutcome::Done, effects))
    }

    pub(crate) fn key(&self, kind: RecordKind, item_id: &ItemId) -> Vec<u8> {
        key::item(self.hasher.slot(item_id.as_str()), kind, item_id)
    }

    pub(crate) fn item_record(&self, view: &dyn StateView, item_id: &ItemId) -> Result<Option<ItemRecord>> {
        view.get(&self.key(RecordKind::Item, item_id))?.map(|bytes| decode("item", &bytes)).transpose()
    }

    pub(crate) fn tombstone(&self, view: &dyn StateView, item_id: &ItemId) -> Result<Option<DeletedRecord>> {
        let bytes = view.get(&self.key(RecordKind::Deleted, item_id))?;
        bytes.map(|bytes| decode("deleted item", &bytes)).transpose()
    }
}

impl ApplyEffects {
    pub(crate) fn add_deletion(&mut self, item_id: ItemId, tombstone: DeletedRecord) {
        self.deleted_labels.extend(tombstone.labels);
        if let Some(product) = tombstone.product {
            self.deleted_products.insert(item_id.clone(), product);
        }
        self.items_deleted.push(item_id);
    }
}

/// Converts a record to an item's state. The `events` count is left at zero, because only the user shards know it; see
/// [`docent_feedback::popularity_counts`].
pub(crate) fn to_item_state(record: ItemRecord) -> ItemState {
    let ItemRecord { is_taken_down, item, taken_down_ms, .. } = record;
    ItemState { item, is_taken_down, events: 0, taken_down_ms }
}

/// Visits the items of `slots`, ordered by slot and then by id, with their `events` counts at zero.
///
/// A node scans once to build its popularity list and search index, and then keeps them current from [`ApplyEffects`].
pub fn scan_items(
    view: &dyn StateView,
    slots: SlotRange,
    visit: &mut dyn FnMut(ItemState) -> Result<ControlFlow<()>>,
) -> Result<()> {
    scan_item_records(view, slots, &mut |_, record| visit(to_item_state(record)))
}

/// Visits the deleted items of `slots`, ordered by slot and then by id.
pub fn scan_deleted_items(view: &dyn StateView, slots: SlotRange, visit: &mut dyn FnMut(DeletedItem)) -> Result<()> {
    scan_without_store_rows(view, slots, &mut |key, value| {
        if let Some(ParsedKey { kind: RecordKind::Deleted, suffix, .. }) = key::parse(key) {
            let item_id = check_stored_id(ItemId::new(key::split_id(suffix)?.0))?;
            let DeletedRecord { is_taken_down, is_undone_import, product, .. } = decode("deleted item", value)?;
            visit(DeletedItem { item_id, is_taken_down, is_undone_import, product });
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Visits the item records of `slots`, ordered by slot and then by id.
pub fn scan_item_records(
    view: &dyn StateView,
    slots: SlotRange,
    visit: &mut dyn FnMut(Slot, ItemRecord) -> Result<ControlFlow<()>>,
) -> Result<()> {
    // One scan covers all slots, because starting a scan costs as much as reading a few hundred records.
    scan_without_store_rows(view, slots, &mut |key, value| match key::parse(key) {
        Some(ParsedKey { slot, kind: RecordKind::Item, .. }) => visit(slot, decode("item", value)?),
        _ => Ok(ControlFlow::Continue(())),
    })
}

/// Returns the stored keys and values of the items and tombstones of `slots` whose keys follow `after`, which is empty
/// for the first page. A page ends once it has `page_bytes`, and is empty only if no record is left.
pub fn read_raw_item_page(
    view: &dyn StateView,
    slots: SlotRange,
    after: &[u8],
    page_bytes: usize,
) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let first = key::parse(after).map_or(slots.first, |parsed| parsed.slot.0);
    let mut page = Vec::new();
    let mut size_bytes = 0;
    scan_without_store_rows(view, SlotRange { first, end: slots.end }, &mut |key, value| {
        let kind = key::parse(key).map(|parsed| parsed.kind);
        if key <= after || !matches!(kind, Some(RecordKind::Item | RecordKind::Deleted)) {
            return Ok(ControlFlow::Continue(()));
        }
        page.push((key.to_vec(), value.to_vec()));
        size_bytes += key.len() + value.len();
        Ok(if size_bytes < page_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(page)
}

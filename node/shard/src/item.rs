//! The item shard's state machine: metadata, take-down, deletion.

use crate::key::{self, ParsedKey, RecordKind};
use crate::record::{DeletedRecord, ItemRecord, check_stored_id, decode, encode};
use crate::view::{StateView, Transaction};
use crate::{ApplyEffects, idempotency, restore};
use docent_placement::SlotHasher;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::error::{Error, Result};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::{ItemId, Keyspace, Slot, SlotRange, TenantId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The stored bytes of the items that one command may change. This is part of the replicated behaviour.
pub const MAX_CHANGED_BYTES: usize = 8 << 20;

/// An item with the changes of a command applied, before it is validated and written.
struct ChangedItem {
    record: ItemRecord,
    /// The place in the command of the last change that names the item.
    last_change_index: u32,
}

/// An item shard. Holds no state: that is in the [`StateView`].
///
/// **Invariant:** an item has a [`RecordKind::Item`] record or, once it was deleted, a [`RecordKind::Deleted`] one; never both.
#[derive(Clone, Copy, Debug)]
pub struct ItemShard {
    hasher: SlotHasher,
}

impl ItemShard {
    /// A shard that finds slots with `hasher`, which is fixed at the cluster's birth.
    pub fn new(hasher: SlotHasher) -> ItemShard {
        ItemShard { hasher }
    }

    /// Applies the command at log index `index`, which must rise from call to call. Errors are the store's and stop the replica; what is refused
    /// is an outcome.
    pub fn apply(
        &self,
        tx: &mut Transaction<'_>,
        index: u64,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let is_restore = matches!(command, ItemCommand::Digest | ItemCommand::Restore(_) | ItemCommand::RestoreDone(_));
        if !is_restore && restore::read_lineage(tx, Keyspace::Items)?.is_some_and(|lineage| !lineage.is_complete) {
            return Ok((ItemOutcome::Restoring, ApplyEffects::default()));
        }
        let ItemCommand::Idempotent { idempotency_key: write, command } = command else {
            return self.execute(tx, command);
        };
        if let Some(outcome) = idempotency::stored_outcome(tx, Keyspace::Items, write)? {
            return Ok((outcome, ApplyEffects::default()));
        }
        let (outcome, effects) = self.execute(tx, *command)?;
        idempotency::store_outcome(tx, Keyspace::Items, index, write, &outcome)?;
        Ok((outcome, effects))
    }

    pub(crate) fn execute(
        &self,
        tx: &mut Transaction<'_>,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        match command {
            ItemCommand::CreateStubs { tenant, item_ids } => self.create_stubs(tx, tenant, item_ids),
            ItemCommand::CreateTombstones { tenant, item_ids } => self.create_tombstones(tx, tenant, item_ids),
            ItemCommand::Put { tenant, items } => {
                self.put_items(tx, tenant, items.into_iter().map(|item| (item, false)), true)
            }
            ItemCommand::Import { tenant, items, restore_deleted } => {
                let items = items.into_iter().map(|state| (state.item, state.is_taken_down));
                self.put_items(tx, tenant, items, restore_deleted)
            }
            ItemCommand::ImportUpdates { tenant, updates, options, import } => {
                self.import_updates(tx, tenant, updates, options, import)
            }
            ItemCommand::UndoImport { tenant, import, slots, is_dry_run } => {
                self.undo_import(tx, tenant, import, slots, is_dry_run)
            }
            ItemCommand::SetTakenDown { tenant, item_id, is_taken_down } => {
                self.set_taken_down(tx, tenant, item_id, is_taken_down)
            }
            ItemCommand::Delete { tenant, item_id } => self.delete(tx, tenant, item_id),
            ItemCommand::Change { tenant, changes } => self.apply_changes(tx, tenant, changes),
            ItemCommand::Digest => Ok((ItemOutcome::Done, ApplyEffects::default())),
            ItemCommand::IfRevision { tenant, item_id, expected_revision: revision, command } => {
                self.apply_if_revision(tx, (tenant, item_id), revision, *command)
            }
            // One within another counts as the outer one.
            ItemCommand::Idempotent { command, .. } => self.execute(tx, *command),
            ItemCommand::Restore(part) => {
                let outcome = restore::apply_chunk(tx, Keyspace::Items, self.hasher, &part)?;
                Ok((ItemOutcome::Restore(outcome), ApplyEffects::default()))
            }
            ItemCommand::RestoreDone(end) => {
                let outcome = restore::finish_restore(tx, Keyspace::Items, &end)?;
                Ok((ItemOutcome::Restore(outcome), ApplyEffects::for_restore(outcome)))
            }
        }
    }

    /// An item as it is, without its count of events; `None` where there is none.
    pub fn item(&self, view: &dyn StateView, tenant: &TenantId, item_id: &ItemId) -> Result<Option<ItemState>> {
        let Some(record) = self.item_record(view, tenant, item_id)? else { return Ok(None) };
        Ok(Some(to_item_state(record)))
    }

    fn create_stubs(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        item_ids: Vec<ItemId>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::for_tenant(tenant);
        for item_id in item_ids {
            if !self.is_known(tx, &effects.tenant, &item_id)? {
                self.put_stub(tx, &mut effects, item_id);
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    fn create_tombstones(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        item_ids: Vec<ItemId>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut items_deleted = Vec::new();
        for item_id in item_ids {
            if !self.is_known(tx, &tenant, &item_id)? {
                let deleted = DeletedRecord { is_taken_down: false, is_undone_import: false };
                tx.put(self.key(&tenant, RecordKind::Deleted, &item_id), encode(&deleted));
                items_deleted.push(item_id);
            }
        }
        Ok((ItemOutcome::Done, ApplyEffects { items_deleted, ..ApplyEffects::for_tenant(tenant) }))
    }

    /// Whether the item is there or was deleted: then no event makes a stub of it.
    pub fn is_known(&self, view: &dyn StateView, tenant: &TenantId, item_id: &ItemId) -> Result<bool> {
        Ok(view.contains(&self.key(tenant, RecordKind::Item, item_id))?
            || view.contains(&self.key(tenant, RecordKind::Deleted, item_id))?)
    }

    fn put_stub(&self, tx: &mut Transaction<'_>, effects: &mut ApplyEffects, item_id: ItemId) {
        let record = ItemRecord { is_taken_down: false, item: Item::stub(item_id) };
        tx.put(self.key(&effects.tenant, RecordKind::Item, &record.item.item_id), encode(&record));
        effects.items_upserted.push(to_item_state(record));
    }

    /// Puts items, each with whether to take it down; one that is down stays down. Deleted ones come back or are left out.
    fn put_items(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        items: impl Iterator<Item = (Item, bool)>,
        restore_deleted: bool,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let (mut effects, mut left_out) = (ApplyEffects::for_tenant(tenant), Vec::new());
        for (place, (item, take_down)) in (0..).zip(items) {
            let tenant = &effects.tenant;
            let before = self.item_record(tx, tenant, &item.item_id)?.map(|record| record.is_taken_down);
            let deleted = if before.is_none() { self.tombstone(tx, tenant, &item.item_id)? } else { None };
            if deleted.is_some_and(|deleted| !deleted.is_undone_import) && !restore_deleted {
                left_out.push(place);
                continue;
            }
            if deleted.is_some() {
                tx.delete(self.key(tenant, RecordKind::Deleted, &item.item_id));
            }
            if take_down && before == Some(true) {
                self.keep_taken_down(tx, tenant, &item.item_id, None)?;
            }
            let known = before.or(deleted.map(|deleted| deleted.is_taken_down));
            let is_taken_down = take_down || known.unwrap_or(false);
            let record = ItemRecord { is_taken_down, item };
            tx.put(self.key(tenant, RecordKind::Item, &record.item.item_id), encode(&record));
            effects.items_upserted.push(to_item_state(record));
        }
        let outcome = if left_out.is_empty() { ItemOutcome::Done } else { ItemOutcome::Skipped(left_out) };
        Ok((outcome, effects))
    }

    /// Applies all changes or none. Each item is read, validated and written once, however often it is named.
    ///
    /// A change of a few bytes rewrites a whole item. If the items have more than [`MAX_CHANGED_BYTES`] together, the
    /// command is rejected as `Overloaded` at the place of the first change that does not fit, and the gateway sends it
    /// again in parts, between which other writes get their turn.
    fn apply_changes(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        changes: Vec<(ItemId, ItemChange)>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::for_tenant(tenant);
        let mut changed = BTreeMap::<ItemId, ChangedItem>::new();
        let mut left_out = Vec::new();
        let mut bytes_read = 0;
        for (place, (item_id, change)) in (0..).zip(changes) {
            let mut record = match changed.remove(&item_id) {
                Some(earlier) => earlier.record,
                None => {
                    let Some(bytes) = tx.get(&self.key(&effects.tenant, RecordKind::Item, &item_id))? else {
                        left_out.push(place);
                        continue;
                    };
                    if bytes_read > MAX_CHANGED_BYTES {
                        let error = Error::overloaded("the items are too large to be changed in one write", 0);
                        return Ok((ItemOutcome::Rejected(place, error), effects));
                    }
                    bytes_read += bytes.len();
                    decode("item", &bytes)?
                }
            };
            change.apply_to(&mut record.item);
            changed.insert(item_id, ChangedItem { record, last_change_index: place });
        }
        let invalid =
            changed.values().filter_map(|item| Some((item.last_change_index, item.record.item.validate().err()?)));
        if let Some((place, error)) = invalid.min_by_key(|(place, _)| *place) {
            return Ok((ItemOutcome::Rejected(place, error), effects));
        }
        for (item_id, ChangedItem { record, .. }) in changed {
            tx.put(self.key(&effects.tenant, RecordKind::Item, &item_id), encode(&record));
            effects.items_upserted.push(to_item_state(record));
        }
        let outcome = if left_out.is_empty() { ItemOutcome::Done } else { ItemOutcome::Skipped(left_out) };
        Ok((outcome, effects))
    }

    fn set_taken_down(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        item_id: ItemId,
        is_taken_down: bool,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::for_tenant(tenant);
        let Some(mut record) = self.item_record(tx, &effects.tenant, &item_id)? else {
            return Ok((ItemOutcome::NotFound, effects));
        };
        self.keep_taken_down(tx, &effects.tenant, &item_id, None)?;
        if record.is_taken_down != is_taken_down {
            record.is_taken_down = is_taken_down;
            tx.put(self.key(&effects.tenant, RecordKind::Item, &item_id), encode(&record));
            match is_taken_down {
                true => effects.items_taken_down.push(item_id),
                false => effects.items_restored.push(item_id),
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    fn delete(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        item_id: ItemId,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::for_tenant(tenant);
        let Some(ItemRecord { is_taken_down, .. }) = self.item_record(tx, &effects.tenant, &item_id)? else {
            // An item that an undo removed is now deleted on purpose, so imports must no longer bring it back.
            if let Some(deleted) = self.tombstone(tx, &effects.tenant, &item_id)? {
                let deleted = DeletedRecord { is_undone_import: false, ..deleted };
                tx.put(self.key(&effects.tenant, RecordKind::Deleted, &item_id), encode(&deleted));
            }
            return Ok((ItemOutcome::NotFound, effects));
        };
        tx.delete(self.key(&effects.tenant, RecordKind::Item, &item_id));
        tx.delete(self.key(&effects.tenant, RecordKind::ImportUndo, &item_id));
        let deleted = DeletedRecord { is_taken_down, is_undone_import: false };
        tx.put(self.key(&effects.tenant, RecordKind::Deleted, &item_id), encode(&deleted));
        effects.items_deleted.push(item_id);
        Ok((ItemOutcome::Done, effects))
    }

    pub(crate) fn key(&self, tenant: &TenantId, kind: RecordKind, item_id: &ItemId) -> Vec<u8> {
        key::item(self.hasher.slot(tenant, item_id.as_str()), tenant, kind, item_id)
    }

    pub(crate) fn item_record(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        item_id: &ItemId,
    ) -> Result<Option<ItemRecord>> {
        view.get(&self.key(tenant, RecordKind::Item, item_id))?.map(|bytes| decode("item", &bytes)).transpose()
    }

    pub(crate) fn tombstone(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        item_id: &ItemId,
    ) -> Result<Option<DeletedRecord>> {
        let bytes = view.get(&self.key(tenant, RecordKind::Deleted, item_id))?;
        bytes.map(|bytes| decode("deleted item", &bytes)).transpose()
    }
}

/// The state of a record. How many events an item has is known to the user shards: [`crate::tally`].
pub(crate) fn to_item_state(record: ItemRecord) -> ItemState {
    ItemState { item: record.item, is_taken_down: record.is_taken_down, events: 0 }
}

/// Visits the items of `slots` by (slot, id bytes), without their counts of events. A node fills its popularity list and its index from this once, and
/// follows the [`ApplyEffects`] from then on.
pub fn scan_items(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(ItemState) -> Result<ControlFlow<()>>,
) -> Result<()> {
    scan_item_records(view, tenant, slots, &mut |_, record| visit(to_item_state(record)))
}

/// Visits the items of `slots` that were deleted, by (slot, id bytes).
pub fn scan_deleted_items(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(ItemId),
) -> Result<()> {
    let (from, to) = key::slot_bounds(Keyspace::Items, slots);
    view.scan(&from, Some(&to), &mut |key, _| {
        if let Some(ParsedKey { tenant: whose, kind: RecordKind::Deleted, suffix: rest, .. }) = key::parse(key)
            && whose == tenant.as_str()
        {
            visit(check_stored_id(ItemId::new(key::split_id(rest)?.0))?);
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Visits the records of `slots` by (slot, id bytes).
pub fn scan_item_records(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(Slot, ItemRecord) -> Result<ControlFlow<()>>,
) -> Result<()> {
    // One scan for all slots, because a scan's beginning costs as much as some hundred records.
    let (from, to) = key::slot_bounds(Keyspace::Items, slots);
    view.scan(&from, Some(&to), &mut |key, value| match key::parse(key) {
        Some(ParsedKey { slot, tenant: whose, kind: RecordKind::Item, .. }) if whose == tenant.as_str() => {
            visit(slot, decode("item", value)?)
        }
        _ => Ok(ControlFlow::Continue(())),
    })
}

//! The item shard's state machine: metadata, take-down, deletion.

use crate::key::{self, Kind, Parts};
use crate::record::{DeletedRecord, ItemRecord, decode, encode, stored};
use crate::view::{Tx, View};
use crate::{Effects, once, restore};
use docent_placement::SlotHasher;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::error::{Error, Result};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::{ItemId, Keyspace, Slot, SlotRange, TenantId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The stored bytes of the items that one command may change. This is part of the replicated behaviour.
pub const CHANGED_BYTES_MAX: usize = 8 << 20;

/// An item with the changes of a command applied, before it is validated and written.
struct ChangedItem {
    record: ItemRecord,
    /// The place in the command of the last change that names the item.
    last_place: u32,
}

/// An item shard. Holds no state: that is in the [`View`].
///
/// **Invariant:** an item has a [`Kind::Item`] record or, once it was deleted, a [`Kind::Deleted`] one; never both.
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
    pub fn apply(&self, tx: &mut Tx<'_>, index: u64, command: ItemCommand) -> Result<(ItemOutcome, Effects)> {
        let is_restore = matches!(command, ItemCommand::Digest | ItemCommand::Restore(_) | ItemCommand::RestoreDone(_));
        if !is_restore && restore::lineage(tx, Keyspace::Items)?.is_some_and(|lineage| !lineage.is_whole) {
            return Ok((ItemOutcome::Restoring, Effects::default()));
        }
        let ItemCommand::Once { write, command } = command else { return self.carry_out(tx, command) };
        if let Some(outcome) = once::outcome(tx, Keyspace::Items, write)? {
            return Ok((outcome, Effects::default()));
        }
        let (outcome, effects) = self.carry_out(tx, *command)?;
        once::remember(tx, Keyspace::Items, index, write, &outcome)?;
        Ok((outcome, effects))
    }

    pub(crate) fn carry_out(&self, tx: &mut Tx<'_>, command: ItemCommand) -> Result<(ItemOutcome, Effects)> {
        match command {
            ItemCommand::Ensure { tenant, item_ids } => self.ensure(tx, tenant, item_ids),
            ItemCommand::EnsureDeleted { tenant, item_ids } => self.ensure_deleted(tx, tenant, item_ids),
            ItemCommand::Put { tenant, items } => {
                self.put(tx, tenant, items.into_iter().map(|item| (item, false)), true)
            }
            ItemCommand::Import { tenant, items, restore_deleted } => {
                let items = items.into_iter().map(|state| (state.item, state.is_taken_down));
                self.put(tx, tenant, items, restore_deleted)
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
            ItemCommand::Change { tenant, changes } => self.change(tx, tenant, changes),
            ItemCommand::Digest => Ok((ItemOutcome::Done, Effects::default())),
            ItemCommand::If { tenant, item_id, revision, command } => {
                self.guarded(tx, (tenant, item_id), revision, *command)
            }
            // One within another counts as the outer one.
            ItemCommand::Once { command, .. } => self.carry_out(tx, *command),
            ItemCommand::Restore(part) => {
                let outcome = restore::part(tx, Keyspace::Items, self.hasher, &part)?;
                Ok((ItemOutcome::Restore(outcome), Effects::default()))
            }
            ItemCommand::RestoreDone(end) => {
                let outcome = restore::done(tx, Keyspace::Items, &end)?;
                Ok((ItemOutcome::Restore(outcome), Effects::restored(outcome)))
            }
        }
    }

    /// An item as it is, without its count of events; `None` where there is none.
    pub fn item(&self, view: &dyn View, tenant: &TenantId, item_id: &ItemId) -> Result<Option<ItemState>> {
        let Some(record) = self.record(view, tenant, item_id)? else { return Ok(None) };
        Ok(Some(state(record)))
    }

    fn ensure(&self, tx: &mut Tx<'_>, tenant: TenantId, item_ids: Vec<ItemId>) -> Result<(ItemOutcome, Effects)> {
        let mut effects = Effects::of(tenant);
        for item_id in item_ids {
            if !self.is_known(tx, &effects.tenant, &item_id)? {
                self.put_stub(tx, &mut effects, item_id);
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    fn ensure_deleted(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        item_ids: Vec<ItemId>,
    ) -> Result<(ItemOutcome, Effects)> {
        let mut items_deleted = Vec::new();
        for item_id in item_ids {
            if !self.is_known(tx, &tenant, &item_id)? {
                let deleted = DeletedRecord { is_taken_down: false, is_undone_import: false };
                tx.put(self.key(&tenant, Kind::Deleted, &item_id), encode(&deleted));
                items_deleted.push(item_id);
            }
        }
        Ok((ItemOutcome::Done, Effects { items_deleted, ..Effects::of(tenant) }))
    }

    /// Whether the item is there or was deleted: then no event makes a stub of it.
    pub fn is_known(&self, view: &dyn View, tenant: &TenantId, item_id: &ItemId) -> Result<bool> {
        Ok(view.contains(&self.key(tenant, Kind::Item, item_id))?
            || view.contains(&self.key(tenant, Kind::Deleted, item_id))?)
    }

    fn put_stub(&self, tx: &mut Tx<'_>, effects: &mut Effects, item_id: ItemId) {
        let record = ItemRecord { is_taken_down: false, item: Item::stub(item_id) };
        tx.put(self.key(&effects.tenant, Kind::Item, &record.item.item_id), encode(&record));
        effects.items_upserted.push(state(record));
    }

    /// Puts items, each with whether to take it down; one that is down stays down. Deleted ones come back or are left out.
    fn put(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        items: impl Iterator<Item = (Item, bool)>,
        restore_deleted: bool,
    ) -> Result<(ItemOutcome, Effects)> {
        let (mut effects, mut left_out) = (Effects::of(tenant), Vec::new());
        for (place, (item, take_down)) in (0..).zip(items) {
            let tenant = &effects.tenant;
            let before = self.record(tx, tenant, &item.item_id)?.map(|record| record.is_taken_down);
            let deleted = if before.is_none() { self.deleted(tx, tenant, &item.item_id)? } else { None };
            if deleted.is_some_and(|deleted| !deleted.is_undone_import) && !restore_deleted {
                left_out.push(place);
                continue;
            }
            if deleted.is_some() {
                tx.delete(self.key(tenant, Kind::Deleted, &item.item_id));
            }
            if take_down && before == Some(true) {
                self.keep_taken_down(tx, tenant, &item.item_id, None)?;
            }
            let known = before.or(deleted.map(|deleted| deleted.is_taken_down));
            let is_taken_down = take_down || known.unwrap_or(false);
            let record = ItemRecord { is_taken_down, item };
            tx.put(self.key(tenant, Kind::Item, &record.item.item_id), encode(&record));
            effects.items_upserted.push(state(record));
        }
        let outcome = if left_out.is_empty() { ItemOutcome::Done } else { ItemOutcome::LeftOut(left_out) };
        Ok((outcome, effects))
    }

    /// Applies all changes or none. Each item is read, validated and written once, however often it is named.
    ///
    /// A change of a few bytes rewrites a whole item. If the items have more than [`CHANGED_BYTES_MAX`] together, the
    /// command is rejected as `Overloaded` at the place of the first change that does not fit, and the gateway sends it
    /// again in parts, between which other writes get their turn.
    fn change(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        changes: Vec<(ItemId, ItemChange)>,
    ) -> Result<(ItemOutcome, Effects)> {
        let mut effects = Effects::of(tenant);
        let mut changed = BTreeMap::<ItemId, ChangedItem>::new();
        let mut left_out = Vec::new();
        let mut bytes_read = 0;
        for (place, (item_id, change)) in (0..).zip(changes) {
            let mut record = match changed.remove(&item_id) {
                Some(earlier) => earlier.record,
                None => {
                    let Some(bytes) = tx.get(&self.key(&effects.tenant, Kind::Item, &item_id))? else {
                        left_out.push(place);
                        continue;
                    };
                    if bytes_read > CHANGED_BYTES_MAX {
                        let error = Error::overloaded("the items are too large to be changed in one write", 0);
                        return Ok((ItemOutcome::Rejected(place, error), effects));
                    }
                    bytes_read += bytes.len();
                    decode("item", &bytes)?
                }
            };
            change.carry_out(&mut record.item);
            changed.insert(item_id, ChangedItem { record, last_place: place });
        }
        let invalid = changed.values().filter_map(|item| Some((item.last_place, item.record.item.validate().err()?)));
        if let Some((place, error)) = invalid.min_by_key(|(place, _)| *place) {
            return Ok((ItemOutcome::Rejected(place, error), effects));
        }
        for (item_id, ChangedItem { record, .. }) in changed {
            tx.put(self.key(&effects.tenant, Kind::Item, &item_id), encode(&record));
            effects.items_upserted.push(state(record));
        }
        let outcome = if left_out.is_empty() { ItemOutcome::Done } else { ItemOutcome::LeftOut(left_out) };
        Ok((outcome, effects))
    }

    fn set_taken_down(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        item_id: ItemId,
        is_taken_down: bool,
    ) -> Result<(ItemOutcome, Effects)> {
        let mut effects = Effects::of(tenant);
        let Some(mut record) = self.record(tx, &effects.tenant, &item_id)? else {
            return Ok((ItemOutcome::NotFound, effects));
        };
        self.keep_taken_down(tx, &effects.tenant, &item_id, None)?;
        if record.is_taken_down != is_taken_down {
            record.is_taken_down = is_taken_down;
            tx.put(self.key(&effects.tenant, Kind::Item, &item_id), encode(&record));
            match is_taken_down {
                true => effects.items_taken_down.push(item_id),
                false => effects.items_restored.push(item_id),
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    fn delete(&self, tx: &mut Tx<'_>, tenant: TenantId, item_id: ItemId) -> Result<(ItemOutcome, Effects)> {
        let mut effects = Effects::of(tenant);
        let Some(ItemRecord { is_taken_down, .. }) = self.record(tx, &effects.tenant, &item_id)? else {
            // An item that an undo removed is now deleted on purpose, so imports must no longer bring it back.
            if let Some(deleted) = self.deleted(tx, &effects.tenant, &item_id)? {
                let deleted = DeletedRecord { is_undone_import: false, ..deleted };
                tx.put(self.key(&effects.tenant, Kind::Deleted, &item_id), encode(&deleted));
            }
            return Ok((ItemOutcome::NotFound, effects));
        };
        tx.delete(self.key(&effects.tenant, Kind::Item, &item_id));
        tx.delete(self.key(&effects.tenant, Kind::ImportUndo, &item_id));
        let deleted = DeletedRecord { is_taken_down, is_undone_import: false };
        tx.put(self.key(&effects.tenant, Kind::Deleted, &item_id), encode(&deleted));
        effects.items_deleted.push(item_id);
        Ok((ItemOutcome::Done, effects))
    }

    pub(crate) fn key(&self, tenant: &TenantId, kind: Kind, item_id: &ItemId) -> Vec<u8> {
        key::item(self.hasher.slot(tenant, item_id.as_str()), tenant, kind, item_id)
    }

    pub(crate) fn record(&self, view: &dyn View, tenant: &TenantId, item_id: &ItemId) -> Result<Option<ItemRecord>> {
        view.get(&self.key(tenant, Kind::Item, item_id))?.map(|bytes| decode("item", &bytes)).transpose()
    }

    pub(crate) fn deleted(
        &self,
        view: &dyn View,
        tenant: &TenantId,
        item_id: &ItemId,
    ) -> Result<Option<DeletedRecord>> {
        let bytes = view.get(&self.key(tenant, Kind::Deleted, item_id))?;
        bytes.map(|bytes| decode("deleted item", &bytes)).transpose()
    }
}

/// The state of a record. How many events an item has is known to the user shards: [`crate::tally`].
pub(crate) fn state(record: ItemRecord) -> ItemState {
    ItemState { item: record.item, is_taken_down: record.is_taken_down, events: 0 }
}

/// Visits the items of `slots` by (slot, id bytes), without their counts of events. A node fills its popularity list and its index from this once, and
/// follows the [`Effects`] from then on.
pub fn items(
    view: &dyn View,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(ItemState) -> Result<ControlFlow<()>>,
) -> Result<()> {
    records(view, tenant, slots, &mut |_, record| visit(state(record)))
}

/// Visits the items of `slots` that were deleted, by (slot, id bytes).
pub fn deleted(view: &dyn View, tenant: &TenantId, slots: SlotRange, visit: &mut dyn FnMut(ItemId)) -> Result<()> {
    let (from, to) = key::of_slots(Keyspace::Items, slots);
    view.scan(&from, Some(&to), &mut |key, _| {
        if let Some(Parts { tenant: whose, kind: Kind::Deleted, rest, .. }) = key::parts(key)
            && whose == tenant.as_str()
        {
            visit(stored(ItemId::new(key::split_id(rest)?.0))?);
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Visits the records of `slots` by (slot, id bytes).
pub fn records(
    view: &dyn View,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(Slot, ItemRecord) -> Result<ControlFlow<()>>,
) -> Result<()> {
    // One scan for all slots, because a scan's beginning costs as much as some hundred records.
    let (from, to) = key::of_slots(Keyspace::Items, slots);
    view.scan(&from, Some(&to), &mut |key, value| match key::parts(key) {
        Some(Parts { slot, tenant: whose, kind: Kind::Item, .. }) if whose == tenant.as_str() => {
            visit(slot, decode("item", value)?)
        }
        _ => Ok(ControlFlow::Continue(())),
    })
}

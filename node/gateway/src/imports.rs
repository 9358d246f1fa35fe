//! Imports: their register, which is read from the catalog and written through the coordinator; their partial updates
//! of items and users; and undoing their changes to items.

use crate::admin::{SEEN, unfitting};
use crate::gateway::Gateway;
use crate::{batch, users};
use docent_proto::internal::coordinator::{Request as Ask, Response as Told};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::import::{
    Import, ItemUpdate, RejectedUpdate, UndoProgress, UpdateOptions, UpdateOutcome, UserUpdate,
};
use docent_types::{Error, Keyspace, Kind, Result, SLOTS, ShardId, Slot, SlotRange};
use futures::future::join_all;
use serde::Serialize;
use std::collections::BTreeMap;

impl Gateway {
    /// The newest imports, by number.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn imports(&self) -> Result<Vec<Import>> {
        let work = async { Ok(self.shared.route.catalog.borrow().imports.values().cloned().collect()) };
        self.admit("list_imports", work).await
    }

    /// Enters an import; number 0 asks for the next one. Gives the entry with its number.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Unknown` where a new one may have been entered.
    pub async fn record_import(&self, import: Import) -> Result<Import> {
        let work = async {
            import.validate()?;
            let asked = self.shared.coordinators.call(Ask::RecordImport(import.clone()), self.write_deadline()).await?;
            let Told::Import(number) = asked else { return Err(unfitting()) };
            let import = Import { number, ..import };
            self.wait_catalog(SEEN, |catalog| catalog.imports.get(&number) == Some(&import)).await;
            Ok(import)
        };
        self.admit_write("record_import", work).await
    }

    /// Creates items or changes the fields that the updates mention. Items that an update takes down are shown by no
    /// node when this returns. With an `import` number, [`Gateway::undo_item_import`] can revert the changes.
    ///
    /// # Errors
    /// The error of the first shard that failed. Other updates may have been applied; sending all again is safe.
    pub async fn import_item_updates(
        &self,
        updates: Vec<ItemUpdate>,
        options: UpdateOptions,
        import: Option<u32>,
    ) -> Result<UpdateOutcome> {
        let work = async {
            batch::check("updates", updates.len())?;
            let view = &self.view()?;
            let tenant = &self.tenant();
            let deadline = self.write_deadline();
            let shard_of = |update: &ItemUpdate| view.item_shard(tenant, &update.item_id);
            let write = |shard, updates: Vec<ItemUpdate>| async move {
                let has_take_down = updates.iter().any(|update| update.take_down);
                let command = ItemCommand::ImportUpdates { tenant: tenant.clone(), updates, options, import };
                let (position, outcome, holders) = self.write_items_once(shard, command, deadline).await?;
                let ItemOutcome::Updated(outcome) = outcome else { return Err(users::unfitting(shard)) };
                if has_take_down {
                    self.wait_everywhere(view, position, holders, deadline).await?;
                }
                Ok(outcome)
            };
            write_by_shard(updates, shard_of, write).await
        };
        self.admit_write("import_item_updates", work).await
    }

    /// Creates users or changes the attributes that the updates mention. No opt-out or block is lifted.
    ///
    /// # Errors
    /// `Invalid`, naming the update; otherwise as [`Gateway::import_item_updates`].
    pub async fn import_user_updates(&self, updates: Vec<UserUpdate>, options: UpdateOptions) -> Result<UpdateOutcome> {
        let work = async {
            batch::check("updates", updates.len())?;
            for (index, update) in updates.iter().enumerate() {
                update.user.validate().map_err(|error| error.at(&format!("updates[{index}]")))?;
            }
            let view = self.view()?;
            let tenant = &self.tenant();
            let deadline = self.write_deadline();
            let shard_of = |update: &UserUpdate| view.user_shard(tenant, &update.user.user_id);
            let write = |shard, updates| async move {
                let command = UserCommand::ImportUpdates { tenant: tenant.clone(), updates, options };
                match self.write_user_shard(shard, command, deadline).await? {
                    UserOutcome::Updated(outcome) => Ok(outcome),
                    _ => Err(users::unfitting(shard)),
                }
            };
            write_by_shard(updates, shard_of, write).await
        };
        self.admit_write("import_user_updates", work).await
    }

    /// Runs one step of undoing an import's changes to items. Start at slot 0, and go on at the returned slot until
    /// that is [`SLOTS`]. A step can be repeated safely. Items that it deletes are shown by no node when it returns.
    ///
    /// # Errors
    /// `Invalid` for a slot that does not exist; the shard's.
    pub async fn undo_item_import(&self, import: u32, first_slot: u32, is_dry_run: bool) -> Result<UndoProgress> {
        let work = async {
            let view = self.view()?;
            let no_such_slot = || Error::invalid("first_slot", format!("first_slot must be below {SLOTS}"));
            let first = u16::try_from(first_slot).map_err(|_| no_such_slot())?;
            let shard = view.catalog.shard_of(Keyspace::Items, Slot(first)).ok_or_else(no_such_slot)?;
            let slots = SlotRange { first, end: shard.slots.end };
            let command = ItemCommand::UndoImport { tenant: self.tenant(), import, slots, is_dry_run };
            let deadline = self.write_deadline();
            let (position, outcome, holders) = self.write_items_once(shard.id, command, deadline).await?;
            let ItemOutcome::Undone(progress) = outcome else { return Err(users::unfitting(shard.id)) };
            if progress.deleted > 0 && !is_dry_run {
                self.wait_everywhere(&view, position, holders, deadline).await?;
            }
            Ok(progress)
        };
        self.admit_write("undo_item_import", work).await
    }
}

/// One shard's share of a batch.
struct ShardUpdates<T> {
    updates: Vec<T>,
    /// The index of each update in the whole batch.
    indexes: Vec<u32>,
}

/// Writes each shard's updates in order, all shards at once. The outcome's indexes refer to `updates`.
async fn write_by_shard<T: Clone + Serialize, F: Future<Output = Result<UpdateOutcome>>>(
    updates: Vec<T>,
    shard_of: impl Fn(&T) -> Result<ShardId>,
    write: impl Fn(ShardId, Vec<T>) -> F,
) -> Result<UpdateOutcome> {
    let mut shares: BTreeMap<ShardId, ShardUpdates<T>> = BTreeMap::new();
    for (index, update) in (0..).zip(updates) {
        let shard = shard_of(&update)?;
        let share = shares.entry(shard).or_insert_with(|| ShardUpdates { updates: Vec::new(), indexes: Vec::new() });
        share.updates.push(update);
        share.indexes.push(index);
    }
    let writes = shares.into_iter().map(|(shard, share)| write_shard(shard, share, &write));
    let mut total = UpdateOutcome::default();
    for outcome in join_all(writes).await {
        let outcome = outcome?;
        total.left_out.extend(outcome.left_out);
        total.rejected.extend(outcome.rejected);
        total.removals += outcome.removals;
    }
    Ok(total)
}

async fn write_shard<T: Clone + Serialize, F: Future<Output = Result<UpdateOutcome>>>(
    shard: ShardId,
    share: ShardUpdates<T>,
    write: &impl Fn(ShardId, Vec<T>) -> F,
) -> Result<UpdateOutcome> {
    let mut total = UpdateOutcome::default();
    let mut remaining = share.indexes.as_slice();
    for mut updates in batch::split(share.updates) {
        while !updates.is_empty() {
            let mut outcome = write(shard, updates.clone()).await?;
            // A shard that has read too many bytes stops, and marks the first update that it has not looked at.
            let stop = outcome.rejected.pop_if(|last| last.error.kind == Kind::Overloaded);
            let done = stop.map_or(updates.len(), |stop| stop.index as usize);
            if !(1..=updates.len()).contains(&done) {
                return Err(users::unfitting(shard));
            }
            total.left_out.extend(batch::at(remaining, &outcome.left_out));
            for rejected in outcome.rejected {
                let index = *remaining.get(rejected.index as usize).ok_or_else(|| users::unfitting(shard))?;
                total.rejected.push(RejectedUpdate { index, error: rejected.error });
            }
            total.removals += outcome.removals;
            updates.drain(..done);
            remaining = &remaining[done..];
        }
    }
    Ok(total)
}

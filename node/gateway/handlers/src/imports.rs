//! Supports `docent import`: the list of imports, partial updates of items and users, and undoing an import's changes
//! to items.

mod catalog_probe;
mod connector_lines;
mod order_catalog;
mod order_uploads;
mod records;
mod schema_undo;
mod undo;
mod uploads;

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::items::{ItemAccess, WrittenItems};
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use docent_gateway::data::users::UserAccess;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_gateway::routing::batch;
use docent_gateway::routing::concurrent::try_join_all;
use docent_gateway::routing::splits::{WrittenProposal, retry_after_splits};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_proto::internal::shard::unexpected_shard_response;
use docent_types::arrivals::ConnectorUpdate;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::import::{
    ImportEntry, ItemUpdate, RejectedUpdate, UndoProgress, UpdateOptions, UpdateOutcome, UserUpdate,
};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Keyspace, Result, SLOTS, ShardId, Slot, SlotRange, UserId};
use futures::future::BoxFuture;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The operations of imports and uploads.
#[derive(Clone, Copy)]
pub struct ImportHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> ImportHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Lists the most recent imports in order of number.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_imports(self) -> BoxFuture<'a, Result<Vec<ImportEntry>>> {
        let work = async move { Ok(self.gateway.collection().imports.values().cloned().collect()) };
        self.gateway.admit(Operation::ListImports, work)
    }

    /// Creates or updates the entry of an import, and returns it with its number. An entry with the number 0 gets the
    /// next free number.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Unknown` if a new entry may have been created; `PermissionDenied` for new
    /// declarations, which an undo would write into the schema, unless the caller may change the schema.
    pub fn record_import(self, import: ImportEntry) -> BoxFuture<'a, Result<ImportEntry>> {
        Box::pin(async move {
            let is_stored = |stored: &ImportEntry| stored.declarations == import.declarations;
            let are_declarations_stored = self.gateway.collection().imports.get(&import.number).is_some_and(is_stored);
            if !import.declarations.is_empty() && !are_declarations_stored {
                self.gateway.principal().check_roles(Operation::ApplySchema)?;
            }
            self.write_entry(import).await
        })
    }

    fn write_entry(self, mut import: ImportEntry) -> BoxFuture<'a, Result<ImportEntry>> {
        let work = async move {
            import.validate()?;
            if !self.gateway.newest_metadata().supports(Feature::ImportDeclarations) {
                import.declarations.clear();
                import.event_types.clear();
            }
            let response = self
                .gateway
                .coordinators()
                .call(CoordinatorRequest::RecordImport(import.clone()), self.gateway.write_deadline())
                .await?;
            let CoordinatorResponse::ImportNumber(number) = response else {
                return Err(unexpected_coordinator_response());
            };
            let import = ImportEntry { number, ..import };
            self.gateway
                .wait_for_collection(METADATA_PROPAGATION_TIMEOUT, |collection| {
                    collection.imports.get(&number) == Some(&import)
                })
                .await;
            Ok(import)
        };
        self.gateway.admit(Operation::RecordImport, work)
    }

    /// Records the report of a connector, or retires it.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `NotFound` if there is none to retire.
    pub fn update_connector(self, update: ConnectorUpdate) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            update.validate()?;
            let request = CoordinatorRequest::UpdateConnector(update);
            self.gateway.coordinators().call(request, self.gateway.write_deadline()).await?;
            Ok(())
        };
        self.gateway.admit(Operation::UpdateConnector, work)
    }

    /// Creates items or changes the fields that the updates mention. Once this returns, no node recommends an item that
    /// an update took down. With an `import` number, [`ImportHandlers::undo_item_import`] can revert the changes.
    ///
    /// # Errors
    /// The error of the first shard that failed. Other updates may have been applied; sending all again is safe.
    pub fn import_item_updates(
        self,
        mut updates: Vec<ItemUpdate>,
        options: UpdateOptions,
        import: Option<u32>,
    ) -> BoxFuture<'a, Result<UpdateOutcome>> {
        let work = async move {
            batch::check_size("updates", updates.len())?;
            let view = &self.gateway.metadata_view()?;
            let mut ids = self.gateway.id_translator();
            for (index, update) in updates.iter_mut().enumerate() {
                ids.pseudonymize_item_change(&mut update.change, &view.collection.schema.attributes.items)
                    .map_err(|error| error.with_field_prefix(&format!("updates[{index}]")))?;
            }
            let deadline = self.gateway.write_deadline();

            let indexes_slots = view.cluster_metadata.supports(Feature::ItemImportSlots);
            let write = |shard, updates: Vec<ItemUpdate>| async move {
                let has_take_down = updates.iter().any(|update| update.take_down);
                let command =
                    ItemCommand::ImportUpdates { updates, options, import, tracks_listing: true, indexes_slots };
                let WrittenItems { position, outcome, holders } =
                    ItemAccess::new(self.gateway).write_items_idempotently(shard, command, deadline).await?;
                let ItemOutcome::Updated(outcome) = outcome else {
                    return Err(unexpected_shard_response(shard));
                };
                if has_take_down {
                    ItemAccess::new(self.gateway).wait_for_all_replicas(view, position, holders, deadline).await?;
                }
                Ok(outcome)
            };
            self.write_updates(Keyspace::Items, updates, |(_, update)| update.item_id.as_str(), write).await
        };
        self.gateway.admit(Operation::ImportItemUpdates, work)
    }

    /// Creates users or changes the attributes that the updates mention. No opt-out or block is lifted.
    ///
    /// # Errors
    /// `Invalid`, naming the update; otherwise as [`ImportHandlers::import_item_updates`].
    pub fn import_user_updates(
        self,
        mut updates: Vec<UserUpdate>,
        options: UpdateOptions,
    ) -> BoxFuture<'a, Result<UpdateOutcome>> {
        Box::pin(async move {
            self.authorize_consent_changes(updates.iter().map(|update| &update.user), options.restore_deleted)?;
            let work = async {
                batch::check_size("updates", updates.len())?;
                let mut ids = self.gateway.id_translator();
                for (index, update) in updates.iter_mut().enumerate() {
                    ids.identify_imported_user(&mut update.user)
                        .and_then(|()| update.user.validate())
                        .and_then(|()| update.user.opt_out_periods.validate(self.gateway.event_time_ms()))
                        .map_err(|error| error.with_field_prefix(&format!("updates[{index}]")))?;
                }
                let deadline = self.gateway.write_deadline();
                let write = |shard, updates| async move {
                    let command = UserCommand::ImportUpdates { updates, options };
                    match UserAccess::new(self.gateway).write_user_shard(shard, command, deadline).await? {
                        UserOutcome::Updated(outcome) => Ok(outcome),
                        _ => Err(unexpected_shard_response(shard)),
                    }
                };
                let mut outcome = self
                    .write_updates(Keyspace::Users, updates.clone(), |(_, update)| update.user.user_id.as_str(), write)
                    .await?;
                self.forward_user_updates(&updates, options, &mut outcome).await?;
                self.link_imported_aliases(&updates, &mut outcome).await?;
                Ok(outcome)
            };
            self.gateway.admit(Operation::ImportUserUpdates, work).await
        })
    }

    /// Applies the redirected updates to their accounts, and moves those that fail to the other lists of `outcome`.
    async fn forward_user_updates(
        self,
        updates: &[UserUpdate],
        options: UpdateOptions,
        outcome: &mut UpdateOutcome,
    ) -> Result<()> {
        let mut remaining = std::mem::take(&mut outcome.redirected);
        while !remaining.is_empty() {
            // Two updates of one user are never sent concurrently, so that the later one wins.
            let mut user_ids = BTreeSet::new();
            let distinct =
                remaining.iter().take_while(|index| user_ids.insert(&updates[**index as usize].user.user_id));
            let count = distinct.take(CONCURRENT_OPERATIONS).count();
            let indexes: Vec<u32> = remaining.drain(..count).collect();

            let writes = indexes.iter().map(|index| self.forward_user_update(&updates[*index as usize], options));
            let results = try_join_all(writes).await?;
            for (index, result) in indexes.into_iter().zip(results) {
                match result {
                    UserOutcome::Rejected(error) => outcome.rejected.push(RejectedUpdate { index, error }),
                    // The merge was rejected or no longer exists, so the id's own shard applied the update.
                    UserOutcome::Updated(own_outcome) => {
                        outcome.skipped.extend(own_outcome.skipped.iter().map(|_| index));
                        outcome.rejected.extend(
                            own_outcome.rejected.into_iter().map(|rejected| RejectedUpdate { index, ..rejected }),
                        );
                        outcome.removals += own_outcome.removals;
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    async fn forward_user_update(self, update: &UserUpdate, options: UpdateOptions) -> Result<UserOutcome> {
        let import = |target: &UserId| {
            let mut update = update.clone();
            update.user.user_id = target.clone();
            Ok(UserCommand::ImportUpdates { updates: vec![update], options })
        };
        let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
        Ok(protocol::write_to_person(&shards, &update.user.user_id, &import).await?.outcome)
    }

    /// Merges the imported users that name an account. Those whose merge is rejected are added to `outcome.skipped`.
    async fn link_imported_aliases(self, updates: &[UserUpdate], outcome: &mut UpdateOutcome) -> Result<()> {
        let mut not_applied: BTreeSet<u32> = outcome.rejected.iter().map(|rejected| rejected.index).collect();
        not_applied.extend(&outcome.skipped);
        let mut accounts_by_alias = BTreeMap::new();
        let mut indexes_by_alias = BTreeMap::new();
        for (index, UserUpdate { user, .. }) in (0..).zip(updates) {
            if let Some(account) = &user.merged_into
                && !not_applied.contains(&index)
            {
                accounts_by_alias.insert(user.user_id.clone(), account.clone());
                indexes_by_alias.insert(&user.user_id, index);
            }
        }
        for alias in self.import_links(accounts_by_alias).await? {
            outcome.skipped.extend(indexes_by_alias.get(&alias));
        }
        Ok(())
    }

    /// Runs one step of undoing an import's changes to items. Start at slot 0, and continue at the returned slot until
    /// that is [`SLOTS`]. A step is safe to retry. Once it returns, no node recommends the items that it deleted.
    ///
    /// # Errors
    /// `Invalid` for a slot that does not exist; any error from the shard.
    pub fn undo_item_import(
        self,
        import: u32,
        first_slot: u32,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<UndoProgress>> {
        Box::pin(async move {
            let work = || async {
                // No import has the number 0, under which the shards keep what cannot be undone.
                if import == 0 {
                    return Ok(UndoProgress { next_slot: SLOTS, ..UndoProgress::default() });
                }
                let view = self.gateway.metadata_view()?;
                let no_such_slot = || Error::invalid("first_slot", format!("first_slot must be below {SLOTS}"));
                let first = u16::try_from(first_slot).map_err(|_| no_such_slot())?;
                let shard = view.collection.shard_for_slot(Keyspace::Items, Slot(first)).ok_or_else(no_such_slot)?;
                let slots = SlotRange { first, end: shard.slots.end };
                let product_attribute = ItemAccess::new(self.gateway).product_attribute_for_tombstones();
                let command = ItemCommand::UndoImport { import, slots, is_dry_run, product_attribute };
                let deadline = self.gateway.write_deadline();
                let WrittenItems { position, outcome, holders } =
                    ItemAccess::new(self.gateway).write_items_idempotently(shard.id, command, deadline).await?;
                let ItemOutcome::Undone(progress) = outcome else { return Err(unexpected_shard_response(shard.id)) };
                if progress.deleted > 0 && !is_dry_run {
                    ItemAccess::new(self.gateway).wait_for_all_replicas(&view, position, holders, deadline).await?;
                }
                Ok(progress)
            };
            self.gateway.admit(Operation::UndoItemImport, retry_after_splits(work)).await
        })
    }

    /// Writes to all shards concurrently, keeping the order within each shard. The outcome's indexes refer to
    /// `updates`.
    async fn write_updates<T: Clone + Serialize + Send, F: Future<Output = Result<UpdateOutcome>> + Send>(
        self,
        keyspace: Keyspace,
        updates: Vec<T>,
        id: fn(&(u32, T)) -> &str,
        write: impl Fn(ShardId, Vec<T>) -> F + Sync,
    ) -> Result<UpdateOutcome> {
        let indexed_updates = (0..).zip(updates).collect();
        let write_indexed = |shard, updates| write_proposal(shard, updates, &write);
        let mut total = UpdateOutcome::default();
        for outcome in self.gateway.write_in_proposals(keyspace, indexed_updates, id, write_indexed).await? {
            total.skipped.extend(outcome.skipped);
            total.redirected.extend(outcome.redirected);
            total.rejected.extend(outcome.rejected);
            total.removals += outcome.removals;
        }
        Ok(total)
    }
}

/// Writes one proposal of updates, each with its index in the whole batch, to which the outcome's indexes then refer.
async fn write_proposal<T, F: Future<Output = Result<UpdateOutcome>>>(
    shard: ShardId,
    indexed_updates: Vec<(u32, T)>,
    write: &impl Fn(ShardId, Vec<T>) -> F,
) -> Result<WrittenProposal<UpdateOutcome>> {
    let (indexes, updates): (Vec<u32>, Vec<T>) = indexed_updates.into_iter().unzip();
    let mut outcome = write(shard, updates).await?;

    // A shard stops early if it has read too many bytes, and marks the first unprocessed update as `Overloaded`.
    let first_unprocessed = outcome.rejected.pop_if(|last| last.error.kind == ErrorKind::Overloaded);
    let entry_count = first_unprocessed.map_or(indexes.len(), |first_unprocessed| first_unprocessed.index as usize);
    if !(1..=indexes.len()).contains(&entry_count) {
        return Err(unexpected_shard_response(shard));
    }

    outcome.skipped = batch::select_by_index(&indexes, &outcome.skipped);
    outcome.redirected = batch::select_by_index(&indexes, &outcome.redirected);
    for rejected in &mut outcome.rejected {
        rejected.index = *indexes.get(rejected.index as usize).ok_or_else(|| unexpected_shard_response(shard))?;
    }
    Ok(WrittenProposal { result: outcome, entry_count })
}

//! Writes, reads, takes down and deletes items.

pub mod conditional_write;
mod listing;

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::attribute_check::{assigned_attributes, check_changed_attributes};
use docent_gateway::data::items::{ItemAccess, WrittenItems, no_such_item};
use docent_gateway::identity::pseudonyms::IdTranslator;
use docent_gateway::routing::batch;
use docent_gateway::routing::metadata_view::MetadataView;
use docent_gateway::routing::splits::WrittenProposal;
use docent_gateway::state::freshness::SampledWrite;
use docent_placement::hash::item_revision;
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, ItemOutcome, LabelRetention};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::check_attributes;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, ShardId};
use futures::future::BoxFuture;

/// The operations on items.
#[derive(Clone, Copy)]
pub struct ItemHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> ItemHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Creates items or replaces their metadata. Deleted items are recreated. The whole batch is validated before
    /// anything is written.
    ///
    /// # Errors
    /// `Invalid`, naming the item; otherwise the error of the first shard that failed. Other items may have been
    /// stored, and it is safe to retry the whole batch.
    pub fn put_items(self, mut items: Vec<Item>) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            batch::check_size("items", items.len())?;
            let view = self.gateway.metadata_view()?;
            let deadline = self.gateway.write_deadline();
            let mut ids = self.gateway.id_translator();
            for (index, item) in items.iter_mut().enumerate() {
                self.prepare_item(&mut ids, &view, item, deadline)
                    .await
                    .map_err(|error| error.with_field_prefix(&format!("items[{index}]")))?;
            }

            let write = |shard, items| self.put_items_in_shard(shard, items, deadline);
            self.gateway.write_in_proposals(Keyspace::Items, items, |item| item.item_id.as_str(), write).await.map(drop)
        };
        self.gateway.admit(Operation::PutItems, work)
    }

    /// Replaces the user ids in an item that replaces the stored one, and validates it with the types of its
    /// attributes.
    async fn prepare_item(
        self,
        ids: &mut IdTranslator,
        view: &MetadataView,
        item: &mut Item,
        deadline: Deadline,
    ) -> Result<()> {
        ids.pseudonymize_item(item, &view.collection.schema.attributes.items)?;
        item.validate()?;
        let read_stored =
            async { Ok(ItemAccess::new(self.gateway).find_item(&item.item_id, deadline).await?.item.attributes) };
        check_changed_attributes(&view.collection.schema.attributes.items, &item.attributes, read_stored).await
    }

    async fn put_items_in_shard(
        self,
        shard: ShardId,
        items: Vec<Item>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<()>> {
        let item_ids: Vec<ItemId> = items.iter().map(|item| item.item_id.clone()).collect();
        let command = ItemCommand::Put { items };
        let written = ItemAccess::new(self.gateway).write_items_idempotently(shard, command, deadline).await?;
        self.gateway.sample_freshness(SampledWrite::Items(written.position, written.holders));
        self.gateway.known_items().insert(&item_ids);
        Ok(WrittenProposal::whole(()))
    }

    /// Changes the given fields of items, preserving concurrent changes to other fields. Returns the ids of the items
    /// that do not exist.
    ///
    /// # Errors
    /// `Invalid` if an item would become invalid. Its shard is then unchanged, unless the batch was large enough to be
    /// written in several proposals. Otherwise the error of the first shard that failed. Items on other shards may have
    /// been changed.
    pub fn change_items(self, mut changes: Vec<(ItemId, ItemChange)>) -> BoxFuture<'a, Result<Vec<ItemId>>> {
        let work = async move {
            batch::check_size("items", changes.len())?;
            let view = self.gateway.metadata_view()?;
            let deadline = self.gateway.write_deadline();
            let attribute_types = &view.collection.schema.attributes.items;
            let mut ids = self.gateway.id_translator();
            for (index, (_, change)) in changes.iter_mut().enumerate() {
                ids.pseudonymize_item_change(change, attribute_types)
                    .and_then(|()| check_attributes(attribute_types, assigned_attributes(&change.attributes)))
                    .map_err(|error| error.with_field_prefix(&format!("items[{index}]")))?;
            }

            let write = |shard, changes| self.change_items_in_shard(shard, changes, deadline);
            let missing = self
                .gateway
                .write_in_proposals(Keyspace::Items, changes, |(item_id, _)| item_id.as_str(), write)
                .await?;
            Ok(missing.concat())
        };
        self.gateway.admit(Operation::ChangeItems, work)
    }

    /// Changes as many of the first items as fit into one write, and returns the ids of those that do not exist.
    async fn change_items_in_shard(
        self,
        shard: ShardId,
        mut changes: Vec<(ItemId, ItemChange)>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<ItemId>>> {
        let item_ids: Vec<ItemId> = changes.iter().map(|(item_id, _)| item_id.clone()).collect();
        loop {
            let command = ItemCommand::Change { changes: changes.clone() };
            let missing =
                match ItemAccess::new(self.gateway).write_items_idempotently(shard, command, deadline).await?.outcome {
                    ItemOutcome::Skipped(indexes) => batch::select_by_index(&item_ids, &indexes),
                    // The changed items were too large for one write, and nothing was applied.
                    ItemOutcome::Rejected(fitting_count @ 1.., error) if error.kind == ErrorKind::Overloaded => {
                        changes.truncate(fitting_count as usize);
                        continue;
                    }
                    ItemOutcome::Rejected(index, error) => {
                        let item_id = item_ids.get(index as usize).map(ItemId::as_str).unwrap_or_default();
                        return Err(Error { message: format!("item {item_id}: {}", error.message), ..error });
                    }
                    _ => Vec::new(),
                };
            return Ok(WrittenProposal { result: missing, entry_count: changes.len() });
        }
    }

    /// Reads an item. It prefers the presumed leader of the shard, so that a client sees its own writes, and falls back
    /// to any replica.
    ///
    /// # Errors
    /// `NotFound` if there is no such item; `Unavailable` if no replica responded.
    pub fn get_item(self, item_id: ItemId) -> BoxFuture<'a, Result<ItemState>> {
        Box::pin(async move { Ok(self.get_item_with_revision(item_id).await?.0) })
    }

    /// Like [`ItemHandlers::get_item`], but also returns the revision that conditional writes compare.
    ///
    /// # Errors
    /// The same as [`ItemHandlers::get_item`].
    pub fn get_item_with_revision(self, item_id: ItemId) -> BoxFuture<'a, Result<(ItemState, u64)>> {
        Box::pin(async move {
            let mut state = self
                .gateway
                .admit(
                    Operation::GetItem,
                    ItemAccess::new(self.gateway).find_item(&item_id, self.gateway.query_deadline(0)),
                )
                .await?;
            let revision = item_revision(state.clone());
            self.gateway.id_translator().present_item(&mut state.item);
            Ok((state, revision))
        })
    }

    /// Deletes an item. Once this returns, no node recommends it, and only [`ItemHandlers::put_items`] recreates it.
    ///
    /// # Errors
    /// `NotFound` if the item does not exist or was already deleted; the guarantee holds in that case too. `Unknown` if
    /// the deletion is committed but a reachable replica did not apply it in time. Retry, or wait.
    pub fn delete_item(self, item_id: ItemId) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let command = self.delete_command(&item_id);
            self.gateway.admit(Operation::DeleteItem, self.write_and_wait_for_replicas(&item_id, command)).await
        })
    }

    /// Builds a deletion, which keeps the item's labels.
    fn delete_command(self, item_id: &ItemId) -> ItemCommand {
        let schema = self.gateway.current_schema();
        let user_attributes = schema.attributes.items.iter().filter(|(_, kind)| **kind == AttributeType::User);
        let retention = LabelRetention {
            deleted_ms: self.gateway.clock().now_ms(),
            dropped_attributes: user_attributes.map(|(name, _)| name.clone()).collect(),
            product_attribute: ItemAccess::new(self.gateway).product_attribute_for_tombstones(),
        };
        ItemCommand::Delete { item_id: item_id.clone(), keep_labels: Some(retention) }
    }

    /// Takes an item down or restores it. Once this returns, the change applies on every node.
    ///
    /// # Errors
    /// `NotFound` if there is no such item. `Unknown` if the change is committed but a reachable replica did not apply
    /// it in time, in which case the client should retry.
    pub fn set_taken_down(self, item_id: ItemId, is_taken_down: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let taken_down_ms = is_taken_down.then(|| self.gateway.clock().now_ms());
            let command = ItemCommand::SetTakenDown { item_id: item_id.clone(), is_taken_down, taken_down_ms };
            self.gateway.admit(Operation::TakeDownItem, self.write_and_wait_for_replicas(&item_id, command)).await
        })
    }

    /// Commits a command for one item, and then calls [`ItemAccess::wait_for_all_replicas`].
    async fn write_and_wait_for_replicas(self, item_id: &ItemId, command: ItemCommand) -> Result<()> {
        let view = self.gateway.metadata_view()?;
        let shard = view.item_shard(item_id)?;
        let deadline = self.gateway.write_deadline();
        let inner_command = if let ItemCommand::IfRevision { command, .. } = &command { command } else { &command };
        let is_deletion = matches!(inner_command, ItemCommand::Delete { .. });
        let WrittenItems { position, outcome, holders } =
            ItemAccess::new(self.gateway).write_items_idempotently(shard, command, deadline).await?;
        if let ItemOutcome::Rejected(_, error) = outcome {
            return Err(error);
        }
        let is_absent = outcome == ItemOutcome::NotFound;
        // This may be the retry of a deletion with an unknown outcome, so a replica may still serve the item.
        if !is_absent || is_deletion {
            ItemAccess::new(self.gateway).wait_for_all_replicas(&view, position, holders, deadline).await?;
        }
        if is_absent { Err(no_such_item()) } else { Ok(()) }
    }
}

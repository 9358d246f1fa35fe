//! Conditional writes, which apply only if the item still has the revision that the client read.

use super::ItemHandlers;
use docent_api::operations::Operation;
use docent_gateway::data::attribute_check::assigned_attributes;
use docent_gateway::data::items::{ItemAccess, no_such_item};
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemChange};
use docent_types::schema::check_attributes;
use docent_types::{Error, ItemId, Result};
use futures::future::BoxFuture;

/// A write to one item.
#[derive(Clone, Debug, PartialEq)]
pub enum ItemWrite {
    /// Replaces the item's metadata.
    Put(Item),
    /// Changes some fields of the item's metadata.
    Change(ItemChange),
    /// Deletes the item.
    Delete,
}

impl<'a> ItemHandlers<'a> {
    /// Writes an item if it still has `revision` (see [`docent_placement::hash::item_revision`]). Once a deletion
    /// returns, no node recommends the item.
    ///
    /// # Errors
    /// `Conflict` for the field [`docent_types::command::IF_MATCH`] if the revision differs, in which case nothing was
    /// changed. Also `NotFound`, `Invalid`, or any error from the shard.
    pub fn write_item_if_revision(self, item_id: ItemId, write: ItemWrite, revision: u64) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let schema = self.gateway.current_schema();
            let command = match write {
                ItemWrite::Put(mut item) => {
                    self.prepare_item(
                        &mut self.gateway.id_translator(),
                        &self.gateway.metadata_view()?,
                        &mut item,
                        self.gateway.write_deadline(),
                    )
                    .await?;
                    ItemCommand::Put { items: vec![item] }
                }
                ItemWrite::Change(change) if change.store_code.is_some() => {
                    return Err(Error::invalid("store_code", "a revision does not cover stores; leave out If-Match"));
                }
                ItemWrite::Change(mut change) => {
                    self.gateway.id_translator().pseudonymize_item_change(&mut change, &schema.attributes.items)?;
                    check_attributes(&schema.attributes.items, assigned_attributes(&change.attributes))?;
                    ItemCommand::Change { changes: vec![(item_id.clone(), change)] }
                }
                ItemWrite::Delete => self.delete_command(&item_id),
            };
            let is_deletion = matches!(command, ItemCommand::Delete { .. });
            let shard = self.gateway.metadata_view()?.item_shard(&item_id)?;
            let command = ItemCommand::IfRevision {
                item_id: item_id.clone(),
                expected_revision: revision,
                command: Box::new(command),
            };
            let work = async {
                if is_deletion {
                    return self.write_and_wait_for_replicas(&item_id, command).await;
                }
                match ItemAccess::new(self.gateway)
                    .write_items_idempotently(shard, command, self.gateway.write_deadline())
                    .await?
                    .outcome
                {
                    ItemOutcome::Rejected(_, error) => Err(error),
                    ItemOutcome::NotFound | ItemOutcome::Skipped(_) => Err(no_such_item()),
                    _ => Ok(()),
                }
            };
            self.gateway.admit(Operation::WriteItemIfRevision, work).await
        })
    }
}

//! Removes the stubs that only the events of an undone import had created.

use super::has_no_metadata;
use crate::ApplyEffects;
use crate::items::state_machine::ItemShard;
use crate::layout::key::RecordKind;
use crate::state::view::{StateView, Transaction};
use docent_types::command::ItemOutcome;
use docent_types::{ItemId, Result};

impl ItemShard {
    pub(crate) fn release_stubs(
        &self,
        view: &dyn StateView,
        item_ids: Vec<ItemId>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut stubs_released = Vec::new();
        for item_id in item_ids {
            if self.is_created_only_by_events(view, &item_id)? {
                stubs_released.push(item_id);
            }
        }
        Ok((ItemOutcome::Done, ApplyEffects { stubs_released, ..ApplyEffects::default() }))
    }

    pub(crate) fn remove_stubs(
        &self,
        tx: &mut Transaction<'_>,
        item_ids: Vec<ItemId>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut items_deleted = Vec::new();
        for item_id in item_ids {
            if self.is_created_only_by_events(tx, &item_id)? {
                tx.delete(self.key(RecordKind::Item, &item_id));
                tx.delete(self.key(RecordKind::ImportUndo, &item_id));
                items_deleted.push(item_id);
            }
        }
        let items_forgotten = items_deleted.clone();
        Ok((ItemOutcome::Done, ApplyEffects { items_deleted, items_forgotten, ..ApplyEffects::default() }))
    }

    /// Returns true if an item exists, but nobody has described it, listed it or taken it down.
    fn is_created_only_by_events(&self, view: &dyn StateView, item_id: &ItemId) -> Result<bool> {
        let Some(record) = self.item_record(view, item_id)? else { return Ok(false) };
        if record.is_taken_down || !has_no_metadata(&record.item) || self.has_store_rows(view, item_id)? {
            return Ok(false);
        }
        Ok(self.undo_record(view, item_id)?.entries.iter().all(|entry| entry.is_hiding))
    }
}

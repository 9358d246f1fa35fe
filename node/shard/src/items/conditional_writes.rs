//! Applies a command only if its item still has the revision that the client read (optimistic concurrency), or only if
//! [no newer write has superseded it](crate::writes::late_writes).

use crate::ApplyEffects;
use crate::items::state_machine::ItemShard;
use crate::layout::key::RecordKind;
use crate::state::view::Transaction;
use crate::writes::late_writes::{WriteKind, WrittenIds, check_writes, record_writes};
use docent_placement::hash::item_revision;
use docent_types::command::{ItemCommand, ItemOutcome, revision_mismatch_error};
use docent_types::write_timing::WriteTiming;
use docent_types::{ItemId, Result};

impl ItemShard {
    /// Executes `command` if the item's revision is `expected_revision`, and rejects it otherwise.
    pub(crate) fn apply_if_revision(
        &self,
        tx: &mut Transaction<'_>,
        item_id: ItemId,
        expected_revision: u64,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        match self.item(tx, &item_id)?.map(item_revision) {
            None => Ok((ItemOutcome::NotFound, ApplyEffects::default())),
            Some(revision) if revision == expected_revision => self.execute(tx, command),
            Some(_) => Ok((ItemOutcome::Rejected(0, revision_mismatch_error()), ApplyEffects::default())),
        }
    }

    pub(crate) fn execute_unless_superseded(
        &self,
        tx: &mut Transaction<'_>,
        command: ItemCommand,
        timing: WriteTiming,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let items = written_items(&command);
        let Some(writes) = check_writes(tx, self.hasher, RecordKind::ItemWriteTimes, items, timing)? else {
            return Ok((ItemOutcome::Superseded, ApplyEffects::default()));
        };
        // Only a command with a timing records confirmations, because all replicas are known to do so by then.
        let (outcome, effects) = self.execute_and_confirm(tx, command)?;
        if !matches!(outcome, ItemOutcome::Rejected(..)) {
            record_writes(tx, writes, timing)?;
        }
        Ok((outcome, effects))
    }
}

fn written_items(command: &ItemCommand) -> Option<WrittenIds<'_>> {
    Some(match command {
        ItemCommand::IfRevision { command, .. } => return written_items(command),
        ItemCommand::SetTakenDown { item_id, is_taken_down, .. } => {
            let kind = if *is_taken_down { WriteKind::Restriction } else { WriteKind::Update };
            vec![(item_id.as_str(), kind)]
        }
        ItemCommand::Delete { item_id, .. } => vec![(item_id.as_str(), WriteKind::RestrictingUpdate)],
        ItemCommand::Put { items } => items.iter().map(|item| (item.item_id.as_str(), WriteKind::Update)).collect(),
        ItemCommand::Change { changes } => {
            changes.iter().map(|(item_id, _)| (item_id.as_str(), WriteKind::Update)).collect()
        }
        ItemCommand::Import { items, .. } => {
            let ids =
                items.iter().map(|state| (state.item.item_id.as_str(), WriteKind::for_update(state.is_taken_down)));
            ids.collect()
        }
        ItemCommand::ImportUpdates { updates, .. } => {
            let ids = updates.iter().map(|update| (update.item_id.as_str(), WriteKind::for_update(update.take_down)));
            ids.collect()
        }
        _ => return None,
    })
}

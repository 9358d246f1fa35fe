//! Tells which commands may change the erasure list, so that a node can save the list soon after them.

use docent_types::command::{ItemCommand, UserCommand};
use docent_types::merge::MergeStep;
use docent_types::user::{Consent, User};

/// Returns true if the command may add or lift an erasure, an opt-out or a block, or extend one to another id.
pub fn may_change_listed_users(command: &UserCommand) -> bool {
    match command.innermost() {
        UserCommand::KeepResults { command, .. } => may_change_listed_users(command),
        UserCommand::SetConsent { .. }
        | UserCommand::SetBlocks { .. }
        | UserCommand::DeleteUser { .. }
        | UserCommand::ImportErasures { .. } => true,
        UserCommand::Merge { step, .. } => matches!(step, MergeStep::Commit | MergeStep::EraseAlias { .. }),
        UserCommand::Change { change, .. } => {
            let sets_consent = change.collect.is_some() || change.recommend.is_some() || change.train.is_some();
            sets_consent || !change.block.is_empty() || !change.unblock.is_empty()
        }
        UserCommand::ImportUsers { users, .. } => users.iter().any(has_restrictions),
        UserCommand::ImportUpdates { updates, .. } => updates.iter().any(|update| has_restrictions(&update.user)),
        _ => false,
    }
}

fn has_restrictions(user: &User) -> bool {
    user.consent != Consent::default() || !user.blocks.is_empty()
}

/// Returns true if the command may add or lift a take-down.
pub fn may_change_listed_items(command: &ItemCommand) -> bool {
    match command {
        ItemCommand::Idempotent { command, .. } | ItemCommand::IfRevision { command, .. } => {
            may_change_listed_items(command)
        }
        ItemCommand::SetTakenDown { .. } => true,
        ItemCommand::UndoImport { is_dry_run, .. } => !is_dry_run,
        ItemCommand::Import { items, .. } => items.iter().any(|state| state.is_taken_down),
        ItemCommand::ImportUpdates { updates, .. } => updates.iter().any(|update| update.take_down),
        _ => false,
    }
}

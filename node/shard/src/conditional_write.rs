//! Conditional writes (optimistic concurrency): a command is applied only if its user or item still has the revision
//! that the client read.

use crate::ApplyEffects;
use crate::item::ItemShard;
use crate::user::UserShard;
use crate::view::Transaction;
use docent_placement::hash::{item_revision, user_revision};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome, revision_mismatch_error};
use docent_types::error::Result;
use docent_types::{ItemId, UserId};

impl UserShard {
    /// Executes `command` if the user's revision is `expected_revision`, and rejects it otherwise.
    pub(crate) fn apply_if_revision(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        user_id: UserId,
        expected_revision: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        match self.profile(tx, &user_id)?.map(user_revision) {
            None => Ok((UserOutcome::NotFound, ApplyEffects::default())),
            Some(revision) if revision == expected_revision => self.execute(tx, log_index, command),
            Some(_) => Ok((UserOutcome::Rejected(revision_mismatch_error()), ApplyEffects::default())),
        }
    }
}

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
}

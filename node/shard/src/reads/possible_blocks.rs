//! Finds every item that a user may have blocked, from a replica's state and the commands that it has not applied yet.
//!
//! Without a leader it is unknown which of those commands are committed. An item therefore counts as blocked if it is
//! blocked before or after any of them: a pending block takes effect, and a pending unblock or erasure does not.

use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::command::UserCommand;
use docent_types::{ItemId, Result, UserId};
use std::collections::BTreeSet;

/// All items that a user may have blocked, given that it is unknown which pending commands are committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PossibleBlocks {
    pub items: BTreeSet<ItemId>,
    /// The accounts into which this user may have been merged. Their blocks apply as well.
    pub merged_into: BTreeSet<UserId>,
}

impl UserShard {
    /// Collects the user's blocks while applying the `pending` commands, each with its log index, to a temporary
    /// transaction on top of `view`. Nothing is committed.
    pub fn possible_blocks(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        pending: Vec<(u64, UserCommand)>,
    ) -> Result<PossibleBlocks> {
        let mut possible = PossibleBlocks::default();
        self.add_current_blocks(view, user_id, &mut possible)?;
        let mut tx = Transaction::new(view);
        for (log_index, command) in pending {
            // Skip these commands, which make up most of the log and affect neither blocks nor merges.
            if matches!(command.innermost(), UserCommand::AppendEvents { .. } | UserCommand::WriteOrders(_))
                || matches!(
                    command,
                    UserCommand::Append { .. }
                        | UserCommand::FoldEvents(_)
                        | UserCommand::StoreRecommendations { .. }
                        | UserCommand::Enroll { .. }
                )
            {
                continue;
            }
            self.apply(&mut tx, log_index, command)?;
            self.add_current_blocks(&tx, user_id, &mut possible)?;
        }
        Ok(possible)
    }

    fn add_current_blocks(&self, view: &dyn StateView, user_id: &UserId, possible: &mut PossibleBlocks) -> Result<()> {
        if let Some(user) = self.profile(view, user_id)? {
            possible.items.extend(user.blocks);
            possible.merged_into.extend(user.merged_into);
        }
        Ok(())
    }
}

//! Applies a command only if its user still has the revision that the client read (optimistic concurrency), or only if
//! [no newer write has superseded it](crate::writes::late_writes).

use crate::ApplyEffects;
use crate::layout::key::RecordKind;
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use crate::writes::late_writes::{WriteKind, WrittenIds, check_writes, record_writes};
use docent_placement::hash::user_revision;
use docent_types::command::{UserCommand, UserOutcome, revision_mismatch_error};
use docent_types::merge::MergeStep;
use docent_types::write_timing::{WriteTiming, late_write_error};
use docent_types::{Result, UserId};
use std::collections::BTreeSet;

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

    pub(crate) fn execute_unless_superseded(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: UserCommand,
        timing: WriteTiming,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        if timing.is_late() && self.creates_user_erased_since(tx, &command, timing.sent_ms)? {
            return self.reject_after_erasure(tx, log_index, command);
        }
        let users = written_users(&command);
        let Some(writes) = check_writes(tx, self.hasher, RecordKind::UserWriteTimes, users, timing)? else {
            return Ok((UserOutcome::Superseded, ApplyEffects::default()));
        };
        let (outcome, effects) = self.execute(tx, log_index, command)?;
        if !matches!(outcome, UserOutcome::Rejected(_) | UserOutcome::Redirected | UserOutcome::LinksEnded(_)) {
            record_writes(tx, writes, timing)?;
        }
        Ok((outcome, effects))
    }

    /// Events and merges replace nothing, so they conflict only with an erasure.
    fn creates_user_erased_since(&self, view: &dyn StateView, command: &UserCommand, sent_ms: i64) -> Result<bool> {
        let user_ids: BTreeSet<_> = match command.innermost() {
            UserCommand::Append { events, .. } | UserCommand::ReplaceEvents { events } => {
                events.iter().map(|event| &event.user_id).collect()
            }
            UserCommand::AppendEvents { events, .. } => events.user_ids().collect(),
            UserCommand::Merge { link, step: step @ (MergeStep::Freeze | MergeStep::AcceptVisitor { .. }) } => {
                BTreeSet::from([step.target(link)])
            }
            UserCommand::WriteOrders(orders) => orders.iter().map(|order| &order.owner).collect(),
            UserCommand::RefundOrder { user_id, .. } => BTreeSet::from([user_id]),
            _ => return Ok(false),
        };
        for user_id in user_ids {
            if self.erasures(view, user_id)?.latest_ms() > Some(sent_ms) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn reject_after_erasure(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let UserCommand::Merge { link, step: MergeStep::AcceptVisitor { .. } } = command else {
            return Ok((UserOutcome::Superseded, ApplyEffects::default()));
        };
        // The frozen visitor needs a decision. Without a profile, the step keeps an earlier one and otherwise rejects.
        let step = MergeStep::AcceptVisitor { profile: None, enrollments: Vec::new(), backdates_enrollments: true };
        Ok(match self.apply_merge_step(tx, log_index, &link, step)? {
            (UserOutcome::Rejected(_), effects) => (UserOutcome::Rejected(late_write_error()), effects),
            accepted_earlier => accepted_earlier,
        })
    }
}

fn written_users(command: &UserCommand) -> Option<WrittenIds<'_>> {
    Some(match command.innermost() {
        UserCommand::SetConsent { user_id, consent, .. } => {
            vec![(user_id.as_str(), WriteKind::for_consent(*consent))]
        }
        UserCommand::SetBlocks { user_id, blocks } => {
            vec![(user_id.as_str(), WriteKind::for_update(!blocks.is_empty()))]
        }
        UserCommand::Change { user_id, change } => {
            vec![(user_id.as_str(), WriteKind::for_change(change))]
        }
        UserCommand::DeleteUser { user_id, .. } => vec![(user_id.as_str(), WriteKind::Restriction)],
        UserCommand::Merge { link, step: MergeStep::EraseAlias { .. } } => {
            vec![(link.visitor.as_str(), WriteKind::Restriction)]
        }
        // The account takes over the visitor's opt-outs and blocks.
        UserCommand::Merge { link, step: MergeStep::AcceptVisitor { profile: Some(visitor), .. } }
            if WriteKind::for_imported_user(visitor) != WriteKind::Update =>
        {
            vec![(link.account.as_str(), WriteKind::Restriction)]
        }
        UserCommand::PutProfiles { profiles } => {
            profiles.iter().map(|profile| (profile.user_id.as_str(), WriteKind::Update)).collect()
        }
        UserCommand::ImportUsers { users, .. } => {
            users.iter().map(|user| (user.user_id.as_str(), WriteKind::for_imported_user(user))).collect()
        }
        UserCommand::ImportUpdates { updates, .. } => {
            let users = updates.iter().map(|update| &update.user);
            users.map(|user| (user.user_id.as_str(), WriteKind::for_imported_user(user))).collect()
        }
        _ => return None,
    })
}

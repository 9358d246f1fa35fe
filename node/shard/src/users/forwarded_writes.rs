//! Writes that were made under an alias and are applied to its account.
//!
//! The client of such a write may not know about the merge, and may even have sent the write before it. What it sends
//! then describes the visitor alone. A forwarded write therefore adds to the account and never replaces its data, and
//! it cannot lift an opt-out or a block. Otherwise a cookie banner on one device could undo what the person chose on
//! another.

use crate::ApplyEffects;
use crate::state::view::Transaction;
use crate::users::merge::conflict;
use crate::users::state_machine::UserShard;
use docent_types::UserId;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::error::Result;
use docent_types::import::UserUpdate;
use docent_types::merge::MergeLink;
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::user::{Consent, UserChange};
use std::collections::{BTreeMap, BTreeSet};

impl UserShard {
    /// Applies `command` to the accounts that the aliases in `links` were merged into, unless one of these merges no
    /// longer exists.
    pub(crate) fn apply_forwarded(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        links: &[MergeLink],
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut ended = Vec::new();
        for (position, link) in (0..).zip(links) {
            let account = self.user_record(tx, &link.account)?;
            if !account.is_some_and(|account| account.has_accepted(link)) {
                ended.push(position);
            }
        }
        if !ended.is_empty() {
            return Ok((UserOutcome::LinksEnded(ended), ApplyEffects::default()));
        }

        let mut imported_periods = OptOutPeriods::default();
        let (account_id, change) = match command {
            UserCommand::Change { user_id, change, .. } => (user_id, change),
            // A request without any opt-out can only be an opt-in. An alias may not opt in, so the request is rejected
            // instead of being silently ignored.
            UserCommand::SetConsent { user_id, consent, .. } if consent == Consent::default() => {
                let opt_in =
                    UserChange { collect: Some(true), recommend: Some(true), train: Some(true), ..Default::default() };
                (user_id, opt_in)
            }
            UserCommand::SetConsent { user_id, consent, changed_ms } => {
                (user_id, UserChange { changed_ms, ..opt_out_change(consent) })
            }
            UserCommand::SetBlocks { user_id, blocks, .. } if blocks.is_empty() => {
                let unblock = self.blocks(tx, &user_id)?;
                (user_id, UserChange { unblock, ..Default::default() })
            }
            UserCommand::SetBlocks { user_id, blocks, .. } => {
                (user_id, UserChange { block: blocks, ..Default::default() })
            }
            // Profiles and imported users are forwarded one at a time.
            UserCommand::PutProfiles { mut profiles, .. } if profiles.len() == 1 => {
                let profile = profiles.remove(0);
                let attributes = attribute_assignments(profile.attributes);
                (profile.user_id, UserChange { attributes, ..Default::default() })
            }
            UserCommand::ImportUsers { mut users, .. } if users.len() == 1 => {
                let user = users.remove(0);
                imported_periods = user.opt_out_periods;
                let attributes = attribute_assignments(user.attributes);
                (user.user_id, UserChange { attributes, block: user.blocks, ..opt_out_change(user.consent) })
            }
            UserCommand::ImportUpdates { mut updates, .. } if updates.len() == 1 => {
                let UserUpdate { user, removed_attributes, .. } = updates.remove(0);
                imported_periods = user.opt_out_periods;
                let mut attributes: BTreeMap<_, _> = removed_attributes.into_iter().map(|name| (name, None)).collect();
                attributes.extend(attribute_assignments(user.attributes));
                (user.user_id, UserChange { attributes, block: user.blocks, ..opt_out_change(user.consent) })
            }
            other => return self.execute(tx, log_index, other),
        };

        if self.lifts_restriction(tx, &account_id, &change)? {
            let message = "an opt-out or a block cannot be lifted under an alias; use the account that \
                           GET /v1/users/{id} names as merged_into";
            return Ok((conflict(message), ApplyEffects::default()));
        }
        let (outcome, effects) =
            self.execute(tx, log_index, UserCommand::Change { user_id: account_id.clone(), change })?;
        if outcome == UserOutcome::Done && !imported_periods.is_empty() {
            self.update_record(tx, &account_id, |account| account.add_opt_outs(account.consent, &imported_periods))?;
        }
        Ok((outcome, effects))
    }

    fn lifts_restriction(&self, tx: &mut Transaction<'_>, account_id: &UserId, change: &UserChange) -> Result<bool> {
        let consent = self.record_or_initial(tx, account_id)?.consent;
        let opts_in = (change.collect == Some(true) && !consent.collect)
            || (change.recommend == Some(true) && !consent.recommend)
            || (change.train == Some(true) && !consent.train);
        if opts_in || change.unblock.is_empty() {
            return Ok(opts_in);
        }
        let blocked: BTreeSet<_> = self.blocks(tx, account_id)?.into_iter().collect();
        Ok(change.unblock.iter().any(|item_id| blocked.contains(item_id)))
    }
}

/// Returns a change that applies the opt-outs of `consent` and leaves the other flags alone.
fn opt_out_change(consent: Consent) -> UserChange {
    let opt_out = |is_allowed: bool| if is_allowed { None } else { Some(false) };
    UserChange {
        collect: opt_out(consent.collect),
        recommend: opt_out(consent.recommend),
        train: opt_out(consent.train),
        ..Default::default()
    }
}

fn attribute_assignments(attributes: BTreeMap<String, String>) -> BTreeMap<String, Option<String>> {
    attributes.into_iter().map(|(name, value)| (name, Some(value))).collect()
}

//! Partial updates of users by imports.
//!
//! An update is merged with the stored attributes and then applied as [`UserCommand::ImportUsers`] in the same log
//! entry. Only that command handles erased users, merged users, consent and blocks.

use crate::ApplyEffects;
use crate::item_import::{MAX_COMMAND_READ_BYTES, overload_rejection};
use crate::user::UserShard;
use crate::view::Transaction;
use docent_types::TenantId;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::error::{Error, ErrorKind, Result};
use docent_types::import::{RejectedUpdate, UpdateOptions, UpdateOutcome, UserUpdate};

impl UserShard {
    pub(crate) fn import_updates(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        tenant: TenantId,
        updates: Vec<UserUpdate>,
        options: UpdateOptions,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut outcome = UpdateOutcome::default();
        let mut users_changed = Vec::new();
        let mut bytes_read = 0;
        for (index, UserUpdate { mut user, removed_attributes }) in (0..).zip(updates) {
            if bytes_read > MAX_COMMAND_READ_BYTES {
                outcome.rejected.push(overload_rejection(index));
                break;
            }
            let mut removes_value = false;
            for (name, value) in self.record_or_initial(tx, &tenant, &user.user_id)?.attributes {
                bytes_read += name.len() + value.len();
                if user.attributes.contains_key(&name) {
                    continue;
                }
                if options.replace || removed_attributes.contains(&name) {
                    removes_value = true;
                } else {
                    user.attributes.insert(name, value);
                }
            }
            if let Err(error) = user.validate() {
                outcome.rejected.push(RejectedUpdate { index, error });
                continue;
            }

            let restore_deleted = options.restore_deleted;
            let command = UserCommand::ImportUsers { tenant: tenant.clone(), users: vec![user], restore_deleted };
            let (applied, effects) = self.execute(tx, log_index, command)?;
            users_changed.extend(effects.users_changed);
            match applied {
                UserOutcome::Done => outcome.removals += u32::from(removes_value),
                UserOutcome::Partial { redirected, .. } if !redirected.is_empty() => outcome.redirected.push(index),
                UserOutcome::Partial { .. } => outcome.skipped.push(index),
                UserOutcome::Rejected(mut error) => {
                    // The rejection already carries the update's index, so remove the index within the inner command
                    // from the field's path.
                    error.field = error.field.map(|field| field.trim_start_matches("users[0].").to_owned());
                    outcome.rejected.push(RejectedUpdate { index, error });
                }
                _ => {
                    let error = Error::new(ErrorKind::Internal, "importing the user had an unexpected outcome");
                    outcome.rejected.push(RejectedUpdate { index, error });
                }
            }
        }
        users_changed.sort();
        users_changed.dedup();
        Ok((UserOutcome::Updated(outcome), ApplyEffects { users_changed, ..ApplyEffects::for_tenant(tenant) }))
    }
}

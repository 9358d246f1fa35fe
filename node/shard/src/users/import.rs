//! Partial updates of users by imports.
//!
//! An update is merged with the stored attributes and then applied as [`UserCommand::ImportUsers`] in the same log
//! entry. Only that command handles erased users, merged users, consent and blocks.

use crate::ApplyEffects;
use crate::layout::record::UserRecord;
use crate::state::view::Transaction;
use crate::users::state_machine::UserShard;
use crate::writes::read_limit::{MAX_COMMAND_READ_BYTES, overload_rejection};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::error::{Error, ErrorKind, Result};
use docent_types::import::{RejectedUpdate, UpdateOptions, UpdateOutcome, UserUpdate};
use docent_types::user::{Consent, validate_blocks};
use std::collections::{BTreeMap, BTreeSet};

impl UserShard {
    pub(crate) fn import_updates(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        updates: Vec<UserUpdate>,
        options: UpdateOptions,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut outcome = UpdateOutcome::default();
        let mut users_changed = Vec::new();
        let mut bytes_read = 0;
        // Removed attributes keep their times too.
        let max_times = 2 * self.limits.max_attributes;
        // An import lifts no opt-out, so one without any leaves the consent of known users as it is.
        let has_only_added_events = updates.iter().all(|update| update.user.consent == Consent::default());
        for (index, mut update) in (0..).zip(updates) {
            if bytes_read > MAX_COMMAND_READ_BYTES {
                outcome.rejected.push(overload_rejection(index));
                break;
            }
            let stored = self.record_or_initial(tx, &update.user.user_id)?;
            drop_outdated_changes(&mut update, &stored.attribute_times_ms);
            let UserUpdate { mut user, removed_attributes, attribute_times_ms, .. } = update;
            let removed_attributes: BTreeSet<String> = removed_attributes.into_iter().collect();
            let mut removes_value = false;
            for (name, value) in stored.attributes {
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
            let validation = self.limits.validate_user_attributes(&user.attributes);
            if let Err(error) = validation.and_then(|()| validate_blocks(&user.blocks)) {
                outcome.rejected.push(RejectedUpdate { index, error });
                continue;
            }

            let user_id = user.user_id.clone();
            let restore_deleted = options.restore_deleted;
            let command = UserCommand::ImportUsers { users: vec![user], restore_deleted };
            let (applied, effects) = self.execute(tx, log_index, command)?;
            users_changed.extend(effects.users_changed);
            if applied == UserOutcome::Done && !attribute_times_ms.is_empty() {
                self.update_record(tx, &user_id, |record| record.add_attribute_times(attribute_times_ms, max_times))?;
            }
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
        Ok((
            UserOutcome::Updated(outcome),
            ApplyEffects { users_changed, has_only_added_events, ..ApplyEffects::default() },
        ))
    }
}

/// Removes the changes that are older than the stored values.
fn drop_outdated_changes(update: &mut UserUpdate, stored_times_ms: &BTreeMap<String, i64>) {
    for (name, stored_ms) in stored_times_ms {
        if update.max_valid_time_ms.is_some_and(|max_ms| *stored_ms > max_ms) {
            continue;
        }
        if update.attribute_times_ms.get(name).is_some_and(|changed_ms| changed_ms < stored_ms) {
            update.attribute_times_ms.remove(name);
            update.user.attributes.remove(name);
            update.removed_attributes.retain(|removed| removed != name);
        }
    }
}

impl UserRecord {
    /// Replaces the attributes. The time of one that changes advances, so that a repetition of the collector's latest
    /// call cannot change it back.
    pub(crate) fn set_attributes(&mut self, attributes: BTreeMap<String, String>) {
        for (name, time_ms) in &mut self.attribute_times_ms {
            if self.attributes.get(name) != attributes.get(name) {
                *time_ms = time_ms.saturating_add(1);
            }
        }
        self.attributes = attributes;
    }

    fn add_attribute_times(&mut self, times_ms: BTreeMap<String, i64>, max_times: usize) {
        self.attribute_times_ms.extend(times_ms);
        if self.attribute_times_ms.len() > max_times {
            self.attribute_times_ms.retain(|name, _| self.attributes.contains_key(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::UserId;
    use docent_types::user::User;

    #[test]
    fn a_trait_from_the_future_does_not_outdate_a_change() {
        for (max_valid_time_ms, is_applied) in [(None, false), (Some(900), false), (Some(899), true)] {
            let user = User {
                user_id: UserId::new("ann").unwrap(),
                attributes: BTreeMap::from([("plan".to_owned(), "free".to_owned())]),
                consent: Consent::default(),
                blocks: Vec::new(),
                events: 0,
                merged_into: None,
                merged: Vec::new(),
                last_erased_ms: None,
                opt_out_periods: Default::default(),
            };
            let attribute_times_ms = BTreeMap::from([("plan".to_owned(), 10)]);
            let mut update = UserUpdate { user, removed_attributes: Vec::new(), attribute_times_ms, max_valid_time_ms };
            drop_outdated_changes(&mut update, &BTreeMap::from([("plan".to_owned(), 900)]));
            assert_eq!(update.user.attributes.contains_key("plan"), is_applied);
        }
    }
}

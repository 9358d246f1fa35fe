//! Writes users' attributes and blocked items, and imports users.

use crate::ApplyEffects;
use crate::layout::key::RecordKind;
use crate::layout::record::{UserRecord, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::command::UserOutcome;
use docent_types::error::{Error, Result};
use docent_types::limits::MAX_BLOCKS;
use docent_types::user::{Consent, User, UserChange, UserProfile, validate_blocks};
use docent_types::{ItemId, UserId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

impl UserShard {
    pub(super) fn put_profiles(
        &self,
        tx: &mut Transaction<'_>,
        profiles: Vec<UserProfile>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut users_changed = Vec::with_capacity(profiles.len());
        let mut redirected = Vec::new();
        for (index, UserProfile { user_id, attributes }) in (0..).zip(profiles) {
            let mut user = self.record_or_initial(tx, &user_id)?;
            if user.redirects_writes() {
                redirected.push(index);
                continue;
            }
            user.set_attributes(attributes);
            tx.put(self.key(RecordKind::User, &user_id), encode(&user));
            users_changed.push(user_id);
        }
        users_changed.sort();
        users_changed.dedup();
        Ok((
            batch_outcome(Vec::new(), redirected),
            ApplyEffects { users_changed, has_only_added_events: true, ..ApplyEffects::default() },
        ))
    }

    /// Imports users. Their links to other users are ignored here, because only the merge protocol may create one.
    pub(super) fn import_users(
        &self,
        tx: &mut Transaction<'_>,
        users: Vec<User>,
        restore_deleted: bool,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        if let Some(error) = self.too_many_imported_blocks(tx, &users)? {
            return Ok((UserOutcome::Rejected(error), ApplyEffects::default()));
        }
        let mut users_changed = Vec::with_capacity(users.len());
        let mut erased = Vec::new();
        let mut redirected = Vec::new();
        for (index, imported) in (0..).zip(users) {
            let user_id = imported.user_id;
            let user_key = self.key(RecordKind::User, &user_id);
            let is_known = tx.contains(&user_key)?;
            let mut user = self.record_or_initial(tx, &user_id)?;

            // A user who opted out or sent an event after an erasure has a record again, but data from before the
            // erasure must still be rejected. A line counts as newer than the erasure only if it records that erasure
            // or a later one.
            let last_erased_ms = self.last_erased_ms(tx, &user_id, &user)?;
            let predates_erasure = imported.last_erased_ms < last_erased_ms && !user.was_restored;
            if predates_erasure && !restore_deleted {
                erased.push(index);
                // The line's opt-outs apply even though its data is skipped.
                let consent = user.consent.intersect(imported.consent);
                if is_known && consent != user.consent && !user.redirects_writes() {
                    tx.put(user_key, encode(&UserRecord { consent, ..user }));
                    users_changed.push(user_id);
                }
                continue;
            }
            if user.redirects_writes() {
                redirected.push(index);
                continue;
            }

            if !is_known && !predates_erasure {
                // The line is newer than the erasure, so its consent replaces the flags that the tombstone kept.
                user.consent = Consent::default();
            }
            user.add_opt_outs(imported.consent, &imported.opt_out_periods);
            user.was_restored |= predates_erasure;
            user.set_attributes(imported.attributes);
            tx.put(user_key, encode(&user));
            if !imported.blocks.is_empty() {
                let mut blocks = imported.blocks;
                blocks.extend(self.blocks(tx, &user_id)?);
                self.put_blocks(tx, &user_id, blocks);
            }
            users_changed.push(user_id);
        }
        users_changed.sort();
        users_changed.dedup();
        Ok((batch_outcome(erased, redirected), ApplyEffects { users_changed, ..ApplyEffects::default() }))
    }

    /// Returns an error, with the field `users[index].blocks`, if an import would take a user beyond the limit of
    /// blocks. Such a list could be neither backed up nor imported again.
    fn too_many_imported_blocks(&self, view: &dyn StateView, users: &[User]) -> Result<Option<Error>> {
        let mut unions: BTreeMap<&UserId, BTreeSet<ItemId>> = BTreeMap::new();
        for (index, user) in users.iter().enumerate().filter(|(_, user)| !user.blocks.is_empty()) {
            let union = match unions.entry(&user.user_id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.blocks(view, &user.user_id)?.into_iter().collect()),
            };
            union.extend(user.blocks.iter().cloned());
            if union.len() > MAX_BLOCKS {
                let message =
                    format!("the block list would have {} items; at most {MAX_BLOCKS} are allowed", union.len());
                return Ok(Some(Error::invalid(format!("users[{index}].blocks"), message)));
            }
        }
        Ok(None)
    }

    pub(super) fn set_blocks(
        &self,
        tx: &mut Transaction<'_>,
        user_id: UserId,
        blocks: Vec<ItemId>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        // A user with blocks must have a record, so create one if necessary.
        self.update_record(tx, &user_id, |_| ())?;
        self.put_blocks(tx, &user_id, blocks);
        let effects =
            ApplyEffects { users_changed: vec![user_id], has_only_added_events: true, ..ApplyEffects::default() };
        Ok((UserOutcome::Done, effects))
    }

    pub(super) fn apply_change(
        &self,
        tx: &mut Transaction<'_>,
        user_id: UserId,
        change: UserChange,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut user = self.record_or_initial(tx, &user_id)?;
        let mut blocks = self.blocks(tx, &user_id)?;
        let mut attributes = user.attributes.clone();
        let old_consent = user.consent;
        let mut consent = old_consent;
        change.apply_to(&mut attributes, &mut consent);
        self.change_consent(tx, &user_id, &mut user, consent, change.changed_ms)?;
        user.set_attributes(attributes);

        let old_block_count = blocks.len();
        let unblocked: BTreeSet<&ItemId> = change.unblock.iter().collect();
        blocks.retain(|item| !unblocked.contains(item));
        let have_blocks_changed = blocks.len() < old_block_count || !change.block.is_empty();
        blocks.extend(change.block);
        blocks.sort();
        blocks.dedup();

        let validation = self.limits.validate_user_attributes(&user.attributes).and_then(|()| validate_blocks(&blocks));
        if let Err(error) = validation {
            return Ok((UserOutcome::Rejected(error), ApplyEffects::default()));
        }
        tx.put(self.key(RecordKind::User, &user_id), encode(&user));
        if have_blocks_changed {
            self.put_blocks(tx, &user_id, blocks);
        }
        let has_only_added_events = user.consent == old_consent;
        Ok((
            UserOutcome::Done,
            ApplyEffects { users_changed: vec![user_id], has_only_added_events, ..ApplyEffects::default() },
        ))
    }

    /// Replaces a user's block list. It is stored sorted and without duplicates, or deleted if it is empty.
    pub(crate) fn put_blocks(&self, tx: &mut Transaction<'_>, user_id: &UserId, mut blocks: Vec<ItemId>) {
        blocks.sort();
        blocks.dedup();
        let key = self.key(RecordKind::Blocks, user_id);
        if blocks.is_empty() {
            tx.delete(key);
        } else {
            let item_ids: Vec<&str> = blocks.iter().map(ItemId::as_str).collect();
            tx.put(key, encode(&item_ids));
        }
    }
}

/// Returns the outcome of a batch from the indexes of its entries that were not applied.
fn batch_outcome(erased: Vec<u32>, redirected: Vec<u32>) -> UserOutcome {
    if erased.is_empty() && redirected.is_empty() {
        UserOutcome::Done
    } else {
        UserOutcome::Partial { erased, redirected }
    }
}

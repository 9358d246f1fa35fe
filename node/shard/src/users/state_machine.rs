//! The state machine of a user shard: profiles, consent, blocks, and events deduplicated by id.

use crate::ApplyEffects;
use crate::events::UserEvents;
use crate::events::fold_state::enable_blocks;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{UserRecord, decode, encode};
use crate::lifecycle::{restore, split};
use crate::state::view::{StateView, Transaction};
use crate::users::append_command::with_appended_events;
use crate::users::batch_attempts;
use crate::users::erasure::{self, ErasureHasher};
use crate::users::replaced_events::Undo;
use crate::users::{order_owners, purge, stored_results};
use crate::writes::idempotency;
use docent_placement::SlotHasher;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::limits::RecordLimits;
use docent_types::{Keyspace, Result, Slot, UserId};

/// Applies commands to a user shard and reads from it. The state itself is in a [`StateView`].
///
/// **Invariant:** a user with any record also has a [`RecordKind::User`] record, and is then called *known*. Events of
/// an unknown user can therefore skip the duplicate check in the store. The only exceptions are the mark of an erased
/// user, [`RecordKind::Erased`], and [`RecordKind::Enrollments`].
#[derive(Clone, Copy, Debug)]
pub struct UserShard {
    pub(crate) hasher: SlotHasher,
    pub(crate) erasure_hasher: ErasureHasher,
    pub(crate) limits: &'static RecordLimits,
}

impl UserShard {
    /// Creates a shard that maps ids to slots with `hasher`, which is fixed when the cluster is bootstrapped.
    pub fn new(hasher: SlotHasher) -> UserShard {
        UserShard { hasher, erasure_hasher: ErasureHasher::for_cluster(&hasher), limits: &RecordLimits::CURRENT }
    }

    /// Returns this shard with the limits that hold for one log entry.
    pub fn with_limits(self, limits: &'static RecordLimits) -> UserShard {
        UserShard { limits, ..self }
    }

    /// Applies the command at `log_index`, which must increase from call to call.
    ///
    /// # Errors
    /// Fails only if the store cannot be read or is corrupt; the replica must then stop. A rejected command is reported
    /// in the outcome.
    pub fn apply(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        // The command inside `KeepResults` comes through here again, and passes the checks below.
        if matches!(command, UserCommand::Split(_) | UserCommand::KeepResults { .. }) {
            return self.execute(tx, log_index, command);
        }
        let split_record = split::read_split_record(tx, Keyspace::Users)?.unwrap_or_default();
        if !split_record.phase.accepts_writes() {
            return Ok((UserOutcome::NotServing, ApplyEffects::default()));
        }
        let ring_position = split_record.ring_position(log_index);

        let lineage = restore::read_lineage(tx, Keyspace::Users)?;
        let is_allowed_during_restore = matches!(
            command,
            UserCommand::Digest
                | UserCommand::RestoreErasureList { .. }
                | UserCommand::Restore(_)
                | UserCommand::MarkPurge { .. }
                | UserCommand::RestoreDone(_)
        );
        if lineage.as_ref().is_some_and(|lineage| !lineage.is_complete) && !is_allowed_during_restore {
            return Ok((UserOutcome::Restoring, ApplyEffects::default()));
        }
        // Offset the index so that new events are ordered after those from a backup or from a split's parent.
        let sequence_base = lineage.map_or(0, |lineage| lineage.sequence_base);
        let log_index = sequence_base.saturating_add(split_record.sequence_base() + log_index);
        let UserCommand::Idempotent { idempotency_key, command, timing } = command else {
            return self.execute(tx, log_index, command);
        };
        if let Some(outcome) = idempotency::stored_outcome(tx, Keyspace::Users, idempotency_key)? {
            return Ok((outcome, ApplyEffects::default()));
        }
        let retried = batch_attempts::record_attempt(tx, &command, ring_position, log_index)?;
        let (mut outcome, effects) = match timing {
            Some(timing) => self.execute_unless_superseded(tx, log_index, *command, timing)?,
            None => self.execute(tx, log_index, *command)?,
        };
        if let Some(retried) = retried {
            retried.accept_own_events(self, tx, &mut outcome)?;
        }
        if let Some(remembered) = purge::outcome_without_ids(&outcome) {
            idempotency::store_outcome(tx, Keyspace::Users, ring_position, idempotency_key, &remembered)?;
        }
        Ok((outcome, effects))
    }

    /// Applies a command without checking for a restore or for a duplicate. Commands that wrap another one recurse
    /// here.
    pub(crate) fn execute(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        if self.must_redirect(tx, &command)? {
            return Ok((UserOutcome::Redirected, ApplyEffects::default()));
        }
        match command {
            UserCommand::AppendEvents { .. }
            | UserCommand::Append { .. }
            | UserCommand::ReplaceEvents { .. }
            | UserCommand::ImportEvents { .. } => {
                if matches!(command, UserCommand::AppendEvents { .. }) {
                    enable_blocks(tx)?;
                }
                let applied =
                    with_appended_events(&command, |events, policy| self.append(tx, log_index, &events, policy))?;
                Ok(applied.unwrap_or((UserOutcome::Done, ApplyEffects::default())))
            }
            UserCommand::FoldEvents(step) => Ok((self.fold_events(tx, &step)?, ApplyEffects::default())),
            UserCommand::UndoEvents { events } => self.undo_events(tx, events),
            UserCommand::WriteOrders(orders) => self.write_orders(tx, log_index, &orders),
            // The command around it applies the corrections, because only that one names the slot of the totals.
            UserCommand::CorrectErasedOrders(_) => Ok((UserOutcome::Done, ApplyEffects::default())),
            UserCommand::RestoreReplaced { import, undone_imports, slots, is_dry_run } => self.restore_replaced(
                tx,
                log_index,
                Undo { import, undone_imports: &undone_imports, is_dry_run },
                slots,
            ),
            UserCommand::ImportUsers { users, restore_deleted } => self.import_users(tx, users, restore_deleted),
            UserCommand::ImportUpdates { updates, options } => self.import_updates(tx, log_index, updates, options),
            UserCommand::PutProfiles { profiles } => self.put_profiles(tx, profiles),
            UserCommand::SetConsent { user_id, consent, changed_ms } => {
                let mut user = self.record_or_initial(tx, &user_id)?;
                let has_only_added_events = user.consent == consent;
                self.change_consent(tx, &user_id, &mut user, consent, changed_ms)?;
                tx.put(self.key(RecordKind::User, &user_id), encode(&user));
                let effects =
                    ApplyEffects { users_changed: vec![user_id], has_only_added_events, ..ApplyEffects::default() };
                Ok((UserOutcome::Done, effects))
            }
            UserCommand::SetBlocks { user_id, blocks } => self.set_blocks(tx, user_id, blocks),
            UserCommand::Change { user_id, change } => self.apply_change(tx, user_id, change),
            UserCommand::DeleteEvents { user_id, events, reason } => self.delete_events(tx, user_id, events, reason),
            UserCommand::DeleteUser { user_id, erased_ms, max_valid_time_ms } => {
                self.erase_person(tx, user_id, erased_ms, max_valid_time_ms)
            }
            UserCommand::Merge { link, step } => self.apply_merge_step(tx, log_index, &link, step),
            UserCommand::Forwarded { links, command } => self.apply_forwarded(tx, log_index, &links, *command),
            UserCommand::ImportErasures { marks, placement_keys } => {
                let outcome = match order_owners::import_placement_keys(tx, placement_keys)? {
                    UserOutcome::Done => erasure::import_marks(tx, marks)?,
                    rejection => rejection,
                };
                Ok((outcome, ApplyEffects::default()))
            }
            UserCommand::StoreRecommendations { recommendations, schema_revision, needs_train_consent } => {
                for (user_id, recommendation) in &recommendations {
                    let user_store = self.stored_recommendations(user_id);
                    user_store.store(tx, recommendation, schema_revision, needs_train_consent)?;
                }
                let users_with_changed_lists = recommendations.into_iter().map(|(user_id, _)| user_id).collect();
                Ok((UserOutcome::Done, ApplyEffects { users_with_changed_lists, ..ApplyEffects::default() }))
            }
            UserCommand::ExpireRecommendations { user_ids, before_ms } => {
                let mut expired_count = 0;
                for user_id in &user_ids {
                    expired_count += self.stored_recommendations(user_id).expire(tx, before_ms)?;
                }
                let effects = ApplyEffects { users_with_changed_lists: user_ids, ..ApplyEffects::default() };
                Ok((UserOutcome::Deleted(expired_count), effects))
            }
            UserCommand::Enroll { user_id, enrollment } => {
                self.enroll(tx, &user_id, enrollment)?;
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::RemoveEnrollments { user_ids, experiments } => {
                for user_id in &user_ids {
                    self.remove_enrollments(tx, user_id, &experiments)?;
                }
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::PutVectors { vector_set, rows } => self.put_vectors(tx, vector_set, rows),
            UserCommand::RemoveVectors { vectors } => {
                for (user_id, vector_set) in vectors {
                    tx.delete(self.vector_key(&user_id, vector_set));
                }
                // No version uses these vectors, so no cached query is affected.
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::CountServedLists(batch) => {
                stored_results::count_served_lists(tx, &batch)?;
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::KeepResults { slot, contributions, command } => {
                self.apply_and_keep_results(tx, log_index, slot, contributions, *command)
            }
            UserCommand::RegisterOrders(hints) => {
                order_owners::register_orders(tx, &hints);
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::ExpireEvents { events, progress, empty_users } => {
                self.expire_events(tx, events, empty_users, &progress)
            }
            UserCommand::RefundOrder { user_id, session_id, timestamp_ms } => {
                self.refund_order(tx, user_id, &session_id, timestamp_ms)
            }
            UserCommand::Digest => Ok((UserOutcome::Done, ApplyEffects::default())),
            UserCommand::MarkPurge { number, tracks_expiry } => {
                purge::mark_purge(tx, number, tracks_expiry)?;
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::StoreReceipt { id, erased_ms } => {
                purge::store_receipt(tx, id, erased_ms)?;
                Ok((UserOutcome::Done, ApplyEffects::default()))
            }
            UserCommand::Split(step) => {
                let applied = split::apply_command(tx, Keyspace::Users, log_index, step)?;
                Ok((UserOutcome::Split(applied.outcome), ApplyEffects::for_split_step()))
            }
            UserCommand::RestoreErasureList { restore, entries } => {
                let outcome = self.restore_erasure_list(tx, restore, entries)?;
                Ok((UserOutcome::Restore(outcome), ApplyEffects::default()))
            }
            UserCommand::Restore(chunk) => {
                let outcome = restore::apply_chunk::<Self>(tx, self.hasher, &chunk)?;
                Ok((UserOutcome::Restore(outcome), ApplyEffects::default()))
            }
            UserCommand::IfRevision { user_id, expected_revision, command } => {
                self.apply_if_revision(tx, log_index, user_id, expected_revision, *command)
            }
            // If idempotent commands are nested, only the outermost key counts.
            UserCommand::Idempotent { command, .. } => self.execute(tx, log_index, *command),
            UserCommand::RestoreDone(end) => {
                let outcome = restore::finish_restore(tx, Keyspace::Users, &end)?;
                Ok((UserOutcome::Restore(outcome), ApplyEffects::for_restore(outcome)))
            }
        }
    }

    /// Returns the cluster's hash function for ids.
    pub fn hasher(&self) -> &SlotHasher {
        &self.hasher
    }

    /// Returns the slot of a user's records.
    pub fn slot(&self, user_id: &UserId) -> Slot {
        self.hasher.slot(user_id.as_str())
    }

    /// Returns the key of a user's record of this kind, or the prefix of their keys if there can be several.
    pub fn key(&self, kind: RecordKind, user_id: &UserId) -> Vec<u8> {
        key::user(self.slot(user_id), kind, user_id)
    }

    /// Returns a handle to a user's events.
    pub fn events(&self, user_id: &UserId) -> UserEvents {
        UserEvents::new(self.slot(user_id), user_id)
    }

    /// Updates the user's record, creating it if necessary.
    pub(crate) fn update_record(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        change: impl FnOnce(&mut UserRecord),
    ) -> Result<()> {
        let mut user = self.record_or_initial(tx, user_id)?;
        change(&mut user);
        tx.put(self.key(RecordKind::User, user_id), encode(&user));
        Ok(())
    }

    /// Returns the user's record, or the initial record for an unknown user.
    pub(crate) fn record_or_initial(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<UserRecord> {
        match tx.get(&self.key(RecordKind::User, user_id))? {
            Some(bytes) => decode("user", &bytes),
            None => Ok(self.erasures(tx, user_id)?.initial_record()),
        }
    }
}

//! The state machine of a user shard: profiles, consent, blocks, and events deduplicated by id.

use crate::ApplyEffects;
use crate::layout::event_view::{AppendView, EventView, UserCommandView};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{BrowserUsage, EventRecord, EventSequence, UserRecord, decode, encode};
use crate::lifecycle::{restore, split};
use crate::state::view::{StateView, Transaction};
use crate::users::erasure::{self, ErasureHasher, UserErasures};
use crate::users::impressions::{ReportOutcome, add_impressions};
use crate::users::order_lines::{LineState, find_entry, source_time_ms};
use crate::users::{order_owners, purge, stored_results};
use crate::writes::idempotency;
use bytes::Bytes;
use docent_placement::SlotHasher;
use docent_types::command::{SOURCE_APPEND_RECEIVED_MS, UserCommand, UserOutcome};
use docent_types::error::{Error, Result};
use docent_types::event::EventOutcome;
use docent_types::limits::{MAX_BLOCKS, MAX_ERASED_EVENT_IDS};
use docent_types::order_line::{COMPARE_TIMES, REPLACEMENT_RULES_KEY, REVISION_KEY};
use docent_types::packed_impressions::{PackedItem, packed_record_id};
use docent_types::user::{Consent, User, UserChange, UserProfile, validate_blocks, validate_user_attributes};
use docent_types::{ItemId, Keyspace, Slot, UserId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// Applies commands to a user shard and reads from it. The state itself is in a [`StateView`].
///
/// **Invariant:** a user with any record also has a [`RecordKind::User`] record, and is then called *known*. Events of
/// an unknown user can therefore skip the duplicate check in the store. The only exceptions are the mark of an erased
/// user, [`RecordKind::Erased`], and [`RecordKind::Enrollments`].
#[derive(Clone, Copy, Debug)]
pub struct UserShard {
    pub(crate) hasher: SlotHasher,
    pub(crate) erasure_hasher: ErasureHasher,
}

/// Per-user state during an append.
struct UserAppendState {
    user_id: UserId,
    /// The prefix of the user's events.
    event_prefix: Vec<u8>,
    user: UserRecord,
    /// What the user had taken of their quota before this append.
    earlier_browser_usage: BrowserUsage,
    erasures: UserErasures,
    /// The key of the user's record if that record has yet to be created.
    missing_record_key: Option<Vec<u8>>,
    /// Whether the committed state may have events of this user.
    is_in_base: bool,
    /// See [`ApplyEffects::added_events`].
    added_events: Vec<Bytes>,
    is_changed: bool,
    /// Whether `user` must be saved, because its marks of events or its usage of the quota have changed.
    is_record_changed: bool,
}

/// The policy for duplicate events and for events that the user no longer consents to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AppendPolicy {
    /// Ignores duplicates, and drops the events of users who opted out of collection.
    KeepExisting,
    /// Like `KeepExisting`, but a duplicate with a different value, or a line's next state, replaces the stored event.
    ReplaceChanged,
    /// Stores events despite an opt-out, because the user consented when they were first collected.
    FromExport,
}

impl UserShard {
    /// Creates a shard that maps ids to slots with `hasher`, which is fixed when the cluster is bootstrapped.
    pub fn new(hasher: SlotHasher) -> UserShard {
        UserShard { hasher, erasure_hasher: ErasureHasher::for_cluster(&hasher) }
    }

    /// Applies the command at `log_index`, which must increase from call to call.
    ///
    /// # Errors
    /// Fails only if the store cannot be read or is corrupt; the replica must then stop. A rejected command is reported
    /// in the outcome.
    pub fn apply<'a>(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: impl Into<UserCommandView<'a>>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let command = command.into();
        // The command inside `KeepResults` comes through here again, and passes the checks below.
        if let UserCommandView::Owned(command @ (UserCommand::Split(_) | UserCommand::KeepResults { .. })) = command {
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
            UserCommandView::Owned(
                UserCommand::Digest
                    | UserCommand::RestoreErasureList { .. }
                    | UserCommand::Restore(_)
                    | UserCommand::MarkPurge { .. }
                    | UserCommand::RestoreDone(_)
            )
        );
        if lineage.as_ref().is_some_and(|lineage| !lineage.is_complete) && !is_allowed_during_restore {
            return Ok((UserOutcome::Restoring, ApplyEffects::default()));
        }
        // Offset the index so that new events are ordered after those from a backup or from a split's parent.
        let sequence_base = lineage.map_or(0, |lineage| lineage.sequence_base);
        let log_index = sequence_base.saturating_add(split_record.sequence_base() + log_index);
        let command = match command {
            UserCommandView::Append(append) => return self.append(tx, log_index, append, AppendPolicy::KeepExisting),
            UserCommandView::Owned(command) => command,
        };
        let UserCommand::Idempotent { idempotency_key, command, timing } = command else {
            return self.execute(tx, log_index, command);
        };
        if let Some(outcome) = idempotency::stored_outcome(tx, Keyspace::Users, idempotency_key)? {
            return Ok((outcome, ApplyEffects::default()));
        }
        let (outcome, effects) = match timing {
            Some(timing) => self.execute_unless_superseded(tx, log_index, *command, timing)?,
            None => self.execute(tx, log_index, *command)?,
        };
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
            UserCommand::Append { events, received_ms } => {
                let append = AppendView::new(&events).received_at(received_ms);
                self.append(tx, log_index, append, AppendPolicy::KeepExisting)
            }
            UserCommand::ReplaceEvents { events } => {
                self.append(tx, log_index, AppendView::new(&events), AppendPolicy::ReplaceChanged)
            }
            UserCommand::ImportEvents { events } => {
                self.append(tx, log_index, AppendView::new(&events), AppendPolicy::FromExport)
            }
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

    /// Stores a batch of events and reports an outcome for each.
    fn append(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        AppendView { events, received_ms }: AppendView<'_>,
        policy: AppendPolicy,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut user_states: BTreeMap<&str, Box<UserAppendState>> = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(events.len());
        let mut may_have_corrections = false;
        for (offset, event) in (0u32..).zip(events) {
            let state = match user_states.entry(event.user_id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let state = self.load_append_state(tx, UserId::new(event.user_id)?)?;
                    entry.insert(Box::new(state))
                }
            };
            let mut line: Option<LineState> = None;
            if policy == AppendPolicy::ReplaceChanged {
                line = LineState::read(&event.context, event.timestamp_ms);
                may_have_corrections |= line.is_none();
            }
            // The line has usually moved to this alias's account, where a forwarded removal would delete it.
            if line.is_some_and(|line| line.is_moved) && state.user.merged_into().is_some() {
                outcomes.push(EventOutcome::Duplicate);
                continue;
            }
            let happened_ms = if received_ms == Some(SOURCE_APPEND_RECEIVED_MS) {
                source_time_ms(&event.context, event.timestamp_ms)
            } else {
                line.map_or(event.timestamp_ms, |line| line.ordered_ms)
            };
            if state.erasures.covers(event.event_id, happened_ms)
                || line.is_some_and(|line| self.predates_removal(&state.user.deleted_events, event.event_id, line))
                || self.repeats_deleted_event(&state.user.deleted_events, &event, received_ms)
                || self.repeats_deleted_row(tx, &state.user, &event, received_ms)?
            {
                outcomes.push(EventOutcome::Erased);
                continue;
            }
            if let Some(target) = &state.user.merge_target {
                if target.is_committed {
                    outcomes.push(EventOutcome::Alias(target.link(&state.user_id)));
                    self.record_moved_event(&mut state.user, event.event_id);
                    state.is_record_changed = true;
                } else {
                    outcomes.push(EventOutcome::MergePending);
                }
                continue;
            }

            // An export contains only events that were collected with consent. If it lacks their user, that user was
            // erased in the source cluster.
            let may_collect = if policy == AppendPolicy::FromExport {
                state.missing_record_key.is_none()
            } else {
                !state.user.refuses_event(&event, received_ms)
            };
            if packed_record_id(event.event_id).is_some() {
                let outcome = if may_collect {
                    self.append_impressions(tx, state, event, EventSequence { log_index, offset }, received_ms)?
                } else {
                    EventOutcome::NotCollected
                };
                outcomes.push(outcome);
                continue;
            }
            let event_id = event.event_id;
            let event_key = key::event_from_text(&state.event_prefix, event_id);
            let mut record = EventRecord::from_event(event, EventSequence { log_index, offset });
            let rules = find_entry(&record.context, REPLACEMENT_RULES_KEY);
            record.context.retain(|(key, _)| *key != REPLACEMENT_RULES_KEY);
            if let Some(line) = line {
                record.context.retain(|entry| *entry != (REVISION_KEY, ""));
                // A line that is stored was collected with consent, so only an opt-out in force stops its corrections.
                if let Some(outcome) = line.apply(tx, &event_key, &record, state.user.consent.collect)? {
                    if outcome == EventOutcome::Accepted {
                        may_have_corrections = true;
                        state.is_changed = true;
                        if line.is_removed
                            && let Some(revision_ms) = line.revision_ms
                        {
                            self.mark_removed_line(&mut state.user.deleted_events, event_id, revision_ms);
                            state.is_record_changed = true;
                        }
                    }
                    outcomes.push(outcome);
                    continue;
                }
            }
            if !may_collect {
                // An event that was stored before the opt-out is still there, so a retry of it is a duplicate.
                let outcome = if tx.contains(&event_key)? {
                    handle_duplicate(tx, event_key, record, policy, rules, may_collect)?
                } else {
                    EventOutcome::NotCollected
                };
                outcomes.push(outcome);
                continue;
            }

            let is_new = tx.put_if_absent(event_key, state.is_in_base, || {
                let encoded = record.encode();
                if state.is_in_base {
                    state.added_events.push(encoded.clone());
                }
                encoded
            })?;
            let outcome = if is_new {
                if let Some(usage) = BrowserUsage::for_event(&record) {
                    state.user.browser_usage += usage;
                    state.is_record_changed = true;
                }
                EventOutcome::Accepted
            } else {
                let event_key = key::event_from_text(&state.event_prefix, event_id);
                handle_duplicate(tx, event_key, record, policy, rules, may_collect)?
            };
            if outcome == EventOutcome::Accepted {
                state.is_changed = true;
                if let Some(user_key) = state.missing_record_key.take() {
                    tx.put(user_key, encode(&state.user));
                }
            }
            outcomes.push(outcome);
        }

        let mut evicted_event_count = 0;
        let mut users_with_evictions = Vec::new();
        let mut users_near_quota = Vec::new();
        for state in user_states.values().filter(|state| state.is_record_changed) {
            tx.put(self.key(RecordKind::User, &state.user_id), encode(&state.user));
            if state.user.browser_usage.is_over_quota() {
                evicted_event_count += self.enforce_browser_quota(tx, &state.user_id)?;
                users_with_evictions.push(state.user_id.clone());
            } else if state.user.browser_usage.has_approached_quota(state.earlier_browser_usage) {
                users_near_quota.push(state.user_id.clone());
            }
        }
        let mut users_changed = Vec::new();
        let mut added_events = Vec::new();
        for state in user_states.into_values().filter(|state| state.is_changed) {
            if !state.added_events.is_empty() {
                added_events.push((state.user_id.clone(), state.added_events));
            }
            users_changed.push(state.user_id);
        }
        let has_only_added_events = !may_have_corrections;
        let effects = ApplyEffects {
            users_changed,
            has_only_added_events,
            users_with_evictions,
            users_near_quota,
            added_events,
            evicted_event_count,
            ..ApplyEffects::default()
        };
        Ok((UserOutcome::Events(outcomes), effects))
    }

    /// Stores the new items of a packed event.
    fn append_impressions(
        &self,
        tx: &mut Transaction<'_>,
        state: &mut UserAppendState,
        event: EventView<'_>,
        sequence: EventSequence,
        received_ms: Option<i64>,
    ) -> Result<EventOutcome> {
        let event_key = key::event_from_text(&state.event_prefix, event.event_id);
        let report = EventRecord::from_event(event.clone(), sequence);
        let was_deleted = |item: &PackedItem<'_>| {
            let impression =
                EventView { item_id: item.item_id, position: Some(item.position), context: Vec::new(), ..event };
            self.repeats_deleted_event(&state.user.deleted_events, &impression, received_ms)
        };
        let (record, usage) = match add_impressions(tx, event_key, &report, &was_deleted)? {
            ReportOutcome::Added { record, usage } => (record, usage),
            ReportOutcome::Unchanged(outcome) => return Ok(outcome),
        };
        if state.is_in_base {
            state.added_events.push(record);
        }
        let is_new_user = state.missing_record_key.take().is_some();
        state.user.browser_usage += usage;
        state.is_record_changed |= is_new_user || usage.event_count > 0;
        state.is_changed = true;
        Ok(EventOutcome::Accepted)
    }

    fn load_append_state(&self, tx: &mut Transaction<'_>, user_id: UserId) -> Result<UserAppendState> {
        let slot = self.slot(&user_id);
        let user_key = key::user(slot, RecordKind::User, &user_id);
        let event_prefix = key::user(slot, RecordKind::Event, &user_id);
        // If the committed state has no user record, it has no events either, and the duplicate check can skip it.
        let (record, is_in_base) = tx.get_with_base_presence(&user_key)?;
        let user = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let erasures = match &user {
            Some(user) if !user.was_erased => UserErasures::default(),
            _ => self.erasures(tx, &user_id)?,
        };
        // The record is created with the first accepted event, so that a rejected event does not create a user.
        let missing_record_key = user.is_none().then_some(user_key);
        let user = user.unwrap_or_else(|| erasures.initial_record());
        Ok(UserAppendState {
            user_id,
            event_prefix,
            earlier_browser_usage: user.browser_usage,
            user,
            erasures,
            missing_record_key,
            is_in_base,
            added_events: Vec::new(),
            is_changed: false,
            is_record_changed: false,
        })
    }

    fn put_profiles(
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
    fn import_users(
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

    fn set_blocks(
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

    fn apply_change(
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

        let validation = validate_user_attributes(&user.attributes).and_then(|()| validate_blocks(&blocks));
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

    /// Records the id of an event that is forwarded to the account, so that a later erasure of the alias covers it.
    fn record_moved_event(&self, user: &mut UserRecord, event_id: &str) {
        let event_hash = self.erasure_hasher.event_hash(event_id);
        if !user.moved_event_hashes.contains(&event_hash) {
            if user.moved_event_hashes.len() == MAX_ERASED_EVENT_IDS {
                user.moved_event_hashes.remove(0);
            }
            user.moved_event_hashes.push(event_hash);
        }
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

/// Returns true if `event` repeats the stored event with a different value.
fn has_different_value(old: &EventRecord<'_>, event: &EventRecord<'_>) -> bool {
    old.value != event.value && old.item_id == event.item_id && old.event_type == event.event_type
}

/// Handles an event that already exists at `key`. A corrected event is not new, so it keeps its position in the log.
fn handle_duplicate(
    tx: &mut Transaction<'_>,
    key: Vec<u8>,
    event: EventRecord<'_>,
    policy: AppendPolicy,
    rules: Option<&str>,
    may_collect: bool,
) -> Result<EventOutcome> {
    let Some(stored_bytes) = tx.get(&key)? else { return Ok(EventOutcome::Duplicate) };
    let mut stored: EventRecord<'_> = decode("event", &stored_bytes)?;
    let later_imports = extend_later_imports(&stored, &event);
    if later_imports.is_some() {
        stored = stored.with_later_imports(later_imports.as_deref());
        tx.put(key.clone(), encode(&stored));
    }
    let is_changed =
        has_different_value(&stored, &event) || rules.is_some_and(|rules| differs_by_rules(&stored, &event, rules));
    if policy == AppendPolicy::FromExport || !is_changed {
        return Ok(EventOutcome::Duplicate);
    }
    if policy != AppendPolicy::ReplaceChanged {
        return Ok(EventOutcome::ValueDiffers);
    }
    if !may_collect {
        return Ok(EventOutcome::NotCollected);
    }

    // The event keeps its original import id, so that undoing the correcting import does not delete it.
    let corrected = EventRecord { import: stored.import, sequence: stored.sequence, ..event };
    tx.put(key, encode(&corrected.with_later_imports(stored.later_imports())));
    Ok(EventOutcome::Accepted)
}

/// Compares two events with one id as the value of [`REPLACEMENT_RULES_KEY`] asks.
fn differs_by_rules(stored: &EventRecord<'_>, event: &EventRecord<'_>, rules: &str) -> bool {
    // Many exports drop the milliseconds.
    let has_other_time = rules == COMPARE_TIMES && stored.timestamp_ms.abs_diff(event.timestamp_ms) >= 1_000;
    has_other_time
        || stored.item_id != event.item_id
        || stored.event_type != event.event_type
        || stored.value != event.value
}

/// Returns the later imports of a stored event after a `duplicate` of it, or `None` if they stay the same.
pub(crate) fn extend_later_imports(stored: &EventRecord<'_>, duplicate: &EventRecord<'_>) -> Option<String> {
    /// A file that is imported every night must not make its events grow, so only the newest imports are recorded.
    const MAX_LATER_IMPORTS: usize = 8;

    let number = duplicate.later_imports()?;
    let mut numbers: Vec<&str> = stored.later_imports().into_iter().flat_map(|numbers| numbers.split(',')).collect();
    // No undo deletes an event that came without an import.
    if stored.import? == duplicate.import? || numbers.contains(&number) {
        return None;
    }
    numbers.insert(0, number);
    numbers.truncate(MAX_LATER_IMPORTS);
    Some(numbers.join(","))
}

/// Returns the outcome of a batch from the indexes of its entries that were not applied.
fn batch_outcome(erased: Vec<u32>, redirected: Vec<u32>) -> UserOutcome {
    if erased.is_empty() && redirected.is_empty() {
        UserOutcome::Done
    } else {
        UserOutcome::Partial { erased, redirected }
    }
}

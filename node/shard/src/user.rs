//! The user shard's state machine: profiles, consent, blocks, events, each at most once.

use crate::erasure::{self, ErasureHasher, UserErasures};
use crate::key::{self, RecordKind};
use crate::record::{EventRecord, EventSequence, UserRecord, decode, encode};
use crate::view::{StateView, Transaction};
use crate::{ApplyEffects, idempotency, restore};
use docent_placement::SlotHasher;
use docent_types::command::{EventSelector, UserCommand, UserOutcome};
use docent_types::error::{Error, Result};
use docent_types::event::{Event, EventOutcome, validate_attributes};
use docent_types::limits::{MAX_BLOCKS, MAX_ERASED_EVENT_IDS};
use docent_types::user::{User, UserChange, UserProfile, validate_blocks};
use docent_types::{ItemId, Keyspace, Slot, TenantId, UserId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A user shard. Holds no state: that is in the [`StateView`].
///
/// **Invariant:** a user with any record has a [`RecordKind::User`] record. It is what "known" means, and it lets an event of a new
/// user skip the dedupe's read. The mark of an erased user, [`RecordKind::Erased`], is the exception, and is read where there is no such record alone.
#[derive(Clone, Copy, Debug)]
pub struct UserShard {
    hasher: SlotHasher,
    pub(crate) erasure_hasher: ErasureHasher,
}

/// Per-user state during an append.
struct UserAppendState {
    /// The prefix of the user's events.
    event_prefix: Vec<u8>,
    user: UserRecord,
    erasures: UserErasures,
    /// The key of the user's record, while there is none.
    missing_record_key: Option<Vec<u8>>,
    /// Whether the committed state may have events of this user.
    is_in_base: bool,
    is_changed: bool,
    /// Whether the id is an alias whose list of moved events must be written back.
    has_forwarded: bool,
}

/// The policy for duplicate events and for events that the user no longer consents to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AppendPolicy {
    /// Neither is kept.
    KeepExisting,
    /// One with another value is replaced.
    ReplaceChanged,
    /// Keeps events that were allowed when first collected.
    FromExport,
}

impl UserShard {
    /// A shard that finds slots with `hasher`, which is fixed at the cluster's birth.
    pub fn new(hasher: SlotHasher) -> UserShard {
        UserShard { hasher, erasure_hasher: ErasureHasher::for_cluster(&hasher) }
    }

    /// Applies the command at log index `index`, which must rise from call to call. Errors are the store's and stop the replica;
    /// what is refused is an outcome.
    pub fn apply(
        &self,
        tx: &mut Transaction<'_>,
        index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let lineage = restore::read_lineage(tx, Keyspace::Users)?;
        let is_restore = matches!(command, UserCommand::Digest | UserCommand::Restore(_) | UserCommand::RestoreDone(_));
        if lineage.as_ref().is_some_and(|lineage| !lineage.is_complete) && !is_restore {
            return Ok((UserOutcome::Restoring, ApplyEffects::default()));
        }
        // The stamp of what this command writes: above everything that came with a backup.
        let index = lineage.map_or(0, |lineage| lineage.sequence_base).saturating_add(index);
        let UserCommand::Idempotent { idempotency_key: write, command } = command else {
            return self.execute(tx, index, command);
        };
        if let Some(outcome) = idempotency::stored_outcome(tx, Keyspace::Users, write)? {
            return Ok((outcome, ApplyEffects::default()));
        }
        let (outcome, effects) = self.execute(tx, index, *command)?;
        idempotency::store_outcome(tx, Keyspace::Users, index, write, &outcome)?;
        Ok((outcome, effects))
    }

    pub(crate) fn execute(
        &self,
        tx: &mut Transaction<'_>,
        index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        if self.must_redirect(tx, &command)? {
            return Ok((UserOutcome::Redirected, ApplyEffects::default()));
        }
        match command {
            UserCommand::Append { tenant, events, received_ms: _ } => {
                self.append(tx, index, tenant, &events, AppendPolicy::KeepExisting)
            }
            UserCommand::ReplaceEvents { tenant, events } => {
                self.append(tx, index, tenant, &events, AppendPolicy::ReplaceChanged)
            }
            UserCommand::ImportEvents { tenant, events } => {
                self.append(tx, index, tenant, &events, AppendPolicy::FromExport)
            }
            UserCommand::ImportUsers { tenant, users, restore_deleted } => {
                self.import_users(tx, tenant, users, restore_deleted)
            }
            UserCommand::ImportUpdates { tenant, updates, options } => {
                self.import_updates(tx, index, tenant, updates, options)
            }
            UserCommand::PutProfiles { tenant, profiles } => self.put_profiles(tx, tenant, profiles),
            UserCommand::SetConsent { tenant, user_id, consent } => {
                self.update_record(tx, &tenant, &user_id, |user| user.consent = consent)?;
                Ok((
                    UserOutcome::Done,
                    ApplyEffects { users_changed: vec![user_id], ..ApplyEffects::for_tenant(tenant) },
                ))
            }
            UserCommand::SetBlocks { tenant, user_id, blocks } => self.set_blocks(tx, tenant, user_id, blocks),
            UserCommand::Change { tenant, user_id, change } => self.apply_change(tx, tenant, user_id, change),
            UserCommand::DeleteEvents { tenant, user_id, events } => self.delete_events(tx, tenant, user_id, events),
            UserCommand::DeleteUser { tenant, user_id, erased_ms } => self.erase_person(tx, tenant, user_id, erased_ms),
            UserCommand::Merge { tenant, link, step } => self.apply_merge_step(tx, index, tenant, &link, step),
            UserCommand::Forwarded { tenant, links, command } => {
                self.apply_forwarded(tx, index, tenant, &links, *command)
            }
            UserCommand::ImportErasures { tenant, marks } => {
                let outcome = erasure::import_marks(tx, &tenant, marks)?;
                Ok((outcome, ApplyEffects::for_tenant(tenant)))
            }
            UserCommand::StoreRecommendations { tenant, recommendations: answers, schema_revision: schema } => {
                answers.iter().try_for_each(|(user_id, answer)| {
                    self.stored_recommendations(&tenant, user_id).store(tx, answer, schema)
                })?;
                Ok((UserOutcome::Done, ApplyEffects::for_tenant(tenant)))
            }
            UserCommand::ExpireRecommendations { tenant, user_ids, before_ms } => {
                let removed =
                    user_ids.iter().map(|user_id| self.stored_recommendations(&tenant, user_id).expire(tx, before_ms));
                Ok((UserOutcome::Deleted(removed.sum::<Result<u64>>()?), ApplyEffects::for_tenant(tenant)))
            }
            UserCommand::Digest => Ok((UserOutcome::Done, ApplyEffects::default())),
            UserCommand::Restore(part) => {
                let outcome = restore::apply_chunk(tx, Keyspace::Users, self.hasher, &part)?;
                Ok((UserOutcome::Restore(outcome), ApplyEffects::default()))
            }
            UserCommand::IfRevision { tenant, user_id, expected_revision: revision, command } => {
                self.apply_if_revision(tx, index, (tenant, user_id), revision, *command)
            }
            // One within another counts as the outer one.
            UserCommand::Idempotent { command, .. } => self.execute(tx, index, *command),
            UserCommand::RestoreDone(end) => {
                let outcome = restore::finish_restore(tx, Keyspace::Users, &end)?;
                Ok((UserOutcome::Restore(outcome), ApplyEffects::for_restore(outcome)))
            }
        }
    }

    pub(crate) fn slot(&self, tenant: &TenantId, user_id: &UserId) -> Slot {
        self.hasher.slot(tenant, user_id.as_str())
    }

    pub(crate) fn key(&self, tenant: &TenantId, kind: RecordKind, user_id: &UserId) -> Vec<u8> {
        key::user(self.slot(tenant, user_id), tenant, kind, user_id)
    }

    fn append(
        &self,
        tx: &mut Transaction<'_>,
        index: u64,
        tenant: TenantId,
        events: &[Event],
        intake: AppendPolicy,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut writers: BTreeMap<UserId, UserAppendState> = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(events.len());
        for (offset, event) in (0u32..).zip(events) {
            let writer = match writers.entry(event.user_id.clone()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let writer = self.load_append_state(tx, &tenant, entry.key())?;
                    entry.insert(writer)
                }
            };
            if writer.erasures.covers(&tenant, event) {
                outcomes.push(EventOutcome::Erased);
                continue;
            }
            if writer.user.redirects_writes()
                && let Some(target) = &writer.user.merge_target
            {
                if target.is_committed {
                    outcomes.push(EventOutcome::Alias(target.link(&event.user_id)));
                    self.record_moved_event(&tenant, &mut writer.user, event.event_id.as_str());
                    writer.has_forwarded = true;
                } else {
                    outcomes.push(EventOutcome::MergePending);
                }
                continue;
            }
            // What an export has was collected with consent. A user whom it does not know was erased there.
            let collects = if intake == AppendPolicy::FromExport {
                writer.missing_record_key.is_none()
            } else {
                writer.user.consent.collect
            };
            let key = key::event(&writer.event_prefix, &event.event_id);
            if !collects {
                // A repeat of what was kept before the opt-out: it is still there.
                let is_there = tx.contains(&key)?;
                let outcome = is_there.then(|| handle_duplicate(tx, key, event, (intake, false))).transpose()?;
                outcomes.push(outcome.unwrap_or(EventOutcome::NotCollected));
                continue;
            }
            let at = EventSequence { log_index: index, offset };
            let is_new = tx.put_if_absent(key, writer.is_in_base, || encode(&EventRecord::from_event(event, at)))?;
            let key = || key::event(&writer.event_prefix, &event.event_id);
            match if is_new { EventOutcome::Accepted } else { handle_duplicate(tx, key(), event, (intake, true))? } {
                EventOutcome::Accepted => {
                    outcomes.push(EventOutcome::Accepted);
                    writer.is_changed = true;
                    if let Some(key) = writer.missing_record_key.take() {
                        tx.put(key, encode(&writer.user));
                    }
                }
                outcome => outcomes.push(outcome),
            }
        }
        for (user_id, writer) in writers.iter().filter(|(_, writer)| writer.has_forwarded) {
            tx.put(self.key(&tenant, RecordKind::User, user_id), encode(&writer.user));
        }
        let users_changed = writers.into_iter().filter(|(_, writer)| writer.is_changed).map(|(id, _)| id).collect();
        Ok((UserOutcome::Events(outcomes), ApplyEffects { users_changed, ..ApplyEffects::for_tenant(tenant) }))
    }

    fn load_append_state(
        &self,
        tx: &mut Transaction<'_>,
        tenant: &TenantId,
        user_id: &UserId,
    ) -> Result<UserAppendState> {
        let slot = self.slot(tenant, user_id);
        let key = key::user(slot, tenant, RecordKind::User, user_id);
        let events = key::user(slot, tenant, RecordKind::Event, user_id);
        // Without a record in the base there are no events in it: the dedupe need not look there.
        let (record, is_in_base) = tx.get_with_base_presence(&key)?;
        let user = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let erasures = match &user {
            Some(user) if !user.was_erased => UserErasures::default(),
            _ => self.erasures(tx, tenant, user_id)?,
        };
        // Made with the first event that is kept: one that is refused makes nobody known.
        let missing = user.is_none().then_some(key);
        let user = user.unwrap_or_else(|| erasures.initial_record());
        Ok(UserAppendState {
            event_prefix: events,
            user,
            erasures,
            missing_record_key: missing,
            is_in_base,
            is_changed: false,
            has_forwarded: false,
        })
    }

    fn put_profiles(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        profiles: Vec<UserProfile>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut users_changed = Vec::with_capacity(profiles.len());
        let mut redirected = Vec::new();
        for (place, UserProfile { user_id, attributes }) in (0..).zip(profiles) {
            let mut user = self.record_or_initial(tx, &tenant, &user_id)?;
            if user.redirects_writes() {
                redirected.push(place);
                continue;
            }
            user.attributes = attributes;
            tx.put(self.key(&tenant, RecordKind::User, &user_id), encode(&user));
            users_changed.push(user_id);
        }
        users_changed.sort();
        users_changed.dedup();
        Ok((batch_outcome(Vec::new(), redirected), ApplyEffects { users_changed, ..ApplyEffects::for_tenant(tenant) }))
    }

    /// Imports users. Their links to other users are ignored here, because only the merge protocol may create one.
    fn import_users(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        users: Vec<User>,
        restore_deleted: bool,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        if let Some(error) = self.too_many_imported_blocks(tx, &tenant, &users)? {
            return Ok((UserOutcome::Rejected(error), ApplyEffects::for_tenant(tenant)));
        }
        let mut users_changed = Vec::with_capacity(users.len());
        let mut erased = Vec::new();
        let mut redirected = Vec::new();
        for (place, imported) in (0..).zip(users) {
            let user_id = imported.user_id;
            let user_key = self.key(&tenant, RecordKind::User, &user_id);
            let is_known = tx.contains(&user_key)?;
            let mut user = self.record_or_initial(tx, &tenant, &user_id)?;

            // A user who opted out or sent an event after an erasure has a record again. That does not make the data
            // in an old file any less erased. Only a line that itself knows of the erasure is newer than it.
            let last_erased_ms = self.last_erased_ms(tx, &tenant, &user_id, &user)?;
            let predates_erasure = imported.last_erased_ms < last_erased_ms && !user.was_restored;
            if predates_erasure && !restore_deleted {
                erased.push(place);
                // The line's opt-outs hold even though its data is left out.
                let consent = user.consent.intersect(imported.consent);
                if is_known && consent != user.consent && !user.redirects_writes() {
                    tx.put(user_key, encode(&UserRecord { consent, ..user }));
                    users_changed.push(user_id);
                }
                continue;
            }
            if user.redirects_writes() {
                redirected.push(place);
                continue;
            }

            if !is_known && !predates_erasure {
                // The line is newer than any consent that an erasure left behind.
                user.consent = imported.consent;
            }
            user.consent = user.consent.intersect(imported.consent);
            user.was_restored |= predates_erasure;
            user.attributes = imported.attributes;
            tx.put(user_key, encode(&user));
            if !imported.blocks.is_empty() {
                let mut blocks = imported.blocks;
                blocks.extend(self.blocks(tx, &tenant, &user_id)?);
                self.put_blocks(tx, &tenant, &user_id, blocks);
            }
            users_changed.push(user_id);
        }
        users_changed.sort();
        users_changed.dedup();
        Ok((batch_outcome(erased, redirected), ApplyEffects { users_changed, ..ApplyEffects::for_tenant(tenant) }))
    }

    /// Returns an error, with the field `users[place].blocks`, if an import would take a user beyond the limit of blocks.
    /// Such a list could be neither backed up nor imported again.
    fn too_many_imported_blocks(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        users: &[User],
    ) -> Result<Option<Error>> {
        let mut unions: BTreeMap<&UserId, BTreeSet<ItemId>> = BTreeMap::new();
        for (place, user) in users.iter().enumerate().filter(|(_, user)| !user.blocks.is_empty()) {
            let union = match unions.entry(&user.user_id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.blocks(view, tenant, &user.user_id)?.into_iter().collect()),
            };
            union.extend(user.blocks.iter().cloned());
            if union.len() > MAX_BLOCKS {
                let message =
                    format!("{} blocked items with those that the user has; at most {MAX_BLOCKS}", union.len());
                return Ok(Some(Error::invalid(format!("users[{place}].blocks"), message)));
            }
        }
        Ok(None)
    }

    fn set_blocks(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        user_id: UserId,
        blocks: Vec<ItemId>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        self.update_record(tx, &tenant, &user_id, |_| ())?;
        self.put_blocks(tx, &tenant, &user_id, blocks);
        Ok((UserOutcome::Done, ApplyEffects { users_changed: vec![user_id], ..ApplyEffects::for_tenant(tenant) }))
    }

    fn apply_change(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        user_id: UserId,
        change: UserChange,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let (mut user, mut blocks) =
            (self.record_or_initial(tx, &tenant, &user_id)?, self.blocks(tx, &tenant, &user_id)?);
        change.apply_to(&mut user.attributes, &mut user.consent);
        let before = blocks.len();
        let unblocked: BTreeSet<&ItemId> = change.unblock.iter().collect();
        blocks.retain(|item| !unblocked.contains(item));
        let is_other = blocks.len() < before || !change.block.is_empty();
        blocks.extend(change.block);
        blocks.sort();
        blocks.dedup();
        let is_well = validate_attributes("attributes", &user.attributes).and_then(|()| validate_blocks(&blocks));
        if let Err(error) = is_well {
            return Ok((UserOutcome::Rejected(error), ApplyEffects::for_tenant(tenant)));
        }
        tx.put(self.key(&tenant, RecordKind::User, &user_id), encode(&user));
        if is_other {
            self.put_blocks(tx, &tenant, &user_id, blocks);
        }
        Ok((UserOutcome::Done, ApplyEffects { users_changed: vec![user_id], ..ApplyEffects::for_tenant(tenant) }))
    }

    pub(crate) fn put_blocks(
        &self,
        tx: &mut Transaction<'_>,
        tenant: &TenantId,
        user_id: &UserId,
        mut blocks: Vec<ItemId>,
    ) {
        blocks.sort();
        blocks.dedup();
        let key = self.key(tenant, RecordKind::Blocks, user_id);
        match blocks.is_empty() {
            true => tx.delete(key),
            false => tx.put(key, encode(&blocks.iter().map(ItemId::as_str).collect::<Vec<_>>())),
        }
    }

    fn delete_events(
        &self,
        tx: &mut Transaction<'_>,
        tenant: TenantId,
        user_id: UserId,
        events: EventSelector,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let prefix = self.key(&tenant, RecordKind::Event, &user_id);
        let mut found: Vec<Vec<u8>> = Vec::new();
        match events {
            EventSelector::Ids(ids) => {
                for key in ids.iter().map(|id| key::event(&prefix, id)).collect::<BTreeSet<_>>() {
                    if tx.contains(&key)? {
                        found.push(key);
                    }
                }
            }
            EventSelector::Item(item_id) => tx.scan_prefix(&prefix, &mut |key, value| {
                if decode::<EventRecord<'_>>("event", value)?.item_id == item_id.as_str() {
                    found.push(key.to_vec());
                }
                Ok(ControlFlow::Continue(()))
            })?,
        }
        let taken = found.len() as u64;
        found.into_iter().for_each(|key| tx.delete(key));
        let users_changed = if taken > 0 { vec![user_id] } else { Vec::new() };
        Ok((UserOutcome::Deleted(taken), ApplyEffects { users_changed, ..ApplyEffects::for_tenant(tenant) }))
    }

    /// Remembers an event that went to the user into whom this one was merged, the newest last.
    fn record_moved_event(&self, tenant: &TenantId, user: &mut UserRecord, event_id: &str) {
        let mark = self.erasure_hasher.event_hash(tenant, event_id);
        if !user.moved_event_hashes.contains(&mark) {
            if user.moved_event_hashes.len() == MAX_ERASED_EVENT_IDS {
                user.moved_event_hashes.remove(0);
            }
            user.moved_event_hashes.push(mark);
        }
    }

    /// Changes the user's record, which is made where there is none.
    fn update_record(
        &self,
        tx: &mut Transaction<'_>,
        tenant: &TenantId,
        user_id: &UserId,
        change: impl FnOnce(&mut UserRecord),
    ) -> Result<()> {
        let mut user = self.record_or_initial(tx, tenant, user_id)?;
        change(&mut user);
        tx.put(self.key(tenant, RecordKind::User, user_id), encode(&user));
        Ok(())
    }

    /// The user's record, or the one that somebody unknown begins with.
    pub(crate) fn record_or_initial(
        &self,
        tx: &mut Transaction<'_>,
        tenant: &TenantId,
        user_id: &UserId,
    ) -> Result<UserRecord> {
        match tx.get(&self.key(tenant, RecordKind::User, user_id))? {
            Some(bytes) => decode("user", &bytes),
            None => Ok(self.erasures(tx, tenant, user_id)?.initial_record()),
        }
    }
}

/// Whether an event that is there was said again with another value.
fn has_different_value(old: &EventRecord<'_>, event: &Event) -> bool {
    old.value != event.value && old.item_id == event.item_id.as_str() && *old.event_type == *event.event_type
}

/// Handles an event that already exists at `key`. A corrected event is not new, so it keeps its position in the log.
fn handle_duplicate(
    tx: &mut Transaction<'_>,
    key: Vec<u8>,
    event: &Event,
    (intake, collects): (AppendPolicy, bool),
) -> Result<EventOutcome> {
    let Some(old) = tx.get(&key)?.filter(|_| intake != AppendPolicy::FromExport) else {
        return Ok(EventOutcome::Duplicate);
    };
    let old: EventRecord<'_> = decode("event", &old)?;
    Ok(match (has_different_value(&old, event), intake) {
        (false, _) => EventOutcome::Duplicate,
        (true, AppendPolicy::ReplaceChanged) if !collects => EventOutcome::NotCollected,
        (true, AppendPolicy::ReplaceChanged) => {
            // It stays the event of whoever brought it: an import that corrects is not to take it away when it is undone.
            let corrected = encode(&EventRecord { import: old.import, ..EventRecord::from_event(event, old.sequence) });
            tx.put(key, corrected);
            EventOutcome::Accepted
        }
        (true, _) => EventOutcome::ValueDiffers,
    })
}

fn batch_outcome(erased: Vec<u32>, redirected: Vec<u32>) -> UserOutcome {
    if erased.is_empty() && redirected.is_empty() {
        UserOutcome::Done
    } else {
        UserOutcome::Partial { erased, redirected }
    }
}

//! The user shard's state machine: profiles, consent, blocks, events, each at most once.

use crate::key::{self, Kind};
use crate::record::{ErasedRecord, EventRecord, Sequence, UserRecord, decode, encode};
use crate::view::{Tx, View};
use crate::{Effects, once, record, restore};
use docent_placement::SlotHasher;
use docent_types::command::{UserCommand, UserOutcome, Which};
use docent_types::error::Result;
use docent_types::event::{Event, EventOutcome, attributes};
use docent_types::sabotage::{Bug, is};
use docent_types::user::{Profile, User, UserChange, validate_blocks};
use docent_types::{ItemId, Keyspace, Slot, TenantId, UserId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A user shard. Holds no state: that is in the [`View`].
///
/// **Invariant:** a user with any record has a [`Kind::User`] record. It is what "known" means, and it lets an event of a new
/// user skip the dedupe's read. The mark of an erased user, [`Kind::Erased`], is the exception, and is read where there is no such record alone.
#[derive(Clone, Copy, Debug)]
pub struct UserShard {
    hasher: SlotHasher,
}

/// Per-user state during an append.
struct Writer {
    /// The prefix of the user's events.
    events: Vec<u8>,
    user: UserRecord,
    /// The user's tombstone, if any.
    erased: Option<ErasedRecord>,
    /// The key of the user's record, while there is none.
    missing: Option<Vec<u8>>,
    /// Whether the committed state may have events of this user.
    is_in_base: bool,
    is_changed: bool,
}

/// The policy for duplicate events and for events that the user no longer consents to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intake {
    /// Neither is kept.
    New,
    /// One with another value is replaced.
    Correcting,
    /// Keeps events that were allowed when first collected.
    Export,
}

/// Erased events whose ids are remembered of a user, 4 bytes each. Part of the replicated behaviour: a change needs a command of its own.
const ERASED_IDS_MAX: usize = 1_000;

impl UserShard {
    /// A shard that finds slots with `hasher`, which is fixed at the cluster's birth.
    pub fn new(hasher: SlotHasher) -> UserShard {
        UserShard { hasher }
    }

    /// Applies the command at log index `index`, which must rise from call to call. Errors are the store's and stop the replica;
    /// what is refused is an outcome.
    pub fn apply(&self, tx: &mut Tx<'_>, index: u64, command: UserCommand) -> Result<(UserOutcome, Effects)> {
        let lineage = restore::lineage(tx, Keyspace::Users)?;
        let is_restore = matches!(command, UserCommand::Digest | UserCommand::Restore(_) | UserCommand::RestoreDone(_));
        if lineage.as_ref().is_some_and(|lineage| !lineage.is_whole) && !is_restore {
            return Ok((UserOutcome::Restoring, Effects::default()));
        }
        // The stamp of what this command writes: above everything that came with a backup.
        let index = lineage.map_or(0, |lineage| lineage.base).saturating_add(index);
        let UserCommand::Once { write, command } = command else { return self.carry_out(tx, index, command) };
        if let Some(outcome) = once::outcome(tx, Keyspace::Users, write)? {
            return Ok((outcome, Effects::default()));
        }
        let (outcome, effects) = self.carry_out(tx, index, *command)?;
        once::remember(tx, Keyspace::Users, index, write, &outcome)?;
        Ok((outcome, effects))
    }

    pub(crate) fn carry_out(
        &self,
        tx: &mut Tx<'_>,
        index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, Effects)> {
        if let Some(refused) = self.elsewhere(tx, &command)? {
            return Ok((refused, Effects::default()));
        }
        match command {
            UserCommand::Append { tenant, events, received_ms: _ } => {
                self.append(tx, index, tenant, &events, Intake::New)
            }
            UserCommand::Correct { tenant, events } => self.append(tx, index, tenant, &events, Intake::Correcting),
            UserCommand::ImportEvents { tenant, events } => self.append(tx, index, tenant, &events, Intake::Export),
            UserCommand::ImportUsers { tenant, users, restore_deleted } => {
                self.import_users(tx, tenant, users, restore_deleted)
            }
            UserCommand::ImportUpdates { tenant, updates, options } => {
                self.import_updates(tx, index, tenant, updates, options)
            }
            UserCommand::PutProfiles { tenant, profiles } => self.put_profiles(tx, tenant, profiles),
            UserCommand::SetConsent { tenant, user_id, consent } => {
                self.update(tx, &tenant, &user_id, |user| user.consent = consent)?;
                Ok((UserOutcome::Done, Effects { users_changed: vec![user_id], ..Effects::of(tenant) }))
            }
            UserCommand::SetBlocks { tenant, user_id, blocks } => self.set_blocks(tx, tenant, user_id, blocks),
            UserCommand::Change { tenant, user_id, change } => self.change(tx, tenant, user_id, change),
            UserCommand::TakeBack { tenant, user_id, events } => self.take_back(tx, tenant, user_id, events),
            UserCommand::DeleteUser { tenant, user_id, erased_ms } => self.delete(tx, tenant, user_id, erased_ms),
            UserCommand::MergeInto { tenant, user_id, into, instead_of } => {
                self.merge_into(tx, tenant, user_id, into, instead_of.as_ref())
            }
            UserCommand::TakeIn { tenant, user_id, visitor } => self.take_in(tx, tenant, user_id, visitor),
            UserCommand::StoreAnswers { tenant, answers, schema } => {
                answers
                    .iter()
                    .try_for_each(|(user_id, answer)| self.answers(&tenant, user_id).store(tx, answer, schema))?;
                Ok((UserOutcome::Done, Effects::of(tenant)))
            }
            UserCommand::ExpireAnswers { tenant, user_ids, before_ms } => {
                let removed = user_ids.iter().map(|user_id| self.answers(&tenant, user_id).expire(tx, before_ms));
                Ok((UserOutcome::TookBack(removed.sum::<Result<u64>>()?), Effects::of(tenant)))
            }
            UserCommand::Digest => Ok((UserOutcome::Done, Effects::default())),
            UserCommand::Restore(part) => {
                let outcome = restore::part(tx, Keyspace::Users, self.hasher, &part)?;
                Ok((UserOutcome::Restore(outcome), Effects::default()))
            }
            UserCommand::If { tenant, user_id, revision, command } => {
                self.guarded(tx, index, (tenant, user_id), revision, *command)
            }
            // One within another counts as the outer one.
            UserCommand::Once { command, .. } => self.carry_out(tx, index, *command),
            UserCommand::RestoreDone(end) => {
                let outcome = restore::done(tx, Keyspace::Users, &end)?;
                Ok((UserOutcome::Restore(outcome), Effects::restored(outcome)))
            }
        }
    }

    pub(crate) fn slot(&self, tenant: &TenantId, user_id: &UserId) -> Slot {
        self.hasher.slot(tenant, user_id.as_str())
    }

    pub(crate) fn key(&self, tenant: &TenantId, kind: Kind, user_id: &UserId) -> Vec<u8> {
        key::user(self.slot(tenant, user_id), tenant, kind, user_id)
    }

    fn append(
        &self,
        tx: &mut Tx<'_>,
        index: u64,
        tenant: TenantId,
        events: &[Event],
        intake: Intake,
    ) -> Result<(UserOutcome, Effects)> {
        let mut writers: BTreeMap<UserId, Writer> = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(events.len());
        for (offset, event) in (0u32..).zip(events) {
            let writer = match writers.entry(event.user_id.clone()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let writer = self.open_writer(tx, &tenant, entry.key())?;
                    entry.insert(writer)
                }
            };
            if writer.erased.as_ref().is_some_and(|erased| self.is_erased(&tenant, erased, event)) {
                outcomes.push(EventOutcome::Erased);
                continue;
            }
            if let Some(into) = &writer.user.merged_into {
                outcomes.push(EventOutcome::Merged(into.clone()));
                self.note_moved(&tenant, &mut writer.user, event.event_id.as_str());
                tx.put(self.key(&tenant, Kind::User, &event.user_id), encode(&writer.user));
                continue;
            }
            // What an export has was collected with consent. A user whom it does not know was erased there.
            let collects =
                if intake == Intake::Export { writer.missing.is_none() } else { writer.user.consent.collect };
            let key = key::event(&writer.events, &event.event_id);
            if !collects {
                // A repeat of what was kept before the opt-out: it is still there.
                let is_there = tx.contains(&key)?;
                let outcome = is_there.then(|| again(tx, key, event, (intake, false))).transpose()?;
                outcomes.push(outcome.unwrap_or(EventOutcome::NotCollected));
                continue;
            }
            let at = Sequence { index, offset };
            let is_new = tx.put_new(key, writer.is_in_base, || encode(&EventRecord::of(event, at)))?;
            let key = || key::event(&writer.events, &event.event_id);
            match if is_new { EventOutcome::Accepted } else { again(tx, key(), event, (intake, true))? } {
                EventOutcome::Accepted => {
                    outcomes.push(EventOutcome::Accepted);
                    writer.is_changed = true;
                    if let Some(key) = writer.missing.take() {
                        tx.put(key, encode(&writer.user));
                    }
                }
                outcome => outcomes.push(outcome),
            }
        }
        let users_changed = writers.into_iter().filter(|(_, writer)| writer.is_changed).map(|(id, _)| id).collect();
        Ok((UserOutcome::Events(outcomes), Effects { users_changed, ..Effects::of(tenant) }))
    }

    fn open_writer(&self, tx: &mut Tx<'_>, tenant: &TenantId, user_id: &UserId) -> Result<Writer> {
        let slot = self.slot(tenant, user_id);
        let key = key::user(slot, tenant, Kind::User, user_id);
        let events = key::user(slot, tenant, Kind::Event, user_id);
        // Without a record in the base there are no events in it: the dedupe need not look there.
        let (record, is_in_base) = tx.get_both(&key)?;
        let user = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let erased = match &user {
            Some(user) if !user.was_erased => None,
            _ => self.erased(tx, tenant, user_id)?,
        };
        // Made with the first event that is kept: one that is refused makes nobody known.
        let missing = user.is_none().then_some(key);
        let user = user.unwrap_or_else(|| newcomer(erased.as_ref()));
        Ok(Writer { events, user, erased, missing, is_in_base, is_changed: false })
    }

    /// Whether an event is one of those that were erased with its user, or older.
    fn is_erased(&self, tenant: &TenantId, erased: &ErasedRecord, event: &Event) -> bool {
        event.timestamp_ms <= erased.erased_ms
            || erased.event_ids.contains(&self.event_mark(tenant, event.event_id.as_str()))
    }

    /// An event's id in the mark of an erased user. A new event has that of one of 1,000 others with a chance of 2 in 10^7.
    fn event_mark(&self, tenant: &TenantId, event_id: &str) -> [u8; 4] {
        (self.hasher.mark(tenant, event_id) as u32).to_be_bytes()
    }

    fn erased_key(&self, tenant: &TenantId, user_id: &UserId) -> Vec<u8> {
        key::erased(self.slot(tenant, user_id), tenant, self.hasher.mark(tenant, user_id.as_str()))
    }

    pub(crate) fn erased(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<Option<ErasedRecord>> {
        let bytes = view.get(&self.erased_key(tenant, user_id))?;
        bytes.map(|bytes| decode("mark of an erased user", &bytes)).transpose()
    }

    fn put_profiles(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        profiles: Vec<Profile>,
    ) -> Result<(UserOutcome, Effects)> {
        let (mut users_changed, mut left_out) = (Vec::with_capacity(profiles.len()), Vec::new());
        for (place, Profile { user_id, attributes }) in (0..).zip(profiles) {
            if self.is_merged(tx, &tenant, &user_id)? {
                left_out.push(place);
                continue;
            }
            self.update(tx, &tenant, &user_id, |user| user.attributes = attributes)?;
            users_changed.push(user_id);
        }
        users_changed.sort();
        users_changed.dedup();
        let outcome = if left_out.is_empty() { UserOutcome::Done } else { UserOutcome::LeftOut(left_out) };
        Ok((outcome, Effects { users_changed, ..Effects::of(tenant) }))
    }

    fn import_users(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        users: Vec<User>,
        restore_deleted: bool,
    ) -> Result<(UserOutcome, Effects)> {
        let (mut users_changed, mut left_out) = (Vec::with_capacity(users.len()), Vec::new());
        for (place, User { user_id, attributes, consent, mut blocks, merged_into, merged, .. }) in (0..).zip(users) {
            let is_erased = !restore_deleted
                && !tx.contains(&self.key(&tenant, Kind::User, &user_id))?
                && self.erased(tx, &tenant, &user_id)?.is_some();
            // What an id says that became another name here would hold for nobody.
            if is_erased || merged_into.is_none() && self.is_merged(tx, &tenant, &user_id)? {
                left_out.push(place);
                continue;
            }
            self.update(tx, &tenant, &user_id, |user| {
                user.attributes = attributes;
                user.consent = user.consent.and(consent);
                user.merged_into = merged_into.or(user.merged_into.take());
                user.merged.extend(merged);
                user.merged.sort();
                user.merged.dedup();
            })?;
            if !blocks.is_empty() {
                blocks.extend(self.blocks(tx, &tenant, &user_id)?);
                self.put_blocks(tx, &tenant, &user_id, blocks);
            }
            users_changed.push(user_id);
        }
        users_changed.sort();
        users_changed.dedup();
        let outcome = if left_out.is_empty() { UserOutcome::Done } else { UserOutcome::LeftOut(left_out) };
        Ok((outcome, Effects { users_changed, ..Effects::of(tenant) }))
    }

    fn set_blocks(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        user_id: UserId,
        blocks: Vec<ItemId>,
    ) -> Result<(UserOutcome, Effects)> {
        self.update(tx, &tenant, &user_id, |_| ())?;
        self.put_blocks(tx, &tenant, &user_id, blocks);
        Ok((UserOutcome::Done, Effects { users_changed: vec![user_id], ..Effects::of(tenant) }))
    }

    fn change(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        user_id: UserId,
        change: UserChange,
    ) -> Result<(UserOutcome, Effects)> {
        let (mut user, mut blocks) = (self.or_new(tx, &tenant, &user_id)?, self.blocks(tx, &tenant, &user_id)?);
        change.carry_out(&mut user.attributes, &mut user.consent);
        let before = blocks.len();
        let unblocked: BTreeSet<&ItemId> = change.unblock.iter().collect();
        blocks.retain(|item| !unblocked.contains(item));
        let is_other = blocks.len() < before || !change.block.is_empty();
        blocks.extend(change.block);
        blocks.sort();
        blocks.dedup();
        let is_well = attributes("attributes", &user.attributes).and_then(|()| validate_blocks(&blocks));
        if let Err(error) = is_well {
            return Ok((UserOutcome::Rejected(error), Effects::of(tenant)));
        }
        tx.put(self.key(&tenant, Kind::User, &user_id), encode(&user));
        if is_other {
            self.put_blocks(tx, &tenant, &user_id, blocks);
        }
        Ok((UserOutcome::Done, Effects { users_changed: vec![user_id], ..Effects::of(tenant) }))
    }

    pub(crate) fn put_blocks(&self, tx: &mut Tx<'_>, tenant: &TenantId, user_id: &UserId, mut blocks: Vec<ItemId>) {
        blocks.sort();
        blocks.dedup();
        let key = self.key(tenant, Kind::Blocks, user_id);
        match blocks.is_empty() {
            true => tx.delete(key),
            false => tx.put(key, encode(&blocks.iter().map(ItemId::as_str).collect::<Vec<_>>())),
        }
    }

    fn take_back(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        user_id: UserId,
        events: Which,
    ) -> Result<(UserOutcome, Effects)> {
        let prefix = self.key(&tenant, Kind::Event, &user_id);
        let mut found: Vec<Vec<u8>> = Vec::new();
        match events {
            Which::Ids(ids) => {
                for key in ids.iter().map(|id| key::event(&prefix, id)).collect::<BTreeSet<_>>() {
                    if tx.contains(&key)? {
                        found.push(key);
                    }
                }
            }
            Which::Item(item_id) => tx.scan_prefix(&prefix, &mut |key, value| {
                if decode::<EventRecord<'_>>("event", value)?.item_id == item_id.as_str() {
                    found.push(key.to_vec());
                }
                Ok(ControlFlow::Continue(()))
            })?,
        }
        let taken = found.len() as u64;
        let mut user = self.or_new(tx, &tenant, &user_id)?;
        if taken > 0 && user.merged_into.is_some() {
            for key in &found {
                self.note_moved(&tenant, &mut user, record::event_id(&key[prefix.len()..])?);
            }
            tx.put(self.key(&tenant, Kind::User, &user_id), encode(&user));
        }
        found.into_iter().for_each(|key| tx.delete(key));
        let users_changed = if taken > 0 { vec![user_id] } else { Vec::new() };
        Ok((UserOutcome::TookBack(taken), Effects { users_changed, ..Effects::of(tenant) }))
    }

    /// Remembers an event that went to the user into whom this one was merged, the newest last.
    fn note_moved(&self, tenant: &TenantId, user: &mut UserRecord, event_id: &str) {
        let mark = self.event_mark(tenant, event_id);
        if !user.moved.contains(&mark) {
            if user.moved.len() == ERASED_IDS_MAX {
                user.moved.remove(0);
            }
            user.moved.push(mark);
        }
    }

    /// Erases the user and leaves a mark, also of somebody who is not known: older events may be on their way.
    ///
    /// The mark's time is the latest of the proposer's clock, earlier marks and the erased events: these are refused whatever the clocks said.
    fn delete(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        user_id: UserId,
        erased_ms: i64,
    ) -> Result<(UserOutcome, Effects)> {
        let user_key = self.key(&tenant, Kind::User, &user_id);
        let before = self.erased(tx, &tenant, &user_id)?;
        let user = tx.get(&user_key)?.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let is_known = user.is_some();
        let UserRecord { consent, moved, .. } = user.unwrap_or_else(|| newcomer(before.as_ref()));
        let mut erased_ms = before.as_ref().map_or(erased_ms, |before| before.erased_ms.max(erased_ms));
        let mut ids: Vec<(Sequence, [u8; 4])> = Vec::new();
        let mut keys = vec![user_key, self.key(&tenant, Kind::Blocks, &user_id)];
        let prefix = self.key(&tenant, Kind::Event, &user_id);
        tx.scan_prefix(&prefix, &mut |key, value| {
            let event: EventRecord<'_> = decode("event", value)?;
            erased_ms = erased_ms.max(event.timestamp_ms);
            ids.push((event.at, self.event_mark(&tenant, record::event_id(&key[prefix.len()..])?)));
            if !is(Bug::EraseKeepsHistory) {
                keys.push(key.to_vec());
            }
            Ok(ControlFlow::Continue(()))
        })?;
        ids.sort_unstable_by(|a, b| b.cmp(a));
        let earlier = before.into_iter().flat_map(|before| before.event_ids);
        let moved = moved.into_iter().rev();
        let event_ids = ids.into_iter().map(|(_, id)| id).chain(moved).chain(earlier).take(ERASED_IDS_MAX).collect();
        tx.put(self.erased_key(&tenant, &user_id), encode(&ErasedRecord { erased_ms, consent, event_ids }));
        if !is_known {
            return Ok((UserOutcome::NotFound, Effects::of(tenant)));
        }
        keys.into_iter().for_each(|key| tx.delete(key));
        self.answers(&tenant, &user_id).expire(tx, i64::MAX)?;
        Ok((UserOutcome::Done, Effects { users_changed: vec![user_id], ..Effects::of(tenant) }))
    }

    /// Changes the user's record, which is made where there is none.
    fn update(
        &self,
        tx: &mut Tx<'_>,
        tenant: &TenantId,
        user_id: &UserId,
        change: impl FnOnce(&mut UserRecord),
    ) -> Result<()> {
        let mut user = self.or_new(tx, tenant, user_id)?;
        change(&mut user);
        tx.put(self.key(tenant, Kind::User, user_id), encode(&user));
        Ok(())
    }

    /// The user's record, or the one that somebody unknown begins with.
    pub(crate) fn or_new(&self, tx: &mut Tx<'_>, tenant: &TenantId, user_id: &UserId) -> Result<UserRecord> {
        match tx.get(&self.key(tenant, Kind::User, user_id))? {
            Some(bytes) => decode("user", &bytes),
            None => Ok(newcomer(self.erased(tx, tenant, user_id)?.as_ref())),
        }
    }
}

/// Whether an event that is there was said again with another value.
fn differs(old: &EventRecord<'_>, event: &Event) -> bool {
    old.value != event.value && old.item_id == event.item_id.as_str() && *old.event_type == *event.event_type
}

/// Handles an event that already exists at `key`. A corrected event is not new, so it keeps its position in the log.
fn again(tx: &mut Tx<'_>, key: Vec<u8>, event: &Event, (intake, collects): (Intake, bool)) -> Result<EventOutcome> {
    let Some(old) = tx.get(&key)?.filter(|_| intake != Intake::Export) else { return Ok(EventOutcome::Duplicate) };
    let old: EventRecord<'_> = decode("event", &old)?;
    Ok(match (differs(&old, event), intake) {
        (false, _) => EventOutcome::Duplicate,
        (true, Intake::Correcting) if !collects => EventOutcome::NotCollected,
        (true, Intake::Correcting) => {
            // It stays the event of whoever brought it: an import that corrects is not to take it away when it is undone.
            let corrected = encode(&EventRecord { import: old.import, ..EventRecord::of(event, old.at) });
            tx.put(key, corrected);
            EventOutcome::Accepted
        }
        (true, _) => EventOutcome::Differs,
    })
}

/// The record that a user without one begins with: for somebody who was erased, with what the erasure left.
fn newcomer(erased: Option<&ErasedRecord>) -> UserRecord {
    let consent = erased.map(|erased| erased.consent).unwrap_or_default();
    UserRecord { consent, was_erased: erased.is_some(), ..UserRecord::default() }
}

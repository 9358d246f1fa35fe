//! Erases users, and stores the *erasure marks* (tombstones) that keep erased data from coming back.
//! See `docs/design/storage.md#deletions`.
//!
//! A mark is stored under a keyed hash of the id, in the id's slot. A mark that was imported from another cluster has
//! that cluster's key, and its slot is unknown without the id, so every user shard stores all imported marks.

use crate::ApplyEffects;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{ErasedRecord, UserRecord, corruption_error, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::merge::conflict;
use crate::users::state_machine::UserShard;
use docent_placement::SlotHasher;
use docent_types::command::UserOutcome;
use docent_types::error::Result;
use docent_types::event_record::EventSequence;
use docent_types::limits::{MAX_ERASED_EVENT_IDS, MAX_IMPORTED_ERASURE_KEYS};
use docent_types::merge::{ErasureMark, MergeLink, PendingAliasErasure};
use docent_types::order_owner::{HeldOrder, OrderHolder, OrderRead};
use docent_types::user::Consent;
use docent_types::user_export::UserErasure;
use docent_types::{Slot, UserId};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Hashes the user ids and event ids in erasure marks, which are the tombstones of erased users.
///
/// Exports carry these hashes to later versions, so the function must never change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ErasureHasher {
    key: [u8; 16],
}

impl ErasureHasher {
    /// Derives a cluster's own hasher.
    pub(crate) fn for_cluster(placement: &SlotHasher) -> ErasureHasher {
        ErasureHasher { key: placement.erasure_mark_key() }
    }

    fn user_hash(&self, user_id: &UserId) -> u64 {
        SlotHasher::new(&self.key).erasure_hash(user_id.as_str())
    }

    /// Hashes an event id to four bytes. The probability that a new event id collides with one of 1,000 erased ones is
    /// 2 in 10^7.
    pub(crate) fn event_hash(&self, event_id: &str) -> [u8; 4] {
        (SlotHasher::new(&self.key).erasure_hash(event_id) as u32).to_be_bytes()
    }
}

/// All erasure marks (tombstones) of one user id: this cluster's own and the imported ones. It is empty for an id that
/// was never erased.
#[derive(Default)]
pub(crate) struct UserErasures {
    marks: Vec<(ErasureHasher, ErasedRecord)>,
}

impl UserErasures {
    /// Returns the time of the latest erasure, in milliseconds since the Unix epoch.
    pub(crate) fn latest_ms(&self) -> Option<i64> {
        self.marks.iter().map(|(_, mark)| mark.erased_ms).max()
    }

    /// Returns true if the event with this id and time was erased, or is no newer than an erasure.
    pub(crate) fn covers(&self, event_id: &str, timestamp_ms: i64) -> bool {
        self.marks.iter().any(|(hasher, mark)| {
            timestamp_ms <= mark.erased_ms || mark.event_id_hashes.contains(&hasher.event_hash(event_id))
        })
    }

    /// Returns [`HeldOrder::Erased`] if an erasure is not older than the order of `read`, or lists its event.
    pub(crate) fn erased_order(&self, read: &OrderRead) -> Option<HeldOrder> {
        let mut is_erased = false;
        let mut has_event = false;
        let mut lists_all_events = true;
        for (hasher, mark) in &self.marks {
            let is_listed = mark.event_id_hashes.contains(&hasher.event_hash(read.event_id.as_str()));
            if is_listed || u64::try_from(mark.erased_ms / 1_000).is_ok_and(|erased_s| erased_s >= read.ordered_s) {
                is_erased = true;
                has_event |= is_listed;
                lists_all_events &= mark.event_id_hashes.len() < MAX_ERASED_EVENT_IDS;
            }
        }
        is_erased.then_some(HeldOrder::Erased { has_event, lists_all_events })
    }

    /// Describes the marks for the export of `user_id`.
    pub(crate) fn for_export(&self, user_id: &UserId) -> Vec<UserErasure> {
        let described = self.marks.iter().map(|(_, mark)| UserErasure {
            user_id: user_id.clone(),
            erased_ms: mark.erased_ms,
            consent: mark.consent,
            event_id_hashes: mark.event_id_hashes.len() as u32,
        });
        described.collect()
    }

    /// Returns the initial record for an id that is used again after an erasure. It keeps the opt-outs that the user
    /// had before.
    pub(crate) fn initial_record(&self) -> UserRecord {
        let consent = self.marks.iter().fold(Consent::default(), |consent, (_, mark)| consent.intersect(mark.consent));
        UserRecord { consent, was_erased: !self.marks.is_empty(), ..UserRecord::default() }
    }
}

/// The summary of a user's deleted events that goes into the erasure mark.
pub(crate) struct RemovedEvents {
    /// The latest event time that the mark must cover, in milliseconds since the Unix epoch; `i64::MIN` if there is
    /// none.
    latest_ms: i64,
    /// Hashes of the ids of the events that are dated in the future, and then of those that arrived last, newest first.
    pub(crate) newest_id_hashes: Vec<[u8; 4]>,
}

/// An event that is being deleted. The greater ones have the first claim to a place in the erasure mark.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RemovedEvent {
    is_in_future: bool,
    sequence: EventSequence,
    /// Its place in the order of the ids.
    index: usize,
    id_hash: [u8; 4],
    timestamp_ms: i64,
}

impl UserShard {
    pub(crate) fn erasures(&self, view: &dyn StateView, user_id: &UserId) -> Result<UserErasures> {
        let mut erasures = UserErasures::default();
        if let Some(mark) = read_mark(view, &self.own_mark_key(user_id))? {
            erasures.marks.push((self.erasure_hasher, mark));
        }
        for hash_key in imported_hash_keys(view)? {
            let hasher = ErasureHasher { key: hash_key };
            let mark_key = key::imported_erasure(&hash_key, hasher.user_hash(user_id));
            if let Some(mark) = read_mark(view, &mark_key)? {
                erasures.marks.push((hasher, mark));
            }
        }
        Ok(erasures)
    }

    /// Like [`Self::erasures`], for the holder of an order. The hint of an imported order has the hash of an imported mark.
    pub(crate) fn erasures_of_holder(&self, view: &dyn StateView, holder: OrderHolder) -> Result<UserErasures> {
        let mut erasures = UserErasures::default();
        if let Some(mark) = read_mark(view, &key::erasure_mark(holder.slot, holder.hash))? {
            erasures.marks.push((self.erasure_hasher, mark));
        }
        for hash_key in imported_hash_keys(view)? {
            if let Some(mark) = read_mark(view, &key::imported_erasure(&hash_key, holder.hash))? {
                erasures.marks.push((ErasureHasher { key: hash_key }, mark));
            }
        }
        Ok(erasures)
    }

    pub(crate) fn own_mark_key(&self, user_id: &UserId) -> Vec<u8> {
        key::erasure_mark(self.slot(user_id), self.erasure_hasher.user_hash(user_id))
    }

    /// Erases a user who is not an alias, and records that the user's aliases must be erased too.
    pub(crate) fn erase_person(
        &self,
        tx: &mut Transaction<'_>,
        user_id: UserId,
        erased_ms: i64,
        max_valid_time_ms: Option<i64>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let user = self.user_record(tx, &user_id)?;
        let was_known = user.is_some();
        let was_enrolled = !self.enrollments(tx, &user_id)?.is_empty();
        let visitors = user.as_ref().map(|user| user.visitors.clone()).unwrap_or_default();
        let mark = self.erase_id(tx, &user_id, user, erased_ms, max_valid_time_ms)?;

        let mut pending = self.pending_erasures(tx, &user_id)?;
        for (visitor, merged_visitor) in visitors {
            let link = MergeLink { visitor, account: user_id.clone(), merge_id: merged_visitor.merge_id };
            pending.push(PendingAliasErasure { link, erased_ms: mark.erased_ms, consent: mark.consent });
        }
        let outcome = if !pending.is_empty() {
            self.put_pending_erasures(tx, &user_id, &pending)?;
            UserOutcome::AliasesRemain
        } else if was_known || was_enrolled {
            UserOutcome::Done
        } else {
            UserOutcome::NotFound
        };
        let users_changed = if was_known { vec![user_id] } else { Vec::new() };
        Ok((outcome, ApplyEffects { users_changed, ..ApplyEffects::default() }))
    }

    /// Deletes everything that is stored under one id and stores an erasure mark (a tombstone), which it returns.
    ///
    /// An unknown id gets a mark too, because older events may still be on their way. The mark's time is the latest of
    /// `erased_ms`, earlier marks and the erased events, so that those events are rejected even if a clock was wrong.
    /// Events that are dated after `max_valid_time_ms` are rejected by their ids instead, as far as the mark has room.
    pub(crate) fn erase_id(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        user: Option<UserRecord>,
        mut erased_ms: i64,
        max_valid_time_ms: Option<i64>,
    ) -> Result<ErasedRecord> {
        let earlier = self.erasures(tx, user_id)?;
        if let Some(earlier_ms) = earlier.latest_ms() {
            // Imports identify an erasure by its time, so each erasure of a user must have a later time than the one
            // before.
            erased_ms = erased_ms.max(earlier_ms.saturating_add(i64::from(user.is_some())));
        }
        let mut event_id_hashes = Vec::new();
        if user.is_some() {
            let removed = self.remove_events(tx, user_id, max_valid_time_ms)?;
            erased_ms = erased_ms.max(removed.latest_ms);
            event_id_hashes = removed.newest_id_hashes;
            tx.delete(self.key(RecordKind::User, user_id));
            tx.delete(self.key(RecordKind::Blocks, user_id));
            self.clear_vectors(tx, user_id)?;
            self.stored_recommendations(user_id).expire(tx, i64::MAX)?;
        }
        self.clear_enrollments(tx, user_id)?;

        let user = user.unwrap_or_else(|| earlier.initial_record());
        let mark_key = self.own_mark_key(user_id);
        event_id_hashes.extend(user.moved_event_hashes.into_iter().rev());
        event_id_hashes.extend(user.deleted_events.iter().rev().map(|deleted| deleted.id_hash));
        if let Some(earlier_mark) = read_mark(tx, &mark_key)? {
            event_id_hashes.extend(earlier_mark.event_id_hashes);
        }
        event_id_hashes.truncate(MAX_ERASED_EVENT_IDS);
        let mark = ErasedRecord { erased_ms, consent: user.consent, event_id_hashes };
        tx.put(mark_key, encode(&mark));
        Ok(mark)
    }

    /// Deletes all events that are stored under an id.
    pub(crate) fn remove_events(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        max_valid_time_ms: Option<i64>,
    ) -> Result<RemovedEvents> {
        let stored = self.events(user_id);
        let mut latest_ms = i64::MIN;
        let mut events: Vec<RemovedEvent> = Vec::new();
        stored.for_each(tx, |event| {
            events.push(RemovedEvent {
                is_in_future: max_valid_time_ms.is_some_and(|max_ms| event.timestamp_ms > max_ms),
                sequence: event.sequence,
                index: events.len(),
                id_hash: self.erasure_hasher.event_hash(event.event_id),
                timestamp_ms: event.timestamp_ms,
            });
            Ok(())
        })?;
        stored.delete_all(tx)?;
        tx.delete_prefix(&self.key(RecordKind::ReplacedEvent, user_id))?;
        events.sort_unstable();

        let mut newest_id_hashes = Vec::new();
        for RemovedEvent { is_in_future, id_hash, timestamp_ms, .. } in events.into_iter().rev() {
            let is_listed = newest_id_hashes.len() < MAX_ERASED_EVENT_IDS;
            if !is_listed || !is_in_future {
                latest_ms = latest_ms.max(timestamp_ms);
            }
            if is_listed {
                newest_id_hashes.push(id_hash);
            }
        }
        Ok(RemovedEvents { latest_ms, newest_id_hashes })
    }

    pub(crate) fn pending_erasures(&self, view: &dyn StateView, account: &UserId) -> Result<Vec<PendingAliasErasure>> {
        match view.get(&self.key(RecordKind::PendingErasures, account))? {
            Some(bytes) => decode("list of aliases to erase", &bytes),
            None => Ok(Vec::new()),
        }
    }

    pub(crate) fn put_pending_erasures(
        &self,
        tx: &mut Transaction<'_>,
        account: &UserId,
        pending: &[PendingAliasErasure],
    ) -> Result<()> {
        let key = self.key(RecordKind::PendingErasures, account);
        if pending.is_empty() {
            tx.delete(key);
        } else {
            tx.put(key, encode(&pending));
        }
        self.record_merge_activity(tx, account)
    }

    /// Returns the erasure marks (tombstones) of the users of one slot who were erased in this cluster.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn own_erasure_marks(&self, view: &dyn StateView, slot: Slot) -> Result<Vec<ErasureMark>> {
        let prefix = key::prefix(slot, RecordKind::Erased);
        let mut marks = Vec::new();
        view.scan_prefix(&prefix, &mut |key, value| {
            marks.push(portable_mark(self.erasure_hasher.key, &key[prefix.len()..], value)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(marks)
    }
}

/// Returns up to `limit` imported erasure marks that come after `after`, in key order. Every user shard has the same
/// ones.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn imported_marks(view: &dyn StateView, after: Option<&ErasureMark>, limit: usize) -> Result<Vec<ErasureMark>> {
    let prefix = key::prefix(key::SHARD_WIDE, RecordKind::ImportedErasure);
    let start = match after {
        // The smallest key above another one is that key followed by a zero byte.
        Some(mark) => [key::imported_erasure(&mark.hash_key, mark.user_hash), vec![0]].concat(),
        None => prefix.clone(),
    };
    let mut marks = Vec::new();
    view.scan(&start, key::successor(&prefix).as_deref(), &mut |key, value| {
        let (hash_key, user_hash) = key[prefix.len()..].split_first_chunk().ok_or_else(malformed_key)?;
        marks.push(portable_mark(*hash_key, user_hash, value)?);
        Ok(if marks.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(marks)
}

/// Stores the erasure marks of another cluster. Two marks for the same user are combined so that the restrictions of
/// both apply.
pub(crate) fn import_marks(tx: &mut Transaction<'_>, marks: Vec<ErasureMark>) -> Result<UserOutcome> {
    let mut hash_keys = imported_hash_keys(tx)?;
    hash_keys.extend(marks.iter().map(|mark| mark.hash_key));
    if hash_keys.len() > MAX_IMPORTED_ERASURE_KEYS {
        return Ok(conflict(format!("erasures can be imported from at most {MAX_IMPORTED_ERASURE_KEYS} clusters")));
    }
    tx.put(key::imported_erasure_keys(), encode(&hash_keys));

    for mark in marks {
        let mark_key = key::imported_erasure(&mark.hash_key, mark.user_hash);
        add_mark(tx, mark_key, mark.into())?;
    }
    Ok(UserOutcome::Done)
}

/// Stores a mark, or combines it with the one under the same key so that the restrictions of both apply.
pub(crate) fn add_mark(tx: &mut Transaction<'_>, mark_key: Vec<u8>, mark: ErasedRecord) -> Result<()> {
    let combined = match read_mark(tx, &mark_key)? {
        None => mark,
        Some(stored) => {
            let consent = stored.consent.intersect(mark.consent);
            // A later mark from the same cluster already includes the event ids of an earlier one.
            let later = if stored.erased_ms > mark.erased_ms { stored } else { mark };
            ErasedRecord { consent, ..later }
        }
    };
    tx.put(mark_key, encode(&combined));
    Ok(())
}

impl From<ErasureMark> for ErasedRecord {
    fn from(mark: ErasureMark) -> ErasedRecord {
        ErasedRecord { erased_ms: mark.erased_ms, consent: mark.consent, event_id_hashes: mark.event_hashes }
    }
}

pub(crate) fn imported_hash_keys(view: &dyn StateView) -> Result<BTreeSet<[u8; 16]>> {
    match view.get(&key::imported_erasure_keys())? {
        Some(bytes) => decode("list of erasure hash keys", &bytes),
        None => Ok(BTreeSet::new()),
    }
}

pub(crate) fn read_mark(view: &dyn StateView, key: &[u8]) -> Result<Option<ErasedRecord>> {
    view.get(key)?.map(|bytes| decode("mark of an erased user", &bytes)).transpose()
}

fn portable_mark(hash_key: [u8; 16], user_hash: &[u8], value: &[u8]) -> Result<ErasureMark> {
    let user_hash = u64::from_be_bytes(user_hash.try_into().map_err(|_| malformed_key())?);
    let ErasedRecord { erased_ms, consent, event_id_hashes: event_hashes } = decode("mark of an erased user", value)?;
    Ok(ErasureMark { hash_key, user_hash, erased_ms, consent, event_hashes })
}

fn malformed_key() -> docent_types::Error {
    corruption_error("the key of an erasure mark has the wrong length")
}

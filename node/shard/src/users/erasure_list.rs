//! Reads a user shard's part of the erasure list, and keeps a restore from undoing erasures and opt-outs.
//!
//! A restore first stores the list in the empty shard: erasures as marks, and opt-outs as user records without data.
//! The leader then removes the records of erased users from each chunk before it proposes it, so they reach no log.
//! Applying the chunk combines the remaining records with what the list has stored.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{ErasedRecord, UserRecord, corruption_error, decode, encode};
use crate::lifecycle::digest::ContentHashChain;
use crate::lifecycle::restore::{self, read_frame, write_frame};
use crate::state::view::{StateView, Transaction};
use crate::users::listed_blocks::add_blocks;
use crate::users::state_machine::UserShard;
use crate::users::{erasure, replaced_events};
use bytes::Bytes;
use docent_types::backup::{BackupRecords, ErasureListEntry, RestoreId};
use docent_types::command::{RestoreChunk, RestoreOutcome, UnfilteredDigest};
use docent_types::error::Result;
use docent_types::user::Consent;
use docent_types::{Keyspace, Slot, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// What a leader does with a page of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilteredChunk {
    /// It proposes this chunk, which has no record of an erased user.
    Propose(RestoreChunk),
    /// It responds at once, because the shard does not expect this page.
    Respond(RestoreOutcome),
}

/// The erasure mark of the user whose records a page is at. Records are in the order of their slots, so the marks of a
/// slot are read together.
#[derive(Default)]
struct CurrentUserMark {
    /// The part of a record's key that ends with the user id.
    key_prefix: Vec<u8>,
    mark_key: Vec<u8>,
    erased_ms: Option<i64>,
    /// The user's slot, and the times of all its marks by their keys.
    slot: Option<Slot>,
    slot_marks: BTreeMap<Vec<u8>, i64>,
}

impl UserShard {
    /// Returns the erasures and opt-outs of one slot. An account's opt-out is also listed for each of its aliases,
    /// which may be separate users in a backup.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn erasure_list(&self, view: &dyn StateView, slot: Slot) -> Result<Vec<ErasureListEntry>> {
        let marks = self.own_erasure_marks(view, slot)?;
        let mut entries: Vec<_> = marks.into_iter().map(|mark| ErasureListEntry::Erasure { slot, mark }).collect();
        let prefix = key::prefix(slot, RecordKind::User);
        view.scan_prefix(&prefix, &mut |key, value| {
            let UserRecord { consent, visitors, opt_out_periods, .. } = decode("user", value)?;
            if consent != Consent::default() || !opt_out_periods.is_empty() {
                let (user_id, _) = key::split_id(&key[prefix.len()..])?;
                for user_id in std::iter::once(UserId::new(user_id)?).chain(visitors.into_keys()) {
                    entries.push(ErasureListEntry::OptOut { user_id, consent, periods: opt_out_periods.clone() });
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(entries)
    }

    /// Returns [`BackupRecords::erasure_times`] for a page of records that was read from `view`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn erasure_times(&self, view: &dyn StateView, mut records: &[u8]) -> Result<BTreeMap<Vec<u8>, i64>> {
        let mut times = BTreeMap::new();
        let mut current = CurrentUserMark::default();
        while let Some((key, _, rest)) = read_frame(records) {
            if let Some(erased_ms) = self.erasure_time_of_owner(view, key, &mut current)?
                && !times.contains_key(&current.mark_key)
            {
                times.insert(current.mark_key.clone(), erased_ms);
            }
            records = rest;
        }
        Ok(times)
    }

    /// Removes the records of the users who were erased after the backup from a page of it. `view` is the leader's
    /// current state, which holds the erasure list.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn filter_restore_chunk(
        &self,
        view: &dyn StateView,
        restore: RestoreId,
        chunk_number: u64,
        page: &BackupRecords,
    ) -> Result<FilteredChunk> {
        let stored = restore::read_lineage(view, Keyspace::Users)?;
        let lineage = match restore::lineage_for_chunk(view, stored, restore, chunk_number)? {
            Ok(lineage) => lineage,
            Err(outcome) => return Ok(FilteredChunk::Respond(outcome)),
        };

        let mut current = CurrentUserMark::default();
        let mut records = Vec::with_capacity(page.records.len());
        let mut remaining = page.records.as_slice();
        while !remaining.is_empty() {
            let (key, value, rest) =
                read_frame(remaining).ok_or_else(|| corruption_error("a page of the backup is truncated"))?;
            // Each erasure of a stored user has a later time than the one before.
            let erased_ms = self.erasure_time_of_owner(view, key, &mut current)?;
            let is_erased = erased_ms.is_some() && erased_ms > page.erasure_times.get(&current.mark_key).copied();
            if !is_erased {
                write_frame(&mut records, key, value);
            }
            remaining = rest;
        }
        let mut unfiltered = None;
        if records.len() < page.records.len() {
            let mut chain = ContentHashChain { record_count: lineage.record_count, digest: lineage.content_digest };
            let mut remaining = page.records.as_slice();
            while let Some((key, value, rest)) = read_frame(remaining) {
                chain.add(key, value)?;
                remaining = rest;
            }
            unfiltered = Some(UnfilteredDigest { record_count: chain.record_count, content_digest: chain.digest });
        }
        Ok(FilteredChunk::Propose(RestoreChunk { backup: restore, chunk_number, records, unfiltered }))
    }

    /// Returns the time of the erasure mark of the user whose data a record holds. Returns `None` if the user has no
    /// mark, or if the record is not a profile, a block list, an event, a vector or a list of enrollments.
    fn erasure_time_of_owner(
        &self,
        view: &dyn StateView,
        record_key: &[u8],
        current: &mut CurrentUserMark,
    ) -> Result<Option<i64>> {
        if !current.key_prefix.is_empty() && record_key.starts_with(&current.key_prefix) {
            return Ok(current.erased_ms);
        }
        let parsed = key::parse(record_key).ok_or_else(|| corruption_error("a key in a backup is malformed"))?;
        if !matches!(
            parsed.kind,
            RecordKind::User
                | RecordKind::Blocks
                | RecordKind::Event
                | RecordKind::Enrollments
                | RecordKind::UserVector
                | RecordKind::ReplacedEvent
        ) {
            return Ok(None);
        }
        let (user_id, after_id) = key::split_id(parsed.suffix)?;
        current.key_prefix = record_key[..record_key.len() - after_id.len()].to_vec();
        let user_id = UserId::new(user_id)?;
        let slot = self.slot(&user_id);
        if current.slot.replace(slot) != Some(slot) {
            let marks = self.own_erasure_marks(view, slot)?.into_iter();
            current.slot_marks = marks.map(|mark| (key::erasure_mark(slot, mark.user_hash), mark.erased_ms)).collect();
        }
        current.mark_key = self.own_mark_key(&user_id);
        current.erased_ms = current.slot_marks.get(&current.mark_key).copied();
        Ok(current.erased_ms)
    }

    /// Stores entries of the erasure list in a shard that is closed for this restore and has no records of it yet.
    /// Entries may be repeated and may come in any order, except that blocks follow all erasures.
    pub(crate) fn restore_erasure_list(
        &self,
        tx: &mut Transaction<'_>,
        restore: RestoreId,
        entries: Vec<ErasureListEntry>,
    ) -> Result<RestoreOutcome> {
        restore::store_listed_entries(tx, Keyspace::Users, restore, |tx| self.store_entries(tx, entries))
    }

    fn store_entries(&self, tx: &mut Transaction<'_>, entries: Vec<ErasureListEntry>) -> Result<()> {
        let mut hash_keys = BTreeSet::new();
        for entry in entries {
            match entry {
                ErasureListEntry::Erasure { slot, mark } => {
                    erasure::add_mark(tx, key::erasure_mark(slot, mark.user_hash), mark.into())?;
                }
                ErasureListEntry::ImportedErasure(mark) => {
                    hash_keys.insert(mark.hash_key);
                    erasure::add_mark(tx, key::imported_erasure(&mark.hash_key, mark.user_hash), mark.into())?;
                }
                ErasureListEntry::OptOut { user_id, consent, periods } => {
                    let mut user = self.user_record(tx, &user_id)?.unwrap_or_default();
                    user.add_opt_outs(consent, &periods);
                    // The user's mark, if there is one, may arrive later. Setting the flag without a mark is harmless.
                    user.was_erased = true;
                    tx.put(self.key(RecordKind::User, &user_id), encode(&user));
                }
                ErasureListEntry::Blocks { user_id, erased_ms, item_ids } => {
                    self.restore_blocks(tx, &user_id, erased_ms, &item_ids)?;
                }
                // The gateway sends these to the item shards.
                ErasureListEntry::TakeDown(_) => {}
            }
        }
        if !hash_keys.is_empty() {
            add_imported_hash_keys(tx, hash_keys)?;
        }
        Ok(())
    }
}

/// Stores a valid record of a backup, together with the restrictions that the erasure list has stored under its key.
pub(crate) fn put_restored_record(tx: &mut Transaction<'_>, key: &[u8], value: &[u8]) -> Result<()> {
    let parsed = key::parse(key).ok_or_else(|| corruption_error("a key in a backup is malformed"))?;
    match parsed.kind {
        RecordKind::User => {
            let mut user: UserRecord = decode("user", value)?;
            // An alias has no consent of its own.
            if let Some(listed) = tx.get(key)?
                && user.merge_target.is_none()
            {
                let listed: UserRecord = decode("user", &listed)?;
                user.add_opt_outs(listed.consent, &listed.opt_out_periods);
            }
            // Nor has it blocks.
            if user.merge_target.as_ref().is_some_and(|target| target.is_committed) {
                tx.delete([key::prefix(parsed.slot, RecordKind::Blocks).as_slice(), parsed.suffix].concat());
            }
            tx.put(key.to_vec(), encode(&user));
        }
        RecordKind::Blocks if tx.contains(key)? => add_blocks(tx, key, decode("block list", value)?)?,
        RecordKind::Erased | RecordKind::ImportedErasure => {
            erasure::add_mark(tx, key.to_vec(), decode::<ErasedRecord>("mark of an erased user", value)?)?;
        }
        RecordKind::ImportedErasureKeys => {
            add_imported_hash_keys(tx, decode("list of erasure hash keys", value)?)?;
        }
        RecordKind::ReplacedEvent => replaced_events::put_restored_states(tx, key, value)?,
        _ => tx.put(key.to_vec(), Bytes::copy_from_slice(value)),
    }
    Ok(())
}

fn add_imported_hash_keys(tx: &mut Transaction<'_>, mut hash_keys: BTreeSet<[u8; 16]>) -> Result<()> {
    hash_keys.extend(erasure::imported_hash_keys(tx)?);
    tx.put(key::imported_erasure_keys(), encode(&hash_keys));
    Ok(())
}

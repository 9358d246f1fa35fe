//! Stores the vectors that were imported for users, one record for each user and vector set.
//!
//! Nobody can tell from a vector which data it was computed from. An id that was ever erased therefore gets none, unless
//! an import has explicitly restored the user.

use crate::ApplyEffects;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{check_stored_id, corruption_error, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::command::UserOutcome;
use docent_types::user::Consent;
use docent_types::user_vector::{SkippedUserVectors, UserVector, UserVectorRow};
use docent_types::{Result, Slot, SlotRange, UserId};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

impl UserShard {
    /// Returns the vector that may personalize a user's lists. It was trained on the user's data and no retraining
    /// replaces it, so an opt-out of training ends its use at once.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn usable_vector(&self, view: &dyn StateView, user_id: &UserId, vector_set: u64) -> Result<Option<UserVector>> {
        let Some(bytes) = view.get(&self.vector_key(user_id, vector_set))? else { return Ok(None) };
        let user = self.user_record(view, user_id)?;
        if !user.is_some_and(|user| user.consent.recommend && user.consent.train) {
            return Ok(None);
        }
        decode("user's vector", &bytes).map(Some)
    }

    /// Returns all of a user's vectors, each with the id of its set.
    pub(crate) fn vectors(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<(u64, UserVector)>> {
        let prefix = self.key(RecordKind::UserVector, user_id);
        let mut vectors = Vec::new();
        view.scan_prefix(&prefix, &mut |key, value| {
            vectors.push((decode_vector_set(&key[prefix.len()..])?, decode("user's vector", value)?));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(vectors)
    }

    pub(crate) fn put_vectors(
        &self,
        tx: &mut Transaction<'_>,
        vector_set: u64,
        rows: Vec<UserVectorRow>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut skipped = SkippedUserVectors::default();
        let mut changed = BTreeSet::new();
        for (index, UserVectorRow { user_id, vector }) in (0..).zip(rows) {
            let user = self.record_or_initial(tx, &user_id)?;
            if self.last_erased_ms(tx, &user_id, &user)?.is_some() && !user.was_restored {
                skipped.erased.push(index);
            } else if user.redirects_writes() {
                skipped.merged.push(index);
            } else if user.consent != Consent::default() {
                skipped.opted_out.push(index);
            } else {
                tx.put_if_absent(self.key(RecordKind::User, &user_id), true, || encode(&user))?;
                tx.put(self.vector_key(&user_id, vector_set), encode(&vector));
                changed.insert(user_id);
            }
        }
        let effects = ApplyEffects { users_changed: changed.into_iter().collect(), ..ApplyEffects::default() };
        Ok((UserOutcome::VectorsStored(skipped), effects))
    }

    /// Removes all of a user's vectors.
    pub(crate) fn clear_vectors(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<()> {
        for (vector_set, _) in self.vectors(tx, user_id)? {
            tx.delete(self.vector_key(user_id, vector_set));
        }
        Ok(())
    }

    pub(crate) fn vector_key(&self, user_id: &UserId, vector_set: u64) -> Vec<u8> {
        [&self.key(RecordKind::UserVector, user_id)[..], &vector_set.to_be_bytes()].concat()
    }
}

/// Finds up to `limit` vectors that belong to none of `used_sets`. Returns their users and sets, and the slots that may
/// have more.
///
/// # Errors
/// Fails if the store cannot be read or a key is corrupt.
pub fn find_unused_vectors(
    view: &dyn StateView,
    mut slots: SlotRange,
    used_sets: &BTreeSet<u64>,
    limit: usize,
) -> Result<(Vec<(UserId, u64)>, SlotRange)> {
    let mut unused = Vec::new();
    while slots.first < slots.end {
        let prefix = key::prefix(Slot(slots.first), RecordKind::UserVector);
        view.scan_prefix(&prefix, &mut |key, _| {
            let (user_id, after_id) = key::split_id(&key[prefix.len()..])?;
            let vector_set = decode_vector_set(after_id)?;
            if !used_sets.contains(&vector_set) {
                unused.push((check_stored_id(UserId::new(user_id))?, vector_set));
            }
            Ok(if unused.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if unused.len() >= limit {
            break;
        }
        slots.first += 1;
    }
    Ok((unused, slots))
}

fn decode_vector_set(bytes: &[u8]) -> Result<u64> {
    let bytes = bytes.try_into().map_err(|_| corruption_error("the key of a user's vector has the wrong length"))?;
    Ok(u64::from_be_bytes(bytes))
}

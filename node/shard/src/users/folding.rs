//! Moves single events into their users' blocks, which is also how those of format 35 are migrated.
//!
//! The leader scans for users with single events and proposes their ids, so followers do not scan. What a command folds
//! depends only on the log.

pub use crate::events::fold_state::read_fold_state;

use crate::events::fold_state::{enable_blocks, write_fold_state};
use crate::events::{StoredAs, parse_suffix};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{check_stored_id, decode_event_id};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::append::{FoldState, FoldStep};
use docent_types::command::UserOutcome;
use docent_types::{EventId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

/// A step ends after reading this many records, or after finding this many single ones or users with some.
const MAX_SCANNED_RECORDS: usize = 20_000;
const MAX_FOUND_RECORDS: usize = 4_000;
const MAX_FOUND_USERS: usize = 500;
/// The budget of a command, which leaves room for the events that arrive after the scan. All replicas must use the same
/// value.
const MAX_FOLDED_RECORDS: usize = 2 * MAX_FOUND_RECORDS;

/// The position at which a pass continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoldCursor {
    /// The first slot that has not been scanned completely.
    pub slot: u16,
    /// The last key that was read, if the slot has been begun.
    last_key: Option<Vec<u8>>,
}

impl FoldCursor {
    /// Returns the position at the start of `slot`.
    pub fn at_slot(slot: u16) -> FoldCursor {
        FoldCursor { slot, last_key: None }
    }
}

/// Scans a bounded part of `slots` from `from` on. Returns the step that folds it, and the position after it, which is
/// `None` at the end of the shard.
///
/// # Errors
/// Fails if the store cannot be read or a key is corrupt.
pub fn find_fold(view: &dyn StateView, slots: SlotRange, from: &FoldCursor) -> Result<(FoldStep, Option<FoldCursor>)> {
    let mut user_ids: Vec<UserId> = Vec::new();
    let mut after = None;
    let mut last_single_id = Vec::new();
    let mut scanned_count = 0;
    let mut found_count = 0;
    let mut next = None;
    for slot in from.slot.max(slots.first)..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::Event);
        let last_key = from.last_key.as_deref().filter(|_| slot == from.slot);
        let start = last_key.map_or_else(|| prefix.clone(), key::next_key);
        view.scan(&start, key::successor(&prefix).as_deref(), &mut |record_key, _| {
            let (user_id, suffix) = key::split_id(&record_key[prefix.len()..])?;
            if let StoredAs::Single { event_id } = parse_suffix(suffix) {
                if found_count == 0 {
                    let user_prefix = &record_key[..record_key.len() - suffix.len()];
                    after = last_key.and_then(|key| key.strip_prefix(user_prefix)).map(stored_id).transpose()?;
                }
                if user_ids.last().is_none_or(|last| last.as_str() != user_id) {
                    user_ids.push(check_stored_id(UserId::new(user_id))?);
                }
                event_id.clone_into(&mut last_single_id);
                found_count += 1;
            }
            scanned_count += 1;
            let is_full = found_count >= MAX_FOUND_RECORDS || user_ids.len() >= MAX_FOUND_USERS;
            if !is_full && scanned_count < MAX_SCANNED_RECORDS {
                return Ok(ControlFlow::Continue(()));
            }
            next = Some(FoldCursor { slot, last_key: Some(record_key.to_vec()) });
            Ok(ControlFlow::Break(()))
        })?;
        if next.is_some() {
            break;
        }
    }
    let through = (found_count > 0).then(|| stored_id(&last_single_id)).transpose()?;
    Ok((FoldStep::Fold { user_ids, after, through, next_slot: next.as_ref().map(|next| next.slot) }, next))
}

fn stored_id(bytes: &[u8]) -> Result<EventId> {
    check_stored_id(EventId::new(decode_event_id(bytes)?))
}

impl UserShard {
    pub(crate) fn fold_events(&self, tx: &mut Transaction<'_>, step: &FoldStep) -> Result<UserOutcome> {
        let state = enable_blocks(tx)?;
        let FoldStep::Fold { user_ids, after, through, next_slot } = step else {
            write_fold_state(tx, FoldState { single_count: 0, next_slot: Some(0), ..state });
            return Ok(UserOutcome::Folded { record_count: 0, is_complete: true });
        };
        let mut record_count = 0;
        for (index, user_id) in user_ids.iter().enumerate() {
            let after = after.as_ref().filter(|_| index == 0).map(EventId::as_str);
            let through = through.as_ref().filter(|_| index + 1 == user_ids.len()).map(EventId::as_str);
            record_count += self.events(user_id).fold(tx, after, through, MAX_FOLDED_RECORDS - record_count)?;
            if !state.is_migrated {
                self.settle_orders(tx, user_id, &|_| true)?;
            }
            if record_count == MAX_FOLDED_RECORDS {
                return Ok(UserOutcome::Folded { record_count: record_count as u64, is_complete: false });
            }
        }
        // A pass that has not begun in this log, such as one before a restore, proves nothing.
        if state.next_slot.is_some() {
            let is_migrated = state.is_migrated || next_slot.is_none();
            write_fold_state(tx, FoldState { is_migrated, next_slot: *next_slot, ..state });
        }
        Ok(UserOutcome::Folded { record_count: record_count as u64, is_complete: true })
    }
}

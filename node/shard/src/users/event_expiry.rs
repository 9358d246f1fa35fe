//! Finds and deletes the events that have expired, and the users who have nothing left.
//!
//! There is no index by time, which every append would have to maintain. The leader scans a few users in each step,
//! and proposes the ids of what has expired, so followers do not scan.

use crate::ApplyEffects;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{UserRecord, check_stored_id, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::command::UserOutcome;
use docent_types::event::EventKind;
use docent_types::event_record::EventRecord;
use docent_types::retention::{ExpiryPass, ExpiryProgress};
use docent_types::{EventId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

/// A step begins no further user after reading this many records.
const MAX_SCANNED_RECORDS: usize = 20_000;
/// The most events and users that one step deletes.
pub const MAX_DELETIONS: usize = 1_000;

/// The position at which a scan for expired events continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryCursor {
    /// The first slot that has not been scanned completely.
    pub slot: u16,
    /// The key of the first user who is not finished, if the slot has been begun.
    next_key: Option<Vec<u8>>,
}

impl ExpiryCursor {
    /// Returns the position at the start of `slot`.
    pub fn at_slot(slot: u16) -> ExpiryCursor {
        ExpiryCursor { slot, next_key: None }
    }
}

/// The result of one step of a scan.
#[derive(Debug, Default)]
pub struct ExpiredEvents {
    /// The ids of the expired events, by user.
    pub events: Vec<(UserId, Vec<EventId>)>,
    /// The users who have nothing left without these events.
    pub empty_users: Vec<UserId>,
    /// `None` if the scan has reached the end of the shard.
    pub next: Option<ExpiryCursor>,
}

/// Reads how far the shard's latest pass has come; `None` if there has been none.
///
/// # Errors
/// Fails if the store cannot be read or the record is corrupt.
pub fn read_expiry_progress(view: &dyn StateView) -> Result<Option<ExpiryProgress>> {
    view.get(&key::expiry_progress())?.map(|bytes| decode("progress of event expiry", &bytes)).transpose()
}

/// One step of a leader's search for what a pass deletes.
pub struct ExpiryScan<'a> {
    pub shard: &'a UserShard,
    pub view: &'a dyn StateView,
    pub pass: &'a ExpiryPass,
    /// Tells whether a stored id is in the namespace of anonymous visitors.
    pub is_anonymous: &'a dyn Fn(&UserId) -> bool,
    /// Whether an import is running, whose users may still be waiting for their events.
    pub is_importing: bool,
    /// 1 to [`MAX_DELETIONS`].
    pub max_deletions: usize,
}

/// What a scan has found among one user's events.
#[derive(Default)]
struct ScannedHistory {
    expired: Vec<EventId>,
    /// Whether the scan stopped at its limit, so that the next step must read this user again.
    has_more_expired: bool,
    event_count: usize,
    keeps_visitor: bool,
}

impl ExpiryScan<'_> {
    /// Scans a bounded number of the users in `slots`, starting at `from`. What it finds must be deleted before the
    /// scan continues, or it may be found again.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn find(&self, slots: SlotRange, mut from: ExpiryCursor) -> Result<ExpiredEvents> {
        let mut found = ExpiredEvents::default();
        let mut scanned_count = 0;
        let mut deletion_count = 0;
        for slot in from.slot.max(slots.first)..slots.end {
            let prefix = key::prefix(Slot(slot), RecordKind::User);
            let start = from.next_key.take().unwrap_or_else(|| prefix.clone());
            self.view.scan(&start, key::successor(&prefix).as_deref(), &mut |user_key, _| {
                if scanned_count < MAX_SCANNED_RECORDS && deletion_count < self.max_deletions {
                    let (user_id, _) = key::split_id(&user_key[prefix.len()..])?;
                    let user_id = check_stored_id(UserId::new(user_id))?;
                    let history = self.scan_user(&user_id, self.max_deletions - deletion_count)?;
                    scanned_count += 1 + history.event_count;
                    deletion_count += history.expired.len();
                    if self.becomes_empty(&user_id, &history)? {
                        deletion_count += 1;
                        found.empty_users.push(user_id.clone());
                    }
                    if !history.expired.is_empty() {
                        found.events.push((user_id, history.expired));
                    }
                    if !history.has_more_expired {
                        return Ok(ControlFlow::Continue(()));
                    }
                }
                found.next = Some(ExpiryCursor { slot, next_key: Some(user_key.to_vec()) });
                Ok(ControlFlow::Break(()))
            })?;
            if found.next.is_some() {
                break;
            }
        }
        Ok(found)
    }

    /// Finds up to `limit` events of a user that have expired, by themselves or with their visitor.
    fn scan_user(&self, user_id: &UserId, limit: usize) -> Result<ScannedHistory> {
        if self.shard.has_merge_target(self.view, user_id)? {
            return self.scan_events(user_id, limit, &|event| is_past_retention(self.pass, event));
        }
        let history = self.scan_events(user_id, limit, &|event| is_expired(self.pass, event))?;
        if history.has_more_expired || history.keeps_visitor || !self.is_unattached_visitor(user_id)? {
            return Ok(history);
        }
        self.scan_events(user_id, limit, &|_| true)
    }

    fn scan_events(
        &self,
        user_id: &UserId,
        limit: usize,
        should_delete: &dyn Fn(&EventRecord<'_>) -> bool,
    ) -> Result<ScannedHistory> {
        let mut history = ScannedHistory::default();
        self.shard.events(user_id).scan(self.view, |event| {
            history.event_count += 1;
            history.keeps_visitor = history.keeps_visitor || keeps_visitor(self.pass, event);
            if should_delete(event) {
                if history.expired.len() == limit {
                    history.has_more_expired = true;
                    return Ok(ControlFlow::Break(()));
                }
                history.expired.push(check_stored_id(EventId::new(event.event_id))?);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(history)
    }

    fn is_unattached_visitor(&self, user_id: &UserId) -> Result<bool> {
        Ok((self.is_anonymous)(user_id) && self.shard.is_unattached(self.view, user_id)?)
    }

    fn becomes_empty(&self, user_id: &UserId, history: &ScannedHistory) -> Result<bool> {
        Ok(self.pass.automatic.is_some()
            && (history.event_count > 0 || !self.is_importing)
            && history.expired.len() == history.event_count
            && self.shard.has_nothing_but_events(self.view, user_id)?)
    }
}

fn is_past_retention(pass: &ExpiryPass, event: &EventRecord<'_>) -> bool {
    pass.retention.is_expired(event.event_type, event.timestamp_ms, pass.started_ms)
}

/// Returns true if `pass` deletes the event, even if its user stays.
fn is_expired(pass: &ExpiryPass, event: &EventRecord<'_>) -> bool {
    let Some(expiry) = &pass.automatic else { return is_past_retention(pass, event) };
    is_past_retention(pass, event)
        || (expiry.is_old_impression(event.event_type, event.timestamp_ms, pass.started_ms) && !has_import(event))
}

/// Returns true if `pass` spares the history of an anonymous visitor who has this event.
fn keeps_visitor(pass: &ExpiryPass, event: &EventRecord<'_>) -> bool {
    let Some(expiry) = &pass.automatic else { return true };
    expiry.keeps_visitor(event.event_type, event.timestamp_ms, pass.started_ms) || has_import(event)
}

/// Returns true if any event of the record was imported.
fn has_import(record: &EventRecord<'_>) -> bool {
    match &record.kind {
        EventKind::Impressions(impressions) => impressions.iter().any(|seen| seen.import.is_some()),
        _ => record.import.is_some(),
    }
}

impl UserShard {
    /// Deletes expired events and stores the progress of their pass. Unlike other writes, retention periods also apply
    /// to a visitor who is being merged.
    pub(crate) fn expire_events(
        &self,
        tx: &mut Transaction<'_>,
        events: Vec<(UserId, Vec<EventId>)>,
        empty_users: Vec<UserId>,
        progress: &ExpiryProgress,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut deleted_count = 0;
        let mut users_changed = Vec::new();
        for (user_id, event_ids) in events {
            let may_delete_all = self.is_automatic_expiry_valid(tx, &user_id, &event_ids, &progress.pass)?;
            // Since the scan, a newer event may have been stored under the same id.
            let should_delete = |event: &EventRecord<'_>| may_delete_all || is_past_retention(&progress.pass, event);
            let ids = event_ids.iter().map(EventId::as_str).collect();
            deleted_count += self.events(&user_id).remove(tx, ids, should_delete)?;
            self.forget_replaced(tx, &user_id, &|event| is_past_retention(&progress.pass, &event.into()))?;
            users_changed.push(user_id);
        }
        for user_id in empty_users {
            if self.has_nothing_but_events(tx, &user_id)? && self.events(&user_id).is_empty(tx)? {
                tx.delete(self.key(RecordKind::User, &user_id));
                self.forget_replaced(tx, &user_id, &|_| true)?;
                users_changed.push(user_id);
            }
        }
        users_changed.sort();
        users_changed.dedup();
        tx.put(key::expiry_progress(), encode(progress));
        Ok((UserOutcome::Deleted(deleted_count), ApplyEffects { users_changed, ..ApplyEffects::default() }))
    }

    /// Returns true if an automatic pass would still delete all of these events, whose results are kept as a whole.
    /// Only the leader could tell whether the user is anonymous, because that needs the data key.
    fn is_automatic_expiry_valid(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        event_ids: &[EventId],
        pass: &ExpiryPass,
    ) -> Result<bool> {
        if pass.automatic.is_none() || self.has_merge_target(view, user_id)? {
            return Ok(false);
        }
        let mut are_all_expired = true;
        self.events(user_id).for_each_with_id(view, event_ids.iter().map(EventId::as_str).collect(), |event| {
            are_all_expired &= is_expired(pass, event);
            Ok(())
        })?;
        Ok(are_all_expired || (self.is_unattached(view, user_id)? && !self.has_kept_history(view, user_id, pass)?))
    }

    fn has_kept_history(&self, view: &dyn StateView, user_id: &UserId, pass: &ExpiryPass) -> Result<bool> {
        let mut is_kept = false;
        self.events(user_id).scan(view, |event| {
            is_kept |= keeps_visitor(pass, event);
            Ok(if is_kept { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(is_kept)
    }

    /// The automatic expiry spares such a visitor, because no results would be kept for their events.
    fn has_merge_target(&self, view: &dyn StateView, user_id: &UserId) -> Result<bool> {
        Ok(self.user_record(view, user_id)?.is_some_and(|user| user.merge_target.is_some()))
    }

    /// Returns true for a user who is part of no merge and of no experiment that is still counted.
    fn is_unattached(&self, view: &dyn StateView, user_id: &UserId) -> Result<bool> {
        let user = self.user_record(view, user_id)?.unwrap_or_default();
        let is_merged = user.merge_target.is_some() || !user.visitors.is_empty();
        Ok(!is_merged && self.enrollments(view, user_id)?.is_empty())
    }

    /// Returns true if the user is known, and has no attribute, choice, link, mark or record other than events.
    fn has_nothing_but_events(&self, view: &dyn StateView, user_id: &UserId) -> Result<bool> {
        let Some(user) = self.user_record(view, user_id)? else { return Ok(false) };
        // The usage only describes the events.
        let plain_user = UserRecord { browser_usage: user.browser_usage, ..UserRecord::default() };
        Ok(user == plain_user
            && !self.has_blocks_lists_or_vectors(view, user_id)?
            && self.enrollments(view, user_id)?.is_empty())
    }
}

//! A user shard's part of purges: the number of the latest purge, whether the next one has anything to
//! remove, the receipts of erasures, and the events that a leader keeps out of the log.

use crate::layout::key;
use crate::layout::record::{UserRecord, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::append_command::{AppendedEvent, with_appended_events};
use crate::users::enrollments::FULL_CONSENT;
use crate::users::erasure::UserErasures;
use crate::users::state_machine::UserShard;
use docent_types::append::AppendPolicy;
use docent_types::codec::FieldSince35;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::packed_impressions::packed_record_id;
use docent_types::purge::{ReceiptId, ReceiptRecord};
use docent_types::{Result, UserId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Everything that a user shard stores about purges. The children of a split inherit it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecord {
    /// The number of the latest purge that has marked this shard's log.
    pub marked: u64,
    /// The number of the first purge that covers every command that may have deleted, replaced or rejected data. It is
    /// 0 if the shard has only ever accepted events.
    pub needed: u64,
    /// The same for the commands that [`only_expires_data`] selects. While it is `None`, they count in `needed`.
    #[serde(with = "FieldSince35::<3>")]
    pub needed_for_expiry: Option<u64>,
}

/// Reads a shard's purge record.
///
/// # Errors
/// Fails if the store cannot be read or the record is corrupt.
pub fn read_purge_record(view: &dyn StateView) -> Result<PurgeRecord> {
    match view.get(&key::purge_record())? {
        Some(bytes) => decode("purge record", &bytes),
        None => Ok(PurgeRecord::default()),
    }
}

/// Reads the receipt of an erasure, if this shard or one of its ancestors stored it.
///
/// # Errors
/// Fails if the store cannot be read or the record is corrupt.
pub fn read_receipt(view: &dyn StateView, id: ReceiptId) -> Result<Option<ReceiptRecord>> {
    view.get(&key::receipt(id))?.map(|bytes| decode("receipt of an erasure", &bytes)).transpose()
}

pub(crate) fn mark_purge(tx: &mut Transaction<'_>, number: u64, tracks_expiry: bool) -> Result<()> {
    let record = read_purge_record(tx)?;
    if number > record.marked {
        let needed_for_expiry = record.needed_for_expiry.or(tracks_expiry.then_some(0));
        tx.put(key::purge_record(), encode(&PurgeRecord { marked: number, needed_for_expiry, ..record }));
    }
    Ok(())
}

/// Stores a receipt, unless an earlier copy of the command has done so.
pub(crate) fn store_receipt(tx: &mut Transaction<'_>, id: ReceiptId, erased_ms: i64) -> Result<()> {
    if read_receipt(tx, id)?.is_none() {
        let purge = read_purge_record(tx)?.marked + 1;
        tx.put(key::receipt(id), encode(&ReceiptRecord { erased_ms, purge }));
    }
    Ok(())
}

/// Returns true if the command may delete or replace data. Only the commands that certainly do not are listed, so that
/// a new kind of command is purged by default.
pub fn may_remove_data(command: &UserCommand) -> bool {
    // Such an append records by itself whether it has replaced anything.
    if matches!(command.innermost(), UserCommand::AppendEvents { .. } | UserCommand::WriteOrders(_)) {
        return false;
    }
    if let UserCommand::ExpireEvents { events, empty_users, .. } = command {
        return !events.is_empty() || !empty_users.is_empty();
    }
    !matches!(
        command,
        UserCommand::Append { .. }
            | UserCommand::FoldEvents(_)
            | UserCommand::Digest
            | UserCommand::MarkPurge { .. }
            | UserCommand::StoreReceipt { .. }
            | UserCommand::CountServedLists(_)
            | UserCommand::RegisterOrders(_)
            // A child copies its parent's purge record, and a restore is recorded when it completes.
            | UserCommand::Split(_)
            | UserCommand::RestoreErasureList { .. }
            | UserCommand::Restore(_)
    )
}

/// Records that the next purge has work in this shard, if a command may have left data in the replicas' files that is
/// not part of the state. `may_remove_data` is the result of [`may_remove_data`] for that command.
///
/// # Errors
/// Fails if the store cannot be read or the record is corrupt.
pub fn record_removal(tx: &mut Transaction<'_>, may_remove_data: bool, outcome: &UserOutcome) -> Result<()> {
    let is_purge_needed = match outcome {
        UserOutcome::NotServing => false,
        // A rejected event is in the log although it is not in the state.
        UserOutcome::Superseded | UserOutcome::LinksEnded(_) => true,
        UserOutcome::Events(outcomes) if !may_remove_data => {
            outcomes.iter().any(|outcome| !matches!(outcome, EventOutcome::Accepted | EventOutcome::Duplicate))
        }
        _ => may_remove_data,
    };
    if is_purge_needed {
        let record = read_purge_record(tx)?;
        if record.needed <= record.marked {
            tx.put(key::purge_record(), encode(&PurgeRecord { needed: record.marked + 1, ..record }));
        }
    }
    Ok(())
}

/// Returns true if the command may remove data, but only for its age. Nobody has asked for that, so not every purge
/// rewrites the store for it.
pub fn only_expires_data(command: &UserCommand) -> bool {
    match command {
        UserCommand::KeepResults { command, .. } => matches!(**command, UserCommand::ExpireEvents { .. }),
        UserCommand::ExpireEvents { .. } => may_remove_data(command),
        UserCommand::StoreRecommendations { .. }
        | UserCommand::ExpireRecommendations { .. }
        | UserCommand::Enroll { .. }
        | UserCommand::RemoveEnrollments { .. } => true,
        _ => false,
    }
}

/// Like [`record_removal`], for a command that [`only_expires_data`] selects.
pub fn record_expiry(tx: &mut Transaction<'_>, outcome: &UserOutcome) -> Result<()> {
    let record = read_purge_record(tx)?;
    let Some(needed) = record.needed_for_expiry else { return record_removal(tx, true, outcome) };
    if needed <= record.marked && *outcome != UserOutcome::NotServing {
        tx.put(key::purge_record(), encode(&PurgeRecord { needed_for_expiry: Some(record.marked + 1), ..record }));
    }
    Ok(())
}

/// Returns the form in which an outcome is remembered for retries, or `None` if it need not be. Remembered outcomes
/// outlive an erasure, so they must hold no ids.
pub(crate) fn outcome_without_ids(outcome: &UserOutcome) -> Option<UserOutcome> {
    match outcome {
        // A repeated page of a merge changes nothing, and returns the current progress.
        UserOutcome::Copied(_) => None,
        UserOutcome::Events(outcomes) => {
            // A gateway that is told of a pending merge looks up the account by itself.
            let without_links = outcomes.iter().map(|outcome| match outcome {
                EventOutcome::Alias(_) => EventOutcome::MergePending,
                other => other.clone(),
            });
            Some(UserOutcome::Events(without_links.collect()))
        }
        UserOutcome::Orders(outcomes) => {
            let mut outcomes = outcomes.clone();
            for outcome in outcomes.iter_mut().flat_map(|order| order.refusal.iter_mut().chain(&mut order.events)) {
                if matches!(outcome, EventOutcome::Alias(_)) {
                    *outcome = EventOutcome::MergePending;
                }
            }
            Some(UserOutcome::Orders(outcomes))
        }
        other => Some(other.clone()),
    }
}

/// What decides whether the events of one user are rejected.
struct UserRestrictions {
    erasures: UserErasures,
    record: UserRecord,
    /// Whether the user has opted out of collection, now or earlier.
    has_opted_out: bool,
}

impl UserShard {
    /// Records that a list or an enrollment is in the log although it was not stored. If its user was erased or has
    /// opted out, the next purge must remove it.
    pub(crate) fn record_unstored_write(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<()> {
        if read_purge_record(tx)?.needed_for_expiry.is_none() {
            return Ok(());
        }
        let is_restricted = self.record_or_initial(tx, user_id)?.consent != FULL_CONSENT
            || self.erasures(tx, user_id)?.latest_ms().is_some();
        record_removal(tx, is_restricted, &UserOutcome::Done)
    }

    /// Returns the events that an append would reject because of an erasure, a deletion or an opt-out, by their index
    /// in the append. The leader drops them, so that they reach no replica's log.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn rejected_events(
        &self,
        view: &dyn StateView,
        command: &UserCommand,
    ) -> Result<BTreeMap<usize, EventOutcome>> {
        // A shard that has only ever accepted events has no erasures and no opt-outs.
        if read_purge_record(view)?.needed == 0 {
            return Ok(BTreeMap::new());
        }
        if let UserCommand::WriteOrders(orders) = command.innermost() {
            return self.refused_orders(view, orders);
        }
        let rejected = with_appended_events(command.innermost(), |events, policy| self.reject(view, &events, policy))?;
        Ok(rejected.unwrap_or_default())
    }

    fn reject(
        &self,
        view: &dyn StateView,
        events: &[AppendedEvent<'_>],
        policy: AppendPolicy,
    ) -> Result<BTreeMap<usize, EventOutcome>> {
        let mut rejected = BTreeMap::new();
        // An export has its own rules about consent, and its events were no rows.
        if policy == AppendPolicy::FromExport {
            return Ok(rejected);
        }
        let mut users: BTreeMap<&UserId, UserRestrictions> = BTreeMap::new();
        for (index, event) in events.iter().enumerate() {
            let user = match users.entry(event.user_id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.restrictions(view, event.user_id)?),
            };
            let record = &event.record;
            let is_stored = || self.events(event.user_id).contains(view, record.event_id);
            // Unlike the state machine, the leader may reject an undated row in any command.
            if user.erasures.covers(record.event_id, record.source_time_ms())
                || self.repeats_deleted_event(&user.record.deleted_events, record, event.dating)
                || (self.matches_deleted_row(&user.record, event) && !is_stored()?)
            {
                rejected.insert(index, EventOutcome::Erased);
            } else if user.has_opted_out
                && user.record.refuses_event(event)
                // An event that was stored before the opt-out is a duplicate, which the state machine reports.
                // A list may have new impressions under a stored id.
                && (packed_record_id(record.event_id).is_some() || !is_stored()?)
            {
                rejected.insert(index, EventOutcome::NotCollected);
            }
        }
        Ok(rejected)
    }

    fn restrictions(&self, view: &dyn StateView, user_id: &UserId) -> Result<UserRestrictions> {
        let stored = self.user_record(view, user_id)?;
        let erasures = match &stored {
            Some(user) if !user.was_erased => UserErasures::default(),
            _ => self.erasures(view, user_id)?,
        };
        let user: UserRecord = stored.unwrap_or_else(|| erasures.initial_record());
        // The consent of an alias is that of its account, which another shard knows.
        let has_opted_out = (!user.consent.collect || !user.opt_out_periods.is_empty()) && user.merge_target.is_none();
        Ok(UserRestrictions { erasures, record: user, has_opted_out })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InMemoryView;
    use docent_placement::SlotHasher;
    use docent_types::event::Event;
    use docent_types::experiment::{Enrollment, ExperimentId};
    use docent_types::legacy::reserved_keys::{ORDERED_MS_KEY, REVISION_KEY};
    use docent_types::user::Consent;
    use docent_types::{EventId, ItemId};

    fn shard() -> UserShard {
        UserShard::new(SlotHasher::new(&[1; 16]))
    }

    fn apply(tx: &mut Transaction<'_>, command: UserCommand) -> UserOutcome {
        let may_remove = may_remove_data(&command);
        let is_expiry = only_expires_data(&command);
        let (outcome, _) = shard().apply(tx, 1, command).unwrap();
        if is_expiry {
            record_expiry(tx, &outcome).unwrap();
        } else {
            record_removal(tx, may_remove, &outcome).unwrap();
        }
        outcome
    }

    fn event(user: &str, id: &str) -> Event {
        Event {
            event_id: EventId::new(id).unwrap(),
            user_id: UserId::new(user).unwrap(),
            item_id: ItemId::new("lamp").unwrap(),
            event_type: "view".into(),
            value: None,
            timestamp_ms: 5,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: BTreeMap::new(),
            import: None,
            origin: Default::default(),
            kind: Default::default(),
        }
    }

    fn append(events: Vec<Event>) -> UserCommand {
        UserCommand::append(&events, AppendPolicy::Keep)
    }

    fn erase(user: &str) -> UserCommand {
        UserCommand::DeleteUser { user_id: UserId::new(user).unwrap(), erased_ms: 10, max_valid_time_ms: None }
    }

    #[test]
    fn an_erasure_and_its_receipt_need_the_purge_after_the_last_mark() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        apply(&mut tx, append(vec![event("ann", "1")]));
        apply(&mut tx, UserCommand::MarkPurge { number: 3, tracks_expiry: false });
        apply(&mut tx, UserCommand::MarkPurge { number: 2, tracks_expiry: false });
        assert_eq!(read_purge_record(&tx).unwrap(), PurgeRecord { marked: 3, needed: 0, needed_for_expiry: None });

        let store = UserCommand::StoreReceipt { id: ReceiptId(9), erased_ms: 10 };
        apply(&mut tx, erase("ann"));
        apply(&mut tx, store.clone());
        apply(&mut tx, UserCommand::MarkPurge { number: 4, tracks_expiry: false });
        apply(&mut tx, store);
        assert_eq!(read_purge_record(&tx).unwrap(), PurgeRecord { marked: 4, needed: 4, needed_for_expiry: None });
        assert_eq!(read_receipt(&tx, ReceiptId(9)).unwrap().unwrap().purge, 4);

        apply(&mut tx, append(vec![event("ann", "1")]));
        assert_eq!(read_purge_record(&tx).unwrap().needed, 5, "a rejected event that reached the log needs a purge");
    }

    #[test]
    fn the_leader_rejects_the_same_events_as_the_state_machine() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        apply(&mut tx, append(vec![event("ann", "1"), event("ben", "1")]));
        apply(&mut tx, erase("ann"));
        let consent = Consent { collect: false, ..Consent::default() };
        let user_id = UserId::new("ben").unwrap();
        apply(&mut tx, UserCommand::SetConsent { user_id, consent, changed_ms: None });

        let events = vec![event("ann", "1"), event("ben", "1"), event("ben", "2"), event("eve", "1")];
        let rejected = shard().rejected_events(&tx, &append(events.clone())).unwrap();
        assert_eq!(rejected, [(0, EventOutcome::Erased), (2, EventOutcome::NotCollected)].into());
        let outcomes =
            [EventOutcome::Erased, EventOutcome::Duplicate, EventOutcome::NotCollected, EventOutcome::Accepted];
        assert_eq!(apply(&mut tx, append(events)), UserOutcome::Events(outcomes.into()));

        let context = [(REVISION_KEY.to_owned(), String::new()), (ORDERED_MS_KEY.to_owned(), "5".to_owned())].into();
        let mut cancelled_later = Event { timestamp_ms: 20, context, ..event("ann", "2") };
        cancelled_later.read_reserved_keys();
        assert_eq!(shard().rejected_events(&tx, &append(vec![cancelled_later])).unwrap().len(), 1);
    }

    #[test]
    fn expired_data_can_wait_after_the_upgrade_but_a_late_write_of_an_erased_user_cannot() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        let user_id = UserId::new("ann").unwrap();
        let expiry = UserCommand::ExpireRecommendations { user_ids: vec![user_id.clone()], before_ms: 5 };
        apply(&mut tx, expiry.clone());
        assert_eq!(read_purge_record(&tx).unwrap(), PurgeRecord { marked: 0, needed: 1, needed_for_expiry: None });

        apply(&mut tx, append(vec![event("ann", "1")]));
        apply(&mut tx, erase("ann"));
        apply(&mut tx, UserCommand::MarkPurge { number: 1, tracks_expiry: true });
        apply(&mut tx, expiry);
        assert_eq!(read_purge_record(&tx).unwrap(), PurgeRecord { marked: 1, needed: 1, needed_for_expiry: Some(2) });

        let enrollment = Enrollment { experiment: ExperimentId(1), arm: 0, enrolled_ms: 5, ..Default::default() };
        apply(&mut tx, UserCommand::Enroll { user_id, enrollment });
        assert_eq!(read_purge_record(&tx).unwrap().needed, 2);
    }
}

//! Finds and deletes the events that have outlived their retention period.
//!
//! There is no index by time, which every append would have to maintain. The leader scans the events in bounded steps,
//! and proposes the ids of the expired ones, so followers do not scan.

use crate::ApplyEffects;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{self, EventRecord, UserRecord, check_stored_id, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::command::UserOutcome;
use docent_types::retention::{ExpiryPass, ExpiryProgress};
use docent_types::{EventId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

/// The most events that one step reads.
const MAX_SCANNED_EVENTS: usize = 50_000;
/// The most events that one step deletes. The longest ids take about 1.5 MB of its log entry, which also has the
/// events' contributions to the results.
const MAX_DELETED_EVENTS: usize = 1_000;

/// The position at which a scan for expired events continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryCursor {
    /// The first slot that has not been scanned completely.
    pub slot: u16,
    /// The first key that has not been read, if the slot has been begun.
    next_key: Option<Vec<u8>>,
}

impl ExpiryCursor {
    /// Returns the position at the start of `slot`.
    pub fn at_slot(slot: u16) -> ExpiryCursor {
        ExpiryCursor { slot, next_key: None }
    }
}

/// The result of one step of a scan.
#[derive(Debug)]
pub struct ExpiredEvents {
    /// The ids of the expired events, by user.
    pub events: Vec<(UserId, Vec<EventId>)>,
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

/// Scans a bounded number of the events in `slots`, starting at `from`, and returns those that `pass` deletes.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn find_expired_events(
    view: &dyn StateView,
    slots: SlotRange,
    pass: &ExpiryPass,
    mut from: ExpiryCursor,
) -> Result<ExpiredEvents> {
    let mut found = ExpiredEvents { events: Vec::new(), next: None };
    let mut scanned_count = 0;
    let mut expired_count = 0;
    for slot in from.slot.max(slots.first)..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::Event);
        let start = from.next_key.take().unwrap_or_else(|| prefix.clone());
        view.scan(&start, key::successor(&prefix).as_deref(), &mut |event_key, value| {
            if scanned_count == MAX_SCANNED_EVENTS || expired_count == MAX_DELETED_EVENTS {
                found.next = Some(ExpiryCursor { slot, next_key: Some(event_key.to_vec()) });
                return Ok(ControlFlow::Break(()));
            }
            scanned_count += 1;
            let event: EventRecord<'_> = decode("event", value)?;
            if pass.deletes(event.event_type, event.timestamp_ms) {
                expired_count += 1;
                found.push(&event_key[prefix.len()..])?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if found.next.is_some() {
            break;
        }
    }
    Ok(found)
}

impl ExpiredEvents {
    /// Adds the event whose key ends with `key_suffix`, which holds its user id and its event id.
    fn push(&mut self, key_suffix: &[u8]) -> Result<()> {
        let (user_id, event_id) = key::split_id(key_suffix)?;
        let event_id = check_stored_id(EventId::new(record::decode_event_id(event_id)?))?;
        match self.events.last_mut() {
            Some((last_user, event_ids)) if last_user.as_str() == user_id => event_ids.push(event_id),
            _ => self.events.push((check_stored_id(UserId::new(user_id))?, vec![event_id])),
        }
        Ok(())
    }
}

impl UserShard {
    /// Deletes expired events and stores the progress of their pass. Unlike other writes, this also applies to a
    /// visitor who is being merged.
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
            let prefix = self.key(RecordKind::Event, &user_id);
            for event_id in &event_ids {
                let event_key = key::event(&prefix, event_id);
                let Some(bytes) = tx.get(&event_key)? else { continue };
                // Since the scan, a newer event may have been stored under the same id.
                let event: EventRecord<'_> = decode("event", &bytes)?;
                if progress.pass.deletes(event.event_type, event.timestamp_ms) {
                    tx.delete(event_key);
                    deleted_count += 1;
                }
            }
            users_changed.push(user_id);
        }
        for user_id in empty_users {
            if self.has_nothing_but_events(tx, &user_id)? && !self.has_stored_events(tx, &user_id)? {
                tx.delete(self.key(RecordKind::User, &user_id));
                users_changed.push(user_id);
            }
        }
        users_changed.sort();
        users_changed.dedup();
        tx.put(key::expiry_progress(), encode(progress));
        Ok((UserOutcome::Deleted(deleted_count), ApplyEffects { users_changed, ..ApplyEffects::default() }))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InMemoryView;
    use crate::layout::event_view::UserCommandView;
    use crate::users::purge;
    use docent_placement::SlotHasher;
    use docent_types::command::{EventSelector, UserCommand};
    use docent_types::event::Event;
    use docent_types::retention::EventRetention;
    use docent_types::user::Consent;
    use docent_types::{ItemId, SLOTS};

    const ALL_SLOTS: SlotRange = SlotRange { first: 0, end: SLOTS };
    const NOW_MS: i64 = 1_000_000_000;

    fn shard() -> UserShard {
        UserShard::new(SlotHasher::new(&[1; 16]))
    }

    fn ann() -> UserId {
        UserId::new("ann").unwrap()
    }

    fn event(id: &str, event_type: &str, timestamp_ms: i64) -> Event {
        Event {
            event_id: EventId::new(id).unwrap(),
            user_id: ann(),
            item_id: ItemId::new("lamp").unwrap(),
            event_type: event_type.into(),
            value: None,
            timestamp_ms,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: Default::default(),
            import: None,
        }
    }

    fn append_command(event: Event) -> UserCommand {
        UserCommand::Append { events: vec![event], received_ms: 0 }
    }

    fn append(tx: &mut Transaction<'_>, id: &str, event_type: &str, timestamp_ms: i64) {
        shard().apply(tx, 1, append_command(event(id, event_type, timestamp_ms))).unwrap();
    }

    /// Returns a new pass that keeps views for one day.
    fn progress() -> ExpiryProgress {
        let retention = EventRetention { days_by_type: [("view".to_owned(), 1)].into(), default_days: None };
        ExpiryProgress::due(None, ExpiryPass { retention, started_ms: NOW_MS, schema_revision: 1, purge: 0 }).unwrap()
    }

    fn find(tx: &Transaction<'_>, from: ExpiryCursor) -> ExpiredEvents {
        find_expired_events(tx, ALL_SLOTS, &progress().pass, from).unwrap()
    }

    fn expire(events: Vec<(UserId, Vec<EventId>)>) -> UserCommand {
        UserCommand::ExpireEvents { events, progress: progress(), empty_users: Vec::new() }
    }

    #[test]
    fn bounded_steps_delete_exactly_the_expired_events() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        for number in 0..=MAX_DELETED_EVENTS {
            append(&mut tx, &format!("old-{number}"), "view", 5);
        }
        append(&mut tx, "recent", "view", NOW_MS - 5);
        append(&mut tx, "purchase", "purchase", 5);

        let mut outcomes = Vec::new();
        let mut cursor = Some(ExpiryCursor::at_slot(0));
        while let Some(from) = cursor {
            let found = find(&tx, from);
            cursor = found.next;
            let (outcome, effects) = shard().apply(&mut tx, 2, expire(found.events)).unwrap();
            assert_eq!(effects.users_changed, [ann()]);
            outcomes.push(outcome);
        }
        assert_eq!(outcomes, [UserOutcome::Deleted(MAX_DELETED_EVENTS as u64), UserOutcome::Deleted(1)]);
        assert_eq!(shard().user(&tx, &ann()).unwrap().unwrap().events, 2);
        assert_eq!(read_expiry_progress(&tx).unwrap(), Some(progress()));
    }

    #[test]
    fn an_event_that_took_the_id_of_an_expired_one_stays() {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        append(&mut tx, "1", "view", 5);
        let found = find(&tx, ExpiryCursor::at_slot(0));
        let events = EventSelector::Ids(found.events[0].1.clone());
        shard().apply(&mut tx, 2, UserCommand::DeleteEvents { reason: None, user_id: ann(), events }).unwrap();
        append(&mut tx, "1", "view", NOW_MS);
        assert_eq!(shard().apply(&mut tx, 3, expire(found.events)).unwrap().0, UserOutcome::Deleted(0));
    }

    #[test]
    fn only_a_step_that_names_events_needs_a_purge() {
        assert!(!purge::may_remove_data(&UserCommandView::from(expire(Vec::new()))));
        let events = vec![(ann(), vec![EventId::new("1").unwrap()])];
        assert!(purge::may_remove_data(&UserCommandView::from(expire(events))));
    }

    #[test]
    fn an_empty_user_is_removed_unless_something_has_arrived_since_the_scan() {
        let consent = Consent { train: false, ..Consent::default() };
        let arrivals = [
            (UserCommand::Digest, false),
            (append_command(event("2", "view", NOW_MS)), true),
            (UserCommand::SetConsent { user_id: ann(), consent }, true),
            (UserCommand::SetBlocks { user_id: ann(), blocks: vec![ItemId::new("lamp").unwrap()] }, true),
        ];
        for (arrival, is_kept) in arrivals {
            let view = InMemoryView::default();
            let mut tx = Transaction::new(&view);
            append(&mut tx, "1", "view", 5);
            let events = find(&tx, ExpiryCursor::at_slot(0)).events;
            shard().apply(&mut tx, 2, arrival.clone()).unwrap();
            let expiry = UserCommand::ExpireEvents { events, progress: progress(), empty_users: vec![ann()] };
            shard().apply(&mut tx, 3, expiry).unwrap();
            assert_eq!(shard().user_record(&tx, &ann()).unwrap().is_some(), is_kept, "{arrival:?}");
        }
    }
}

//! Reads one page of a shard's items or users, in the order that [`docent_types::listing`] defines.

use crate::events::{Scanned, scan_with_events};
use crate::items::state_machine::to_item_state;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{UserRecord, check_stored_id, decode};
use crate::state::view::StateView;
use crate::users::state_machine::UserShard;
use docent_types::event_record::EventRecord;
use docent_types::item::ItemState;
use docent_types::listing::{
    ListPosition, MAX_SAMPLED_EVENTS_PER_USER, PageBudget, SampledEvent, ShardPage, UserEventSample,
};
use docent_types::user::User;
use docent_types::{Keyspace, Result, Slot, UserId};
use std::ops::ControlFlow;

/// After this many consecutive records of other kinds, a scan seeks past the rest of them. A seek costs about as much
/// as reading so many records, so neither many small slots nor a slot with many events makes a page slow.
const MAX_SKIPPED_RECORDS: usize = 128;

/// A page of users ends early after this many aliases and events have been read, so that it is sent within the deadline
/// even if the users have very long histories.
const MAX_USER_RECORDS_READ: u64 = 100_000;

/// The part of a listing that one shard is asked for.
#[derive(Clone, Copy, Debug)]
pub struct ListScope<'a> {
    pub from: &'a ListPosition,
    /// One past the shard's last slot.
    pub end_slot: u16,
    pub budget: PageBudget,
}

/// Returns a page of items, including stubs and items that are taken down. Their `events` counts are zero.
pub fn list_items(view: &dyn StateView, scope: ListScope<'_>) -> Result<ShardPage<ItemState>> {
    let mut budget = scope.budget;
    let mut items = Vec::new();
    let stopped_at = scan_records(view, scope, RecordKind::Item, &mut |_, value| {
        if budget.is_exhausted() {
            return Ok(ControlFlow::Break(()));
        }
        let item = to_item_state(decode("item", value)?);
        budget.charge(&item);
        items.push(item);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(shard_page(items, stopped_at, scope.end_slot))
}

/// Returns a page of users. Aliases are left out, because their accounts hold their data and name them in `merged`.
pub fn list_users(shard: &UserShard, view: &dyn StateView, scope: ListScope<'_>) -> Result<ShardPage<User>> {
    let mut budget = scope.budget;
    let mut users = Vec::new();
    let mut records_read = 0;
    let stopped_at = scan_records(view, scope, RecordKind::User, &mut |id, value| {
        if records_read >= MAX_USER_RECORDS_READ {
            return Ok(ControlFlow::Break(()));
        }
        records_read += 1;
        let record: UserRecord = decode("user", value)?;
        if record.merged_into().is_some() {
            return Ok(ControlFlow::Continue(()));
        }
        if budget.is_exhausted() {
            return Ok(ControlFlow::Break(()));
        }
        if let Some(user) = shard.user(view, &check_stored_id(UserId::new(id))?)? {
            records_read += user.events;
            budget.charge(&user);
            users.push(user);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(shard_page(users, stopped_at, scope.end_slot))
}

/// Returns a page of the users who have events, each with some of them. A page may end in the middle of a user's
/// events, so unlike other listings this one cannot be continued.
pub fn sample_events(view: &dyn StateView, scope: ListScope<'_>) -> Result<ShardPage<UserEventSample>> {
    let mut budget = scope.budget;
    let mut users: Vec<UserEventSample> = Vec::new();
    let mut records_read = 0;
    let mut stopped_at = None;
    let ListPosition { slot, first_id } = scope.from;
    let from = key::append_id(key::prefix(*slot, RecordKind::Event), first_id);
    let to = key::slot_start(Keyspace::Users, scope.end_slot);
    scan_with_events(view, &from, Some(&to), &mut |scanned| {
        let Scanned::Events(run) = scanned else { return Ok(ControlFlow::Continue(())) };
        if run.is_first {
            if let Some(previous) = users.last() {
                budget.charge(previous);
            }
            if !budget.is_exhausted() {
                users.push(UserEventSample::default());
            }
        }
        if let Some(user) = users.last_mut().filter(|_| !budget.is_exhausted()) {
            for record in run.records {
                record.for_each_event(|event| {
                    add_to_sample(user, event);
                    Ok(())
                })?;
                records_read += record.event_count() as u64;
            }
            if records_read < MAX_USER_RECORDS_READ {
                return Ok(ControlFlow::Continue(()));
            }
        }
        stopped_at = Some(ListPosition { slot: run.user_key()?.slot, first_id: run.user_id()?.into() });
        Ok(ControlFlow::Break(()))
    })?;
    Ok(shard_page(users, stopped_at, scope.end_slot))
}

fn add_to_sample(user: &mut UserEventSample, event: &EventRecord<'_>) {
    user.event_count += 1;
    if user.events.len() < MAX_SAMPLED_EVENTS_PER_USER {
        let EventRecord { item_id, event_type, value, timestamp_ms, .. } = *event;
        let event_type = event_type.to_owned();
        user.events.push(SampledEvent { item_id: item_id.to_owned(), event_type, value, timestamp_ms });
    }
}

pub fn shard_page<T>(entries: Vec<T>, stopped_at: Option<ListPosition>, end_slot: u16) -> ShardPage<T> {
    match stopped_at {
        Some(next) => ShardPage { entries, next, is_full: true },
        None => ShardPage { entries, next: ListPosition::start_of_slot(end_slot), is_full: false },
    }
}

/// Called with the id and the value of a record.
type RecordVisitor<'v> = &'v mut dyn FnMut(&str, &[u8]) -> Result<ControlFlow<()>>;

/// Visits the records of one kind in `scope`. Returns the position of the record at which `visit` stopped the scan, or
/// `None` if it reached the end of the shard.
pub fn scan_records(
    view: &dyn StateView,
    scope: ListScope<'_>,
    kind: RecordKind,
    visit: RecordVisitor<'_>,
) -> Result<Option<ListPosition>> {
    let ListScope { from, end_slot, .. } = scope;
    let end_key = key::slot_start(kind.keyspace(), end_slot);
    let mut seek_key = Some(key::append_id(key::prefix(from.slot, kind), &from.first_id));
    let mut stopped_at = None;
    while let Some(start_key) = seek_key.take()
        && start_key < end_key
    {
        let mut skipped_records = 0;
        view.scan(&start_key, Some(&end_key), &mut |record_key, value| {
            let Some(parsed) = key::parse(record_key) else { return Ok(ControlFlow::Continue(())) };
            if parsed.kind == kind {
                skipped_records = 0;
                let (id, _) = key::split_id(parsed.suffix)?;
                let flow = visit(&id, value)?;
                if flow.is_break() {
                    stopped_at = Some(ListPosition { slot: parsed.slot, first_id: id.into_owned() });
                }
                return Ok(flow);
            }

            skipped_records += 1;
            if skipped_records < MAX_SKIPPED_RECORDS {
                return Ok(ControlFlow::Continue(()));
            }
            // Records of other kinds may come before the wanted ones in the same slot.
            let wanted_prefix = key::prefix(parsed.slot, kind);
            if record_key < wanted_prefix.as_slice() {
                seek_key = Some(wanted_prefix);
            } else {
                seek_key = Some(key::prefix(Slot(parsed.slot.0 + 1), kind));
            }
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(stopped_at)
}

//! Reads users and pages of events as they are stored, for exports and for the API.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{self, EventRecord, EventSequence, UserRecord, check_stored_id, decode};
use crate::state::view::StateView;
use crate::users::state_machine::UserShard;
use docent_types::codec::encoded_len;
use docent_types::event::Event;
use docent_types::packed_impressions::packed_record_id;
use docent_types::user::Consent;
use docent_types::{EventId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

/// An event with its position in the shard's log.
#[derive(Clone, Debug, PartialEq)]
pub struct SequencedEvent {
    /// Orders the events of a shard by arrival.
    pub sequence: EventSequence,
    pub event: Event,
}

/// The position at which an export resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportCursor {
    slot: u16,
    /// The last key of the previous page.
    last_key: Vec<u8>,
}

/// A page of an export.
#[derive(Clone, Debug, PartialEq)]
pub struct EventPage {
    /// Sorted by slot, user id and event id.
    pub events: Vec<SequencedEvent>,
    /// Where the next page starts; `None` on the last page.
    pub next: Option<ExportCursor>,
}

impl UserShard {
    /// Returns a page of a user's events in order of event id, starting after `after`, and the cursor for the next page
    /// (`None` on the last). The page has at most `max_events` events and about `max_bytes` stored bytes.
    pub fn events_after(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        after: Option<&EventId>,
        (max_events, max_bytes): (usize, usize),
    ) -> Result<(Vec<Event>, Option<EventId>)> {
        let prefix = self.key(RecordKind::Event, user_id);
        // The previous page may have ended within a packed record.
        let from = match after.map(EventId::as_str) {
            Some(event_id) => key::event_from_text(&prefix, packed_record_id(event_id).unwrap_or(event_id)),
            None => prefix.clone(),
        };
        let mut events: Vec<Event> = Vec::new();
        let mut page_bytes = 0;
        let mut is_full = false;
        view.scan(&from, key::successor(&prefix).as_deref(), &mut |key, value| {
            decode_events(user_id, &key[prefix.len()..], value, |SequencedEvent { event, .. }, event_bytes| {
                if after.is_some_and(|after| event.event_id <= *after) {
                    return;
                }
                is_full = events.len() >= max_events || page_bytes >= max_bytes;
                if !is_full {
                    page_bytes += key.len() + event_bytes;
                    events.push(event);
                }
            })?;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let next = if is_full { events.last().map(|event| event.event_id.clone()) } else { None };
        Ok((events, next))
    }

    /// Returns all stored events of a user in order of arrival.
    pub fn user_events(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<SequencedEvent>> {
        let prefix = self.key(RecordKind::Event, user_id);
        let mut events = Vec::new();
        view.scan_prefix(&prefix, &mut |key, value| {
            decode_events(user_id, &key[prefix.len()..], value, |event, _| events.push(event))?;
            Ok(ControlFlow::Continue(()))
        })?;
        events.sort_by_key(|event| event.sequence);
        Ok(events)
    }
}

/// Visits each user of `slots` with their consent, ordered by slot and then by id.
pub fn scan_users(
    view: &dyn StateView,
    slots: SlotRange,
    visit: &mut dyn FnMut(UserId, Consent) -> Result<ControlFlow<()>>,
) -> Result<()> {
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::User);
        let mut is_stopped = false;
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            let user_id = check_stored_id(UserId::new(user_id))?;
            let record: UserRecord = decode("user", value)?;
            let flow = visit(user_id, record.consent)?;
            is_stopped = flow.is_break();
            Ok(flow)
        })?;
        if is_stopped {
            break;
        }
    }
    Ok(())
}

/// Returns the page of the events in `slots` that follows `after`. A page has about `max_bytes` stored bytes, and at
/// least one event if any remain.
pub fn export_events(
    view: &dyn StateView,
    slots: SlotRange,
    after: Option<&ExportCursor>,
    max_bytes: usize,
) -> Result<EventPage> {
    let mut page = EventPage { events: Vec::new(), next: None };
    let mut page_bytes = 0;
    let first_slot = after.map_or(slots.first, |cursor| cursor.slot.max(slots.first));
    for slot in first_slot..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::Event);
        let from = match after {
            Some(cursor) if cursor.slot == slot => key::next_key(&cursor.last_key),
            _ => prefix.clone(),
        };
        let mut last_key = Vec::new();
        view.scan(&from, key::successor(&prefix).as_deref(), &mut |key, value| {
            let (user_id, event_id) = key::split_id(&key[prefix.len()..])?;
            decode_events(&check_stored_id(UserId::new(user_id))?, event_id, value, |event, event_bytes| {
                page.events.push(event);
                page_bytes += key.len() + event_bytes;
            })?;
            if page_bytes < max_bytes {
                return Ok(ControlFlow::Continue(()));
            }
            last_key = key.to_vec();
            Ok(ControlFlow::Break(()))
        })?;
        if !last_key.is_empty() {
            page.next = Some(ExportCursor { slot, last_key });
            break;
        }
    }
    Ok(page)
}

/// Visits the events of a record in order of their ids, each with the size that a record of its own would have.
fn decode_events(
    user_id: &UserId,
    record_id: &[u8],
    value: &[u8],
    mut visit: impl FnMut(SequencedEvent, usize),
) -> Result<()> {
    let stored: EventRecord<'_> = decode("event", value)?;
    stored.for_each_event_by_id(record::decode_event_id(record_id)?, |event_id, single| {
        let event = single.clone().into_event(user_id.clone(), check_stored_id(EventId::new(event_id))?)?;
        visit(SequencedEvent { sequence: single.sequence, event }, encoded_len(single));
        Ok(())
    })
}

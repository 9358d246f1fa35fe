//! Reads users and pages of events as they are stored, for exports and for the API.

use crate::events::fold_state::read_fold_state;
use crate::events::{
    EventScan, Scanned, scan_with_blocks, scan_with_events, split_event_key, stored_event_count, user_id_in_prefix,
};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{UserRecord, check_stored_id, decode};
use crate::state::view::StateView;
use crate::users::state_machine::UserShard;
use crate::writes::import_slots;
use docent_placement::impressions::for_each_event_by_id;
use docent_types::append::BlockBytes;
use docent_types::event::Event;
use docent_types::event_block::EventBlock;
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::legacy::reserved_keys::context_bytes;
use docent_types::packed_impressions::packed_record_id;
use docent_types::user::Consent;
use docent_types::{EventId, Keyspace, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

/// A page ends after so many events of other imports, so that it takes a bounded time.
const MAX_SKIPPED_EVENTS: usize = 100_000;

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

/// A page of an export, in blocks.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockPage {
    /// In the order of [`EventPage::events`]. A user may have several.
    pub blocks: Vec<(UserId, BlockBytes)>,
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
        // The previous page may have ended among the impressions of a list.
        let first_id = after.map(EventId::as_str).map_or("", |id| packed_record_id(id).unwrap_or(id));
        let mut events: Vec<Event> = Vec::new();
        let mut page_bytes = 0;
        let mut is_full = false;
        self.events(user_id).scan_from(view, first_id, &mut |record| {
            for_each_event_by_id(record, |event| {
                if after.is_some_and(|after| event.event_id <= after.as_str()) {
                    return Ok(());
                }
                is_full = events.len() >= max_events || page_bytes >= max_bytes;
                if !is_full {
                    page_bytes += exported_bytes(user_id, event);
                    events.push(event.to_event(user_id.clone())?);
                }
                Ok(())
            })?;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let next = if is_full { events.last().map(|event| event.event_id.clone()) } else { None };
        Ok((events, next))
    }

    /// Returns all stored events of a user in order of arrival.
    pub fn user_events(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<SequencedEvent>> {
        let mut events = Vec::new();
        self.events(user_id).for_each(view, |record| {
            for_each_event_by_id(record, |event| {
                events.push(SequencedEvent { sequence: event.sequence, event: event.to_event(user_id.clone())? });
                Ok(())
            })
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

/// Returns the page of the events in `slots` that follows `after`. A page has about `max_bytes` bytes, and at least one
/// event if any remain.
///
/// # Errors
/// This and the next two functions fail if the store cannot be read or a record is corrupt.
pub fn export_events(
    view: &dyn StateView,
    slots: SlotRange,
    after: Option<&ExportCursor>,
    max_bytes: usize,
) -> Result<EventPage> {
    export_selected(view, &mut (slots.first..slots.end), after, max_bytes, &|_| true)
}

/// Like [`export_events`], with only the events that an import has had. A page may be empty before the end.
pub fn export_import(
    view: &dyn StateView,
    slots: SlotRange,
    import: u32,
    after: Option<&ExportCursor>,
    max_bytes: usize,
) -> Result<EventPage> {
    let is_indexed = read_fold_state(view)?.is_some_and(|state| state.is_migrated);
    let written = import_slots::read(view, Keyspace::Users, import)?;
    let mut slots = (slots.first..slots.end).filter(|slot| !is_indexed || written.contains(Slot(*slot)));
    export_selected(view, &mut slots, after, max_bytes, &|event| event.imports().any(|number| number == import))
}

/// Like [`export_events`], without copying each event.
pub fn export_event_blocks(
    view: &dyn StateView,
    slots: SlotRange,
    after: Option<&ExportCursor>,
    max_bytes: usize,
) -> Result<BlockPage> {
    let mut blocks = Vec::new();
    let mut page_bytes = 0;
    let mut add_block = |user_prefix: &[u8], block: &[u8]| {
        let user_id = user_id_in_prefix(user_prefix)?;
        page_bytes += user_id.as_str().len() + block.len();
        blocks.push((user_id, BlockBytes(block.to_vec())));
        if page_bytes < max_bytes {
            return Ok(None);
        }
        Ok(EventBlock::decode(block)?.ids().last().map(|last_id| key::event(user_prefix, last_id)))
    };
    let next =
        scan_slots(view, &mut (slots.first..slots.end), after, scan_with_blocks, &mut |scanned| match scanned {
            Scanned::Record { value, .. } if stored_event_count(value)? == 0 => Ok(None),
            Scanned::Record { key, value } => add_block(split_event_key(key).ok_or_else(key::malformed_key)?.0, value),
            Scanned::Events(run) => {
                run.blocks().iter().find_map(|(_, block)| add_block(run.user_prefix, block).transpose()).transpose()
            }
        })?;
    Ok(BlockPage { blocks, next })
}

fn export_selected(
    view: &dyn StateView,
    slots: &mut dyn Iterator<Item = u16>,
    after: Option<&ExportCursor>,
    max_bytes: usize,
    is_selected: &dyn Fn(&EventRecord<'_>) -> bool,
) -> Result<EventPage> {
    let mut events = Vec::new();
    let mut page_bytes = 0;
    let mut skipped_count = 0;
    let next = scan_slots(view, slots, after, scan_with_events, &mut |scanned| {
        let Scanned::Events(run) = scanned else { return Ok(None) };
        let user_id = run.user_id()?;
        for record in run.records {
            for_each_event_by_id(record, |event| {
                if is_selected(event) {
                    page_bytes += exported_bytes(&user_id, event);
                    events.push(SequencedEvent { sequence: event.sequence, event: event.to_event(user_id.clone())? });
                } else {
                    skipped_count += 1;
                }
                Ok(())
            })?;
            if page_bytes >= max_bytes || skipped_count >= MAX_SKIPPED_EVENTS {
                return Ok(Some(key::event(run.user_prefix, record.event_id)));
            }
        }
        Ok(None)
    })?;
    Ok(EventPage { events, next })
}

/// Visits the events after the cursor, until `visit` returns the key of the last one that it has taken.
fn scan_slots(
    view: &dyn StateView,
    slots: &mut dyn Iterator<Item = u16>,
    after: Option<&ExportCursor>,
    scan: EventScan,
    visit: &mut dyn FnMut(Scanned<'_>) -> Result<Option<Vec<u8>>>,
) -> Result<Option<ExportCursor>> {
    let mut next = None;
    for slot in slots.filter(|slot| after.is_none_or(|cursor| cursor.slot <= *slot)) {
        let prefix = key::prefix(Slot(slot), RecordKind::Event);
        let from = match after {
            Some(cursor) if cursor.slot == slot => key::next_key(&cursor.last_key),
            _ => prefix.clone(),
        };
        scan(view, &from, key::successor(&prefix).as_deref(), &mut |scanned| {
            next = visit(scanned)?.map(|last_key| ExportCursor { slot, last_key });
            Ok(if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if next.is_some() {
            break;
        }
    }
    Ok(next)
}

/// Returns about the size of a single event in a message.
fn exported_bytes(user_id: &UserId, event: &EventRecord<'_>) -> usize {
    /// The lengths of the texts, and the numbers.
    const FIXED_BYTES: usize = 32;
    let texts = [event.event_id, user_id.as_str(), event.item_id, event.event_type];
    let optional_texts = [event.session_id, event.recommendation_id].into_iter().flatten();
    FIXED_BYTES + texts.into_iter().chain(optional_texts).map(str::len).sum::<usize>() + context_bytes(event)
}

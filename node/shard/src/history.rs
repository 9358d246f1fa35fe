//! Reads of a user shard: users, histories, exports. Pure functions of a [`StateView`].
//!
//! Histories do not depend on the order of the log: the same distinct events give the same bytes on any cluster. What needs the order (newest first, exports) has it in [`SequencedEvent::at`].

use crate::feedback::{aggregate_dislikes, aggregate_likes};
use crate::key::{self, RecordKind};
use crate::record::{self, EventRecord, EventSequence, UserRecord, check_stored_id, decode};
use crate::user::UserShard;
use crate::view::StateView;
use docent_types::context::ContextFeature;
use docent_types::error::Result;
use docent_types::event::Event;
use docent_types::schema::Schema;
use docent_types::user::{Consent, User};
use docent_types::{EventId, ItemId, Slot, SlotRange, TenantId, UserId};
use std::ops::ControlFlow;

/// The aggregate of a user's events on one item.
#[derive(Clone, Debug, PartialEq)]
pub struct Interaction {
    pub item_id: ItemId,
    /// The weight of the heaviest event that says it, above 0.
    pub confidence: f32,
    /// The time of the newest event, in milliseconds since the Unix epoch.
    pub last_ms: i64,
}

/// The user data needed for recommendations and fold-in.
#[derive(Clone, Debug, PartialEq)]
pub struct UserHistoryView {
    /// The caller must enforce this: the other fields are filled in regardless of consent.
    pub consent: Consent,
    /// The user whose history replaces this one.
    pub merged_into: Option<UserId>,
    /// Blocked items, sorted.
    pub blocks: Vec<ItemId>,
    /// Items that events hide now, sorted.
    pub hidden: Vec<ItemId>,
    /// The moment at which the first of them is hidden no more, milliseconds since 1970; `i64::MAX` where none is known.
    pub hidden_until_ms: i64,
    /// The user's attributes.
    pub attribute_features: Vec<ContextFeature>,
    /// Likes, sorted by item.
    pub positives: Vec<Interaction>,
    /// Dislikes, sorted by item.
    pub negatives: Vec<Interaction>,
    /// False where there are more events than were asked for: then `hidden`, `positives` and `negatives` are empty.
    pub is_complete: bool,
}

impl Default for UserHistoryView {
    fn default() -> UserHistoryView {
        UserHistoryView {
            consent: Consent::default(),
            merged_into: None,
            blocks: Vec::new(),
            hidden: Vec::new(),
            hidden_until_ms: i64::MAX,
            attribute_features: Vec::new(),
            positives: Vec::new(),
            negatives: Vec::new(),
            is_complete: false,
        }
    }
}

impl UserHistoryView {
    /// The opinions of events that are not stored: items with their [word](Schema::word) and time in milliseconds.
    pub fn from_signals(words: &[(ItemId, f32, i64)]) -> Result<UserHistoryView> {
        let mut gathered = HistoryAggregator::default();
        for &(ref item_id, word, timestamp_ms) in words {
            let start = gathered.item_id_buffer.len();
            gathered.item_id_buffer.push_str(item_id.as_str());
            gathered.events.push(HistoryEvent {
                item_id_range: start..gathered.item_id_buffer.len(),
                signal: word,
                timestamp_ms,
                hidden_until_ms: None,
            });
        }
        gathered.finish()
    }
}

/// By what events are read.
#[derive(Clone, Copy, Debug)]
pub struct EventInterpretation<'a> {
    /// Defines the meaning of events.
    pub schema: &'a Schema,
    /// The reader's clock, milliseconds since 1970: an event may hide its item for a time.
    pub now_ms: i64,
}

/// An event and where in the log it was kept.
#[derive(Clone, Debug, PartialEq)]
pub struct SequencedEvent {
    /// Rises with the log.
    pub sequence: EventSequence,
    pub event: Event,
}

/// The position at which an export resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportCursor {
    slot: u16,
    /// The last key of the page before.
    last_key: Vec<u8>,
}

/// A page of an export.
#[derive(Clone, Debug, PartialEq)]
pub struct EventPage {
    /// Sorted by slot, user id and event id.
    pub events: Vec<SequencedEvent>,
    /// `None` at the end.
    pub next: Option<ExportCursor>,
}

impl UserShard {
    /// A user as clients see it; `None` where nothing is kept. Counts the events by a scan of the user's history.
    pub fn user(&self, view: &dyn StateView, tenant: &TenantId, user_id: &UserId) -> Result<Option<User>> {
        let Some(user) = self.profile(view, tenant, user_id)? else { return Ok(None) };
        let mut events = 0;
        view.scan_prefix(&self.key(tenant, RecordKind::Event, user_id), &mut |_, _| {
            events += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(Some(User { events, ..user }))
    }

    /// A user without the count of events.
    pub(crate) fn profile(&self, view: &dyn StateView, tenant: &TenantId, user_id: &UserId) -> Result<Option<User>> {
        let Some(record) = self.user_record(view, tenant, user_id)? else { return Ok(None) };
        Ok(Some(User {
            user_id: user_id.clone(),
            last_erased_ms: self.last_erased_ms(view, tenant, user_id, &record)?,
            merged_into: record.merged_into().cloned(),
            attributes: record.attributes,
            consent: record.consent,
            blocks: self.blocks(view, tenant, user_id)?,
            events: 0,
            merged: record.visitors.into_keys().collect(),
        }))
    }

    /// Returns the time of the latest erasure of a user who came back, in milliseconds since the Unix epoch.
    pub(crate) fn last_erased_ms(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
        record: &UserRecord,
    ) -> Result<Option<i64>> {
        if !record.was_erased {
            return Ok(None);
        }
        Ok(self.erasures(view, tenant, user_id)?.latest_ms())
    }

    /// Reads the user data that a query needs, in one scan of the history; `None` if nothing is stored.
    pub fn history(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
        reading: EventInterpretation<'_>,
    ) -> Result<Option<UserHistoryView>> {
        self.bounded_history(view, tenant, user_id, reading, usize::MAX)
    }

    /// As [`Self::history`] for a user with at most `events_max` events; of another, consent and blocks alone, after reading so many.
    pub fn bounded_history(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
        reading: EventInterpretation<'_>,
        events_max: usize,
    ) -> Result<Option<UserHistoryView>> {
        let Some(record) = self.user_record(view, tenant, user_id)? else { return Ok(None) };
        let (mut gathered, mut is_whole) = (HistoryAggregator::default(), true);
        view.scan_prefix(&self.key(tenant, RecordKind::Event, user_id), &mut |_, value| {
            is_whole = gathered.events.len() < events_max;
            if !is_whole {
                return Ok(ControlFlow::Break(()));
            }
            gathered.add(&decode("event", value)?, reading);
            Ok(ControlFlow::Continue(()))
        })?;
        let gathered = if is_whole { gathered.finish()? } else { UserHistoryView::default() };
        let blocks = self.blocks(view, tenant, user_id)?;
        let (consent, merged_into) = (record.consent, record.merged_into().cloned());
        let cues = crate::context_features::attribute_features(&record.attributes, reading.schema);
        Ok(Some(UserHistoryView {
            consent,
            merged_into,
            blocks,
            attribute_features: cues,
            is_complete: is_whole,
            ..gathered
        }))
    }

    /// A page of a user's kept events by their ids, after `after`: at most `n`, and about `bytes_max` stored bytes. The second value is where the
    /// next page begins; `None` at the end.
    pub fn events_after(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
        after: Option<&EventId>,
        (n, bytes_max): (usize, usize),
    ) -> Result<(Vec<Event>, Option<EventId>)> {
        let prefix = self.key(tenant, RecordKind::Event, user_id);
        // The least key above one is that key and a zero byte.
        let from = after.map_or_else(|| prefix.clone(), |after| [&key::event(&prefix, after)[..], &[0]].concat());
        let (mut events, mut bytes, mut is_full) = (Vec::new(), 0, false);
        view.scan(&from, key::successor(&prefix).as_deref(), &mut |key, value| {
            if events.len() >= n || bytes >= bytes_max {
                is_full = true;
                return Ok(ControlFlow::Break(()));
            }
            bytes += key.len() + value.len();
            events.push(decode_sequenced_event(user_id.clone(), &key[prefix.len()..], value)?.event);
            Ok(ControlFlow::Continue(()))
        })?;
        let next = events.last().filter(|_| is_full).map(|event| event.event_id.clone());
        Ok((events, next))
    }

    /// All kept events of a user, oldest first in the log.
    pub fn user_events(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
    ) -> Result<Vec<SequencedEvent>> {
        let prefix = self.key(tenant, RecordKind::Event, user_id);
        let mut events = Vec::new();
        view.scan_prefix(&prefix, &mut |key, value| {
            events.push(decode_sequenced_event(user_id.clone(), &key[prefix.len()..], value)?);
            Ok(ControlFlow::Continue(()))
        })?;
        events.sort_by_key(|event| event.sequence);
        Ok(events)
    }

    /// Whether any event of the user is kept.
    pub fn has_events(&self, view: &dyn StateView, tenant: &TenantId, user_id: &UserId) -> Result<bool> {
        let mut has_events = false;
        view.scan_prefix(&self.key(tenant, RecordKind::Event, user_id), &mut |_, _| {
            has_events = true;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(has_events)
    }

    pub(crate) fn user_record(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
    ) -> Result<Option<UserRecord>> {
        view.get(&self.key(tenant, RecordKind::User, user_id))?.map(|bytes| decode("user", &bytes)).transpose()
    }

    pub(crate) fn blocks(&self, view: &dyn StateView, tenant: &TenantId, user_id: &UserId) -> Result<Vec<ItemId>> {
        match view.get(&self.key(tenant, RecordKind::Blocks, user_id))? {
            None => Ok(Vec::new()),
            Some(bytes) => decode::<Vec<&str>>("block list", &bytes)?
                .into_iter()
                .map(|id| check_stored_id(ItemId::new(id)))
                .collect(),
        }
    }
}

/// Visits the known users of `slots` by (slot, id bytes), with their consent.
pub fn scan_users(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(UserId, Consent) -> Result<ControlFlow<()>>,
) -> Result<()> {
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), tenant, RecordKind::User);
        let mut is_over = false;
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            let flow = visit(check_stored_id(UserId::new(user_id))?, decode::<UserRecord>("user", value)?.consent)?;
            is_over = flow.is_break();
            Ok(flow)
        })?;
        if is_over {
            break;
        }
    }
    Ok(())
}

/// A page of the kept events of `slots` that come after `after`: at least one where there is one, then up to about `bytes_max`
/// stored bytes.
pub fn export_events(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    after: Option<&ExportCursor>,
    bytes_max: usize,
) -> Result<EventPage> {
    let mut page = EventPage { events: Vec::new(), next: None };
    let mut bytes = 0;
    let first = after.map_or(slots.first, |cursor| cursor.slot.max(slots.first));
    for slot in first..slots.end {
        let prefix = key::prefix(Slot(slot), tenant, RecordKind::Event);
        // The least key above the cursor's is that key and a zero byte.
        let from = match after {
            Some(cursor) if cursor.slot == slot => [&cursor.last_key[..], &[0]].concat(),
            _ => prefix.clone(),
        };
        let mut last = Vec::new();
        view.scan(&from, key::successor(&prefix).as_deref(), &mut |key, value| {
            let (user, event_id) = key::split_id(&key[prefix.len()..])?;
            page.events.push(decode_sequenced_event(check_stored_id(UserId::new(user))?, event_id, value)?);
            bytes += key.len() + value.len();
            if bytes < bytes_max {
                return Ok(ControlFlow::Continue(()));
            }
            last = key.to_vec();
            Ok(ControlFlow::Break(()))
        })?;
        if !last.is_empty() {
            page.next = Some(ExportCursor { slot, last_key: last });
            break;
        }
    }
    Ok(page)
}

fn decode_sequenced_event(user_id: UserId, event_id: &[u8], value: &[u8]) -> Result<SequencedEvent> {
    let event_id = record::decode_event_id(event_id)?;
    let record: EventRecord<'_> = decode("event", value)?;
    Ok(SequencedEvent {
        sequence: record.sequence,
        event: record.into_event(user_id, check_stored_id(EventId::new(event_id))?)?,
    })
}

/// Events of one user on their way to positives: ids side by side in one buffer, because most of them repeat.
#[derive(Default)]
struct HistoryAggregator {
    item_id_buffer: String,
    events: Vec<HistoryEvent>,
}

struct HistoryEvent {
    item_id_range: std::ops::Range<usize>,
    signal: f32,
    timestamp_ms: i64,
    /// Until when the event hides the item, where it does.
    hidden_until_ms: Option<i64>,
}

impl HistoryAggregator {
    fn add(&mut self, event: &EventRecord<'_>, EventInterpretation { schema, now_ms }: EventInterpretation<'_>) {
        let declared = schema.types.get(event.event_type);
        let start = self.item_id_buffer.len();
        self.item_id_buffer.push_str(event.item_id);
        self.events.push(HistoryEvent {
            item_id_range: start..self.item_id_buffer.len(),
            signal: declared.map_or(0.0, |declared| declared.signal(event.value)),
            timestamp_ms: event.timestamp_ms,
            hidden_until_ms: declared
                .and_then(|declared| declared.hidden_until(event.value, event.timestamp_ms, now_ms)),
        });
    }

    /// The history without what the user allows: hidden items and opinions, sorted by item.
    fn finish(self) -> Result<UserHistoryView> {
        let HistoryAggregator { item_id_buffer: text, events: mut rows } = self;
        let item = |row: &HistoryEvent| &text[row.item_id_range.clone()];
        rows.sort_by(|a, b| item(a).cmp(item(b)));
        let mut history = UserHistoryView::default();
        for rows in rows.chunk_by(|a, b| item(a) == item(b)) {
            let newest_like_ms = rows.iter().filter(|row| row.signal > 0.0).map(|row| row.timestamp_ms).max();
            // A later like takes back a dislike, and with it the dislike's hiding.
            let in_force = rows.iter().filter(|row| row.signal >= 0.0 || Some(row.timestamp_ms) >= newest_like_ms);
            let hidden_until_ms = in_force.filter_map(|row| row.hidden_until_ms).max();
            let words = || rows.iter().map(|row| (row.signal, row.timestamp_ms));
            let (liked, disliked) = (aggregate_likes(words()), aggregate_dislikes(words()));
            if hidden_until_ms.is_none() && liked.is_none() && disliked.is_none() {
                continue;
            }
            let item_id = check_stored_id(ItemId::new(item(&rows[0])))?;
            let opinion = |(confidence, last_ms)| Interaction { item_id: item_id.clone(), confidence, last_ms };
            history.positives.extend(liked.map(opinion));
            history.negatives.extend(disliked.map(opinion));
            if let Some(until_ms) = hidden_until_ms {
                history.hidden_until_ms = history.hidden_until_ms.min(until_ms);
                history.hidden.push(item_id);
            }
        }
        Ok(history)
    }
}

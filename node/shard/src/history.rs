//! Reads of a user shard: users, histories, exports. Pure functions of a [`View`].
//!
//! Histories do not depend on the order of the log: the same distinct events give the same bytes on any cluster. What needs the order (newest first, exports) has it in [`Kept::at`].

use crate::features::{confidence, refusal};
use crate::key::{self, Kind};
use crate::record::{self, EventRecord, Sequence, UserRecord, decode, stored};
use crate::user::UserShard;
use crate::view::View;
use docent_types::context::Cue;
use docent_types::error::Result;
use docent_types::event::Event;
use docent_types::schema::Schema;
use docent_types::user::{Consent, User};
use docent_types::{EventId, ItemId, Slot, SlotRange, TenantId, UserId};
use std::ops::ControlFlow;

/// The aggregate of a user's events on one item.
#[derive(Clone, Debug, PartialEq)]
pub struct Opinion {
    pub item_id: ItemId,
    /// The weight of the heaviest event that says it, above 0.
    pub confidence: f32,
    /// The time of the newest event, in milliseconds since the Unix epoch.
    pub last_ms: i64,
}

/// The user data needed for recommendations and fold-in.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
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
    pub cues: Vec<Cue>,
    /// Likes, sorted by item.
    pub positives: Vec<Opinion>,
    /// Dislikes, sorted by item.
    pub negatives: Vec<Opinion>,
    /// False where there are more events than were asked for: then `hidden`, `positives` and `negatives` are empty.
    pub is_whole: bool,
}

impl Default for History {
    fn default() -> History {
        History {
            consent: Consent::default(),
            merged_into: None,
            blocks: Vec::new(),
            hidden: Vec::new(),
            hidden_until_ms: i64::MAX,
            cues: Vec::new(),
            positives: Vec::new(),
            negatives: Vec::new(),
            is_whole: false,
        }
    }
}

impl History {
    /// The opinions of events that are not stored: items with their [word](Schema::word) and time in milliseconds.
    pub fn of_words(words: &[(ItemId, f32, i64)]) -> Result<History> {
        let mut gathered = Gathered::default();
        for &(ref item_id, word, timestamp_ms) in words {
            let start = gathered.text.len();
            gathered.text.push_str(item_id.as_str());
            gathered.rows.push(Row { item: start..gathered.text.len(), word, timestamp_ms, hidden_until_ms: None });
        }
        gathered.finish()
    }
}

/// By what events are read.
#[derive(Clone, Copy, Debug)]
pub struct Reading<'a> {
    /// Defines the meaning of events.
    pub schema: &'a Schema,
    /// The reader's clock, milliseconds since 1970: an event may hide its item for a time.
    pub now_ms: i64,
}

/// An event and where in the log it was kept.
#[derive(Clone, Debug, PartialEq)]
pub struct Kept {
    /// Rises with the log.
    pub at: Sequence,
    pub event: Event,
}

/// The position at which an export resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    slot: u16,
    /// The last key of the page before.
    key: Vec<u8>,
}

/// A page of an export.
#[derive(Clone, Debug, PartialEq)]
pub struct EventPage {
    /// Sorted by slot, user id and event id.
    pub events: Vec<Kept>,
    /// `None` at the end.
    pub next: Option<Cursor>,
}

impl UserShard {
    /// A user as clients see it; `None` where nothing is kept. Counts the events by a scan of the user's history.
    pub fn user(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<Option<User>> {
        let Some(user) = self.profile(view, tenant, user_id)? else { return Ok(None) };
        let mut events = 0;
        view.scan_prefix(&self.key(tenant, Kind::Event, user_id), &mut |_, _| {
            events += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(Some(User { events, ..user }))
    }

    /// A user without the count of events.
    pub(crate) fn profile(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<Option<User>> {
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
        view: &dyn View,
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
        view: &dyn View,
        tenant: &TenantId,
        user_id: &UserId,
        reading: Reading<'_>,
    ) -> Result<Option<History>> {
        self.history_within(view, tenant, user_id, reading, usize::MAX)
    }

    /// As [`Self::history`] for a user with at most `events_max` events; of another, consent and blocks alone, after reading so many.
    pub fn history_within(
        &self,
        view: &dyn View,
        tenant: &TenantId,
        user_id: &UserId,
        reading: Reading<'_>,
        events_max: usize,
    ) -> Result<Option<History>> {
        let Some(record) = self.user_record(view, tenant, user_id)? else { return Ok(None) };
        let (mut gathered, mut is_whole) = (Gathered::default(), true);
        view.scan_prefix(&self.key(tenant, Kind::Event, user_id), &mut |_, value| {
            is_whole = gathered.rows.len() < events_max;
            if !is_whole {
                return Ok(ControlFlow::Break(()));
            }
            gathered.add(&decode("event", value)?, reading);
            Ok(ControlFlow::Continue(()))
        })?;
        let gathered = if is_whole { gathered.finish()? } else { History::default() };
        let blocks = self.blocks(view, tenant, user_id)?;
        let (consent, merged_into) = (record.consent, record.merged_into().cloned());
        let cues = crate::cues::of_user(&record.attributes, reading.schema);
        Ok(Some(History { consent, merged_into, blocks, cues, is_whole, ..gathered }))
    }

    /// A page of a user's kept events by their ids, after `after`: at most `n`, and about `bytes_max` stored bytes. The second value is where the
    /// next page begins; `None` at the end.
    pub fn events_after(
        &self,
        view: &dyn View,
        tenant: &TenantId,
        user_id: &UserId,
        after: Option<&EventId>,
        (n, bytes_max): (usize, usize),
    ) -> Result<(Vec<Event>, Option<EventId>)> {
        let prefix = self.key(tenant, Kind::Event, user_id);
        // The least key above one is that key and a zero byte.
        let from = after.map_or_else(|| prefix.clone(), |after| [&key::event(&prefix, after)[..], &[0]].concat());
        let (mut events, mut bytes, mut is_full) = (Vec::new(), 0, false);
        view.scan(&from, key::successor(&prefix).as_deref(), &mut |key, value| {
            if events.len() >= n || bytes >= bytes_max {
                is_full = true;
                return Ok(ControlFlow::Break(()));
            }
            bytes += key.len() + value.len();
            events.push(kept(user_id.clone(), &key[prefix.len()..], value)?.event);
            Ok(ControlFlow::Continue(()))
        })?;
        let next = events.last().filter(|_| is_full).map(|event| event.event_id.clone());
        Ok((events, next))
    }

    /// All kept events of a user, oldest first in the log.
    pub fn user_events(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<Vec<Kept>> {
        let prefix = self.key(tenant, Kind::Event, user_id);
        let mut events = Vec::new();
        view.scan_prefix(&prefix, &mut |key, value| {
            events.push(kept(user_id.clone(), &key[prefix.len()..], value)?);
            Ok(ControlFlow::Continue(()))
        })?;
        events.sort_by_key(|event| event.at);
        Ok(events)
    }

    /// Whether any event of the user is kept.
    pub fn has_events(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<bool> {
        let mut has_events = false;
        view.scan_prefix(&self.key(tenant, Kind::Event, user_id), &mut |_, _| {
            has_events = true;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(has_events)
    }

    pub(crate) fn user_record(
        &self,
        view: &dyn View,
        tenant: &TenantId,
        user_id: &UserId,
    ) -> Result<Option<UserRecord>> {
        view.get(&self.key(tenant, Kind::User, user_id))?.map(|bytes| decode("user", &bytes)).transpose()
    }

    pub(crate) fn blocks(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<Vec<ItemId>> {
        match view.get(&self.key(tenant, Kind::Blocks, user_id))? {
            None => Ok(Vec::new()),
            Some(bytes) => {
                decode::<Vec<&str>>("block list", &bytes)?.into_iter().map(|id| stored(ItemId::new(id))).collect()
            }
        }
    }
}

/// Visits the known users of `slots` by (slot, id bytes), with their consent.
pub fn users(
    view: &dyn View,
    tenant: &TenantId,
    slots: SlotRange,
    visit: &mut dyn FnMut(UserId, Consent) -> Result<ControlFlow<()>>,
) -> Result<()> {
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), tenant, Kind::User);
        let mut is_over = false;
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            let flow = visit(stored(UserId::new(user_id))?, decode::<UserRecord>("user", value)?.consent)?;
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
pub fn events(
    view: &dyn View,
    tenant: &TenantId,
    slots: SlotRange,
    after: Option<&Cursor>,
    bytes_max: usize,
) -> Result<EventPage> {
    let mut page = EventPage { events: Vec::new(), next: None };
    let mut bytes = 0;
    let first = after.map_or(slots.first, |cursor| cursor.slot.max(slots.first));
    for slot in first..slots.end {
        let prefix = key::prefix(Slot(slot), tenant, Kind::Event);
        // The least key above the cursor's is that key and a zero byte.
        let from = match after {
            Some(cursor) if cursor.slot == slot => [&cursor.key[..], &[0]].concat(),
            _ => prefix.clone(),
        };
        let mut last = Vec::new();
        view.scan(&from, key::successor(&prefix).as_deref(), &mut |key, value| {
            let (user, event_id) = key::split_id(&key[prefix.len()..])?;
            page.events.push(kept(stored(UserId::new(user))?, event_id, value)?);
            bytes += key.len() + value.len();
            if bytes < bytes_max {
                return Ok(ControlFlow::Continue(()));
            }
            last = key.to_vec();
            Ok(ControlFlow::Break(()))
        })?;
        if !last.is_empty() {
            page.next = Some(Cursor { slot, key: last });
            break;
        }
    }
    Ok(page)
}

fn kept(user_id: UserId, event_id: &[u8], value: &[u8]) -> Result<Kept> {
    let event_id = record::event_id(event_id)?;
    let record: EventRecord<'_> = decode("event", value)?;
    Ok(Kept { at: record.at, event: record.into_event(user_id, stored(EventId::new(event_id))?)? })
}

/// Events of one user on their way to positives: ids side by side in one buffer, because most of them repeat.
#[derive(Default)]
struct Gathered {
    text: String,
    rows: Vec<Row>,
}

struct Row {
    item: std::ops::Range<usize>,
    word: f32,
    timestamp_ms: i64,
    /// Until when the event hides the item, where it does.
    hidden_until_ms: Option<i64>,
}

impl Gathered {
    fn add(&mut self, event: &EventRecord<'_>, Reading { schema, now_ms }: Reading<'_>) {
        let declared = schema.types.get(event.event_type);
        let start = self.text.len();
        self.text.push_str(event.item_id);
        self.rows.push(Row {
            item: start..self.text.len(),
            word: declared.map_or(0.0, |declared| declared.word(event.value)),
            timestamp_ms: event.timestamp_ms,
            hidden_until_ms: declared
                .and_then(|declared| declared.hidden_until(event.value, event.timestamp_ms, now_ms)),
        });
    }

    /// The history without what the user allows: hidden items and opinions, sorted by item.
    fn finish(self) -> Result<History> {
        let Gathered { text, mut rows } = self;
        let item = |row: &Row| &text[row.item.clone()];
        rows.sort_by(|a, b| item(a).cmp(item(b)));
        let mut history = History::default();
        for rows in rows.chunk_by(|a, b| item(a) == item(b)) {
            let newest_like_ms = rows.iter().filter(|row| row.word > 0.0).map(|row| row.timestamp_ms).max();
            // A later like takes back a dislike, and with it the dislike's hiding.
            let in_force = rows.iter().filter(|row| row.word >= 0.0 || Some(row.timestamp_ms) >= newest_like_ms);
            let hidden_until_ms = in_force.filter_map(|row| row.hidden_until_ms).max();
            let words = || rows.iter().map(|row| (row.word, row.timestamp_ms));
            let (liked, disliked) = (confidence(words()), refusal(words()));
            if hidden_until_ms.is_none() && liked.is_none() && disliked.is_none() {
                continue;
            }
            let item_id = stored(ItemId::new(item(&rows[0])))?;
            let opinion = |(confidence, last_ms)| Opinion { item_id: item_id.clone(), confidence, last_ms };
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

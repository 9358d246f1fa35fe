//! Training input of a user shard: who allows it, and with what positives. Pure functions of a [`View`].
//!
//! But for [`Pair::since`], it does not depend on the order of the log: the same distinct events give the same input on any cluster. One scan reads a range of slots,
//! because a scan's beginning costs as much as some hundred records.

use crate::UserShard;
use crate::cues;
use crate::features::confidence;
use crate::key::{self, Kind};
use crate::record::{EventRecord, UserRecord, decode, stored};
use crate::view::View;
use docent_placement::hash::fingerprint;
use docent_types::context::{Circumstances, Cue, Situation};
use docent_types::error::Result;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Slot, SlotRange, TenantId, UserId};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// A user's positive events with one item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pair {
    /// The number that the reader gave to the item.
    pub item: u32,
    /// The weight of the heaviest, above 0.
    pub confidence: f32,
    /// The time of the newest event, in milliseconds since the Unix epoch.
    pub last_ms: i64,
    /// The log index at which the first of them was kept. It says what an earlier cut had; no model depends on it.
    pub since: u64,
}

/// One user's training input.
#[derive(Clone, Debug, PartialEq)]
pub struct TrainingUser {
    /// The user's slot.
    pub slot: Slot,
    pub user_id: UserId,
    /// One for each item, sorted by number; not empty.
    pub positives: Vec<Pair>,
    pub circumstances: Circumstances,
}

/// Gives an item's number, the same one each time; asked for items of positives alone.
pub type Number<'n> = &'n mut dyn FnMut(&str) -> Result<u32>;

/// Visits the training input of `slots`: users who allow training and have positives, by (slot, id bytes).
pub fn training_users(
    view: &dyn View,
    tenant: &TenantId,
    slots: SlotRange,
    schema: &Schema,
    number: Number<'_>,
    visit: &mut dyn FnMut(TrainingUser) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let mut current = Current::new(Slot(slots.first));
    let (mut profiles, mut profiles_of) = (Profiles::new(), Slot(slots.first));
    let mut is_over = false;
    let (from, to) = key::of_slots(Keyspace::Users, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        let Some(parts) = key::parts(key).filter(|parts| parts.tenant == tenant.as_str()) else {
            return Ok(ControlFlow::Continue(()));
        };
        match parts.kind {
            // In each slot all users come before the first event.
            Kind::User => {
                if profiles_of != parts.slot {
                    profiles.clear();
                    profiles_of = parts.slot;
                }
                let UserRecord { consent, attributes, .. } = decode("user", value)?;
                if !consent.train || !attributes.is_empty() {
                    profiles.insert(parts.rest.to_vec(), (!consent.train, cues::of_user(&attributes, schema)));
                }
            }
            Kind::Event => {
                if !current.is_of(&parts) {
                    if let Some(user) = current.finish(number)? {
                        is_over = visit(user)?.is_break();
                    }
                    current.begin(&parts, &mut profiles)?;
                }
                if !current.is_refusing {
                    current.add(&decode("event", value)?, schema);
                }
            }
            _ => {}
        }
        Ok(if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    if !is_over && let Some(user) = current.finish(number)? {
        let _ = visit(user)?;
    }
    Ok(())
}

impl UserShard {
    /// The entry that [`training_users`] yields for one user; `None` if it skips that user.
    pub fn training_user(
        &self,
        view: &dyn View,
        tenant: &TenantId,
        user_id: &UserId,
        schema: &Schema,
        number: Number<'_>,
    ) -> Result<Option<TrainingUser>> {
        let record = view.get(&self.key(tenant, Kind::User, user_id))?;
        let record = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let Some(record) = record.filter(|user| user.consent.train) else { return Ok(None) };
        let attributes = cues::of_user(&record.attributes, schema);
        let mut current = Current { attributes, ..Current::new(self.slot(tenant, user_id)) };
        let events = self.key(tenant, Kind::Event, user_id);
        current.key.extend_from_slice(&events[key::prefix(current.slot, tenant, Kind::Event).len()..]);
        view.scan_prefix(&events, &mut |_, value| {
            current.add(&decode("event", value)?, schema);
            Ok(ControlFlow::Continue(()))
        })?;
        current.finish(number)
    }
}

/// Whether each user of a slot refuses training, and the attributes, by key. Users with neither are left out.
type Profiles = BTreeMap<Vec<u8>, (bool, Vec<Cue>)>;

/// The user whose events are read, and those so far that say something.
struct Current {
    slot: Slot,
    /// The id as keys have it, with its end mark: no other's begins with it. Empty before the first user.
    key: Vec<u8>,
    is_refusing: bool,
    attributes: Vec<Cue>,
    /// Ids of their items, side by side.
    text: String,
    rows: Vec<Row>,
    has_refusals: bool,
}

struct Row {
    /// The id's byte range in the text.
    id: Range<usize>,
    /// Its number, once it has one.
    item: u32,
    word: f32,
    timestamp_ms: i64,
    index: u64,
    /// The item's fingerprint and the event's context, if it has one.
    context: Option<Box<(u64, Situation)>>,
}

impl Current {
    fn new(slot: Slot) -> Self {
        Self {
            slot,
            key: Vec::new(),
            is_refusing: false,
            attributes: Vec::new(),
            text: String::new(),
            rows: Vec::new(),
            has_refusals: false,
        }
    }

    fn is_of(&self, parts: &key::Parts<'_>) -> bool {
        !self.key.is_empty() && self.slot == parts.slot && parts.rest.starts_with(&self.key)
    }

    fn begin(&mut self, parts: &key::Parts<'_>, profiles: &mut Profiles) -> Result<()> {
        let (_, event_id) = key::split_id(parts.rest)?;
        self.slot = parts.slot;
        self.key.clear();
        self.key.extend_from_slice(&parts.rest[..parts.rest.len() - event_id.len()]);
        (self.is_refusing, self.attributes) = profiles.remove(&self.key).unwrap_or_default();
        Ok(())
    }

    fn add(&mut self, event: &EventRecord<'_>, schema: &Schema) {
        let word = schema.word(event.event_type, event.value);
        if word != 0.0 {
            let start = self.text.len();
            self.text.push_str(event.item_id);
            let (id, timestamp_ms, index) = (start..self.text.len(), event.timestamp_ms, event.at.index);
            let situation = Situation { position: event.position, ..cues::situation(event.context.iter().copied()) };
            let context =
                (situation != Situation::default()).then(|| Box::new((fingerprint(event.item_id), situation)));
            self.rows.push(Row { id, item: 0, word, timestamp_ms, index, context });
            self.has_refusals |= word < 0.0;
        }
    }

    /// Drops what was taken back, before its items get numbers: one that nobody likes is in no model.
    fn take_back(&mut self) {
        if !std::mem::take(&mut self.has_refusals) {
            return;
        }
        let mut refused: BTreeMap<&str, i64> = BTreeMap::new();
        for row in self.rows.iter().filter(|row| row.word < 0.0) {
            let newest = refused.entry(&self.text[row.id.clone()]).or_insert(row.timestamp_ms);
            *newest = row.timestamp_ms.max(*newest);
        }
        let text = &self.text;
        self.rows.retain(|row| row.word > 0.0 && Some(&row.timestamp_ms) > refused.get(&text[row.id.clone()]));
    }

    /// The user, if there are positives.
    fn finish(&mut self, number: Number<'_>) -> Result<Option<TrainingUser>> {
        self.take_back();
        for row in &mut self.rows {
            row.item = number(&self.text[row.id.clone()])?;
        }
        self.text.clear();
        if self.rows.is_empty() {
            return Ok(None);
        }
        self.rows.sort_by_key(|row| row.item);
        let mut positives = Vec::with_capacity(self.rows.len());
        let mut situations = BTreeMap::new();
        for rows in self.rows.chunk_by_mut(|a, b| a.item == b.item) {
            if let Some((confidence, last_ms)) = confidence(rows.iter().map(|row| (row.word, row.timestamp_ms))) {
                let since = rows.iter().map(|row| row.index).min().unwrap_or(0);
                positives.push(Pair { item: rows[0].item, confidence, last_ms, since });
                let mut newest = rows.iter_mut().filter(|row| row.timestamp_ms == last_ms);
                situations.extend(newest.find_map(|row| row.context.take()).map(|context| *context));
            }
        }
        self.rows.clear();
        let (user, _) = key::split_id(&self.key)?;
        let circumstances = Circumstances { attributes: std::mem::take(&mut self.attributes), situations };
        Ok(Some(TrainingUser { slot: self.slot, user_id: stored(UserId::new(user))?, positives, circumstances }))
    }
}

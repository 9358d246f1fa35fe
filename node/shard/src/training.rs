//! Training input of a user shard: who allows it, and with what positives. Pure functions of a [`StateView`].
//!
//! But for [`PositivePair::since`], it does not depend on the order of the log: the same distinct events give the same input on any cluster. One scan reads a range of slots,
//! because a scan's beginning costs as much as some hundred records.

use crate::UserShard;
use crate::context_features;
use crate::feedback::aggregate_likes;
use crate::key::{self, RecordKind};
use crate::record::{EventRecord, UserRecord, check_stored_id, decode};
use crate::view::StateView;
use docent_placement::hash::fingerprint;
use docent_types::context::{ContextFeature, EncodedContext, UserSideFeatures};
use docent_types::error::Result;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Slot, SlotRange, TenantId, UserId};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// A user's positive events with one item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PositivePair {
    /// The number that the reader gave to the item.
    pub item: u32,
    /// The weight of the heaviest, above 0.
    pub confidence: f32,
    /// The time of the newest event, in milliseconds since the Unix epoch.
    pub last_ms: i64,
    /// The log index at which the first of them was kept. It says what an earlier cut had; no model depends on it.
    pub first_log_index: u64,
}

/// One user's training input.
#[derive(Clone, Debug, PartialEq)]
pub struct TrainingUser {
    /// The user's slot.
    pub slot: Slot,
    pub user_id: UserId,
    /// One for each item, sorted by number; not empty.
    pub positives: Vec<PositivePair>,
    pub side_features: UserSideFeatures,
}

/// Gives an item's number, the same one each time; asked for items of positives alone.
pub type AssignItemNumber<'n> = &'n mut dyn FnMut(&str) -> Result<u32>;

/// Visits the training input of `slots`: users who allow training and have positives, by (slot, id bytes).
pub fn scan_training_users(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    schema: &Schema,
    number: AssignItemNumber<'_>,
    visit: &mut dyn FnMut(TrainingUser) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let mut current = TrainingUserBuilder::new(Slot(slots.first));
    let (mut profiles, mut profiles_of) = (SlotProfiles::new(), Slot(slots.first));
    let mut is_over = false;
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        let Some(parts) = key::parse(key).filter(|parts| parts.tenant == tenant.as_str()) else {
            return Ok(ControlFlow::Continue(()));
        };
        match parts.kind {
            // In each slot all users come before the first event.
            RecordKind::User => {
                if profiles_of != parts.slot {
                    profiles.clear();
                    profiles_of = parts.slot;
                }
                let UserRecord { consent, attributes, .. } = decode("user", value)?;
                if !consent.train || !attributes.is_empty() {
                    profiles.insert(
                        parts.suffix.to_vec(),
                        (!consent.train, context_features::attribute_features(&attributes, schema)),
                    );
                }
            }
            RecordKind::Event => {
                if !current.is_same_user(&parts) {
                    if let Some(user) = current.finish(number)? {
                        is_over = visit(user)?.is_break();
                    }
                    current.start_user(&parts, &mut profiles)?;
                }
                if !current.has_opted_out {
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
        view: &dyn StateView,
        tenant: &TenantId,
        user_id: &UserId,
        schema: &Schema,
        number: AssignItemNumber<'_>,
    ) -> Result<Option<TrainingUser>> {
        let record = view.get(&self.key(tenant, RecordKind::User, user_id))?;
        let record = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let Some(record) = record.filter(|user| user.consent.train) else { return Ok(None) };
        let attributes = context_features::attribute_features(&record.attributes, schema);
        let mut current = TrainingUserBuilder { attributes, ..TrainingUserBuilder::new(self.slot(tenant, user_id)) };
        let events = self.key(tenant, RecordKind::Event, user_id);
        current.user_key.extend_from_slice(&events[key::prefix(current.slot, tenant, RecordKind::Event).len()..]);
        view.scan_prefix(&events, &mut |_, value| {
            current.add(&decode("event", value)?, schema);
            Ok(ControlFlow::Continue(()))
        })?;
        current.finish(number)
    }
}

/// Whether each user of a slot refuses training, and the attributes, by key. Users with neither are left out.
type SlotProfiles = BTreeMap<Vec<u8>, (bool, Vec<ContextFeature>)>;

/// The user whose events are read, and those so far that say something.
struct TrainingUserBuilder {
    slot: Slot,
    /// The id as keys have it, with its end mark: no other's begins with it. Empty before the first user.
    user_key: Vec<u8>,
    has_opted_out: bool,
    attributes: Vec<ContextFeature>,
    /// Ids of their items, side by side.
    item_id_buffer: String,
    events: Vec<TrainingEvent>,
    has_dislikes: bool,
}

struct TrainingEvent {
    /// The id's byte range in the text.
    item_id_range: Range<usize>,
    /// Its number, once it has one.
    item: u32,
    signal: f32,
    timestamp_ms: i64,
    log_index: u64,
    /// The item's fingerprint and the event's context, if it has one.
    context: Option<Box<(u64, EncodedContext)>>,
}

impl TrainingUserBuilder {
    fn new(slot: Slot) -> Self {
        Self {
            slot,
            user_key: Vec::new(),
            has_opted_out: false,
            attributes: Vec::new(),
            item_id_buffer: String::new(),
            events: Vec::new(),
            has_dislikes: false,
        }
    }

    fn is_same_user(&self, parts: &key::ParsedKey<'_>) -> bool {
        !self.user_key.is_empty() && self.slot == parts.slot && parts.suffix.starts_with(&self.user_key)
    }

    fn start_user(&mut self, parts: &key::ParsedKey<'_>, profiles: &mut SlotProfiles) -> Result<()> {
        let (_, event_id) = key::split_id(parts.suffix)?;
        self.slot = parts.slot;
        self.user_key.clear();
        self.user_key.extend_from_slice(&parts.suffix[..parts.suffix.len() - event_id.len()]);
        (self.has_opted_out, self.attributes) = profiles.remove(&self.user_key).unwrap_or_default();
        Ok(())
    }

    fn add(&mut self, event: &EventRecord<'_>, schema: &Schema) {
        let word = schema.signal(event.event_type, event.value);
        if word != 0.0 {
            let start = self.item_id_buffer.len();
            self.item_id_buffer.push_str(event.item_id);
            let (id, timestamp_ms, index) =
                (start..self.item_id_buffer.len(), event.timestamp_ms, event.sequence.log_index);
            let situation = EncodedContext {
                position: event.position,
                ..context_features::encode_context(event.context.iter().copied())
            };
            let context =
                (situation != EncodedContext::default()).then(|| Box::new((fingerprint(event.item_id), situation)));
            self.events.push(TrainingEvent {
                item_id_range: id,
                item: 0,
                signal: word,
                timestamp_ms,
                log_index: index,
                context,
            });
            self.has_dislikes |= word < 0.0;
        }
    }

    /// Drops what was taken back, before its items get numbers: one that nobody likes is in no model.
    fn drop_retracted_likes(&mut self) {
        if !std::mem::take(&mut self.has_dislikes) {
            return;
        }
        let mut refused: BTreeMap<&str, i64> = BTreeMap::new();
        for row in self.events.iter().filter(|row| row.signal < 0.0) {
            let newest = refused.entry(&self.item_id_buffer[row.item_id_range.clone()]).or_insert(row.timestamp_ms);
            *newest = row.timestamp_ms.max(*newest);
        }
        let text = &self.item_id_buffer;
        self.events
            .retain(|row| row.signal > 0.0 && Some(&row.timestamp_ms) > refused.get(&text[row.item_id_range.clone()]));
    }

    /// The user, if there are positives.
    fn finish(&mut self, number: AssignItemNumber<'_>) -> Result<Option<TrainingUser>> {
        self.drop_retracted_likes();
        for row in &mut self.events {
            row.item = number(&self.item_id_buffer[row.item_id_range.clone()])?;
        }
        self.item_id_buffer.clear();
        if self.events.is_empty() {
            return Ok(None);
        }
        self.events.sort_by_key(|row| row.item);
        let mut positives = Vec::with_capacity(self.events.len());
        let mut situations = BTreeMap::new();
        for rows in self.events.chunk_by_mut(|a, b| a.item == b.item) {
            if let Some((confidence, last_ms)) = aggregate_likes(rows.iter().map(|row| (row.signal, row.timestamp_ms)))
            {
                let since = rows.iter().map(|row| row.log_index).min().unwrap_or(0);
                positives.push(PositivePair { item: rows[0].item, confidence, last_ms, first_log_index: since });
                let mut newest = rows.iter_mut().filter(|row| row.timestamp_ms == last_ms);
                situations.extend(newest.find_map(|row| row.context.take()).map(|context| *context));
            }
        }
        self.events.clear();
        let (user, _) = key::split_id(&self.user_key)?;
        let circumstances =
            UserSideFeatures { attribute_features: std::mem::take(&mut self.attributes), contexts: situations };
        Ok(Some(TrainingUser {
            slot: self.slot,
            user_id: check_stored_id(UserId::new(user))?,
            positives,
            side_features: circumstances,
        }))
    }
}

//! Reads training input from a user shard: the users who consent to training, with their positive interactions.
//!
//! Apart from [`PositivePair::first_log_index`], the result does not depend on the order of the log, so the same set of
//! events gives the same input on any cluster. One scan covers a whole range of slots, because starting a scan costs as
//! much as reading a few hundred records.

mod clicked_lists;
mod event_details;

pub use clicked_lists::training_exposure;

use crate::context_features;
use crate::signals::{LikeStrengths, ListClickTimes, aggregate_likes, extent_in_time};
use docent_placement::hash::fingerprint;
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::{EventRecord, UserRecord, check_stored_id, decode};
use docent_shard::{StateView, UserShard};
use docent_types::burst::HistoryDepth;
use docent_types::context::{ContextFeature, EventDetails, RepeatedEvent, UserSideFeatures};
use docent_types::error::Result;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Slot, SlotRange, UserId};
use event_details::EventDetailsEncoder;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// The aggregate of a user's positive events on one item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PositivePair {
    /// The number that the caller assigned to the item.
    pub item: u32,
    /// The weight of the strongest event; always positive.
    pub confidence: f32,
    /// The time of the newest event, in milliseconds since the Unix epoch.
    pub last_ms: i64,
    /// The log index of the earliest of the events. It shows whether an earlier training snapshot contained the pair;
    /// no model depends on it.
    pub first_log_index: u64,
    /// The type, session and context of the newest event.
    pub details: EventDetails,
}

/// One user's training input.
#[derive(Clone, Debug, PartialEq)]
pub struct TrainingUser {
    /// The user's slot.
    pub slot: Slot,
    pub user_id: UserId,
    /// One pair for each liked item, sorted by item number. Never empty.
    pub positives: Vec<PositivePair>,
    pub side_features: UserSideFeatures,
    /// How much history the user's likes make up.
    pub depth: HistoryDepth,
}

/// How the items of events are identified in training input.
pub struct ItemNaming<'n> {
    /// Returns the id of the product for which the likes of an item count, or `None` if they count for the item itself.
    /// A dislike retracts only the likes of the same item.
    pub product_id: &'n dyn Fn(&str) -> Option<&'n str>,
    /// Maps the id of an item or a product to a number, always the same one. It is called only for those that some user
    /// likes.
    pub item_number: &'n mut dyn FnMut(&str) -> Result<u32>,
}

/// Visits the users of `slots` who consent to training and have positives, ordered by slot and then by id.
pub fn scan_training_users(
    view: &dyn StateView,
    slots: SlotRange,
    schema: &Schema,
    mut naming: ItemNaming<'_>,
    visit: &mut dyn FnMut(TrainingUser) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let mut builder = TrainingUserBuilder::new(Slot(slots.first));
    let mut profiles = SlotProfiles::new();
    let mut profiles_slot = Slot(slots.first);
    let mut is_stopped = false;
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    view.scan(&from, Some(&to), &mut |key, value| {
        let Some(parsed) = key::parse(key) else {
            return Ok(ControlFlow::Continue(()));
        };
        match parsed.kind {
            // Within a slot, all user records sort before the first event.
            RecordKind::User => {
                if profiles_slot != parsed.slot {
                    profiles.clear();
                    profiles_slot = parsed.slot;
                }
                let UserRecord { consent, attributes, .. } = decode("user", value)?;
                if !consent.train || !attributes.is_empty() {
                    let profile = TrainingProfile {
                        has_opted_out: !consent.train,
                        attributes: context_features::attribute_features(&attributes, schema),
                    };
                    profiles.insert(parsed.suffix.to_vec(), profile);
                }
            }
            RecordKind::Event => {
                if !builder.is_same_user(&parsed) {
                    if let Some(user) = builder.finish(&mut naming)? {
                        is_stopped = visit(user)?.is_break();
                    }
                    builder.start_user(&parsed, &mut profiles)?;
                }
                if !builder.has_opted_out {
                    builder.add(&decode("event", value)?, schema);
                }
            }
            _ => {}
        }
        Ok(if is_stopped { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    if !is_stopped && let Some(user) = builder.finish(&mut naming)? {
        let _ = visit(user)?;
    }
    Ok(())
}

/// Returns what [`scan_training_users`] yields for one user, or `None` if it skips that user.
pub fn training_user(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    schema: &Schema,
    mut naming: ItemNaming<'_>,
) -> Result<Option<TrainingUser>> {
    let record = view.get(&shard.key(RecordKind::User, user_id))?;
    let record = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
    let Some(record) = record.filter(|user| user.consent.train) else { return Ok(None) };
    let attributes = context_features::attribute_features(&record.attributes, schema);
    let mut builder = TrainingUserBuilder { attributes, ..TrainingUserBuilder::new(shard.slot(user_id)) };
    let event_prefix = shard.key(RecordKind::Event, user_id);
    let slot_prefix = key::prefix(builder.slot, RecordKind::Event);
    builder.user_key.extend_from_slice(&event_prefix[slot_prefix.len()..]);
    view.scan_prefix(&event_prefix, &mut |_, value| {
        builder.add(&decode("event", value)?, schema);
        Ok(ControlFlow::Continue(()))
    })?;
    builder.finish(&mut naming)
}

/// The profiles of one slot's users, by key suffix. Users with the default profile are omitted.
type SlotProfiles = BTreeMap<Vec<u8>, TrainingProfile>;

/// What training needs from a user's record.
#[derive(Default)]
struct TrainingProfile {
    has_opted_out: bool,
    attributes: Vec<ContextFeature>,
}

/// Collects the likes and dislikes of one user at a time. Its buffers are reused from user to user.
struct TrainingUserBuilder {
    slot: Slot,
    /// The user id as encoded in keys, with its terminator. Empty before the first user.
    user_key: Vec<u8>,
    has_opted_out: bool,
    attributes: Vec<ContextFeature>,
    /// The concatenated item ids of `events`.
    item_id_buffer: String,
    events: Vec<TrainingEvent>,
    strengths: LikeStrengths,
    has_dislikes: bool,
    details: EventDetailsEncoder,
}

struct TrainingEvent {
    /// The byte range of the item's id in `item_id_buffer`.
    item_id_range: Range<usize>,
    /// The item's number; zero until `finish` assigns it.
    item: u32,
    signal: f32,
    timestamp_ms: i64,
    /// See [`EventRecord::trusted_time_ms`].
    trusted_time_ms: Option<i64>,
    is_from_browser: bool,
    log_index: u64,
    details: EventDetails,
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
            strengths: LikeStrengths::default(),
            has_dislikes: false,
            details: EventDetailsEncoder::default(),
        }
    }

    fn is_same_user(&self, parsed: &key::ParsedKey<'_>) -> bool {
        !self.user_key.is_empty() && self.slot == parsed.slot && parsed.suffix.starts_with(&self.user_key)
    }

    fn start_user(&mut self, parsed: &key::ParsedKey<'_>, profiles: &mut SlotProfiles) -> Result<()> {
        let (_, event_id) = key::split_id(parsed.suffix)?;
        self.slot = parsed.slot;
        self.user_key.clear();
        self.user_key.extend_from_slice(&parsed.suffix[..parsed.suffix.len() - event_id.len()]);
        let profile = profiles.remove(&self.user_key).unwrap_or_default();
        self.has_opted_out = profile.has_opted_out;
        self.attributes = profile.attributes;
        Ok(())
    }

    fn add(&mut self, event: &EventRecord<'_>, schema: &Schema) {
        let signal = schema.signal(event.event_type, event.value);
        if signal == 0.0 {
            return;
        }

        let start = self.item_id_buffer.len();
        self.item_id_buffer.push_str(event.item_id);
        self.strengths.add(self.events.len(), event, schema);
        self.events.push(TrainingEvent {
            item_id_range: start..self.item_id_buffer.len(),
            item: 0,
            signal,
            timestamp_ms: event.timestamp_ms,
            trusted_time_ms: event.trusted_time_ms(),
            is_from_browser: event.is_from_browser(),
            log_index: event.sequence.log_index,
            details: self.details.encode(event, schema),
        });
        self.has_dislikes |= signal < 0.0;
    }

    /// Removes dislikes and the likes that they override. This happens before items are numbered, so that an item that
    /// no user likes stays out of the model.
    fn drop_retracted_likes(&mut self) {
        if !std::mem::take(&mut self.has_dislikes) {
            return;
        }
        let mut newest_dislikes_ms: BTreeMap<&str, i64> = BTreeMap::new();
        for event in self.events.iter().filter(|event| event.signal < 0.0) {
            let newest = newest_dislikes_ms
                .entry(&self.item_id_buffer[event.item_id_range.clone()])
                .or_insert(event.timestamp_ms);
            *newest = event.timestamp_ms.max(*newest);
        }
        let item_ids = &self.item_id_buffer;
        self.events.retain(|event| {
            event.signal > 0.0
                && Some(&event.timestamp_ms) > newest_dislikes_ms.get(&item_ids[event.item_id_range.clone()])
        });
    }

    /// Returns the current user, or `None` if they have no positives, and clears the buffers for the next one.
    fn finish(&mut self, naming: &mut ItemNaming<'_>) -> Result<Option<TrainingUser>> {
        for (index, factor) in std::mem::take(&mut self.strengths).into_factors() {
            self.events[index].signal *= factor;
        }
        self.drop_retracted_likes();
        for event in &mut self.events {
            if let Some(product_id) = (naming.product_id)(&self.item_id_buffer[event.item_id_range.clone()]) {
                let start = self.item_id_buffer.len();
                self.item_id_buffer.push_str(product_id);
                event.item_id_range = start..self.item_id_buffer.len();
            }
            event.item = (naming.item_number)(&self.item_id_buffer[event.item_id_range.clone()])?;
        }
        let contexts = self.details.finish_user();
        if self.events.is_empty() {
            self.item_id_buffer.clear();
            return Ok(None);
        }
        self.events.sort_by_key(|event| event.item);
        let depth = history_depth(&self.events);
        let is_unproven = depth != HistoryDepth::Established && self.events.iter().all(|like| like.is_from_browser);
        let mut positives = Vec::with_capacity(self.events.len());
        let mut repeated_events = Vec::new();
        for item_events in self.events.chunk_by_mut(|a, b| a.item == b.item) {
            attribute_to_lists(item_events);
            if let Some((confidence, last_ms)) =
                aggregate_likes(item_events.iter().map(|event| (event.signal, event.timestamp_ms)))
            {
                let first_log_index = item_events.iter().map(|event| event.log_index).min().unwrap_or(0);
                let newest = newest_event_index(item_events);
                let TrainingEvent { item, details, .. } = item_events[newest];
                positives.push(PositivePair { item, confidence, last_ms, first_log_index, details });
                for (_, event) in item_events.iter().enumerate().filter(|(index, _)| *index != newest) {
                    repeated_events.push(RepeatedEvent {
                        item_fingerprint: fingerprint(&self.item_id_buffer[event.item_id_range.clone()]),
                        timestamp_ms: event.timestamp_ms,
                        weight: event.signal,
                        details: event.details,
                    });
                }
            }
        }
        repeated_events.sort_by_key(|event| (event.item_fingerprint, event.timestamp_ms));
        repeated_events.shrink_to_fit();
        positives.shrink_to_fit();
        self.events.clear();
        self.item_id_buffer.clear();

        let (user_id, _) = key::split_id(&self.user_key)?;
        let attribute_features = std::mem::take(&mut self.attributes);
        let side_features = UserSideFeatures { attribute_features, contexts, repeated_events, is_unproven };
        Ok(Some(TrainingUser {
            slot: self.slot,
            user_id: check_stored_id(UserId::new(user_id))?,
            positives,
            side_features,
            depth,
        }))
    }
}

/// Marks those of an item's likes as recommended that follow a click in one of Docent's lists.
fn attribute_to_lists(likes: &mut [TrainingEvent]) {
    let clicks =
        ListClickTimes::new(likes.iter().filter(|like| like.details.is_recommended).map(|like| like.timestamp_ms));
    for like in likes {
        like.details.is_recommended = clicks.have_caused(like.timestamp_ms);
    }
}

/// Classifies a user by their likes, which must be sorted by item.
fn history_depth(likes: &[TrainingEvent]) -> HistoryDepth {
    let mut extent = extent_in_time(likes.iter().map(|like| like.trusted_time_ms));
    for item_likes in likes.chunk_by(|a, b| a.item == b.item) {
        extent.items += 1;
        extent.feedback_items += 1;
        extent.reported_items += usize::from(item_likes.iter().any(|like| !like.is_from_browser));
    }
    extent.depth()
}

/// Returns the index of the newest of an item's events. Among equally new ones, the first that has a context wins.
fn newest_event_index(events: &[TrainingEvent]) -> usize {
    let newest = events
        .iter()
        .enumerate()
        .max_by_key(|(index, event)| (event.timestamp_ms, event.details.context_number != 0, Reverse(*index)));
    newest.map_or(0, |(index, _)| index)
}

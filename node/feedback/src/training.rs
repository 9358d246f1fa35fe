//! Reads training input from a user shard: the users who consent to training, with their positive interactions.
//!
//! Apart from [`PositivePair::first_log_index`], the result does not depend on the order of the log, so the same set of
//! events gives the same input on any cluster. One scan covers a whole range of slots, because starting a scan costs as
//! much as reading a few hundred records.

mod clicked_lists;
mod event_details;
mod event_selection;

pub use clicked_lists::training_exposure;
pub use event_selection::{EventSelection, HoldoutRule, SplitPart};

use crate::attribution::{AttributableEvent, AttributionWindow, attribute};
use crate::context_features;
use crate::meaning::{ClassifiedEvent, OrderTypes};
use crate::signals::{DepthEvidence, aggregate_likes, history_depth};
use crate::user_events::{UserEvent, UserEvents};
use docent_placement::hash::fingerprint;
use docent_shard::events::{Scanned, scan_with_events};
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::{UserRecord, check_stored_id, decode};
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::{StateView, UserShard};
use docent_types::burst::HistoryDepth;
use docent_types::context::{BadRating, ContextFeature, EventDetails, RepeatedEvent, UserSideFeatures};
use docent_types::error::Result;
use docent_types::event_record::EventRecord;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Slot, SlotRange, UserId};
use event_details::EventDetailsEncoder;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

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
    /// True if one of the likes is a purchase that a backend has reported.
    pub is_customer: bool,
}

/// How the items of events are identified in training input.
pub struct ItemNaming<'n> {
    /// Returns the id of the product for which the likes of an item count, or `None` if they count for the item itself.
    pub product_id: &'n dyn Fn(&str) -> Option<&'n str>,
    /// Maps the id of an item or a product to a number, always the same one. It is called only for those that some user
    /// likes.
    pub item_number: &'n mut dyn FnMut(&str) -> Result<u32>,
}

impl ItemNaming<'_> {
    fn product_fingerprint(&self, item_id: &str) -> u64 {
        fingerprint((self.product_id)(item_id).unwrap_or(item_id))
    }
}

/// Visits the users of `slots` who consent to training and have positives, ordered by slot and then by id.
pub fn scan_training_users(
    shard: &UserShard,
    view: &dyn StateView,
    slots: SlotRange,
    schema: &Schema,
    selection: EventSelection,
    mut naming: ItemNaming<'_>,
    visit: &mut dyn FnMut(TrainingUser) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let mut builder = TrainingUserBuilder::new(Slot(slots.first), selection);
    let mut profiles = SlotProfiles::new();
    let mut profiles_slot = Slot(slots.first);
    let mut is_stopped = false;
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    scan_with_events(view, &from, Some(&to), &mut |scanned| {
        match scanned {
            // Within a slot, all user records sort before the first event.
            Scanned::Record { key, value } => {
                let Some(parsed) = key::parse(key).filter(|parsed| parsed.kind == RecordKind::User) else {
                    return Ok(ControlFlow::Continue(()));
                };
                if profiles_slot != parsed.slot {
                    profiles.clear();
                    profiles_slot = parsed.slot;
                }
                let profile = TrainingProfile::new(shard, &decode("user", value)?, schema);
                if profile.has_opted_out || !profile.attributes.is_empty() || !profile.early_refunds.is_empty() {
                    profiles.insert(parsed.suffix.to_vec(), profile);
                }
            }
            Scanned::Events(run) => {
                if run.is_first {
                    if let Some(user) = builder.finish(&mut naming)? {
                        is_stopped = visit(user)?.is_break();
                    }
                    builder.start_user(&run.user_key()?, &mut profiles);
                }
                if !builder.has_opted_out {
                    run.records.iter().try_for_each(|record| builder.add_record(record, schema))?;
                }
            }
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
    selection: EventSelection,
    mut naming: ItemNaming<'_>,
) -> Result<Option<TrainingUser>> {
    let Some(record) = shard.user_record(view, user_id)?.filter(|user| user.consent.train) else { return Ok(None) };
    let mut builder = TrainingUserBuilder::new(shard.slot(user_id), selection);
    builder.reset(TrainingProfile::new(shard, &record, schema));
    let event_prefix = shard.key(RecordKind::Event, user_id);
    let slot_prefix = key::prefix(builder.slot, RecordKind::Event);
    builder.user_key.extend_from_slice(&event_prefix[slot_prefix.len()..]);
    shard.events(user_id).for_each(view, |record| builder.add_record(record, schema))?;
    builder.finish(&mut naming)
}

/// The profiles of one slot's users, by key suffix. Users with the default profile are omitted.
type SlotProfiles = BTreeMap<Vec<u8>, TrainingProfile>;

/// What training needs from a user's record.
#[derive(Default)]
struct TrainingProfile {
    has_opted_out: bool,
    attributes: Vec<ContextFeature>,
    early_refunds: EarlyRefunds,
}

impl TrainingProfile {
    fn new(shard: &UserShard, user: &UserRecord, schema: &Schema) -> TrainingProfile {
        TrainingProfile {
            has_opted_out: !user.consent.train,
            attributes: context_features::attribute_features(&user.attributes, schema),
            early_refunds: shard.early_refunds(user),
        }
    }
}

/// Collects the likes and dislikes of one user at a time. Its buffers are reused from user to user.
struct TrainingUserBuilder {
    slot: Slot,
    selection: EventSelection,
    /// The user id as encoded in keys, with its terminator. Empty before the first user.
    user_key: Vec<u8>,
    has_opted_out: bool,
    attributes: Vec<ContextFeature>,
    user: UserEvents<TrainingFields>,
    /// The item and the time of each bad rating that a backend has reported.
    bad_ratings: Vec<(String, i64)>,
    details: EventDetailsEncoder,
}

type TrainingEvent = UserEvent<TrainingFields>;

struct TrainingFields {
    /// The item's number; zero until `finish` assigns it.
    item: u32,
    is_purchase: bool,
    /// See [`ClassifiedEvent::clicked_list`].
    list: Option<u64>,
    /// See [`EventRecord::trusted_time_ms`].
    trusted_time_ms: Option<i64>,
    is_from_browser: bool,
    log_index: u64,
    details: EventDetails,
}

impl TrainingUserBuilder {
    fn new(slot: Slot, selection: EventSelection) -> Self {
        Self {
            slot,
            selection,
            user_key: Vec::new(),
            has_opted_out: false,
            attributes: Vec::new(),
            user: UserEvents::new(),
            bad_ratings: Vec::new(),
            details: EventDetailsEncoder::default(),
        }
    }

    fn start_user(&mut self, user_key: &key::ParsedKey<'_>, profiles: &mut SlotProfiles) {
        self.slot = user_key.slot;
        user_key.suffix.clone_into(&mut self.user_key);
        self.reset(profiles.remove(&self.user_key).unwrap_or_default());
    }

    fn reset(&mut self, profile: TrainingProfile) {
        self.has_opted_out = profile.has_opted_out;
        self.attributes = profile.attributes;
        self.user.reset(profile.early_refunds);
        self.bad_ratings.clear();
    }

    fn add_record(&mut self, record: &EventRecord<'_>, schema: &Schema) -> Result<()> {
        // Ordinary training must not pay for decoding the id.
        let mut user_id = String::new();
        if self.selection.part != SplitPart::All {
            user_id = key::split_id(&self.user_key)?.0.into_owned();
        }
        record.for_each_event(|event| {
            if self.selection.includes(&user_id, event) {
                self.add(event, schema);
            }
            Ok(())
        })
    }

    fn add(&mut self, record: &EventRecord<'_>, schema: &Schema) {
        let event = ClassifiedEvent::new(record, schema, OrderTypes::Preference);
        if event.is_bad_rating(schema) && !record.is_from_browser() {
            self.bad_ratings.push((record.item_id.to_owned(), record.timestamp_ms));
        }
        if event.signal == 0.0 && event.order_role.is_none() {
            return;
        }
        let fields = TrainingFields {
            item: 0,
            is_purchase: event.is_purchase(),
            list: event.clicked_list(),
            trusted_time_ms: record.trusted_time_ms(),
            is_from_browser: record.is_from_browser(),
            log_index: record.sequence.log_index,
            details: self.details.encode(record, schema),
        };
        self.user.add(&event, schema, fields);
    }

    /// Marks the events as recommended that are credited to a click in one of Docent's lists.
    fn attribute_to_lists(&mut self, naming: &ItemNaming<'_>) {
        let UserEvents { item_ids, events, .. } = &mut self.user;
        if events.iter().all(|event| event.fields.list.is_none()) {
            return;
        }
        let attributable = events.iter().enumerate().map(|(index, event)| AttributableEvent {
            index,
            product: naming.product_fingerprint(item_ids.of(event)),
            timestamp_ms: event.timestamp_ms,
            is_purchase: event.fields.is_purchase,
            list: event.fields.list,
        });
        for credit in attribute(attributable.collect(), AttributionWindow::DEFAULT) {
            events[credit.event].fields.details.is_recommended = true;
        }
    }

    /// Keeps only the likes that no dislike of their item has followed. This happens before items are numbered, so that
    /// an item that no user likes stays out of the model.
    fn keep_unretracted_likes(&mut self) {
        let UserEvents { item_ids, events, .. } = &mut self.user;
        let mut newest_dislikes_ms: BTreeMap<&str, i64> = BTreeMap::new();
        for event in events.iter().filter(|event| event.signal < 0.0) {
            let newest = newest_dislikes_ms.entry(item_ids.of(event)).or_insert(event.timestamp_ms);
            *newest = event.timestamp_ms.max(*newest);
        }
        events.retain(|event| {
            event.signal > 0.0 && Some(&event.timestamp_ms) > newest_dislikes_ms.get(item_ids.of(event))
        });
    }

    /// Returns the newest bad rating of each product that has none of the [kept](Self::keep_unretracted_likes) likes.
    fn bad_ratings_by_product(&self, naming: &ItemNaming<'_>) -> Vec<BadRating> {
        if self.bad_ratings.is_empty() {
            return Vec::new();
        }
        let mut newest_ms: BTreeMap<u64, i64> = BTreeMap::new();
        for (item_id, timestamp_ms) in &self.bad_ratings {
            let newest = newest_ms.entry(naming.product_fingerprint(item_id)).or_insert(*timestamp_ms);
            *newest = i64::max(*newest, *timestamp_ms);
        }
        for like in &self.user.events {
            newest_ms.remove(&naming.product_fingerprint(self.user.item_ids.of(like)));
        }
        newest_ms
            .into_iter()
            .map(|(item_fingerprint, timestamp_ms)| BadRating { item_fingerprint, timestamp_ms })
            .collect()
    }

    /// Returns the current user, or `None` if they have no positives. Call it once for each user.
    fn finish(&mut self, naming: &mut ItemNaming<'_>) -> Result<Option<TrainingUser>> {
        self.user.correct_signals(&|item_id| naming.product_fingerprint(item_id));
        self.attribute_to_lists(naming);
        self.keep_unretracted_likes();
        let bad_ratings = self.bad_ratings_by_product(naming);
        let UserEvents { item_ids, events, .. } = &mut self.user;
        for event in events.iter_mut() {
            if let Some(product_id) = (naming.product_id)(item_ids.of(event)) {
                event.item_id_range = item_ids.push(product_id);
            }
            event.fields.item = (naming.item_number)(item_ids.of(event))?;
        }
        let contexts = self.details.finish_user();
        if events.is_empty() {
            return Ok(None);
        }
        separate_simultaneous_orders(events);
        events.sort_by_key(|event| event.fields.item);
        let depth = history_depth(events, depth_evidence);
        let is_customer = events.iter().any(|like| like.fields.is_purchase && !like.fields.is_from_browser);
        let is_unnamed = events.iter().all(|like| like.fields.is_from_browser);
        let is_unproven = is_unnamed && depth != HistoryDepth::Established;
        let claimed_types = claimed_types(events);
        let is_new_rater = !bad_ratings.is_empty() && depth != HistoryDepth::Established;
        let mut positives = Vec::with_capacity(events.len());
        let mut repeated_events = Vec::new();
        for item_events in events.chunk_by(|a, b| a.fields.item == b.fields.item) {
            if let Some((confidence, last_ms)) =
                aggregate_likes(item_events.iter().map(|event| (event.signal, event.timestamp_ms)))
            {
                let first_log_index = item_events.iter().map(|event| event.fields.log_index).min().unwrap_or(0);
                let newest = newest_event_index(item_events);
                let TrainingFields { item, details, .. } = item_events[newest].fields;
                positives.push(PositivePair { item, confidence, last_ms, first_log_index, details });
                for (_, event) in item_events.iter().enumerate().filter(|(index, _)| *index != newest) {
                    repeated_events.push(RepeatedEvent {
                        item_fingerprint: fingerprint(item_ids.of(event)),
                        timestamp_ms: event.timestamp_ms,
                        weight: event.signal,
                        details: event.fields.details,
                    });
                }
            }
        }
        repeated_events.sort_by_key(|event| (event.item_fingerprint, event.timestamp_ms));
        repeated_events.shrink_to_fit();
        positives.shrink_to_fit();

        let (user_id, _) = key::split_id(&self.user_key)?;
        let attribute_features = std::mem::take(&mut self.attributes);
        let side_features = UserSideFeatures {
            attribute_features,
            contexts,
            repeated_events,
            is_unnamed,
            is_unproven,
            claimed_types,
            bad_ratings,
            is_new_rater,
        };
        Ok(Some(TrainingUser {
            slot: self.slot,
            user_id: check_stored_id(UserId::new(user_id))?,
            positives,
            side_features,
            depth,
            is_customer,
        }))
    }
}

/// Puts a millisecond between orders with the same time, such as a till's receipts that have only a date. Simultaneous
/// events would be one visit, and so count as bought together.
fn separate_simultaneous_orders(likes: &mut [TrainingEvent]) {
    let order_of = |like: &TrainingEvent| {
        let session = like.fields.details.session;
        (like.fields.is_purchase && session != 0).then_some((like.timestamp_ms, session))
    };
    let mut orders = Vec::from_iter(likes.iter().filter_map(order_of));
    orders.sort_unstable();
    orders.dedup();
    for like in likes {
        if let Some(order) = order_of(like) {
            let first_of_time = orders.partition_point(|(timestamp_ms, _)| *timestamp_ms < order.0);
            like.timestamp_ms += orders[first_of_time..].partition_point(|other| *other < order) as i64;
        }
    }
}

/// See [`UserSideFeatures::claimed_types`].
fn claimed_types(likes: &[TrainingEvent]) -> Vec<u8> {
    let claims = likes.iter().filter(|like| like.fields.is_from_browser);
    let mut types: BTreeSet<u8> = claims.map(|like| like.fields.details.event_type).collect();
    for like in likes.iter().filter(|like| !like.fields.is_from_browser) {
        types.remove(&like.fields.details.event_type);
    }
    types.into_iter().collect()
}

fn depth_evidence(like: &TrainingEvent) -> DepthEvidence {
    let TrainingFields { item, trusted_time_ms, is_from_browser, .. } = like.fields;
    DepthEvidence { item, trusted_time_ms, is_feedback: true, is_from_browser }
}

/// Returns the index of the newest of an item's events. Among equally new ones, the first that has a context wins.
fn newest_event_index(events: &[TrainingEvent]) -> usize {
    let newest = events
        .iter()
        .enumerate()
        .max_by_key(|(index, event)| (event.timestamp_ms, event.fields.details.context_number != 0, Reverse(*index)));
    newest.map_or(0, |(index, _)| index)
}

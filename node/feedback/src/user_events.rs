//! Collects one user's events, and corrects each one's signal by the others: by refunds, by removals, and by the
//! user's usual values.

use crate::activity::{ActivityEvent, UserActivity};
use crate::meaning::{ClassifiedEvent, OrderTypes};
use crate::orders::{OrderEvent, UserOrders};
use crate::removals::{ListEvent, RemovalRules};
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::{StateView, UserShard};
use docent_types::schema::Schema;
use docent_types::{Result, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

/// A value makes a like at most this many times as strong as the user's mean, and at least the next share of it.
const MAX_RELATIVE_STRENGTH: f32 = 8.0;
const MIN_RELATIVE_STRENGTH: f32 = 0.02;

/// The [strengths](Schema::like_strength) of one user's likes by event type, each with the caller's index of its event.
#[derive(Default)]
struct LikeStrengths(BTreeMap<String, Vec<(usize, f32)>>);

impl LikeStrengths {
    fn add(&mut self, index: usize, event_type: &str, value: Option<f32>, schema: &Schema) {
        if let Some(strength) = schema.like_strength(event_type, value) {
            self.0.entry(event_type.to_owned()).or_default().push((index, strength));
        }
    }

    /// Returns each index with its strength relative to the user's habits. Ten plays are much for one listener, and
    /// nothing for another.
    fn into_factors(self, void_events: &BTreeSet<usize>) -> Vec<(usize, f32)> {
        let mut factors = Vec::new();
        for mut likes in self.0.into_values() {
            likes.retain(|(index, _)| !void_events.contains(index));
            let mean = likes.iter().map(|(_, strength)| f64::from(*strength)).sum::<f64>() / likes.len() as f64;
            for (index, strength) in likes {
                factors.push((index, (strength / mean as f32).clamp(MIN_RELATIVE_STRENGTH, MAX_RELATIVE_STRENGTH)));
            }
        }
        factors
    }
}

/// Classifies and visits a user's events, in the order of their ids. Returns false if there are more than `max_events`.
pub(crate) fn scan_user_events(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    schema: &Schema,
    max_events: usize,
    mut visit: impl FnMut(&ClassifiedEvent<'_>),
) -> Result<bool> {
    let mut event_count = 0;
    shard.events(user_id).scan(view, |stored| {
        stored.for_each_event(|record| {
            event_count += 1;
            visit(&ClassifiedEvent::new(record, schema, OrderTypes::Preference));
            Ok(())
        })?;
        Ok(if event_count > max_events { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(event_count <= max_events)
}

/// An event with the further `fields` that its reader needs.
pub(crate) struct UserEvent<T> {
    /// The place of the item's id in [`UserEvents::item_ids`].
    pub(crate) item_id_range: Range<usize>,
    pub(crate) timestamp_ms: i64,
    /// Positive for a like, negative for a dislike, and otherwise 0.
    pub(crate) signal: f32,
    /// True for one of the [void events](crate::orders::RefundEffects::void_events), and for what a removal has
    /// voided. They hide nothing.
    pub(crate) is_void: bool,
    /// See [`RemovalRules::type_number`]. It is `None` for an event that is no feedback.
    pub(crate) type_number: Option<usize>,
    pub(crate) is_purchase: bool,
    pub(crate) fields: T,
}

/// Concatenated item ids. One buffer for all events avoids an allocation for each.
#[derive(Default)]
pub(crate) struct ItemIdBuffer(String);

impl ItemIdBuffer {
    /// Appends an id and returns its place.
    pub(crate) fn push(&mut self, item_id: &str) -> Range<usize> {
        let start = self.0.len();
        self.0.push_str(item_id);
        start..self.0.len()
    }

    pub(crate) fn of<T>(&self, event: &UserEvent<T>) -> &str {
        &self.0[event.item_id_range.clone()]
    }
}

/// The events of one user. A reader may leave out any but purchases and refunds.
pub(crate) struct UserEvents<T> {
    pub(crate) item_ids: ItemIdBuffer,
    /// They must keep their order until [`Self::correct_signals`] has run.
    pub(crate) events: Vec<UserEvent<T>>,
    early_refunds: EarlyRefunds,
    orders: UserOrders,
    strengths: LikeStrengths,
    removal_rules: RemovalRules,
    has_removals: bool,
}

impl<T> UserEvents<T> {
    pub(crate) fn new() -> UserEvents<T> {
        UserEvents {
            item_ids: ItemIdBuffer::default(),
            events: Vec::new(),
            early_refunds: EarlyRefunds::default(),
            orders: UserOrders::default(),
            strengths: LikeStrengths::default(),
            removal_rules: RemovalRules::default(),
            has_removals: false,
        }
    }

    /// Starts another user, and keeps the allocations.
    pub(crate) fn reset(&mut self, early_refunds: EarlyRefunds) {
        self.item_ids.0.clear();
        self.events.clear();
        self.early_refunds = early_refunds;
        self.orders.clear();
        self.has_removals = false;
        self.strengths = LikeStrengths::default();
    }

    pub(crate) fn add(&mut self, event: &ClassifiedEvent<'_>, schema: &Schema, fields: T) {
        let index = self.events.len();
        self.orders.add(index, OrderEvent::new(event, &self.early_refunds));
        self.strengths.add(index, event.record.event_type, event.record.value, schema);
        self.add_signal(event.record.item_id, event.record.timestamp_ms, event.signal, fields);
        self.set_last_type(event.event_type, event.is_purchase(), schema);
    }

    /// Adds an event of an activity, which has already applied the early refunds.
    pub(crate) fn add_from(&mut self, activity: &UserActivity, event: &ActivityEvent, schema: &Schema, fields: T) {
        let index = self.events.len();
        self.orders.add(index, event.order_event());
        self.strengths.add(index, activity.event_type(event), event.value, schema);
        self.add_signal(activity.item_id(event), event.timestamp_ms, event.signal, fields);
        self.set_last_type(activity.event_type(event), event.is_purchase(), schema);
    }

    fn set_last_type(&mut self, event_type: &str, is_purchase: bool, schema: &Schema) {
        if let Some(event) = self.events.last_mut().filter(|event| event.signal != 0.0) {
            event.type_number = Some(self.removal_rules.type_number(event_type, schema));
            event.is_purchase = is_purchase;
            self.has_removals |= self.removal_rules.is_removal(event.type_number);
        }
    }

    /// Adds an event of which only the signal is known.
    pub(crate) fn add_signal(&mut self, item_id: &str, timestamp_ms: i64, signal: f32, fields: T) {
        let item_id_range = self.item_ids.push(item_id);
        self.events.push(UserEvent {
            item_id_range,
            timestamp_ms,
            signal,
            is_void: false,
            type_number: None,
            is_purchase: false,
            fields,
        });
    }

    /// Returns true if [`Self::correct_signals`] depends on which items are variants of one product.
    pub(crate) fn has_refunds(&self) -> bool {
        self.has_removals || self.orders.has_refunds()
    }

    /// Corrects the signals, once all events are added. `product_of` returns a number that the variants of a product
    /// share, and is called only for a user with refunds or removals.
    pub(crate) fn correct_signals(&mut self, product_of: &dyn Fn(&str) -> u64) {
        let refunds = self.orders.match_refunds(&|index| product_of(self.item_ids.of(&self.events[index])));
        for (index, factor) in std::mem::take(&mut self.strengths).into_factors(&refunds.void_events) {
            self.events[index].signal *= factor;
        }
        for &index in &refunds.void_events {
            self.events[index].signal = 0.0;
            self.events[index].is_void = true;
        }
        if self.has_removals {
            self.apply_removals(product_of);
        }
        if refunds.returned_products.is_empty() {
            return;
        }
        for like in self.events.iter_mut().filter(|event| event.signal > 0.0) {
            if refunds.returned_products.contains(&product_of(self.item_ids.of(like))) {
                like.signal = 0.0;
            }
        }
    }

    fn apply_removals(&mut self, product_of: &dyn Fn(&str) -> u64) {
        let events = Vec::from_iter(self.events.iter().map(|event| ListEvent {
            item_id: self.item_ids.of(event),
            timestamp_ms: event.timestamp_ms,
            type_number: event.type_number,
            is_like: event.signal > 0.0,
            is_purchase: event.is_purchase,
        }));
        for index in self.removal_rules.void_events(&events, &|index| product_of(events[index].item_id)) {
            self.events[index].is_void = true;
        }
        for event in &mut self.events {
            if event.is_void || self.removal_rules.is_removal(event.type_number) {
                event.signal = 0.0;
            }
        }
    }
}

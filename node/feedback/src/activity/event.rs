//! What an activity keeps of one event.

use crate::exposure::ExposureEvent;
use crate::meaning::{ClassifiedEvent, OrderRole};
use crate::orders::OrderEvent;
use crate::popularity_counts::StoreHash;
use crate::results::ResultRole;
use docent_placement::hash::fingerprint;
use docent_shard::UserShard;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_types::event_record::EventSequence;
use docent_types::schema::Schema;
use std::ops::Range;

/// An owned [`ClassifiedEvent`], without its texts. It depends neither on the time, nor on the catalog, nor on a model.
#[derive(Clone, Debug)]
pub(crate) struct ActivityEvent {
    pub(crate) sequence: EventSequence,
    pub(crate) timestamp_ms: i64,
    /// See `EventRecord::trusted_time_ms`.
    pub(crate) trusted_time_ms: Option<i64>,
    /// The place of the item's id among those of the activity.
    pub(super) item_id_range: Range<usize>,
    /// The type's index among those of the activity.
    pub(crate) type_index: usize,
    pub(crate) value: Option<f32>,
    /// Positive for a like, negative for a dislike, and otherwise 0.
    pub(crate) signal: f32,
    /// See [`ClassifiedEvent::session`].
    pub(crate) session: u32,
    /// See [`ClassifiedEvent::store`].
    pub(crate) store: Option<StoreHash>,
    /// The fingerprint of the recommendation id, or 0 without one.
    pub(crate) recommendation: u64,
    /// See [`ClassifiedEvent::signed_list`].
    signed_list: u32,
    /// Counted from 1, or 0 if it is unknown.
    position: u32,
    /// The time until which the event hides its item, or `i64::MIN` if it never does.
    hidden_until_ms: i64,
    /// It is boxed, because few events have one.
    order: Option<Box<OrderEvent>>,
    pub(crate) result: ResultRole,
    is_click: bool,
    pub(crate) is_impression: bool,
    pub(crate) is_from_browser: bool,
    pub(crate) counts_as_popular: bool,
    /// See `EventRecord::counts_for_rates`.
    pub(crate) counts_for_rates: bool,
}

impl ActivityEvent {
    pub(super) fn new(
        shard: &UserShard,
        schema: &Schema,
        event: &ClassifiedEvent<'_>,
        early_refunds: &EarlyRefunds,
        item_id_range: Range<usize>,
        type_index: usize,
    ) -> ActivityEvent {
        let record = event.record;

        ActivityEvent {
            sequence: record.sequence,
            timestamp_ms: record.timestamp_ms,
            trusted_time_ms: record.trusted_time_ms(),
            item_id_range,
            type_index,
            value: record.value,
            signal: event.signal,
            session: event.session(),
            store: event.store(),
            recommendation: record.recommendation_id.map_or(0, fingerprint),
            signed_list: event.signed_list(),
            position: record.position.unwrap_or(0),
            hidden_until_ms: event.hidden_until(i64::MIN).unwrap_or(i64::MIN),
            order: OrderEvent::new(event, early_refunds).map(Box::new),
            result: ResultRole::new(shard, schema, record, early_refunds),
            is_click: event.clicked_list().is_some(),
            is_impression: event.is_impression(),
            is_from_browser: record.is_from_browser(),
            counts_as_popular: event.counts_as_popular(),
            counts_for_rates: record.counts_for_rates(),
        }
    }

    /// Orders events by time. The log decides only among simultaneous events on one item in one list.
    pub(super) fn sort_key<'a>(&self, item_ids: &'a str) -> (i64, &'a [u8], u64, EventSequence) {
        (self.timestamp_ms, &item_ids.as_bytes()[self.item_id_range.clone()], self.recommendation, self.sequence)
    }

    /// Changes the times that lists read.
    pub(super) fn move_back_to(&mut self, timestamp_ms: i64) {
        if self.hidden_until_ms != i64::MAX {
            self.hidden_until_ms = self.hidden_until_ms.saturating_sub(self.timestamp_ms.saturating_sub(timestamp_ms));
        }
        if let Some(order) = &mut self.order {
            order.timestamp_ms = timestamp_ms;
        }
        self.timestamp_ms = timestamp_ms;
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.order.as_deref().map_or(0, size_of_val) + self.result.heap_bytes()
    }

    /// Returns true if the event is [routine](super) for a user whose newest event has this time.
    pub(super) fn is_routine_at(&self, newest_ms: i64) -> bool {
        self.order.is_none() && self.signal >= 0.0 && self.hidden_until_ms <= newest_ms
    }

    pub(crate) fn is_like(&self) -> bool {
        self.signal > 0.0
    }

    pub(crate) fn order_event(&self) -> Option<OrderEvent> {
        self.order.as_deref().copied()
    }

    pub(crate) fn order_role(&self) -> Option<OrderRole> {
        self.order.as_ref().map(|order| order.role)
    }

    pub(crate) fn is_purchase(&self) -> bool {
        self.order_role() == Some(OrderRole::Purchase)
    }

    /// See [`ClassifiedEvent::clicked_list`].
    pub(crate) fn clicked_list(&self) -> Option<u64> {
        self.is_click.then_some(self.recommendation)
    }

    /// See [`ClassifiedEvent::hidden_until`].
    pub(crate) fn hidden_until(&self, now_ms: i64) -> Option<i64> {
        (self.hidden_until_ms > now_ms).then_some(self.hidden_until_ms)
    }

    /// Returns `None` for an event that is neither an impression nor a like.
    pub(crate) fn as_exposure(&self, item: u32) -> Option<ExposureEvent> {
        if !self.is_impression && !self.is_like() {
            return None;
        }
        Some(ExposureEvent {
            item,
            time_ms: self.timestamp_ms,
            is_impression: self.is_impression,
            recommendation: self.recommendation,
            signed_list: self.signed_list,
            position: self.position,
            session: if self.is_impression { self.session } else { 0 },
            is_purchase: self.is_purchase(),
        })
    }
}

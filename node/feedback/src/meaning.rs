//! Classifies a stored event. Every reader in this crate starts here, so that none has a rule of its own.

use crate::popularity_counts::StoreHash;
use docent_placement::hash::fingerprint;
use docent_placement::list_nonce;
use docent_types::event_record::EventRecord;
use docent_types::experiment::{AttributionRules, DEFAULT_REFUND_TYPES, ORDER_ID_KEY};
use docent_types::order_line::{CANCELLATION_TYPE, RETURN_TYPE, UNKNOWN_PRODUCT_ID};
use docent_types::schema::orders::find_time_zone;
use docent_types::schema::{EventType, FeedbackKind, Schema};
use docent_types::store_row::STORE_CODE;

/// What an event does to an order. Events with the same time take effect in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OrderRole {
    Purchase,
    /// Undoes a purchase, and says nothing about taste.
    Cancellation,
    /// Takes back all or a part of a purchase, and speaks against the product if nothing of it is kept.
    Return,
}

/// Chooses the event types that make a purchase and that take one back.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OrderTypes<'a> {
    /// The schema's purchases, and `cancel`, `refund` and `return`.
    Revenue,
    /// The same without a type of return that the schema declares to be no dislike, as a library does for its loans.
    Preference,
    /// The types that an experiment names.
    Experiment(&'a AttributionRules),
}

impl OrderTypes<'_> {
    /// Returns `None` for an event that has nothing to do with an order. A purchase with a negative value is a return.
    pub(crate) fn role(self, event: &EventRecord<'_>, schema: &Schema) -> Option<OrderRole> {
        let is_for_order = event.order().is_some_and(|line| line.marks.is_for_order);
        if matches!(self, OrderTypes::Preference) && event.item_id == UNKNOWN_PRODUCT_ID && !is_for_order {
            None
        } else if self.is_purchase(event.event_type, schema) {
            let is_negative = event.value.is_some_and(|value| value < 0.0);
            Some(if is_negative { OrderRole::Return } else { OrderRole::Purchase })
        } else if !self.is_refund(event.event_type, schema) {
            None
        } else if event.event_type == CANCELLATION_TYPE {
            Some(OrderRole::Cancellation)
        } else {
            Some(OrderRole::Return)
        }
    }

    fn is_purchase(self, event_type: &str, schema: &Schema) -> bool {
        match self {
            OrderTypes::Revenue | OrderTypes::Preference => schema.is_purchase(event_type),
            OrderTypes::Experiment(rules) => schema.is_purchase_among(&rules.purchase_types, event_type),
        }
    }

    fn is_refund(self, event_type: &str, schema: &Schema) -> bool {
        match self {
            OrderTypes::Revenue => DEFAULT_REFUND_TYPES.contains(&event_type),
            OrderTypes::Preference => {
                DEFAULT_REFUND_TYPES.contains(&event_type)
                    && schema
                        .feedback_type(event_type)
                        .is_none_or(|declared| declared.meaning == FeedbackKind::Negative)
            }
            OrderTypes::Experiment(rules) => rules.refund_types.iter().any(|name| name == event_type),
        }
    }
}

/// A stored event with what it means by itself. [`crate::orders`] decides whether a purchase or a return stands.
#[derive(Clone, Copy)]
pub(crate) struct ClassifiedEvent<'a> {
    pub(crate) record: &'a EventRecord<'a>,
    /// The type as which the event is read. That is its own, except for a purchase with a negative value.
    pub(crate) event_type: &'a str,
    /// Positive for a like, negative for a dislike, and otherwise 0.
    pub(crate) signal: f32,
    pub(crate) order_role: Option<OrderRole>,
    /// The earliest and the latest time at which it may have happened. An order may have a date or a local time.
    pub(crate) span_ms: (i64, i64),
    /// The declaration that applies to the event; `None` if it is no feedback and hides nothing.
    declared: Option<&'a EventType>,
}

impl<'a> ClassifiedEvent<'a> {
    /// Classifies an event, without allocating.
    pub(crate) fn new(record: &'a EventRecord<'a>, schema: &'a Schema, order_types: OrderTypes<'_>) -> Self {
        let order_role = order_types.role(record, schema);
        let is_negative_purchase =
            order_role == Some(OrderRole::Return) && order_types.is_purchase(record.event_type, schema);
        let event_type = if is_negative_purchase { RETURN_TYPE } else { record.event_type };
        let declared = schema.feedback_type(event_type).filter(|_| record.item_id != UNKNOWN_PRODUCT_ID);
        let signal = declared.map_or(0.0, |declared| declared.signal(record.value));
        let marks =
            record.order().map(|line| &line.marks).filter(|marks| marks.is_date || marks.offset_minutes.is_some());
        let span_ms = marks.map_or((record.timestamp_ms, record.timestamp_ms), |marks| {
            marks.span_ms(record.timestamp_ms, schema.time_zone().and_then(|name| find_time_zone(name).ok()).as_ref())
        });
        ClassifiedEvent { record, event_type, signal, order_role, span_ms, declared }
    }

    pub(crate) fn is_like(&self) -> bool {
        self.signal > 0.0
    }

    /// Returns true if the user has judged the item without liking it. Taking back an order or a like is no judgement:
    /// it happens most to the items that are wanted most.
    pub(crate) fn is_bad_rating(&self, schema: &Schema) -> bool {
        let is_dislike = self.signal < 0.0 && !schema.is_removal(self.event_type);
        let is_neutral = self.declared.is_some_and(|declared| declared.is_neutral_rating(self.record.value));
        self.order_role.is_none() && (is_dislike || is_neutral)
    }

    pub(crate) fn is_purchase(&self) -> bool {
        self.order_role == Some(OrderRole::Purchase)
    }

    pub(crate) fn is_impression(&self) -> bool {
        self.declared.is_some_and(|declared| declared.meaning == FeedbackKind::Impression)
    }

    pub(crate) fn counts_as_popular(&self) -> bool {
        self.declared.is_some_and(|declared| declared.makes_popular(self.record.value))
    }

    /// Returns the fingerprint of the recommendation id, if the event is a like or a purchase that has one.
    pub(crate) fn clicked_list(&self) -> Option<u64> {
        let is_click = self.is_purchase() || (self.is_like() && self.order_role.is_none());
        self.record.recommendation_id.filter(|_| is_click).map(fingerprint)
    }

    /// Returns a hash of the signed list that proves a browser's event. It is 0 for any other event.
    pub(crate) fn signed_list(&self) -> u32 {
        if !self.record.is_from_browser() || !self.record.counts_for_rates() {
            return 0;
        }
        self.record.recommendation_id.and_then(list_nonce).map_or(0, |nonce| (fingerprint(nonce) as u32).max(1))
    }

    /// Returns the store in which a backend says that the event happened. A page could invent any number of stores.
    pub(crate) fn store(&self) -> Option<StoreHash> {
        let code = self.record.context_value(STORE_CODE).or_else(|| self.record.order()?.store)?;
        (!self.record.is_from_browser()).then(|| StoreHash::new(code))
    }

    /// Returns a hash of the session id, or else of a purchase's order. It is 0 only if there is neither.
    pub(crate) fn session(&self) -> u32 {
        let order_id = || self.record.context_value(ORDER_ID_KEY).filter(|_| self.is_purchase());
        self.record.session_id.or_else(order_id).map_or(0, |id| (fingerprint(id) as u32).max(1))
    }

    /// Returns the time until which the event hides its item, or `None` if it does not at `now_ms`.
    pub(crate) fn hidden_until(&self, now_ms: i64) -> Option<i64> {
        self.declared?.hidden_until(self.record.value, self.record.timestamp_ms, now_ms)
    }
}

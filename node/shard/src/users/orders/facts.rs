//! What the rules about orders need of a purchase or a refund.

use docent_placement::hash::fingerprint;
use docent_types::DAY_MS;
use docent_types::event_record::EventRecord;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::line_marks::LineMarks;
use docent_types::order_line::{CANCELLATION_TYPE, OrderSource, REFUND_ID_KEY};
use std::ops::Range;

const PURCHASE_TYPE: &str = "purchase";

/// The longest time after an order at which a backend reports it, for example when it is paid.
const MAX_REPORTING_DELAY_MS: i64 = 30 * DAY_MS;
const HOUR_MS: i64 = DAY_MS / 24;
/// Two sources date one refund less than this far apart, if both have exact times.
const MAX_REFUND_DELAY_MS: i64 = HOUR_MS;
/// The largest offset of any zone from UTC.
const MAX_ZONE_OFFSET_MS: i64 = 14 * HOUR_MS;

/// Who says something about an order, from the most reliable to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reporter {
    /// The fingerprint of a type such as `checkout`, by which a client reports a line a second time. It is otherwise 0.
    pub(super) step: u64,
    pub(super) source: OrderSource,
    pub(super) feed: Option<u16>,
}

/// A purchase or a refund. Ids are held as 64-bit hashes.
#[derive(Clone, Copy, Debug)]
pub struct OrderFacts {
    /// The number that the order has in every source.
    pub number: Option<u64>,
    pub store: Option<u64>,
    pub item: u64,
    pub marks: LineMarks,
    pub(super) reporter: Reporter,
    pub(super) is_purchase: bool,
    pub(super) is_cancellation: bool,
    /// Whether it is a purchase, or the cancellation or the return that has replaced one.
    pub(super) is_line: bool,
    /// The time of a line's order, or of a refund.
    pub(super) time_ms: i64,
    pub(super) changed_ms: Option<i64>,
    /// Never negative. A refund without one takes back everything.
    pub(super) amount: Option<f32>,
    pub(super) import: Option<u32>,
    /// The id that a refund has in every source.
    pub(super) refund_id: Option<u32>,
    pub(super) is_undated: bool,
    pub(super) names_list: bool,
    pub(super) lacks_product_id: bool,
}

/// Returns the number of an event's order, unless only the schema can tell whether the event is a sale, or it is only a
/// browser's claim.
pub(crate) fn settled_number<'a>(event: &EventRecord<'a>) -> Option<&'a str> {
    order_number(event).filter(|_| has_settled_type(event) && !event.is_from_browser())
}

/// Returns the number of a purchase's or a refund's order, also for the lines of any other type that a source of orders
/// has written. A browser's claim has none.
pub fn line_number<'a>(event: &EventRecord<'a>) -> Option<&'a str> {
    let is_stated = event.order().is_some() && !event.is_from_browser();
    if is_stated { order_number(event) } else { settled_number(event) }
}

/// Returns the facts of a table's event whose order has no number, if its time may have been read from a wall clock.
/// Format 35 does not note that, and stores some lines as plain events.
pub(super) fn unnumbered_local_event(event: &EventRecord<'_>) -> Option<OrderFacts> {
    let may_be_local = match event.order() {
        Some(line) => line.marks.offset_minutes.is_some() || line.marks.feed.is_none(),
        None => has_settled_type(event),
    };
    (may_be_local && order_number(event).is_none()).then(|| OrderFacts::read(event)).filter(OrderFacts::is_table)
}

/// Returns the latest time at which an order with these events may have been placed.
pub(super) fn latest_order_time_ms<'e>(events: impl IntoIterator<Item = &'e OrderFacts>) -> i64 {
    let latest_ms = |line: &OrderFacts| {
        let delay_ms = if line.is_table() { 1_000 } else { MAX_REFUND_DELAY_MS };
        line.time_ms.saturating_add(line.imprecision_ms() + delay_ms)
    };
    events.into_iter().filter(|event| event.is_line).map(latest_ms).max().unwrap_or(i64::MAX)
}

fn has_settled_type(event: &EventRecord<'_>) -> bool {
    event.event_type == PURCHASE_TYPE || DEFAULT_REFUND_TYPES.contains(&event.event_type)
}

fn order_number<'a>(event: &EventRecord<'a>) -> Option<&'a str> {
    event.order().and_then(|line| line.order_session).or(event.session_id)
}

impl OrderFacts {
    /// Reads an event that is a refund unless `is_purchase`.
    pub fn new(event: &EventRecord<'_>, is_purchase: bool) -> OrderFacts {
        let line = event.order();
        let marks = line.map(|line| line.marks).unwrap_or_default();
        let source = match event.order_source() {
            source @ (OrderSource::Collector | OrderSource::Browser) => source,
            _ if marks.feed.is_some() => OrderSource::TableWithStoresAndLineIds,
            source => source,
        };
        let is_step = is_purchase && event.event_type != PURCHASE_TYPE && !source.is_table();
        let step = if is_step { fingerprint(event.event_type) } else { 0 };
        let is_cancellation = event.event_type == CANCELLATION_TYPE;
        OrderFacts {
            number: order_number(event).map(fingerprint),
            store: line.and_then(|line| line.store).map(fingerprint),
            item: fingerprint(event.item_id),
            marks,
            reporter: Reporter { step, source, feed: marks.feed.filter(|_| source.is_table()) },
            is_purchase,
            is_cancellation,
            is_line: is_purchase || event.ordered_ms().is_some(),
            time_ms: event.ordered_ms().unwrap_or(event.timestamp_ms),
            changed_ms: line.and_then(|line| line.changed_ms()),
            // Shops set the total of a cancelled line to 0, which must not mean that nothing is cancelled.
            amount: event.value.map(f32::abs).filter(|amount| !is_cancellation || *amount != 0.0),
            import: event.import.or_else(|| line?.revision.map(|_| 0)),
            refund_id: event.context_value(REFUND_ID_KEY).map(|id| fingerprint(id) as u32),
            is_undated: event.origin.is_undated,
            names_list: event.recommendation_id.is_some(),
            lacks_product_id: line.is_some_and(|line| line.lacks_product_id),
        }
    }

    /// Reads an event without the schema. A purchase with a negative value is a refund.
    pub(super) fn read(event: &EventRecord<'_>) -> OrderFacts {
        let is_refund =
            DEFAULT_REFUND_TYPES.contains(&event.event_type) || event.value.is_some_and(|value| value < 0.0);
        OrderFacts::new(event, !is_refund)
    }

    pub(super) fn is_table(&self) -> bool {
        self.reporter.source.is_table()
    }

    /// Returns what the source's clock showed, read as if it were UTC.
    pub(super) fn wall_ms(&self) -> i64 {
        self.time_ms.saturating_add(i64::from(self.marks.offset_minutes.unwrap_or(0)) * 60_000)
    }

    /// Returns true if both events are of the same order, and different sources have them.
    pub fn is_from_other_copy(&self, other: &OrderFacts) -> bool {
        self.reporter != other.reporter && self.may_be_one_order(other)
    }

    /// Returns false if the ids or else the times of two refunds show that neither repeats or includes the other.
    /// `ordered_ms` is the [`latest_order_time_ms`].
    pub(super) fn may_be_one_refund(&self, other: &OrderFacts, ordered_ms: i64) -> bool {
        if let (Some(own_id), Some(other_id)) = (self.refund_id, other.refund_id) {
            return own_id == other_id;
        }
        let (own, other) = (self.refund_period_ms(ordered_ms), other.refund_period_ms(ordered_ms));
        own.start < other.end && other.start < own.end
    }

    /// Returns the period in which the money was paid back.
    fn refund_period_ms(&self, ordered_ms: i64) -> Range<i64> {
        let margin_ms = self.imprecision_ms() + MAX_REFUND_DELAY_MS / 2;
        if self.is_line || self.is_undated {
            return i64::MIN..i64::MAX;
        }
        // With its order's time, it is the sum of all refunds up to the last change.
        if self.is_table() && self.time_ms.saturating_sub(self.imprecision_ms()) <= ordered_ms {
            let changed_ms = self.changed_ms.filter(|changed_ms| *changed_ms > ordered_ms);
            return i64::MIN..changed_ms.map_or(i64::MAX, |changed_ms| changed_ms.saturating_add(margin_ms));
        }
        let is_dated_on_arrival = !self.is_table() && self.marks.feed.is_some() && self.changed_ms.is_none();
        let start_ms = if is_dated_on_arrival { i64::MIN } else { self.time_ms.saturating_sub(margin_ms) };
        start_ms..self.time_ms.saturating_add(margin_ms)
    }

    /// Returns how far the true time may be from the stored one. Format 35 does not note how exact a table is.
    fn imprecision_ms(&self) -> i64 {
        if self.marks.is_date || (self.is_table() && self.marks.feed.is_none()) {
            DAY_MS + MAX_ZONE_OFFSET_MS
        } else if self.marks.offset_minutes.is_some() {
            MAX_ZONE_OFFSET_MS
        } else {
            0
        }
    }

    /// Returns false if the stores or the times of two events show that their order's number was used twice.
    pub(super) fn may_be_one_order(&self, other: &OrderFacts) -> bool {
        let (earlier, later) = if self.time_ms > other.time_ms { (other, self) } else { (self, other) };
        // A table may have another time zone, or only the date.
        let limit_ms = if !later.is_line {
            i64::MAX
        } else if !later.is_table() && later.reporter != earlier.reporter {
            MAX_REPORTING_DELAY_MS
        } else if self.marks.is_date != other.marks.is_date {
            DAY_MS * 3 / 2
        } else {
            DAY_MS
        };
        // A till may start its numbers anew each morning, so two readings of one clock must agree better.
        let clock = |event: &OrderFacts| {
            (event.is_line, event.reporter.feed.is_some(), event.marks.is_date, event.marks.offset_minutes.is_some())
        };
        let has_same_clock = self.is_line && self.reporter.feed.is_some() && clock(self) == clock(other);
        let is_in_window = if has_same_clock {
            self.wall_ms().abs_diff(other.wall_ms()) < DAY_MS.unsigned_abs() / 2
        } else {
            later.time_ms.saturating_sub(earlier.time_ms) < limit_ms
        };
        let is_near = is_in_window || self.is_undated || other.is_undated;
        is_near && self.store.zip(other.store).is_none_or(|(own, other)| own == other)
    }
}

//! One reading of an order, as a file, a database, the API, the collector or a stream has it.
//! See `docs/design/feedback-and-orders.md#orders`.

use crate::connector_mark::ConnectorMark;
use crate::currency::CURRENCY_KEY;
use crate::error::Result;
use crate::event::{Event, EventKind, EventOutcome};
use crate::event_record::EventRecord;
use crate::event_source::Origin;
use crate::experiment::SESSION_IS_ORDER;
use crate::id::{EventId, ItemId, UserId};
use crate::line_marks::{LineMarks, zone_offset_minutes};
use crate::order_line::{
    CANCELLATION_TYPE, OrderLine, OrderSource, RETURN_TYPE, Removal, Revision, UNKNOWN_PRODUCT_ID,
};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const PURCHASE_TYPE: &str = "purchase";

/// What one source says about an order at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub owner: UserId,
    /// It is stored as the session of the lines. Without it, only the ids of the lines identify the order.
    pub number: Option<String>,
    /// The store within which the number is unique.
    pub store: Option<String>,
    pub time: OrderTime,
    /// Any other than [`OrderStatus::Sale`] applies to all lines, also to stored ones if the reading names none.
    pub status: OrderStatus,
    /// When the order was cancelled or returned, in milliseconds since 1970.
    pub reversed_ms: Option<i64>,
    pub currency: Option<String>,
    pub lines: Vec<Line>,
    pub refunds: Vec<Refund>,
    pub extent: Extent,
    /// The source's time of the last change, in milliseconds since 1970.
    pub changed_ms: Option<i64>,
    /// True for the collector. The shop's own records have the last word on the lines that both name.
    pub is_report: bool,
    /// A hash of the table or the layout. Lines with different keys are different lines only within one feed.
    pub feed: u16,
    /// The type of the purchases, if it is not `purchase`.
    pub event_type: Option<String>,
    pub import: Option<u32>,
}

/// When an order was placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderTime {
    /// In milliseconds since 1970.
    Exact(i64),
    /// A wall clock, read as if it were UTC, and how far the collection's zone is ahead if that is known.
    Local { wall_ms: i64, offset_minutes: i16 },
    /// Some time of the day that starts at this midnight of UTC.
    Date(i64),
    /// The source has none, and this time stands in.
    Unknown(i64),
}

/// What has become of an order or a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderStatus {
    #[default]
    Sale,
    /// Undone, which says nothing about taste.
    Cancelled,
    /// Sent back or refunded in full.
    Returned,
    /// Unpaid, failed or deleted. Nothing of it stays.
    Removed,
}

/// How much of its order a reading has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    /// It updates the lines that it names.
    Partial,
    /// It replaces the order.
    Whole,
    /// All readings of its import together replace the order, whose rows may be far apart in a file.
    WholeWithImport,
}

/// What the id of a line's event is derived from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LineKey {
    #[default]
    Product,
    LineId,
    /// It is the source's own.
    EventId,
}

/// A product of an order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The id under which the line is stored, unless the order has it under another one already.
    pub event_id: EventId,
    pub key: LineKey,
    pub item_id: ItemId,
    /// See [`OrderLine::product`].
    pub product: Option<String>,
    /// See [`OrderLine::lacks_product_id`].
    pub lacks_product_id: bool,
    pub quantity: f32,
    /// What was paid for all units, after discounts.
    pub paid: Option<f32>,
    /// True for a gift or the part of a kit.
    pub is_unchosen: bool,
    pub status: OrderStatus,
    /// When the line was cancelled or returned, in milliseconds since 1970.
    pub reversed_ms: Option<i64>,
    pub recommendation_id: Option<String>,
    pub position: Option<u32>,
    pub context: BTreeMap<String, String>,
    pub connector_mark: Option<ConnectorMark>,
}

/// Money that was paid back. It may arrive before its order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Refund {
    /// Two refunds with different ids are two, whatever their amounts.
    pub event_id: EventId,
    pub key: LineKey,
    /// Without an item, the lines of the order share the refund in proportion to their amounts.
    pub item_id: Option<ItemId>,
    /// See [`OrderLine::product`].
    pub product: Option<String>,
    /// Without an amount, it is the share of `quantity` in this reading's lines of the item, or else all that was paid.
    pub amount: Option<f32>,
    pub quantity: Option<f32>,
    /// In milliseconds since 1970. Without it, the refund has the order's time.
    pub time_ms: Option<i64>,
    /// [`OrderStatus::Cancelled`] says nothing about taste, and [`OrderStatus::Removed`] deletes the refund.
    pub status: OrderStatus,
    pub context: BTreeMap<String, String>,
    pub connector_mark: Option<ConnectorMark>,
}

/// What a reading has done, or would do, to its order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderChange {
    Added,
    Changed,
    /// It repeats the order, is older, or was refused.
    #[default]
    Unchanged,
}

/// The result of writing one reading.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderOutcome {
    pub change: OrderChange,
    /// Why nothing was stored: `Erased`, `NotCollected`, `Alias` or `MergePending`.
    pub refusal: Option<EventOutcome>,
    /// The outcomes of the lines and then of the refunds.
    pub events: Vec<EventOutcome>,
    /// The number of stored lines that a whole reading has removed without naming them.
    pub removed_count: u32,
    /// What the order's revenue has gained, in units of 1 / [`crate::results::REVENUE_SCALE`] of its currency.
    pub revenue_change: i64,
    /// Whether the order had a purchase that a table has stored in format 35.
    pub was_legacy_sale: bool,
}

/// An event as it was before an import has replaced or removed it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplacedEvent {
    pub import: u32,
    pub event: Event,
}

/// The progress of restoring what an import has replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredOrders {
    pub event_count: u64,
    pub order_count: u64,
    /// The first slot that is still to do, if the command has stopped early.
    pub next_slot: Option<u16>,
}

impl OrderOutcome {
    /// Returns the outcome of a reading of which nothing is stored, for this reason.
    pub fn refused(order: &Order, reason: EventOutcome) -> OrderOutcome {
        OrderOutcome { events: vec![reason.clone(); order.event_count()], refusal: Some(reason), ..Self::default() }
    }
}

impl OrderTime {
    /// Returns the timestamp of the order's lines, in milliseconds since 1970.
    pub fn timestamp_ms(self) -> i64 {
        match self {
            OrderTime::Local { wall_ms, offset_minutes } => wall_ms.saturating_sub(i64::from(offset_minutes) * 60_000),
            OrderTime::Exact(time_ms) | OrderTime::Date(time_ms) | OrderTime::Unknown(time_ms) => time_ms,
        }
    }

    /// Gives a local time the offset that it has in `zone`.
    #[must_use]
    pub fn in_zone(self, zone: &TimeZone) -> OrderTime {
        let OrderTime::Local { wall_ms, .. } = self else { return self };
        OrderTime::Local { wall_ms, offset_minutes: zone_offset_minutes(zone, wall_ms) }
    }
}

impl Line {
    /// Creates the sale of one unit.
    pub fn new(event_id: EventId, item_id: ItemId, paid: Option<f32>) -> Line {
        Line {
            event_id,
            key: LineKey::Product,
            item_id,
            product: None,
            lacks_product_id: false,
            quantity: 1.0,
            paid,
            is_unchosen: false,
            status: OrderStatus::Sale,
            reversed_ms: None,
            recommendation_id: None,
            position: None,
            context: BTreeMap::new(),
            connector_mark: None,
        }
    }
}

impl Refund {
    /// Creates a return at the order's time.
    pub fn new(event_id: EventId, item_id: Option<ItemId>, amount: Option<f32>) -> Refund {
        Refund {
            event_id,
            key: LineKey::Product,
            item_id,
            product: None,
            amount,
            quantity: None,
            time_ms: None,
            status: OrderStatus::Returned,
            context: BTreeMap::new(),
            connector_mark: None,
        }
    }
}

impl Order {
    /// Creates a reading of the shop's records, which says that the order is a sale and has no lines yet.
    pub fn new(owner: UserId, number: Option<String>, time: OrderTime, extent: Extent) -> Order {
        Order {
            owner,
            number,
            store: None,
            time,
            status: OrderStatus::Sale,
            reversed_ms: None,
            currency: None,
            lines: Vec::new(),
            refunds: Vec::new(),
            extent,
            changed_ms: None,
            is_report: false,
            feed: 0,
            event_type: None,
            import: None,
        }
    }

    /// Returns the number of its lines and refunds.
    pub fn event_count(&self) -> usize {
        self.lines.len() + self.refunds.len()
    }

    /// Returns the ids of the lines and then of the refunds.
    pub fn event_ids(&self) -> impl Iterator<Item = &str> {
        let lines = self.lines.iter().map(|line| line.event_id.as_str());
        lines.chain(self.refunds.iter().map(|refund| refund.event_id.as_str()))
    }

    /// Returns the events of the lines and then of the refunds. A removed one has [`OrderLine::removal`].
    pub fn records(&self) -> impl Iterator<Item = EventRecord<'_>> {
        let lines = self.lines.iter().map(|line| self.line_record(line));
        lines.chain(self.refunds.iter().map(|refund| self.refund_record(refund)))
    }

    /// Copies [`Self::records`].
    ///
    /// # Errors
    /// The same as [`EventRecord::to_event`].
    pub fn to_events(&self) -> Result<Vec<Event>> {
        self.records().map(|record| record.to_event(self.owner.clone())).collect()
    }

    /// Returns what all events of the reading say about their order.
    pub fn header(&self) -> EventRecord<'_> {
        self.start_record(LineKey::Product, None, None, |_| {})
    }

    fn start_record<'a>(
        &'a self,
        key: LineKey,
        connector_mark: Option<ConnectorMark>,
        context: Option<&'a BTreeMap<String, String>>,
        complete: impl FnOnce(&mut OrderLine<&'a str>),
    ) -> EventRecord<'a> {
        let source = match (key, self.store.is_some()) {
            _ if self.is_report => Some(OrderSource::Collector),
            (LineKey::EventId, _) => Some(OrderSource::TableWithEventIds),
            (LineKey::LineId, true) => Some(OrderSource::TableWithStoresAndLineIds),
            (LineKey::LineId, false) => Some(OrderSource::TableWithLineIds),
            (LineKey::Product, true) => Some(OrderSource::TableWithStores),
            (LineKey::Product, false) => None,
        };
        let is_whole = self.extent != Extent::Partial;
        let marks = LineMarks {
            feed: Some(self.feed),
            is_date: matches!(self.time, OrderTime::Date(_)),
            offset_minutes: match self.time {
                OrderTime::Local { offset_minutes, .. } => Some(offset_minutes),
                _ => None,
            },
            changed_ms: self.changed_ms.filter(|_| connector_mark.is_some()),
            is_whole,
            whole_ms: self.changed_ms.filter(|_| is_whole),
            ..LineMarks::default()
        };
        let revision = connector_mark.map(Revision::Connector).or(self.changed_ms.map(Revision::At));
        let revision = Some(revision.unwrap_or(Revision::Unknown));
        let mut line = OrderLine { revision, source, store: self.store.as_deref(), marks, ..OrderLine::default() };
        complete(&mut line);
        let mut record = EventRecord {
            timestamp_ms: self.time.timestamp_ms(),
            session_id: self.number.as_deref(),
            context: context.into_iter().flatten().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            import: self.import,
            origin: Origin { is_undated: matches!(self.time, OrderTime::Unknown(_)), ..Origin::default() },
            kind: EventKind::Order(Box::new(line)),
            ..EventRecord::default()
        };
        if let Some(currency) = &self.currency {
            set_context(&mut record, (CURRENCY_KEY, currency));
        }
        record
    }

    fn line_record<'a>(&'a self, line: &'a Line) -> EventRecord<'a> {
        let started = self.start_record(line.key, line.connector_mark, Some(&line.context), |fields| {
            fields.product = line.product.as_deref();
            fields.lacks_product_id = line.lacks_product_id;
            fields.marks.is_unchosen = line.is_unchosen;
        });
        let mut record = EventRecord {
            event_id: line.event_id.as_str(),
            item_id: line.item_id.as_str(),
            event_type: self.event_type.as_deref().unwrap_or(PURCHASE_TYPE),
            value: line.paid,
            recommendation_id: line.recommendation_id.as_deref(),
            position: line.position,
            ..started
        };
        let has_own_status = self.status == OrderStatus::Sale || line.status == OrderStatus::Removed;
        let status = if has_own_status { line.status } else { self.status };
        reverse_line(&mut record, status, line.reversed_ms.or(self.reversed_ms));
        record
    }

    fn refund_record<'a>(&'a self, refund: &'a Refund) -> EventRecord<'a> {
        let started = self.start_record(refund.key, refund.connector_mark, Some(&refund.context), |fields| {
            fields.product = refund.product.as_deref();
            fields.removal = [self.status, refund.status].contains(&OrderStatus::Removed).then_some(Removal::Deleted);
            fields.marks.is_for_order = refund.item_id.is_none();
        });
        let mut record = EventRecord {
            event_id: refund.event_id.as_str(),
            item_id: refund.item_id.as_ref().map_or(UNKNOWN_PRODUCT_ID, ItemId::as_str),
            event_type: if refund.status == OrderStatus::Cancelled { CANCELLATION_TYPE } else { RETURN_TYPE },
            value: refund.amount.or_else(|| self.price_of_units(refund)),
            timestamp_ms: refund.time_ms.unwrap_or(started.timestamp_ms),
            ..started
        };
        record.origin.is_undated &= refund.time_ms.is_none();
        // The number of a credit note that stands alone may be its own, and not that of the order.
        if self.number.is_some() && (!self.lines.is_empty() || refund.item_id.is_none()) {
            set_context(&mut record, SESSION_IS_ORDER);
        }
        record
    }

    fn price_of_units(&self, refund: &Refund) -> Option<f32> {
        let lines = || self.lines.iter().filter(|line| Some(&line.item_id) == refund.item_id.as_ref());
        let paid: f64 = lines().map(|line| line.paid.map(f64::from)).sum::<Option<f64>>()?;
        let share = f64::from(refund.quantity?) / lines().map(|line| f64::from(line.quantity)).sum::<f64>();
        (0.0..1.0).contains(&share).then_some((paid * share) as f32)
    }
}

/// Turns the purchase of a line into its cancellation, its return or its removal.
pub fn reverse_line(record: &mut EventRecord<'_>, status: OrderStatus, reversed_ms: Option<i64>) {
    record.event_type = match status {
        OrderStatus::Sale => return,
        OrderStatus::Removed => return record.kind.change_order(|line| line.removal = Some(Removal::Deleted)),
        OrderStatus::Cancelled => CANCELLATION_TYPE,
        OrderStatus::Returned => RETURN_TYPE,
    };
    let ordered_ms = record.ordered_ms().unwrap_or(if record.origin.is_undated { 0 } else { record.timestamp_ms });
    record.kind.change_order(|line| line.ordered_ms = Some(ordered_ms));
    record.timestamp_ms = record.timestamp_ms.max(ordered_ms.saturating_add(1)).max(reversed_ms.unwrap_or(0));
    if record.session_id.is_some() {
        set_context(record, SESSION_IS_ORDER);
    }
}

fn set_context<'a>(record: &mut EventRecord<'a>, entry: (&'a str, &'a str)) {
    match record.context.binary_search_by_key(&entry.0, |(key, _)| key) {
        Ok(index) => record.context[index] = entry,
        Err(index) => record.context.insert(index, entry),
    }
}

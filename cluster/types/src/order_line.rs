//! What an event says about the order that it belongs to. See `docs/design/feedback-and-orders.md#orders`.

use crate::connector_mark::ConnectorMark;
use crate::event::Event;
use crate::event_source::Origin;
use crate::experiment::ORDER_ID_KEY;
use crate::line_marks::LineMarks;

/// The type of an event that undoes an order line. It is never feedback, whatever the schema declares.
pub const CANCELLATION_TYPE: &str = "cancel";

/// The type under which imports store a returned or refunded line.
pub const RETURN_TYPE: &str = "return";

/// The key in a refund's context of the id that the refund has in every source.
pub const REFUND_ID_KEY: &str = "refund_id";

/// The item of a line that names no product any more. It counts as revenue, but is no feedback and enters no catalog.
pub const UNKNOWN_PRODUCT_ID: &str = "docent.unknown_product";

/// If a return leaves less than this part of the price, the rest is a fee, and the product was not kept.
pub const MAX_RETURN_FEE_SHARE: f64 = 0.2;

/// The start of the derived id of a line. Such an id is unique among all users, so a merge does not change it.
pub const LINE_ID_PREFIX: &str = "ol~";

/// The fields of an order's event. `Text` is the type of their texts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrderLine<Text = String> {
    /// Makes the event a *state* of its line, which replaces all of the stored event if it is sent to replace.
    pub revision: Option<Revision>,
    /// Such a state deletes the stored event, and is not stored itself.
    pub removal: Option<Removal>,
    /// The time of a cancelled or returned line's order in milliseconds since 1970, or 0 if that is unknown.
    pub ordered_ms: Option<i64>,
    /// The product as the line names it, if the catalog's item has another id.
    pub product: Option<Text>,
    /// Set for a line with a key whose product id is empty. Its item is only a substitute for the one that it had.
    pub lacks_product_id: bool,
    /// One of [`OrderSource::STATED`], if the event's other fields do not tell it.
    pub source: Option<OrderSource>,
    /// The store within which the order's number is unique.
    pub store: Option<Text>,
    /// The pseudonym of a backend's `order_id`. Imported lines have the same pseudonym as their session, so it matches
    /// the two copies of an order.
    pub order_session: Option<Text>,
    pub marks: LineMarks,
}

/// Says how new the state of a line is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revision {
    Unknown,
    /// The time of the line's last change, in milliseconds since 1970.
    At(i64),
    Connector(ConnectorMark),
}

/// Why a line is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    Deleted,
    MovedToOtherUser,
}

impl Revision {
    /// Returns the time of the change, if it is known.
    pub fn time_ms(self) -> Option<i64> {
        if let Revision::At(time_ms) = self { Some(time_ms) } else { None }
    }

    /// Returns the mark of the connector that has written the state, if one has.
    pub fn connector_mark(self) -> Option<ConnectorMark> {
        if let Revision::Connector(mark) = self { Some(mark) } else { None }
    }
}

impl<Text> OrderLine<Text> {
    /// Returns true if no field is set.
    pub fn is_empty(&self) -> bool {
        self.map_texts(|_| ()) == OrderLine::default()
    }

    /// Returns true if a source has named the event's order. The session of any other event may be a visit.
    pub fn names_order(&self) -> bool {
        self.revision.is_some() || self.source.is_some() || self.order_session.is_some()
    }

    /// Returns the source's time of the last change, in milliseconds since 1970.
    pub fn changed_ms(&self) -> Option<i64> {
        self.revision.and_then(Revision::time_ms).or(self.marks.changed_ms)
    }

    /// Sets that time, and keeps a connector's mark.
    pub fn set_changed_ms(&mut self, changed_ms: Option<i64>) {
        let has_mark = matches!(self.revision, Some(Revision::Connector(_)));
        self.marks.changed_ms = changed_ms.filter(|_| has_mark);
        if !has_mark {
            self.revision = Some(changed_ms.map_or(Revision::Unknown, Revision::At));
        }
    }

    /// Borrows or copies the texts.
    pub fn map_texts<'a, Other>(&'a self, map: impl Fn(&'a Text) -> Other) -> OrderLine<Other> {
        OrderLine {
            revision: self.revision,
            removal: self.removal,
            ordered_ms: self.ordered_ms,
            product: self.product.as_ref().map(&map),
            lacks_product_id: self.lacks_product_id,
            source: self.source,
            store: self.store.as_ref().map(&map),
            order_session: self.order_session.as_ref().map(&map),
            marks: self.marks,
        }
    }
}

impl Event {
    /// Returns what the event says about its order, if anything.
    pub fn order(&self) -> Option<&OrderLine> {
        self.kind.order()
    }

    /// See [`OrderLine::revision`].
    pub fn revision(&self) -> Option<Revision> {
        self.order()?.revision
    }

    /// Returns true if the event is the state of an order line.
    pub fn is_line_state(&self) -> bool {
        self.revision().is_some()
    }

    /// Returns true if the event says that its order line is gone.
    pub fn is_line_removal(&self) -> bool {
        self.order().is_some_and(|line| line.revision.is_some() && line.removal.is_some())
    }

    /// Returns the time that all states of a line share, which is that of its order, or 0 if that is unknown.
    pub fn line_time_ms(&self) -> i64 {
        if self.origin.is_undated {
            return 0;
        }
        self.order().and_then(|line| line.ordered_ms).unwrap_or(self.timestamp_ms)
    }

    /// Returns the way in which a purchase or a refund has arrived.
    pub fn order_source(&self) -> OrderSource {
        OrderSource::of(self.origin, self.order(), self.context.contains_key(ORDER_ID_KEY), self.import.is_some())
    }
}

/// The way in which a purchase or a refund has arrived, from the most reliable to the least.
///
/// Each source gives a line another event id, so an order that has come in several ways is stored several times. Blocks
/// store these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderSource {
    TableWithStoresAndLineIds = 0,
    TableWithLineIds = 1,
    TableWithEventIds = 2,
    /// Such a line after a merge has changed its id. The table may also name it under the account, with its own id.
    MergedTableWithEventIds = 3,
    TableWithStores = 4,
    /// Any other line of a database connector, which belongs to no import.
    Query = 5,
    /// Any other import.
    Table = 6,
    /// An event with `context.order_id`.
    Backend = 7,
    Collector = 8,
    /// An event that has at most a session.
    Other = 9,
    Browser = 10,
}

impl OrderSource {
    /// The sources that an event must state.
    pub const STATED: [OrderSource; 6] = [
        OrderSource::TableWithStoresAndLineIds,
        OrderSource::TableWithLineIds,
        OrderSource::TableWithEventIds,
        OrderSource::MergedTableWithEventIds,
        OrderSource::TableWithStores,
        OrderSource::Collector,
    ];

    pub(crate) fn of<Text>(
        origin: Origin,
        line: Option<&OrderLine<Text>>,
        has_order_id: bool,
        is_imported: bool,
    ) -> OrderSource {
        if origin.browser.is_some() {
            OrderSource::Browser
        } else if let Some(source) = line.and_then(|line| line.source) {
            source
        } else if line.and_then(|line| line.revision?.connector_mark()).is_some() {
            OrderSource::Query
        } else if has_order_id {
            OrderSource::Backend
        } else if is_imported {
            OrderSource::Table
        } else {
            OrderSource::Other
        }
    }

    /// Returns true if the source states when an order was placed. The others may state when it was reported.
    pub fn is_table(self) -> bool {
        self <= OrderSource::Table
    }
}

//! The entries of an event's context that make it the state of an order line.
//! See `docs/design/feedback-and-orders.md#order-lines`.

use crate::connector_mark::ConnectorMark;
use crate::event::Event;
use crate::experiment::ORDER_ID_KEY;

/// The type of an event that undoes an order line. It is never feedback, whatever the schema declares.
pub const CANCELLATION_TYPE: &str = "cancel";
/// The type under which imports store a returned or refunded line.
pub const RETURN_TYPE: &str = "return";

/// An event with this key that is sent with `replace` replaces all of the stored one. The value is the time of the
/// line's last change in milliseconds since 1970, or empty if that is unknown.
pub const REVISION_KEY: &str = "docent.revision";
/// A state with this key deletes the stored event, and is not stored itself.
pub const REMOVED_KEY: &str = "docent.removed";
/// The value of [`REMOVED_KEY`] if the line lives on under another user.
pub const MOVED_TO_OTHER_USER: &str = "moved";
/// The time of a cancelled or returned line's order in milliseconds since 1970, or 0 if that is unknown.
pub const ORDERED_MS_KEY: &str = "docent.ordered_ms";
/// The product as the line names it, if the catalog's item has another id.
pub const PRODUCT_KEY: &str = "docent.product";
/// Marks a line with a key whose product id is empty. Its item is only a substitute for the one that it had.
pub const NO_PRODUCT_ID_KEY: &str = "docent.no_product_id";
/// Names the [`OrderSource`] of an event whose other fields do not tell it.
pub const ORDER_SOURCE_KEY: &str = "docent.order_source";
/// The store within which the order's number is unique.
pub const STORE_KEY: &str = "docent.store";
/// The context key of the pseudonym of a backend's `order_id`. Imported lines have the same pseudonym as their session,
/// so it matches the two copies of an order. Clients neither see nor set this entry.
pub const ORDER_SESSION_KEY: &str = "docent.order_session";
/// The script tag's id of the visitor who placed a customer's order. The gateway merges the two, and stores no entry.
pub const VISITOR_KEY: &str = "docent.visitor";
/// The keys that a stored event can have. They say nothing about the user's situation.
pub const STORED_KEYS: [&str; 7] =
    [REVISION_KEY, ORDERED_MS_KEY, PRODUCT_KEY, NO_PRODUCT_ID_KEY, ORDER_SOURCE_KEY, STORE_KEY, ORDER_SESSION_KEY];

/// The first format in which gateways set [`ORDER_SESSION_KEY`] and [`REPLACEMENT_RULES_KEY`].
pub const ORDER_SOURCES_FORMAT: u8 = 35;
/// Makes a shard replace an event whose item or type has changed, and obey [`NO_PRODUCT_ID_KEY`]. It is not stored.
/// No release accepts so long a key from a client, so the commands of older gateways keep their effect.
pub const REPLACEMENT_RULES_KEY: &str = "docent.replace_an_event_that_differs_in_its_item_or_type_or_value";
const _: () = assert!(REPLACEMENT_RULES_KEY.len() > crate::limits::MAX_NAME_BYTES);
/// The value of [`REPLACEMENT_RULES_KEY`] if another time is a change too.
pub const COMPARE_TIMES: &str = "time";

/// The item of a line that names no product any more. It counts as revenue, but is no feedback and enters no catalog.
pub const UNKNOWN_PRODUCT_ID: &str = "docent.unknown_product";
/// If a return leaves less than this part of the price, the rest is a fee, and the product was not kept.
pub const MAX_RETURN_FEE_SHARE: f64 = 0.2;

/// The start of the derived id of a line. Such an id is unique among all users, so a merge does not change it.
pub const LINE_ID_PREFIX: &str = "ol~";

impl Event {
    /// Returns true if the event is the state of an order line.
    pub fn is_line_state(&self) -> bool {
        self.context.contains_key(REVISION_KEY)
    }

    /// Returns true if the event says that its order line is gone.
    pub fn is_line_removal(&self) -> bool {
        self.is_line_state() && self.context.contains_key(REMOVED_KEY)
    }

    /// Returns the way in which a purchase or a refund has arrived.
    pub fn order_source(&self) -> OrderSource {
        OrderSource::of(|key| self.context.get(key).map(String::as_str), self.import.is_some())
    }
}

/// The way in which a purchase or a refund has arrived, from the most reliable to the least.
///
/// Each source gives a line another event id, so an order that has come in several ways is stored several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderSource {
    TableWithStoresAndLineIds,
    TableWithLineIds,
    TableWithEventIds,
    /// Such a line after a merge has changed its id. The table may also name it under the account, with its own id.
    MergedTableWithEventIds,
    TableWithStores,
    /// Any other line of a database connector, which belongs to no import.
    Query,
    /// Any other import.
    Table,
    /// An event with `context.order_id`.
    Backend,
    Collector,
    /// An event that has at most a session.
    Other,
    Browser,
}

impl OrderSource {
    /// The values of [`ORDER_SOURCE_KEY`].
    const MARKS: [(OrderSource, &'static str); 6] = [
        (OrderSource::TableWithStoresAndLineIds, "store,line_id"),
        (OrderSource::TableWithLineIds, "line_id"),
        (OrderSource::TableWithEventIds, "event_id"),
        (OrderSource::MergedTableWithEventIds, "merged_event_id"),
        (OrderSource::TableWithStores, "store"),
        (OrderSource::Collector, "collector"),
    ];

    /// Returns the source of a stored event, whose context `find_entry` searches.
    pub fn of<'a>(find_entry: impl Fn(&str) -> Option<&'a str>, is_imported: bool) -> OrderSource {
        let mark = find_entry(ORDER_SOURCE_KEY);
        if find_entry(crate::event_source::BROWSER_MARK_KEY).is_some() {
            OrderSource::Browser
        } else if let Some((source, _)) = Self::MARKS.into_iter().find(|(_, name)| Some(*name) == mark) {
            source
        } else if find_entry(REVISION_KEY).and_then(ConnectorMark::parse).is_some() {
            OrderSource::Query
        } else if find_entry(ORDER_ID_KEY).is_some() {
            OrderSource::Backend
        } else if is_imported {
            OrderSource::Table
        } else {
            OrderSource::Other
        }
    }

    /// Returns the entry that an event's context needs to be recognized as one of this source.
    pub fn context_entry(self) -> Option<(String, String)> {
        let (_, name) = Self::MARKS.into_iter().find(|(source, _)| *source == self)?;
        Some((ORDER_SOURCE_KEY.to_owned(), name.to_owned()))
    }

    /// Returns true if the source states when an order was placed. The others may state when it was reported.
    pub fn is_table(self) -> bool {
        self <= OrderSource::Table
    }
}

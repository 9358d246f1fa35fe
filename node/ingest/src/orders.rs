//! Reads a shop's orders, with one row for each product of an order, as purchases and returns.
//!
//! [`OrderLineSource`] yields lines that name their products as the file does. The caller gives them to a
//! [`CatalogMatcher`] and shows it the catalog. The matcher then turns the lines into events, and provides titles for
//! the items that have none.
//!
//! | module | responsibility |
//! |---|---|
//! | `source` | making an event of each row |
//! | `stream` | recognizing order lines among the messages of a stream |
//! | `values` | parsing amounts and statuses |
//! | `matcher` | finding the catalog's items by id, SKU or title |

mod frequent_customers;
mod matcher;
mod source;
mod stream;
#[cfg(test)]
mod tests;
mod values;

pub use matcher::{CatalogMatcher, OrderEventSource, TitleSource, is_described_by_catalog};
pub(crate) use source::CurrentOrder;
pub use source::OrderLineSource;
pub(crate) use stream::OrderMessageReader;
pub(crate) use values::OrderStatus;

use crate::columns::{EVENT_FIELDS, FieldSynonyms, ITEM_FIELDS};
use crate::row::{ImportRecord, SourceRow};
use docent_proto::v1::Event;
use docent_types::legacy::reserved_keys::{REMOVED_KEY, REVISION_KEY};

/// The fields of an order line. They have no synonyms, because [`crate::detection`] chooses all their columns.
pub(crate) const ORDER_FIELDS: [FieldSynonyms; 24] = [
    ("order_id", &[]),
    ("user_id", &[]),
    ("visitor_id", &[]),
    ("store", &[]),
    ("item_id", &[]),
    ("sku", &[]),
    ("title", &[]),
    ("categories", &[]),
    ("timestamp", &[]),
    ("quantity", &[]),
    ("price", &[]),
    ("total", &[]),
    ("status", &[]),
    ("cancelled", &[]),
    ("returned", &[]),
    ("refunded", &[]),
    ("returned_quantity", &[]),
    ("line_id", &[]),
    ("event_id", &[]),
    ("updated_at", &[]),
    // A joined table of orders has these beside the line's own.
    ("header_status", &[]),
    ("header_cancelled", &[]),
    ("header_returned", &[]),
    ("header_updated_at", &[]),
];

/// What is reported if the caller may not read the catalog.
pub const CATALOG_NOT_READ: &str = "products are not looked up in the catalog and get no titles";
/// What is reported if the caller may read the catalog, but not change it.
pub const TITLES_NOT_STORED: &str = "titles are not stored, because that needs the role catalog";

pub(crate) fn is_order_field(field: &str) -> bool {
    ORDER_FIELDS.iter().any(|(name, _)| *name == field)
}

/// Returns true if a map has a field of orders that neither events nor items have.
pub(crate) fn maps_orders(map: &[(String, String)]) -> bool {
    map.iter().any(|(field, _)| {
        is_order_field(field) && !EVENT_FIELDS.iter().chain(&ITEM_FIELDS).any(|(name, _)| name == field)
    })
}

/// Turns an event into the one that deletes it, if it is sent with `replace`.
pub fn into_removal(mut event: Event) -> Event {
    event.context.entry(REVISION_KEY.to_owned()).or_default();
    event.context.entry(REMOVED_KEY.to_owned()).or_default();
    event
}

/// Returns true if the event deletes an order line and is not stored itself.
pub fn is_removal(event: &Event) -> bool {
    event.context.contains_key(REMOVED_KEY)
}

/// A row of a file of orders. Its record is `None` if it is left out with a warning, as an incomplete draft is.
pub type OrderRow = SourceRow<Option<OrderLine>>;

/// A purchase, a return or a removal whose product has not been looked up yet.
#[derive(Clone, Debug, PartialEq)]
pub struct OrderLine {
    /// A valid event, whose item is [`ProductReference::own_id`].
    pub(crate) event: Event,
    product: ProductReference,
    /// The cell with the product's categories.
    categories: String,
}

/// Returns the events of the lines that are neither rejected nor left out.
pub(crate) fn line_events(rows: &mut [OrderRow]) -> impl Iterator<Item = &mut Event> {
    rows.iter_mut().filter_map(|row| Some(&mut row.record.as_mut().ok()?.as_mut()?.event))
}

/// How a line names its product. What it lacks is empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ProductReference {
    id: String,
    sku: String,
    title: String,
}

impl ProductReference {
    /// Returns the id of the product's item if the catalog does not have it.
    fn own_id(&self) -> &str {
        [&self.id, &self.sku].into_iter().find(|code| !code.is_empty()).unwrap_or(&self.title)
    }

    fn text_bytes(&self) -> usize {
        self.id.len() + self.sku.len() + self.title.len()
    }
}

impl ImportRecord for Option<OrderLine> {
    fn size_bytes(&self) -> usize {
        self.as_ref().map_or(0, |line| {
            line.event.size_bytes() + size_of::<ProductReference>() + line.product.text_bytes() + line.categories.len()
        })
    }
}

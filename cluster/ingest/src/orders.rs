//! Reads a shop's orders, with one row for each product of an order, as purchases and returns.
//!
//! [`OrderLineSource`] yields lines that name their products as the file does. The caller gives them to a
//! [`CatalogMatcher`] and shows it the catalog. The matcher then turns the lines into events, and provides titles for
//! the items that have none.
//!
//! | module | responsibility |
//! |---|---|
//! | `source` | making an event of each row |
//! | `values` | parsing amounts and statuses |
//! | `matcher` | finding the catalog's items by id, SKU or title |

mod matcher;
mod source;
#[cfg(test)]
mod tests;
mod values;

pub use matcher::{CatalogMatcher, OrderEventSource, TitleSource};
pub(crate) use source::CurrentOrder;
pub use source::OrderLineSource;
pub(crate) use values::OrderStatus;

use crate::columns::FieldSynonyms;
use crate::row::{ImportRecord, SourceRow};
use docent_proto::v1::Event;

/// The fields of an order line. They have no synonyms, because [`crate::detection`] chooses all their columns.
pub(crate) const ORDER_FIELDS: [FieldSynonyms; 13] = [
    ("order_id", &[]),
    ("user_id", &[]),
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
    ("returned_quantity", &[]),
];

/// What is reported if the caller may not read the catalog.
pub const CATALOG_NOT_READ: &str = "products are not looked up in the catalog and get no titles";
/// What is reported if the caller may read the catalog, but not change it.
pub const TITLES_NOT_STORED: &str = "titles are not stored, because that needs the role catalog";

pub(crate) fn is_order_field(field: &str) -> bool {
    ORDER_FIELDS.iter().any(|(name, _)| *name == field)
}

/// A row of a file of orders. Its record is `None` if it is left out with a warning, as a failed order is.
pub type OrderRow = SourceRow<Option<OrderLine>>;

/// A purchase or a return whose product has not been looked up yet.
#[derive(Clone, Debug, PartialEq)]
pub struct OrderLine {
    /// A valid event, whose item is [`ProductReference::own_id`].
    pub(crate) event: Event,
    product: ProductReference,
    /// The cell with the product's categories.
    categories: String,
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

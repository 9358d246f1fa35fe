//! Reads a shop's orders from a table with one row for each product of an order.
//!
//! [`OrderRowSource`] parses the rows. The caller shows them and the catalog to a [`CatalogMatcher`], and gives them to
//! an [`OrderAssembler`], with all rows of an order in one call. That makes the typed orders, and [`OrderCheck`] adds
//! them up and collects what must be asked before any is stored.
//!
//! | module | responsibility |
//! |---|---|
//! | `source` | parsing each row |
//! | `assembler` | grouping rows, and making an order of each group |
//! | `amounts` | finding what was paid, and the columns that contradict it |
//! | `amount_columns` | telling from names and values what the numeric columns hold |
//! | `statuses` | what the statuses mean |
//! | `check` | the sums and the questions |
//! | `matcher` | finding the catalog's items by id, SKU or title |
//! | `frequent_customers` | noticing an id that stands for many people |
//! | `stream` | recognizing order lines among the messages of a stream |

mod amount_columns;
mod amounts;
mod assembler;
mod check;
mod frequent_customers;
mod matcher;
mod source;
mod statuses;
mod stream;
#[cfg(test)]
mod tests;

pub use amount_columns::InferredAmounts;
pub use assembler::{OrderAssembler, ReadOrder};
pub use check::OrderCheck;
pub use matcher::{CatalogMatcher, TitleSource, is_described_by_catalog, reduce_for_matching};
pub use source::{OrderRow, OrderRowSource};
pub(crate) use statuses::{is_reversal, mark_meaning, usual_meaning};
pub(crate) use stream::OrderMessageReader;

use crate::batch::RecordOutcome;
use crate::columns::{EVENT_FIELDS, FieldSynonyms, ITEM_FIELDS};
use crate::row::ImportRecord;
use docent_api::imports::ImportCounts;
use docent_proto::convert::order::status_name;
use docent_proto::v1;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::order::OrderStatus;
use std::collections::BTreeMap;

/// The fields of an order line. They have no synonyms, because [`crate::detection`] chooses all their columns.
pub(crate) const ORDER_FIELDS: [FieldSynonyms; 26] = [
    ("order_id", &[]),
    ("user_id", &[]),
    ("visitor_id", &[]),
    ("store", &[]),
    ("item_id", &[]),
    ("sku", &[]),
    ("title", &[]),
    ("categories", &[]),
    ("timestamp", &[]),
    ("time_of_day", &[]),
    ("quantity", &[]),
    ("price", &[]),
    ("total", &[]),
    ("status", &[]),
    ("cancelled", &[]),
    ("returned", &[]),
    ("refunded", &[]),
    ("returned_quantity", &[]),
    ("line_id", &[]),
    ("parent_line_id", &[]),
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

impl ImportRecord for v1::Order {
    fn size_bytes(&self) -> usize {
        // Each line counts for its share of a batch at least, because a request has a limit on lines too.
        let line_bytes = |texts: [&String; 3], context: &BTreeMap<String, String>| {
            let context = context.iter().map(|(key, value)| 64 + key.len() + value.len());
            let bytes = 200 + texts.iter().map(|text| text.len()).chain(context).sum::<usize>();
            bytes.max(crate::row::MAX_BATCH_BYTES / (MAX_BATCH_SIZE - assembler::MAX_READING_LINES) + 1)
        };
        let lines =
            self.lines.iter().map(|line| line_bytes([&line.event_id, &line.item_id, &line.product], &line.context));
        let refunds =
            self.refunds.iter().map(|line| line_bytes([&line.event_id, &line.item_id, &line.product], &line.context));
        self.order_id.len()
            + self.store.len()
            + self.user_id.len()
            + self.visitor_id.len()
            + lines.chain(refunds).sum::<usize>()
    }

    fn ordering_key(&self) -> Option<&str> {
        Some(if self.order_id.is_empty() { &self.user_id } else { &self.order_id })
    }
}

/// Returns what has become of an order, and adds its lines to `counts` unless it is rejected or must be sent again.
pub fn count_order(order: &v1::Order, result: v1::OrderResult, counts: &mut ImportCounts) -> RecordOutcome {
    let name = match result.outcome.as_str() {
        "added" | "changed" => "accepted",
        "unchanged" => "duplicate",
        other => other,
    };
    let outcome = RecordOutcome::for_event(name, result.error.map(Into::into));
    let stored_count = u64::from(result.accepted_lines + result.duplicate_lines);
    let left_out = ((order.lines.len() + order.refunds.len()) as u64).saturating_sub(stored_count);
    match outcome {
        RecordOutcome::Retry { .. } | RecordOutcome::Rejected(_) => return outcome,
        RecordOutcome::Deleted => counts.deleted += left_out,
        RecordOutcome::Expired => counts.expired += left_out,
        _ => counts.not_collected += left_out,
    }
    counts.accepted += u64::from(result.accepted_lines);
    // An unpaid line that was never stored repeats nothing.
    let removed = status_name(OrderStatus::Removed);
    let kept_count = order.lines.iter().filter(|line| line.status != removed).count() + order.refunds.len();
    counts.duplicate += u64::from(result.duplicate_lines).min(kept_count as u64);
    outcome
}

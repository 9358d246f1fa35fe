//! Adds up a file that has the stock of each item in each store, warehouse or region.
//!
//! Such a file is often sorted by store, so an item is complete only at its end. Memory grows with the number of items,
//! and not with the number of rows.

use super::MAX_INDEX_BYTES;
use super::formats::FeedField;
use super::header::cell_text;
use super::offer::{Offer, RowReader};
use super::terms::{Stock, VariantPrice};
use super::variants::{read_item_id, to_entity_row};
use crate::entities::EntityRow;
use crate::error::{IngestError, Result};
use docent_proto::v1::Item;
use docent_types::limits::MAX_TEXT_BYTES;
use docent_types::schema::attribute::TAG_SEPARATOR;
use std::collections::BTreeMap;

/// The attribute that lists the stores in which an item can be ordered.
const STORES_ATTRIBUTE: &str = "stores";
/// The approximate memory of an item's totals, without its id and its stores.
const ENTRY_BYTES: usize = 400;

/// The sum of one item's rows.
#[derive(Default)]
struct ItemTotals {
    first_line: u64,
    stock: Stock,
    lowest_price: Option<VariantPrice>,
    /// The value of [`STORES_ATTRIBUTE`]. It stops growing once it is too long for an attribute.
    stores: String,
}

impl ItemTotals {
    fn add_stock(&mut self, store: &str, stock: Stock) {
        self.stock = self.stock.combine(stock);
        if !stock.can_be_ordered() || store.is_empty() || self.stores.len() > MAX_TEXT_BYTES {
            return;
        }
        let store = store.replace(TAG_SEPARATOR, "/");
        if self.stores.split(TAG_SEPARATOR).any(|listed| listed == store) {
            return;
        }
        if !self.stores.is_empty() {
            self.stores.push(TAG_SEPARATOR);
        }
        self.stores.push_str(&store);
    }
}

/// The totals of the rows that have been read, by item id.
#[derive(Default)]
pub(super) struct StockTotals {
    items: BTreeMap<String, ItemTotals>,
    bytes: usize,
}

impl StockTotals {
    /// Adds a row to the totals of its item. Returns a rejection if it has no id.
    ///
    /// # Errors
    /// The totals take too much memory.
    pub(super) fn add_row(
        &mut self,
        reader: RowReader<'_>,
        line: u64,
        cells: &[String],
    ) -> Result<Option<EntityRow<Item>>> {
        let Some(id) = read_item_id(reader, cells) else { return Ok(None) };
        if id.is_empty() {
            return Ok(Some(to_entity_row(reader, line, id, Ok(Offer::default()))));
        }
        let totals = self.items.entry(id.to_owned()).or_insert_with(|| {
            self.bytes += ENTRY_BYTES + id.len();
            ItemTotals { first_line: line, ..ItemTotals::default() }
        });
        let earlier_bytes = totals.stores.capacity();
        let columns = reader.columns;
        if columns.store_quantities.is_empty() {
            totals.add_stock(columns.cell(cells, FeedField::Store).unwrap_or_default(), reader.read_stock(cells));
        }
        for index in columns.store_quantities.clone() {
            totals.add_stock(&columns.header()[index], reader.read_counted_stock(cell_text(&cells[index])));
        }
        totals.lowest_price = VariantPrice::lower(totals.lowest_price.take(), reader.read_price(cells));

        self.bytes += totals.stores.capacity() - earlier_bytes;
        if self.bytes > MAX_INDEX_BYTES {
            let message = format!("the items of {} take more than 1 GiB of memory", reader.context.name);
            return Err(IngestError::unreadable(message).with_hint("split the file by item, and not by store"));
        }
        Ok(None)
    }

    /// Removes and returns the next item, once all rows have been added.
    pub(super) fn pop_item(&mut self, reader: RowReader<'_>) -> Option<EntityRow<Item>> {
        let (id, mut totals) = self.items.pop_first()?;
        let mut offer = Offer::default();
        reader.set_stock(&mut offer, totals.stock);
        // A store without a price of its own sells at that of the catalog.
        if let Some(price) = &totals.lowest_price {
            reader.set_price(&mut offer, Some(price));
        }
        if totals.stores.len() > MAX_TEXT_BYTES {
            reader.warn(format!(
                "the names of the item's stores have more than {MAX_TEXT_BYTES} bytes, so {STORES_ATTRIBUTE} is not \
                 set, and a filter by store does not find the item"
            ));
            totals.stores.clear();
        }
        if reader.columns.has_stock() {
            reader.set_attribute(&mut offer, STORES_ATTRIBUTE, &totals.stores);
        }
        Some(to_entity_row(reader, totals.first_line, &id, Ok(offer)))
    }
}

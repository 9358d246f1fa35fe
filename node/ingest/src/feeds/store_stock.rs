//! Reads the stock that an item has in each store, warehouse or region.

use super::Cells;
use super::formats::FeedField;
use super::offer::{Offer, RowReader};
use super::terms::Stock;
use super::variants::{read_item_id, to_entity_row};
use crate::entities::{EntityRow, Origin};
use crate::row::RejectReason;
use std::collections::BTreeMap;

/// The limit on a product's variants times its locations in Shopify's inventory, whose updates are in memory together.
pub(super) const MAX_PRODUCT_QUANTITIES: usize = 50_000;

/// Returns the store of a row, or `None` if the row is about the catalog. Magento's source `default` holds the same
/// stock as its catalog, and is the only source of most shops.
pub(super) fn read_store_code<'a>(reader: RowReader<'_>, cells: &'a [String]) -> Option<&'a str> {
    let store_code = reader.columns.cell(cells, FeedField::Market).or(reader.columns.cell(cells, FeedField::Store))?;
    let is_default_source = store_code == "default" && reader.columns.name(FeedField::Store) == "source_code";
    (!is_default_source).then_some(store_code)
}

/// Adds up the rows of one product in Shopify's inventory. Each item gets its total, and a row for each location.
pub(super) fn sum_variants(reader: RowReader<'_>, rows: &[(u64, Cells)], is_truncated: bool) -> Vec<EntityRow> {
    let columns = reader.columns;
    let Some(&(line, _)) = rows.first() else { return Vec::new() };
    if is_truncated || rows.len() * columns.store_quantities.len() > MAX_PRODUCT_QUANTITIES {
        let message = format!("the product is too large; it may have {MAX_PRODUCT_QUANTITIES} quantities");
        return vec![EntityRow::new(line, Err(RejectReason::for_line(message)))];
    }

    let mut sums: BTreeMap<(&str, Option<&str>), Stock> = BTreeMap::new();
    for (_, cells) in rows {
        let Some(id) = read_item_id(reader, cells) else { continue };
        for (location, stock) in read_locations(reader, cells) {
            let total = sums.entry((id, None)).or_default();
            *total = total.combine(stock);
            if !location.is_empty() {
                let local = sums.entry((id, Some(location))).or_default();
                *local = local.combine(stock);
            }
        }
    }
    let mut items = Vec::new();
    for ((id, location), stock) in sums {
        let store_code = location.map(str::to_owned);
        let mut offer = Offer { origin: Origin::ShopExport, store_code, ..Offer::default() };
        reader.set_stock(&mut offer, stock);
        items.push(to_entity_row(reader, line, id, Ok(offer)));
    }
    items
}

/// Returns the stock in each location of a row, which either names one or has a column for each.
fn read_locations<'a>(reader: RowReader<'a>, cells: &'a [String]) -> Vec<(&'a str, Stock)> {
    let columns = reader.columns;
    if columns.store_quantities.is_empty() {
        return vec![(columns.cell(cells, FeedField::Store).unwrap_or_default(), reader.read_stock(cells))];
    }
    let indexes = columns.store_quantities.clone();
    indexes.map(|index| (&*columns.header()[index], reader.read_counted_stock(cells, index))).collect()
}

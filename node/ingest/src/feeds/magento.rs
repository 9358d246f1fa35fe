//! Reads what is peculiar to Magento: rows for further store views, and products that list their variants.
//!
//! A variant usually has no page of its own, and is then not shown. Its configurable product stands for it in lists,
//! and therefore gets the lowest price, the stock and the options of all variants.

use super::formats::{ACTIVE, FeedField};
use super::offer::{MAX_LIST_VALUES, Offer, RowReader};
use super::terms::{Stock, VariantPrice};
use super::variants::{read_item_id, to_entity_row};
use super::{FeedColumns, RowIndex};
use crate::entities::EntityRow;
use crate::row::RejectReason;
use docent_types::limits::{MAX_ID_BYTES, MAX_NAME_BYTES};
use std::collections::HashMap;

/// The approximate memory of an entry of a [`SkuIndex`], without its SKUs.
const ENTRY_BYTES: usize = 400;
/// The root of the category tree, unless the shop has renamed it.
const DEFAULT_ROOT: &str = "Default Category";

/// The row from which a product's item is made. It is the product's first row for the default store view or, if all
/// are for other languages or sites, the first of those.
struct MainRow {
    line: u64,
    has_store_view: bool,
    is_enabled: bool,
    price: Option<VariantPrice>,
    stock: Stock,
}

/// What the rows of a file need from each other, by SKU.
#[derive(Default)]
pub(super) struct SkuIndex {
    main_rows: HashMap<String, MainRow>,
    /// The SKU of each variant's configurable product.
    parents: HashMap<String, String>,
    bytes: usize,
}

impl RowIndex for SkuIndex {
    fn add_row(&mut self, reader: RowReader<'_>, line: u64, cells: &[String]) -> usize {
        let sku = reader.columns.filled_cell(cells, FeedField::Id);
        // A longer SKU is rejected later, and must not be copied for each of its variants.
        let Some(sku) = sku.filter(|sku| sku.len() <= MAX_ID_BYTES) else { return self.bytes };
        let has_store_view = reader.columns.filled_cell(cells, FeedField::StoreView).is_some();
        if self.main_rows.get(sku).is_some_and(|earlier| has_store_view || !earlier.has_store_view) {
            return self.bytes;
        }
        let row = MainRow {
            line,
            has_store_view,
            is_enabled: reader
                .read_status(cells, FeedField::IsPublished)
                .is_ok_and(|word| word.unwrap_or(ACTIVE) == ACTIVE),
            price: reader.read_price(cells),
            stock: reader.read_stock(cells),
        };
        self.bytes += ENTRY_BYTES + sku.len();
        self.main_rows.insert(sku.to_owned(), row);
        for variant in listed_variants(reader.columns, cells) {
            self.bytes += ENTRY_BYTES + variant.sku.len() + sku.len();
            self.parents.entry(variant.sku).or_insert_with(|| sku.to_owned());
        }
        self.bytes
    }

    fn read_row(&self, reader: RowReader<'_>, line: u64, cells: &[String]) -> Option<EntityRow> {
        let sku = reader.columns.cell(cells, FeedField::Id).unwrap_or_default();
        let has_store_view = reader.columns.filled_cell(cells, FeedField::StoreView).is_some();
        let is_further_row = match self.main_rows.get(sku) {
            Some(main_row) => main_row.line != line,
            // Older versions write the SKU only in a product's first row.
            None => sku.is_empty() && (has_store_view || reader.columns.cell(cells, FeedField::Title) == Some("")),
        };
        if is_further_row {
            reader.warn(if has_store_view {
                "the row is for a further store view, such as another language, and is left out"
            } else {
                "the row continues or repeats an earlier product, and is left out"
            });
            return None;
        }
        let id = read_item_id(reader, cells)?;
        let mut offer = self.read_offer(reader, sku, cells);
        if has_store_view && let Ok(offer) = &mut offer {
            reader.warn("the product has only rows of store views, so the filled cells of the first one are used");
            offer.keep_stored_content();
            if reader.columns.filled_cell(cells, FeedField::IsPublished).is_none() {
                offer.keep_hidden();
            }
        }
        Some(to_entity_row(reader, line, id, offer))
    }
}

impl SkuIndex {
    fn read_offer(&self, reader: RowReader<'_>, sku: &str, cells: &[String]) -> Result<Offer, RejectReason> {
        let mut offer = reader.read_content(cells)?;
        let variants = listed_variants(reader.columns, cells);
        if !variants.is_empty() {
            reader.set_product(&mut offer, sku);
        } else if let Some(parent) = self.parents.get(sku) {
            reader.set_product(&mut offer, parent);
        }

        let mut lowest_price = None;
        let mut variant_stock = Stock::default();
        let mut options = Vec::new();
        for variant in variants {
            match self.main_rows.get(&variant.sku) {
                Some(row) if !row.is_enabled => continue,
                Some(row) => {
                    lowest_price = VariantPrice::lower(lowest_price, row.price.clone());
                    variant_stock = variant_stock.combine(row.stock);
                }
                None => {}
            }
            options.extend(variant.options);
        }
        let mut stock = reader.read_stock(cells);
        let row_type = reader.columns.cell(cells, FeedField::RowType).unwrap_or_default();
        if reader.context.format.composite_types.iter().any(|name| name == row_type) {
            stock = stock.with_parts(variant_stock);
        }
        reader.set_named_values(&mut offer, options);
        reader.set_codes(&mut offer, Some(cells));
        reader.set_price(&mut offer, lowest_price.or_else(|| reader.read_price(cells)).as_ref());
        reader.set_stock(&mut offer, stock);
        Ok(offer)
    }
}

/// One entry of `sku=coat-s,size=S|sku=coat-m,size=M`.
struct ListedVariant {
    sku: String,
    options: Vec<(String, String)>,
}

fn listed_variants(columns: &FeedColumns, cells: &[String]) -> Vec<ListedVariant> {
    let mut variants = Vec::new();
    for entry in columns.cell(cells, FeedField::Variants).unwrap_or_default().split('|') {
        let mut options = split_assignments(entry);
        if let Some(index) = options.iter().position(|(name, _)| name == "sku") {
            let (_, sku) = options.remove(index);
            variants.push(ListedVariant { sku, options });
        }
    }
    variants
}

/// Splits `size=M,care=Wash cold, dry flat,season="Autumn"|"Winter"` into a name and a value for each single value.
/// Quotes are optional, so a comma ends a value only if a name and `=` follow it.
pub(super) fn split_assignments(cell: &str) -> Vec<(String, String)> {
    let mut assignments: Vec<(&str, String)> = Vec::new();
    let mut is_in_quotes = false;
    for part in cell.split(',').take(MAX_LIST_VALUES) {
        match part.split_once('=') {
            Some((name, value)) if !is_in_quotes && is_attribute_code(name) => {
                assignments.push((name, value.to_owned()));
            }
            _ => {
                if let Some((_, value)) = assignments.last_mut() {
                    value.extend([",", part]);
                }
            }
        }
        let is_quoted = assignments.last().is_some_and(|(_, value)| value.starts_with('"'));
        if is_quoted && part.matches('"').count() % 2 == 1 {
            is_in_quotes = !is_in_quotes;
        }
    }
    let mut pairs = Vec::new();
    for (name, values) in assignments {
        pairs.extend(values.split('|').take(MAX_LIST_VALUES).map(|value| (name.to_owned(), unquote(value))));
    }
    pairs
}

fn is_attribute_code(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn unquote(value: &str) -> String {
    match value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None => value.to_owned(),
    }
}

/// Turns `Root/Kitchen/Pots, pans,Root/Gifts` into `Kitchen > Pots, pans` and `Gifts`. Commas in names are not escaped,
/// and can be told only by the space after them.
pub(super) fn split_category_paths(cell: &str) -> Vec<String> {
    let root = cell.split(['/', ',']).next().unwrap_or_default();
    let mut paths: Vec<String> = Vec::new();
    for part in cell.split(',').take(MAX_LIST_VALUES) {
        match paths.last_mut() {
            Some(path) if part.starts_with(' ') && !part.trim_start().starts_with(root) => path.extend([",", part]),
            _ => paths.push(part.trim_start().to_owned()),
        }
    }
    paths.iter().filter(|path| *path != DEFAULT_ROOT).map(|path| convert_path(path)).collect()
}

/// Drops the root of a path, which buyers never see. `\/` is a slash within a name.
fn convert_path(path: &str) -> String {
    let parts: Vec<String> = path.split("\\/").map(|part| part.replace('/', " > ")).collect();
    let path = parts.join("/");
    path.split_once(" > ").map_or(path.as_str(), |(_, below_root)| below_root).to_owned()
}

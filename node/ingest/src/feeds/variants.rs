//! Combines the rows of a product with those of its variants, for each [`VariantLayout`].
//!
//! [`VariantLayout`]: super::formats::VariantLayout

use super::formats::FeedField;
use super::header::{FeedColumns, cell_text};
use super::offer::{Offer, RowReader};
use super::store_stock;
use super::terms::{Stock, VariantPrice};
use super::{Cells, RowIndex};
use crate::entities::EntityRow;
use crate::row::RejectReason;
use std::collections::HashMap;
use std::sync::Arc;

/// The limits on the adjacent rows of one product. Shopify allows 2,048 variants and 250 images.
const MAX_PRODUCT_ROWS: usize = 2_500;
const MAX_PRODUCT_BYTES: usize = 32 << 20;
/// The approximate memory of an entry of a [`ParentIndex`], without its key and its offer.
const PARENT_ENTRY_BYTES: usize = 200;

/// Returns a row's id, which is empty if it is missing. Returns `None`, with a warning, if the user has chosen a column
/// such as the SKU, and the shop has not filled it: such an item cannot be named by events either.
pub(super) fn read_item_id<'a>(reader: RowReader<'_>, cells: &'a [String]) -> Option<&'a str> {
    match reader.columns.cell(cells, FeedField::ChosenId) {
        Some("") => {
            let column = reader.columns.name(FeedField::ChosenId);
            reader.warn(format!("the row has no {column}, which is the item's id, and is left out"));
            None
        }
        Some(id) => Some(id),
        None => {
            let mut fields = reader.context.format.variants.id_fields().iter();
            Some(fields.find_map(|field| reader.columns.filled_cell(cells, *field)).unwrap_or_default())
        }
    }
}

pub(super) fn to_entity_row(
    reader: RowReader<'_>,
    line: u64,
    id: &str,
    offer: Result<Offer, RejectReason>,
) -> EntityRow {
    if id.is_empty() {
        let reason = RejectReason::for_field(reader.columns.name(FeedField::Id), "the id is missing");
        return EntityRow::new(line, Err(reason));
    }
    let values = offer.map(|mut offer| {
        offer.fields.insert("item_id".to_owned(), id.into());
        offer
    });
    EntityRow { line, rejected_id: Some(id.to_owned()), values }
}

/// Adds what a variant's row says about the variant alone.
fn set_variant_terms(reader: RowReader<'_>, offer: &mut Offer, cells: &[String]) {
    reader.set_codes(offer, Some(cells));
    reader.set_price(offer, reader.read_price(cells).as_ref());
    reader.set_stock(offer, reader.read_stock(cells));
}

/// Reads a row that is a complete variant. Returns `None` if it is left out.
pub(super) fn read_grouped_row(reader: RowReader<'_>, line: u64, cells: &[String]) -> Option<EntityRow> {
    let id = read_item_id(reader, cells)?;
    let offer = reader.read_content(cells).map(|mut offer| {
        set_variant_terms(reader, &mut offer, cells);
        if let Some(group) = reader.columns.cell(cells, FeedField::Group) {
            reader.set_product(&mut offer, group);
        }
        Offer { store_code: store_stock::read_store_code(reader, cells).map(str::to_owned), ..offer }
    });
    Some(to_entity_row(reader, line, id, offer))
}

/// The adjacent rows that have one product's id.
#[derive(Default)]
pub(super) struct ProductRows {
    /// The rows with their line numbers.
    rows: Vec<(u64, Cells)>,
    bytes: usize,
    /// Set if further rows were dropped because of a limit. The product is then rejected.
    is_too_large: bool,
}

impl ProductRows {
    pub(super) fn is_continued_by(&self, reader: RowReader<'_>, cells: &[String]) -> bool {
        let id = reader.columns.filled_cell(cells, FeedField::Id);
        id.is_some() && self.rows.first().is_some_and(|(_, first)| reader.columns.cell(first, FeedField::Id) == id)
    }

    pub(super) fn push(&mut self, reader: RowReader<'_>, line: u64, cells: Cells) {
        let max_rows =
            if reader.context.format.is_stock_file { store_stock::MAX_PRODUCT_QUANTITIES } else { MAX_PRODUCT_ROWS };
        if self.rows.len() == max_rows || self.bytes > MAX_PRODUCT_BYTES {
            self.is_too_large = true;
            return;
        }
        self.bytes += cells.iter().map(|cell| size_of::<String>() + cell.len()).sum::<usize>();
        self.rows.push((line, cells));
    }

    /// Returns one item for the product or, if the id is that of a variant, one for each variant.
    pub(super) fn into_items(self, reader: RowReader<'_>) -> Vec<EntityRow> {
        if reader.context.format.is_stock_file {
            return store_stock::sum_variants(reader, &self.rows, self.is_too_large);
        }
        let has_title = |cells: &Cells| reader.columns.filled_cell(cells, FeedField::Title).is_some();
        // A spreadsheet may have sorted the rows of a product.
        let titled_row = self.rows.iter().find(|(_, cells)| has_title(cells));
        let Some((line, product_cells)) = titled_row.or(self.rows.first()) else { return Vec::new() };
        let content = self.read_content(reader, product_cells);
        let rows = self.rows.iter().map(|(line, cells)| (*line, cells.as_slice()));
        let mut variants: Vec<_> = rows.filter(|(_, cells)| is_variant_row(reader.columns, cells)).collect();
        if variants.is_empty() {
            variants.push((*line, product_cells));
        }

        if !reader.columns.has_variant_ids {
            let Some(id) = read_item_id(reader, product_cells) else { return Vec::new() };
            let variant_cells: Vec<&[String]> = variants.iter().map(|(_, cells)| *cells).collect();
            let offer = content.map(|content| summarize_variants(reader, content, product_cells, &variant_cells));
            return vec![to_entity_row(reader, *line, id, offer)];
        }
        let content = match content {
            Ok(content) => content,
            Err(reason) => return vec![EntityRow::new(*line, Err(reason))],
        };
        let mut items = Vec::new();
        for (line, cells) in variants {
            let Some(id) = read_item_id(reader, cells) else { continue };
            let offer = describe_variant(reader, content.clone(), product_cells, cells);
            items.push(to_entity_row(reader, line, id, Ok(offer)));
        }
        items
    }

    fn read_content(&self, reader: RowReader<'_>, product_cells: &[String]) -> Result<Offer, RejectReason> {
        if self.is_too_large {
            let message = format!("the product has more than {MAX_PRODUCT_ROWS} rows or {MAX_PRODUCT_BYTES} bytes");
            return Err(RejectReason::for_line(message));
        }
        // These rows would otherwise erase the product that an earlier row has described.
        if reader.columns.cell(product_cells, FeedField::Title) == Some("") {
            let message = "the product's row with its title is missing; the rows of a product must be adjacent";
            return Err(RejectReason::for_field(reader.columns.name(FeedField::Title), message));
        }
        let mut content = reader.read_content(product_cells)?;
        if reader.columns.cell(product_cells, FeedField::Image) == Some("") {
            let mut images =
                self.rows.iter().filter_map(|(_, cells)| reader.columns.filled_cell(cells, FeedField::Image));
            reader.set_image(&mut content, images.next().unwrap_or_default());
        }
        Ok(content)
    }
}

/// Returns false for a row that only adds an image.
fn is_variant_row(columns: &FeedColumns, cells: &[String]) -> bool {
    let has_option = columns.options.iter().any(|option| !cell_text(&cells[option.value]).is_empty());
    let variant_fields = [FeedField::Sku, FeedField::Price, FeedField::Quantity];
    has_option || variant_fields.into_iter().any(|field| columns.filled_cell(cells, field).is_some())
}

/// Gives a product the lowest price, the combined stock and all options of its variants.
fn summarize_variants(
    reader: RowReader<'_>,
    mut offer: Offer,
    product_cells: &[String],
    variants: &[&[String]],
) -> Offer {
    let price = variants.iter().map(|cells| reader.read_price(cells)).fold(None, VariantPrice::lower);
    let stock = variants.iter().map(|cells| reader.read_stock(cells)).fold(Stock::default(), Stock::combine);
    let only_variant = if let [only] = variants { Some(*only) } else { None };
    reader.set_options(&mut offer, product_cells, variants);
    reader.set_codes(&mut offer, only_variant);
    reader.set_price(&mut offer, price.as_ref());
    reader.set_stock(&mut offer, stock);
    offer
}

/// Turns a copy of a product's content into one of its variants.
fn describe_variant(reader: RowReader<'_>, mut offer: Offer, product_cells: &[String], cells: &[String]) -> Offer {
    reader.set_options(&mut offer, product_cells, &[cells]);
    set_variant_terms(reader, &mut offer, cells);
    // The other image in a variant's row is just the product's next one.
    if let Some(image) = reader.columns.filled_cell(cells, FeedField::VariantImage) {
        reader.set_image(&mut offer, image);
    }
    reader.set_product(&mut offer, reader.columns.cell(cells, FeedField::Id).unwrap_or_default());
    offer
}

/// The role of a row in a file whose variants name their parents.
enum ParentRole<'a> {
    Parent,
    /// A variation of the parent that this text refers to.
    Variation(&'a str),
    Standalone,
}

impl ParentRole<'_> {
    fn of_row<'a>(columns: &FeedColumns, cells: &'a [String]) -> ParentRole<'a> {
        let row_type = columns.cell(cells, FeedField::RowType).unwrap_or_default();
        // The type is a list such as `variation, downloadable`, and extensions add types such as
        // `variable-subscription`.
        match columns.filled_cell(cells, FeedField::Parent) {
            Some(parent) if row_type.is_empty() || row_type.contains("variation") => ParentRole::Variation(parent),
            _ if row_type.contains("variable") => ParentRole::Parent,
            _ => ParentRole::Standalone,
        }
    }
}

/// Returns the texts by which variations may refer to a parent: its SKU, and `id:44`. An export uses the first.
fn parent_references(columns: &FeedColumns, cells: &[String]) -> Vec<String> {
    let sku = columns.filled_cell(cells, FeedField::Sku).map(str::to_owned);
    let id = columns.filled_cell(cells, FeedField::Id).map(|id| format!("id:{id}"));
    sku.into_iter().chain(id).collect()
}

/// What the variations of a product take from its row.
struct ParentContent {
    /// The value of the product attribute.
    product: String,
    offer: Offer,
}

/// What the rows of a file need from each other. Both maps are keyed by the references to a parent.
#[derive(Default)]
pub(super) struct ParentIndex {
    parents: HashMap<String, Arc<ParentContent>>,
    /// The lowest price of each parent's variations. A parent has no price of its own.
    lowest_prices: HashMap<String, Option<VariantPrice>>,
    bytes: usize,
}

impl RowIndex for ParentIndex {
    fn add_row(&mut self, reader: RowReader<'_>, _line: u64, cells: &[String]) -> usize {
        match ParentRole::of_row(reader.columns, cells) {
            ParentRole::Parent => self.add_parent(reader, cells),
            ParentRole::Variation(parent) => self.add_price(parent, reader.read_price(cells)),
            ParentRole::Standalone => {}
        }
        self.bytes
    }

    fn read_row(&self, reader: RowReader<'_>, line: u64, cells: &[String]) -> Option<EntityRow> {
        let id = read_item_id(reader, cells)?;
        Some(to_entity_row(reader, line, id, self.read_offer(reader, cells)))
    }
}

impl ParentIndex {
    fn add_parent(&mut self, reader: RowReader<'_>, cells: &[String]) {
        let references = parent_references(reader.columns, cells);
        let (Some(product), Ok(offer)) = (references.first().cloned(), read_with_options(reader, cells)) else {
            return;
        };
        self.bytes += offer.size_bytes() + product.len();
        let parent = Arc::new(ParentContent { product, offer });
        for reference in references {
            self.bytes += PARENT_ENTRY_BYTES + reference.len();
            self.parents.insert(reference, parent.clone());
        }
    }

    fn add_price(&mut self, parent: &str, price: Option<VariantPrice>) {
        if !self.lowest_prices.contains_key(parent) {
            self.bytes += PARENT_ENTRY_BYTES + parent.len();
        }
        let lowest = self.lowest_prices.entry(parent.to_owned()).or_default();
        *lowest = VariantPrice::lower(lowest.take(), price);
    }

    fn read_offer(&self, reader: RowReader<'_>, cells: &[String]) -> Result<Offer, RejectReason> {
        let mut offer = read_with_options(reader, cells)?;
        match ParentRole::of_row(reader.columns, cells) {
            ParentRole::Standalone => {
                set_variant_terms(reader, &mut offer, cells);
                if reader.columns.has(FeedField::RowType) {
                    reader.set_product(&mut offer, "");
                }
            }
            ParentRole::Variation(reference) => {
                let parent = self.parents.get(reference);
                match parent {
                    Some(parent) => offer.inherit_from(&parent.offer),
                    None => {
                        reader.warn("the variation's parent is not in the file, so its categories are not updated");
                        offer.keep_stored_content();
                    }
                }
                set_variant_terms(reader, &mut offer, cells);
                reader.set_product(&mut offer, parent.map_or(reference, |parent| &parent.product));
            }
            ParentRole::Parent => {
                set_variant_terms(reader, &mut offer, cells);
                let references = parent_references(reader.columns, cells);
                let prices = references.iter().filter_map(|reference| self.lowest_prices.get(reference).cloned());
                if let Some(lowest) = prices.fold(None, VariantPrice::lower) {
                    reader.set_price(&mut offer, Some(&lowest));
                }
                reader.set_product(&mut offer, references.first().map_or("", String::as_str));
            }
        }
        Ok(offer)
    }
}

fn read_with_options(reader: RowReader<'_>, cells: &[String]) -> Result<Offer, RejectReason> {
    let mut offer = reader.read_content(cells)?;
    reader.set_options(&mut offer, cells, &[cells]);
    Ok(offer)
}

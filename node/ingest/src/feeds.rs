//! Reads the product exports of shop systems, the feeds of Google Merchant Center, and stock files.
//!
//! A [`FeedFormat`] describes which columns a shop system writes and how it arranges variants. Everything else is
//! shared, and [`crate::catalog`] finishes the items of a feed like those of any table.
//!
//! | module | responsibility |
//! |---|---|
//! | `formats` | the description of each format |
//! | `header` | recognizing a format, and finding its columns in a header |
//! | `offer` | reading the content of a row |
//! | `terms` | prices and stock |
//! | `variants` | combining the rows of a product with those of its variants |
//! | `magento` | store views, listed variants, and the syntax of Magento's cells |
//! | `store_stock` | the rows of stores in stock files |
//! | `xml` | the items of an RSS or Atom document |

mod formats;
mod header;
mod magento;
mod offer;
mod store_stock;
mod terms;
#[cfg(test)]
mod tests;
mod variants;
mod xml;

pub use formats::{FEED_FORMATS, FeedFormat};

use crate::column_formats::ColumnFormats;
use crate::csv::CsvDialect;
use crate::detection::ReadingPlan;
use crate::entities::{EntityBuilder, EntityReadOptions, EntityRow, EntityRowReader, EntitySource};
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::messages::pluralize;
use crate::row::{RejectReason, SourceRow};
use crate::table::TableReader;
use crate::upload::MAX_UPLOAD_INDEX_BYTES;
use crate::warnings::ImportWarnings;
use docent_api::uploads::{PreviewField, UploadFormat};
use docent_proto::v1::Item;
use formats::{FeedField, MAPPABLE_FIELDS, MERCHANT, SHOPIFY_INVENTORY, VariantLayout};
use header::FeedColumns;
use magento::SkuIndex;
use offer::RowReader;
use std::collections::VecDeque;
use variants::{ParentIndex, ProductRows};
use xml::XmlItems;

/// The limit on the memory for what the rows of one file need from each other. It is enough for about 300,000 parents
/// with their content, or for the prices and stock of a million items.
const MAX_INDEX_BYTES: usize = 1 << 30;

/// How to read a feed.
#[derive(Clone, Debug, Default)]
pub struct FeedOptions {
    /// The dialect of a table, and the formats of times. The dialect's `map` replaces single columns of the format.
    pub entity: EntityReadOptions,
    /// Columns that the format does not use, and that become attributes all the same.
    pub kept_columns: Vec<String>,
    /// The schema's `product_attribute`. Without one, variants get the attribute `product`, and a warning.
    pub product_attribute: Option<String>,
    /// The current time in milliseconds since 1970, which decides whether a sale price applies.
    pub now_ms: i64,
}

/// A file that is a feed.
#[derive(Clone, Copy, Debug)]
pub struct DetectedFeed {
    pub format: &'static FeedFormat,
    pub is_xml: bool,
}

impl DetectedFeed {
    /// Returns true if each row is a complete item, so that the file can be read in chunks.
    pub(crate) fn has_independent_rows(self) -> bool {
        !self.is_xml && self.format.variants == VariantLayout::GroupColumn
    }
}

/// Recognizes a feed by the start of a text file. Returns `None` for any other file, and for one whose header cannot be
/// read, which the ordinary reader will report.
///
/// # Errors
/// The file cannot be opened.
pub fn detect(input: &InputFile, dialect: &CsvDialect) -> Result<Option<DetectedFeed>> {
    if xml::is_xml(input)? {
        return Ok(FeedFormat::named(MERCHANT).map(|format| DetectedFeed { format, is_xml: true }));
    }
    let Ok(table) = TableReader::open(input, dialect, UploadFormat::Csv) else { return Ok(None) };
    Ok(header::recognize(&table.names).map(|format| DetectedFeed { format, is_xml: false }))
}

/// Opens a file as a feed in `format`. An export of WooCommerce or Magento is read once here, to link its variants.
///
/// # Errors
/// The file cannot be read or has no column for the id, or the options name a column that it does not have.
pub fn open(input: InputFile, format: &'static FeedFormat, options: &FeedOptions) -> Result<EntitySource<Item>> {
    let warnings = ImportWarnings::default();
    let mut builder = EntityBuilder::new(&options.entity, &ReadingPlan::default(), warnings.clone());
    let context = FeedContext { name: input.name().to_owned(), format, options: options.clone(), warnings };
    let (notes, reader): (_, Box<dyn EntityRowReader>) = if !xml::is_xml(&input)? {
        let feed = TableFeed::open(&input, context, &mut builder)?;
        (feed.context.plan_notes(Some(&feed.columns)), Box::new(feed))
    } else if format.name == MERCHANT {
        header::check_map(&options.entity.dialect.map)?;
        let items = XmlItems::open(&input, context.warnings.clone())?;
        (context.plan_notes(None), Box::new(XmlFeed { items, columns: None, context }))
    } else {
        return Err(IngestError::invalid_options(format!("{} is XML, not a {}", input.name(), format.title))
            .with_hint("leave out --format"));
    };
    Ok(EntitySource::new(vec![input], reader, builder, notes))
}

/// Returns the fields that can be mapped in a table with this header, and the indexes of its unused columns.
///
/// # Errors
/// No column holds the id, or the options name a field or a column that does not exist.
pub(crate) fn describe_columns(
    name: &str,
    header: &[String],
    format: &'static FeedFormat,
    options: FeedOptions,
) -> Result<(Vec<PreviewField>, Vec<usize>)> {
    let context = FeedContext { name: name.to_owned(), format, options, warnings: ImportWarnings::default() };
    let columns = FeedColumns::resolve(&context, header.to_vec())?;
    let mut fields = Vec::new();
    for (name, field) in MAPPABLE_FIELDS {
        let field = if field == FeedField::ChosenId && !columns.has(field) { FeedField::Id } else { field };
        let column = columns.has(field).then(|| columns.name(field).to_owned());
        fields.push(PreviewField { name: name.to_owned(), is_required: false, column });
    }
    Ok((fields, columns.unused_indexes()))
}

/// What is the same for all rows of a feed.
#[derive(Clone)]
struct FeedContext {
    /// The file's name, for messages.
    name: String,
    format: &'static FeedFormat,
    options: FeedOptions,
    warnings: ImportWarnings,
}

impl FeedContext {
    /// Announces the format, and says which ids events must carry.
    fn plan_notes(&self, columns: Option<&FeedColumns>) -> Vec<String> {
        let format = self.format;
        let chosen_column = self.options.entity.dialect.map.iter().find(|(field, _)| field == "item_id");
        let has_chosen_id = columns.is_none_or(|columns| columns.has(FeedField::ChosenId));
        let id_note = match chosen_column {
            Some((_, column)) if has_chosen_id => format!("events must name an item by its {column}"),
            _ => format.id_note.clone(),
        };
        let mut notes = vec![format!("read as a {}; --format plain turns this off", format.title), id_note];
        if columns.is_none_or(FeedColumns::has_stock) {
            notes.push("sold-out items are still shown; the filter `in_stock` leaves them out".to_owned());
        } else {
            notes.push("the file does not say what is in stock, so it does not set in_stock".to_owned());
        }
        if let Some(unused) = columns.and_then(FeedColumns::describe_unused) {
            let hint = if format.name == SHOPIFY_INVENTORY { "" } else { "; --attributes keeps columns" };
            notes.push(format!("not used: {unused}{hint}"));
        }
        notes.extend(columns.into_iter().flat_map(|columns| columns.notes.clone()));
        notes
    }
}

/// The cells of one row, as many as the header has.
type Cells = Vec<String>;

/// Returns the next row of a delimited feed. One that ends early is filled with empty cells, because WooCommerce adds
/// columns while it exports, and writes the header last.
fn next_cells(table: &mut TableReader, reader: RowReader<'_>) -> Result<Option<SourceRow<Cells>>> {
    let Some(SourceRow { line, record }) = table.next_row()? else { return Ok(None) };
    let column_count = table.names.len();
    let short_lengths = reader.columns.min_cell_count()..column_count;
    let record = match record {
        Ok(mut cells) if short_lengths.contains(&cells.len()) && !reader.columns.has_partition => {
            reader.warn("the row is shorter than the header, so its last cells count as empty");
            cells.resize(column_count, String::new());
            Ok(cells)
        }
        Ok(cells) if cells.len() != column_count => {
            let actual = pluralize(cells.len() as u64, "field");
            Err(RejectReason::for_line(format!("{actual} where the header has {column_count}")))
        }
        other => other,
    };
    Ok(Some(SourceRow { line, record }))
}

/// What the rows of a file need from each other, if a variant may come before its product.
trait RowIndex: Send {
    /// Takes a row of the first pass, and returns the approximate memory of the index.
    fn add_row(&mut self, reader: RowReader<'_>, line: u64, cells: &[String]) -> usize;
    /// Reads a row of the second pass. Returns `None` if it is left out.
    fn read_row(&self, reader: RowReader<'_>, line: u64, cells: &[String]) -> Option<EntityRow>;
}

/// Reads the items of a delimited feed.
struct TableFeed {
    context: FeedContext,
    table: TableReader,
    columns: FeedColumns,
    index: Option<Box<dyn RowIndex>>,
    /// The adjacent rows of the product that is being read.
    product: ProductRows,
    /// Items that are complete and have not been returned yet.
    ready: VecDeque<EntityRow>,
}

impl TableFeed {
    fn open(input: &InputFile, context: FeedContext, builder: &mut EntityBuilder<Item>) -> Result<TableFeed> {
        let dialect = &context.options.entity.dialect;
        if !dialect.has_header {
            return Err(IngestError::invalid_options(format!("a {} needs its header", context.format.title))
                .with_hint("leave out --no-header or --format"));
        }
        let mut table = TableReader::open(input, dialect, UploadFormat::Csv)?;
        table.report_to(&context.warnings);
        let mut columns = FeedColumns::resolve(&context, table.names.clone())?;
        columns.has_partition = !input.partition().is_empty();
        let has_content = dialect.map.iter().any(|(field, _)| field != "item_id") || !columns.attributes.is_empty();
        if has_content && context.format.name == SHOPIFY_INVENTORY {
            let message = format!("a {} sets only stock", context.format.title);
            return Err(IngestError::invalid_options(message).with_hint("map only item_id, and leave out --attributes"));
        }
        settle_formats(&ColumnFormats::new(input, dialect, UploadFormat::Csv), context.format, &mut columns, builder)?;
        let mut index: Option<Box<dyn RowIndex>> = match context.format.variants {
            VariantLayout::GroupColumn | VariantLayout::AdjacentRows => None,
            VariantLayout::ParentRows => Some(Box::<ParentIndex>::default()),
            VariantLayout::ListedVariants => Some(Box::<SkuIndex>::default()),
        };
        if let Some(index) = &mut index {
            // Bad rows and warnings are left to the second pass to report.
            let silent_context = FeedContext { warnings: ImportWarnings::default(), ..context.clone() };
            let reader = RowReader { context: &silent_context, columns: &columns };
            let max_bytes = if input.is_uploaded() { MAX_UPLOAD_INDEX_BYTES } else { MAX_INDEX_BYTES };
            while let Some(SourceRow { line, record }) = next_cells(&mut table, reader)? {
                if record.is_ok_and(|cells| index.add_row(reader, line, &cells) > max_bytes) {
                    let message =
                        format!("the products of {} take more than {} MiB of memory", context.name, max_bytes >> 20);
                    return Err(IngestError::unreadable(message).with_hint("export some categories at a time"));
                }
            }
            table = TableReader::open(input, dialect, UploadFormat::Csv)?;
        }
        Ok(TableFeed { context, table, columns, index, product: ProductRows::default(), ready: VecDeque::new() })
    }
}

/// Checks the ids, and settles how the columns write their amounts and times. A spreadsheet may have saved the file.
fn settle_formats(
    formats: &ColumnFormats,
    format: &FeedFormat,
    columns: &mut FeedColumns,
    builder: &mut EntityBuilder<Item>,
) -> Result<()> {
    let name_of = |field| if columns.has(field) { columns.name(field) } else { "" };
    let id = if columns.has(FeedField::ChosenId) { FeedField::ChosenId } else { FeedField::Id };
    formats.check_id_column(name_of(id))?;
    builder.settle_times(|name, given| {
        let field = MAPPABLE_FIELDS.into_iter().find(|(mappable, _)| *mappable == name);
        formats.times(field.map_or("", |(_, field)| name_of(field)), given)
    })?;
    let amounts = [FeedField::Price, FeedField::SalePrice, FeedField::CompareAtPrice, FeedField::Quantity];
    for field in amounts.into_iter().filter(|_| !format.has_ungrouped_prices) {
        for index in columns.indexes(field).to_vec() {
            columns.number_formats.insert(index, formats.numbers(&columns.header()[index])?);
        }
    }
    columns.notes.extend(formats.notes());
    Ok(())
}

impl EntityRowReader for TableFeed {
    fn next_row(&mut self) -> Result<Option<EntityRow>> {
        let reader = RowReader { context: &self.context, columns: &self.columns };
        while self.ready.is_empty() {
            let Some(SourceRow { line, record }) = next_cells(&mut self.table, reader)? else {
                self.ready.extend(std::mem::take(&mut self.product).into_items(reader));
                break;
            };
            let cells = match record {
                Ok(cells) => cells,
                Err(reason) => return Ok(Some(EntityRow::new(line, Err(reason)))),
            };
            if let Some(index) = &self.index {
                self.ready.extend(index.read_row(reader, line, &cells));
            } else if self.context.format.variants == VariantLayout::GroupColumn {
                self.ready.extend(variants::read_grouped_row(reader, line, &cells));
            } else {
                if !self.product.is_continued_by(reader, &cells) {
                    self.ready.extend(std::mem::take(&mut self.product).into_items(reader));
                }
                self.product.push(reader, line, cells);
            }
        }
        Ok(self.ready.pop_front())
    }
}

/// Reads the items of an XML feed. The names of an item's elements are treated like the header of a table.
struct XmlFeed {
    context: FeedContext,
    items: XmlItems,
    /// The columns of the previous item, which the next one usually shares.
    columns: Option<FeedColumns>,
}

impl XmlFeed {
    /// Adds empty values for the elements whose absence means that there is no value, such as an ended expiry. An item
    /// without a title is taken for a partial update, as in a supplemental feed.
    fn add_absent_elements(&self, names: &mut Vec<String>, cells: &mut Cells) {
        let options = &self.context.options;
        let mut expected = vec!["id"];
        expected.extend(options.entity.dialect.map.iter().map(|(_, name)| name.trim_start_matches("g:")));
        expected.extend(options.kept_columns.iter().map(|name| name.trim_start_matches("g:")));
        if names.iter().any(|name| name == "title") {
            expected.extend(self.context.format.columns.values().filter_map(|names| names.first().map(String::as_str)));
        }
        for name in expected {
            if !names.iter().any(|present| present == name) {
                names.push(name.to_owned());
                cells.push(String::new());
            }
        }
    }
}

impl EntityRowReader for XmlFeed {
    fn next_row(&mut self) -> Result<Option<EntityRow>> {
        while let Some(SourceRow { line, record }) = self.items.next_item()? {
            let (mut names, mut cells): (Vec<String>, Cells) = match record {
                Ok(elements) => elements.into_iter().unzip(),
                Err(reason) => return Ok(Some(EntityRow::new(line, Err(reason)))),
            };
            self.add_absent_elements(&mut names, &mut cells);
            let columns = match self.columns.take() {
                Some(columns) if columns.header() == names => columns,
                _ => FeedColumns::resolve(&self.context, names)?,
            };
            let reader = RowReader { context: &self.context, columns: self.columns.insert(columns) };
            if let Some(row) = variants::read_grouped_row(reader, line, &cells) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}

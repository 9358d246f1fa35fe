//! Reads the product exports of shop systems, the feeds of Google Merchant Center, and stock files.
//!
//! A [`FeedFormat`] describes which columns a shop system writes and how it arranges variants. Everything else is
//! shared, so all formats yield the same attributes: `price`, `in_stock`, `image`, `product` and so on.
//!
//! | module | responsibility |
//! |---|---|
//! | `formats` | the description of each format |
//! | `header` | recognizing a format, and finding its columns in a header |
//! | `offer` | reading the content of a row, and fitting it into the limits of an item |
//! | `terms` | prices and stock |
//! | `variants` | combining the rows of a product with those of its variants |
//! | `magento` | store views, listed variants, and the syntax of Magento's cells |
//! | `store_stock` | the rows of stores in stock files |
//! | `html` | turning a description into plain text |
//! | `xml` | the items of an RSS or Atom document |

mod formats;
mod header;
mod html;
mod magento;
mod offer;
mod store_stock;
mod terms;
#[cfg(test)]
mod tests;
mod variants;
mod xml;

pub use formats::{FEED_FORMATS, FeedFormat};
pub(crate) use header::attribute_name;
pub(crate) use terms::derive_stock;

use crate::csv::CsvDialect;
use crate::entities::{self, EntityReadOptions, EntityRow, EntityRowReader, EntitySource};
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::messages::pluralize;
use crate::records::{self, DelimitedReader, DelimitedRecord};
use crate::row::{RejectReason, SourceRow, check_item};
use crate::upload::MAX_UPLOAD_INDEX_BYTES;
use crate::warnings::ImportWarnings;
use docent_api::uploads::PreviewField;
use docent_proto::v1::Item;
use formats::{FeedField, MERCHANT, SHOPIFY_INVENTORY, VariantLayout};
use header::FeedColumns;
use magento::SkuIndex;
use offer::{NOT_ON_SALE_EXPIRY_MS, RowReader};
use std::collections::VecDeque;
use variants::{ParentIndex, ProductRows};
use xml::XmlItems;

/// The maximum number of lines of one row. The HTML of a table of sizes has a line for each cell.
const MAX_ROW_LINES: usize = 5_000;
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
        return Ok(Some(DetectedFeed { format: &MERCHANT, is_xml: true }));
    }
    if !dialect.has_header {
        return Ok(None);
    }
    let Ok(header) = records::read_header(&mut dialect.open_records(input)?, input.name()) else { return Ok(None) };
    Ok(header::recognize(&header).map(|format| DetectedFeed { format, is_xml: false }))
}

/// Opens a file as a feed in `format`. An export of WooCommerce or Magento is read once here, to link its variants.
///
/// # Errors
/// The file cannot be read or has no column for the id, or the options name a column that it does not have.
pub fn open(input: InputFile, format: &'static FeedFormat, options: &FeedOptions) -> Result<EntitySource<Item>> {
    let warnings = ImportWarnings::default();
    let context = FeedContext { name: input.name().to_owned(), format, options: options.clone(), warnings };
    let warnings = context.warnings.clone();
    let reader: Box<dyn EntityRowReader<Item>> = if !xml::is_xml(&input)? {
        Box::new(TableFeed::open(&input, context)?)
    } else if format.name == MERCHANT.name {
        header::check_map(&options.entity.dialect.map)?;
        Box::new(XmlFeed { items: XmlItems::open(&input, warnings.clone())?, columns: None, context })
    } else {
        return Err(IngestError::invalid_options(format!("{} is XML, not a {}", input.name(), format.title))
            .with_hint("leave out --format"));
    };
    Ok(entities::open_item_rows(input, reader, validate_item, warnings))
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
    for (name, field) in formats::MAPPABLE_FIELDS {
        let field = if field == FeedField::ChosenId && !columns.has(field) { FeedField::Id } else { field };
        let column = columns.has(field).then(|| columns.name(field).to_owned());
        fields.push(PreviewField { name: name.to_owned(), is_required: false, column });
    }
    Ok((fields, columns.unused_indexes()))
}

fn validate_item(item: &Item) -> Result<Option<&'static str>, RejectReason> {
    // A product that is not on sale has a warning of its own, which names its status.
    if item.expires_ms == Some(NOT_ON_SALE_EXPIRY_MS) {
        return check_item(item).map(|()| None);
    }
    entities::validate_item(item)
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
            _ => format.id_note.to_owned(),
        };
        let mut notes = vec![format!("read as a {}; --format plain turns this off", format.title), id_note];
        if columns.is_none_or(FeedColumns::has_stock) {
            notes.push("sold-out items are still shown; the filter `in_stock` leaves them out".to_owned());
        } else {
            notes.push("the file does not say what is in stock, so it does not set in_stock".to_owned());
        }
        if let Some(unused) = columns.and_then(FeedColumns::describe_unused) {
            let hint = if format.name == SHOPIFY_INVENTORY.name { "" } else { "; --attributes keeps columns" };
            notes.push(format!("not used: {unused}{hint}"));
        }
        notes.into_iter().map(|note| format!("{}: {note}", self.name)).collect()
    }
}

/// The cells of one row, as many as the header has.
type Cells = Vec<String>;

/// The rows of a delimited feed.
struct TableRows {
    name: String,
    records: DelimitedReader,
    column_count: usize,
    /// Partition columns are appended to each row, and would be in the wrong place in a short one.
    has_partition: bool,
    max_index_bytes: usize,
}

impl TableRows {
    /// Opens the file, and returns its header too.
    fn open(input: &InputFile, dialect: &CsvDialect) -> Result<(TableRows, Vec<String>)> {
        let mut records = dialect.open_records(input)?.with_max_record_lines(MAX_ROW_LINES);
        let header = records::read_header(&mut records, input.name())?;
        let has_partition = !input.partition().is_empty();
        let max_index_bytes = if input.is_uploaded() { MAX_UPLOAD_INDEX_BYTES } else { MAX_INDEX_BYTES };
        let name = input.name().to_owned();
        Ok((TableRows { name, records, column_count: header.len(), has_partition, max_index_bytes }, header))
    }

    /// Fails if an index of the rows takes too much memory.
    fn check_index_size(&self, bytes: usize) -> Result<()> {
        if bytes <= self.max_index_bytes {
            return Ok(());
        }
        let message =
            format!("the products of {} take more than {} MiB of memory", self.name, self.max_index_bytes >> 20);
        Err(IngestError::unreadable(message).with_hint("export some categories at a time"))
    }

    /// Returns the next row. One that ends early is filled with empty cells, because WooCommerce adds columns while it
    /// exports, and writes the header last.
    fn next_row(&mut self, reader: RowReader<'_>) -> Result<Option<SourceRow<Cells>>> {
        let record = self.records.next_record().map_err(|error| IngestError::read_failed(&self.name, &error))?;
        let Some(DelimitedRecord { line, fields }) = record else { return Ok(None) };
        let short_lengths = reader.columns.min_cell_count()..self.column_count;
        let record = match fields {
            Ok(mut cells) if short_lengths.contains(&cells.len()) && !self.has_partition => {
                reader.warn("the row is shorter than the header, so its last cells count as empty");
                cells.resize(self.column_count, String::new());
                Ok(cells)
            }
            Ok(cells) if cells.len() != self.column_count => {
                let actual = pluralize(cells.len() as u64, "field");
                Err(RejectReason::for_line(format!("{actual} where the header has {}", self.column_count)))
            }
            other => other,
        };
        Ok(Some(SourceRow { line, record }))
    }
}

/// What a table's layout has to remember between rows.
enum LayoutState {
    GroupColumn,
    /// The rows of the product that is being read.
    AdjacentRows(ProductRows),
    ParentRows(ParentIndex),
    ListedVariants(SkuIndex),
}

/// Reads the items of a delimited feed.
struct TableFeed {
    context: FeedContext,
    rows: TableRows,
    columns: FeedColumns,
    layout: LayoutState,
    /// Items that are complete and have not been returned yet.
    ready: VecDeque<EntityRow<Item>>,
}

impl TableFeed {
    fn open(input: &InputFile, context: FeedContext) -> Result<TableFeed> {
        let dialect = &context.options.entity.dialect;
        if !dialect.has_header {
            return Err(IngestError::invalid_options(format!("a {} needs its header", context.format.title))
                .with_hint("leave out --no-header or --format"));
        }
        let (mut rows, header) = TableRows::open(input, dialect)?;
        let columns = FeedColumns::resolve(&context, header)?;
        let has_content = dialect.map.iter().any(|(field, _)| field != "item_id") || !columns.attributes.is_empty();
        if has_content && context.format.name == SHOPIFY_INVENTORY.name {
            let message = format!("a {} sets only stock", context.format.title);
            return Err(IngestError::invalid_options(message).with_hint("map only item_id, and leave out --attributes"));
        }
        let layout = match context.format.variants {
            VariantLayout::GroupColumn => LayoutState::GroupColumn,
            VariantLayout::AdjacentRows => LayoutState::AdjacentRows(ProductRows::default()),
            VariantLayout::ParentRows => {
                let parents = ParentIndex::read(&mut rows, &context, &columns)?;
                rows = TableRows::open(input, dialect)?.0;
                LayoutState::ParentRows(parents)
            }
            VariantLayout::ListedVariants => {
                let index = SkuIndex::read(&mut rows, &context, &columns)?;
                rows = TableRows::open(input, dialect)?.0;
                LayoutState::ListedVariants(index)
            }
        };
        Ok(TableFeed { context, rows, columns, layout, ready: VecDeque::new() })
    }
}

impl EntityRowReader<Item> for TableFeed {
    fn plan_notes(&self) -> Vec<String> {
        self.context.plan_notes(Some(&self.columns))
    }

    fn next_row(&mut self) -> Result<Option<EntityRow<Item>>> {
        let reader = RowReader { context: &self.context, columns: &self.columns };
        while self.ready.is_empty() {
            let Some(SourceRow { line, record }) = self.rows.next_row(reader)? else {
                if let LayoutState::AdjacentRows(product) = &mut self.layout {
                    self.ready.extend(std::mem::take(product).into_items(reader));
                }
                break;
            };
            let cells = match record {
                Ok(cells) => cells,
                Err(reason) => return Ok(Some(EntityRow { line, id: None, update: Err(reason) })),
            };
            match &mut self.layout {
                LayoutState::GroupColumn => self.ready.extend(variants::read_grouped_row(reader, line, &cells)),
                LayoutState::ParentRows(parents) => self.ready.extend(parents.read_row(reader, line, &cells)),
                LayoutState::ListedVariants(index) => self.ready.extend(index.read_row(reader, line, &cells)),
                LayoutState::AdjacentRows(product) => {
                    if !product.is_continued_by(reader, &cells) {
                        self.ready.extend(std::mem::take(product).into_items(reader));
                    }
                    product.push(reader, line, cells);
                }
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
            expected.extend(self.context.format.columns.iter().filter_map(|(_, names)| names.first().copied()));
        }
        for name in expected {
            if !names.iter().any(|present| present == name) {
                names.push(name.to_owned());
                cells.push(String::new());
            }
        }
    }
}

impl EntityRowReader<Item> for XmlFeed {
    fn plan_notes(&self) -> Vec<String> {
        self.context.plan_notes(None)
    }

    fn next_row(&mut self) -> Result<Option<EntityRow<Item>>> {
        while let Some(SourceRow { line, record }) = self.items.next_item()? {
            let (mut names, mut cells): (Vec<String>, Cells) = match record {
                Ok(elements) => elements.into_iter().unzip(),
                Err(reason) => return Ok(Some(EntityRow { line, id: None, update: Err(reason) })),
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

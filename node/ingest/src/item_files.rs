//! Decides how each file of an import of items is read: as JSON objects, a table, a shop's feed or properties.

use crate::columns::ColumnMapping;
use crate::detection::TableSample;
use crate::entities;
use crate::error::{IngestError, Result};
use crate::feeds::{self, DetectedFeed, FeedFormat, FeedOptions};
use crate::file::InputFile;
use crate::folders;
use crate::plausibility::CatalogProbe;
use crate::properties::PropertyTableSource;
use crate::row::{EntityUpdate, ImportSource};
use docent_api::uploads::UploadFormat;
use docent_proto::v1::Item;
use std::io::BufRead;

/// The items of one [`ItemFile`].
pub type ItemSource = Box<dyn ImportSource<Record = EntityUpdate<Item>>>;

/// The user's choice of the format of item files.
#[derive(Clone, Copy, Debug)]
pub enum ItemFormat {
    /// A shop's feed is recognized by its start.
    Auto,
    /// No file is read as a shop's feed.
    Plain,
    Feed(&'static FeedFormat),
}

/// A file of items whose format is known. It can be opened several times.
#[derive(Clone, Debug)]
pub enum ItemFile {
    /// A table, or a file of JSON Lines or Parquet, with one item in each row.
    Plain(InputFile),
    /// The export of a shop system, or a product feed.
    Feed(InputFile, DetectedFeed),
    /// The CSV files in which each line sets one property of one item. They are read together as one source, because
    /// the properties of an item may be spread over several files.
    Properties(Vec<(InputFile, ColumnMapping)>),
}

/// Returns true for JSON Lines and for Parquet, whose rows are read as JSON objects too.
pub fn has_json_objects(input: &InputFile) -> bool {
    input.is_parquet() || folders::is_json_lines(input.path())
}

/// Returns the format that a file's name and its first bytes suggest. `Jsonl` stands for Parquet too.
pub fn row_format(input: &InputFile) -> UploadFormat {
    if has_json_objects(input) { UploadFormat::Jsonl } else { UploadFormat::Csv }
}

/// Finds the format of each input. The result is in the order of the inputs, except that property tables come last.
///
/// # Errors
/// A file cannot be read, or does not have the chosen `format`.
pub fn classify(inputs: Vec<InputFile>, format: ItemFormat, options: &FeedOptions) -> Result<Vec<ItemFile>> {
    let mut files = Vec::new();
    let mut property_tables = Vec::new();
    for input in inputs {
        if let Some(feed) = classify_feed(&input, format, options)? {
            files.push(feed);
        } else if !has_json_objects(&input)
            && let Some(columns) = PropertyTableSource::detect_columns(&input, &options.entity)?
        {
            property_tables.push((input, columns));
        } else {
            files.push(ItemFile::Plain(input));
        }
    }
    if !property_tables.is_empty() {
        files.push(ItemFile::Properties(property_tables));
    }
    Ok(files)
}

fn classify_feed(input: &InputFile, format: ItemFormat, options: &FeedOptions) -> Result<Option<ItemFile>> {
    if has_json_objects(input) {
        let ItemFormat::Feed(chosen) = format else { return Ok(None) };
        let message = format!("{} holds JSON Lines or Parquet, not a {}", input.name(), chosen.title);
        return Err(IngestError::invalid_options(message).with_hint("leave out --format"));
    }
    let detected = feeds::detect(input, &options.entity.dialect)?;
    let is_xml = detected.is_some_and(|feed| feed.is_xml);
    let feed_format = match format {
        ItemFormat::Auto => detected.map(|feed| feed.format),
        ItemFormat::Feed(chosen) => Some(chosen),
        ItemFormat::Plain if is_xml => {
            let message = format!("{} is XML, which is read only as a Google Merchant feed", input.name());
            return Err(IngestError::invalid_options(message).with_hint("leave out --format"));
        }
        ItemFormat::Plain => None,
    };
    Ok(feed_format.map(|format| ItemFile::Feed(input.clone(), DetectedFeed { format, is_xml })))
}

impl ItemFile {
    /// Starts reading at the beginning.
    ///
    /// # Errors
    /// The file cannot be read, or the options do not fit it.
    pub fn open(&self, options: &FeedOptions) -> Result<ItemSource> {
        Ok(Box::new(match self {
            ItemFile::Plain(input) => entities::open_items(input.clone(), row_format(input), &options.entity)?,
            ItemFile::Feed(input, feed) => feeds::open(input.clone(), feed.format, options)?,
            ItemFile::Properties(tables) => PropertyTableSource::open(tables.clone(), &options.entity),
        }))
    }

    /// Returns sample ids whose presence in the catalog tells whether this file is a catalog or holds the prices and
    /// stock of single stores. Returns `None` if the file itself leaves no doubt.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn store_probe(&self, options: &FeedOptions) -> Result<Option<Box<CatalogProbe>>> {
        let ItemFile::Plain(input) = self else { return Ok(None) };
        Ok(TableSample::read(input, &options.entity.dialect, row_format(input))?.plan_items().store_probe)
    }

    pub fn is_feed(&self) -> bool {
        matches!(self, ItemFile::Feed(..))
    }

    /// Returns true if the file may have been cut inside its last cell, which is the case for an uncompressed table
    /// without a final line break. In all other formats, reading a row that was cut fails.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn may_be_cut_short(&self) -> Result<bool> {
        let tables: Vec<&InputFile> = match self {
            ItemFile::Feed(_, feed) if feed.is_xml => Vec::new(),
            ItemFile::Plain(input) | ItemFile::Feed(input, _) => vec![input],
            ItemFile::Properties(tables) => tables.iter().map(|(input, _)| input).collect(),
        };
        for input in tables.into_iter().filter(|input| !input.is_compressed() && !has_json_objects(input)) {
            if !ends_with_line_break(input)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn ends_with_line_break(input: &InputFile) -> Result<bool> {
    let mut text = input.lines()?.into_text();
    let mut last_byte = None;
    loop {
        let buffer = text.fill_buf().map_err(|error| IngestError::read_failed(input.name(), &error))?;
        if buffer.is_empty() {
            return Ok(matches!(last_byte, Some(b'\n' | b'\r')));
        }
        last_byte = buffer.last().copied();
        let length = buffer.len();
        text.consume(length);
    }
}

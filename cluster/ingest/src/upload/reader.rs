//! The state of an upload between two chunks.

use super::chunk::{self, ChunkRows, RowLimits};
use super::layout::{MovieLensFile, UploadLayout};
use super::to_api_error;
use crate::convert::{AttributeConverter, AttributeFormats};
use crate::csv::CsvEventSource;
use crate::entities::{self, EntitySource};
use crate::error::IngestError;
use crate::events::JsonlEventSource;
use crate::feeds::{self, FeedOptions};
use crate::file::InputFile;
use crate::nested::MAX_LIST_ELEMENTS;
use crate::orders::{CurrentOrder, OrderLineSource, OrderRow};
use crate::row::{EntityUpdate, ImportEntity, ImportSource, MAX_BATCH_BYTES, SourceRow};
use crate::warnings::ImportWarnings;
use docent_api::uploads::{ImportKind, MAX_CHUNK_BYTES, UploadFormat};
use docent_proto::v1::{Event, Item, User};
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::schema::Schema;
use docent_types::{Error, Result};
use encoding_rs::Encoding;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The limit on the header, which every cursor repeats.
const MAX_HEADER_BYTES: usize = 256 << 10;
/// No shorter chunk is asked for, except at the end of the file.
const MIN_CHUNK_BYTES: usize = 256 << 10;

/// Reads the rows of an uploaded file, one chunk after the other.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UploadReader {
    layout: UploadLayout,
    kind: ImportKind,
    /// The bytes before the first row: a byte order mark and the header, where the file has them.
    header: Vec<u8>,
    header_line_count: u64,
    /// The position in the file of the first byte that has not been dealt with.
    offset: u64,
    /// The number of the file's lines before `offset`.
    line_count: u64,
    next_chunk_bytes: usize,
    pub(super) attribute_formats: AttributeFormats,
    /// The order that the next chunk may continue.
    order: CurrentOrder,
}

/// The rows of one chunk, with their line numbers in the file.
#[derive(Debug, PartialEq)]
pub enum UploadRows {
    Events(Vec<SourceRow<Event>>),
    /// These become events through a [`crate::orders::CatalogMatcher`].
    Orders(Vec<OrderRow>),
    Items(Vec<SourceRow<EntityUpdate<Item>>>),
    Users(Vec<SourceRow<EntityUpdate<User>>>),
}

/// The source that `docent import` uses for a kind and a format.
pub(super) enum UploadSource {
    CsvEvents(CsvEventSource),
    JsonlEvents(JsonlEventSource),
    Orders(Box<OrderLineSource>),
    Items(EntitySource<Item>),
    Users(EntitySource<User>),
}

impl UploadSource {
    pub(super) fn open(
        layout: &UploadLayout,
        kind: ImportKind,
        input: InputFile,
        schema: &Schema,
        now_ms: i64,
    ) -> Result<UploadSource, IngestError> {
        let options = layout.entity_options();
        let source = match (kind, layout.format) {
            (ImportKind::Events, format) if layout.plan.has_orders() => {
                let defaults = layout.event_defaults(now_ms);
                let source = OrderLineSource::open(input, &options.dialect, format, &layout.plan, defaults)?;
                UploadSource::Orders(Box::new(source))
            }
            (ImportKind::Events, UploadFormat::Csv) => {
                UploadSource::CsvEvents(CsvEventSource::open(input, &options.dialect, layout.event_defaults(now_ms))?)
            }
            (ImportKind::Events, UploadFormat::Jsonl) => {
                let defaults = layout.event_defaults(now_ms);
                UploadSource::JsonlEvents(JsonlEventSource::open(input, &options.dialect.map, defaults)?)
            }
            (ImportKind::Items, _) if layout.movielens_file == Some(MovieLensFile::Movies) => {
                UploadSource::Items(entities::open_movielens_movies(input)?)
            }
            (ImportKind::Items, UploadFormat::Csv) => match feeds::detect(&input, &options.dialect)? {
                Some(feed) => {
                    let product_attribute = schema.product_attribute.clone();
                    let options = FeedOptions { entity: options, kept_columns: Vec::new(), product_attribute, now_ms };
                    UploadSource::Items(feeds::open(input, feed.format, &options)?)
                }
                None => UploadSource::Items(entities::open_items_csv(input, &options)?),
            },
            (ImportKind::Items, UploadFormat::Jsonl) => {
                UploadSource::Items(entities::open_items_jsonl(input, &options)?)
            }
            (ImportKind::Users, UploadFormat::Csv) => UploadSource::Users(entities::open_users_csv(input, &options)?),
            (ImportKind::Users, UploadFormat::Jsonl) => {
                UploadSource::Users(entities::open_users_jsonl(input, &options)?)
            }
        };
        Ok(source)
    }
}

/// One chunk, as the text that a source reads.
struct ChunkText<'a> {
    /// The file's header, a blank line and `data`. The blank line keeps the start of `data` from being taken for a byte
    /// order mark or a magic number.
    input: InputFile,
    data: &'a [u8],
    warnings: &'a ImportWarnings,
}

impl UploadReader {
    /// Creates a reader that starts after the first `header_line_count` lines of `head`, the start of the file.
    pub(super) fn new(
        layout: UploadLayout,
        kind: ImportKind,
        head: &[u8],
        header_line_count: u64,
    ) -> Result<UploadReader, IngestError> {
        let byte_order_mark = Encoding::for_bom(head).filter(|(encoding, _)| *encoding == layout.encoding());
        let mark_bytes = byte_order_mark.map_or(0, |(_, length)| length);
        let header_bytes = chunk::length_of_lines(head, header_line_count, layout.encoding()).max(mark_bytes);
        if header_bytes > MAX_HEADER_BYTES {
            return Err(IngestError::unreadable(format!("the header is longer than {MAX_HEADER_BYTES} bytes"))
                .with_hint("import the file with `docent import`"));
        }
        Ok(UploadReader {
            layout,
            kind,
            header: head[..header_bytes].to_vec(),
            header_line_count,
            offset: header_bytes as u64,
            line_count: header_line_count,
            next_chunk_bytes: MIN_CHUNK_BYTES,
            attribute_formats: AttributeFormats::default(),
            order: CurrentOrder::default(),
        })
    }

    pub fn kind(&self) -> ImportKind {
        self.kind
    }

    /// Returns the bytes of the file to pass to [`UploadReader::read_chunk`], or `None` if the file has been read.
    pub fn next_chunk(&self) -> Option<Range<u64>> {
        let end = self.layout.file.size_bytes.min(self.offset.saturating_add(self.next_chunk_bytes as u64));
        (self.offset < end).then_some(self.offset..end)
    }

    /// Reads up to one batch of rows from `data`, which starts where [`UploadReader::next_chunk`] says and may have any
    /// length. Bytes that were not read are asked for again. `now_ms` bounds future timestamps.
    ///
    /// # Errors
    /// `Invalid` if `data` is empty, too long for a chunk or for the file, or holds no whole row at the largest size.
    pub fn read_chunk(
        &mut self,
        data: &[u8],
        schema: &Schema,
        now_ms: i64,
        warnings: &ImportWarnings,
    ) -> Result<UploadRows> {
        let remaining_bytes = self.layout.file.size_bytes - self.offset;
        check_chunk_length(data, remaining_bytes)?;
        let text = [&self.header, chunk::line_feed(self.layout.encoding()), data].concat();
        let input = self.layout.input(text.into(), data.len() as u64 == remaining_bytes).map_err(to_api_error)?;
        let source =
            UploadSource::open(&self.layout, self.kind, input.clone(), schema, now_ms).map_err(to_api_error)?;
        let text = ChunkText { input, data, warnings };
        Ok(match source {
            UploadSource::CsvEvents(mut source) => UploadRows::Events(self.read_rows(&mut source, &text)?),
            UploadSource::JsonlEvents(mut source) => UploadRows::Events(self.read_rows(&mut source, &text)?),
            UploadSource::Orders(mut source) => {
                source.order = std::mem::take(&mut self.order);
                let rows = self.read_rows(&mut source, &text)?;
                self.order = source.order;
                UploadRows::Orders(rows)
            }
            UploadSource::Items(source) => UploadRows::Items(self.read_entities(source, &text, schema)?),
            UploadSource::Users(source) => UploadRows::Users(self.read_entities(source, &text, schema)?),
        })
    }

    /// Returns the limits that make the rows of one chunk fit into one batch.
    fn batch_limits(&self) -> RowLimits {
        let may_have_lists = self.kind == ImportKind::Events && self.layout.format == UploadFormat::Jsonl;
        let room_for_last_line = if may_have_lists { MAX_LIST_ELEMENTS } else { 0 };
        RowLimits { max_rows: MAX_BATCH_SIZE - room_for_last_line, max_bytes: MAX_BATCH_BYTES }
    }

    fn read_rows<S: ImportSource>(
        &mut self,
        source: &mut S,
        text: &ChunkText<'_>,
    ) -> Result<Vec<SourceRow<S::Record>>> {
        let rows = chunk::read_rows(source, &text.input, self.layout.format, self.batch_limits());
        text.warnings.record_all(source.warnings().counts());
        self.advance(rows, text.data)
    }

    fn read_entities<T: ImportEntity>(
        &mut self,
        mut source: EntitySource<T>,
        text: &ChunkText<'_>,
        schema: &Schema,
    ) -> Result<Vec<SourceRow<EntityUpdate<T>>>> {
        let rows = chunk::read_rows(&mut source, &text.input, self.layout.format, self.batch_limits());
        text.warnings.record_all(source.warnings().counts());
        let rows = self.advance(rows, text.data)?;
        let mut converter = AttributeConverter::with_formats(
            T::attribute_types(schema.attributes.clone()),
            self.attribute_formats.clone(),
            self.layout.timestamp_parser(),
            text.warnings.clone(),
        );
        let rows = converter.convert_rows(rows);
        self.attribute_formats = converter.formats();
        Ok(rows)
    }

    /// Moves past the lines of `data` that were read, and gives the rows their line numbers in the file.
    fn advance<T>(&mut self, chunk_rows: ChunkRows<T>, data: &[u8]) -> Result<Vec<SourceRow<T>>> {
        let ChunkRows { mut rows, lines_read } = chunk_rows;
        let lines_before_data = self.header_line_count + 1;
        let data_line_count = lines_read.saturating_sub(lines_before_data);
        let read_bytes = chunk::length_of_lines(data, data_line_count, self.layout.encoding());
        if read_bytes == 0 && data.len() == MAX_CHUNK_BYTES {
            let message = format!(
                "the row after line {} of {} is longer than {MAX_CHUNK_BYTES} bytes; import the file with `docent \
                 import`, which adds nothing twice",
                self.line_count, self.layout.file.name
            );
            return Err(Error::invalid("data", message));
        }
        for row in &mut rows {
            row.line = self.line_count + row.line.saturating_sub(lines_before_data);
        }
        self.offset += read_bytes as u64;
        self.line_count += data_line_count;

        // The aim is a chunk that is a little longer than a batch, so that few bytes are sent twice.
        let has_filled_batch = rows.len() >= self.batch_limits().max_rows;
        let was_cut_short = read_bytes > 0 && read_bytes < data.len() / 2;
        let wanted_bytes = if has_filled_batch || was_cut_short { read_bytes / 4 * 5 } else { 2 * data.len() };
        self.next_chunk_bytes = wanted_bytes.clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES);
        Ok(rows)
    }
}

/// Checks the length of a chunk that starts `remaining_bytes` before the end of its file.
pub(super) fn check_chunk_length(data: &[u8], remaining_bytes: u64) -> Result<()> {
    let max_bytes = remaining_bytes.min(MAX_CHUNK_BYTES as u64);
    if (1..=max_bytes).contains(&(data.len() as u64)) {
        return Ok(());
    }
    let message = format!("data has {} bytes, but this chunk of the file must have 1 to {max_bytes}", data.len());
    Err(Error::invalid("data", message))
}

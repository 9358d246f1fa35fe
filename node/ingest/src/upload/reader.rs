//! The state of an upload between two chunks.

use super::chunk::{self, ChunkRows, RowLimits};
use super::layout::{MovieLensFile, UploadLayout};
use super::{to_api_error, whole_file};
use crate::catalog::CollectionAttributes;
use crate::column_formats::{SettledFormats, UploadFormats};
use crate::convert::{AttributeConverter, AttributeFormats};
use crate::csv::CsvEventSource;
use crate::entities::{self, EntityReadOptions, EntitySource};
use crate::error::IngestError;
use crate::events::JsonlEventSource;
use crate::feeds;
use crate::file::InputFile;
use crate::nested::MAX_LIST_ELEMENTS;
use crate::orders::{OrderAssembler, OrderRow, OrderRowSource};
use crate::personal_data::{IdentifyingFields, PersonalDataFilter};
use crate::properties::PropertyTableSource;
use crate::row::{EntityUpdate, ImportEntity, ImportSource, MAX_BATCH_BYTES, RejectReason, SourceRow};
use crate::type_mapping::EventTypeMapper;
use crate::warnings::ImportWarnings;
use bytes::Bytes;
use docent_api::uploads::{ImportKind, MAX_CHUNK_BYTES, UploadFormat};
use docent_proto::v1::{Event, Item, User};
use docent_types::codec::FieldSince36;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::schema::Schema;
use docent_types::schema::orders::{OrderSettings, find_time_zone};
use docent_types::{Error, Result};
use encoding_rs::Encoding;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// The limit on the header, which every cursor repeats.
const MAX_HEADER_BYTES: usize = 256 << 10;
/// No shorter chunk is asked for, except at the end of the file.
const MIN_CHUNK_BYTES: usize = 256 << 10;
/// A chunk of orders may have several batches, because the catalog is read once for each chunk.
const ORDER_BATCHES_PER_CHUNK: usize = 4;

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
    /// The number of rows that have been dealt with in a file that is read whole. Its `offset` only shows the progress.
    row_count: usize,
    /// The hash of a file that every request carries.
    pub(super) file_hash: Option<[u8; 32]>,
    pub(super) attribute_formats: AttributeFormats,
    /// A node of an older release rejects a cursor that has any, and so cannot import them.
    #[serde(with = "FieldSince36::<12>")]
    identifying_fields: IdentifyingFields,
    #[serde(with = "FieldSince36::<13>")]
    formats: SettledFormats,
}

/// The rows of one chunk, with their line numbers in the file.
#[derive(Debug, PartialEq)]
pub enum UploadRows {
    Events(Vec<SourceRow<Event>>),
    Orders(Box<OrderChunk>),
    Items(Vec<SourceRow<EntityUpdate<Item>>>),
    Users(Vec<SourceRow<EntityUpdate<User>>>),
}

/// The rows of a chunk of orders. Unless an order fills the chunk, the chunk ends where an order does.
pub struct OrderChunk {
    pub rows: Vec<OrderRow>,
    pub rejected: Vec<(u64, RejectReason)>,
    pub assembler: OrderAssembler,
    /// What the assembler notices.
    pub warnings: ImportWarnings,
    /// The number of the file's lines before the chunk.
    pub first_line: u64,
    /// Whether the collection or the options name a time zone.
    pub has_zone: bool,
    pub is_last: bool,
}

impl std::fmt::Debug for OrderChunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OrderChunk").field(&self.rows).field(&self.rejected).finish()
    }
}

impl PartialEq for OrderChunk {
    fn eq(&self, other: &OrderChunk) -> bool {
        self.rows == other.rows && self.rejected == other.rejected
    }
}

/// The source that `docent import` uses for a kind and a format.
pub(super) enum UploadSource {
    Events(Box<dyn ImportSource<Record = Event>>),
    Orders(Box<OrderRowSource>),
    Items(EntitySource<Item>),
    Users(EntitySource<User>),
}

impl UploadLayout {
    fn order_answers(&self) -> OrderSettings {
        let options = self.options.clone();
        OrderSettings { time_zone: options.time_zone, statuses: options.statuses, amounts: options.amounts }
    }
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
        let mut defaults = layout.event_defaults(now_ms);
        let zone = layout.options.time_zone.as_deref().or(schema.time_zone()).map(find_time_zone).transpose();
        defaults.timestamp_parser.zone = zone.map_err(|error| IngestError::invalid_options(error.message))?;
        let source = match (kind, layout.format) {
            (ImportKind::Events, format) if layout.plan.has_orders() => {
                let mut settings = schema.orders.clone().unwrap_or_default();
                settings.extend(&layout.order_answers());
                let source = OrderRowSource::open(input, &options.dialect, format, &layout.plan, defaults, &settings)?;
                UploadSource::Orders(Box::new(source))
            }
            (ImportKind::Events, UploadFormat::Csv) => {
                UploadSource::Events(Box::new(CsvEventSource::open(input, &options.dialect, defaults)?))
            }
            (ImportKind::Events, UploadFormat::Jsonl) => {
                UploadSource::Events(Box::new(JsonlEventSource::open(input, &options.dialect.map, defaults)?))
            }
            (ImportKind::Items, _) if layout.movielens_file == Some(MovieLensFile::Movies) => {
                UploadSource::Items(entities::open_movielens_movies(input)?)
            }
            (ImportKind::Items, format) => {
                let is_table = format == UploadFormat::Csv;
                let source = if is_table && let Some(feed) = feeds::detect(&input, &options.dialect)? {
                    feeds::open(input, feed.format, &layout.feed_options(schema, now_ms))?
                } else if layout.is_read_whole
                    && is_table
                    && let Some(columns) = PropertyTableSource::detect_columns(&input, &options)?
                {
                    PropertyTableSource::open(vec![(input, columns)], &options)
                } else {
                    EntitySource::open(input, format, &options, &layout.plan)?
                };
                UploadSource::Items(source)
            }
            (ImportKind::Users, format) => {
                let collection = CollectionAttributes::default().with_declared(&schema.attributes.users);
                let options = EntityReadOptions { collection, ..options };
                UploadSource::Users(EntitySource::open(input, format, &options, &layout.plan)?)
            }
        };
        Ok(source)
    }
}

/// One chunk, as the text that a source reads.
struct ChunkText<'a> {
    /// The file's header, a blank line and `data`. The blank line keeps the start of `data` from being taken for a byte
    /// order mark or a magic number. A file that is read whole is only `data`.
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
        let header_bytes = chunk::length_of_lines(head, header_line_count, &layout.line_break()).max(mark_bytes);
        if header_bytes > MAX_HEADER_BYTES {
            return Err(IngestError::unreadable(format!("the header is longer than {MAX_HEADER_BYTES} bytes"))
                .with_hint("import the file with `docent import`"));
        }
        let next_chunk_bytes = if layout.plan.has_orders() { MAX_CHUNK_BYTES } else { MIN_CHUNK_BYTES };
        let formats = layout.formats.settled.lock().clone();
        Ok(UploadReader {
            formats,
            layout,
            kind,
            header: head[..header_bytes].to_vec(),
            header_line_count,
            offset: header_bytes as u64,
            line_count: header_line_count,
            next_chunk_bytes,
            row_count: 0,
            file_hash: None,
            attribute_formats: AttributeFormats::default(),
            identifying_fields: IdentifyingFields::new(),
        })
    }

    /// Leaves out the formats that need no column to be read, so that the nodes of an older release accept the cursor.
    /// A later value that contradicts them is then read by itself.
    #[must_use]
    pub fn for_older_nodes(mut self) -> UploadReader {
        self.formats.forget_ordinary();
        self.attribute_formats.forget_ordinary();
        self
    }

    pub fn kind(&self) -> ImportKind {
        self.kind
    }

    /// Returns the answers about orders that the options give.
    pub fn order_answers(&self) -> OrderSettings {
        self.layout.order_answers()
    }

    /// Goes back to the first row.
    pub fn rewind(&mut self) {
        self.offset = self.header.len() as u64;
        self.line_count = self.header_line_count;
    }

    /// Returns true if every chunk is the whole file.
    pub fn needs_whole_file(&self) -> bool {
        self.layout.is_read_whole || self.layout.compressed_bytes.is_some()
    }

    /// Returns how much of the file has been read, from 0 to 100.
    pub fn percent_done(&self) -> u32 {
        (self.offset.saturating_mul(100) / self.layout.file.size_bytes.max(1)) as u32
    }

    /// Returns the bytes of the file to pass to [`UploadReader::read_chunk`], or `None` if the file has been read.
    pub fn next_chunk(&self) -> Option<Range<u64>> {
        let text = self.next_text();
        if text.is_empty() {
            return None;
        }
        let sent_bytes = self.layout.compressed_bytes.unwrap_or(self.layout.file.size_bytes);
        Some(if self.needs_whole_file() { 0..sent_bytes } else { text })
    }

    /// Returns the part of the file's text that should hold the next batch.
    fn next_text(&self) -> Range<u64> {
        self.offset..self.layout.file.size_bytes.min(self.offset.saturating_add(self.next_chunk_bytes as u64))
    }

    /// Reads up to one batch of rows, or a few batches of orders, from `data`. It starts where
    /// [`UploadReader::next_chunk`] says, and may have any length unless the whole file is needed. Bytes that were not
    /// read are asked for again. `now_ms` bounds future timestamps.
    ///
    /// # Errors
    /// `Invalid` if `data` is empty, too long for a chunk or for the file, or holds no whole row at the largest size;
    /// and if a file that is needed whole has changed or is malformed.
    pub fn read_chunk(
        &mut self,
        data: &[u8],
        schema: &Schema,
        now_ms: i64,
        warnings: &ImportWarnings,
    ) -> Result<UploadRows> {
        self.layout.formats = UploadFormats { settled: Arc::new(self.formats.clone().into()), is_inspected: true };
        let data = self.unpack(data)?;
        let input = self.open_input(&data)?;
        let source =
            UploadSource::open(&self.layout, self.kind, input.clone(), schema, now_ms).map_err(to_api_error)?;
        let text = ChunkText { input, data: &data, warnings };
        let mut rows = match source {
            UploadSource::Events(mut source) => {
                let mut rows = self.read_rows(&mut source, &text)?;
                EventTypeMapper::new(schema).map_rows(&mut rows, warnings);
                UploadRows::Events(rows)
            }
            UploadSource::Orders(source) => UploadRows::Orders(Box::new(self.read_orders(*source, &text, schema)?)),
            UploadSource::Items(source) => UploadRows::Items(self.read_entities(source, &text, schema)?),
            UploadSource::Users(source) => UploadRows::Users(self.read_entities(source, &text, schema)?),
        };

        let mut filter = PersonalDataFilter::new(schema.attributes.users.clone(), warnings.clone())
            .with_known_fields(std::mem::take(&mut self.identifying_fields));
        match &mut rows {
            UploadRows::Events(rows) => filter.apply_to_rows(rows),
            UploadRows::Orders(chunk) => filter.apply(&mut chunk.rows),
            UploadRows::Users(rows) => filter.apply_to_rows(rows),
            UploadRows::Items(_) => {}
        }
        self.identifying_fields = filter.into_known_fields();
        Ok(rows)
    }

    /// Returns the text to read from the data of a request.
    fn unpack(&self, data: &[u8]) -> Result<Bytes> {
        if self.file_hash.is_some_and(|hash| blake3::hash(data) != hash) {
            return Err(Error::invalid("data", "data must be the whole file, as it was at the start of the upload"));
        }
        let Some(size_bytes) = self.layout.compressed_bytes else { return Ok(Bytes::copy_from_slice(data)) };
        let part = self.layout.options.part.as_deref();
        let (text, _) = whole_file::decompress(&self.layout.file.name, data, size_bytes, part)?;
        let Range { start, end } = self.next_text();
        Ok(if self.layout.is_read_whole { text } else { text.slice(start as usize..end as usize) })
    }

    fn open_input(&self, data: &Bytes) -> Result<InputFile> {
        if self.layout.is_read_whole {
            return self.layout.input(data.clone(), true).map_err(to_api_error);
        }
        let remaining_bytes = self.layout.file.size_bytes - self.offset;
        check_chunk_length(data, remaining_bytes)?;
        let text = [&self.header[..], &self.layout.line_break(), &data[..]].concat();
        self.layout.input(text.into(), data.len() as u64 == remaining_bytes).map_err(to_api_error)
    }

    /// Returns the limits on the rows of one chunk.
    fn batch_limits(&self) -> RowLimits {
        if self.layout.plan.has_orders() {
            let max_rows = ORDER_BATCHES_PER_CHUNK * MAX_BATCH_SIZE;
            return RowLimits { max_rows, max_bytes: ORDER_BATCHES_PER_CHUNK * MAX_BATCH_BYTES };
        }
        let has_json_events = self.kind == ImportKind::Events && self.layout.format == UploadFormat::Jsonl;
        let may_have_lists = has_json_events || self.layout.plan.has_impression_lists();
        let room_for_last_line = if may_have_lists { MAX_LIST_ELEMENTS } else { 0 };
        RowLimits { max_rows: MAX_BATCH_SIZE - room_for_last_line, max_bytes: MAX_BATCH_BYTES }
    }

    fn read_rows<S: ImportSource>(
        &mut self,
        source: &mut S,
        text: &ChunkText<'_>,
    ) -> Result<Vec<SourceRow<S::Record>>> {
        // Earlier requests have stored these rows, and have counted their warnings.
        if self.row_count > 0 {
            for _ in 0..self.row_count {
                source.next_row().map_err(to_api_error)?;
            }
            source.warnings().clear();
        }
        let batch = chunk::read_rows(source, &text.input, self.layout.format, self.batch_limits());
        text.warnings.record_all(source.warnings().counts());
        if !self.layout.is_read_whole {
            return self.advance(batch, text.data);
        }
        if let Some(error) = batch.error {
            return Err(to_api_error(error));
        }
        self.row_count += batch.rows.len();
        self.offset = batch.position_in_whole_file(text.data, &self.layout.line_break()) as u64;
        Ok(batch.rows)
    }

    fn read_orders(&mut self, mut source: OrderRowSource, text: &ChunkText<'_>, schema: &Schema) -> Result<OrderChunk> {
        let mut batch = chunk::read_rows(&mut source, &text.input, self.layout.format, self.batch_limits());
        let last_row = batch.rows.iter().rev().find_map(|row| row.record.as_ref().ok());
        // The last order may go on, so it is left for the next chunk, unless that could not have more of it.
        if let Some(start) = last_row.map(OrderRow::first_line).filter(|_| !batch.is_finished)
            && (batch.rows[0].line < start || (batch.error.is_some() && text.data.len() < MAX_CHUNK_BYTES))
        {
            batch.rows.retain(|row| row.line < start);
            batch.lines_read = start - 1;
        }
        let first_line = self.line_count;
        let (mut rows, mut rejected) = (Vec::new(), Vec::new());
        for SourceRow { line, record } in self.advance(batch, text.data)? {
            match record {
                Ok(mut row) => {
                    row.line = line;
                    rows.push(row);
                }
                Err(reason) => rejected.push((line, reason)),
            }
        }
        Ok(OrderChunk {
            rows,
            rejected,
            warnings: source.warnings(),
            assembler: source.into_assembler(),
            first_line,
            has_zone: schema.time_zone().is_some() || self.layout.options.time_zone.is_some(),
            is_last: self.next_chunk().is_none(),
        })
    }

    fn read_entities<T: ImportEntity>(
        &mut self,
        mut source: impl ImportSource<Record = EntityUpdate<T>>,
        text: &ChunkText<'_>,
        schema: &Schema,
    ) -> Result<Vec<SourceRow<EntityUpdate<T>>>> {
        let rows = self.read_rows(&mut source, text)?;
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
        let ChunkRows { mut rows, lines_read, .. } = chunk_rows;
        let lines_before_data = self.header_line_count + 1;
        let line_break = self.layout.line_break();
        let mut data_line_count = lines_read.saturating_sub(lines_before_data);
        if data_line_count == 0 && data.len() == MAX_CHUNK_BYTES {
            data_line_count = chunk::count_empty_rows(data, &self.layout.delimiter, &line_break);
        }
        let read_bytes = chunk::length_of_lines(data, data_line_count, &line_break);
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

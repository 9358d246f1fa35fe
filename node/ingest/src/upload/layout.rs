//! Validates the options of an upload, and detects what they leave open: the format and the columns.

use super::to_api_error;
use crate::columns::{self, ColumnMapping, FieldSynonyms};
use crate::csv::CsvDialect;
use crate::detection::ReadingPlan;
use crate::entities::EntityReadOptions;
use crate::events::EventDefaults;
use crate::feeds::FeedOptions;
use crate::file::{self, InputFile};
use crate::item_lists::CSV_EVENT_FIELDS;
use crate::json::JsonObject;
use crate::messages::shorten_quote;
use crate::multi_item::MultiItemFormat;
use crate::object_mapper::{self, ObjectMapper};
use crate::object_reader::ObjectReader;
use crate::orders::ORDER_FIELDS;
use crate::records::{self, QuoteStyle};
use crate::time::{self, TimestampParser, TimestampUnit};
use crate::{IngestError, folders, ga4, nested};
use bytes::Bytes;
use docent_api::uploads::{
    ColumnUsage, ImportKind, MAX_FILE_NAME_BYTES, PreviewColumn, PreviewField, UploadFormat, UploadOptions,
    UploadQuoteStyle, UploadTimestampUnit, UploadedFile,
};
use docent_types::schema::{RATING, Schema};
use docent_types::{Error, Result, codec, event};
use encoding_rs::{Encoding, UTF_8};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The limit on all options together, which every cursor repeats.
const MAX_OPTIONS_BYTES: usize = 16 << 10;
/// The most columns that a preview lists.
const MAX_LISTED_COLUMNS: usize = 200;
/// The number of values that a preview shows of each column.
const EXAMPLE_COUNT: usize = 3;
/// The number of JSON lines whose keys are taken for the file's columns. Later lines may have other keys.
const SAMPLED_OBJECTS: usize = 100;

/// The files of MovieLens, which are recognized by their headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovieLensFile {
    Movies,
    Ratings,
    Links,
    Tags,
}

impl MovieLensFile {
    /// Recognizes a file by the names of its columns.
    pub fn from_header(header: &[String]) -> Option<MovieLensFile> {
        match header.join(",").as_str() {
            "movieId,title,genres" => Some(MovieLensFile::Movies),
            "userId,movieId,rating,timestamp" => Some(MovieLensFile::Ratings),
            "movieId,imdbId,tmdbId" => Some(MovieLensFile::Links),
            "userId,movieId,tag,timestamp" => Some(MovieLensFile::Tags),
            _ => None,
        }
    }

    /// Returns why `docent import movielens` leaves this file out, if it does.
    pub(super) fn skip_reason(self) -> Option<&'static str> {
        match self {
            MovieLensFile::Movies | MovieLensFile::Ratings => None,
            MovieLensFile::Links => Some("this file of MovieLens has only the movies' ids on other sites"),
            MovieLensFile::Tags => {
                Some("this file of MovieLens has free-text tags, each of which would count as a like of its movie")
            }
        }
    }
}

/// A file with its validated options, and what was detected about its text.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct UploadLayout {
    /// The size is that of the text, also if the file is compressed.
    pub(super) file: UploadedFile,
    /// The file's size before the node decompresses it, or `None` if the client sends plain text.
    pub(super) compressed_bytes: Option<u64>,
    /// Whether an item may need rows from anywhere in the file, so that each batch is read from its start.
    pub(super) is_read_whole: bool,
    pub(super) options: UploadOptions,
    pub(super) format: UploadFormat,
    /// Unused for JSON Lines.
    pub(super) delimiter: String,
    /// The name of the encoding that the options or a byte order mark give, or else `UTF-8`.
    encoding_name: String,
    pub(super) movielens_file: Option<MovieLensFile>,
    /// Has only the map of the options until the file has been sampled.
    pub(super) plan: ReadingPlan,
}

impl UploadLayout {
    /// Detects the format, the delimiter and the encoding from `head`, the start of the file.
    ///
    /// # Errors
    /// `Invalid` for a bad option, and for a file that is not plain text.
    pub(super) fn detect(file: UploadedFile, options: UploadOptions, head: &Bytes) -> Result<UploadLayout> {
        let given_encoding = options.encoding.as_deref().map(file::parse_encoding).transpose();
        let given_encoding = given_encoding.map_err(|reason| Error::invalid("options.encoding", reason))?;
        let marked_encoding = Encoding::for_bom(head).map(|(encoding, _)| encoding);
        let encoding = given_encoding.filter(|encoding| *encoding != UTF_8).or(marked_encoding).unwrap_or(UTF_8);
        let delimiter = records::parse_delimiter(options.delimiter.as_deref().unwrap_or_default())
            .map_err(|reason| Error::invalid("options.delimiter", format!("the delimiter {reason}")))?;
        let mut layout = UploadLayout {
            file,
            compressed_bytes: None,
            is_read_whole: false,
            format: UploadFormat::Csv,
            delimiter: delimiter.to_owned(),
            encoding_name: encoding.name().to_owned(),
            movielens_file: None,
            plan: ReadingPlan { map: options.map.clone().into_iter().collect(), ..ReadingPlan::default() },
            options,
        };

        let input = layout.head_input(head).map_err(to_api_error)?;
        let mut lines = input.lines().map_err(to_api_error)?;
        let first_line = lines.peek(0).ok().flatten();
        let first_line = first_line.and_then(|line| line.text().ok()).unwrap_or_default();
        let looks_like_json = folders::is_json_lines(input.path()) || first_line.trim_start().starts_with('{');
        let detected_format = if looks_like_json { UploadFormat::Jsonl } else { UploadFormat::Csv };
        layout.format = layout.options.format.unwrap_or(detected_format);
        if layout.delimiter.is_empty() {
            layout.delimiter = records::peek_delimiter(&mut lines, layout.quote_style()).unwrap_or(",").to_owned();
        }
        Ok(layout)
    }

    pub(super) fn encoding(&self) -> &'static Encoding {
        Encoding::for_label(self.encoding_name.as_bytes()).unwrap_or(UTF_8)
    }

    pub(super) fn has_header(&self) -> bool {
        self.format == UploadFormat::Csv && self.options.has_header.unwrap_or(true)
    }

    /// Returns the start of the file as an input.
    pub(super) fn head_input(&self, head: &Bytes) -> Result<InputFile, IngestError> {
        self.input(head.clone(), head.len() as u64 == self.file.size_bytes)
    }

    /// Returns `text` as an input. `is_last` says whether the file ends with it.
    pub(super) fn input(&self, text: Bytes, is_last: bool) -> Result<InputFile, IngestError> {
        let input = InputFile::from_chunk(&self.file.name, self.file.modified_ms, text, is_last)?;
        // An XML document may declare another encoding than the default.
        let is_default = self.options.encoding.is_none() && self.encoding() == UTF_8;
        Ok(self.plan.input(input.with_encoding((!is_default).then(|| self.encoding()))))
    }

    fn quote_style(&self) -> QuoteStyle {
        match self.options.quotes {
            None | Some(UploadQuoteStyle::Doubled) => QuoteStyle::Doubled,
            Some(UploadQuoteStyle::Backslash) => QuoteStyle::Backslash,
            Some(UploadQuoteStyle::None) => QuoteStyle::None,
        }
    }

    pub(super) fn dialect(&self) -> CsvDialect {
        CsvDialect {
            delimiter: self.delimiter.clone(),
            quotes: self.quote_style(),
            has_header: self.has_header(),
            map: self.plan.map.clone(),
            context_columns: self.options.context.clone(),
            multi_item: MultiItemFormat::default(),
        }
    }

    pub(super) fn timestamp_parser(&self) -> TimestampParser {
        let unit = match self.options.timestamp_unit {
            None => TimestampUnit::Auto,
            Some(UploadTimestampUnit::S) => TimestampUnit::S,
            Some(UploadTimestampUnit::Ms) => TimestampUnit::Ms,
            Some(UploadTimestampUnit::Us) => TimestampUnit::Us,
            Some(UploadTimestampUnit::Ns) => TimestampUnit::Ns,
        };
        TimestampParser { unit, formats: self.options.time_format.iter().cloned().collect() }
    }

    pub(super) fn entity_options(&self) -> EntityReadOptions {
        EntityReadOptions { dialect: self.dialect(), timestamp_parser: self.timestamp_parser() }
    }

    pub(super) fn feed_options(&self, schema: &Schema, now_ms: i64) -> FeedOptions {
        let product_attribute = schema.product_attribute.clone();
        FeedOptions { entity: self.entity_options(), kept_columns: Vec::new(), product_attribute, now_ms }
    }

    pub(super) fn event_defaults(&self, now_ms: i64) -> EventDefaults {
        let dataset_type = (self.movielens_file == Some(MovieLensFile::Ratings)).then_some(RATING);
        self.plan.event_defaults(EventDefaults {
            event_type: self.options.event_type.as_deref().or(dataset_type).unwrap_or_default().to_owned(),
            timestamp_ms: None,
            timestamp_parser: self.timestamp_parser(),
            now_ms,
            unrated: self.options.unrated,
        })
    }

    /// Returns the names of the given options that do not apply to this format, or to rows of this kind.
    pub(super) fn ignored_options(&self, kind: ImportKind) -> Vec<&'static str> {
        let options = &self.options;
        let is_csv = self.format == UploadFormat::Csv;
        let has_events = kind == ImportKind::Events;
        let checks = [
            ("delimiter", options.delimiter.is_some() && !is_csv),
            ("quotes", options.quotes.is_some() && !is_csv),
            ("context", !(options.context.is_empty() || (is_csv && has_events) || self.plan.has_orders())),
            ("event_type", options.event_type.is_some() && !has_events),
            ("unrated", options.unrated.is_some() && !has_events),
        ];
        checks.into_iter().filter(|(_, is_ignored)| *is_ignored).map(|(name, _)| name).collect()
    }
}

pub(super) fn validate(file: &UploadedFile, options: &UploadOptions) -> Result<()> {
    if !(1..=MAX_FILE_NAME_BYTES).contains(&file.name.len()) || file.name.contains(char::is_control) {
        let message = format!("the name must have 1 to {MAX_FILE_NAME_BYTES} bytes and no control characters");
        return Err(Error::invalid("file.name", message));
    }
    if file.size_bytes == 0 {
        return Err(Error::invalid("file", format!("{} is empty", file.name)));
    }
    if codec::encoded_len(options) > MAX_OPTIONS_BYTES {
        return Err(Error::invalid("options", format!("the options have more than {MAX_OPTIONS_BYTES} bytes")));
    }
    if let Some(event_type) = &options.event_type {
        event::validate_name("options.event_type", event_type)?;
    }
    if let Some(format) = &options.time_format {
        time::validate_format(format).map_err(|reason| Error::invalid("options.time_format", reason))?;
    }
    Ok(())
}

/// Returns the fields of a kind of rows, and the names of those that every row needs.
fn fields_of_kind(kind: ImportKind, plan: &ReadingPlan) -> (&'static [FieldSynonyms], &'static [&'static str]) {
    match kind {
        ImportKind::Events if plan.has_orders() => (&ORDER_FIELDS, &[]),
        ImportKind::Events if plan.has_impression_lists() => (CSV_EVENT_FIELDS.as_slice(), &["user_id", "item_id"]),
        ImportKind::Events => (&columns::EVENT_FIELDS, &["user_id", "item_id"]),
        ImportKind::Items => (&columns::ITEM_FIELDS, &["item_id"]),
        ImportKind::Users => (&columns::USER_FIELDS, &["user_id"]),
    }
}

/// The columns of a file with their first values. The keys of JSON objects count as columns.
#[derive(Default)]
pub(super) struct FileColumns {
    /// Without a header, these are the columns' numbers.
    pub(super) names: Vec<String>,
    /// The first values of the columns that a preview lists.
    examples: Vec<Vec<String>>,
}

impl FileColumns {
    /// Reads the columns from the start of the file.
    ///
    /// # Errors
    /// The header cannot be read.
    pub(super) fn read(layout: &UploadLayout, input: &InputFile) -> Result<FileColumns, IngestError> {
        match layout.format {
            UploadFormat::Csv => FileColumns::read_delimited(layout, input),
            UploadFormat::Jsonl => FileColumns::read_objects(input),
        }
    }

    fn read_delimited(layout: &UploadLayout, input: &InputFile) -> Result<FileColumns, IngestError> {
        let mut records = layout.dialect().open_records(input)?;
        let header = if layout.has_header() { Some(records::read_header(&mut records, input.name())?) } else { None };
        let mut rows = Vec::new();
        for _ in 0..EXAMPLE_COUNT {
            let Ok(Some(record)) = records.next_record() else { break };
            rows.extend(record.fields.ok());
        }
        let column_count = rows.iter().map(Vec::len).max().unwrap_or(0);
        let names = header.unwrap_or_else(|| (1..=column_count).map(|number| number.to_string()).collect());
        let mut examples = Vec::new();
        for index in 0..names.len().min(MAX_LISTED_COLUMNS) {
            examples.push(rows.iter().filter_map(|row| row.get(index)).map(|cell| shorten_quote(cell)).collect());
        }
        Ok(FileColumns { names, examples })
    }

    fn read_objects(input: &InputFile) -> Result<FileColumns, IngestError> {
        let mut reader = ObjectReader::open(input)?;
        let mut columns = FileColumns::default();
        for _ in 0..SAMPLED_OBJECTS {
            let Ok(Some(row)) = reader.next_object() else { break };
            for (key, value) in row.record.unwrap_or_default() {
                columns.add_example(key, &value);
            }
        }
        Ok(columns)
    }

    fn add_example(&mut self, key: String, value: &Value) {
        let index = self.names.iter().position(|name| *name == key).unwrap_or(self.names.len());
        if index == MAX_LISTED_COLUMNS {
            return;
        }
        if index == self.names.len() {
            self.names.push(key);
            self.examples.push(Vec::new());
        }
        if self.examples[index].len() < EXAMPLE_COUNT {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            self.examples[index].push(shorten_quote(&text));
        }
    }

    /// Recognizes a file of MovieLens, unless the options say to read it in another way.
    pub(super) fn movielens_file(&self, layout: &UploadLayout) -> Option<MovieLensFile> {
        let has_default_dialect = layout.has_header()
            && layout.delimiter == ","
            && layout.quote_style() == QuoteStyle::Doubled
            && layout.options.map.is_empty();
        MovieLensFile::from_header(&self.names).filter(|_| has_default_dialect)
    }

    fn is_ga4_export(&self, layout: &UploadLayout) -> bool {
        layout.format == UploadFormat::Jsonl && ga4::is_export_row(&self.to_object(), &layout.dialect().map)
    }

    /// Returns an object that has the columns as its keys.
    fn to_object(&self) -> JsonObject {
        self.names.iter().map(|name| (name.clone(), Value::Null)).collect()
    }

    /// Lists the fields of `kind`, each with the column that it is read from.
    ///
    /// # Errors
    /// The options map a field or a column that does not exist.
    pub(super) fn map_fields(&self, layout: &UploadLayout, kind: ImportKind) -> Result<Vec<PreviewField>, IngestError> {
        let (fields, _) = fields_of_kind(kind, &layout.plan);
        let map = layout.dialect().map;
        let mut column_by_field = BTreeMap::new();
        if layout.plan.has_orders() && layout.format == UploadFormat::Jsonl {
            column_by_field.extend(map);
        } else if layout.format == UploadFormat::Csv {
            let mapping = ColumnMapping::from_header(&layout.file.name, &self.names, fields, &[], &map)?;
            for (field, _) in fields {
                column_by_field.extend(mapping.column_name(field).map(|name| ((*field).to_owned(), name.to_owned())));
            }
        } else if kind == ImportKind::Events && self.is_ga4_export(layout) {
            columns::check_map(&map, fields)?;
            column_by_field.extend(ga4::FIELD_KEYS.map(|(field, key)| (field.to_owned(), key.to_owned())));
            column_by_field.extend(map);
        } else {
            columns::check_map(&map, fields)?;
            let object = self.to_object();
            column_by_field.extend(map.iter().cloned());
            column_by_field.extend(ObjectMapper { map, ..ObjectMapper::default() }.source_keys(object, fields));
        }
        Ok(list_fields(kind, &layout.plan, column_by_field))
    }

    /// Says what becomes of each column, given the columns of the fields.
    pub(super) fn describe(
        &self,
        layout: &UploadLayout,
        kind: Option<ImportKind>,
        fields: &[PreviewField],
    ) -> Vec<PreviewColumn> {
        let mut described = Vec::new();
        for (name, examples) in self.names.iter().zip(&self.examples) {
            let is_source_of = |field: &&PreviewField| {
                field.column.as_ref().is_some_and(|column| match layout.format {
                    UploadFormat::Csv => column == name,
                    UploadFormat::Jsonl => nested::starts_with_key(column, name),
                })
            };
            let field = fields.iter().find(is_source_of);
            described.push(PreviewColumn {
                name: name.clone(),
                usage: if field.is_some() { ColumnUsage::Field } else { usage_of_unmapped(name, layout, kind) },
                field: field.map(|field| field.name.clone()),
                examples: examples.clone(),
            });
        }
        described
    }
}

/// Lists the fields of `kind` with their columns.
pub(super) fn list_fields(
    kind: ImportKind,
    plan: &ReadingPlan,
    mut column_by_field: BTreeMap<String, String>,
) -> Vec<PreviewField> {
    let (fields, required) = fields_of_kind(kind, plan);
    let mut listed = Vec::new();
    for (name, _) in fields {
        let column = column_by_field.remove(*name);
        listed.push(PreviewField { name: (*name).to_owned(), is_required: required.contains(name), column });
    }
    listed
}

fn usage_of_unmapped(name: &str, layout: &UploadLayout, kind: Option<ImportKind>) -> ColumnUsage {
    let is_json = layout.format == UploadFormat::Jsonl;
    let is_context =
        (!is_json || layout.plan.has_orders()) && layout.options.context.iter().any(|column| column == name);
    match kind {
        Some(ImportKind::Events) if is_context => ColumnUsage::Context,
        Some(ImportKind::Items) if is_json && object_mapper::ITEM_EXPORT_KEYS.contains(&name) => ColumnUsage::Field,
        Some(ImportKind::Users) if is_json && object_mapper::USER_EXPORT_KEYS.contains(&name) => ColumnUsage::Field,
        Some(ImportKind::Items | ImportKind::Users) if is_json || (layout.has_header() && !name.is_empty()) => {
            ColumnUsage::Attribute
        }
        _ => ColumnUsage::Ignored,
    }
}

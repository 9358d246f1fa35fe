//! Validates the options of an upload, and detects what they leave open: the format and the columns.

use super::to_api_error;
use crate::catalog::CollectionAttributes;
use crate::column_formats::{SettledFormats, UploadFormats};
use crate::columns::{self, ColumnMapping, FieldSynonyms};
use crate::csv::CsvDialect;
use crate::detection::{ReadingPlan, TableSample};
use crate::entities::{EntityReadOptions, ReadableEntity};
use crate::events::EventDefaults;
use crate::feeds::FeedOptions;
use crate::file::{self, InputFile};
use crate::item_lists::CSV_EVENT_FIELDS;
use crate::messages::shorten_quote;
use crate::multi_item::MultiItemFormat;
use crate::object_mapper::ObjectMapper;
use crate::orders::ORDER_FIELDS;
use crate::records::{self, QuoteStyle, TableStart};
use crate::time::{self, TimestampParser, TimestampUnit};
use crate::{IngestError, folders, ga4, nested};
use bytes::Bytes;
use docent_api::uploads::{
    ColumnUsage, ImportKind, MAX_FILE_NAME_BYTES, PreviewColumn, PreviewField, UploadFormat, UploadOptions,
    UploadQuoteStyle, UploadTimestampUnit, UploadedFile,
};
use docent_proto::v1::{Item, User};
use docent_types::codec::FieldSince36;
use docent_types::schema::{RATING, Schema};
use docent_types::{Error, Result, codec, event};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The limit on all options together, which every cursor repeats.
const MAX_OPTIONS_BYTES: usize = 16 << 10;
/// The most columns that a preview lists.
const MAX_LISTED_COLUMNS: usize = 200;
/// The number of values that a preview shows of each column.
const EXAMPLE_COUNT: usize = 3;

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
    /// The attributes that the collection had at the start.
    #[serde(with = "FieldSince36::<10>")]
    pub(super) collection: Option<CollectionAttributes>,
    /// The reader keeps these between two requests.
    #[serde(skip)]
    pub(super) formats: UploadFormats,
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
            collection: None,
            formats: UploadFormats::default(),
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
        let start = TableStart::find(&mut lines, &layout.delimiter, layout.quote_style());
        layout.delimiter = start.delimiter;
        let title_lines = if layout.has_header() { start.title_lines } else { 0 };
        let settled = SettledFormats { title_lines, has_cr_line_ends: lines.has_cr_line_ends(), ..Default::default() };
        *layout.formats.settled.lock() = settled;
        Ok(layout)
    }

    pub(super) fn encoding(&self) -> &'static Encoding {
        Encoding::for_label(self.encoding_name.as_bytes()).unwrap_or(UTF_8)
    }

    /// Returns the bytes that end a line. No supported encoding has them inside another character.
    pub(super) fn line_break(&self) -> Vec<u8> {
        let byte = if self.formats.settled.lock().has_cr_line_ends { b'\r' } else { b'\n' };
        match self.encoding() {
            encoding if encoding == UTF_16LE => vec![byte, 0],
            encoding if encoding == UTF_16BE => vec![0, byte],
            _ => vec![byte],
        }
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
        let mut input = InputFile::from_chunk(&self.file.name, self.file.modified_ms, text, is_last)?;
        input.upload_formats = Some(self.formats.clone());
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
        TimestampParser {
            unit,
            formats: self.options.time_format.iter().cloned().collect(),
            ..TimestampParser::default()
        }
    }

    pub(super) fn entity_options(&self) -> EntityReadOptions {
        let collection = self.collection.clone().unwrap_or_default();
        EntityReadOptions { dialect: self.dialect(), timestamp_parser: self.timestamp_parser(), collection }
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

impl UploadLayout {
    /// Recognizes a file of MovieLens, unless the options say to read it in another way.
    pub(super) fn recognize_movielens(&self, sample: &TableSample) -> Option<MovieLensFile> {
        let has_default_dialect =
            self.has_header() && self.delimiter == "," && self.quote_style() == QuoteStyle::Doubled;
        MovieLensFile::from_header(sample.column_names()).filter(|_| has_default_dialect && self.options.map.is_empty())
    }

    /// Lists the fields of `kind`, each with the column that it is read from.
    ///
    /// # Errors
    /// The options map a field or a column that does not exist.
    pub(super) fn map_fields(&self, sample: &TableSample, kind: ImportKind) -> Result<Vec<PreviewField>, IngestError> {
        let (fields, _) = fields_of_kind(kind, &self.plan);
        let map = self.dialect().map;
        let mut column_by_field = BTreeMap::new();
        if self.plan.has_orders() && self.format == UploadFormat::Jsonl {
            column_by_field.extend(map);
        } else if self.format == UploadFormat::Csv {
            let mapping = ColumnMapping::from_header(&self.file.name, sample.column_names(), fields, &[], &map)?;
            for (field, _) in fields {
                column_by_field.extend(mapping.column_name(field).map(|name| ((*field).to_owned(), name.to_owned())));
            }
        } else if kind == ImportKind::Events && sample.is_ga4_export() {
            columns::check_map(&map, fields)?;
            column_by_field.extend(ga4::FIELD_KEYS.map(|(field, key)| (field.to_owned(), key.to_owned())));
            column_by_field.extend(map);
        } else {
            columns::check_map(&map, fields)?;
            column_by_field.extend(map.iter().cloned());
            column_by_field.extend(ObjectMapper { map, ..ObjectMapper::default() }.source_keys(sample.keys(), fields));
        }
        Ok(list_fields(kind, &self.plan, column_by_field))
    }

    /// Says what becomes of each column, given the columns of the fields.
    pub(super) fn describe_columns(
        &self,
        sample: &TableSample,
        kind: Option<ImportKind>,
        fields: &[PreviewField],
    ) -> Vec<PreviewColumn> {
        let mut described = Vec::new();
        for (index, name) in sample.column_names().iter().enumerate().take(MAX_LISTED_COLUMNS) {
            let constants = self.plan.constants.iter().filter(|(constant, _)| constant == name).map(|(_, value)| value);
            let cells = sample.rows.iter().filter_map(|row| row.get(index)).chain(constants);
            let is_source_of = |field: &&PreviewField| {
                field.column.as_ref().is_some_and(|column| match self.format {
                    UploadFormat::Csv => column == name,
                    UploadFormat::Jsonl => nested::starts_with_key(column, name),
                })
            };
            let field = fields.iter().find(is_source_of);
            described.push(PreviewColumn {
                name: name.clone(),
                usage: if field.is_some() { ColumnUsage::Field } else { usage_of_unmapped(name, self, kind) },
                field: field.map(|field| field.name.clone()),
                examples: cells
                    .filter(|cell| !cell.is_empty())
                    .take(EXAMPLE_COUNT)
                    .map(|cell| shorten_quote(cell))
                    .collect(),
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
        Some(ImportKind::Items) if is_json && Item::EXPORT_KEYS.contains(&name) => ColumnUsage::Field,
        Some(ImportKind::Users) if is_json && User::EXPORT_KEYS.contains(&name) => ColumnUsage::Field,
        Some(ImportKind::Items | ImportKind::Users) if is_json || (layout.has_header() && !name.is_empty()) => {
            ColumnUsage::Attribute
        }
        _ => ColumnUsage::Ignored,
    }
}

//! The flags of `docent import` that describe the format of a file.

use super::sql_queries::SqlFlags;
use crate::error::{CliError, Result};
use crate::import::inputs::InputLocation;
use crate::import::report::ImportReport;
use docent_api::uploads::UploadFormat;
use docent_ingest::columns;
use docent_ingest::csv::CsvDialect;
use docent_ingest::entities::EntityReadOptions;
use docent_ingest::events::EventDefaults;
use docent_ingest::file::{self, InputFile};
use docent_ingest::multi_item::MultiItemFormat;
use docent_ingest::object_mapper::EventFormat;
use docent_ingest::records::{self, QuoteStyle};
use docent_ingest::time::{self, TimestampParser, TimestampUnit};
use docent_runtime::{Clock, SystemClock};

/// Flags for parsing a delimited file.
#[derive(Debug, clap::Args)]
pub(super) struct DelimitedFileFlags {
    /// Map fields to columns, by name or 1-based number: --map user_id=uid,item_id=3. FIELD==TEXT gives a
    /// constant, and attributes.NAME=COLUMN names an attribute
    #[arg(long, value_parser = columns::parse_map_pairs, value_name = "FIELD=COLUMN,...")]
    map: Vec<columns::MapPairs>,
    /// Field delimiter of one or more characters; "\t" is a tab [default: detected from the first line: , ; | :: or
    /// tab]
    #[arg(long, default_value = "", hide_default_value = true)]
    delimiter: String,
    /// Handling of double quotes
    #[arg(long, value_enum, default_value_t)]
    quotes: QuotesFlag,
    /// Treat the first line as data; use column numbers in --map
    #[arg(long)]
    no_header: bool,
    #[command(flatten)]
    pub(super) text: TextFlags,
    #[command(flatten)]
    pub(super) queries: SqlFlags,
}

/// The values of `--quotes`.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum QuotesFlag {
    /// Quoted fields may contain delimiters and line breaks; a doubled quote is a literal quote
    #[default]
    Doubled,
    /// Like doubled, but a backslash in a quoted field also escapes the next character
    Backslash,
    /// Quotes are ordinary characters
    None,
}

impl From<QuotesFlag> for QuoteStyle {
    fn from(flag: QuotesFlag) -> QuoteStyle {
        match flag {
            QuotesFlag::Doubled => QuoteStyle::Doubled,
            QuotesFlag::Backslash => QuoteStyle::Backslash,
            QuotesFlag::None => QuoteStyle::None,
        }
    }
}

/// The values of `--format` for events.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(crate) enum EventFormatFlag {
    /// Recognized by their keys
    #[default]
    Auto,
    /// Only --map and common names say where the fields are
    Plain,
    /// Rows that Google Analytics 4 has exported to BigQuery
    Ga4,
}

impl From<EventFormatFlag> for EventFormat {
    fn from(flag: EventFormatFlag) -> EventFormat {
        match flag {
            EventFormatFlag::Auto => EventFormat::Auto,
            EventFormatFlag::Plain => EventFormat::Plain,
            EventFormatFlag::Ga4 => EventFormat::Ga4,
        }
    }
}

/// The values of `--timestamp-unit`.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum TimestampUnitFlag {
    /// Inferred from the magnitude of the number
    #[default]
    Auto,
    /// Seconds since 1970
    S,
    /// Milliseconds since 1970
    Ms,
    /// Microseconds since 1970
    Us,
    /// Nanoseconds since 1970
    Ns,
}

impl From<TimestampUnitFlag> for TimestampUnit {
    fn from(flag: TimestampUnitFlag) -> TimestampUnit {
        match flag {
            TimestampUnitFlag::Auto => TimestampUnit::Auto,
            TimestampUnitFlag::S => TimestampUnit::S,
            TimestampUnitFlag::Ms => TimestampUnit::Ms,
            TimestampUnitFlag::Us => TimestampUnit::Us,
            TimestampUnitFlag::Ns => TimestampUnit::Ns,
        }
    }
}

/// Flags for a file's encoding and time formats.
#[derive(Debug, clap::Args)]
pub struct TextFlags {
    /// Character encoding, such as latin1 or windows-1251 [default: utf-8, or utf-16 if the file has its byte order
    /// mark]
    #[arg(long, value_parser = file::parse_encoding)]
    pub(crate) encoding: Option<&'static encoding_rs::Encoding>,
    /// Unit of numeric timestamps
    #[arg(long, value_enum, default_value_t)]
    timestamp_unit: TimestampUnitFlag,
    /// Format of ambiguous timestamps, in strptime syntax: '%d/%m/%Y %H:%M'; may be repeated
    #[arg(long, value_name = "FORMAT", value_parser = time::validate_format)]
    time_format: Vec<String>,
}

impl TextFlags {
    fn timestamp_parser(&self) -> TimestampParser {
        TimestampParser {
            unit: self.timestamp_unit.into(),
            formats: self.time_format.clone(),
            ..TimestampParser::default()
        }
    }
}

/// Defaults for every event of a file.
#[derive(Debug, clap::Args)]
pub struct EventFlags {
    /// Type for events without one [default: rating if the value is a rating, otherwise interaction]
    #[arg(long = "type", value_name = "TYPE", default_value = "", hide_default_value = true)]
    event_type: String,
    /// Timestamp for events without one: RFC 3339, or a number in the file's unit [default: the file's modification
    /// time]
    #[arg(long)]
    timestamp: Option<String>,
    /// Value that means "not rated", such as 0 on a scale of 1 to 10
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    unrated: Option<f32>,
}

impl EventFlags {
    pub(crate) fn defaults(&self, text: &TextFlags) -> Result<EventDefaults> {
        let timestamp_parser = text.timestamp_parser();
        let mut timestamp_ms = None;
        if let Some(timestamp) = &self.timestamp {
            let parsed = timestamp_parser.parse(timestamp);
            timestamp_ms = Some(parsed.map_err(|reason| CliError::usage(format!("--timestamp: {reason}")))?);
        }
        Ok(EventDefaults { timestamp_ms, timestamp_parser, unrated: self.unrated, ..event_defaults(&self.event_type) })
    }
}

/// Returns the defaults for a file whose events have this type, unless they name another.
pub(super) fn event_defaults(event_type: &str) -> EventDefaults {
    let now_ms = SystemClock::default().now_ms();
    EventDefaults {
        event_type: event_type.to_owned(),
        timestamp_ms: None,
        timestamp_parser: TimestampParser::default(),
        now_ms,
        unrated: None,
    }
}

impl DelimitedFileFlags {
    /// Opens the files, or the results of the queries over them.
    pub(super) fn open(&self, locations: &[InputLocation], report: &mut ImportReport) -> Result<Vec<InputFile>> {
        self.queries.open(locations, self.text.encoding, &self.file_dialect(&[])?, UploadFormat::Csv, report)
    }

    /// Returns the dialect of what [`Self::open`] returns. The result of a query is always ordinary CSV.
    pub(super) fn dialect(&self, context: &[String]) -> Result<CsvDialect> {
        let dialect = self.file_dialect(context)?;
        if !self.queries.has_queries() {
            return Ok(dialect);
        }
        Ok(CsvDialect { delimiter: ",".to_owned(), quotes: QuoteStyle::Doubled, has_header: true, ..dialect })
    }

    fn file_dialect(&self, context: &[String]) -> Result<CsvDialect> {
        let delimiter = records::parse_delimiter(&self.delimiter)
            .map_err(|reason| CliError::usage(format!("--delimiter {:?}: {reason}", self.delimiter)))?;
        Ok(CsvDialect {
            delimiter: delimiter.to_owned(),
            quotes: self.quotes.into(),
            has_header: !self.no_header,
            map: self.map.concat(),
            context_columns: context.to_vec(),
            multi_item: MultiItemFormat::default(),
        })
    }

    pub(super) fn read_options(&self) -> Result<EntityReadOptions> {
        Ok(EntityReadOptions {
            dialect: self.dialect(&[])?,
            timestamp_parser: self.text.timestamp_parser(),
            ..Default::default()
        })
    }
}

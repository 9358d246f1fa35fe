//! Writes events as JSON Lines or CSV.

use crate::{http_types, json_lines};
use docent_ingest::escaping::{escape_csv_id, to_escaped_json};
use docent_proto::v1::Event;
use std::io::Write;

/// The format of an event file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum EventFileFormat {
    /// One JSON object per line.
    #[default]
    Jsonl,
    /// Comma-separated with a header.
    Csv,
}

/// Columns of event files in CSV.
pub const EVENT_COLUMNS: [&str; 10] = [
    "event_id",
    "user_id",
    "item_id",
    "type",
    "value",
    "timestamp",
    "session_id",
    "recommendation_id",
    "position",
    "context",
];

/// Writes events as lines; `docent import` reads them back unchanged.
pub struct EventWriter {
    format: EventFileFormat,
    has_started: bool,
}

impl EventWriter {
    /// Creates a writer for a new file.
    pub fn new(format: EventFileFormat) -> EventWriter {
        EventWriter { format, has_started: false }
    }

    /// Writes one event. In CSV, the first call also writes the header.
    pub fn write(&mut self, out: &mut dyn Write, event: &Event) -> std::io::Result<()> {
        let is_first = !self.has_started;
        self.has_started = true;
        match self.format {
            EventFileFormat::Jsonl => json_lines::write_line(out, &http_types::event(event)),
            EventFileFormat::Csv => {
                if is_first {
                    writeln!(out, "{}", EVENT_COLUMNS.join(","))?;
                }
                writeln!(out, "{}", format_csv_record(event)?)
            }
        }
    }
}

/// Formats an event with the columns of [`EVENT_COLUMNS`].
pub(crate) fn format_csv_record(event: &Event) -> std::io::Result<String> {
    let context = if event.context.is_empty() { String::new() } else { to_escaped_json(&event.context)? };
    let fields = [
        format_csv_id(&event.event_id),
        format_csv_id(&event.user_id),
        format_csv_id(&event.item_id),
        format_csv_id(&event.r#type),
        event.value.map(|value| value.to_string()).unwrap_or_default(),
        event.timestamp_ms.map(format_csv_time).unwrap_or_default(),
        format_csv_id(&event.session_id),
        format_csv_id(&event.recommendation_id),
        event.position.map(|position| position.to_string()).unwrap_or_default(),
        quote_csv_field(&context),
    ];
    Ok(fields.join(","))
}

/// Writes a time as text, because the import reads a number below 100,000,000,000 as seconds.
pub(crate) fn format_csv_time(time_ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(time_ms) {
        Ok(time) => time.to_string(),
        Err(_) => time_ms.to_string(),
    }
}

/// Formats an id or a name as a field that no reader alters or runs.
pub(crate) fn format_csv_id(id: &str) -> String {
    quote_csv_field(&escape_csv_id(id))
}

/// Quotes a field without line breaks if RFC 4180 requires it.
fn quote_csv_field(text: &str) -> String {
    if text.contains([',', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.to_owned() }
}

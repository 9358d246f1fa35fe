//! Writes events as JSON Lines or CSV.

use crate::{http_types, json_lines};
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
    ///
    /// # Errors
    /// Besides I/O errors, CSV fails for an id or type that begins or ends with white space.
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
    // The import trims cells, so it would merge two ids that differ only in surrounding white space.
    let texts =
        [&event.event_id, &event.user_id, &event.item_id, &event.r#type, &event.session_id, &event.recommendation_id];
    if texts.iter().any(|text| text.trim() != text.as_str()) {
        let message = "an id or a type begins or ends with white space, which CSV does not keep; use --format jsonl";
        return Err(std::io::Error::other(message));
    }
    let context = if event.context.is_empty() { String::new() } else { serde_json::to_string(&event.context)? };
    let fields = [
        quote_csv_field(&event.event_id),
        quote_csv_field(&event.user_id),
        quote_csv_field(&event.item_id),
        quote_csv_field(&event.r#type),
        event.value.map(|value| value.to_string()).unwrap_or_default().into(),
        event.timestamp_ms.map(format_csv_time).unwrap_or_default().into(),
        quote_csv_field(&event.session_id),
        quote_csv_field(&event.recommendation_id),
        event.position.map(|position| position.to_string()).unwrap_or_default().into(),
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

/// Quotes a field if RFC 4180 requires it.
pub(crate) fn quote_csv_field(text: &str) -> std::borrow::Cow<'_, str> {
    if text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\"")).into()
    } else {
        text.into()
    }
}

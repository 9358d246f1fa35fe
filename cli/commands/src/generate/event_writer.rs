//! Writes events as JSON Lines or CSV.

use docent_ingest::escaping::{escape_csv_id, to_escaped_json};
use docent_proto::v1::Event;
use jiff::fmt::temporal::DateTimePrinter;
use std::io::{self, Write};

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
    /// The current line. Its memory serves every event.
    line: Vec<u8>,
}

impl EventWriter {
    /// Creates a writer for a new file.
    pub fn new(format: EventFileFormat) -> EventWriter {
        EventWriter { format, has_started: false, line: Vec::new() }
    }

    /// Writes the header, if the format has one and it has not been written yet.
    pub fn start(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if !self.has_started && self.format == EventFileFormat::Csv {
            writeln!(out, "{}", EVENT_COLUMNS.join(","))?;
        }
        self.has_started = true;
        Ok(())
    }

    /// Writes one event, after the header.
    pub fn write(&mut self, out: &mut dyn Write, event: &Event) -> io::Result<()> {
        self.start(out)?;
        self.line.clear();
        match self.format {
            EventFileFormat::Jsonl => push_json_object(&mut self.line, event)?,
            EventFileFormat::Csv => push_csv_record(&mut self.line, event)?,
        }
        self.line.push(b'\n');
        out.write_all(&self.line)
    }
}

/// Appends the JSON of [`crate::http_types::event`]. Building that type would copy every text of every event.
fn push_json_object(line: &mut Vec<u8>, event: &Event) -> io::Result<()> {
    line.push(b'{');
    if !event.event_id.is_empty() {
        push_json_text(line, r#""event_id":"#, &event.event_id)?;
        line.push(b',');
    }
    push_json_text(line, r#""user_id":"#, &event.user_id)?;
    push_json_text(line, r#","item_id":"#, &event.item_id)?;
    if !event.r#type.is_empty() {
        push_json_text(line, r#","type":"#, &event.r#type)?;
    }
    push_json_number(line, r#","value":"#, event.value)?;
    push_json_number(line, r#","timestamp":"#, event.timestamp_ms)?;
    if !event.session_id.is_empty() {
        push_json_text(line, r#","session_id":"#, &event.session_id)?;
    }
    if !event.recommendation_id.is_empty() {
        push_json_text(line, r#","recommendation_id":"#, &event.recommendation_id)?;
    }
    push_json_number(line, r#","position":"#, event.position)?;
    if !event.context.is_empty() {
        line.extend_from_slice(br#","context":"#);
        line.extend_from_slice(to_escaped_json(&event.context)?.as_bytes());
    }
    line.push(b'}');
    Ok(())
}

fn push_json_text(line: &mut Vec<u8>, prefix: &str, text: &str) -> io::Result<()> {
    line.extend_from_slice(prefix.as_bytes());
    if is_plain(text) {
        line.push(b'"');
        line.extend_from_slice(text.as_bytes());
        line.push(b'"');
    } else {
        line.extend_from_slice(to_escaped_json(&text)?.as_bytes());
    }
    Ok(())
}

fn push_json_number(line: &mut Vec<u8>, prefix: &str, number: Option<impl serde::Serialize>) -> io::Result<()> {
    if let Some(number) = number {
        line.extend_from_slice(prefix.as_bytes());
        serde_json::to_writer(line, &number)?;
    }
    Ok(())
}

/// Returns true if the text has only visible ASCII characters that mean nothing in JSON or between fields of CSV.
fn is_plain(text: &str) -> bool {
    // Without an early exit, the loop has no branches.
    let is_plain_byte = |byte: u8| byte.is_ascii_graphic() & (byte != b'"') & (byte != b'\\') & (byte != b',');
    text.bytes().fold(true, |is_plain, byte| is_plain & is_plain_byte(byte))
}

/// Appends an event with the columns of [`EVENT_COLUMNS`].
fn push_csv_record(line: &mut Vec<u8>, event: &Event) -> io::Result<()> {
    for id in [&event.event_id, &event.user_id, &event.item_id, &event.r#type] {
        push_csv_id(line, id);
        line.push(b',');
    }
    if let Some(value) = event.value {
        write!(line, "{value}")?;
    }
    line.push(b',');
    if let Some(time_ms) = event.timestamp_ms {
        push_csv_time(line, time_ms);
    }
    line.push(b',');
    for id in [&event.session_id, &event.recommendation_id] {
        push_csv_id(line, id);
        line.push(b',');
    }
    if let Some(position) = event.position {
        write!(line, "{position}")?;
    }
    line.push(b',');
    if !event.context.is_empty() {
        line.extend_from_slice(quote_csv_field(&to_escaped_json(&event.context)?).as_bytes());
    }
    Ok(())
}

fn push_csv_id(line: &mut Vec<u8>, id: &str) {
    let escaped = escape_csv_id(id);
    if is_plain(&escaped) {
        line.extend_from_slice(escaped.as_bytes());
    } else {
        line.extend_from_slice(quote_csv_field(&escaped).as_bytes());
    }
}

/// Appends a time as text, because the import reads a number below 100,000,000,000 as seconds.
fn push_csv_time(line: &mut Vec<u8>, time_ms: i64) {
    let time = jiff::Timestamp::from_millisecond(time_ms);
    if time.and_then(|time| DateTimePrinter::new().print_timestamp(&time, &mut *line)).is_err() {
        line.extend_from_slice(time_ms.to_string().as_bytes());
    }
}

/// Formats a time as the events of a CSV file have it.
pub(crate) fn format_csv_time(time_ms: i64) -> String {
    let mut text = Vec::new();
    push_csv_time(&mut text, time_ms);
    String::from_utf8_lossy(&text).into_owned()
}

/// Formats an id or a name as a field that no reader alters or runs.
pub(crate) fn format_csv_id(id: &str) -> String {
    quote_csv_field(&escape_csv_id(id))
}

/// Quotes a field without line breaks if RFC 4180 requires it.
fn quote_csv_field(text: &str) -> String {
    if text.contains([',', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.to_owned() }
}

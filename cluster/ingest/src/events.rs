//! Defaults and derived ids for events, and the sources for JSON Lines and adjacency lists. Delimited files are read by
//! [`crate::csv`].

use crate::columns;
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::json::JsonObject;
use crate::lines::LineReader;
use crate::messages;
use crate::object_mapper::ObjectMapper;
use crate::object_reader::ObjectReader;
use crate::row::{ImportSource, RejectReason, SourceRow, check_event, warn_if_float_id};
use crate::time::TimestampParser;
use crate::warnings::ImportWarnings;
use docent_proto::v1::Event;
use docent_types::schema::{INTERACTION, RATING};

/// Defaults and parsing rules for every event of a source.
#[derive(Clone, Debug)]
pub struct EventDefaults {
    /// The type of events that have none. If empty, it is `rating` for events with a rating and otherwise
    /// `interaction`.
    pub event_type: String,
    /// The time of events that have none. `None` means the file's modification time.
    pub timestamp_ms: Option<i64>,
    pub timestamp_parser: TimestampParser,
    /// The current time, used to reject events that are too far in the future.
    pub now_ms: i64,
    /// The value that means "not rated", such as 0 on a scale of 1 to 10.
    pub unrated: Option<f32>,
}

/// An input, with the defaults that complete its events.
pub(crate) struct EventFileContext {
    pub(crate) input: InputFile,
    pub(crate) defaults: EventDefaults,
    pub(crate) warnings: ImportWarnings,
}

impl EventFileContext {
    pub(crate) fn new(input: InputFile, defaults: EventDefaults) -> EventFileContext {
        EventFileContext { input, defaults, warnings: ImportWarnings::default() }
    }

    /// Fills in an event's missing type, id and time, and validates it. `is_rating` says whether its value column holds
    /// ratings.
    pub(crate) fn complete_event(&self, mut event: Event, is_rating: bool, line: u64) -> SourceRow<Event> {
        let defaults = &self.defaults;
        event.value = event.value.filter(|value| defaults.unrated != Some(*value));
        if event.r#type.is_empty() {
            event.r#type = match (defaults.event_type.as_str(), is_rating, event.value) {
                ("", true, Some(_)) => RATING.to_owned(),
                ("", true, None) => {
                    self.warnings.record(format!("the line has no rating: the event is of type {INTERACTION}, a like"));
                    INTERACTION.to_owned()
                }
                ("", false, _) => INTERACTION.to_owned(),
                (given, ..) => given.to_owned(),
            };
        }
        if event.event_id.is_empty() {
            event.event_id = derive_event_id(&event, is_rating || event.r#type == RATING);
        }
        event.timestamp_ms = event.timestamp_ms.or(defaults.timestamp_ms).or(Some(self.input.modified_ms()));
        warn_if_float_id("user_id", &event.user_id, &self.warnings);
        warn_if_float_id("item_id", &event.item_id, &self.warnings);
        let record = check_event(&event, defaults.now_ms).map(|()| event);
        SourceRow { line, record }
    }

    /// Returns the note that explains which type events get when the file has none.
    pub(crate) fn missing_type_note(&self) -> String {
        format!(
            "{}: no event type found: events are of type {INTERACTION}, which are likes and hide their items; \
             override with --type or --map type=NAME",
            self.input.name()
        )
    }

    /// Returns the note that explains which time events get when the file has none.
    pub(crate) fn missing_time_note(&self) -> String {
        let name = self.input.name();
        match self.defaults.timestamp_ms {
            Some(ms) => format!("{name}: every event gets the time {} (--timestamp)", messages::format_time(ms)),
            None => format!(
                "{name}: no timestamp found: every event gets the file's modification time, {}; override with \
                  --map timestamp=NAME or --timestamp",
                messages::format_time(self.input.modified_ms())
            ),
        }
    }

    pub(crate) fn read_error(&self, error: &std::io::Error) -> IngestError {
        IngestError::unreadable(format!("cannot read {}: {error}", self.input.name()))
    }
}

/// Derives an event's id from its content, so that it counts once however often and from whichever file it is imported.
///
/// Default timestamps are not hashed, because a file's modification time changes. Nor is the value of a rating that has
/// a timestamp, so that a corrected rating replaces the original. 64 bits suffice, because ids need only be unique per
/// user. Changing what is hashed would make a repeated import add duplicates.
fn derive_event_id(event: &Event, is_rating: bool) -> String {
    let mut hasher = blake3::Hasher::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    for text in [&event.item_id, &event.r#type, &event.session_id, &event.recommendation_id] {
        add(text.as_bytes());
    }
    let value = event.value.filter(|_| !is_rating || event.timestamp_ms.is_none());
    add(&value.map(f32::to_le_bytes).unwrap_or_default());
    add(&event.timestamp_ms.unwrap_or(-1).to_le_bytes());
    add(&event.position.map_or(-1, i64::from).to_le_bytes());
    for (key, value) in &event.context {
        add(key.as_bytes());
        add(value.as_bytes());
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

/// Reads events from JSON Lines or Parquet, with the field names of `POST /v1/events` or common synonyms.
pub struct JsonlEventSource {
    file: EventFileContext,
    reader: ObjectReader,
    mapper: ObjectMapper,
    /// Whether a line without a type was read.
    has_untyped_events: bool,
}

impl JsonlEventSource {
    /// Opens the file. `map` holds explicit `(field, key)` pairs.
    ///
    /// # Errors
    /// The file cannot be opened, or `map` names a field that events do not have.
    pub fn open(input: InputFile, map: &[(String, String)], defaults: EventDefaults) -> Result<JsonlEventSource> {
        columns::check_map(map, &columns::EVENT_FIELDS)?;
        let reader = ObjectReader::open(&input)?;
        let file = EventFileContext::new(input, defaults);
        let mapper = ObjectMapper {
            map: map.to_vec(),
            timestamp_parser: file.defaults.timestamp_parser.clone(),
            warnings: file.warnings.clone(),
        };
        Ok(JsonlEventSource { file, reader, mapper, has_untyped_events: false })
    }

    fn convert_row(&mut self, line: u64, object: Result<JsonObject, RejectReason>) -> SourceRow<Event> {
        match object.and_then(|object| self.mapper.read_event(object)) {
            Ok((event, is_rating)) => {
                let defaults = &self.file.defaults;
                self.has_untyped_events |= event.r#type.is_empty() && defaults.event_type.is_empty() && !is_rating;
                if event.timestamp_ms.is_none() && defaults.timestamp_ms.is_none() {
                    self.file.warnings.record("the line has no timestamp: the event gets the file's default time");
                }
                self.file.complete_event(event, is_rating, line)
            }
            Err(reason) => SourceRow { line, record: Err(reason) },
        }
    }
}

impl ImportSource for JsonlEventSource {
    type Record = Event;

    fn name(&self) -> &str {
        self.file.input.name()
    }

    fn total_size(&self) -> u64 {
        self.file.input.size_bytes()
    }

    fn position(&self) -> u64 {
        self.file.input.position()
    }

    fn plan_notes(&self) -> Vec<String> {
        if self.has_untyped_events { vec![self.file.missing_type_note()] } else { Vec::new() }
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        Ok(self.reader.next_object()?.map(|SourceRow { line, record }| self.convert_row(line, record)))
    }
}

/// Reads events from lines of the form `user item item ...`. All events get the default type and time.
pub struct AdjacencyEventSource {
    file: EventFileContext,
    lines: LineReader,
    current: Option<AdjacencyLine>,
}

struct AdjacencyLine {
    line: u64,
    text: String,
    user_id: String,
    /// The byte offset of the next item in `text`.
    offset: usize,
}

impl AdjacencyEventSource {
    /// Opens the file.
    pub fn open(input: InputFile, defaults: EventDefaults) -> Result<AdjacencyEventSource> {
        let lines = input.lines()?;
        Ok(AdjacencyEventSource { file: EventFileContext::new(input, defaults), lines, current: None })
    }
}

/// Returns the first word at or after the byte `offset`, and the offset of its end.
fn next_word(text: &str, offset: usize) -> Option<(&str, usize)> {
    let rest = &text[offset..];
    let trimmed = rest.trim_start();
    let start = offset + (rest.len() - trimmed.len());
    let end = trimmed.find(char::is_whitespace).map_or(text.len(), |length| start + length);
    (start < end).then(|| (&text[start..end], end))
}

impl ImportSource for AdjacencyEventSource {
    type Record = Event;

    fn name(&self) -> &str {
        self.file.input.name()
    }

    fn total_size(&self) -> u64 {
        self.file.input.size_bytes()
    }

    fn position(&self) -> u64 {
        self.file.input.position()
    }

    fn plan_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.file.defaults.event_type.is_empty() {
            notes.push(self.file.missing_type_note());
        }
        notes.push(self.file.missing_time_note());
        notes
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        loop {
            if let Some(current) = &mut self.current {
                if let Some((item_id, end)) = next_word(&current.text, current.offset) {
                    let event =
                        Event { user_id: current.user_id.clone(), item_id: item_id.to_owned(), ..Event::default() };
                    current.offset = end;
                    return Ok(Some(self.file.complete_event(event, false, current.line)));
                }
                self.current = None;
            }
            let Some(line) = self.lines.next_line().map_err(|error| self.file.read_error(&error))? else {
                return Ok(None);
            };
            match line.text() {
                Err(reason) => return Ok(Some(SourceRow { line: line.number, record: Err(reason) })),
                // Many published datasets have users without items. Such a line yields no event and no error.
                Ok(text) => {
                    self.current = next_word(text, 0).map(|(user_id, offset)| AdjacencyLine {
                        line: line.number,
                        text: text.to_owned(),
                        user_id: user_id.to_owned(),
                        offset,
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(text: &[u8]) -> (tempfile::TempDir, InputFile) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        std::fs::write(&path, text).unwrap();
        let input = InputFile::open(&path).unwrap();
        (dir, input)
    }

    fn defaults() -> EventDefaults {
        EventDefaults {
            event_type: String::new(),
            timestamp_ms: Some(7),
            timestamp_parser: TimestampParser::default(),
            now_ms: 2_000_000_000_000,
            unrated: None,
        }
    }

    fn all(mut source: impl ImportSource<Record = Event>) -> Vec<SourceRow<Event>> {
        let rows: Vec<_> = std::iter::from_fn(|| source.next_row().unwrap()).collect();
        assert_eq!(source.position(), source.total_size());
        rows
    }

    fn reason(row: &SourceRow<Event>) -> (u64, String) {
        (row.line, row.record.as_ref().expect_err("a bad line").to_string())
    }

    #[test]
    fn an_adjacency_line_is_an_event_per_item_with_its_own_id() {
        let (_dir, input) = input(b"u1 a b\tc \nu2\n\n u3 a\nu4 \xff\n");
        let rows = all(AdjacencyEventSource::open(input, defaults()).unwrap());
        let pairs: Vec<(u64, &str, &str)> = rows[..4]
            .iter()
            .map(|row| (row.line, row.record.as_ref().unwrap()))
            .map(|(line, event)| (line, event.user_id.as_str(), event.item_id.as_str()))
            .collect();
        assert_eq!(pairs, [(1, "u1", "a"), (1, "u1", "b"), (1, "u1", "c"), (4, "u3", "a")]);
        let ids: std::collections::BTreeSet<&str> =
            rows[..3].iter().map(|row| row.record.as_ref().unwrap().event_id.as_str()).collect();
        assert_eq!(ids.len(), 3);
        assert!(reason(&rows[4]).1.contains("invalid UTF-8"));
    }

    #[test]
    fn a_jsonl_event_keeps_its_own_id_and_gets_one_otherwise() {
        let (_dir, input) = input(b"{\"event_id\":\"mine\",\"user_id\":\"u\",\"item_id\":\"i\"}\n\n{\"user_id\":\"u\",\"item_id\":\"i\"}\nnonsense\n");
        let rows = all(JsonlEventSource::open(input, &[], defaults()).unwrap());
        assert_eq!(rows[0].record.as_ref().unwrap().event_id, "mine");
        assert_eq!(rows[1].record.as_ref().unwrap().event_id.len(), 16);
        assert!(reason(&rows[2]).1.contains("malformed JSON"));
    }
}

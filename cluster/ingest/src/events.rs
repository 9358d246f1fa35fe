//! Events of files: what is common to all of them, JSON lines and adjacency lists. Delimited files are in `table`.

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
    /// The type of events that carry none; empty: ratings where the value is an opinion, else interactions.
    pub event_type: String,
    /// The time of events that carry none; none means when the file was last written.
    pub timestamp_ms: Option<i64>,
    pub timestamp_parser: TimestampParser,
    /// The clock that bounds the future.
    pub now_ms: i64,
    /// The value of what was not rated.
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

    /// Completes an event and checks it. `is_opinion`: a value of it would be one, by the name of its column or key.
    pub(crate) fn complete_event(&self, mut event: Event, is_opinion: bool, line: u64) -> SourceRow<Event> {
        let defaults = &self.defaults;
        event.value = event.value.filter(|value| defaults.unrated != Some(*value));
        if event.r#type.is_empty() {
            event.r#type = match (defaults.event_type.as_str(), is_opinion, event.value) {
                ("", true, Some(_)) => RATING.to_owned(),
                ("", true, None) => {
                    self.warnings.record(format!("there is no rating: the event is of type {INTERACTION}, a like"));
                    INTERACTION.to_owned()
                }
                ("", false, _) => INTERACTION.to_owned(),
                (given, ..) => given.to_owned(),
            };
        }
        if event.event_id.is_empty() {
            event.event_id = derive_event_id(&event, is_opinion || event.r#type == RATING);
        }
        event.timestamp_ms = event.timestamp_ms.or(defaults.timestamp_ms).or(Some(self.input.modified_ms()));
        warn_if_float_id("user_id", &event.user_id, &self.warnings);
        warn_if_float_id("item_id", &event.item_id, &self.warnings);
        let record = check_event(&event, defaults.now_ms).map(|()| event);
        SourceRow { line, record }
    }

    /// Says what events are whose lines do not name a type.
    pub(crate) fn missing_type_note(&self) -> String {
        format!(
            "{}: nothing in it is the type: events are of type {INTERACTION}, which are likes and hide their items; override with --type or --map type=NAME",
            self.input.name()
        )
    }

    /// Says where the time comes from when the file has none.
    pub(crate) fn missing_time_note(&self) -> String {
        let name = self.input.name();
        match self.defaults.timestamp_ms {
            Some(ms) => format!("{name}: every event gets the time {} (--timestamp)", messages::format_time(ms)),
            None => format!(
                "{name}: nothing in it is the time: every event gets {}, when the file was last written; override with --map timestamp=NAME or --timestamp",
                messages::format_time(self.input.modified_ms())
            ),
        }
    }

    pub(crate) fn read_error(&self, error: &std::io::Error) -> IngestError {
        IngestError::unreadable(format!("cannot read {}: {error}", self.input.name()))
    }
}

/// The id of an event that came without one: made of what its line says, so that the line counts once, in whichever file and place it comes
/// again. The time of a file is nothing that its lines say. An opinion of one time is one event, whatever its value: a corrected one replaces it.
/// 64 bits: ids are a user's own.
fn derive_event_id(event: &Event, is_opinion: bool) -> String {
    let mut hasher = blake3::Hasher::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    let texts = [&event.item_id, &event.r#type, &event.session_id, &event.recommendation_id];
    texts.into_iter().for_each(|text| add(text.as_bytes()));
    let value = event.value.filter(|_| !is_opinion || event.timestamp_ms.is_none());
    add(&value.map(f32::to_le_bytes).unwrap_or_default());
    add(&event.timestamp_ms.unwrap_or(-1).to_le_bytes());
    add(&event.position.map_or(-1, i64::from).to_le_bytes());
    event.context.iter().flat_map(|(key, value)| [key, value]).for_each(|text| add(text.as_bytes()));
    hasher.finalize().to_hex()[..16].to_owned()
}

/// Events of a file with a JSON object a line: in the form of `POST /v1/events`, or in others' words.
pub struct JsonlEventSource {
    file: EventFileContext,
    reader: ObjectReader,
    mapper: ObjectMapper,
    /// Whether a line without a type was read.
    has_untyped_events: bool,
}

impl JsonlEventSource {
    /// Opens the lines; `map` says which key is which field.
    ///
    /// # Errors
    /// A file that cannot be opened, or a field that events do not have.
    pub fn open(input: InputFile, map: &[(String, String)], defaults: EventDefaults) -> Result<JsonlEventSource> {
        columns::check_map(map, &columns::EVENT_FIELDS)?;
        let reader = ObjectReader::open(&input)?;
        let origin = EventFileContext::new(input, defaults);
        let (times, remarks) = (origin.defaults.timestamp_parser.clone(), origin.warnings.clone());
        Ok(JsonlEventSource {
            file: origin,
            reader,
            mapper: ObjectMapper { map: map.to_vec(), timestamp_parser: times, warnings: remarks },
            has_untyped_events: false,
        })
    }

    fn to_row(&mut self, number: u64, object: Result<JsonObject, RejectReason>) -> SourceRow<Event> {
        match object.and_then(|object| self.mapper.read_event(object)) {
            Ok((event, is_opinion)) => {
                let defaults = &self.file.defaults;
                self.has_untyped_events |= event.r#type.is_empty() && defaults.event_type.is_empty() && !is_opinion;
                if event.timestamp_ms.is_none() && defaults.timestamp_ms.is_none() {
                    self.file.warnings.record("there is no time: the event gets the file's time");
                }
                self.file.complete_event(event, is_opinion, number)
            }
            Err(reason) => SourceRow { line: number, record: Err(reason) },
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
        self.has_untyped_events.then(|| self.file.missing_type_note()).into_iter().collect()
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        Ok(self.reader.next_object()?.map(|SourceRow { line, record }| self.to_row(line, record)))
    }
}

/// Events of an adjacency list: lines `user item item ...`; the type and the time are the same for all.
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
    /// Opens the lines.
    pub fn open(input: InputFile, defaults: EventDefaults) -> Result<AdjacencyEventSource> {
        let lines = input.lines()?;
        Ok(AdjacencyEventSource { file: EventFileContext::new(input, defaults), lines, current: None })
    }
}

/// The word that begins at or after `at`, and where it ends.
fn next_word(text: &str, at: usize) -> Option<(&str, usize)> {
    let rest = &text[at..];
    let trimmed = rest.trim_start();
    let start = at + (rest.len() - trimmed.len());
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
        let typeless = self.file.defaults.event_type.is_empty().then(|| self.file.missing_type_note());
        typeless.into_iter().chain([self.file.missing_time_note()]).collect()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        loop {
            if let Some(current) = &mut self.current {
                if let Some((item_id, end)) = next_word(&current.text, current.offset) {
                    let (user_id, item_id) = (current.user_id.clone(), item_id.to_owned());
                    current.offset = end;
                    let event = Event { user_id, item_id, ..Event::default() };
                    return Ok(Some(self.file.complete_event(event, false, current.line)));
                }
                self.current = None;
            }
            let Some(line) = self.lines.next_line().map_err(|error| self.file.read_error(&error))? else {
                return Ok(None);
            };
            match line.text() {
                Err(reason) => return Ok(Some(SourceRow { line: line.number, record: Err(reason) })),
                // A user without items is a line of many published data sets, and no event.
                Ok(text) => {
                    self.current = next_word(text, 0).map(|(user_id, at)| AdjacencyLine {
                        line: line.number,
                        text: text.to_owned(),
                        user_id: user_id.to_owned(),
                        offset: at,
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

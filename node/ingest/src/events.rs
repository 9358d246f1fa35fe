//! Defaults and derived ids for events, and the sources for JSON Lines and adjacency lists. Delimited files are read by
//! [`crate::csv`].

use crate::column_formats::ColumnFormats;
use crate::columns;
use crate::csv::CsvDialect;
use crate::error::{IngestError, Result};
use crate::event_cells::LOCAL_TIME_MARK;
use crate::event_keys::EventKeys;
use crate::file::InputFile;
use crate::ga4::{self, VisitorLinks};
use crate::json::JsonObject;
use crate::lines::LineReader;
use crate::messages;
use crate::nested;
use crate::object_mapper::{EventFormat, ObjectMapper};
use crate::object_reader::ObjectReader;
use crate::row::{ImportSource, RejectReason, SourceRow, check_event, warn_if_float_id};
use crate::time::TimestampParser;
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::Event;
use docent_types::currency::CURRENCY_KEY;
use docent_types::id::user_or_visitor;
use docent_types::legacy::reserved_keys::UNDATED_KEY;
use docent_types::limits::MAX_CONTEXT_ENTRIES;
use docent_types::order::OrderTime;
use docent_types::schema::{INTERACTION, RATING};
use serde_json::Value;
use std::collections::{HashMap, VecDeque};

/// The number of bytes of the hash that a derived event id has, in hexadecimal.
const DERIVED_ID_BYTES: usize = 8;
const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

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

impl EventDefaults {
    /// Fills in an event's missing user, type, id and time, and validates it. `is_rating` says whether its value is a
    /// rating. `fallback_time_ms` applies if neither the event nor these defaults have a time.
    pub(crate) fn complete_event(
        &self,
        event: &mut Event,
        is_rating: bool,
        fallback_time_ms: i64,
        warnings: &ImportWarnings,
    ) -> Result<(), RejectReason> {
        if event.user_id.is_empty() && !event.session_id.is_empty() {
            event.user_id = user_or_visitor(None, Some(&event.session_id))?.unwrap_or_default();
            warnings.record("the line has no user, so it is stored for the guest session:ID of its order or session");
        }
        if event.value == self.unrated {
            event.value = None;
        }
        if event.r#type.is_empty() {
            event.r#type = self.default_type(is_rating, event.value.is_some(), warnings).to_owned();
        }
        // The id is derived from the wall clock, so that naming the zone later stores nothing twice.
        let zone = self.timestamp_parser.zone.as_ref().filter(|_| event.context.remove(LOCAL_TIME_MARK).is_some());
        if event.event_id.is_empty() {
            event.event_id = derive_event_id(event, is_rating || event.r#type == RATING);
        }
        if let Some((zone, wall_ms)) = zone.zip(event.timestamp_ms) {
            event.timestamp_ms = Some(OrderTime::Local { wall_ms, offset_minutes: 0 }.in_zone(zone).timestamp_ms());
        }
        if event.timestamp_ms.is_none() {
            event.timestamp_ms = Some(self.timestamp_ms.unwrap_or(fallback_time_ms));
        }
        warn_if_float_id("user_id", &event.user_id, warnings);
        warn_if_float_id("item_id", &event.item_id, warnings);
        check_event(event, self.now_ms)
    }

    /// Returns the type of an event that has none, and warns if a line in a file of ratings has no rating.
    fn default_type(&self, is_rating: bool, has_value: bool, warnings: &ImportWarnings) -> &str {
        if !self.event_type.is_empty() {
            return &self.event_type;
        }
        if is_rating && has_value {
            return RATING;
        }
        if is_rating {
            warnings.record(format!("the line has no rating: the event is of type {INTERACTION}, a like"));
        }
        INTERACTION
    }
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

    /// Completes an event as [`EventDefaults::complete_event`] does, with the file's modification time as the fallback.
    pub(crate) fn complete_event(&self, event: &mut Event, is_rating: bool) -> Result<(), RejectReason> {
        let is_undated = event.timestamp_ms.is_none();
        self.defaults.complete_event(event, is_rating, self.input.modified_ms(), &self.warnings)?;
        // Without the mark, the events of a whole file would seem to have come at once, as those of fake accounts do.
        if is_undated && event.context.len() < MAX_CONTEXT_ENTRIES {
            event.context.insert(UNDATED_KEY.to_owned(), "1".to_owned());
        }
        Ok(())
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
        IngestError::read_failed(self.input.name(), error)
    }
}

/// Derives an event's id from its content, so that it counts once however often and from whichever file it is imported.
///
/// Default timestamps are not hashed, because a file's modification time changes. Nor is the value of a rating that has
/// a timestamp, so that a corrected rating replaces the original. 64 bits suffice, because ids need only be unique per
/// user. Changing what is hashed would make a repeated import add duplicates.
fn derive_event_id(event: &Event, is_rating: bool) -> String {
    // The bytes are those of `hash_field`. Hashing them in one call is several times faster than field by field.
    let mut input = Vec::with_capacity(256);
    let mut add_field = |bytes: &[u8]| {
        input.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
        input.extend_from_slice(bytes);
    };
    for text in [&event.item_id, &event.r#type, &event.session_id, &event.recommendation_id] {
        add_field(text.as_bytes());
    }
    let is_timed_rating = is_rating && event.timestamp_ms.is_some();
    let hashed_value = if is_timed_rating { 0.0 } else { event.value.unwrap_or(0.0) };
    add_field(&hashed_value.to_le_bytes());
    add_field(&event.timestamp_ms.unwrap_or(-1).to_le_bytes());
    add_field(&event.position.map_or(-1, i64::from).to_le_bytes());
    // The currency only describes the value, so a file keeps its ids whether or not that column is read.
    for (key, value) in event.context.iter().filter(|(key, _)| *key != CURRENCY_KEY) {
        add_field(key.as_bytes());
        add_field(value.as_bytes());
    }
    let hash = blake3::hash(&input);
    let digits: [u8; 2 * DERIVED_ID_BYTES] = std::array::from_fn(|index| {
        let byte = hash.as_bytes()[index / 2];
        HEX_DIGITS[usize::from(if index % 2 == 0 { byte >> 4 } else { byte & 0x0f })]
    });
    std::str::from_utf8(&digits).unwrap_or_default().to_owned()
}

/// Hashes a field after its length, so that bytes cannot move from one field to the next without changing the hash.
pub(crate) fn hash_field(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes());
    hasher.update(bytes);
}

/// Reads events from JSON Lines or Parquet, with the field names of `POST /v1/events` or common synonyms. A
/// record with a list of items yields several rows with the same line number.
pub struct JsonlEventSource {
    file: EventFileContext,
    reader: ObjectReader,
    keys: Box<EventKeys>,
    format_notes: Vec<String>,
    /// Whether a line without a type was read.
    has_untyped_events: bool,
    /// Whether a row of an export of Google Analytics 4 was read.
    has_ga4_rows: bool,
    visitor_links: Option<VisitorLinks>,
    /// The rows of the current line that have not been returned yet.
    pending_rows: VecDeque<SourceRow<Event>>,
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
        let mut mapper = ObjectMapper { map: map.to_vec(), warnings: file.warnings.clone(), ..ObjectMapper::default() };
        let dialect = CsvDialect { map: map.to_vec(), ..CsvDialect::default() };
        let formats = ColumnFormats::new(&file.input, &dialect, UploadFormat::Jsonl);
        let names = formats.column_names().into_iter().map(|name| (name, Value::Null)).collect();
        mapper.timestamp_parser = file.defaults.timestamp_parser.clone();
        for (field, key) in mapper.source_keys(names, &columns::EVENT_FIELDS) {
            match field.as_str() {
                "value" => mapper.number_format = formats.numbers(&key)?,
                "timestamp" => mapper.timestamp_parser = formats.times(&key, &file.defaults.timestamp_parser)?,
                "user_id" | "item_id" | "event_id" => formats.check_id_column(&key)?,
                _ => {}
            }
        }
        Ok(JsonlEventSource {
            keys: Box::new(EventKeys::new(mapper, file.input.partition())),
            format_notes: formats.notes(),
            file,
            reader,
            has_untyped_events: false,
            has_ga4_rows: false,
            visitor_links: None,
            pending_rows: VecDeque::new(),
        })
    }

    /// Sets the form of the records, which is otherwise recognized by their keys.
    #[must_use]
    pub fn with_format(mut self, format: EventFormat) -> JsonlEventSource {
        self.keys.mapper.event_format = format;
        self
    }

    /// Makes the source collect the accounts of the visitors in an export of Google Analytics 4.
    #[must_use]
    pub fn with_visitor_links(self, visitor_links: Option<VisitorLinks>) -> JsonlEventSource {
        JsonlEventSource { visitor_links, ..self }
    }

    /// Converts the object on a line to its rows.
    fn queue_events(&mut self, line: u64, object: JsonObject) {
        if self.keys.mapper.is_ga4_row(&object) {
            self.has_ga4_rows = true;
            if let Some(links) = &self.visitor_links {
                links.record(&object);
            }
        }
        let mut uses_by_derived_id = HashMap::new();
        for mapped in self.keys.mapper.read_events(object) {
            let is_element_without_id =
                mapped.as_ref().is_ok_and(|mapped| mapped.element.is_some() && mapped.event.event_id.is_empty());
            let is_rating = mapped.as_ref().is_ok_and(|mapped| mapped.is_rating);
            let mut row = SourceRow { line, record: mapped.map(|mapped| mapped.event) };
            row.update(|event| self.complete_event(event, is_rating));
            if is_element_without_id && let Ok(event) = &mut row.record {
                number_repeated_id(event, &mut uses_by_derived_id);
            }
            self.pending_rows.push_back(row);
        }
    }

    fn complete_event(&mut self, event: &mut Event, is_rating: bool) -> Result<(), RejectReason> {
        let defaults = &self.file.defaults;
        self.has_untyped_events |= event.r#type.is_empty() && defaults.event_type.is_empty() && !is_rating;
        if event.timestamp_ms.is_none() && defaults.timestamp_ms.is_none() {
            self.file.warnings.record("the line has no timestamp: the event gets the file's default time");
        }
        self.file.complete_event(event, is_rating)
    }
}

/// Gives equal elements of one list distinct ids. The repetition is counted and not the position, so that an element
/// keeps its id when others are added to its list or removed.
fn number_repeated_id(event: &mut Event, uses_by_id: &mut HashMap<String, usize>) {
    let earlier_uses = uses_by_id.entry(event.event_id.clone()).or_default();
    if *earlier_uses > 0 {
        event.event_id = nested::element_event_id(&event.event_id, *earlier_uses);
    }
    *earlier_uses += 1;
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
        let mut notes: Vec<String> = self.format_notes.iter().map(|note| format!("{}: {note}", self.name())).collect();
        if self.has_ga4_rows {
            notes.extend(ga4::PLAN_NOTES.map(|note| format!("{}: {note}", self.name())));
        }
        if self.has_untyped_events {
            notes.push(self.file.missing_type_note());
        }
        notes
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn has_more_rows_in_line(&self) -> bool {
        !self.pending_rows.is_empty()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        while self.pending_rows.is_empty() {
            let Some(line) = self.reader.advance(Some(&mut self.keys))? else { break };
            if let Some(record) = self.reader.take_whole() {
                match record {
                    Ok(object) => self.queue_events(line, object),
                    Err(reason) => return Ok(Some(SourceRow { line, record: Err(reason) })),
                }
            } else if let Some(object) = self.keys.take_unless_plain() {
                self.queue_events(line, object);
            } else {
                let mut row = SourceRow { line, record: self.keys.read_event() };
                row.update(|event| self.complete_event(event, self.keys.is_rating()));
                return Ok(Some(row));
            }
        }
        Ok(self.pending_rows.pop_front())
    }
}

/// Reads events from lines of the form `user item item ...`. All events get the default type and time.
pub struct AdjacencyEventSource {
    file: EventFileContext,
    lines: LineReader,
    /// The number of the line whose items are being returned.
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
        let file = EventFileContext::new(input, defaults);
        Ok(AdjacencyEventSource { file, lines, line: 0, text: String::new(), user_id: String::new(), offset: 0 })
    }

    fn next_word(&mut self) -> Option<String> {
        let rest = self.text[self.offset..].trim_start();
        let word = rest.split_whitespace().next()?;
        self.offset = self.text.len() - rest.len() + word.len();
        Some(word.to_owned())
    }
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
            if let Some(item_id) = self.next_word() {
                let mut event = Event { user_id: self.user_id.clone(), item_id, ..Event::default() };
                let record = self.file.complete_event(&mut event, false).map(|()| event);
                return Ok(Some(SourceRow { line: self.line, record }));
            }
            let Some(line) = self.lines.next_line().map_err(|error| self.file.read_error(&error))? else {
                return Ok(None);
            };
            match line.text() {
                Err(reason) => return Ok(Some(SourceRow { line: line.number, record: Err(reason) })),
                Ok(text) => text.clone_into(&mut self.text),
            }
            (self.line, self.offset) = (line.number, 0);
            // Many published datasets have users without items. Such a line yields no event and no error.
            self.user_id = self.next_word().unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{event_defaults, read_rows, rejection, temp_input};

    /// Reads all rows, and checks that the source then reports its progress as complete.
    fn read_to_end(mut source: impl ImportSource<Record = Event>) -> Vec<SourceRow<Event>> {
        let rows = read_rows(&mut source);
        assert_eq!(source.position(), source.total_size());
        rows
    }

    #[test]
    fn an_adjacency_line_is_an_event_per_item_with_its_own_id() {
        let (_dir, input) = temp_input(b"u1 a b\tc \nu2\n\n u3 a\nu4 \xff\n");
        let rows = read_to_end(AdjacencyEventSource::open(input, event_defaults()).unwrap());
        let expected = [(1, "u1", "a"), (1, "u1", "b"), (1, "u1", "c"), (4, "u3", "a")];
        for (row, (line, user_id, item_id)) in rows[..4].iter().zip(expected) {
            let event = row.record.as_ref().unwrap();
            assert_eq!(row.line, line);
            assert_eq!(event.user_id, user_id);
            assert_eq!(event.item_id, item_id);
        }
        let ids: std::collections::BTreeSet<&str> =
            rows[..3].iter().map(|row| row.record.as_ref().unwrap().event_id.as_str()).collect();
        assert_eq!(ids.len(), 3);
        assert!(rejection(&rows[4]).contains("invalid UTF-8"));
    }

    #[test]
    fn a_jsonl_event_keeps_its_own_id_and_gets_one_otherwise() {
        let text = r#"{"event_id":"mine","user_id":"u","item_id":"i"}

{"user_id":"u","item_id":"i"}
nonsense
"#;
        let (_dir, input) = temp_input(text);
        let rows = read_to_end(JsonlEventSource::open(input, &[], event_defaults()).unwrap());
        assert_eq!(rows[0].record.as_ref().unwrap().event_id, "mine");
        assert_eq!(rows[1].record.as_ref().unwrap().event_id.len(), 16);
        assert!(rejection(&rows[2]).contains("malformed JSON"));
    }

    #[test]
    fn a_derived_id_is_the_hash_of_the_fields_after_their_lengths() {
        let event = Event {
            item_id: "i".repeat(250),
            r#type: "view".to_owned(),
            value: Some(2.5),
            timestamp_ms: Some(7),
            session_id: "s".to_owned(),
            context: [("device".to_owned(), "phone".to_owned())].into(),
            ..Event::default()
        };
        let mut hasher = blake3::Hasher::new();
        let texts = [event.item_id.as_bytes(), b"view", b"s", b""];
        let numbers: [&[u8]; 3] = [&2.5f32.to_le_bytes(), &7i64.to_le_bytes(), &(-1i64).to_le_bytes()];
        for field in texts.into_iter().chain(numbers).chain(["device", "phone"].map(str::as_bytes)) {
            hash_field(&mut hasher, field);
        }
        assert_eq!(derive_event_id(&event, false), hasher.finalize().to_hex()[..16]);
    }
}

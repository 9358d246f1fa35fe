//! Parsing options for delimited files, and the source of events in such files.

use crate::columns::{self, ColumnMapping};
use crate::error::{IngestError, Result};
use crate::events::{EventDefaults, EventFileContext};
use crate::file::InputFile;
use crate::json;
use crate::multi_item::{CellEvents, MultiItemFormat};
use crate::records::{self, DelimitedReader, DelimitedRecord, QuoteStyle};
use crate::row::{ImportSource, RejectReason, SourceRow};
use crate::time;
use crate::warnings::ImportWarnings;
use docent_proto::v1::Event;
use std::collections::BTreeMap;

/// Parsing options for a delimited file.
#[derive(Clone, Debug)]
pub struct CsvDialect {
    /// The field delimiter. If empty, it is detected from the first line.
    pub delimiter: String,
    pub quotes: QuoteStyle,
    /// Whether the first line names the columns.
    pub has_header: bool,
    /// Explicit `(field, column)` pairs, which take precedence over synonyms.
    pub map: Vec<(String, String)>,
    /// Columns to keep as context.
    pub context_columns: Vec<String>,
    /// How to split a cell that holds several items.
    pub multi_item: MultiItemFormat,
}

impl Default for CsvDialect {
    fn default() -> Self {
        CsvDialect {
            delimiter: String::new(),
            quotes: QuoteStyle::default(),
            has_header: true,
            map: Vec::new(),
            context_columns: Vec::new(),
            multi_item: MultiItemFormat::default(),
        }
    }
}

impl CsvDialect {
    /// Opens a file's records, detecting the delimiter if none is set.
    pub(crate) fn open_records(&self, input: &InputFile) -> Result<DelimitedReader> {
        let mut lines = input.lines()?;
        if !self.delimiter.is_empty() {
            return Ok(DelimitedReader::new(lines, &self.delimiter, self.quotes)
                .with_partition(input.partition(), self.has_header));
        }
        let unreadable =
            |error: std::io::Error| IngestError::unreadable(format!("cannot read {}: {error}", input.name()));
        let first = lines.next_line().map_err(unreadable)?;
        let text = first.as_ref().and_then(|line| line.text().ok()).unwrap_or_default();
        let delimiter = records::detect_delimiter(text, self.quotes);
        lines.push_back_lines(first.into_iter());
        Ok(DelimitedReader::new(lines, delimiter, self.quotes).with_partition(input.partition(), self.has_header))
    }

    /// Maps a file's columns to fields, consuming the header line if there is one.
    pub(crate) fn read_columns(
        &self,
        input: &InputFile,
        records: &mut DelimitedReader,
        fields: &[columns::FieldSynonyms],
        required: &[&str],
    ) -> Result<ColumnMapping> {
        if !self.has_header {
            return ColumnMapping::from_column_numbers(input.name(), fields, required, &self.map);
        }
        let header = records::read_header(records, input.name())?;
        ColumnMapping::from_header(input.name(), &header, fields, required, &self.map)
    }
}

/// Reads events from a delimited file.
pub struct CsvEventSource {
    file: EventFileContext,
    records: DelimitedReader,
    columns: ColumnMapping,
    context_columns: Vec<(String, usize)>,
    multi_item: MultiItemFormat,
    /// Whether the value column holds ratings.
    has_ratings: bool,
    /// The events of the current record that are not yet returned, and its line.
    pending: CellEvents,
    line: u64,
}

impl CsvEventSource {
    /// Opens the file and maps its columns. Events with a rating get the type `rating`, unless a column or the defaults
    /// give another type.
    ///
    /// # Errors
    /// The file cannot be read, or lacks a column for the user, the item, or a mapped or context field.
    pub fn open(input: InputFile, dialect: &CsvDialect, defaults: EventDefaults) -> Result<CsvEventSource> {
        let mut records = dialect.open_records(&input)?;
        let columns = dialect.read_columns(&input, &mut records, &columns::EVENT_FIELDS, &["user_id", "item_id"])?;

        let unmapped = columns.unmapped_columns();
        let mut context_columns = Vec::new();
        for name in &dialect.context_columns {
            let Some(column) = unmapped.iter().find(|(column, _)| column == columns::strip_type_suffix(name)) else {
                let message = format!("--context {name}: {} has no unmapped column {name:?}", input.name());
                return Err(IngestError::invalid_options(message));
            };
            context_columns.push(column.clone());
        }

        let is_value_mapped = dialect.map.iter().any(|(field, _)| field == "value");
        let value_column = columns.mapped_fields().into_iter().find(|(field, _)| *field == "value");
        let has_ratings = value_column.is_some_and(|(_, column)| columns::is_rating_column(&column, is_value_mapped));
        Ok(CsvEventSource {
            file: EventFileContext::new(input, defaults),
            records,
            columns,
            context_columns,
            multi_item: dialect.multi_item.clone(),
            has_ratings,
            pending: CellEvents::default(),
            line: 0,
        })
    }

    fn parse_event(&self, fields: &[String]) -> Result<Event, RejectReason> {
        self.columns.check_field_count(fields)?;
        let context = self.parse_context(fields)?;
        let text = |field: &str| self.columns.cell(fields, field).unwrap_or_default().to_owned();
        Ok(Event {
            event_id: text("event_id"),
            user_id: text("user_id"),
            item_id: text("item_id"),
            r#type: text("type"),
            value: parse_number(self.columns.cell(fields, "value"), "value")?,
            timestamp_ms: self
                .file
                .defaults
                .timestamp_parser
                .parse_cell("timestamp", self.columns.cell(fields, "timestamp"))?,
            session_id: text("session_id"),
            recommendation_id: text("recommendation_id"),
            position: parse_number(self.columns.cell(fields, "position"), "position")?,
            context,
            import: 0,
        })
    }

    /// Merges the JSON object in the `context` column with the columns that are kept as context.
    fn parse_context(&self, fields: &[String]) -> Result<BTreeMap<String, String>, RejectReason> {
        let mut context = BTreeMap::new();
        if let Some(text) = self.columns.cell(fields, "context") {
            let invalid =
                || RejectReason::for_field("context", "must be a JSON object of strings, as an export writes it");
            let value = json::parse_value(text.as_bytes()).map_err(|_| invalid())?;
            context = serde_json::from_value(value).map_err(|_| invalid())?;
        }
        for (name, index) in &self.context_columns {
            let text = fields.get(*index).map_or("", |text| text.trim());
            if !text.is_empty() {
                context.insert(name.clone(), text.to_owned());
            }
        }
        Ok(context)
    }
}

fn parse_number<T: std::str::FromStr>(text: Option<&str>, field: &str) -> Result<Option<T>, RejectReason> {
    let Some(text) = text else { return Ok(None) };
    match text.parse() {
        Ok(number) => Ok(Some(number)),
        Err(_) => Err(RejectReason::for_field(
            field,
            format!("{:?} is not a number in the supported range", time::truncate_for_message(text)),
        )),
    }
}

impl ImportSource for CsvEventSource {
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
        let name = self.file.input.name();
        let fields = self.columns.mapped_fields();
        let mut notes = vec![format!("{name}: {}", columns::describe_mapping(&fields))];
        let has_field = |name: &str| fields.iter().any(|(field, _)| *field == name);
        if !has_field("timestamp") {
            notes.push(self.file.missing_time_note());
        }
        if !has_field("type")
            && !self.has_ratings
            && !self.multi_item.has_types()
            && self.file.defaults.event_type.is_empty()
        {
            notes.push(self.file.missing_type_note());
        }
        let context_names: Vec<&str> = self.context_columns.iter().map(|(name, _)| name.as_str()).collect();
        let unused: Vec<String> = self
            .columns
            .unmapped_columns()
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| !context_names.contains(&name.as_str()))
            .collect();
        if !unused.is_empty() {
            notes.push(format!("{name}: not used: {}; --context keeps columns with their events", unused.join(", ")));
        }
        notes
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        loop {
            match self.pending.next(&self.multi_item) {
                Some(Ok(event)) => return Ok(Some(self.file.complete_event(event, self.has_ratings, self.line))),
                Some(Err(reason)) => return Ok(Some(SourceRow { line: self.line, record: Err(reason) })),
                None => {}
            }
            let record = self.records.next_record().map_err(|error| self.file.read_error(&error))?;
            let Some(DelimitedRecord { line, fields }) = record else { return Ok(None) };
            self.line = line;
            match fields.and_then(|fields| self.multi_item.split_event(self.parse_event(&fields)?)) {
                Ok(events) => self.pending = events,
                Err(reason) => return Ok(Some(SourceRow { line, record: Err(reason) })),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::TimestampParser;

    fn input(text: &[u8]) -> (tempfile::TempDir, InputFile) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        std::fs::write(&path, text).unwrap();
        let input = InputFile::open(&path).unwrap();
        (dir, input)
    }

    fn defaults() -> EventDefaults {
        let times = TimestampParser::default();
        let now_ms = 2_000_000_000_000;
        EventDefaults {
            event_type: String::new(),
            timestamp_ms: Some(7),
            timestamp_parser: times,
            now_ms,
            unrated: None,
        }
    }

    fn rows(text: &str, dialect: &CsvDialect, defaults: EventDefaults) -> Vec<SourceRow<Event>> {
        let (_dir, input) = input(text.as_bytes());
        let mut csv = CsvEventSource::open(input, dialect, defaults).unwrap();
        std::iter::from_fn(|| csv.next_row().unwrap()).collect()
    }

    fn reason(row: &SourceRow<Event>) -> (u64, String) {
        (row.line, row.record.as_ref().expect_err("a bad line").to_string())
    }

    fn csv(text: &str, dialect: &CsvDialect) -> Vec<SourceRow<Event>> {
        rows(text, dialect, defaults())
    }

    fn ids(text: &str) -> Vec<String> {
        let rows = csv(text, &CsvDialect::default());
        rows.into_iter().filter_map(|row| Some(row.record.ok()?.event_id)).collect()
    }

    #[test]
    fn a_rating_file_becomes_events_of_type_rating() {
        let rows = csv("userId,movieId,rating,timestamp\r\n1,31,2.5,964982703\r\n", &CsvDialect::default());
        let event = rows[0].record.as_ref().unwrap();
        assert_eq!((event.user_id.as_str(), event.item_id.as_str(), event.r#type.as_str()), ("1", "31", "rating"));
        assert_eq!((event.value, event.timestamp_ms), (Some(2.5), Some(964_982_703_000)));
    }

    #[test]
    fn every_bad_line_is_reported_and_affects_no_other() {
        let long = "x".repeat(257);
        let text = format!(
            "\u{feff}user,item,value,ts\nu,i,1,5\n,i,1,5\nu,,1,5\nu,{long},1,5\nu,i,NaN,5\nu,i,many,5\nu,i,1,later\nu,i,1,-5\nu,i,1,2000086400001\nu,i,1\n\nu,i,,\n"
        );
        let rows = csv(&text, &CsvDialect::default());
        assert!(rows[0].record.is_ok());
        let want = [
            (3, "user_id: "),
            (4, "item_id: "),
            (5, "item_id: item id has 257"),
            (6, "value: "),
            (7, "value: \"many\""),
            (8, "timestamp: \"later\""),
            (9, "timestamp: timestamp is before 1970"),
            (10, "timestamp: timestamp is more than a day in the future"),
            (11, "3 fields where the header has 4"),
        ];
        for (row, (line, start)) in rows[1..].iter().zip(want) {
            let got = reason(row);
            assert!(got.0 == line && got.1.starts_with(start), "line {line}: {got:?}");
        }
        let last = rows.last().unwrap();
        assert_eq!((last.line, rows.len()), (13, 11));
        assert_eq!(last.record.as_ref().unwrap().timestamp_ms, Some(7));
    }

    #[test]
    fn an_id_that_looks_like_a_float_is_kept_with_a_warning() {
        let (_dir, input) = input(b"user_id,item_id\n101.0,v1.0\n");
        let mut csv = CsvEventSource::open(input, &CsvDialect::default(), defaults()).unwrap();
        assert_eq!(csv.next_row().unwrap().unwrap().record.unwrap().user_id, "101.0");
        let warnings: Vec<String> = csv.warnings().counts().into_keys().collect();
        assert!(matches!(&warnings[..], [warning] if warning.starts_with("user_id ends in .0")), "{warnings:?}");
    }

    #[test]
    fn a_dialect_maps_columns_and_keeps_context() {
        let dialect = CsvDialect {
            delimiter: "\t".to_owned(),
            map: vec![("user_id".to_owned(), "who".to_owned())],
            context_columns: vec!["weather".to_owned()],
            ..CsvDialect::default()
        };
        let rows = csv("who\titem\tweather\tcity\nu\ti\tsunny\tBonn\n", &dialect);
        let event = rows[0].record.as_ref().unwrap();
        assert_eq!(event.user_id, "u");
        assert_eq!(event.context, BTreeMap::from([("weather".to_owned(), "sunny".to_owned())]));
        let map = vec![("user_id".to_owned(), "2".to_owned()), ("item_id".to_owned(), "1".to_owned())];
        let rows = csv("i,u\n", &CsvDialect { has_header: false, map, ..CsvDialect::default() });
        assert_eq!(rows[0].record.as_ref().unwrap().user_id, "u");
    }

    #[test]
    fn a_line_keeps_its_id_when_its_file_is_corrected_or_grows() {
        let first = ids("user_id,item_id,timestamp\na,x,2026-01-01\na,y,not yet\na,z,2026-01-02\n");
        let corrected =
            ids("user_id,item_id,timestamp\na,w,2026-01-04\na,x,2026-01-01\na,y,2026-01-03\na,z,2026-01-02\n");
        assert_eq!((first.len(), corrected.len()), (2, 4));
        assert_eq!(first, [corrected[1].clone(), corrected[3].clone()]);
        let rated = ids("user_id,item_id,stars,timestamp\na,x,1,2026-01-01\na,x,5,2026-01-01\n");
        assert!(
            rated[0] == rated[1] && !rated.contains(&first[0]),
            "a corrected opinion takes the place of the wrong one"
        );
        let priced = ids("user_id,item_id,price,timestamp\na,x,1,2026-01-01\na,x,5,2026-01-01\n");
        assert_eq!(priced[0], priced[1], "a price that nobody asked for says nothing");
    }

    #[test]
    fn plan_notes_describe_the_column_mapping() {
        let plan = |text: &str, dialect: &CsvDialect| {
            let (_dir, input) = input(text.as_bytes());
            let name = input.name().to_owned();
            CsvEventSource::open(input, dialect, defaults())
                .unwrap()
                .plan_notes()
                .join("\n")
                .replace(&format!("{name}: "), "")
        };
        let rees46 = "event_time,event_type,product_id,price,user_id\n2021-03-04 08:30:00 UTC,view,lamp,35.50,t1\n";
        let notes = plan(rees46, &CsvDialect::default());
        assert!(notes.starts_with("timestamp is event_time, type is event_type, item_id is product_id, user_id is user_id\nnot used: price"), "{notes}");
        let map = vec![("value".to_owned(), "Book-Rating".to_owned())];
        let notes = plan("User-ID;ISBN;Book-Rating\nr1;novel;1\n", &CsvDialect { map, ..CsvDialect::default() });
        assert!(notes.contains("every event gets the time"), "{notes}");
    }

    #[test]
    fn the_unrated_value_yields_an_interaction_instead_of_a_rating() {
        let text = "User-ID;ISBN;Book-Rating\n1;a;0\n1;b;8\n1;c;\n";
        let rows = rows(text, &CsvDialect::default(), EventDefaults { unrated: Some(0.0), ..defaults() });
        let events: Vec<_> =
            rows.into_iter().map(|row| row.record.unwrap()).map(|event| (event.r#type, event.value)).collect();
        let interaction = ("interaction".to_owned(), None);
        assert_eq!(events, [interaction.clone(), ("rating".to_owned(), Some(8.0)), interaction]);
    }

    #[test]
    fn a_cell_with_several_items_yields_one_event_each() {
        let endings =
            [("-1", "click"), ("-0", "impression")].map(|(ending, kind)| (ending.to_owned(), kind.to_owned()));
        let multi_item = MultiItemFormat { separator: " ".to_owned(), item_suffixes: endings.into() };
        let map = [("user_id", "1"), ("item_id", "2")].map(|(field, column)| (field.to_owned(), column.to_owned()));
        let dialect = CsvDialect { has_header: false, map: map.into(), multi_item, ..CsvDialect::default() };
        let rows = csv("u\tN5-1 N3-0  N7\nv\t\n", &dialect);
        let events: Vec<_> = rows[..2].iter().map(|row| row.record.as_ref().unwrap()).collect();
        assert_eq!((&*events[0].item_id, &*events[0].r#type), ("N5", "click"));
        assert_eq!((&*events[1].item_id, &*events[1].r#type), ("N3", "impression"));
        assert!(reason(&rows[2]).1.contains("\"N7\" has none of the endings -1, -0"), "{:?}", rows[2]);
        assert_eq!((reason(&rows[3]).0, rows.len()), (2, 4));
    }
}

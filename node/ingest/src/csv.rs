//! Parsing options for delimited files, and the source of events in such files.

use crate::column_formats::ColumnFormats;
use crate::columns::{self, ColumnMapping, EVENT_FIELDS, FieldColumn};
use crate::consent_columns::EventConsentColumns;
use crate::currency_column::{CurrencyColumn, set_currency};
use crate::error::{IngestError, Result};
use crate::event_cells::{Cell, OUTCOME, VALUE, read_event};
use crate::events::{EventDefaults, EventFileContext};
use crate::file::InputFile;
use crate::item_lists::{CSV_EVENT_FIELDS, HISTORY_FIELD, IMPRESSIONS_FIELD, ItemListReader};
use crate::multi_item::{CellEvents, MultiItemFormat};
use crate::numbers::NumberFormat;
use crate::outcome::apply_outcome;
use crate::records::{self, DelimitedReader, QuoteStyle, TableStart};
use crate::row::{ImportSource, RejectReason, SourceRow};
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::Event;

/// An event has no long texts, and a low limit keeps two stray quotes from taking many rows with them.
const MAX_EVENT_LINES: usize = 200;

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
        // The rows that follow the header in a later chunk must not change where that is.
        let TableStart { delimiter, title_lines } = match &input.upload_formats {
            Some(formats) if formats.is_inspected => {
                TableStart { delimiter: self.delimiter.clone(), title_lines: formats.settled.lock().title_lines }
            }
            _ => TableStart::find(&mut lines, &self.delimiter, self.quotes),
        };
        let title_lines = self.has_header.then_some(title_lines);
        Ok(DelimitedReader::new(lines, &delimiter, self.quotes).with_header(title_lines, input.partition()))
    }
}

/// Reads events from a delimited file.
pub struct CsvEventSource {
    file: EventFileContext,
    records: DelimitedReader,
    columns: ColumnMapping,
    /// The column of each of the [`EVENT_FIELDS`].
    event_columns: Box<[FieldColumn; EVENT_FIELDS.len()]>,
    has_item_lists: bool,
    number_format: NumberFormat,
    format_notes: Vec<String>,
    /// The names and indexes of the columns that are kept as context.
    context_columns: Vec<(String, usize)>,
    consent_columns: EventConsentColumns,
    currency_column: CurrencyColumn,
    multi_item: MultiItemFormat,
    /// Whether the value column holds ratings.
    has_ratings: bool,
    /// Whether the value column was recognized as saying how much the user has consumed.
    has_consumption: bool,
    /// The index of the column by which values are divided, so that they become shares of their items.
    item_length_column: Option<usize>,
    /// The events of the current record that have not been returned yet.
    pending: Box<CellEvents>,
    item_lists: Box<ItemListReader>,
    /// The events of the current record's impressions and history, which follow those in `pending`.
    pending_list_events: std::vec::IntoIter<Event>,
    /// The line on which the current record starts.
    line: u64,
}

impl CsvEventSource {
    /// Opens the file and maps its columns. Events with a rating get the type `rating`, unless a column or the defaults
    /// give another type.
    ///
    /// # Errors
    /// The file cannot be read, or lacks a column for the user, the item, or a mapped or context field.
    pub fn open(input: InputFile, dialect: &CsvDialect, mut defaults: EventDefaults) -> Result<CsvEventSource> {
        let item_lists = Box::new(ItemListReader::open(&input, dialect, &defaults)?);
        let mut records = dialect.open_records(&input)?.with_max_record_lines(MAX_EVENT_LINES);
        let header = if dialect.has_header { records::read_header(&mut records, input.name())? } else { Vec::new() };
        let required = ["user_id", "item_id"];
        let columns = ColumnMapping::from_header(input.name(), &header, &CSV_EVENT_FIELDS, &required, &dialect.map)?;

        let unmapped = columns.unmapped_columns();
        let mut context_columns = Vec::new();
        for name in &columns::rejoin_names(&dialect.context_columns, columns.header()) {
            let Some(column) = unmapped.iter().find(|(column, _)| column == columns::strip_type_suffix(name)) else {
                let message = format!("--context {name}: {} has no unmapped column {name:?}", input.name());
                return Err(IngestError::invalid_options(message));
            };
            context_columns.push(column.clone());
        }

        let is_value_mapped = dialect.map.iter().any(|(field, _)| field == "value");
        let value_column = columns.mapped_fields().into_iter().find(|(field, _)| *field == "value");
        let has_ratings = value_column.is_some_and(|(_, column)| columns::is_rating_column(&column, is_value_mapped));
        let formats = ColumnFormats::new(&input, dialect, UploadFormat::Csv);
        formats.check_ids(&columns)?;
        defaults.timestamp_parser = formats.field_times(&columns, "timestamp", &defaults.timestamp_parser)?;
        let file = EventFileContext::new(input, defaults);
        records.report_to(&file.warnings);
        Ok(CsvEventSource {
            event_columns: Box::new(EVENT_FIELDS.map(|(field, _)| columns.column(field))),
            has_item_lists: columns.has_field(IMPRESSIONS_FIELD) || columns.has_field(HISTORY_FIELD),
            number_format: formats.field_numbers(&columns, "value")?,
            format_notes: formats.notes(),
            consent_columns: EventConsentColumns::find(&columns),
            currency_column: CurrencyColumn::find(&columns),
            has_consumption: !is_value_mapped
                && columns.column_name("value").is_some_and(columns::is_consumption_column),
            item_length_column: columns.item_length_column().filter(|_| !is_value_mapped),
            file,
            records,
            columns,
            context_columns,
            multi_item: dialect.multi_item.clone(),
            has_ratings,
            pending: Box::default(),
            item_lists,
            pending_list_events: Vec::new().into_iter(),
            line: 0,
        })
    }

    /// Parses a record, and queues its events for the following calls of `next_row`.
    fn queue_events(&mut self, fields: &[String]) -> Result<(), RejectReason> {
        let row_event = self.parse_event(fields)?;
        if self.has_item_lists {
            let list_events = self.item_lists.read_events(&row_event, &self.columns, fields, &self.file)?;
            self.pending_list_events = list_events.into_iter();
        }
        *self.pending = self.multi_item.split_event(row_event)?;
        Ok(())
    }

    fn parse_event(&self, fields: &[String]) -> Result<Event, RejectReason> {
        self.columns.check_field_count(fields)?;
        self.consent_columns.check(fields)?;
        let mut cells = self.event_columns.map(|column| Cell::Text(column.cell(fields).unwrap_or_default()));
        if self.has_consumption && cells[VALUE].number(self.number_format).is_err() {
            self.file.warnings.record("the amount consumed is not a number, so the event has no value");
            cells[VALUE] = Cell::Absent;
        }
        let mut event = read_event(&mut cells, self.number_format, &self.file.defaults.timestamp_parser)?;
        if let (Some(time_spent), Some(column)) = (event.value, self.item_length_column) {
            let length = self.number_format.parse::<f32>(fields[column].trim()).ok().filter(|length| *length > 0.0);
            if length.is_none() {
                self.file.warnings.record("the item's length is not a positive number, so the event has no value");
            }
            event.value = length.map(|length| time_spent / length);
        }
        for (name, index) in &self.context_columns {
            let text = fields.get(*index).map_or("", |text| text.trim());
            if !text.is_empty() {
                event.context.insert(name.clone(), text.to_owned());
            }
        }
        set_currency(&mut event, self.currency_column.read(fields));
        if self.event_columns[OUTCOME].exists() {
            let cell = self.event_columns[OUTCOME].cell(fields).unwrap_or_default();
            apply_outcome(&mut event, self.columns.column_name("outcome").unwrap_or_default(), cell)?;
        }
        Ok(event)
    }

    /// An amount consumed is no part of a derived id, so that a file with higher counts adds no second event.
    fn complete_event(&self, event: &mut Event) -> Result<(), RejectReason> {
        let consumed = event.value.take_if(|value| self.has_consumption && value.is_finite());
        self.file.complete_event(event, self.has_ratings)?;
        event.value = event.value.or(consumed);
        Ok(())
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
        notes.extend(self.format_notes.iter().map(|note| format!("{name}: {note}")));
        if !self.columns.has_field("timestamp") {
            notes.push(self.file.missing_time_note());
        }
        let has_event_types = self.columns.has_field("type")
            || self.has_ratings
            || self.multi_item.has_types()
            || !self.file.defaults.event_type.is_empty();
        if !has_event_types {
            notes.push(self.file.missing_type_note());
        }
        let mut unused = Vec::new();
        for (column, index) in self.columns.unmapped_columns() {
            let is_context = self.context_columns.iter().any(|(context_column, _)| *context_column == column);
            if Some(index) == self.item_length_column {
                notes.push(format!("{name}: each value is divided by {column}, which must have the same unit"));
            } else if !is_context && !self.currency_column.is_at(index) {
                unused.push(column);
            }
        }
        if !unused.is_empty() {
            notes.push(format!("{name}: not used: {}; --context keeps columns with their events", unused.join(", ")));
        }
        notes
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn has_more_rows_in_line(&self) -> bool {
        !self.pending_list_events.as_slice().is_empty()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        loop {
            if let Some(record) = self.pending.next(&self.multi_item) {
                let record = record.and_then(|mut event| self.complete_event(&mut event).map(|()| event));
                return Ok(Some(SourceRow { line: self.line, record }));
            }
            if let Some(event) = self.pending_list_events.next() {
                return Ok(Some(SourceRow { line: self.line, record: Ok(event) }));
            }
            let record = self.records.next_record().map_err(|error| self.file.read_error(&error))?;
            let Some(SourceRow { line, record }) = record else { return Ok(None) };
            self.line = line;
            let fields = match record {
                Ok(fields) => fields,
                Err(reason) => return Ok(Some(SourceRow { line, record: Err(reason) })),
            };
            // A record with one event needs no queue.
            if !self.has_item_lists && self.multi_item.is_plain() {
                let mut row = SourceRow { line, record: self.parse_event(&fields) };
                row.update(|event| self.complete_event(event));
                self.records.recycle(fields);
                return Ok(Some(row));
            }
            let queued = self.queue_events(&fields);
            self.records.recycle(fields);
            if let Err(reason) = queued {
                return Ok(Some(SourceRow { line, record: Err(reason) }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{DEFAULT_TIMESTAMP_MS, event_defaults, owned_pairs, read_rows, rejection, temp_input};
    use std::collections::BTreeMap;

    fn read_csv(text: &str, dialect: &CsvDialect) -> Vec<SourceRow<Event>> {
        let (_dir, input) = temp_input(text);
        read_rows(&mut CsvEventSource::open(input, dialect, event_defaults()).unwrap())
    }

    /// Returns the ids of the events that were not rejected.
    fn event_ids(text: &str) -> Vec<String> {
        let rows = read_csv(text, &CsvDialect::default());
        rows.into_iter().filter_map(|row| row.record.ok()).map(|event| event.event_id).collect()
    }

    /// Returns the plan notes, one on each line and without the file name.
    fn plan_text(text: &str, dialect: &CsvDialect) -> String {
        let (_dir, input) = temp_input(text);
        let name_prefix = format!("{}: ", input.name());
        let source = CsvEventSource::open(input, dialect, event_defaults()).unwrap();
        source.plan_notes().join("\n").replace(&name_prefix, "")
    }

    #[test]
    fn a_rating_file_becomes_events_of_type_rating() {
        let rows = read_csv("userId,movieId,rating,timestamp\r\n1,31,2.5,964982703\r\n", &CsvDialect::default());
        let event = rows[0].record.as_ref().unwrap();
        assert_eq!(event.user_id, "1");
        assert_eq!(event.item_id, "31");
        assert_eq!(event.r#type, "rating");
        assert_eq!(event.value, Some(2.5));
        assert_eq!(event.timestamp_ms, Some(964_982_703_000));
    }

    #[test]
    fn every_bad_line_is_reported_and_affects_no_other() {
        let line_with_long_id = format!("u,{},1,5", "x".repeat(257));
        let bad_lines = [
            (",i,1,5", "user_id: "),
            ("u,,1,5", "item_id: "),
            (line_with_long_id.as_str(), "item_id: item id has 257"),
            ("u,i,NaN,5", "value: "),
            ("u,i,many,5", "value: \"many\""),
            ("u,i,1,later", "timestamp: \"later\""),
            ("u,i,1,-5", "timestamp: timestamp is before 1970"),
            ("u,i,1,2000086400001", "timestamp: timestamp is more than a day in the future"),
            ("u,i,1", "3 fields where the header has 4"),
        ];
        // The bad lines start at line 3. They are followed by a blank line and a good line without a time.
        let bad_text = bad_lines.map(|(line, _)| line).join("\n");
        let text = format!("\u{feff}user,item,value,ts\nu,i,1,5\n{bad_text}\n\nu,i,,\n");

        let rows = read_csv(&text, &CsvDialect::default());
        assert_eq!(rows.len(), 11);
        assert!(rows[0].record.is_ok());
        for (index, (_, reason_start)) in bad_lines.into_iter().enumerate() {
            let row = &rows[index + 1];
            assert_eq!(row.line, index as u64 + 3);
            assert!(rejection(row).starts_with(reason_start), "{row:?}");
        }
        let last = rows.last().unwrap();
        assert_eq!(last.line, 13);
        assert_eq!(last.record.as_ref().unwrap().timestamp_ms, Some(DEFAULT_TIMESTAMP_MS));
    }

    #[test]
    fn an_id_that_looks_like_a_float_is_kept_with_a_warning() {
        let (_dir, input) = temp_input("user_id,item_id\n101.0,v1.0\n");
        let mut source = CsvEventSource::open(input, &CsvDialect::default(), event_defaults()).unwrap();
        let rows = read_rows(&mut source);
        assert_eq!(rows[0].record.as_ref().unwrap().user_id, "101.0");
        let warnings: Vec<String> = source.warnings().counts().into_keys().collect();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("user_id ends in .0"), "{warnings:?}");
    }

    #[test]
    fn a_dialect_maps_columns_and_keeps_context() {
        let dialect = CsvDialect {
            delimiter: "\t".to_owned(),
            map: owned_pairs(&[("user_id", "who")]),
            context_columns: vec!["weather".to_owned()],
            ..CsvDialect::default()
        };
        let rows = read_csv("who\titem\tweather\tcity\nu\ti\tsunny\tBonn\n", &dialect);
        let event = rows[0].record.as_ref().unwrap();
        assert_eq!(event.user_id, "u");
        assert_eq!(event.context, BTreeMap::from([("undated".into(), "1".into()), ("weather".into(), "sunny".into())]));
    }

    #[test]
    fn a_file_without_a_header_is_mapped_by_column_numbers() {
        let map = owned_pairs(&[("user_id", "2"), ("item_id", "1")]);
        let rows = read_csv("i,u\n", &CsvDialect { has_header: false, map, ..CsvDialect::default() });
        assert_eq!(rows[0].record.as_ref().unwrap().user_id, "u");
    }

    #[test]
    fn a_line_keeps_its_id_when_its_file_is_corrected_or_grows() {
        let original = event_ids("user_id,item_id,timestamp\na,x,2026-01-01\na,y,not yet\na,z,2026-01-02\n");
        let corrected =
            event_ids("user_id,item_id,timestamp\na,w,2026-01-04\na,x,2026-01-01\na,y,2026-01-03\na,z,2026-01-02\n");
        assert_eq!(original.len(), 2);
        assert_eq!(corrected.len(), 4);
        assert_eq!(original[0], corrected[1]);
        assert_eq!(original[1], corrected[3]);
    }

    #[test]
    fn a_corrected_rating_has_the_id_of_the_rating_that_it_replaces() {
        let ratings = event_ids("user_id,item_id,stars,timestamp\na,x,1,2026-01-01\na,x,5,2026-01-01\n");
        assert_eq!(ratings[0], ratings[1]);
        let interactions = event_ids("user_id,item_id,timestamp\na,x,2026-01-01\n");
        assert_ne!(ratings[0], interactions[0], "events of different types must have different ids");
    }

    #[test]
    fn an_unmapped_column_does_not_affect_the_id() {
        let ids = event_ids("user_id,item_id,price,timestamp\na,x,1,2026-01-01\na,x,5,2026-01-01\n");
        assert_eq!(ids[0], ids[1]);
    }

    #[test]
    fn plan_notes_describe_the_column_mapping() {
        let text = "event_time,event_type,product_id,price,user_id\n2021-03-04 08:30:00 UTC,view,lamp,35.50,t1\n";
        let notes = plan_text(text, &CsvDialect::default());
        let expected =
            "timestamp is event_time, type is event_type, item_id is product_id, user_id is user_id\nnot used: price";
        assert!(notes.starts_with(expected), "{notes}");
    }

    #[test]
    fn plan_notes_say_which_time_events_without_one_get() {
        let dialect = CsvDialect { map: owned_pairs(&[("value", "Book-Rating")]), ..CsvDialect::default() };
        let notes = plan_text("User-ID;ISBN;Book-Rating\nr1;novel;1\n", &dialect);
        assert!(notes.contains("every event gets the time"), "{notes}");
    }

    #[test]
    fn the_unrated_value_yields_an_interaction_instead_of_a_rating() {
        let (_dir, input) = temp_input("User-ID;ISBN;Book-Rating\n1;a;0\n1;b;8\n1;c;\n");
        let defaults = EventDefaults { unrated: Some(0.0), ..event_defaults() };
        let rows = read_rows(&mut CsvEventSource::open(input, &CsvDialect::default(), defaults).unwrap());
        let events: Vec<Event> = rows.into_iter().map(|row| row.record.unwrap()).collect();
        let types: Vec<&str> = events.iter().map(|event| event.r#type.as_str()).collect();
        assert_eq!(types, ["interaction", "rating", "interaction"]);
        let values: Vec<Option<f32>> = events.iter().map(|event| event.value).collect();
        assert_eq!(values, [None, Some(8.0), None]);
    }

    #[test]
    fn a_cell_with_several_items_yields_one_event_each() {
        let item_suffixes = owned_pairs(&[("-1", "click"), ("-0", "impression")]);
        let dialect = CsvDialect {
            has_header: false,
            map: owned_pairs(&[("user_id", "1"), ("item_id", "2")]),
            multi_item: MultiItemFormat { separator: " ".to_owned(), item_suffixes },
            ..CsvDialect::default()
        };
        let rows = read_csv("u\tN5-1 N3-0  N7\nv\t\n", &dialect);
        assert_eq!(rows.len(), 4);

        let click = rows[0].record.as_ref().unwrap();
        assert_eq!(click.item_id, "N5");
        assert_eq!(click.r#type, "click");
        let impression = rows[1].record.as_ref().unwrap();
        assert_eq!(impression.item_id, "N3");
        assert_eq!(impression.r#type, "impression");
        assert!(rejection(&rows[2]).contains("\"N7\" has none of the endings -1, -0"), "{:?}", rows[2]);
        assert_eq!(rows[3].line, 2);
        assert!(rows[3].record.is_err(), "an empty cell must be rejected");
    }
}

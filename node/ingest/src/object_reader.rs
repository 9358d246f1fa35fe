//! Reads a file of JSON lines or a Parquet file as a sequence of JSON objects.

use crate::change_records::is_change_record;
use crate::error::{IngestError, Result};
use crate::event_keys::{EventKeys, EventRecord};
use crate::file::InputFile;
use crate::json::{self, JsonObject};
use crate::lines::LineReader;
use crate::parquet::ParquetRows;
use crate::plausibility::shell_quote;
use crate::row::{RejectReason, SourceRow};
use crate::sql_names::table_name;
use std::io::Read;

/// The number of bytes from which a JSON document is recognized.
const HEAD_BYTES: u64 = 256;

/// The objects of one file, each with the file's partition columns added.
pub struct ObjectReader {
    input: InputFile,
    format: ObjectFormat,
    /// Set after a change record. The dump of a topic has the line `null` for the tombstone that follows a deletion.
    may_have_tombstone: bool,
}

enum ObjectFormat {
    JsonLines(LineReader),
    Parquet(ParquetRows),
}

impl ObjectReader {
    /// Starts at the beginning of the file.
    ///
    /// # Errors
    /// The file cannot be opened, or is a Parquet file that is corrupt or not supported.
    pub fn open(input: &InputFile) -> Result<ObjectReader> {
        let format = if input.is_parquet() {
            ObjectFormat::Parquet(ParquetRows::open(input)?)
        } else {
            ObjectFormat::JsonLines(input.lines()?)
        };
        Ok(ObjectReader { input: input.clone(), format, may_have_tombstone: false })
    }

    /// Returns the next object with its line or row number. Blank lines are skipped.
    ///
    /// # Errors
    /// The rest of the file cannot be read.
    pub fn next_object(&mut self) -> Result<Option<SourceRow<JsonObject>>> {
        let mut row = match &mut self.format {
            ObjectFormat::JsonLines(lines) => {
                next_json_line(lines, self.may_have_tombstone, &self.input, |text| json::parse_object(text.as_bytes()))?
            }
            ObjectFormat::Parquet(rows) => rows.next_row()?,
        };
        if let Some(SourceRow { record: Ok(object), .. }) = &mut row {
            self.complete(object);
        }
        Ok(row)
    }

    /// Like [`ObjectReader::next_object`], but skips the keys that no event needs. Every call of a reader must then be
    /// this one.
    pub(crate) fn next_event_record(&mut self, keys: &mut EventKeys) -> Result<Option<SourceRow<EventRecord>>> {
        let mut row = match &mut self.format {
            ObjectFormat::JsonLines(lines) => {
                next_json_line(lines, self.may_have_tombstone, &self.input, |text| match keys.parse_line(text) {
                    Some(values) => Ok(EventRecord::Values(values)),
                    None => json::parse_object(text.as_bytes()).map(EventRecord::Whole),
                })?
            }
            ObjectFormat::Parquet(rows) => rows.next_event_record(keys)?,
        };
        if let Some(SourceRow { record: Ok(EventRecord::Whole(object)), .. }) = &mut row {
            self.complete(object);
        }
        Ok(row)
    }

    fn complete(&mut self, object: &mut JsonObject) {
        self.may_have_tombstone = is_change_record(object);
        for column in self.input.partition() {
            object.entry(&column.name).or_insert_with(|| column.value.clone().into());
        }
    }
}

/// Fails for a JSON list of objects and for indented objects, whose lines would otherwise be rejected one by one.
pub(crate) fn reject_json_document(input: &InputFile) -> Result<()> {
    if input.is_parquet() {
        return Ok(());
    }
    let mut head = Vec::new();
    // The reader of the rows reports a failure, after the rows that precede it.
    let _ = input.lines()?.into_text().take(HEAD_BYTES).read_to_end(&mut head);
    let text = String::from_utf8_lossy(&head);
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let rest = text.get(1..).unwrap_or_default();
    let (content, filter) = if text.starts_with('[') && rest.trim_start().starts_with('{') {
        ("one JSON list", ".[]")
    } else if text.starts_with('{') && rest.starts_with(['\r', '\n']) && rest.trim_start().starts_with('"') {
        ("indented JSON", ".")
    } else {
        return Ok(());
    };
    // No table's name has a dot, so the output cannot overwrite the input.
    let output = format!("{}.lines.jsonl", table_name(input.path()));
    let message = format!("{} is {content}, but an import needs one object on each line", input.name());
    Err(IngestError::unreadable(message).with_hint(format!(
        "convert the plain file and import the result; for a list under a key, the filter is '.KEY[]'\n       \
         jq -c '{filter}' < {} > {}",
        shell_quote(input.name()),
        shell_quote(&output)
    )))
}

fn next_json_line<T>(
    lines: &mut LineReader,
    may_have_tombstone: bool,
    input: &InputFile,
    parse: impl FnOnce(&str) -> Result<T, RejectReason>,
) -> Result<Option<SourceRow<T>>> {
    while let Some(line) = lines.next_line().map_err(|error| IngestError::read_failed(input.name(), &error))? {
        let is_tombstone = may_have_tombstone && line.bytes.trim_ascii() == b"null";
        if !line.is_blank() && !is_tombstone {
            let row = SourceRow { line: line.number, record: line.text().and_then(parse) };
            lines.recycle(line);
            return Ok(Some(row));
        }
    }
    Ok(None)
}

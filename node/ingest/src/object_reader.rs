//! Reads a file of JSON lines or a Parquet file as a sequence of JSON objects.

use crate::change_records::is_change_record;
use crate::error::{IngestError, Result};
use crate::event_keys::EventKeys;
use crate::file::InputFile;
use crate::json::{self, JsonObject};
use crate::lines::LineReader;
use crate::parquet::ParquetRows;
use crate::plausibility::shell_quote;
use crate::row::{RejectReason, SourceRow};
use crate::sql_names::table_name;

/// The number of bytes from which a JSON document is recognized.
const HEAD_BYTES: u64 = 256;

/// A record as an object or the reason why it is rejected, or `None` if [`EventKeys`] holds its values.
pub(crate) type WholeRecord = Option<Result<JsonObject, RejectReason>>;

/// The objects of one file, each with the file's partition columns added.
pub struct ObjectReader {
    input: InputFile,
    format: ObjectFormat,
    whole: WholeRecord,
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
        Ok(ObjectReader { input: input.clone(), format, whole: None, may_have_tombstone: false })
    }

    /// Returns the next object with its line or row number. Blank lines are skipped.
    ///
    /// # Errors
    /// The rest of the file cannot be read.
    pub fn next_object(&mut self) -> Result<Option<SourceRow<JsonObject>>> {
        let line = self.advance(None)?;
        Ok(line.zip(self.take_whole()).map(|(line, record)| SourceRow { line, record }))
    }

    /// Moves to the next record, and returns its line or row number. Its values go to `keys`, without those that no
    /// event needs, or else it waits for [`ObjectReader::take_whole`]. Either every call has `keys`, or none has.
    pub(crate) fn advance(&mut self, keys: Option<&mut EventKeys>) -> Result<Option<u64>> {
        match &mut self.format {
            ObjectFormat::JsonLines(lines) => next_json_line(lines, self.may_have_tombstone, keys, &mut self.whole)
                .map_err(|error| IngestError::read_failed(self.input.name(), &error)),
            ObjectFormat::Parquet(rows) => rows.advance(keys, &mut self.whole),
        }
    }

    /// Returns the record to which the reader has moved. It must be called before the reader moves on.
    pub(crate) fn take_whole(&mut self) -> WholeRecord {
        if let Ok(object) = self.whole.as_mut()? {
            self.may_have_tombstone = is_change_record(object);
            for column in self.input.partition() {
                object.entry(&column.name).or_insert_with(|| column.value.clone().into());
            }
        }
        self.whole.take()
    }
}

/// Fails for a JSON list of objects and for indented objects, whose lines would otherwise be rejected one by one.
pub(crate) fn reject_json_document(input: &InputFile) -> Result<()> {
    if input.is_parquet() {
        return Ok(());
    }
    let text = input.read_head(HEAD_BYTES)?;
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

fn next_json_line(
    lines: &mut LineReader,
    may_have_tombstone: bool,
    mut keys: Option<&mut EventKeys>,
    whole: &mut WholeRecord,
) -> std::io::Result<Option<u64>> {
    while let Some(line) = lines.next_line()? {
        let is_tombstone = may_have_tombstone && line.bytes.trim_ascii() == b"null";
        if !line.is_blank() && !is_tombstone {
            match line.text() {
                Ok(text) if keys.as_mut().is_some_and(|keys| keys.parse_line(text)) => {}
                text => *whole = Some(text.and_then(|text| json::parse_object(text.as_bytes()))),
            }
            let number = line.number;
            lines.recycle(line);
            return Ok(Some(number));
        }
    }
    Ok(None)
}

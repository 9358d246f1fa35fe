//! Reads a delimited file, JSON Lines or Parquet as rows of text cells.

use crate::csv::CsvDialect;
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::json::{self, JsonObject};
use crate::object_reader::ObjectReader;
use crate::parquet::unreadable_reason;
use crate::records::{self, DelimitedReader};
use crate::row::SourceRow;
use docent_api::uploads::UploadFormat;
use serde_json::Value;

/// The most keys of JSON objects that become columns, and the longest such key.
const MAX_KEYS: usize = 500;
const MAX_KEY_BYTES: usize = 256;

/// The rows of one file. The top-level keys of JSON objects count as columns.
pub(crate) struct TableReader {
    file_name: String,
    rows: RowFormat,
    /// The names of the columns so far. Without a header, these are their numbers.
    pub(crate) names: Vec<String>,
}

enum RowFormat {
    Delimited(DelimitedReader),
    Objects(Box<ObjectReader>),
}

impl TableReader {
    /// Starts at the first row. `Jsonl` stands for Parquet too.
    pub(crate) fn open(input: &InputFile, dialect: &CsvDialect, format: UploadFormat) -> Result<TableReader> {
        let mut names = Vec::new();
        let rows = match format {
            UploadFormat::Jsonl => RowFormat::Objects(Box::new(ObjectReader::open(input)?)),
            UploadFormat::Csv => {
                let mut records = dialect.open_records(input)?;
                if dialect.has_header {
                    names = records::read_header(&mut records, input.name())?;
                }
                RowFormat::Delimited(records)
            }
        };
        Ok(TableReader { file_name: input.name().to_owned(), rows, names })
    }

    pub(crate) fn next_row(&mut self) -> Result<Option<SourceRow<Vec<String>>>> {
        match &mut self.rows {
            RowFormat::Delimited(records) => {
                let record =
                    records.next_record().map_err(|error| IngestError::read_failed(&self.file_name, &error))?;
                let Some(record) = record else { return Ok(None) };
                if self.names.is_empty()
                    && let Ok(cells) = &record.fields
                {
                    self.names = (1..=cells.len()).map(|number| number.to_string()).collect();
                }
                Ok(Some(SourceRow { line: record.line, record: record.fields }))
            }
            RowFormat::Objects(objects) => {
                let Some(SourceRow { line, record }) = objects.next_object()? else { return Ok(None) };
                Ok(Some(SourceRow { line, record: record.map(|object| self.object_cells(object)) }))
            }
        }
    }

    /// Returns a cell for each known column, and adds a column for each new key.
    fn object_cells(&mut self, mut object: JsonObject) -> Vec<String> {
        let mut cells: Vec<String> =
            self.names.iter().map(|name| object.remove(name).map(cell_text).unwrap_or_default()).collect();
        for (key, value) in object {
            if self.names.len() < MAX_KEYS && key.len() <= MAX_KEY_BYTES {
                self.names.push(key);
                cells.push(cell_text(value));
            }
        }
        cells
    }
}

fn cell_text(value: Value) -> String {
    if unreadable_reason(&value).is_some() {
        return String::new();
    }
    match value {
        Value::Null => String::new(),
        Value::String(text) => text,
        Value::Number(number) => json::integer_digits(&number).unwrap_or_else(|_| number.to_string()),
        other => other.to_string(),
    }
}

/// Returns true for an empty cell, and for what databases, R and pandas write instead of one.
pub(crate) fn is_missing(cell: &str) -> bool {
    matches!(cell, "" | "NULL" | "null" | "\\N" | "NA" | "N/A" | "NaN" | "nan" | "NaT" | "None")
}

/// Keeps only the letters, the digits and `#`, in lower case, so that `Email (Billing)` equals `email_billing`.
pub(crate) fn simplify(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric() || *c == '#').flat_map(char::to_lowercase).collect()
}

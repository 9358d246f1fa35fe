//! Reads a delimited file, JSON Lines or Parquet as rows of text cells.

use crate::change_records::{self, is_change_record};
use crate::csv::CsvDialect;
use crate::error::{IngestError, Result};
use crate::file::{InputFile, PartitionColumn};
use crate::json::{self, JsonObject};
use crate::object_mapper::ObjectMapper;
use crate::object_reader::ObjectReader;
use crate::parquet::unreadable_reason;
use crate::records::{self, DelimitedReader};
use crate::row::{RejectReason, SourceRow};
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use serde_json::Value;
use std::collections::BTreeSet;

/// The most keys of JSON objects that become columns, and the longest such key.
const MAX_KEYS: usize = 500;
const MAX_KEY_BYTES: usize = 256;

/// The rows of one file. The top-level keys of JSON objects count as columns.
pub struct TableReader {
    file_name: String,
    rows: RowFormat,
    /// The names of the columns so far. Without a header, these are their numbers.
    pub names: Vec<String>,
    partition: Vec<PartitionColumn>,
    /// If set, the columns of a change record are those of its row, and the keys of its envelope that this maps.
    pub(crate) change_mapper: Option<ObjectMapper>,
    /// The rest of the latest change record that was read in that way.
    pub(crate) change: Option<RowChange>,
    /// Whether any row so far was a change record.
    has_change_records: bool,
}

/// What a change record says besides its row.
pub(crate) struct RowChange {
    pub(crate) is_deleted: bool,
    /// In milliseconds since 1970.
    pub(crate) changed_ms: Option<i64>,
    /// The row before an update.
    pub(crate) former_cells: Option<Vec<String>>,
}

/// How much of a file's start is read to decide what its columns mean. The rows must fit into the first chunk of an
/// upload, so that the console and the command line decide alike.
#[derive(Clone, Copy)]
pub(crate) struct SampleLimits {
    pub(crate) max_rows: usize,
    max_bytes: usize,
}

/// The rows from which columns are assigned to fields.
pub(crate) const SHORT_SAMPLE: SampleLimits = SampleLimits { max_rows: 200, max_bytes: 1 << 20 };
/// The rows for decisions that need more evidence, such as the separators of a column's numbers.
pub(crate) const LONG_SAMPLE: SampleLimits = SampleLimits { max_rows: 10_000, max_bytes: 4 << 20 };

/// The first rows of a file, with their lines.
#[derive(Default)]
pub(crate) struct SampledRows {
    pub(crate) names: Vec<String>,
    pub(crate) rows: Vec<(u64, Vec<String>)>,
    /// Empty for JSON objects.
    pub(crate) delimiter: String,
    /// The columns with numbers of a workbook such as 1.299, whose point is known to mark decimals.
    pub(crate) typed_columns: BTreeSet<usize>,
    /// Whether the file has further rows.
    pub(crate) is_partial: bool,
    pub(crate) has_change_records: bool,
}

enum RowFormat {
    Delimited(Box<DelimitedReader>),
    Objects(Box<ObjectReader>),
}

impl TableReader {
    /// Starts at the first row. `Jsonl` stands for Parquet too.
    pub fn open(input: &InputFile, dialect: &CsvDialect, format: UploadFormat) -> Result<TableReader> {
        let mut names = Vec::new();
        let rows = match format {
            UploadFormat::Jsonl => RowFormat::Objects(Box::new(ObjectReader::open(input)?)),
            UploadFormat::Csv => {
                let mut records = dialect.open_records(input)?;
                if dialect.has_header {
                    names = records::read_header(&mut records, input.name())?;
                }
                RowFormat::Delimited(Box::new(records))
            }
        };
        Ok(TableReader {
            file_name: input.name().to_owned(),
            rows,
            names,
            partition: input.partition().to_vec(),
            change_mapper: None,
            change: None,
            has_change_records: false,
        })
    }

    /// Makes the reader count the rows of totals and the notes that it leaves out in `warnings`.
    pub fn report_to(&mut self, warnings: &ImportWarnings) {
        if let RowFormat::Delimited(records) = &mut self.rows {
            records.report_to(warnings);
        }
    }

    /// Returns the cells of the next row, or the reason why its line is rejected.
    pub fn next_row(&mut self) -> Result<Option<SourceRow<Vec<String>>>> {
        match &mut self.rows {
            RowFormat::Delimited(records) => {
                let row = records.next_record().map_err(|error| IngestError::read_failed(&self.file_name, &error))?;
                if self.names.is_empty()
                    && let Some(SourceRow { record: Ok(cells), .. }) = &row
                {
                    self.names = (1..=cells.len()).map(|number| number.to_string()).collect();
                }
                Ok(row)
            }
            RowFormat::Objects(objects) => {
                let Some(SourceRow { line, record }) = objects.next_object()? else { return Ok(None) };
                Ok(Some(SourceRow { line, record: record.and_then(|object| self.record_cells(object)) }))
            }
        }
    }

    /// Reads the first rows. Failures and bad rows are left for the import to report.
    pub(crate) fn read_sample(mut self, limits: SampleLimits) -> SampledRows {
        let mut sample = SampledRows { is_partial: true, ..SampledRows::default() };
        let mut bytes = 0;
        for _ in 0..limits.max_rows {
            let Ok(Some(row)) = self.next_row() else {
                sample.is_partial = false;
                break;
            };
            let Ok(cells) = row.record else { continue };
            bytes += cells.iter().map(|cell| size_of::<String>() + cell.len()).sum::<usize>();
            sample.rows.push((row.line, cells));
            if bytes >= limits.max_bytes {
                break;
            }
        }
        if let RowFormat::Delimited(records) = self.rows {
            sample.delimiter = records.delimiter;
            sample.typed_columns = records.typed_columns;
        }
        SampledRows { names: self.names, has_change_records: self.has_change_records, ..sample }
    }

    fn record_cells(&mut self, object: JsonObject) -> Result<Vec<String>, RejectReason> {
        let is_change = is_change_record(&object);
        self.has_change_records |= is_change;
        let Some(mapper) = self.change_mapper.as_ref().filter(|_| is_change) else {
            return Ok(self.object_cells(object));
        };
        let change_records::ChangedRow { mut row, is_deleted, .. } = change_records::read_row(&object, mapper)?;
        for column in &self.partition {
            row.entry(&column.name).or_insert_with(|| column.value.clone().into());
        }
        let former_row = if is_deleted { None } else { change_records::read_former_row(&object, &row) };
        let former_cells = former_row.map(|row| self.object_cells(row));
        self.change = Some(RowChange { is_deleted, changed_ms: change_records::read_time(&object), former_cells });
        Ok(self.object_cells(row))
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
pub fn is_missing(cell: &str) -> bool {
    matches!(cell, "" | "NULL" | "null" | "\\N" | "NA" | "N/A" | "NaN" | "nan" | "NaT" | "None")
}

/// Returns a cell without its padding. Exports write a code as the formula `="007"`, so that a spreadsheet keeps its zeros.
pub(crate) fn cell_content(cell: &str) -> &str {
    let is_bare = matches!(cell.as_bytes(), [b'0'..=b'9' | b'A'..=b'z', .., b'!'..=b'~']);
    if is_bare {
        return cell;
    }
    let text = cell.trim();
    text.strip_prefix("=\"").and_then(|rest| rest.strip_suffix('"')).unwrap_or(text)
}

/// Returns true for what a spreadsheet shows in place of a formula's result, such as `#N/A` or `#DIV/0!`.
pub(crate) fn is_formula_error(cell: &str) -> bool {
    let Some(name) = cell.strip_prefix('#') else { return false };
    let is_error_name =
        |name: &str| name.len() > 2 && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'/' | b'0'));
    name == "N/A" || name.strip_suffix(['!', '?']).is_some_and(is_error_name)
}

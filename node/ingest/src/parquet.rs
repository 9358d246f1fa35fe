//! Reads the rows of Parquet files as JSON objects, so that columns are mapped exactly like JSON keys. The
//! tables of an export are written by [`writer`].
//!
//! The library decodes pages and columns. Its row reader is not used: it drops logical types, panics on some valid
//! columns, and cannot be told how much memory a row may take.

mod assemble;
mod decompress;
mod pages;
#[cfg(test)]
pub(crate) mod tests;
mod values;
pub mod writer;

use crate::error::{IngestError, Result};
use crate::event_keys::EventKeys;
use crate::file::InputFile;
use crate::object_reader::WholeRecord;
use crate::row::RejectReason;
use crate::time::{TimestampParser, TimestampUnit};
use assemble::{ColumnCursor, MAX_ROW_BYTES, RowShape};
use pages::{BoundedFile, PageLimits, PageMemory};
use parquet::basic::{Compression, Type as PhysicalType};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use parquet::schema::types::Type;
use serde_json::Value;
use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use values::ValueKind;

pub(crate) use values::unreadable_reason;

/// A top-level column of short values is decoded this many rows at a time. Their pages stay in memory meanwhile.
const BATCH_ROWS: usize = 1_024;
const MAX_BATCHED_VALUE_BYTES: i64 = 1_024;
/// The number of rows after which the progress is reported.
const PROGRESS_ROWS: u64 = 256;

/// The only reason why a row alone cannot be decoded.
struct RowTooLarge;

type RowResult = Result<(), RowTooLarge>;

/// Decodes the rows of a file. [`ParquetRows`] counts them, so that a decoder that ends early is noticed.
trait RowDecoder: Send {
    /// Replaces `values` with those of the next row's top-level columns.
    fn next_row(&mut self, values: &mut Vec<Value>) -> Result<Option<RowResult>, ParquetError>;

    /// Leaves out all but the `kept` columns. It must come before the first row. Returns true if `time_column` has
    /// timestamps, which are then read as milliseconds since 1970 and not as text.
    fn select(&mut self, _kept: &HashSet<&str>, _time_column: Option<&str>) -> Result<bool, ParquetError> {
        Ok(false)
    }
}

/// The rows of one file. The end is reported only after as many rows as the file's footer announces.
pub(crate) struct ParquetRows {
    input: InputFile,
    names: Vec<String>,
    /// Whether only the columns that events need are read.
    is_selective: bool,
    decoder: Box<dyn RowDecoder>,
    rows_read: u64,
    row_count: u64,
}

impl ParquetRows {
    /// Reads the footer, and checks that the schema and the compression are supported.
    pub(crate) fn open(input: &InputFile) -> Result<ParquetRows> {
        ParquetRows::open_with_limits(input, PageLimits::default())
    }

    fn open_with_limits(input: &InputFile, limits: PageLimits) -> Result<ParquetRows> {
        let file = input.open_random_access()?;
        let decoder = catch_panic(|| FileDecoder::open(BoundedFile::new(file, input.size_bytes(), limits)?, limits))
            .map_err(|reason| read_error(input.name(), &reason))?;
        let row_count = u64::try_from(decoder.metadata.file_metadata().num_rows()).unwrap_or(0);
        let (input, names) = (input.clone(), decoder.shape.names());
        Ok(ParquetRows { input, names, is_selective: false, decoder: Box::new(decoder), rows_read: 0, row_count })
    }

    /// Moves to the next row as [`crate::object_reader::ObjectReader::advance`] does; rows are numbered from 1.
    pub(crate) fn advance(&mut self, mut keys: Option<&mut EventKeys>, whole: &mut WholeRecord) -> Result<Option<u64>> {
        if self.rows_read == 0
            && let Some(keys) = &mut keys
        {
            self.select_columns(keys)?;
        }
        let mut all_values = Vec::new();
        let values = keys.filter(|_| self.is_selective).map_or(&mut all_values, |keys| &mut keys.values);
        match self.next_values(values)? {
            None => return Ok(None),
            Some(Ok(())) if self.is_selective => {}
            Some(Ok(())) => *whole = Some(Ok(self.names.iter().cloned().zip(all_values).collect())),
            Some(Err(RowTooLarge)) => {
                let message = format!("the row is larger than {} MiB", MAX_ROW_BYTES >> 20);
                *whole = Some(Err(RejectReason::for_line(message)));
            }
        }
        Ok(Some(self.rows_read))
    }

    /// Keeps the decoder from reading the columns that no event needs.
    fn select_columns(&mut self, keys: &mut EventKeys) -> Result<()> {
        if self.is_selective || !keys.select_columns(&self.names) {
            return Ok(());
        }
        self.is_selective = true;
        let has_milliseconds = catch_panic(|| self.decoder.select(&keys.kept_keys(), keys.key_of("timestamp")));
        if has_milliseconds.map_err(|reason| read_error(self.input.name(), &reason))? {
            keys.mapper.timestamp_parser = TimestampParser { unit: TimestampUnit::Ms, ..TimestampParser::default() };
        }
        Ok(())
    }

    fn next_values(&mut self, values: &mut Vec<Value>) -> Result<Option<RowResult>> {
        let cause = match catch_panic(|| self.decoder.next_row(values)) {
            Ok(Some(record)) => {
                self.rows_read += 1;
                if self.rows_read.is_multiple_of(PROGRESS_ROWS) || self.rows_read == self.row_count {
                    let share = u128::from(self.input.size_bytes()) * u128::from(self.rows_read.min(self.row_count));
                    self.input.set_position((share / u128::from(self.row_count.max(1))) as u64);
                }
                return Ok(Some(record));
            }
            Ok(None) if self.rows_read >= self.row_count => return Ok(None),
            Ok(None) => String::new(),
            Err(reason) => format!(": {reason}"),
        };
        let reason = format!("it ended after {} of {} rows{cause}", self.rows_read, self.row_count);
        Err(read_error(self.input.name(), &reason))
    }
}

fn read_error(name: &str, reason: &str) -> IngestError {
    IngestError::unreadable(format!("{name} cannot be read as a parquet file: {reason}"))
}

/// Runs the Parquet library on untrusted input, and turns its errors and panics into a message. The caller must not use
/// the decoder again after an error.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, ParquetError>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(ParquetError::General(message))) => Err(message),
        Ok(Err(ParquetError::External(cause))) => Err(cause.to_string()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the decoder panicked".to_owned()),
    }
}

/// Reads one row group after the other, holding one page of each column at a time.
struct FileDecoder {
    file: Arc<BoundedFile>,
    metadata: ParquetMetaData,
    shape: RowShape,
    /// The top-level columns that `shape` leaves out.
    skipped_columns: HashSet<String>,
    /// The index of the leaf column whose timestamps are read as milliseconds.
    millisecond_column: Option<usize>,
    limits: PageLimits,
    next_group: usize,
    rows_left_in_group: i64,
    columns: Vec<ColumnCursor>,
    memory: PageMemory,
}

impl FileDecoder {
    fn open(file: BoundedFile, limits: PageLimits) -> Result<FileDecoder, ParquetError> {
        let metadata = ParquetMetaDataReader::new().parse_and_finish(&file)?;
        let mut chunks = metadata.row_groups().iter().flat_map(|group| group.columns());
        if chunks.any(|chunk| chunk.compression() == Compression::LZO) {
            let message = "it is compressed with LZO; write it with snappy, zstd, gzip, LZ4, Brotli or no compression";
            return Err(ParquetError::General(message.to_owned()));
        }
        Ok(FileDecoder {
            file: Arc::new(file),
            shape: RowShape::from_schema(metadata.file_metadata().schema())?,
            skipped_columns: HashSet::new(),
            millisecond_column: None,
            metadata,
            limits,
            next_group: 0,
            rows_left_in_group: 0,
            columns: Vec::new(),
            memory: PageMemory::new(limits),
        })
    }

    fn open_next_group(&mut self) -> Result<(), ParquetError> {
        self.columns.clear();
        self.memory = PageMemory::new(self.limits);
        let group = self.metadata.row_group(self.next_group);
        let row_count = usize::try_from(group.num_rows())?;
        for (index, column) in group.schema_descr().columns().iter().enumerate() {
            if column.path().parts().first().is_some_and(|name| self.skipped_columns.contains(name)) {
                continue;
            }
            let chunk = group.column(index);
            let pages = decompress::open_pages(self.file.clone(), chunk, row_count, self.limits.page_bytes)?;
            let kind = match ValueKind::for_column(column) {
                ValueKind::Timestamp { unit_nanos } if self.millisecond_column == Some(index) => {
                    ValueKind::Milliseconds { units_per_ms: values::MILLISECOND_NANOS / unit_nanos }
                }
                kind => kind,
            };
            let has_short_values = chunk.uncompressed_size() / group.num_rows().max(1) < MAX_BATCHED_VALUE_BYTES;
            let batch_rows = if has_short_values { BATCH_ROWS } else { 1 };
            self.columns.push(ColumnCursor::new(column.clone(), self.memory.meter(pages, column), kind, batch_rows));
        }
        self.rows_left_in_group = group.num_rows();
        self.next_group += 1;
        Ok(())
    }
}

impl RowDecoder for FileDecoder {
    fn next_row(&mut self, values: &mut Vec<Value>) -> Result<Option<RowResult>, ParquetError> {
        while self.rows_left_in_group <= 0 {
            if self.next_group == self.metadata.num_row_groups() {
                return Ok(None);
            }
            self.open_next_group()?;
        }
        self.rows_left_in_group -= 1;
        self.memory.start_row();
        self.shape.read_row(&mut self.columns, values).map(Some)
    }

    fn select(&mut self, kept: &HashSet<&str>, time_column: Option<&str>) -> Result<bool, ParquetError> {
        let schema = self.metadata.file_metadata().schema_descr();
        let all_fields = schema.root_schema().get_fields().iter().cloned();
        let (fields, skipped): (Vec<_>, Vec<_>) = all_fields.partition(|field| kept.contains(field.name()));
        self.skipped_columns = skipped.iter().map(|field| field.name().to_owned()).collect();
        self.shape = RowShape::from_schema(&Type::group_type_builder(schema.name()).with_fields(fields).build()?)?;
        self.millisecond_column = schema.columns().iter().position(|column| {
            matches!(column.path().parts(), [name] if Some(name.as_str()) == time_column)
                && column.physical_type() == PhysicalType::INT64
                && matches!(ValueKind::for_column(column), ValueKind::Timestamp { .. })
        });
        Ok(self.millisecond_column.is_some())
    }
}

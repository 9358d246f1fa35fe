//! Reads the rows of Parquet files as JSON objects, so that columns are mapped exactly like JSON keys.
//!
//! The library decodes pages and columns. Its row reader is not used: it drops logical types, panics on some valid
//! columns, and cannot be told how much memory a row may take.

mod assemble;
mod pages;
#[cfg(test)]
pub(crate) mod tests;
mod values;

use crate::error::{IngestError, Result};
use crate::json::JsonObject;
use crate::row::{RejectReason, SourceRow};
use assemble::{ColumnCursor, RowShape};
use pages::{BoundedFile, PageLimits, PageMemory};
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

pub(crate) use values::unreadable_reason;

/// A row, or the reason why this row alone cannot be imported.
type RowResult = Result<JsonObject, RejectReason>;

/// Decodes the rows of a file. [`ParquetRows`] counts them, so that a decoder that ends early is noticed.
trait RowDecoder: Send {
    fn next_row(&mut self) -> Result<Option<RowResult>, ParquetError>;
}

/// The rows of one file. The end is reported only after as many rows as the file's footer announces.
pub(crate) struct ParquetRows {
    name: String,
    decoder: Box<dyn RowDecoder>,
    rows_read: u64,
    row_count: u64,
}

impl ParquetRows {
    /// Reads the footer, and checks that the schema and the compression are supported.
    pub(crate) fn open(path: &Path) -> Result<ParquetRows> {
        ParquetRows::open_with_limits(path, PageLimits::default())
    }

    fn open_with_limits(path: &Path, limits: PageLimits) -> Result<ParquetRows> {
        let name = path.display().to_string();
        let decoder = catch_panic(|| FileDecoder::open(path, limits)).map_err(|reason| read_error(&name, &reason))?;
        let row_count = u64::try_from(decoder.file.metadata().file_metadata().num_rows()).unwrap_or(0);
        Ok(ParquetRows { name, decoder: Box::new(decoder), rows_read: 0, row_count })
    }

    /// Returns the next row; rows are numbered from 1.
    pub(crate) fn next_row(&mut self) -> Result<Option<SourceRow<JsonObject>>> {
        let cause = match catch_panic(|| self.decoder.next_row()) {
            Ok(Some(record)) => {
                self.rows_read += 1;
                return Ok(Some(SourceRow { line: self.rows_read, record }));
            }
            Ok(None) if self.rows_read >= self.row_count => return Ok(None),
            Ok(None) => String::new(),
            Err(reason) => format!(": {reason}"),
        };
        Err(read_error(&self.name, &format!("it ended after {} of {} rows{cause}", self.rows_read, self.row_count)))
    }

    /// Scales `total` by the share of the rows that have been read.
    pub(crate) fn progress(&self, total: u64) -> u64 {
        let rows_read = u128::from(self.rows_read.min(self.row_count));
        (u128::from(total) * rows_read / u128::from(self.row_count.max(1))) as u64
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
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the decoder panicked".to_owned()),
    }
}

/// Reads one row group after the other, holding one page of each column at a time.
struct FileDecoder {
    file: SerializedFileReader<BoundedFile>,
    shape: RowShape,
    limits: PageLimits,
    next_group: usize,
    rows_left_in_group: i64,
    columns: Vec<ColumnCursor>,
    memory: PageMemory,
}

impl FileDecoder {
    fn open(path: &Path, limits: PageLimits) -> Result<FileDecoder, ParquetError> {
        let file = SerializedFileReader::new(BoundedFile::open(path, limits)?)?;
        for column in file.metadata().row_groups().iter().flat_map(|group| group.columns()) {
            let codec = match column.compression() {
                Compression::UNCOMPRESSED | Compression::SNAPPY | Compression::GZIP(_) | Compression::ZSTD(_) => {
                    continue;
                }
                Compression::BROTLI(_) => "Brotli",
                Compression::LZ4 | Compression::LZ4_RAW => "LZ4",
                Compression::LZO => "LZO",
            };
            let message = format!("it is compressed with {codec}; write it with snappy, zstd, gzip or no compression");
            return Err(ParquetError::General(message));
        }
        let shape = RowShape::from_schema(file.metadata().file_metadata().schema())?;
        let memory = PageMemory::new(limits);
        Ok(FileDecoder { file, shape, limits, next_group: 0, rows_left_in_group: 0, columns: Vec::new(), memory })
    }

    fn open_next_group(&mut self) -> Result<(), ParquetError> {
        self.columns.clear();
        self.memory = PageMemory::new(self.limits);
        let group = self.file.get_row_group(self.next_group)?;
        for (index, column) in group.metadata().schema_descr().columns().iter().enumerate() {
            let pages = self.memory.meter(group.get_column_page_reader(index)?, column);
            self.columns.push(ColumnCursor::new(column.clone(), pages));
        }
        self.rows_left_in_group = group.metadata().num_rows();
        self.next_group += 1;
        Ok(())
    }
}

impl RowDecoder for FileDecoder {
    fn next_row(&mut self) -> Result<Option<RowResult>, ParquetError> {
        while self.rows_left_in_group <= 0 {
            if self.next_group == self.file.num_row_groups() {
                return Ok(None);
            }
            self.open_next_group()?;
        }
        self.rows_left_in_group -= 1;
        self.memory.start_row();
        self.shape.read_row(&mut self.columns).map(Some)
    }
}

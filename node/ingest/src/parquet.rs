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
use crate::file::InputFile;
use crate::json::JsonObject;
use crate::row::{RejectReason, SourceRow};
use crate::unused_keys::UnusedKeys;
use assemble::{ColumnCursor, RowShape};
use pages::{BoundedFile, PageLimits, PageMemory};
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use parquet::schema::types::Type;
use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

pub(crate) use values::unreadable_reason;

/// A row, or the reason why this row alone cannot be imported.
type RowResult = Result<JsonObject, RejectReason>;

/// Decodes the rows of a file. [`ParquetRows`] counts them, so that a decoder that ends early is noticed.
trait RowDecoder: Send {
    fn next_row(&mut self) -> Result<Option<RowResult>, ParquetError>;

    /// Leaves out the columns that no event needs. It must come before the first row.
    fn skip_columns(&mut self, _unused: &mut UnusedKeys) -> Result<(), ParquetError> {
        Ok(())
    }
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
    pub(crate) fn open(input: &InputFile) -> Result<ParquetRows> {
        ParquetRows::open_with_limits(input, PageLimits::default())
    }

    fn open_with_limits(input: &InputFile, limits: PageLimits) -> Result<ParquetRows> {
        let name = input.name().to_owned();
        let file = input.open_random_access()?;
        let decoder = catch_panic(|| FileDecoder::open(BoundedFile::new(file, input.size_bytes(), limits)?, limits))
            .map_err(|reason| read_error(&name, &reason))?;
        let row_count = u64::try_from(decoder.metadata.file_metadata().num_rows()).unwrap_or(0);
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

    /// Like [`ParquetRows::next_row`], but does not decode the columns that no event needs.
    pub(crate) fn next_row_without(&mut self, unused: &mut UnusedKeys) -> Result<Option<SourceRow<JsonObject>>> {
        if self.rows_read == 0 {
            catch_panic(|| self.decoder.skip_columns(unused)).map_err(|reason| read_error(&self.name, &reason))?;
        }
        let row = self.next_row()?;
        if let Some(SourceRow { record: Ok(_), .. }) = row {
            unused.count_skipped();
        }
        Ok(row)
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
            self.columns.push(ColumnCursor::new(column.clone(), self.memory.meter(pages, column)));
        }
        self.rows_left_in_group = group.num_rows();
        self.next_group += 1;
        Ok(())
    }
}

impl RowDecoder for FileDecoder {
    fn next_row(&mut self) -> Result<Option<RowResult>, ParquetError> {
        while self.rows_left_in_group <= 0 {
            if self.next_group == self.metadata.num_row_groups() {
                return Ok(None);
            }
            self.open_next_group()?;
        }
        self.rows_left_in_group -= 1;
        self.memory.start_row();
        self.shape.read_row(&mut self.columns).map(Some)
    }

    fn skip_columns(&mut self, unused: &mut UnusedKeys) -> Result<(), ParquetError> {
        let schema = self.metadata.file_metadata().schema();
        self.skipped_columns = unused.select_columns(schema.get_fields().iter().map(|field| field.name()));
        let mut fields = schema.get_fields().to_vec();
        fields.retain(|field| !self.skipped_columns.contains(field.name()));
        self.shape = RowShape::from_schema(&Type::group_type_builder(schema.name()).with_fields(fields).build()?)?;
        Ok(())
    }
}

//! Holds a query's rows as CSV in a temporary file. The file has no name, so even a killed process leaves no personal
//! data behind.

use docent_commands::database_flags::QueryRows;
use docent_commands::error::{CliError, Result};
use docent_commands::import::temporary_file::TemporaryFileWriter;
use docent_runtime::{Clock, SystemClock};
use std::collections::HashSet;

/// Collects the rows of one query.
pub(crate) struct RowSpool {
    table: TemporaryFileWriter,
    header: Vec<u8>,
    row_count: u64,
    /// See [`QueryRows::local_time_columns`].
    pub(crate) local_time_columns: Vec<String>,
}

impl RowSpool {
    /// Starts a file with these columns.
    ///
    /// # Errors
    /// There is no column, two have the same name, or the file cannot be written.
    pub(crate) fn create(column_names: &[String]) -> Result<RowSpool> {
        if column_names.is_empty() {
            return Err(CliError::usage("the statement returns no columns").with_hint("write a SELECT"));
        }
        let mut header = Vec::new();
        let mut seen = HashSet::new();
        for name in column_names {
            if !seen.insert(name) {
                return Err(CliError::usage(format!("two columns are named {name}")).with_hint("rename one with AS"));
            }
            push_cell(&mut header, name.as_bytes());
        }
        header.push(b'\n');
        let mut table = TemporaryFileWriter::create()?;
        table.append(&header)?;
        Ok(RowSpool { table, header, row_count: 0, local_time_columns: Vec::new() })
    }

    /// Adds one row of CSV, which ends with a line break.
    pub(crate) fn push_row(&mut self, row: &[u8]) -> Result<()> {
        self.row_count += 1;
        self.table.append(row)
    }

    /// Returns the rows as a file that messages call `name`.
    pub(crate) fn finish(self, name: &str) -> Result<QueryRows> {
        let now_ms = SystemClock::default().now_ms();
        let mut header = TemporaryFileWriter::create()?;
        header.append(&self.header)?;
        Ok(QueryRows {
            table: self.table.finish(now_ms)?.to_input(name)?,
            header: header.finish(now_ms)?.to_input(name)?,
            row_count: self.row_count,
            local_time_columns: self.local_time_columns,
        })
    }
}

/// Appends a quoted cell to a row of CSV.
pub(crate) fn push_cell(row: &mut Vec<u8>, cell: &[u8]) {
    if !row.is_empty() {
        row.push(b',');
    }
    row.push(b'"');
    for &byte in cell {
        if byte == b'"' {
            row.push(b'"');
        }
        row.push(byte);
    }
    row.push(b'"');
}

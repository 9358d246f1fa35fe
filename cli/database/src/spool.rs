//! Holds a query's rows as CSV in a temporary file. The file has no name, so even a killed process leaves no personal
//! data behind.

use docent_commands::database_flags::QueryRows;
use docent_commands::error::{CliError, Result};
use docent_ingest::file::InputFile;
use docent_ingest::file_system::{FileSystem, InputPath, PathKind, RandomAccessFile};
use docent_runtime::{Clock, SystemClock};
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const BUFFER_BYTES: usize = 256 << 10;

/// Collects the rows of one query.
pub(crate) struct RowSpool {
    file: BufWriter<File>,
    header_bytes: u64,
    row_count: u64,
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
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile().map_err(write_error)?);
        file.write_all(&header).map_err(write_error)?;
        Ok(RowSpool { file, header_bytes: header.len() as u64, row_count: 0 })
    }

    /// Adds one row of CSV, which ends with a line break.
    pub(crate) fn push_row(&mut self, row: &[u8]) -> Result<()> {
        self.row_count += 1;
        self.file.write_all(row).map_err(write_error)
    }

    /// Returns the rows as a file that messages call `name`.
    pub(crate) fn finish(self, name: &str) -> Result<QueryRows> {
        let mut file = self.file.into_inner().map_err(|error| write_error(error.into_error()))?;
        let size_bytes = file.stream_position().map_err(write_error)?;
        let table = SpoolFile { file: Arc::new(file), size_bytes };
        let header = SpoolFile { file: table.file.clone(), size_bytes: self.header_bytes };
        Ok(QueryRows {
            table: InputFile::open_at(&InputPath::new(Arc::new(table), name))?,
            header: InputFile::open_at(&InputPath::new(Arc::new(header), name))?,
            row_count: self.row_count,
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

fn write_error(error: io::Error) -> CliError {
    CliError::io("write the rows to", &std::env::temp_dir(), &error).with_hint("name another directory in TMPDIR")
}

/// A file system in which every path leads to the first `size_bytes` of one file.
#[derive(Debug)]
struct SpoolFile {
    file: Arc<File>,
    size_bytes: u64,
}

impl FileSystem for SpoolFile {
    fn kind(&self, _path: &Path) -> io::Result<PathKind> {
        Ok(PathKind::File { size_bytes: self.size_bytes, modified_ms: SystemClock::default().now_ms() })
    }

    fn is_folder(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn list(&self, _folder: &Path, _max_entries: usize) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotADirectory.into())
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    fn open(&self, _path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(SpoolReader { file: self.file.clone(), offset: 0 }.take(self.size_bytes)))
    }

    fn open_random_access(&self, _path: &Path) -> io::Result<Arc<dyn RandomAccessFile>> {
        Ok(self.file.clone())
    }
}

/// Has its own offset, because several readers share the file's descriptor.
struct SpoolReader {
    file: Arc<File>,
    offset: u64,
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read_bytes = self.file.read_at(buffer, self.offset)?;
        self.offset += read_bytes as u64;
        Ok(read_bytes)
    }
}

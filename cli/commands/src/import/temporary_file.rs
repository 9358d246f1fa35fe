//! Keeps data that arrives only once in a temporary file, because an import reads its inputs several times.
//!
//! The file has no name on the disk, so a killed import leaves no personal data behind.

use crate::error::{CliError, Result};
use docent_ingest::file::InputFile;
use docent_ingest::file_system::{FileSystem, InputPath, PathKind, RandomAccessFile};
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size at which an endless download or query is stopped.
const MAX_BYTES: u64 = 64 << 30;

/// Writes a [`TemporaryFile`].
#[derive(Debug)]
pub struct TemporaryFileWriter {
    file: BufWriter<File>,
    size_bytes: u64,
}

impl TemporaryFileWriter {
    /// Creates an empty file in `TMPDIR`.
    pub fn create() -> Result<TemporaryFileWriter> {
        let file = tempfile::tempfile().map_err(|error| write_error(&error))?;
        Ok(TemporaryFileWriter { file: BufWriter::new(file), size_bytes: 0 })
    }

    /// Appends bytes. Fails if the disk is full, or the file exceeds 64 GiB.
    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.size_bytes += bytes.len() as u64;
        if self.size_bytes > MAX_BYTES {
            let message = format!("a pipe, a download or a query's result may have at most {} GiB", MAX_BYTES >> 30);
            return Err(CliError::failed(message).with_hint("import the data in parts, or from a file"));
        }
        self.file.write_all(bytes).map_err(|error| write_error(&error))
    }

    /// Ends the writing. `modified_ms` becomes the time of events that have none.
    pub fn finish(self, modified_ms: i64) -> Result<TemporaryFile> {
        let file = self.file.into_inner().map_err(|error| write_error(error.error()))?;
        Ok(TemporaryFile::new(file, self.size_bytes, modified_ms))
    }
}

pub(super) fn write_error(error: &io::Error) -> CliError {
    CliError::io("write a temporary file in", &std::env::temp_dir(), error)
        .with_hint("set TMPDIR to a directory with enough free space")
}

/// A file system in which every path leads to the same file.
#[derive(Clone, Debug)]
pub struct TemporaryFile {
    file: Arc<File>,
    /// The section of `file` that is still to be read.
    bytes: Range<u64>,
    modified_ms: i64,
}

impl TemporaryFile {
    pub(super) fn new(file: File, size_bytes: u64, modified_ms: i64) -> TemporaryFile {
        TemporaryFile { file: Arc::new(file), bytes: 0..size_bytes, modified_ms }
    }

    /// Returns a section of the underlying file as a file of its own.
    pub(super) fn section(&self, bytes: Range<u64>) -> TemporaryFile {
        TemporaryFile { bytes, ..self.clone() }
    }

    /// Opens the file under a name, which appears in messages and whose ending tells JSON Lines from CSV.
    pub fn to_input(&self, name: &str) -> Result<InputFile> {
        Ok(InputFile::open_or_empty(&InputPath::new(Arc::new(self.clone()), name))?)
    }
}

impl FileSystem for TemporaryFile {
    fn kind(&self, _path: &Path) -> io::Result<PathKind> {
        Ok(PathKind::File { size_bytes: self.bytes.end - self.bytes.start, modified_ms: self.modified_ms })
    }

    fn is_folder(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn list(&self, _folder: &Path, _max_entries: usize) -> io::Result<Vec<PathBuf>> {
        Err(ErrorKind::NotADirectory.into())
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    fn open(&self, _path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(self.clone()))
    }

    fn open_random_access(&self, _path: &Path) -> io::Result<Arc<dyn RandomAccessFile>> {
        Ok(Arc::new(self.clone()))
    }
}

impl RandomAccessFile for TemporaryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let start = self.bytes.start.saturating_add(offset).min(self.bytes.end);
        let count = (self.bytes.end - start).min(buffer.len() as u64);
        self.file.read_at(&mut buffer[..count as usize], start)
    }
}

/// Each clone has a position of its own, which a duplicate of the file descriptor would not have.
impl Read for TemporaryFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.read_at(buffer, 0)?;
        self.bytes.start += count as u64;
        Ok(count)
    }
}

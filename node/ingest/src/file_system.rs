//! The file system from which an import reads, and the paths in it.
//!
//! This crate implements only the local one. Another, such as a bucket, then gets the same handling of folders,
//! partitions, Delta logs, compression and Parquet.

use crate::error::{IngestError, Result};
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// The maximum number of files of one import, and the maximum number of entries of one folder.
pub(crate) const MAX_FILES: usize = 100_000;

/// What lies at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathKind {
    /// `modified_ms` is in milliseconds since 1970.
    File {
        size_bytes: u64,
        modified_ms: i64,
    },
    Folder,
    /// A pipe, a socket or a device, which cannot be read twice.
    Special,
}

/// A tree of folders and files that can be read. All methods block.
///
/// Paths appear in messages as they are. A search for tables asks about the same folders many times, so an
/// implementation for which that is slow should remember its answers.
///
/// ```
/// use docent_ingest::file_system::{FileSystem, LocalFileSystem, PathKind};
///
/// let folder = std::env::temp_dir();
/// assert_eq!(LocalFileSystem.kind(&folder)?, PathKind::Folder);
/// assert!(!LocalFileSystem.is_folder(&folder.join("no such table/_delta_log"))?);
/// # Ok::<(), std::io::Error>(())
/// ```
pub trait FileSystem: fmt::Debug + Send + Sync {
    /// Returns what lies at the path, and fails if there is nothing.
    fn kind(&self, path: &Path) -> io::Result<PathKind>;

    /// Returns true if there is a folder at the path. If that is unknown, for example because a server is down, this
    /// must fail: a Delta log that is overlooked would bring back deleted rows.
    fn is_folder(&self, path: &Path) -> io::Result<bool>;

    /// Returns the paths of a folder's entries in any order. It may stop after `max_entries`.
    fn list(&self, folder: &Path, max_entries: usize) -> io::Result<Vec<PathBuf>>;

    /// Returns the one absolute path that every name of the same file or folder leads to.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;

    /// Opens a file for reading from its start.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>>;

    /// Opens a file for reading at any offset.
    fn open_random_access(&self, path: &Path) -> io::Result<Arc<dyn RandomAccessFile>>;
}

/// A file that is read at any offset, as Parquet requires.
pub trait RandomAccessFile: Send + Sync {
    /// Reads bytes at `offset` and returns their number. That may be less than fit, but is 0 only at the file's end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

impl RandomAccessFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }
}

/// The file system of this machine.
#[derive(Clone, Copy, Debug)]
pub struct LocalFileSystem;

impl FileSystem for LocalFileSystem {
    fn kind(&self, path: &Path) -> io::Result<PathKind> {
        let metadata = std::fs::metadata(path)?;
        if metadata.is_dir() {
            return Ok(PathKind::Folder);
        }
        if !metadata.is_file() {
            return Ok(PathKind::Special);
        }
        let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let modified_ms = modified.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(0));
        Ok(PathKind::File { size_bytes: metadata.len(), modified_ms })
    }

    fn is_folder(&self, path: &Path) -> io::Result<bool> {
        Ok(path.is_dir())
    }

    fn list(&self, folder: &Path, max_entries: usize) -> io::Result<Vec<PathBuf>> {
        std::fs::read_dir(folder)?.take(max_entries).map(|entry| Ok(entry?.path())).collect()
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        path.canonicalize()
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(path)?))
    }

    fn open_random_access(&self, path: &Path) -> io::Result<Arc<dyn RandomAccessFile>> {
        Ok(Arc::new(File::open(path)?))
    }
}

/// A path together with the file system that it belongs to.
#[derive(Clone, Debug)]
pub struct InputPath {
    file_system: Arc<dyn FileSystem>,
    path: PathBuf,
}

impl InputPath {
    pub fn new(file_system: Arc<dyn FileSystem>, path: impl Into<PathBuf>) -> InputPath {
        InputPath { file_system, path: path.into() }
    }

    /// Creates a path on this machine.
    pub fn local(path: impl Into<PathBuf>) -> InputPath {
        InputPath::new(Arc::new(LocalFileSystem), path)
    }

    /// Returns the path alone, which serves as a name and cannot be opened with `std::fs`.
    pub fn as_path(&self) -> &Path {
        &self.path
    }

    /// Returns another path in the same file system.
    pub fn with_path(&self, path: impl Into<PathBuf>) -> InputPath {
        InputPath::new(self.file_system.clone(), path)
    }

    #[must_use]
    pub fn join(&self, relative_path: impl AsRef<Path>) -> InputPath {
        self.with_path(self.path.join(relative_path))
    }

    /// Returns the last component as text.
    pub(crate) fn name(&self) -> String {
        file_name(&self.path)
    }

    pub(crate) fn read_error(&self, error: &io::Error) -> IngestError {
        IngestError::read_failed(&self.to_string(), error)
    }

    pub fn kind(&self) -> Result<PathKind> {
        self.file_system.kind(&self.path).map_err(|error| self.read_error(&error))
    }

    pub(crate) fn is_folder(&self) -> io::Result<bool> {
        self.file_system.is_folder(&self.path)
    }

    pub(crate) fn canonicalize(&self) -> Result<InputPath> {
        let canonical = self.file_system.canonicalize(&self.path).map_err(|error| self.read_error(&error))?;
        Ok(self.with_path(canonical))
    }

    /// Lists a folder, and may stop once it has found more than [`MAX_FILES`] entries.
    pub(crate) fn list_unsorted(&self) -> io::Result<Vec<PathBuf>> {
        self.file_system.list(&self.path, MAX_FILES + 1)
    }

    /// Lists a folder, sorted by name.
    pub(crate) fn list(&self) -> Result<Vec<InputPath>> {
        let mut paths = self.list_unsorted().map_err(|error| self.read_error(&error))?;
        if paths.len() > MAX_FILES {
            return Err(too_many_files());
        }
        paths.sort();
        Ok(paths.into_iter().map(|path| self.with_path(path)).collect())
    }

    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        self.file_system.open(&self.path)
    }

    pub(crate) fn open_random_access(&self) -> io::Result<Arc<dyn RandomAccessFile>> {
        self.file_system.open_random_access(&self.path)
    }
}

impl fmt::Display for InputPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.path.display(), f)
    }
}

/// Returns the error for an import or a folder that exceeds [`MAX_FILES`].
pub(crate) fn too_many_files() -> IngestError {
    IngestError::invalid_options(format!("there are more than {MAX_FILES} files"))
        .with_hint("compact them, or import them in parts")
}

/// Returns the last component of a path as text.
pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

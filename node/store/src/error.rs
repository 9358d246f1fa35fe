//! Storage errors and their remedies.

use docent_runtime::disk::is_corruption;
use docent_types::codec::unsupported_format_error;
use docent_types::{ErrorKind, ShardId};
use std::path::{Path, PathBuf};

/// A `Result` whose error type defaults to [`StoreError`].
pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// An error of the store. After a failed write, every later write fails too, and the process must restart to recover.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// An option is out of range.
    #[error("{0}")]
    InvalidOption(String),
    /// The disk is full.
    #[error("no disk space left for the state in {}: free some, then restart the node", .dir.display())]
    DiskFull {
        /// The store's directory.
        dir: PathBuf,
    },
    /// Reading or writing failed.
    #[error("state in {} cannot be read or written: {message}", .dir.display())]
    Io {
        /// The store's directory.
        dir: PathBuf,
        /// The underlying error message.
        message: String,
    },
    /// An earlier write failed.
    #[error("an earlier write to the state in {} failed: see the log for its cause, then restart the node", .dir.display())]
    Poisoned {
        /// The store's directory.
        dir: PathBuf,
    },
    /// Another process has the store open.
    #[error("the state in {} is in use by another process", .dir.display())]
    Locked {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The data has a format version that this binary does not read.
    #[error("{}", unsupported_format_error(.subject, *.found).message)]
    UnsupportedFormat {
        /// A description of the data being read.
        subject: String,
        found: u32,
    },
    /// The store was written by a version of fjall that this binary cannot read.
    #[error("the state in {} was written as fjall's format {found}, which this binary does not read: run the Docent version that wrote it", .dir.display())]
    UnsupportedEngineFormat {
        /// The store's directory.
        dir: PathBuf,
        /// The format as reported by fjall.
        found: String,
    },
    /// The data is corrupt.
    #[error("{subject} is corrupt: {message}")]
    Corrupt {
        /// A description of the data being read.
        subject: String,
        message: String,
    },
    /// The source of the data failed, such as the sender of a snapshot. The shard's state is unchanged.
    #[error("{0}")]
    Source(docent_types::Error),
    /// The shard was deleted after this handle was obtained.
    #[error("the state of shard {0} was removed from this node")]
    ShardDeleted(ShardId),
}

impl StoreError {
    /// Classifies the error, so that a caller can decide how to react.
    pub fn kind(&self) -> ErrorKind {
        match self {
            StoreError::InvalidOption(_) => ErrorKind::Invalid,
            StoreError::DiskFull { .. } | StoreError::Poisoned { .. } => ErrorKind::Unavailable,
            StoreError::Locked { .. } => ErrorKind::Conflict,
            StoreError::UnsupportedFormat { .. } | StoreError::UnsupportedEngineFormat { .. } => ErrorKind::Unsupported,
            StoreError::Corrupt { .. } => ErrorKind::Corrupt,
            StoreError::Source(error) => error.kind,
            StoreError::ShardDeleted(_) => ErrorKind::WrongShard,
            StoreError::Io { .. } => ErrorKind::Internal,
        }
    }

    /// Converts a fjall error from the database in `dir`.
    ///
    /// `Corrupt` makes the next start delete the store, so it is returned only for evidence of corruption. An operation
    /// can also fail because the process ran out of file descriptors or memory.
    pub(crate) fn from_fjall(dir: &Path, error: fjall::Error) -> StoreError {
        let dir = dir.to_owned();
        let corrupt =
            |message: String| StoreError::Corrupt { subject: format!("the state in {}", dir.display()), message };
        match &error {
            fjall::Error::Io(io) | fjall::Error::Storage(fjall::LsmError::Io(io)) => match io.kind() {
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => StoreError::DiskFull { dir },
                // One of the database's files is missing, or holds an invalid offset into another.
                std::io::ErrorKind::NotFound | std::io::ErrorKind::InvalidInput => corrupt(io.to_string()),
                _ if is_corruption(io) => corrupt(io.to_string()),
                _ => StoreError::Io { dir, message: io.to_string() },
            },
            fjall::Error::Poisoned => StoreError::Poisoned { dir },
            fjall::Error::Locked => StoreError::Locked { dir },
            fjall::Error::InvalidVersion(Some(version)) => {
                StoreError::UnsupportedEngineFormat { dir, found: format!("{version:?}") }
            }
            _ => corrupt(error.to_string()),
        }
    }
}

impl From<StoreError> for docent_types::Error {
    fn from(error: StoreError) -> docent_types::Error {
        match error {
            StoreError::Source(error) => error,
            error => docent_types::Error::new(error.kind(), error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_errors_are_not_classified_as_corruption() {
        let classify = |code| {
            StoreError::from_fjall(
                Path::new("/data/state"),
                fjall::Error::Storage(fjall::LsmError::Io(std::io::Error::from_raw_os_error(code))),
            )
        };
        // These are Linux's EPERM, EINTR, EAGAIN, ENOMEM, EACCES, ENFILE, EMFILE and EROFS.
        for code in [1, 4, 11, 12, 13, 23, 24, 30] {
            assert!(matches!(classify(code), StoreError::Io { .. }), "{}", classify(code));
        }
        assert!(matches!(classify(5), StoreError::Corrupt { .. }), "EIO should be classified as corruption");
        assert!(matches!(
            StoreError::from_fjall(Path::new("/data/state"), fjall::Error::InvalidTrailer),
            StoreError::Corrupt { .. }
        ));
    }

    #[test]
    fn a_full_disk_is_reported_with_its_directory() {
        let dir = Path::new("/data/state");
        for error in [
            fjall::Error::Io(std::io::ErrorKind::StorageFull.into()),
            fjall::Error::Storage(fjall::LsmError::Io(std::io::ErrorKind::StorageFull.into())),
        ] {
            let error = StoreError::from_fjall(dir, error);
            assert!(matches!(error, StoreError::DiskFull { .. }));
            assert_eq!(
                error.to_string(),
                "no disk space left for the state in /data/state: free some, then restart the node"
            );
        }
    }
}

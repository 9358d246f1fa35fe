//! Storage errors and their remedies.

use docent_runtime::disk::is_corruption;
use docent_types::codec::unsupported_format_error;
use docent_types::{ErrorKind, ShardId};
use std::path::{Path, PathBuf};

/// Result with this crate's error.
pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// An error of the store. After a failed write every later write fails too: the process has to end and recover.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// An option is out of range.
    #[error("{0}")]
    InvalidOption(String),
    /// No space left.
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
    /// Another process has it open.
    #[error("the state in {} is in use by another process", .dir.display())]
    Locked {
        /// The store's directory.
        dir: PathBuf,
    },
    /// Written in another format than ours.
    #[error("{}", unsupported_format_error(.subject, *.found).message)]
    UnsupportedFormat {
        /// A description of the data being read.
        subject: String,
        found: u32,
    },
    /// Written by a version of fjall that this binary does not read.
    #[error("the state in {} was written as fjall's format {found}, which this binary does not read: run the docent that wrote it", .dir.display())]
    UnsupportedEngineFormat {
        /// The store's directory.
        dir: PathBuf,
        /// The format as reported by fjall.
        found: String,
    },
    /// Bytes that are not as they were written.
    #[error("{subject} is corrupt: {message}")]
    Corrupt {
        /// A description of the data being read.
        subject: String,
        message: String,
    },
    /// The source of an installation failed; the old state stands.
    #[error("{0}")]
    Source(docent_types::Error),
    /// The shard was destroyed while a handle to it was kept.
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

    /// Converts a fjall error from the database in `dir`. `Corrupt` means proven damage. A failed operation alone is no
    /// proof: the process may have run out of file descriptors or memory.
    pub(crate) fn from_fjall(dir: &Path, error: fjall::Error) -> StoreError {
        let dir = dir.to_owned();
        let corrupt =
            |message: String| StoreError::Corrupt { subject: format!("the state in {}", dir.display()), message };
        match &error {
            fjall::Error::Io(io) | fjall::Error::Storage(fjall::LsmError::Io(io)) => match io.kind() {
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => StoreError::DiskFull { dir },
                // One of the database's own files is missing, or another one names a place in it that cannot be.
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
    fn too_many_open_files_and_the_like_leave_the_store_as_it_is() {
        let of = |code| {
            StoreError::from_fjall(
                Path::new("/data/state"),
                fjall::Error::Storage(fjall::LsmError::Io(std::io::Error::from_raw_os_error(code))),
            )
        };
        // Linux: EPERM, EINTR, EAGAIN, ENOMEM, EACCES, ENFILE, EMFILE, EROFS.
        for code in [1, 4, 11, 12, 13, 23, 24, 30] {
            assert!(matches!(of(code), StoreError::Io { .. }), "{}", of(code));
        }
        assert!(matches!(of(5), StoreError::Corrupt { .. }), "a device that cannot read a sector");
        assert!(matches!(
            StoreError::from_fjall(Path::new("/data/state"), fjall::Error::InvalidTrailer),
            StoreError::Corrupt { .. }
        ));
    }

    #[test]
    fn a_full_disk_is_named() {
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

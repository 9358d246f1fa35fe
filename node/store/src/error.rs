//! Storage errors and their remedies.

use docent_runtime::disk::is_damage;
use docent_types::codec::other_format;
use docent_types::{Kind, ShardId};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Result with this crate's error.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of the store. After a failed write every later write fails too: the process has to end and recover.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An option is out of range.
    #[error("{0}")]
    Option(String),
    /// No space left.
    #[error("no disk space left for the state in {}: free some, then restart the node", .dir.display())]
    Full {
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
    #[error("{}", other_format(.what, *.found).message)]
    OtherFormat {
        /// A description of the data being read.
        what: String,
        found: u32,
    },
    /// Written by a version of fjall that this binary does not read.
    #[error("the state in {} was written as fjall's format {found}, which this binary does not read: run the docent that wrote it", .dir.display())]
    Foreign {
        /// The store's directory.
        dir: PathBuf,
        /// The format as reported by fjall.
        found: String,
    },
    /// Bytes that are not as they were written.
    #[error("{what} is corrupt: {message}")]
    Corrupt {
        /// A description of the data being read.
        what: String,
        message: String,
    },
    /// The source of an installation failed; the old state stands.
    #[error("{0}")]
    Source(docent_types::Error),
    /// The shard was destroyed while a handle to it was kept.
    #[error("the state of shard {0} was removed from this node")]
    Destroyed(ShardId),
}

impl Error {
    /// Classifies the error, so that a caller can decide how to react.
    pub fn kind(&self) -> Kind {
        match self {
            Error::Option(_) => Kind::Invalid,
            Error::Full { .. } | Error::Poisoned { .. } => Kind::Unavailable,
            Error::Locked { .. } => Kind::Conflict,
            Error::OtherFormat { .. } | Error::Foreign { .. } => Kind::Unsupported,
            Error::Corrupt { .. } => Kind::Corrupt,
            Error::Source(error) => error.kind,
            Error::Destroyed(_) => Kind::WrongShard,
            Error::Io { .. } => Kind::Internal,
        }
    }

    /// Converts a fjall error from the database in `dir`. `Corrupt` means proven damage. A failed operation alone is no
    /// proof: the process may have run out of file descriptors or memory.
    pub(crate) fn of(dir: &Path, error: fjall::Error) -> Error {
        let dir = dir.to_owned();
        let corrupt = |message: String| Error::Corrupt { what: format!("the state in {}", dir.display()), message };
        match &error {
            fjall::Error::Io(io) | fjall::Error::Storage(fjall::LsmError::Io(io)) => match io.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::Full { dir },
                // One of the database's own files is missing, or another one names a place in it that cannot be.
                ErrorKind::NotFound | ErrorKind::InvalidInput => corrupt(io.to_string()),
                _ if is_damage(io) => corrupt(io.to_string()),
                _ => Error::Io { dir, message: io.to_string() },
            },
            fjall::Error::Poisoned => Error::Poisoned { dir },
            fjall::Error::Locked => Error::Locked { dir },
            fjall::Error::InvalidVersion(Some(version)) => Error::Foreign { dir, found: format!("{version:?}") },
            _ => corrupt(error.to_string()),
        }
    }
}

impl From<Error> for docent_types::Error {
    fn from(error: Error) -> docent_types::Error {
        match error {
            Error::Source(error) => error,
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
            Error::of(
                Path::new("/data/state"),
                fjall::Error::Storage(fjall::LsmError::Io(std::io::Error::from_raw_os_error(code))),
            )
        };
        // Linux: EPERM, EINTR, EAGAIN, ENOMEM, EACCES, ENFILE, EMFILE, EROFS.
        for code in [1, 4, 11, 12, 13, 23, 24, 30] {
            assert!(matches!(of(code), Error::Io { .. }), "{}", of(code));
        }
        assert!(matches!(of(5), Error::Corrupt { .. }), "a device that cannot read a sector");
        assert!(matches!(Error::of(Path::new("/data/state"), fjall::Error::InvalidTrailer), Error::Corrupt { .. }));
    }

    #[test]
    fn a_full_disk_is_named() {
        let dir = Path::new("/data/state");
        for error in [
            fjall::Error::Io(std::io::ErrorKind::StorageFull.into()),
            fjall::Error::Storage(fjall::LsmError::Io(std::io::ErrorKind::StorageFull.into())),
        ] {
            let error = Error::of(dir, error);
            assert!(matches!(error, Error::Full { .. }));
            assert_eq!(
                error.to_string(),
                "no disk space left for the state in /data/state: free some, then restart the node"
            );
        }
    }
}

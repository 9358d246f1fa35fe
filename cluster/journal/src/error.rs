//! Journal errors and their classification for callers.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::GroupId;

/// A failure of the journal. It is cheap to clone, because one failed sync is reported to many callers.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// Another process, or another journal in this process, has locked the directory.
    #[error(
        "journal directory {} is in use by another process: stop that process or choose another data directory",
        dir.display()
    )]
    Locked { dir: PathBuf },
    /// The file was written by a newer version.
    #[error(
        "journal file {} has format {found}, but this binary reads only up to {supported}: run the newer version",
        file.display()
    )]
    UnsupportedFormat { file: PathBuf, found: u8, supported: u8 },
    /// The disk is full. The journal accepts no more writes, but existing entries can still be read.
    #[error("no disk space for the journal at {}: free space and start the node again", path.display())]
    DiskFull { path: PathBuf },
    /// A file operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// An earlier write or sync failed, so the contents of the disk are unknown. The process must restart.
    #[error("the journal stopped after an earlier failure ({reason}): restart the process to recover")]
    Poisoned { reason: String },
    /// The journal was closed.
    #[error("the journal is closed")]
    Closed,
    /// Synced records of the group are corrupt or missing. Recreate the replica under a new id, then remove the group.
    #[error("journal group {group} is quarantined: {reason}; re-create the replica under a new id")]
    Quarantined { group: GroupId, reason: String },
    /// The entry was never written, was truncated, or was purged.
    #[error("journal group {group} has no entry {index}")]
    MissingEntry { group: GroupId, index: u64 },
    /// The call would violate an invariant of the log, such as consecutive indexes. Nothing was changed.
    #[error("journal group {group} rejected a write: {reason}")]
    Rejected { group: GroupId, reason: String },
    /// A setting is out of range.
    #[error("journal setting {name} is out of range: it must be {requirement}")]
    InvalidSetting { name: &'static str, requirement: &'static str },
}

/// The error category, which tells a caller how to react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JournalErrorKind {
    /// The call or a setting was invalid.
    Invalid,
    /// The journal is closed, locked by another process, or needs a newer binary.
    Unavailable,
    /// Data is corrupt, and the replica must be recreated.
    Corrupt,
    /// The process must exit.
    Fatal,
}

impl JournalError {
    /// Classifies the error for the caller.
    #[must_use]
    pub fn kind(&self) -> JournalErrorKind {
        match self {
            Self::MissingEntry { .. } | Self::Rejected { .. } | Self::InvalidSetting { .. } => {
                JournalErrorKind::Invalid
            }
            Self::Locked { .. } | Self::UnsupportedFormat { .. } | Self::Closed => JournalErrorKind::Unavailable,
            Self::Quarantined { .. } => JournalErrorKind::Corrupt,
            Self::DiskFull { .. } | Self::Io { .. } | Self::Poisoned { .. } => JournalErrorKind::Fatal,
        }
    }

    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        let path = path.into();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull { path },
            _ => Self::Io { action, path, source: Arc::new(source) },
        }
    }
}

//! The error of a backup or a restore: what failed, where the cause lies, and what the operator can do.

use docent_object_storage::Location;
use docent_types::backup::UNFINISHED_RESTORE_FIELD;
use docent_types::{Error, ErrorKind};
use std::fmt;

/// Where the cause of a [`BackupError`] lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureOrigin {
    /// The caller gave an invalid name, location or file.
    Input,
    /// A call to the cluster failed.
    Cluster,
    /// The work itself failed, for example on a damaged file or an unreachable bucket.
    Operation,
}

/// The error of this crate's functions.
#[derive(Debug)]
pub struct BackupError {
    pub origin: FailureOrigin,
    /// The error, whose message is in lower case and names the object concerned. It is boxed to keep results small.
    pub error: Box<Error>,
    /// The suggested next step.
    pub hint: Option<String>,
}

/// The result of this crate's functions.
pub type Result<T, E = BackupError> = std::result::Result<T, E>;

impl BackupError {
    fn new(origin: FailureOrigin, error: Error) -> BackupError {
        BackupError { origin, error: Box::new(error), hint: None }
    }

    /// Returns true if a collection has no erasure list because its users are not restored yet.
    pub fn is_unfinished_restore(&self) -> bool {
        self.error.field.as_deref() == Some(UNFINISHED_RESTORE_FIELD)
    }

    pub(crate) fn failed(message: impl Into<String>) -> BackupError {
        BackupError::new(FailureOrigin::Operation, Error::new(ErrorKind::Conflict, message))
    }

    pub(crate) fn invalid_input(message: impl Into<String>) -> BackupError {
        BackupError::new(FailureOrigin::Input, Error::new(ErrorKind::Invalid, message))
    }

    pub(crate) fn unreachable(message: impl Into<String>) -> BackupError {
        BackupError::new(FailureOrigin::Cluster, Error::new(ErrorKind::Unavailable, message))
    }

    /// Creates the error for a failed file operation. `action` is a verb, such as `read`. Its kind is `Unavailable` if
    /// a bucket's server is unreachable or failing, which says nothing about the file.
    pub fn storage(action: &str, location: &Location, error: &std::io::Error) -> BackupError {
        let is_unavailable = error.kind() == std::io::ErrorKind::NotConnected;
        let kind = if is_unavailable { ErrorKind::Unavailable } else { ErrorKind::Conflict };
        BackupError::new(FailureOrigin::Operation, Error::new(kind, format!("cannot {action} {location}: {error}")))
    }

    /// Sets the hint that tells the operator what to do next.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> BackupError {
        self.hint = Some(hint.into());
        self
    }
}

impl From<Error> for BackupError {
    fn from(error: Error) -> BackupError {
        BackupError::new(FailureOrigin::Cluster, error)
    }
}

impl AsRef<Error> for BackupError {
    fn as_ref(&self) -> &Error {
        &self.error
    }
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hint {
            Some(hint) => write!(f, "{}; {hint}", self.error.message),
            None => f.write_str(&self.error.message),
        }
    }
}

impl std::error::Error for BackupError {}

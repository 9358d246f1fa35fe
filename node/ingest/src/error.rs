//! Errors that end the reading of a source. A problem with one record is a [`RejectReason`] instead.
//!
//! [`RejectReason`]: crate::row::RejectReason

use std::fmt;

/// The result of opening or reading a source.
pub type Result<T, E = IngestError> = std::result::Result<T, E>;

/// The reason why a source cannot be opened or read to its end.
///
/// A `message` is lower case and names the file concerned. A `hint` suggests the next step.
#[derive(Debug)]
pub enum IngestError {
    /// The caller's options do not fit the source, such as a mapping to a column that the file does not have.
    InvalidOptions { message: String, hint: Option<String> },
    /// The source is missing, corrupt, or in a format that is not supported.
    Unreadable { message: String, hint: Option<String> },
    /// The error of a source that is implemented in another crate, which can recover it by downcasting.
    External(Box<dyn std::error::Error + Send + Sync>),
}

impl IngestError {
    pub(crate) fn invalid_options(message: impl Into<String>) -> IngestError {
        IngestError::InvalidOptions { message: message.into(), hint: None }
    }

    pub(crate) fn unreadable(message: impl Into<String>) -> IngestError {
        IngestError::Unreadable { message: message.into(), hint: None }
    }

    /// Reports that the operating system failed to read a source. `name` is its name in messages.
    pub fn read_failed(name: &str, error: &std::io::Error) -> IngestError {
        IngestError::unreadable(format!("cannot read {name}: {error}"))
    }

    /// Sets the suggested next step, replacing any earlier one. An external error is returned unchanged.
    #[must_use]
    pub fn with_hint(mut self, next_step: impl Into<String>) -> IngestError {
        if let IngestError::InvalidOptions { hint, .. } | IngestError::Unreadable { hint, .. } = &mut self {
            *hint = Some(next_step.into());
        }
        self
    }
}

impl fmt::Display for IngestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IngestError::InvalidOptions { message, hint } | IngestError::Unreadable { message, hint } => match hint {
                Some(hint) => write!(f, "{message}\n  -> {hint}"),
                None => f.write_str(message),
            },
            IngestError::External(error) => fmt::Display::fmt(error, f),
        }
    }
}

impl std::error::Error for IngestError {}

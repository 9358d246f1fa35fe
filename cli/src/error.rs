//! Command failures: a specific message, advice on fixing it, and the exit code.

use docent_types::{Error, ErrorKind};
use std::fmt;
use std::path::Path;

/// The exit codes, a promise to scripts. 0 is success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatusCode {
    /// The command was understood and failed.
    Failed = 1,
    /// The command line or a settings file is wrong (clap uses the same code).
    Usage = 2,
    /// No node of the cluster answers, or the cluster is not ready.
    Unreachable = 3,
    /// More lines were rejected than `--max-errors` allows.
    Rejected = 4,
}

/// A command's error, with its exit code and optional advice.
#[derive(Debug)]
pub struct CliError {
    /// The exit code.
    pub exit_code: ExitStatusCode,
    /// The message is lower case and names the object concerned. Boxed to keep results small.
    pub error: Box<Error>,
    /// The suggested next step.
    pub hint: Option<String>,
}

/// Result of a command.
pub type Result<T, E = CliError> = std::result::Result<T, E>;

impl CliError {
    fn new(exit: ExitStatusCode, kind: ErrorKind, message: impl Into<String>) -> CliError {
        CliError { exit_code: exit, error: Box::new(Error::new(kind, message)), hint: None }
    }

    /// The command failed.
    pub fn failed(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Failed, ErrorKind::Conflict, message)
    }

    /// The command line, or a file it names, asks for something impossible.
    pub fn usage(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Usage, ErrorKind::Invalid, message)
    }

    /// No node answers, or the cluster cannot answer yet.
    pub fn unreachable(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Unreachable, ErrorKind::Unavailable, message)
    }

    /// Too many lines were rejected.
    pub fn rejected(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Rejected, ErrorKind::Invalid, message)
    }

    /// The operating system refused: `doing` is a phrase like `read`.
    pub fn io(doing: &str, path: &Path, error: &std::io::Error) -> CliError {
        CliError::failed(format!("cannot {doing} {}: {error}", path.display()))
    }

    /// Adds what to do next.
    #[must_use]
    pub fn with_hint(mut self, advice: impl Into<String>) -> CliError {
        self.hint = Some(advice.into());
        self
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> CliError {
        let (exit, advice) = match error.kind {
            ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::WrongShard => {
                (ExitStatusCode::Unreachable, Some("wait for the cluster with `docent status --wait`, then try again"))
            }
            ErrorKind::Overloaded => {
                (ExitStatusCode::Unreachable, Some("the cluster is busy: nothing was done, try again a little later"))
            }
            ErrorKind::DeadlineExceeded => {
                (ExitStatusCode::Failed, Some("look at `docent status`, or allow more time with --timeout"))
            }
            ErrorKind::Unknown => {
                (ExitStatusCode::Failed, Some("it may or may not have been done: check before retrying"))
            }
            _ => (ExitStatusCode::Failed, None),
        };
        CliError { exit_code: exit, error: Box::new(error), hint: advice.map(str::to_owned) }
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error.field {
            Some(field) if !self.error.message.contains(field.as_str()) => {
                write!(f, "{field}: {}", self.error.message)?
            }
            _ => f.write_str(&self.error.message)?,
        }
        match &self.hint {
            Some(advice) => write!(f, "\n  -> {advice}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for CliError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_the_field_and_the_way_out() {
        let failure = CliError::from(Error::invalid("n", "must be 1 to 1000"));
        assert_eq!((failure.exit_code, failure.to_string().as_str()), (ExitStatusCode::Failed, "n: must be 1 to 1000"));
        let failure = CliError::from(Error::new(ErrorKind::Unavailable, "users/3 has no leader"));
        assert_eq!(failure.exit_code, ExitStatusCode::Unreachable);
        assert!(failure.to_string().contains("docent status --wait"), "{failure}");
    }
}

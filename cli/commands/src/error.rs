//! The error type of all commands: a message, a hint on what to do next, and the process's exit code.

use crate::output::{self, OutputFormat};
use docent_api::errors::ErrorResponse;
use docent_backup::error::{BackupError, FailureOrigin};
use docent_client::AddressError;
use docent_object_storage::Location;
use docent_types::{Error, ErrorKind};
use std::fmt;
use std::path::Path;

pub use docent_client::{is_refusal, is_transient};

/// The exit codes of a failed command. Scripts rely on these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatusCode {
    /// The command was understood and failed.
    Failed = 1,
    /// The command line or a settings file is invalid. clap exits with the same code.
    Usage = 2,
    /// No node of the cluster is reachable, or the cluster is not ready.
    Unreachable = 3,
    /// More lines were rejected than `--max-errors` allows.
    Rejected = 4,
    /// `docent apply --dry-run` has found differences.
    Differs = 5,
}

/// A command's error, with its exit code and optional advice.
#[derive(Debug)]
pub struct CliError {
    /// The code with which the process exits.
    pub exit_code: ExitStatusCode,
    /// The error, whose message is in lower case and names the object concerned. It is boxed to keep results small.
    pub error: Box<Error>,
    /// The suggested next step.
    pub hint: Option<String>,
}

/// The result of a command.
pub type Result<T, E = CliError> = std::result::Result<T, E>;

impl CliError {
    fn new(exit_code: ExitStatusCode, kind: ErrorKind, message: impl Into<String>) -> CliError {
        CliError { exit_code, error: Box::new(Error::new(kind, message)), hint: None }
    }

    /// Creates the error for a valid command that failed.
    pub fn failed(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Failed, ErrorKind::Conflict, message)
    }

    /// Creates the error for an invalid command line, or an invalid file that it names.
    pub fn usage(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Usage, ErrorKind::Invalid, message)
    }

    /// Creates the error for a cluster that is unreachable or not ready.
    pub fn unreachable(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Unreachable, ErrorKind::Unavailable, message)
    }

    /// Creates the error for an import that rejected too many lines.
    pub fn rejected(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Rejected, ErrorKind::Invalid, message)
    }

    /// Creates the error for a cluster that does not match its configuration file.
    pub fn differs(message: impl Into<String>) -> CliError {
        CliError::new(ExitStatusCode::Differs, ErrorKind::Conflict, message)
    }

    /// Creates the error for a failed file operation. `action` is a verb, such as `read`.
    pub fn io(action: &str, path: &Path, error: &std::io::Error) -> CliError {
        CliError::failed(format!("cannot {action} {}: {error}", path.display()))
    }

    /// Like [`CliError::io`], for a file that may lie in a bucket. Its kind is `Unavailable` if the bucket's server is
    /// unreachable or failing, which says nothing about the file.
    pub fn storage(action: &str, location: &Location, error: &std::io::Error) -> CliError {
        BackupError::storage(action, location, error).into()
    }

    /// Sets the hint that tells the user what to do next.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> CliError {
        self.hint = Some(hint.into());
        self
    }

    /// Prints the error to stderr. As text, it includes the hint. As JSON, it is one line with the fields of an error
    /// response of the HTTP API, and has no hint.
    pub fn print(&self, format: OutputFormat) {
        match format {
            OutputFormat::Table => output::print_note(format!("error: {self}")),
            OutputFormat::Json => {
                let response = ErrorResponse { error: Error::clone(&self.error).into() };
                output::print_note(serde_json::json!(response).to_string());
            }
        }
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> CliError {
        if docent_client::is_cluster_unreachable(&error) {
            return CliError::unreachable(error.message).with_hint(
                "start a local cluster with `docent up`, or name a running node with --node, DOCENT_NODES or --profile",
            );
        }
        if docent_client::is_tls_misconfigured(&error) {
            let hint = "a TLS port needs https://host:port and, unless the system trusts its CA, --ca-file; \
                        `docent secret ca` prints the cluster's own CA, which members also keep as ca.pem";
            return CliError {
                exit_code: ExitStatusCode::Unreachable,
                error: Box::new(error),
                hint: Some(hint.to_owned()),
            };
        }
        let (exit_code, hint) = match error.kind {
            ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::WrongShard => {
                (ExitStatusCode::Unreachable, Some("wait for the cluster with `docent status --wait`, then try again"))
            }
            ErrorKind::Unauthenticated if error.message.contains("API key") => {
                let hint = "give a key with --key-file or DOCENT_KEY, or use a profile without --node; \
                            `docent keys bootstrap` prints the first key";
                (ExitStatusCode::Failed, Some(hint))
            }
            ErrorKind::PermissionDenied if error.message.contains("API key") => (
                ExitStatusCode::Failed,
                Some("use another key; an admin creates one with `docent keys create --role ROLE`"),
            ),
            ErrorKind::Overloaded if error.field.as_deref() == Some("rate_limit") => {
                (ExitStatusCode::Failed, Some("try again later, or use a key with a higher limit"))
            }
            // The messages about a collection's limits name their remedies.
            ErrorKind::Overloaded if matches!(error.field.as_deref(), Some("stored_bytes" | "requests_per_second")) => {
                (ExitStatusCode::Failed, None)
            }
            ErrorKind::Overloaded => {
                (ExitStatusCode::Unreachable, Some("the cluster is overloaded and nothing was done; try again later"))
            }
            ErrorKind::DeadlineExceeded => {
                (ExitStatusCode::Failed, Some("check `docent status`, or allow more time with --timeout"))
            }
            ErrorKind::Unknown => {
                (ExitStatusCode::Failed, Some("the request may have been applied; check before retrying"))
            }
            _ => (ExitStatusCode::Failed, None),
        };
        CliError { exit_code, error: Box::new(error), hint: hint.map(str::to_owned) }
    }
}

impl From<BackupError> for CliError {
    fn from(BackupError { origin, error, hint }: BackupError) -> CliError {
        match origin {
            FailureOrigin::Input => CliError { exit_code: ExitStatusCode::Usage, error, hint },
            FailureOrigin::Operation => CliError { exit_code: ExitStatusCode::Failed, error, hint },
            FailureOrigin::Cluster => {
                let general = CliError::from(*error);
                CliError { hint: hint.or(general.hint), ..general }
            }
        }
    }
}

impl AsRef<Error> for CliError {
    fn as_ref(&self) -> &Error {
        &self.error
    }
}

impl From<AddressError> for CliError {
    fn from(error: AddressError) -> CliError {
        CliError::usage(error.to_string())
            .with_hint("give a node's query address in --node or DOCENT_NODES, as host:port or https://host:port")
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
            Some(hint) => write!(f, "\n  -> {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for CliError {}

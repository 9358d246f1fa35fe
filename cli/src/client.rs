//! The cluster client as the commands use it. The client itself is the crate `docent-client`.

use crate::error::CliError;
pub use docent_client::{CallRetryPolicy, ClusterClient, GrpcClient, server_error};
use docent_types::Error;

/// Converts a failed call into a command's error, with the exit code and hint that suit it.
pub fn to_cli_error(error: Error) -> CliError {
    CliError::from(error)
}

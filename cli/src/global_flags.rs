//! The flags that every command accepts: which nodes to call, how long to wait, and how to format the output.

use crate::error::{CliError, Result};
use crate::output::{self, OutputFormat};
use clap::Args;
use docent_client::ClusterClient;
use std::time::Duration;

/// Flags of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub struct GlobalFlags {
    /// Query address of a node; several (repeated, or separated by commas) are tried in turn
    #[arg(
        id = "node",
        long = "node",
        global = true,
        env = "DOCENT_NODES",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:7501"
    )]
    pub nodes: Vec<String>,
    /// Output format
    #[arg(long, global = true, env = "DOCENT_OUTPUT", value_enum, default_value_t)]
    pub output: OutputFormat,
    /// Timeout for each request
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 30.0)]
    pub timeout: f64,
}

impl GlobalFlags {
    /// Creates a client for the nodes given by `--node`. It fails if an address or the timeout is invalid.
    pub fn cluster_client(&self) -> Result<ClusterClient> {
        let timeout = match Duration::try_from_secs_f64(self.timeout) {
            Ok(timeout) if !timeout.is_zero() => timeout,
            _ => return Err(CliError::usage(format!("--timeout {}: must be more than 0 seconds", self.timeout))),
        };
        Ok(ClusterClient::new(&self.nodes, timeout)?)
    }

    /// Returns true if the output should be JSON.
    pub fn is_json(&self) -> bool {
        self.output == OutputFormat::Json
    }
}

/// Prints a confirmation, or `{}` if the output is JSON.
pub fn print_confirmation(flags: &GlobalFlags, text: &str) {
    if flags.is_json() {
        output::print_json(&serde_json::json!({}));
    } else {
        output::print_line(text);
    }
}

//! The flags that every command accepts: which nodes to call with which key, how long to wait, and how to format the output.

use crate::error::{CliError, Result};
use crate::output::{self, OutputFormat};
use clap::Args;
use docent_client::{ClientKey, ClientOptions, ClusterClient};
use docent_security::api_key::API_KEY_PREFIX;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The environment variable that holds an API key. It is not declared to clap, which would print its value in `--help`.
const KEY_VARIABLE: &str = "DOCENT_KEY";
/// No more than this is read, so that a path to a large file or a device fails quickly.
const MAX_KEY_FILE_BYTES: u64 = 4 << 10;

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
    /// File that holds the API key. Without it, the key is the value of the environment variable DOCENT_KEY
    #[arg(long, global = true, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Output format
    #[arg(long, global = true, env = "DOCENT_OUTPUT", value_enum, default_value_t)]
    pub output: OutputFormat,
    /// Timeout for each request
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 30.0)]
    pub timeout: f64,
}

impl GlobalFlags {
    /// Creates a client for the nodes given by `--node`. It fails if an address, the timeout or the key is invalid.
    pub fn cluster_client(&self) -> Result<ClusterClient> {
        let timeout = match Duration::try_from_secs_f64(self.timeout) {
            Ok(timeout) if !timeout.is_zero() => timeout,
            _ => return Err(CliError::usage(format!("--timeout {}: must be more than 0 seconds", self.timeout))),
        };
        let options = ClientOptions::new(timeout).with_key(self.key()?);
        Ok(ClusterClient::with_options(&self.nodes, options)?)
    }

    /// Returns the API key from `--key-file` or the environment. No error quotes it.
    fn key(&self) -> Result<Option<ClientKey>> {
        if let Some(path) = &self.key_file {
            return read_key_file(path).map(Some);
        }
        let Some(value) = std::env::var_os(KEY_VARIABLE).filter(|value| !value.is_empty()) else { return Ok(None) };
        let key = value.to_string_lossy().parse();
        key.map(Some).map_err(|error| CliError::usage(format!("{KEY_VARIABLE}: {error}")))
    }

    /// Returns true if the output should be JSON.
    pub fn is_json(&self) -> bool {
        self.output == OutputFormat::Json
    }
}

fn read_key_file(path: &Path) -> Result<ClientKey> {
    if path.to_string_lossy().starts_with(API_KEY_PREFIX) && !path.exists() {
        let error = CliError::usage("--key-file takes the path of a file, but was given a key");
        return Err(error.with_hint(format!("write the key to a file, or set {KEY_VARIABLE}")));
    }
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| CliError::usage(format!("cannot read key file {}: {error}", path.display())))?;

    // Another file, such as the cluster secret, must not be sent to a node by mistake.
    let text = String::from_utf8_lossy(&bytes);
    match text.parse() {
        Ok(key) if text.trim_start().starts_with("docent_") => Ok(key),
        _ => Err(CliError::usage(format!("key file {} does not hold an API key", path.display()))
            .with_hint("it must hold the one line that `docent keys create` or `docent keys bootstrap` prints")),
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

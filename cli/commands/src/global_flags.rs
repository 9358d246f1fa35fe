//! The flags that every command accepts: which nodes to call with which CA and key, how long to wait, and how to format
//! the output.
//!
//! A flag wins over its environment variable, and both win over a profile. The variables are not declared to clap,
//! which would print a key in `--help`, and would not let `docent profile set` tell them from flags.

use crate::error::{CliError, Result};
use crate::output::{self, OutputFormat};
use crate::profiles::{ClusterProfile, ProfileFile};
use clap::Args;
use docent_client::{CaCertificates, ClientKey, ClientOptions, ClusterClient, CollectionName};
use docent_security::api_key::{API_KEY_PREFIX, PUBLISHABLE_KEY_PREFIX};
use docent_security::oidc::{MAX_PROVIDER_TOKEN_BYTES, is_provider_token};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The heading in `--help` of the flags that say how to call a cluster.
pub(crate) const CONNECTION_HEADING: &str = "Connection options";

const NODES_VARIABLE: &str = "DOCENT_NODES";
const CA_FILE_VARIABLE: &str = "DOCENT_CA_FILE";
const KEY_VARIABLE: &str = "DOCENT_KEY";
const COLLECTION_VARIABLE: &str = "DOCENT_COLLECTION";
const PROFILE_VARIABLE: &str = "DOCENT_PROFILE";
/// The first node of `docent up`.
const DEFAULT_NODE: &str = "127.0.0.1:7501";
/// No more than this is read, so that a path to a large file or a device fails quickly.
const MAX_KEY_FILE_BYTES: u64 = 2 * MAX_PROVIDER_TOKEN_BYTES as u64;

/// Flags of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub struct GlobalFlags {
    /// Query address of a node; several (repeated, or separated by commas) are tried in turn. Without https:// or
    /// http://, TLS is used unless the host is loopback and no CA is given. Default: DOCENT_NODES, the profile's
    /// addresses, or 127.0.0.1:7501
    #[arg(id = "node", long = "node", global = true, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub nodes: Vec<String>,
    /// PEM file of the CA that issued the nodes' certificates. Default: DOCENT_CA_FILE, the profile's CA, or the
    /// system's
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub ca_file: Option<PathBuf>,
    /// File that holds the API key. Default: the value of DOCENT_KEY, or the profile's key for the profile's addresses
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub key_file: Option<PathBuf>,
    /// Profile that holds the addresses, the CA and the key. Default: DOCENT_PROFILE, or the one that
    /// `docent profile use` chose
    #[arg(id = "profile_name", long = "profile", global = true, value_name = "NAME")]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub profile: Option<String>,
    /// Collection to act in. Default: DOCENT_COLLECTION, the API key's collection, or `default`
    #[arg(long, global = true, value_name = "NAME", value_parser = parse_collection_name)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub collection: Option<CollectionName>,
    /// Whether the command acts in no collection.
    #[arg(skip)]
    pub is_cluster_wide: bool,
    /// Output format
    #[arg(long, global = true, env = "DOCENT_OUTPUT", value_enum, default_value_t, display_order = 900)]
    pub output: OutputFormat,
    /// Timeout for each request
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 30.0)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub timeout: f64,
}

impl GlobalFlags {
    /// Creates a client from the flags, the environment and the profile.
    ///
    /// # Errors
    /// Fails if the timeout, the profile, an address, the CA or the key is invalid. No error quotes the key.
    pub fn cluster_client(&self) -> Result<ClusterClient> {
        self.client_for(self.selected_target()?, self.collection()?)
    }

    /// Creates a client without a key for each address of the selected cluster.
    pub(crate) fn anonymous_node_clients(&self) -> Result<Vec<ClusterClient>> {
        let ClusterProfile { nodes, ca, .. } = self.selected_target()?;
        let targets = nodes.into_iter().map(|node| ClusterProfile { nodes: vec![node], ca: ca.clone(), key: None });
        targets.map(|target| self.client_for(target, None)).collect()
    }

    /// Returns the selected cluster with the CA and the key of the flags and the environment.
    fn selected_target(&self) -> Result<ClusterProfile> {
        let mut target = self.select_cluster()?;
        if let Some(path) = self.ca_file.clone().or_else(|| variable(CA_FILE_VARIABLE).map(PathBuf::from)) {
            target.ca = Some(read_ca_file(&path)?);
        }
        if let Some(path) = &self.key_file {
            target.key = Some(read_key_file(path)?);
        } else if let Some(key) = variable(KEY_VARIABLE) {
            key.parse::<ClientKey>().map_err(|error| CliError::usage(format!("{KEY_VARIABLE}: {error}")))?;
            target.key = Some(key);
        }
        Ok(target)
    }

    /// Creates a client for `target`. Of the flags, only the timeout applies.
    pub(crate) fn client_for(
        &self,
        target: ClusterProfile,
        collection: Option<CollectionName>,
    ) -> Result<ClusterClient> {
        let timeout = match Duration::try_from_secs_f64(self.timeout) {
            Ok(timeout) if !timeout.is_zero() => timeout,
            _ => return Err(CliError::usage(format!("--timeout {}: must be more than 0 seconds", self.timeout))),
        };
        // Only a profile that was edited by hand can fail here.
        let ca = target.ca.map(|pem| CaCertificates::from_pem(pem.as_bytes())).transpose();
        let ca = ca.map_err(|error| CliError::usage(format!("the profile's CA: {error}")))?;
        let key = target.key.map(|key| key.parse()).transpose();
        let key = key.map_err(|error| CliError::usage(format!("the profile's key: {error}")))?;
        let options = ClientOptions::new(timeout).with_ca(ca).with_key(key).with_collection(collection);
        Ok(ClusterClient::with_options(&target.nodes, options)?)
    }

    /// Returns the collection that the flag or the variable names.
    ///
    /// # Errors
    /// Fails if the variable is invalid or empty, so that a script that failed to set it does not act in `default`.
    pub fn collection(&self) -> Result<Option<CollectionName>> {
        if self.collection.is_some() || self.is_cluster_wide {
            return Ok(self.collection.clone());
        }
        let name = std::env::var_os(COLLECTION_VARIABLE).map(|name| parse_collection_name(&name.to_string_lossy()));
        name.transpose().map_err(|message| CliError::usage(format!("{COLLECTION_VARIABLE}: {message}")))
    }

    /// Returns the addresses to call, with as much of the profile as applies to them.
    fn select_cluster(&self) -> Result<ClusterProfile> {
        let named_profile = self.profile.clone().or_else(|| variable(PROFILE_VARIABLE));
        let Some(nodes) = self.given_nodes() else {
            let file = ProfileFile::read()?;
            return match named_profile.as_ref().or(file.current.as_ref()) {
                Some(name) => file.get(name).cloned(),
                None => Ok(ClusterProfile { nodes: vec![DEFAULT_NODE.to_owned()], ca: None, key: None }),
            };
        };

        // These addresses may be another cluster's. They never get a profile's key, and the current profile is ignored.
        let Some(name) = named_profile else { return Ok(ClusterProfile { nodes, ca: None, key: None }) };
        let ca = ProfileFile::read()?.get(&name)?.ca.clone();
        if !self.is_json() {
            output::print_note(format!(
                "--node or {NODES_VARIABLE} replaces the addresses of profile {name}, so its key is not sent"
            ));
        }
        Ok(ClusterProfile { nodes, ca, key: None })
    }

    /// Returns the addresses of the flag or of the variable. An empty variable gives an invalid address, so that a
    /// script that failed to set it does not call the current profile's cluster instead.
    fn given_nodes(&self) -> Option<Vec<String>> {
        if !self.nodes.is_empty() {
            return Some(self.nodes.clone());
        }
        let list = std::env::var_os(NODES_VARIABLE)?;
        Some(list.to_string_lossy().split(',').map(str::to_owned).collect())
    }

    /// Returns true if the output should be JSON.
    pub fn is_json(&self) -> bool {
        self.output == OutputFormat::Json
    }
}

fn parse_collection_name(text: &str) -> Result<CollectionName, String> {
    CollectionName::new(text).map_err(|error| error.message)
}

/// Returns the value of an environment variable, unless it is unset or empty.
pub fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns the PEM text of a CA file, after checking that it holds certificates.
pub(crate) fn read_ca_file(path: &Path) -> Result<String> {
    let hint = "give a PEM file, such as the output of `docent secret ca` or ca.pem from a member's data directory";
    let pem = crate::settings_file::read(path).map_err(|error| CliError::usage(error.to_string()).with_hint(hint))?;
    match CaCertificates::from_pem(pem.as_bytes()) {
        Ok(_) => Ok(pem),
        Err(error) => Err(CliError::usage(format!("CA file {}: {error}", path.display())).with_hint(hint)),
    }
}

/// Returns the text of the key or OpenID Connect token in a file, after checking that it is one.
pub(crate) fn read_key_file(path: &Path) -> Result<String> {
    let argument = path.to_string_lossy();
    if (argument.starts_with(API_KEY_PREFIX) || is_provider_token(&argument)) && !path.exists() {
        let error = CliError::usage("--key-file takes the path of a file, but was given a key");
        return Err(error.with_hint(format!("write the key to a file, or set {KEY_VARIABLE}")));
    }
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| CliError::usage(format!("cannot read key file {}: {error}", path.display())))?;

    // Another file, such as the cluster secret or a signing key, must not be sent to a node by mistake.
    let text = String::from_utf8_lossy(&bytes);
    let is_api_key =
        [API_KEY_PREFIX, PUBLISHABLE_KEY_PREFIX].iter().any(|prefix| text.trim_start().starts_with(prefix));
    match text.parse::<ClientKey>() {
        Ok(_) if is_api_key || is_provider_token(text.trim()) => Ok(text.trim().to_owned()),
        _ => {
            Err(CliError::usage(format!("key file {} does not hold an API key or a provider's token", path.display()))
                .with_hint("it must hold the one line that `docent keys create` or `docent keys bootstrap` prints"))
        }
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

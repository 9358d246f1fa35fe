//! How to call a local cluster: the clients of `docent up` and `docent demo`, and the commands that they suggest.
//!
//! Nothing here depends on a profile or on the environment, which may describe another cluster.

use crate::error::{CliError, Result};
use crate::local::layout::LocalClusterLayout;
use crate::output;
use crate::profiles::{self, ProfileFile};
use docent_client::{CaCertificates, ClientKey, ClientOptions, ClusterClient};
use docent_ingest::plausibility::shell_quote;
use docent_security::ClusterSecret;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The CA and the admin key of a local cluster that runs with `--secure`.
#[derive(Debug)]
pub struct LocalCredentials {
    /// The absolute path of the CA certificate.
    pub ca_file: PathBuf,
    /// The absolute path of the bootstrap key.
    pub key_file: PathBuf,
    ca_pem: String,
    ca: CaCertificates,
    key: ClientKey,
}

impl LocalCredentials {
    /// Derives both from the secret and writes them to `dir`, replacing those of a secret that has been rotated.
    pub(super) fn write(dir: &Path, secret: &ClusterSecret) -> Result<LocalCredentials> {
        let ca_file = dir.join("ca.pem");
        let pem = secret.authorities_pem();
        profiles::replace(&ca_file, &pem).map_err(|error| CliError::io("write", &ca_file, &error))?;
        let key_file = dir.join("admin.key");
        let key = secret.bootstrap_key().reveal();
        profiles::replace(&key_file, &format!("{key}\n")).map_err(|error| CliError::io("write", &key_file, &error))?;
        Ok(LocalCredentials {
            ca_file,
            key_file,
            ca: CaCertificates::from_pem(pem.as_bytes()).map_err(|error| CliError::failed(error.to_string()))?,
            key: key.parse::<ClientKey>().map_err(|error| CliError::failed(error.to_string()))?,
            ca_pem: pem,
        })
    }
}

/// Creates a client for the node at `addr`, which uses TLS if there are credentials.
pub(super) fn client(addr: String, credentials: Option<&LocalCredentials>, timeout: Duration) -> Result<ClusterClient> {
    let options = ClientOptions::new(timeout)
        .with_ca(credentials.map(|credentials| credentials.ca.clone()))
        .with_key(credentials.map(|credentials| credentials.key.clone()));
    Ok(ClusterClient::with_options(&[addr], options)?)
}

/// Returns the address of the web console on the cluster's first node.
pub fn console_url(layout: &LocalClusterLayout) -> String {
    let scheme = if layout.credentials.is_some() { "https" } else { "http" };
    format!("{scheme}://{}/", layout.query_addr(1))
}

/// Returns shell commands that run each of `subcommands`, and then `curl`, against the node at `addr`.
pub fn example_commands(addr: &str, credentials: Option<&LocalCredentials>, subcommands: &[&str]) -> Vec<String> {
    let Some(credentials) = credentials else {
        let commands = subcommands.iter().map(|subcommand| format!("docent {subcommand} --node {addr}"));
        return commands.chain([format!("curl -s http://{addr}/v1/popular")]).collect();
    };
    let ca_file = shell_quote(&credentials.ca_file.to_string_lossy());
    let key_file = shell_quote(&credentials.key_file.to_string_lossy());
    let mut commands =
        vec![format!("docent profile set docent-up --node https://{addr} --ca-file {ca_file} --key-file {key_file}")];
    commands.extend(subcommands.iter().map(|subcommand| format!("docent {subcommand} --profile docent-up")));
    commands.push(format!(
        "curl -s --cacert {ca_file} -H \"Authorization: Bearer $(cat {key_file})\" https://{addr}/v1/popular"
    ));
    commands
}

/// Warns if commands without `--node` would call another cluster than this one.
pub fn warn_about_current_profile(layout: &LocalClusterLayout) {
    // A file that cannot be read does not concern the local cluster. The commands that need it report the error.
    let Ok(file) = ProfileFile::read() else { return };
    let Some(name) = &file.current else { return };
    let Ok(profile) = file.get(name) else { return };
    let addrs = layout.query_addrs();
    let has_same_address = profile.nodes.iter().any(|node| addrs.iter().any(|addr| node.ends_with(addr)));
    let has_same_ca =
        profile.ca.as_deref() == layout.credentials.as_ref().map(|credentials| credentials.ca_pem.as_str());
    if !has_same_address || !has_same_ca {
        output::print_note(format!(
            "commands without --node call the cluster of profile {name}, not this one; `docent profile use --none` \
             changes that"
        ));
    }
}

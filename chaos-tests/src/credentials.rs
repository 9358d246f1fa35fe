//! The CA, the API key and the collection with which the harness's clients call each address.
//!
//! Clients are created from bare addresses throughout the harness, often on threads that have no access to their
//! cluster. A test cluster or a drill therefore registers its credentials here for each of its members. Any other
//! address is called in plaintext and without a key.

use anyhow::{Context, Result};
use docent_client::{CaCertificates, NodeAddress};
use parking_lot::RwLock;
use rustls::pki_types::ServerName;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// The environment variable from which the CLI takes its key.
pub const KEY_VARIABLE: &str = "DOCENT_KEY";
const CA_FILE_VARIABLE: &str = "DOCENT_CA_FILE";
const COLLECTION_VARIABLE: &str = "DOCENT_COLLECTION";
const NODES_VARIABLE: &str = "DOCENT_NODES";

static CREDENTIALS_BY_ADDRESS: RwLock<BTreeMap<String, ClientCredentials>> = RwLock::new(BTreeMap::new());

/// How clients call the members of one cluster.
#[derive(Clone, Default)]
pub struct ClientCredentials {
    /// `None` for plaintext.
    pub trust: Option<TlsTrust>,
    pub key: Option<String>,
    /// The collection that requests name, if any.
    pub collection: Option<String>,
}

/// The CAs that a TLS client trusts.
#[derive(Clone, Debug)]
pub struct TlsTrust {
    pub certificates: CaCertificates,
    /// The file from which they were read, or `None` if they are the system's.
    file: Option<PathBuf>,
}

impl TlsTrust {
    /// Reads a PEM file, or the system's CAs if there is none.
    pub fn load(file: Option<&Path>) -> Result<TlsTrust> {
        let Some(file) = file else { return Ok(TlsTrust { certificates: CaCertificates::from_system(), file: None }) };
        let pem = std::fs::read(file).with_context(|| format!("cannot read the CA file {}", file.display()))?;
        let certificates = CaCertificates::from_pem(&pem).with_context(|| format!("CA file {}", file.display()))?;
        Ok(TlsTrust { certificates, file: Some(file.to_owned()) })
    }
}

/// A blocking connection, with or without TLS.
pub trait BlockingStream: Read + Write {}

impl<T: Read + Write> BlockingStream for T {}

impl ClientCredentials {
    /// Returns `addr` with the scheme that these credentials use.
    pub fn url(&self, addr: &str) -> String {
        let scheme = if self.trust.is_some() { "https" } else { "http" };
        format!("{scheme}://{addr}")
    }

    /// Layers TLS over a connection to `addr`, if these credentials use it. The first read or write does the handshake.
    pub fn wrap(&self, socket: TcpStream, addr: &str) -> io::Result<Box<dyn BlockingStream>> {
        let Some(trust) = &self.trust else { return Ok(Box::new(socket)) };
        let address = NodeAddress::parse(addr, true).map_err(io::Error::other)?;
        let name = ServerName::try_from(address.host().to_owned()).map_err(io::Error::other)?;
        let config = Arc::new(trust.certificates.client_config());
        let connection = rustls::ClientConnection::new(config, name).map_err(io::Error::other)?;
        Ok(Box::new(rustls::StreamOwned::new(connection, socket)))
    }
}

/// Hides the key.
impl std::fmt::Debug for ClientCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientCredentials").field("uses_tls", &self.trust.is_some()).finish_non_exhaustive()
    }
}

/// Sets the credentials with which clients that are created from now on call `addr`.
pub fn register(addr: &str, credentials: &ClientCredentials) {
    CREDENTIALS_BY_ADDRESS.write().insert(addr.to_owned(), credentials.clone());
}

/// Returns the credentials with which to call `addr`.
pub fn for_address(addr: &str) -> ClientCredentials {
    CREDENTIALS_BY_ADDRESS.read().get(addr).cloned().unwrap_or_default()
}

/// Keeps the profiles and variables of whoever runs the harness from the CLI, or from a script that runs it.
pub fn isolate_cli(command: &mut Command) -> &mut Command {
    for variable in [NODES_VARIABLE, CA_FILE_VARIABLE, KEY_VARIABLE, COLLECTION_VARIABLE, "DOCENT_PROFILE"] {
        command.env_remove(variable);
    }
    // No profile can be found or created under a device. A test of profiles sets its own directory afterwards.
    command.env("XDG_CONFIG_HOME", "/dev/null")
}

/// Sets the environment with which the CLI, or a script that runs it, calls these nodes of one cluster.
pub fn direct_cli_to<'a>(command: &'a mut Command, nodes: &[String]) -> &'a mut Command {
    let credentials = nodes.first().map(|addr| for_address(addr)).unwrap_or_default();
    let ca_file = credentials.trust.as_ref().and_then(|trust| trust.file.as_ref());
    // Scripts expect bare addresses, so a scheme is added only where the CLI would otherwise choose the other one.
    let addresses = nodes.iter().map(|addr| match NodeAddress::parse(addr, ca_file.is_some()) {
        Ok(address) if address.uses_tls() != credentials.trust.is_some() => credentials.url(addr),
        _ => addr.clone(),
    });
    isolate_cli(command).env(NODES_VARIABLE, addresses.collect::<Vec<_>>().join(","));
    if let Some(file) = ca_file {
        command.env(CA_FILE_VARIABLE, file);
    }
    if let Some(key) = &credentials.key {
        command.env(KEY_VARIABLE, key);
    }
    if let Some(name) = &credentials.collection {
        command.env(COLLECTION_VARIABLE, name);
    }
    command
}

//! The directory of a local cluster.
//!
//! ```text
//! DIR.key                     the data key (mode 0600), unless another file is given
//! DIR/cluster.toml            the topology; marks the directory as a local cluster's
//! DIR/secret                  signs certificates and join tokens (mode 0600)
//! DIR/ca.pem, DIR/admin.key   what clients need if the cluster runs with `--secure` (mode 0600)
//! DIR/.lock                   locked by the running `docent up`
//! DIR/coordinator-1/          config.toml, data/
//! DIR/node-1/                 config.toml, token (mode 0600), data/
//! DIR/coordinator-1.log, DIR/node-1.log
//! ```
//!
//! The settings files are written only once, so the operator can edit them. A later start changes only whether a
//! node requires TLS and keys.

use crate::error::{CliError, Result};
use crate::local::access::{self, LocalCredentials};
use crate::local::data_key::LocalDataKey;
use crate::local::port_settings::write_port_settings;
use crate::profiles;
use docent_backup::manifest::BackupManifest;
use docent_client::ClusterClient;
use docent_runtime::disk::durable;
use docent_security::{ClusterSecret, JoinTokenOptions};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use toml::{Table, Value};

pub const TOPOLOGY_FILE: &str = "cluster.toml";
const LOCK_FILE: &str = ".lock";
const TOPOLOGY_FORMAT_VERSION: u32 = 1;
/// The distance between port ranges. Member `i` uses `base + i` for queries and `base + 100 + i` for internal traffic,
/// or `base - 100 + i` if it is a coordinator.
const PORT_STEP: u16 = 100;
/// The maximum number of nodes in a local cluster. With more, the query ports would overlap the internal ones.
const MAX_NODES: u16 = 99;
/// The maximum number of coordinators. More would only slow down every metadata change.
const MAX_COORDINATORS: u16 = 9;

/// The topology of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalTopology {
    /// The version of this file.
    pub format: u32,
    /// The number of nodes, 1 to 99.
    pub nodes: u16,
    /// The number of coordinators, 1 to 9 and preferably odd.
    pub coordinators: u16,
    /// The port from which all others are derived.
    pub base_port: u16,
    /// The number of replicas of each shard.
    pub replication: u16,
    /// The key of the slot hash, in hexadecimal. If absent, the cluster draws a random one when it bootstraps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement_key: Option<String>,
    /// The number of user shards, or `None` for the coordinator's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_shards: Option<u16>,
    /// The number of item shards, or `None` for the coordinator's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item_shards: Option<u16>,
    /// Names the data key, so that no other is ever created or used for this cluster's data.
    #[serde(default)]
    pub data_key_fingerprint: String,
    /// The file of the data key, if it is not the default one beside the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_key_file: Option<PathBuf>,
    /// Whether the cluster has been started with `--secure`. It then always requires TLS and keys.
    #[serde(default)]
    pub is_secure: bool,
}

/// The topology requested on the command line. An absent value falls back to the directory's, then to the default.
#[derive(Clone, Debug, Default)]
pub struct RequestedTopology {
    /// The number of nodes; the default is 3.
    pub nodes: Option<u16>,
    /// The number of coordinators; the default is 3.
    pub coordinators: Option<u16>,
    /// The port from which all others are derived; the default is 7500.
    pub base_port: Option<u16>,
    /// The number of replicas of each shard; the default is 3, or the number of nodes if that is lower.
    pub replication: Option<u16>,
    /// The key of the slot hash, as 32 hexadecimal digits.
    pub placement_key: Option<String>,
    /// The number of user shards of a new cluster, or `None` for the coordinator's default.
    pub user_shards: Option<u16>,
    /// The number of item shards of a new cluster, or `None` for the coordinator's default.
    pub item_shards: Option<u16>,
    /// An existing data key file to use instead of the one beside the directory.
    pub data_key_file: Option<PathBuf>,
    /// Names the data key that the cluster must have to restore a backup.
    pub data_key_fingerprint: Option<String>,
    /// Whether clients need TLS and keys.
    pub is_secure: bool,
}

impl RequestedTopology {
    /// Gives a new local cluster the shards and the placement key of a backup, and makes it require its data key.
    ///
    /// # Errors
    /// Fails if `key_file` is missing or holds another key.
    pub fn match_backup(&mut self, manifest: &BackupManifest, key_file: &Path) -> Result<()> {
        let (users, items) = manifest.shard_counts();
        // The conversions cannot fail, because the coordinator allows at most 64 shards of each kind.
        self.user_shards = u16::try_from(users).ok();
        self.item_shards = u16::try_from(items).ok();
        self.placement_key = Some(manifest.placement_key(key_file)?);
        self.data_key_fingerprint = Some(manifest.data_key_fingerprint.clone());
        Ok(())
    }

    /// Fills in the defaults for a new cluster in `dir`, validates the result, and then finds or creates its data key.
    fn resolve(&self, dir: &Path) -> Result<LocalTopology> {
        let nodes = self.nodes.unwrap_or(3);
        let coordinators = self.coordinators.unwrap_or(3);
        let base_port = self.base_port.unwrap_or(7_500);
        let replication = self.replication.unwrap_or(3.min(nodes));
        for (flag, count, max) in [("--nodes", nodes, MAX_NODES), ("--coordinators", coordinators, MAX_COORDINATORS)] {
            if !(1..=max).contains(&count) {
                return Err(CliError::usage(format!("{flag} {count}: must be 1 to {max}")));
            }
        }
        if !(1..=nodes).contains(&replication) {
            return Err(CliError::usage(format!(
                "--replication {replication}: must be 1 to the number of nodes, {nodes}"
            )));
        }
        if !(1_024 + PORT_STEP..=u16::MAX - 2 * PORT_STEP).contains(&base_port) {
            return Err(CliError::usage(format!("--base-port {base_port}: must be 1124 to 65335")));
        }
        if let Some(key) = &self.placement_key
            && (key.len() != 32 || !key.bytes().all(|b| b.is_ascii_hexdigit()))
        {
            return Err(CliError::usage(format!("--placement-key {key:?}: must be 32 hexadecimal digits")));
        }
        let data_key = LocalDataKey::open(dir, self.data_key_file.as_deref(), self.data_key_fingerprint.as_deref())?;
        Ok(LocalTopology {
            format: TOPOLOGY_FORMAT_VERSION,
            nodes,
            coordinators,
            base_port,
            replication,
            placement_key: self.placement_key.clone(),
            user_shards: self.user_shards,
            item_shards: self.item_shards,
            data_key_fingerprint: data_key.fingerprint,
            data_key_file: self.data_key_file.is_some().then_some(data_key.path),
            is_secure: self.is_secure,
        })
    }

    /// Checks that the existing cluster in `dir` agrees with every value that was explicitly requested.
    fn check_matches(&self, dir: &Path, existing: &LocalTopology) -> Result<()> {
        let Some(difference) = self.describe_difference(existing) else { return Ok(()) };
        Err(CliError::usage(format!("{} holds a cluster that was created with {difference}", dir.display()))
            .with_hint("omit the flag to start that cluster, or use another --data-dir"))
    }

    fn describe_difference(&self, existing: &LocalTopology) -> Option<String> {
        for (flag, requested, actual) in [
            ("--nodes", self.nodes, existing.nodes),
            ("--coordinators", self.coordinators, existing.coordinators),
            ("--base-port", self.base_port, existing.base_port),
            ("--replication", self.replication, existing.replication),
        ] {
            if let Some(requested) = requested
                && requested != actual
            {
                return Some(format!("{flag} {actual}, not {flag} {requested}"));
            }
        }
        if self.placement_key.is_some() && self.placement_key != existing.placement_key {
            return Some("its own placement key, not another --placement-key".to_owned());
        }
        if self.data_key_fingerprint.as_ref().is_some_and(|required| *required != existing.data_key_fingerprint) {
            return Some("another data key than the backup's".to_owned());
        }
        None
    }
}

/// The role of a member process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalMemberKind {
    /// Stores the cluster metadata.
    Coordinator,
    /// Hosts shards and serves queries.
    Node,
}

impl LocalMemberKind {
    /// Returns the subcommand that runs a member of this kind.
    pub fn subcommand(self) -> &'static str {
        match self {
            LocalMemberKind::Coordinator => "coordinator",
            LocalMemberKind::Node => "node",
        }
    }
}

/// One process of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocalMember {
    pub kind: LocalMemberKind,
    /// The member's number among those of its kind, counted from 1.
    pub number: u16,
}

impl LocalMember {
    /// Returns the member's name, such as `node-1`.
    pub fn name(self) -> String {
        format!("{}-{}", self.kind.subcommand(), self.number)
    }
}

/// A local cluster's directory, which this process has locked.
pub struct LocalClusterLayout {
    /// The absolute path.
    pub dir: PathBuf,
    pub topology: LocalTopology,
    /// The absolute path of the data key, which may have moved since the nodes' settings were written.
    pub data_key_file: PathBuf,
    /// What clients need, or `None` if the nodes accept plaintext without a key.
    pub credentials: Option<LocalCredentials>,
    /// Whether this process created the cluster.
    pub is_new: bool,
    /// If true, the members do not inherit this process's `DOCENT_NODE__*` and `DOCENT_COORDINATOR__*` variables, which
    /// may be those of a real member with its data directory.
    pub ignores_settings_in_environment: bool,
    /// Keeps a second `docent up` from using the directory.
    _lock: File,
}

impl LocalClusterLayout {
    /// Creates a cluster in `given_dir`, or opens the one that is there, and locks the directory.
    ///
    /// # Errors
    /// Fails if the directory is locked, has unrelated content, or holds a cluster with a different topology,
    /// and if the data key is missing or wrong.
    pub fn prepare(given_dir: &Path, requested: &RequestedTopology) -> Result<LocalClusterLayout> {
        create_private_dir(given_dir).map_err(|error| CliError::io("use", given_dir, &error))?;
        let dir = given_dir.canonicalize().map_err(|error| CliError::io("use", given_dir, &error))?;
        let existing = read_topology(&dir.join(TOPOLOGY_FILE))?;
        if existing.is_none() && has_content(&dir).map_err(|error| CliError::io("use", given_dir, &error))? {
            let message =
                format!("{} is not empty and holds no cluster of `docent up` (no {TOPOLOGY_FILE})", dir.display());
            return Err(CliError::usage(message).with_hint("choose an empty or a new directory with --data-dir"));
        }
        let lock = lock_directory(&dir)?;
        let is_new = existing.is_none();
        let mut topology = match existing {
            Some(topology) => {
                requested.check_matches(&dir, &topology)?;
                topology
            }
            None => requested.resolve(&dir)?,
        };
        let given_path = requested.data_key_file.as_deref().or(topology.data_key_file.as_deref());
        // A topology that was written by hand names no key. It may get one as long as the cluster has never started.
        let needs_key = topology.data_key_fingerprint.is_empty() && !dir.join("secret").exists();
        let required_key = (!needs_key).then_some(topology.data_key_fingerprint.as_str());
        let data_key = LocalDataKey::open(&dir, given_path, required_key)?;
        let becomes_secure = requested.is_secure && !topology.is_secure;
        if needs_key {
            topology.data_key_fingerprint = data_key.fingerprint;
        }
        topology.is_secure |= requested.is_secure;
        if needs_key || becomes_secure {
            let file = dir.join(TOPOLOGY_FILE);
            let text = topology_text(&topology)?;
            profiles::replace(&file, &text).map_err(|error| CliError::io("replace", &file, &error))?;
        }
        let data_key_file = data_key.path;
        let mut layout = LocalClusterLayout {
            dir,
            topology,
            data_key_file,
            credentials: None,
            is_new,
            ignores_settings_in_environment: false,
            _lock: lock,
        };
        layout.write_missing_files()?;
        if layout.topology.is_secure {
            let secret = ClusterSecret::read(&layout.secret_file())?;
            layout.credentials = Some(LocalCredentials::write(&layout.dir, &secret)?);
        }
        Ok(layout)
    }

    /// Writes the files that do not exist yet, so that an interrupted first start can be completed.
    fn write_missing_files(&self) -> Result<()> {
        create_if_missing(&self.dir.join(TOPOLOGY_FILE), &topology_text(&self.topology)?)?;
        let secret_file = self.secret_file();
        let secret = if secret_file.exists() {
            ClusterSecret::read(&secret_file)?
        } else {
            ClusterSecret::create(&secret_file)?
        };
        for member in self.members() {
            let dir = self.member_dir(member);
            create_private_dir(&dir).map_err(|error| CliError::io("create", &dir, &error))?;
            let settings = match member.kind {
                LocalMemberKind::Coordinator => self.coordinator_settings(member.number),
                LocalMemberKind::Node => {
                    let token = dir.join("token");
                    if !token.exists() {
                        let text = secret.create_token(JoinTokenOptions::SINGLE_USE_WITHOUT_EXPIRY)?;
                        create_if_missing(&token, &format!("{text}\n"))?;
                    }
                    self.node_settings(member.number)
                }
            };
            create_if_missing(&self.config_path(member), &settings.to_string())?;
            if member.kind == LocalMemberKind::Node {
                write_port_settings(&self.config_path(member), self.topology.is_secure)?;
            }
        }
        Ok(())
    }

    fn coordinator_settings(&self, number: u16) -> Table {
        let topology = &self.topology;
        let dir = self.member_dir(LocalMember { kind: LocalMemberKind::Coordinator, number });
        let mut table = Table::from_iter([
            ("data_dir".to_owned(), path_value(&dir.join("data"))),
            ("id".to_owned(), Value::from(i64::from(number))),
            ("listen".to_owned(), Value::from(self.coordinator_addr(number))),
            ("coordinators".to_owned(), self.coordinator_addrs()),
            ("secret_file".to_owned(), path_value(&self.secret_file())),
            ("expect_nodes".to_owned(), Value::from(i64::from(topology.nodes))),
            ("replication".to_owned(), Value::from(i64::from(topology.replication))),
        ]);
        if let Some(key) = &topology.placement_key {
            table.insert("placement_key".to_owned(), Value::from(key.as_str()));
        }
        for (name, shards) in [("user_shards", topology.user_shards), ("item_shards", topology.item_shards)] {
            if let Some(shards) = shards {
                table.insert(name.to_owned(), Value::from(i64::from(shards)));
            }
        }
        table
    }

    fn node_settings(&self, number: u16) -> Table {
        let member = LocalMember { kind: LocalMemberKind::Node, number };
        let dir = self.member_dir(member);
        Table::from_iter([
            ("name".to_owned(), Value::from(member.name())),
            ("data_dir".to_owned(), path_value(&dir.join("data"))),
            ("data_key_file".to_owned(), path_value(&self.data_key_file)),
            ("internal_listen".to_owned(), Value::from(self.node_internal_addr(number))),
            ("query_listen".to_owned(), Value::from(self.query_addr(number))),
            ("coordinators".to_owned(), self.coordinator_addrs()),
            ("token_file".to_owned(), path_value(&dir.join("token"))),
        ])
    }

    fn coordinator_addrs(&self) -> Value {
        Value::Array((1..=self.topology.coordinators).map(|n| Value::from(self.coordinator_addr(n))).collect())
    }

    /// Returns the ports of the first coordinator and the first node of a cluster with this base port.
    pub fn first_member_ports(base_port: u16) -> [u16; 3] {
        [base_port - PORT_STEP + 1, base_port + 1, base_port + PORT_STEP + 1]
    }

    fn coordinator_addr(&self, number: u16) -> String {
        loopback_addr(self.topology.base_port - PORT_STEP + number)
    }

    fn node_internal_addr(&self, number: u16) -> String {
        loopback_addr(self.topology.base_port + PORT_STEP + number)
    }

    /// Returns the path of the cluster secret.
    pub fn secret_file(&self) -> PathBuf {
        self.dir.join("secret")
    }

    fn member_dir(&self, member: LocalMember) -> PathBuf {
        self.dir.join(member.name())
    }

    /// Returns all members, coordinators first.
    pub fn members(&self) -> Vec<LocalMember> {
        let coordinators =
            (1..=self.topology.coordinators).map(|number| LocalMember { kind: LocalMemberKind::Coordinator, number });
        let nodes = (1..=self.topology.nodes).map(|number| LocalMember { kind: LocalMemberKind::Node, number });
        coordinators.chain(nodes).collect()
    }

    /// Returns the path of a member's settings file.
    pub fn config_path(&self, member: LocalMember) -> PathBuf {
        self.member_dir(member).join("config.toml")
    }

    /// Returns the path of a member's log.
    pub fn log_path(&self, member: LocalMember) -> PathBuf {
        self.dir.join(format!("{}.log", member.name()))
    }

    /// Returns the client-facing address of node `number`.
    pub fn query_addr(&self, number: u16) -> String {
        loopback_addr(self.topology.base_port + number)
    }

    /// Creates a client for node `number`.
    pub fn client(&self, number: u16, timeout: Duration) -> Result<ClusterClient> {
        access::client(self.query_addr(number), self.credentials.as_ref(), timeout)
    }

    /// Returns the client-facing addresses of all nodes.
    pub fn query_addrs(&self) -> Vec<String> {
        (1..=self.topology.nodes).map(|number| self.query_addr(number)).collect()
    }

    /// Returns the address at which other members reach a member.
    pub fn internal_addr(&self, member: LocalMember) -> String {
        match member.kind {
            LocalMemberKind::Coordinator => self.coordinator_addr(member.number),
            LocalMemberKind::Node => self.node_internal_addr(member.number),
        }
    }

    /// Returns a member's client-facing address. A coordinator has none.
    pub fn member_query_addr(&self, member: LocalMember) -> Option<String> {
        match member.kind {
            LocalMemberKind::Coordinator => None,
            LocalMemberKind::Node => Some(self.query_addr(member.number)),
        }
    }
}

fn loopback_addr(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn path_value(path: &Path) -> Value {
    Value::from(path.display().to_string())
}

/// Creates a directory and its parents with mode 0700, unless they exist.
pub fn create_private_dir(dir: &Path) -> std::io::Result<()> {
    durable::create_dir_all(dir, 0o700)
}

/// Returns true if a directory has any entry other than the lock file and what an interrupted first start leaves.
fn has_content(dir: &Path) -> std::io::Result<bool> {
    let is_leftover = |name: &str| name.starts_with(TOPOLOGY_FILE) && name.ends_with(durable::PARTIAL_EXTENSION);
    let mut names = std::fs::read_dir(dir)?.flatten().map(|entry| entry.file_name());
    Ok(names.any(|name| name != LOCK_FILE && !is_leftover(&name.to_string_lossy())))
}

fn topology_text(topology: &LocalTopology) -> Result<String> {
    let text = toml::to_string(topology).map_err(|error| CliError::failed(error.to_string()))?;
    Ok(format!("# Written by `docent up`, which reads this file to restart the cluster.\n{text}"))
}

/// Reads the topology file. Returns `None` if it does not exist.
fn read_topology(path: &Path) -> Result<Option<LocalTopology>> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(CliError::io("read", path, &error)),
    };
    let topology: LocalTopology =
        toml::from_str(&text).map_err(|error| CliError::usage(format!("{} is damaged: {error}", path.display())))?;
    if topology.format != TOPOLOGY_FORMAT_VERSION {
        let message =
            format!("{} has format {}; this binary reads {TOPOLOGY_FORMAT_VERSION}", path.display(), topology.format);
        return Err(CliError::usage(message).with_hint("run a newer version of Docent"));
    }
    Ok(Some(topology))
}

fn lock_directory(dir: &Path) -> Result<File> {
    let path = dir.join(LOCK_FILE);
    let open = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
    let file = open.map_err(|error| CliError::io("open", &path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => {
            let message = format!("another `docent up` is already running the cluster in {}", dir.display());
            Err(CliError::failed(message).with_hint("stop it first, or use another --data-dir and --base-port"))
        }
        Err(std::fs::TryLockError::Error(error)) => Err(CliError::io("lock", &path, &error)),
    }
}

/// Writes a file with mode 0600 durably, unless it already exists.
fn create_if_missing(path: &Path, text: &str) -> Result<()> {
    match durable::create_private_file(path, text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(CliError::io("create", path, &error)),
        _ => Ok(()),
    }
}

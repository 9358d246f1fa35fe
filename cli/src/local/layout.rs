//! The directory of a local cluster.
//!
//! ```text
//! DIR/cluster.toml            the topology; marks the directory as a local cluster's
//! DIR/secret                  signs the join tokens (mode 0600)
//! DIR/.lock                   locked by the running `docent up`
//! DIR/coordinator-1/          config.toml, data/
//! DIR/node-1/                 config.toml, token (mode 0600), data/
//! DIR/coordinator-1.log, DIR/node-1.log
//! ```
//!
//! The settings files are written only once, so the operator can edit them.

use crate::error::{CliError, Result};
use docent_coordinator::secret::ClusterSecret;
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use toml::{Table, Value};

const TOPOLOGY_FILE: &str = "cluster.toml";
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
    /// Nodes, 1 to 99.
    pub nodes: u16,
    /// Coordinators, 1 to 9, preferably an odd number.
    pub coordinators: u16,
    /// The port from which all others are derived.
    pub base_port: u16,
    /// Replicas of each shard.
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
}

/// The topology requested on the command line. An absent value falls back to the directory's, then to the default.
#[derive(Clone, Debug, Default)]
pub struct RequestedTopology {
    /// Nodes, default 3.
    pub nodes: Option<u16>,
    /// Coordinators, default 3.
    pub coordinators: Option<u16>,
    /// The base port, default 7500.
    pub base_port: Option<u16>,
    /// Replicas of each shard, default 3 or the number of nodes if that is lower.
    pub replication: Option<u16>,
    /// The key of the slot hash, as 32 hexadecimal digits.
    pub placement_key: Option<String>,
    /// The number of user shards of a new cluster, or `None` for the coordinator's default.
    pub user_shards: Option<u16>,
    /// The number of item shards of a new cluster, or `None` for the coordinator's default.
    pub item_shards: Option<u16>,
}

impl RequestedTopology {
    /// Fills in the defaults for a new cluster and validates the result.
    fn resolve(&self) -> Result<LocalTopology> {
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
        Ok(LocalTopology {
            format: TOPOLOGY_FORMAT_VERSION,
            nodes,
            coordinators,
            base_port,
            replication,
            placement_key: self.placement_key.clone(),
            user_shards: self.user_shards,
            item_shards: self.item_shards,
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
    /// Its number, from 1.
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
    /// Whether this process created the cluster.
    pub is_new: bool,
    /// Keeps a second `docent up` from using the directory.
    _lock: File,
}

impl LocalClusterLayout {
    /// Creates a cluster in `dir`, or opens the one that is there, and locks the directory.
    ///
    /// # Errors
    /// Fails if the directory is locked, has unrelated content, or holds a cluster with a different topology.
    pub fn prepare(dir: &Path, requested: &RequestedTopology) -> Result<LocalClusterLayout> {
        let io = |error: std::io::Error| CliError::io("use", dir, &error);
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io)?;
        let dir = dir.canonicalize().map_err(io)?;
        let marker = dir.join(TOPOLOGY_FILE);
        let existing = match std::fs::read_to_string(&marker) {
            Ok(text) => Some(parse_topology(&marker, &text)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(CliError::io("read", &marker, &error)),
        };
        if existing.is_none()
            && std::fs::read_dir(&dir).map_err(io)?.any(|entry| entry.is_ok_and(|e| e.file_name() != ".lock"))
        {
            let message =
                format!("{} is not empty and holds no cluster of `docent up` (no {TOPOLOGY_FILE})", dir.display());
            return Err(CliError::usage(message).with_hint("choose an empty or a new directory with --data-dir"));
        }
        let lock = lock_directory(&dir)?;
        let (topology, is_new) = match existing {
            Some(topology) => {
                requested.check_matches(&dir, &topology)?;
                (topology, false)
            }
            None => (requested.resolve()?, true),
        };
        let layout = LocalClusterLayout { dir, topology, is_new, _lock: lock };
        layout.write_missing_files()?;
        Ok(layout)
    }

    /// Writes the files that do not exist yet, so that an interrupted first start can be completed.
    fn write_missing_files(&self) -> Result<()> {
        let text = toml::to_string(&self.topology).map_err(|error| CliError::failed(error.to_string()))?;
        let header = "# Written by `docent up`, which reads this file to restart the cluster.\n";
        create_if_missing(&self.dir.join(TOPOLOGY_FILE), &format!("{header}{text}"))?;
        let path = self.secret_file();
        let secret = if path.exists() { ClusterSecret::read(&path) } else { ClusterSecret::create(&path) }?;
        for member in self.members() {
            let dir = self.member_dir(member);
            DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|e| CliError::io("create", &dir, &e))?;
            let settings = match member.kind {
                LocalMemberKind::Coordinator => self.coordinator_settings(member.number),
                LocalMemberKind::Node => {
                    let token = dir.join("token");
                    if !token.exists() {
                        create_if_missing(&token, &format!("{}\n", secret.create_token()?))?;
                    }
                    self.node_settings(member.number)
                }
            };
            create_if_missing(&self.config_path(member), &settings.to_string())?;
        }
        Ok(())
    }

    fn coordinator_settings(&self, number: u16) -> Table {
        let topology = &self.topology;
        let mut table = Table::from_iter([
            (
                "data_dir".to_owned(),
                path_value(&self.member_dir(LocalMember { kind: LocalMemberKind::Coordinator, number }).join("data")),
            ),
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
        let dir = self.member_dir(LocalMember { kind: LocalMemberKind::Node, number });
        Table::from_iter([
            ("data_dir".to_owned(), path_value(&dir.join("data"))),
            ("internal_listen".to_owned(), Value::from(loopback_addr(self.topology.base_port + PORT_STEP + number))),
            ("query_listen".to_owned(), Value::from(self.query_addr(number))),
            ("coordinators".to_owned(), self.coordinator_addrs()),
            ("token_file".to_owned(), path_value(&dir.join("token"))),
        ])
    }

    fn coordinator_addrs(&self) -> Value {
        Value::Array((1..=self.topology.coordinators).map(|n| Value::from(self.coordinator_addr(n))).collect())
    }

    fn coordinator_addr(&self, number: u16) -> String {
        loopback_addr(self.topology.base_port - PORT_STEP + number)
    }

    fn secret_file(&self) -> PathBuf {
        self.dir.join("secret")
    }

    fn member_dir(&self, member: LocalMember) -> PathBuf {
        self.dir.join(member.name())
    }

    /// Returns all members, coordinators first.
    pub fn members(&self) -> Vec<LocalMember> {
        let coordinators =
            (1..=self.topology.coordinators).map(|number| LocalMember { kind: LocalMemberKind::Coordinator, number });
        coordinators
            .chain((1..=self.topology.nodes).map(|number| LocalMember { kind: LocalMemberKind::Node, number }))
            .collect()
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

    /// Returns the client-facing addresses of all nodes.
    pub fn query_addrs(&self) -> Vec<String> {
        (1..=self.topology.nodes).map(|number| self.query_addr(number)).collect()
    }

    /// Returns a member's internal address and its client-facing address, which is empty for a coordinator.
    pub fn addrs(&self, member: LocalMember) -> (String, String) {
        match member.kind {
            LocalMemberKind::Coordinator => (self.coordinator_addr(member.number), String::new()),
            LocalMemberKind::Node => {
                (loopback_addr(self.topology.base_port + PORT_STEP + member.number), self.query_addr(member.number))
            }
        }
    }
}

fn loopback_addr(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn path_value(path: &Path) -> Value {
    Value::from(path.display().to_string())
}

fn parse_topology(marker: &Path, text: &str) -> Result<LocalTopology> {
    let topology: LocalTopology =
        toml::from_str(text).map_err(|error| CliError::usage(format!("{} is damaged: {error}", marker.display())))?;
    if topology.format != TOPOLOGY_FORMAT_VERSION {
        let message =
            format!("{} has format {}; this binary reads {TOPOLOGY_FORMAT_VERSION}", marker.display(), topology.format);
        return Err(CliError::usage(message).with_hint("run a newer version of Docent"));
    }
    Ok(topology)
}

fn lock_directory(dir: &Path) -> Result<File> {
    let path = dir.join(".lock");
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

/// Writes a file with mode 0600, unless it already exists.
fn create_if_missing(path: &Path, text: &str) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = match file {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return Ok(()),
        Err(error) => Err(error),
        Ok(mut file) => file.write_all(text.as_bytes()),
    };
    written.map_err(|error| CliError::io("create", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn error_message(dir: &Path, requested: &RequestedTopology) -> String {
        LocalClusterLayout::prepare(dir, requested).err().expect("refused").to_string()
    }

    #[test]
    fn a_directory_is_created_reused_and_locked() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b");
        let layout =
            LocalClusterLayout::prepare(&dir, &RequestedTopology { nodes: Some(2), ..RequestedTopology::default() })
                .unwrap();
        assert!(layout.is_new);
        assert_eq!((layout.topology.replication, layout.members().len()), (2, 5));
        assert!(error_message(&dir, &RequestedTopology::default()).contains("another `docent up`"));
        let token = std::fs::read_to_string(dir.join("node-2/token")).unwrap();
        drop(layout);
        let again =
            LocalClusterLayout::prepare(&dir, &RequestedTopology { nodes: Some(2), ..RequestedTopology::default() })
                .unwrap();
        assert!(!again.is_new);
        assert_eq!(std::fs::read_to_string(dir.join("node-2/token")).unwrap(), token);
        for file in ["secret", "node-1/token", "node-1/config.toml", "coordinator-3/config.toml"] {
            assert_eq!(std::fs::metadata(dir.join(file)).unwrap().permissions().mode() & 0o077, 0, "{file}");
        }
    }

    #[test]
    fn a_directory_with_another_cluster_or_other_content_is_rejected_with_a_hint() {
        let root = tempfile::tempdir().unwrap();
        drop(LocalClusterLayout::prepare(root.path(), &RequestedTopology::default()).unwrap());
        for requested in [
            RequestedTopology { nodes: Some(4), ..RequestedTopology::default() },
            RequestedTopology { coordinators: Some(1), ..RequestedTopology::default() },
            RequestedTopology { base_port: Some(9_000), ..RequestedTopology::default() },
            RequestedTopology { placement_key: Some("0".repeat(32)), ..RequestedTopology::default() },
        ] {
            assert!(error_message(root.path(), &requested).contains("--data-dir"), "{requested:?}");
        }
        let other = tempfile::tempdir().unwrap();
        std::fs::write(other.path().join("thesis.tex"), "").unwrap();
        assert!(error_message(other.path(), &RequestedTopology::default()).contains("not empty"));
        assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 1, "nothing is written into a foreign directory");
    }

    #[test]
    fn invalid_topologies_are_usage_errors_and_leave_no_marker() {
        let root = tempfile::tempdir().unwrap();
        for (requested, flag) in [
            (RequestedTopology { nodes: Some(0), ..RequestedTopology::default() }, "--nodes 0"),
            (RequestedTopology { coordinators: Some(10), ..RequestedTopology::default() }, "--coordinators 10"),
            (RequestedTopology { replication: Some(4), ..RequestedTopology::default() }, "--replication 4"),
            (RequestedTopology { base_port: Some(80), ..RequestedTopology::default() }, "--base-port 80"),
            (
                RequestedTopology { placement_key: Some("xyz".to_owned()), ..RequestedTopology::default() },
                "--placement-key",
            ),
        ] {
            assert!(error_message(root.path(), &requested).contains(flag), "{flag}");
        }
        assert!(!root.path().join(TOPOLOGY_FILE).exists());
        assert!(LocalClusterLayout::prepare(root.path(), &RequestedTopology::default()).is_ok());
    }
}

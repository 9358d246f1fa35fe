//! The cluster file of a drill. It lists the members, their query addresses, and how to control each process.
//!
//! ```toml
//! cluster_id = "8cab85a6c80ab35f79b2a4deccced3a2"      # optional: another cluster at these addresses is refused
//! ca_file = "ca.pem"
//! key_file = "admin.key"
//!
//! [commands]                                           # for every member without one of its own
//! kill = "ssh {host} 'systemctl kill -s KILL docent-{role} && systemctl stop docent-{role}'"
//! pause = "ssh {host} systemctl kill -s STOP docent-{role}"
//! resume = "ssh {host} systemctl kill -s CONT docent-{role}"
//! stop = "ssh {host} systemctl stop docent-{role}"
//! start = "ssh {host} systemctl start docent-{role}"
//!
//! [[members]]
//! name = "node-1"
//! host = "10.0.0.11"
//! query = "10.0.0.11:7501"
//! ```

use crate::credentials::{ClientCredentials, KEY_VARIABLE, TlsTrust};
use anyhow::{Context, Result, bail, ensure};
use docent_checker::{MemberKind, MemberName};
use docent_client::{ClientKey, NodeAddress};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The contents of a cluster file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterFile {
    /// The expected cluster id, as `GET /v1/cluster` reports it. If set, a drill rejects any other cluster.
    pub cluster_id: Option<String>,
    /// Whether the query ports speak TLS. By default they do, unless all are on loopback and there is no `ca_file`.
    pub tls: Option<bool>,
    /// A PEM file with the CA of the nodes' certificates. By default the system's CAs are trusted.
    pub ca_file: Option<PathBuf>,
    /// A file with an API key that has the role `admin`. By default the key is the value of `DOCENT_KEY`, if any.
    pub key_file: Option<PathBuf>,
    /// The path of the `docent` CLI. By default it is searched for next to this executable, then on `PATH`.
    pub tool: Option<PathBuf>,
    /// The members' `raft.election_timeout_max_ms`.
    #[serde(default = "default_election_timeout")]
    pub election_timeout_max_ms: u64,
    /// How long to wait for a shell command to finish, or for a process to exit.
    #[serde(default = "default_command_timeout")]
    pub command_timeout_ms: u64,
    /// The default commands, for members that do not define their own.
    #[serde(default)]
    pub commands: ProcessCommands,
    pub members: Vec<MemberEntry>,
}

/// The shell commands that control a process. The placeholders `{name}`, `{role}` (`node` or `coordinator`), `{host}`
/// and `{pid}` are substituted.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProcessCommands {
    /// Kills the member, in place of SIGKILL.
    pub kill: Option<String>,
    /// Pauses the member, in place of SIGSTOP.
    pub pause: Option<String>,
    /// Resumes the member, in place of SIGCONT.
    pub resume: Option<String>,
    /// Stops the member gracefully, in place of SIGTERM. The command must return only after the process has exited.
    pub stop: Option<String>,
    /// Starts the process and returns.
    pub start: Option<String>,
    /// Exits with status 0 if the process is running.
    pub is_running: Option<String>,
    /// Runs `docent recover --coordinator` on a stopped coordinator's machine.
    pub recover: Option<String>,
    /// Moves a stopped coordinator's data directory aside, so that it starts on an empty one.
    pub set_data_aside: Option<String>,
}

/// A member's entry in the cluster file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberEntry {
    /// The member's name, such as `node-1` or `coordinator-2`. A coordinator's number must be its id.
    pub name: MemberName,
    /// A node's query address.
    pub query: Option<String>,
    /// The value substituted for `{host}`.
    #[serde(default)]
    pub host: String,
    /// A local file that contains the process id. If set, kill, pause, resume and stop need no command.
    pub pid_file: Option<PathBuf>,
    /// The member's log file, if it is readable on this machine.
    pub log_file: Option<PathBuf>,
    /// Commands that override the defaults for this member.
    #[serde(default)]
    pub commands: ProcessCommands,
}

fn default_election_timeout() -> u64 {
    1_500
}

fn default_command_timeout() -> u64 {
    30_000
}

impl ClusterFile {
    /// Reads and validates a cluster file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid. The error names the first invalid key.
    pub fn read(path: &Path) -> Result<ClusterFile> {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the cluster file {}", path.display()))?;
        ClusterFile::parse(&text).with_context(|| format!("the cluster file {}", path.display()))
    }

    /// Parses and validates the text of a cluster file.
    ///
    /// # Errors
    /// The error names the first invalid key.
    pub fn parse(text: &str) -> Result<ClusterFile> {
        let cluster: ClusterFile = toml::from_str(text)?;
        ensure!(!cluster.members.is_empty(), "`members` is empty: list every member of the cluster");
        let mut names = BTreeSet::new();
        for (index, member) in cluster.members.iter().enumerate() {
            ensure!(names.insert(member.name), "`members[{index}].name`: {} is listed twice", member.name);
            match (member.name.role, &member.query) {
                (MemberKind::Node, None) => {
                    bail!("`members[{index}].query` is missing: set it to the query address of {}", member.name)
                }
                (MemberKind::Coordinator, Some(_)) => {
                    bail!("`members[{index}].query`: a coordinator has no query address")
                }
                _ => {}
            }
        }
        ensure!(names.iter().any(|name| name.role == MemberKind::Node), "`members` has no node");
        ensure!(cluster.tls != Some(false) || cluster.ca_file.is_none(), "`ca_file` has no effect with `tls = false`");
        Ok(cluster)
    }

    /// Reads the CA and the key with which to call the nodes.
    ///
    /// # Errors
    /// Fails if an address is malformed, or if a file cannot be read or holds something else.
    pub fn credentials(&self) -> Result<ClientCredentials> {
        let mut is_tls_default = false;
        for addr in self.members.iter().filter_map(|member| member.query.as_ref()) {
            ensure!(!addr.contains("://"), "`query` {addr:?} must be host:port; `tls` chooses the scheme");
            is_tls_default |= NodeAddress::parse(addr, self.ca_file.is_some())?.uses_tls();
        }
        let uses_tls = self.tls.unwrap_or(is_tls_default);
        let trust = if uses_tls { Some(TlsTrust::load(self.ca_file.as_deref())?) } else { None };
        let key = match &self.key_file {
            Some(path) => Some(read_key(path)?),
            None => std::env::var(KEY_VARIABLE).ok().filter(|key| !key.is_empty()),
        };
        Ok(ClientCredentials { trust, key, collection: None })
    }

    /// Returns the member's own command, or else the default one, with the placeholders substituted.
    pub fn command(&self, member: &MemberEntry, pick: fn(&ProcessCommands) -> &Option<String>) -> Option<String> {
        let text = pick(&member.commands).as_ref().or(pick(&self.commands).as_ref())?;
        let pid = member.pid().map_or_else(|_| String::new(), |pid| pid.to_string());
        let command = text
            .replace("{name}", &member.name.to_string())
            .replace("{role}", member.name.role.name())
            .replace("{host}", &member.host)
            .replace("{pid}", &pid);
        Some(command)
    }
}

fn read_key(path: &Path) -> Result<String> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read `key_file` {}", path.display()))?;
    let key = text.trim();
    // Another file, such as the cluster secret, must not be sent to a node by mistake.
    let is_key = key.starts_with("docent_") && key.parse::<ClientKey>().is_ok();
    ensure!(is_key, "`key_file` {} does not hold an API key", path.display());
    Ok(key.to_owned())
}

impl MemberEntry {
    /// Reads the member's pid file.
    ///
    /// # Errors
    /// Fails if no pid file is configured, if it cannot be read, or if it contains no valid process id.
    pub fn pid(&self) -> Result<i32> {
        let path = self.pid_file.as_ref().with_context(|| format!("{} has no `pid_file`", self.name))?;
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        let pid: i32 = text.trim().parse().with_context(|| format!("{} contains no process id", path.display()))?;
        // Signalling 0 or a negative id would hit a whole process group, and 1 is the init process.
        ensure!(pid > 1, "{} contains {pid}, which cannot be the process id of a member", path.display());
        Ok(pid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_own_commands_override_the_defaults() {
        let text = "[commands]\nkill = \"ssh {host} kill {name} {role}\"\nstart = \"run {name}\"\n\
                    [[members]]\nname = \"node-1\"\nhost = \"h1\"\nquery = \"h1:7501\"\ncommands = { start = \"mine\" }\n";
        let cluster = ClusterFile::parse(text).unwrap();
        let command_for = |pick| cluster.command(&cluster.members[0], pick);
        assert_eq!(command_for(|commands| &commands.kill).as_deref(), Some("ssh h1 kill node-1 node"));
        assert_eq!(
            (command_for(|commands| &commands.start).as_deref(), command_for(|commands| &commands.pause)),
            (Some("mine"), None)
        );
    }

    #[test]
    fn errors_name_the_invalid_key() {
        let error = |text: &str| format!("{:#}", ClusterFile::parse(text).unwrap_err());
        assert!(error("members = []").contains("`members` is empty"));
        assert!(error("[[members]]\nname = \"node-1\"\n").contains("`members[0].query` is missing"));
        assert!(error("[[members]]\nname = \"node-1\"\nquerry = \"h:1\"\n").contains("unknown field `querry`"));
        assert!(error("[[members]]\nname = \"server-1\"\n").contains("expected a name such as node-2"));
    }
}

//! Rolling upgrades: the binary that each member runs, and the format in which the cluster writes.
//!
//! A new binary keeps writing the cluster's format, so that a member can return to its previous binary. An operator
//! *finalizes* the upgrade once all members run the new one, which raises the cluster's format for good.
//! See `docs/design/formats-and-upgrades.md#layouts-only-grow`.

mod feature;

pub use feature::Feature;

use crate::codec::{FORMAT_VERSION, MIN_PEER_FORMAT, format_of, unsupported_format_error};
use crate::error::{Error, ErrorKind, Result};
use crate::id::NodeId;
use crate::limits::MAX_NAME_BYTES;
use crate::metadata::{ClusterMember, ClusterMetadata};
use crate::placement::NodeState;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a binary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildInfo {
    /// The release, such as `1.2.0`.
    pub version: String,
    /// The abbreviated hash of the Git commit, or `unknown`.
    pub commit: String,
    /// The newest format that the binary reads and writes.
    pub format: u8,
}

impl BuildInfo {
    /// Describes this binary. Only the top-level crate knows the commit, so that a new commit rebuilds nothing else.
    pub fn with_commit(commit: &str) -> BuildInfo {
        BuildInfo { version: env!("CARGO_PKG_VERSION").to_owned(), commit: commit.to_owned(), format: FORMAT_VERSION }
    }

    /// Checks a description that another member has sent.
    ///
    /// # Errors
    /// `Invalid` if the version or the commit is longer than [`MAX_NAME_BYTES`].
    pub fn validate(&self) -> Result<()> {
        if self.version.len() > MAX_NAME_BYTES || self.commit.len() > MAX_NAME_BYTES {
            return Err(Error::invalid(
                "build",
                format!("a version or commit may have {MAX_NAME_BYTES} bytes at most"),
            ));
        }
        Ok(())
    }
}

impl std::fmt::Display for BuildInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (commit {}, format {})", self.version, self.commit, self.format)
    }
}

/// The part of the cluster metadata that governs upgrades.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeState {
    /// The cluster's format, which never decreases. It is `None` until the first leader has set it to its own.
    pub finalized_format: Option<u8>,
    /// The binary that each member last reported. A node has no entry between a restart and its first heartbeat.
    pub builds: BTreeMap<NodeId, BuildInfo>,
}

impl ClusterMetadata {
    /// Returns the newest format in which members may write records and messages.
    pub fn format(&self) -> u8 {
        self.upgrade.finalized_format.unwrap_or(MIN_PEER_FORMAT)
    }

    /// Returns false for the state of a new cluster, until its first leader has set the format.
    pub fn is_format_initialized(&self) -> bool {
        self.upgrade.finalized_format.is_some()
    }

    /// Returns true while the cluster may have members that cannot read what this binary writes. No node serves then.
    /// The coordinators end this by raising the format to [`MIN_PEER_FORMAT`].
    pub fn is_too_old_to_serve(&self) -> bool {
        self.format() < MIN_PEER_FORMAT
    }

    /// Checks that this binary may be a member of the cluster.
    ///
    /// # Errors
    /// `Unsupported` if the cluster has been finalized at a newer format than this binary's, or its data is too old.
    pub fn check_format_is_supported(&self) -> Result<()> {
        if self.format() > FORMAT_VERSION {
            return Err(unsupported_format_error("the cluster, whose upgrade is finalized,", self.format().into()));
        }
        crate::legacy::check_data_format("the cluster metadata", self.format().into())
    }

    /// Returns the binary that a member last reported.
    pub fn member_build(&self, member: NodeId) -> Option<&BuildInfo> {
        self.upgrade.builds.get(&member)
    }

    /// Returns the newest format that any member supports, which is the cluster's own unless an upgrade has begun.
    pub fn newest_member_format(&self) -> u8 {
        let builds = self.members_to_upgrade().filter_map(|member| self.member_build(member.id));
        builds.map(|build| build.format).fold(self.format(), u8::max)
    }

    /// Returns why the cluster cannot be finalized at `format`, with one sentence for each member that prevents it.
    pub fn finalization_obstacles(&self, format: u8) -> Vec<String> {
        let mut obstacles = Vec::new();
        for member in self.members_to_upgrade() {
            let role = if member.id.is_coordinator() { "coordinator" } else { "node" };
            let reason = match self.member_build(member.id) {
                // Its last report proves nothing: it may have been stopped to return to the previous binary.
                _ if !member.is_alive => "is down".to_owned(),
                None => "has not reported its version yet".to_owned(),
                Some(build) if build.format < format => format!("runs {build}"),
                Some(_) => continue,
            };
            obstacles.push(format!("{role} {} {reason}", member.id));
        }
        obstacles
    }

    /// Returns true if the nodes that are up differ in their formats. No job starts then, because the messages between
    /// the workers of a job carry no format and may change with it.
    pub fn has_nodes_of_different_formats(&self) -> bool {
        let alive = self.nodes.values().filter(|node| node.is_alive);
        let builds = alive.filter_map(|node| self.member_build(node.id));
        let formats: BTreeSet<u8> = builds.map(|build| build.format).collect();
        formats.len() > 1
    }

    /// Checks that the cluster may write `format`. `feature` names what needs it, for the error.
    ///
    /// # Errors
    /// `Conflict` if the upgrade to that format has not been finalized.
    pub fn require_format(&self, format: u8, feature: &str) -> Result<()> {
        if self.format() >= format {
            return Ok(());
        }
        let message = format!(
            "{feature} needs format {format}, but the cluster has format {}: upgrade all members, and then run \
             `docent upgrade finalize`",
            self.format()
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// Checks that an encoded command or request has no field that some member may not know.
    ///
    /// # Errors
    /// The same as [`ClusterMetadata::require_format`].
    pub fn require_format_of(&self, encoded: &[u8]) -> Result<()> {
        self.require_format(format_of(encoded), "a field of this request")
    }

    /// Returns the coordinators, and the nodes that have not been removed.
    fn members_to_upgrade(&self) -> impl Iterator<Item = &ClusterMember> {
        let nodes = self.nodes.values().filter(|node| node.state != NodeState::Removed);
        self.coordinators.values().chain(nodes)
    }
}

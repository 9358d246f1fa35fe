//! A coordinator's part in rolling upgrades. The rules for finalizing one are in [`crate::metadata`].

use crate::metadata::CoordinatorCommand;
use docent_rpc::ProcessIdentity;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::ClusterMetadata;
use docent_types::upgrade::BuildInfo;
use docent_types::{NodeId, Result};
use std::sync::Arc;
use tokio::sync::watch;

/// Returns the commands with which the leader initializes or raises the cluster's format, and records its binary.
pub(crate) fn leader_commands(
    metadata: &ClusterMetadata,
    leader: NodeId,
    build: &BuildInfo,
) -> Vec<CoordinatorCommand> {
    let mut commands = Vec::new();
    if !metadata.is_format_initialized() {
        commands.push(CoordinatorCommand::InitializeFormat(build.format));
    }
    commands.extend(crate::metadata::legacy::due_format_raise(metadata, leader));
    commands.extend(build_change(metadata, leader, build));
    commands
}

/// Returns the command that records a member's binary, unless the metadata has it already.
pub(crate) fn build_change(
    metadata: &ClusterMetadata,
    member: NodeId,
    build: &BuildInfo,
) -> Option<CoordinatorCommand> {
    if metadata.member(member).is_none() || metadata.member_build(member) == Some(build) {
        return None;
    }
    Some(CoordinatorCommand::RecordBuild { member, build: build.clone() })
}

/// Reports an upgrade that has begun and is not finalized.
pub(crate) fn problem(metadata: &ClusterMetadata) -> Option<HealthProblem> {
    let current = metadata.format();
    let newest = metadata.newest_member_format();
    if newest == current {
        return None;
    }
    let obstacles = metadata.finalization_obstacles(newest);
    let state = if obstacles.is_empty() {
        "all members support it; run `docent upgrade finalize`".to_owned()
    } else {
        obstacles.join("; ")
    };
    let message = format!("the upgrade from format {current} to format {newest} is not finalized: {state}");
    Some(HealthProblem {
        kind: HealthProblemKind::UpgradeNotFinalized,
        shard: None,
        member: None,
        message,
        collection: None,
    })
}

/// Has this coordinator reject binaries that are older than the cluster's format. It returns only with an error.
///
/// # Errors
/// `Unsupported` if this binary is itself too old.
pub(crate) async fn enforce_cluster_format(
    identity: Arc<ProcessIdentity>,
    mut updates: watch::Receiver<Arc<ClusterMetadata>>,
) -> Result<()> {
    loop {
        let metadata = updates.borrow_and_update().clone();
        metadata.check_format_is_supported()?;
        identity.raise_cluster_format(metadata.format());
        metrics::gauge!("docent_cluster_format").set(f64::from(metadata.format()));
        if updates.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

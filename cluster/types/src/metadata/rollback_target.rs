//! Names the rollback target, and decides when a large one gives its memory to the next version.
//!
//! Such a target keeps its parts on disk. A request to return to it makes it [`ModelState::Staged`], so that the nodes
//! load it again, and is refused until they have.

use super::{ClusterMetadata, ModelState, RegisteredModel};
use crate::collection::CollectionState;
use crate::error::{Error, ErrorKind, Result};

/// A rollback target whose parts are smaller than this always stays loaded. The coordinators' state depends on it.
const MIN_LARGE_MODEL_BYTES: u64 = 512 << 20;
/// Precedes the version in a [`reloading_error`]. Clients of other releases look for this text, so it must not change.
const RELOADING_PREFIX: &str = "the nodes are reloading version ";

/// Returns the error for a request to activate a rollback target that is not loaded.
pub fn reloading_error(version: u64) -> Error {
    let message = format!("{RELOADING_PREFIX}{version}, which was unloaded to save memory; activate it in a minute");
    Error::new(ErrorKind::Conflict, message)
}

/// Returns the version that a [`reloading_error`] names, or `None` for any other error.
pub fn reloading_version(error: &Error) -> Option<u64> {
    let (_, rest) = error.message.split_once(RELOADING_PREFIX)?;
    let (version, _) = rest.split_once(',')?;
    version.parse().ok()
}

impl RegisteredModel {
    /// Returns the size of the version's files, which a collection's `model_bytes` limits.
    pub fn size_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).fold(self.global.bytes, u64::saturating_add)
    }
}

impl CollectionState {
    /// Returns the version to which a rollback returns.
    ///
    /// # Errors
    /// `Conflict` if there is none.
    pub fn rollback_target(&self) -> Result<u64> {
        let Some(live) = self.live else {
            return Err(Error::new(ErrorKind::Conflict, "no version is live; there is nothing to roll back"));
        };
        live.previous.ok_or_else(|| {
            let version = live.version;
            let message =
                format!("version {version} is the first that was live; there is none before it to roll back to");
            Error::new(ErrorKind::Conflict, message)
        })
    }

    /// Checks that the version which a request is meant to replace is live. 0 stands for none.
    ///
    /// # Errors
    /// `Conflict` if it is not.
    pub fn check_live_version(&self, expected: u64) -> Result<()> {
        let actual = self.live.map_or(0, |live| live.version);
        if actual == expected {
            return Ok(());
        }
        let describe = |version: u64| if version == 0 { "none".to_owned() } else { format!("version {version}") };
        let message = format!(
            "the live version has changed: {} is live, and the request expected {}; nothing was changed",
            describe(actual),
            describe(expected)
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// Returns the rollback target if an operator has asked for it while it was unloaded.
    pub fn requested_rollback_target(&self) -> Option<u64> {
        let target = self.models.get(&self.live?.previous?)?;
        (target.state == ModelState::Staged).then_some(target.version)
    }

    /// Returns the rollback target if it is one that nodes may unload.
    fn large_rollback_target(&self) -> Option<&RegisteredModel> {
        let model = self.models.get(&self.live?.previous?)?;
        let bytes = model.parts.iter().map(|part| part.bytes).fold(0, u64::saturating_add);
        let can_unload = bytes >= MIN_LARGE_MODEL_BYTES && !self.experiment_versions().contains(&model.version);
        can_unload.then_some(model)
    }

    /// Returns the rollback target if nodes are to unload it, because a new version is in training or waits to go live.
    pub fn evicted_rollback_target(&self) -> Option<u64> {
        let target = self.large_rollback_target()?;
        let live_version = self.live?.version;
        let is_training = self.jobs.values().any(|job| !job.state.is_finished());
        let mut newer = self.models.values().filter(|model| model.version > live_version);
        let has_waiting_version = newer.any(|model| matches!(model.state, ModelState::Validated | ModelState::Staged));
        (target.state == ModelState::Retired && (is_training || has_waiting_version)).then_some(target.version)
    }

    /// Returns true if `version` is a rollback target that is evicted, or that some shard has not loaded again. As for a
    /// new version, two replicas of each shard are enough.
    pub fn is_unloaded_rollback_target(&self, cluster: &ClusterMetadata, version: u64) -> bool {
        let Some(target) = self.large_rollback_target().filter(|target| target.version == version) else {
            return false;
        };
        for shard in self.shards.values() {
            let alive = shard.replicas.iter().filter(|replica| cluster.is_node_alive(replica.node));
            let staged = alive.clone().filter(|replica| target.staged.contains(&(shard.id, replica.node)));
            if staged.count() < alive.count().min(2) {
                return true;
            }
        }
        self.evicted_rollback_target().is_some()
    }
}

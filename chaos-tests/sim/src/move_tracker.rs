//! The replica moves that a simulated cluster has observed so far. [`crate::moves`] updates and queries them.

use docent_checker::history::Observation;
use docent_checker::{GroupName, MemberName};
use docent_types::ShardId;
use docent_types::metadata::ClusterMetadata;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A replica move observed in the cluster metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrackedMove {
    pub(crate) from: Option<MemberName>,
    pub(crate) to: MemberName,
    /// The id of the replica being added.
    pub(crate) new_replica: u64,
}

impl TrackedMove {
    pub(crate) fn to_observation(self, shard: GroupName, is_finished: bool) -> Observation {
        Observation::Move { shard, from: self.from, to: self.to, is_finished }
    }
}

/// Replica moves in progress, and the most recent one.
#[derive(Default)]
pub struct MoveTracker {
    pub(crate) cluster_metadata: Arc<ClusterMetadata>,
    pub(crate) in_progress: BTreeMap<ShardId, TrackedMove>,
    pub(crate) last: Option<(ShardId, TrackedMove)>,
}

impl MoveTracker {
    /// Returns the source and target of the most recently started move, even if it has finished, because the old
    /// replica still exists for a while after the move disappears from the cluster metadata.
    pub fn source_and_target(&self) -> Option<(Option<MemberName>, Option<MemberName>)> {
        self.last.map(|(_, tracked)| (tracked.from, Some(tracked.to)))
    }

    /// Returns the latest cluster metadata observed on any coordinator.
    pub fn cluster_metadata(&self) -> &ClusterMetadata {
        &self.cluster_metadata
    }
}

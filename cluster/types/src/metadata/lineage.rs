//! Decides whether one copy of the cluster metadata continues another.
//!
//! A higher index does not prove that, because coordinators that start from an old copy of their data count through the
//! same indexes again. Each leader therefore begins a *timeline*, as a promoted PostgreSQL server does. A recovery
//! starts a new *generation*, which is the upper half of the index and replaces all earlier generations.

use super::ClusterMetadata;
use crate::error::{Error, ErrorKind};
use crate::id::ReplicaId;
use crate::shard::ShardId;
use serde::{Deserialize, Serialize};

/// Replicas created at log index `i` get ids from `i << REPLICA_ID_SHIFT` upwards. Two keyspaces of 64 shards with 255
/// replicas each fit in these 16 bits.
pub const REPLICA_ID_SHIFT: u32 = 16;
/// The coordinators' log of generation `g` starts at index `g << GENERATION_SHIFT`.
pub const GENERATION_SHIFT: u32 = 32;
/// The last generation whose replica ids fit in 64 bits.
pub const MAX_GENERATION: u64 = u64::MAX >> (GENERATION_SHIFT + REPLICA_ID_SHIFT);
/// The number of timelines that the metadata lists. A position from before the first of them cannot be checked.
const MAX_TIMELINES: usize = 100;
/// The [`Error::field`] of [`outdated_metadata_error`].
const OUTDATED_METADATA_FIELD: &str = "cluster_metadata";

/// The changes that one leader of the coordinators, or one recovery, has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataTimeline {
    /// A random number.
    pub id: u64,
    /// The index of the metadata that this timeline continues.
    pub after_index: u64,
    /// The start, in milliseconds since 1970 by the leader's clock.
    pub started_ms: i64,
}

/// Identifies one state of the cluster metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataPosition {
    pub index: u64,
    /// The id of the state's newest timeline. There is none before a leader has begun one.
    pub timeline: Option<u64>,
}

impl ClusterMetadata {
    /// Returns the generation, which is 0 until the coordinators are recovered for the first time.
    pub fn generation(&self) -> u64 {
        generation_of(self.index)
    }

    pub fn position(&self) -> MetadataPosition {
        MetadataPosition { index: self.index, timeline: self.timelines.last().map(|timeline| timeline.id) }
    }

    /// Begins a timeline after the current index, which the caller must then raise.
    pub fn begin_timeline(&mut self, id: u64, started_ms: i64) {
        if self.timelines.len() >= MAX_TIMELINES {
            self.timelines.remove(0);
        }
        self.timelines.push(MetadataTimeline { id, after_index: self.index, started_ms });
    }

    /// Returns true if this state is the one at `position`, or results from it.
    pub fn includes(&self, position: MetadataPosition) -> bool {
        if self.index < position.index {
            return false;
        }
        match self.timelines.iter().rfind(|timeline| timeline.after_index < position.index) {
            Some(timeline) => position.timeline == Some(timeline.id),
            None => position.timeline.is_none() || self.timelines.len() >= MAX_TIMELINES,
        }
    }

    /// Returns true if a node at `position` may replace its metadata with this state.
    pub fn supersedes(&self, position: MetadataPosition) -> bool {
        self.generation() > generation_of(position.index) || self.includes(position)
    }

    /// Returns true if this state has reached the index of `position` through other changes.
    pub fn has_diverged_from(&self, position: MetadataPosition) -> bool {
        self.index >= position.index && !self.supersedes(position)
    }

    /// Returns true if this state proves that a replica's deletion was ordered, also after its node has confirmed the
    /// order. It is false for a replica that this state has never known.
    pub fn has_ordered_deletion(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let collection = self.collections.get(shard.collection);
        let is_retired = collection.is_some_and(|collection| collection.retired_shards.contains_key(&shard));
        if self.pending_deletions.contains_key(&replica) || is_retired {
            return true;
        }
        if self.is_replica_hosted(shard, replica) {
            return false;
        }
        let placement = self.shard(shard);
        let is_replaced = placement.is_some_and(|placement| placement.replicas.iter().any(|voter| voter.id > replica));
        // A replica that was placed once leaves the metadata only through a pending deletion.
        is_replaced || self.has_applied_entry(replica.0 >> REPLICA_ID_SHIFT)
    }

    /// Returns true if the timelines show that the log entry at `index` is part of this state's history.
    fn has_applied_entry(&self, index: u64) -> bool {
        let mut reached = self.timelines.iter().map(|timeline| timeline.after_index).chain([self.index]);
        !self.timelines.is_empty() && reached.any(|end| end >= index && generation_of(end) == generation_of(index))
    }
}

fn generation_of(index: u64) -> u64 {
    index >> GENERATION_SHIFT
}

/// Returns the error of coordinators that lack metadata which a node has.
pub fn outdated_metadata_error() -> Error {
    let message = "the coordinators lack cluster metadata that a node has, because they were started on empty \
                   directories or old copies; stop them all and run `docent recover --coordinator`";
    Error { field: Some(OUTDATED_METADATA_FIELD.to_owned()), ..Error::new(ErrorKind::Unavailable, message) }
}

/// Returns true for [`outdated_metadata_error`].
pub fn is_outdated_metadata_error(error: &Error) -> bool {
    error.kind == ErrorKind::Unavailable && error.field.as_deref() == Some(OUTDATED_METADATA_FIELD)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::Keyspace;

    fn continued(parent: &ClusterMetadata, timeline: u64, index: u64) -> ClusterMetadata {
        let mut metadata = parent.clone();
        metadata.begin_timeline(timeline, 0);
        metadata.index = index;
        metadata
    }

    #[test]
    fn an_old_copy_never_supersedes_a_node_however_far_it_counts() {
        let copy = continued(&ClusterMetadata::default(), 1, 10);
        let node = ClusterMetadata { index: 11, ..copy.clone() };
        assert!(!copy.supersedes(node.position()));
        assert!(continued(&copy, 2, 500).has_diverged_from(node.position()));
        assert!(continued(&ClusterMetadata::default(), 2, 500).has_diverged_from(node.position()));
        assert!(continued(&node, 2, 500).supersedes(node.position()));

        let recovered = continued(&copy, 3, 1 << GENERATION_SHIFT);
        assert!(recovered.supersedes(node.position()));
        assert!(!recovered.includes(node.position()));
    }

    #[test]
    fn a_node_follows_after_an_upgrade_and_after_any_number_of_elections() {
        let before_upgrade = ClusterMetadata { index: 5, ..ClusterMetadata::default() };
        let node = continued(&before_upgrade, 1, 10);
        let mut newest = node.clone();
        for election in 2..300 {
            newest = continued(&newest, election, newest.index + 2);
            assert!(newest.supersedes(node.position()) && newest.supersedes(before_upgrade.position()));
        }
        assert_eq!(newest.timelines.len(), MAX_TIMELINES);
    }

    #[test]
    fn the_absence_of_a_replica_that_the_metadata_never_knew_is_no_order_to_delete_it() {
        let shard = ShardId::in_default_collection(Keyspace::Users, 1);
        let known = ReplicaId(9 << REPLICA_ID_SHIFT);
        let unknown = ReplicaId(11 << REPLICA_ID_SHIFT);
        let copy = continued(&ClusterMetadata::default(), 1, 10);
        let recovered = continued(&copy, 2, (1 << GENERATION_SHIFT) + 50);
        for metadata in [copy, recovered] {
            assert!(metadata.has_ordered_deletion(shard, known));
            assert!(!metadata.has_ordered_deletion(shard, unknown));
        }
        let without_timelines = ClusterMetadata { index: 50, ..ClusterMetadata::default() };
        assert!(!without_timelines.has_ordered_deletion(shard, unknown));
    }
}

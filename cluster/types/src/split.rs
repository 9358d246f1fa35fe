//! Shard splits: their records in the cluster metadata, their progress, and the log commands that carry them out.
//!
//! A split replaces a shard, the *parent*, with two new shards, its *children*, and then *retires* the parent. A shard
//! therefore owns the same slots for as long as it exists, and its id alone says whether a request was routed
//! correctly. `docs/design/replication.md#shard-splits` describes the protocol.

use crate::collection::CollectionState;
use crate::error::{Error, ErrorKind};
use crate::id::NodeId;
use crate::metadata::{ClusterMetadata, ShardPlacement};
use crate::shard::{Keyspace, LogPosition, ShardId, Slot, SlotRange};
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The shards that an operator wants to split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitTarget {
    Shard(ShardId),
    /// Every shard of the keyspace that is large enough to be split.
    Keyspace(Keyspace),
}

impl FromStr for SplitTarget {
    type Err = Error;

    fn from_str(text: &str) -> Result<SplitTarget, Error> {
        match text {
            "users" => Ok(SplitTarget::Keyspace(Keyspace::Users)),
            "items" => Ok(SplitTarget::Keyspace(Keyspace::Items)),
            _ => text.parse().map(SplitTarget::Shard).map_err(|_: Error| {
                Error::invalid("shard", "shard must be users/N or items/N, or users or items for all shards of a kind")
            }),
        }
    }
}

/// Identifies one split among those of a keyspace. It is the index of the first child, so later splits have higher ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SplitId(pub u16);

/// A split that has been requested and has not ended yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSplit {
    /// The shards for the lower and the upper half of the parent's slots. They have no replicas while the split is
    /// queued.
    pub children: [ShardPlacement; 2],
    pub state: SplitState,
}

/// The state of a [`ShardSplit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitState {
    /// The split waits for a training job, a replica move or other splits.
    Queued,
    /// The children exist, and the parent's leader fills them.
    Running,
    /// An operator has cancelled the split. It still completes if the parent retires before it learns of that.
    Cancelling,
}

impl ShardSplit {
    pub fn id(&self) -> SplitId {
        SplitId(self.children[0].id.index)
    }

    /// Returns true if the children have replicas.
    pub fn has_started(&self) -> bool {
        self.state != SplitState::Queued
    }

    /// Describes the split of `parent` for an operator. `reported` is the last progress report of the parent's leader.
    pub fn status(&self, parent: ShardId, reported: Option<SplitProgress>) -> SplitStatus {
        let progress = match self.state {
            SplitState::Queued => SplitProgress { step: SplitProgressStep::Queued, copied_percent: 0 },
            SplitState::Running => {
                reported.unwrap_or(SplitProgress { step: SplitProgressStep::Starting, copied_percent: 0 })
            }
            SplitState::Cancelling => SplitProgress { step: SplitProgressStep::Cancelling, copied_percent: 0 },
        };
        SplitStatus { parent, children: self.children.each_ref().map(|child| (child.id, child.slots)), progress }
    }
}

/// What a split is doing, as an operator sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitProgressStep {
    Queued,
    /// The children's replicas are being opened, or the parent has a new leader that is about to repeat the copy.
    Starting,
    Copying,
    /// The children have all records. Their replicas are catching up and loading models.
    Loading,
    /// Writes are paused while the last changes are copied.
    Switching,
    Cancelling,
}

impl SplitProgressStep {
    /// Returns the lowercase name that the API and `docent status` show, such as `copying`.
    pub fn name(self) -> &'static str {
        match self {
            SplitProgressStep::Queued => "queued",
            SplitProgressStep::Starting => "starting",
            SplitProgressStep::Copying => "copying",
            SplitProgressStep::Loading => "loading",
            SplitProgressStep::Switching => "switching",
            SplitProgressStep::Cancelling => "cancelling",
        }
    }
}

/// How far a split has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitProgress {
    pub step: SplitProgressStep,
    /// The share of the parent's slots that has been copied, from 0 to 100.
    pub copied_percent: u8,
}

/// A planned or unfinished split, as the API shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitStatus {
    pub parent: ShardId,
    /// The ids and slots of the new shards.
    pub children: [(ShardId, SlotRange); 2],
    pub progress: SplitProgress,
}

/// What a replica of a parent tells the coordinators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitReport {
    /// This replica is the leader and is filling the children.
    Running(SplitProgress),
    /// The parent has committed its retirement, so the children of this split own its slots.
    Retired(SplitId),
    /// The parent has committed that this split will never complete.
    Cancelled(SplitId),
}

/// A command that advances a split. It is an entry in the log of a user shard or an item shard.
///
/// An *attempt* is one try at filling the children. It is identified by the log index of its `Begin` entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitCommand {
    /// On the parent: starts an attempt, and ends any earlier one.
    Begin(SplitId),
    /// On the parent: rejects writes from now on, so that the last changes can be copied.
    Seal { attempt: u64 },
    /// On the parent: hands its slots to the children for good. This entry is the commit point of the split.
    Retire { attempt: u64, split: SplitId },
    /// On the parent: ends the current attempt and accepts writes again. With `cancelled`, it also rejects all later
    /// attempts of that split.
    Stop { cancelled: Option<SplitId> },
    /// On a child: stores records of the parent.
    Copy(SplitChunk),
    /// On a child: starts serving. It may be proposed only after the parent has committed `Retire`.
    Activate,
}

/// Records of a parent on their way to one child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitChunk {
    pub attempt: u64,
    /// The chunk's number within the attempt, counted from 1. A child ignores a chunk that is not newer than its last.
    pub number: u64,
    pub records: CopiedRecords,
    pub milestone: Option<SplitCopyMilestone>,
}

/// A batch of a parent's records, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedRecords {
    /// The inclusive start and the exclusive end of a range of keys in which the parent has no other records than
    /// `writes`. The child deletes any others, which an earlier attempt may have left.
    pub complete_range: Option<(Vec<u8>, Vec<u8>)>,
    /// Keys with their values, or with `None` if the parent has deleted them.
    pub writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// What a child knows once it has applied a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitCopyMilestone {
    /// Every record has been copied once, so the child can build its search indexes.
    Filled,
    /// The child has the final state of its sealed parent.
    Complete {
        /// The number of ancestors that the child has.
        generation: u8,
        /// The parent's last position in the ring that evicts the outcomes of idempotent writes.
        ring_position: u64,
    },
}

/// The result of applying a [`SplitCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitCommandOutcome {
    Done,
    /// Nothing was done, because the split was cancelled or has completed, or a newer attempt has begun.
    Superseded,
    /// Nothing was done, because the shard is being restored from a backup.
    Restoring,
}

/// Returns the offset that a shard with `generation` ancestors adds to its log indexes to get sequence numbers.
///
/// A child's log starts again at index 0, but its events must be ordered after those that it inherited. No log reaches
/// 2^40 entries.
pub fn sequence_base(generation: u8) -> u64 {
    u64::from(generation) << 40
}

/// The [`Error::field`] that distinguishes a retired shard from one that is merely on another node.
const RETIRED_FIELD: &str = "retired-shard";

impl Error {
    /// Creates the error for a request to a shard that has been split. Nothing was done.
    pub fn shard_retired(shard: ShardId) -> Error {
        let message = format!("shard {shard} has been split into two new shards; see `docent shards list`");
        Error { field: Some(RETIRED_FIELD.to_owned()), ..Error::new(ErrorKind::WrongShard, message) }
    }

    /// Returns true for an error from [`Error::shard_retired`].
    pub fn is_shard_retired(&self) -> bool {
        self.kind == ErrorKind::WrongShard && self.field.as_deref() == Some(RETIRED_FIELD)
    }
}

impl ClusterMetadata {
    /// Returns the [`CollectionState::hosted_shards`] of all collections, including dropped ones.
    pub fn hosted_shards(&self) -> impl Iterator<Item = &ShardPlacement> {
        self.collections.iter().flat_map(|collection| collection.hosted_shards())
    }

    /// Returns the number of replicas of any kind that a node hosts, in all collections. A drain ends at 0.
    pub fn replica_count_on(&self, node: NodeId) -> u64 {
        self.hosted_shards().filter(|shard| shard.is_on_node(node)).count() as u64
    }

    /// Looks a shard up in its collection; see [`CollectionState::hosted_shard`].
    pub fn hosted_shard(&self, id: ShardId) -> Option<&ShardPlacement> {
        self.collections.get(id.collection)?.hosted_shard(id)
    }

    /// Returns the split of a shard, if one has been requested and has not ended.
    pub fn shard_split(&self, parent: ShardId) -> Option<&ShardSplit> {
        self.collections.get(parent.collection)?.shard_splits.get(&parent)
    }
}

impl CollectionState {
    /// Returns all shards that have replicas: those in the shard map, and the children of splits that have started.
    pub fn hosted_shards(&self) -> impl Iterator<Item = &ShardPlacement> {
        let started = self.shard_splits.values().filter(|split| split.has_started());
        self.shards.values().chain(started.flat_map(|split| &split.children))
    }

    /// Returns the placement of a shard that serves, or of a new shard that a running split is filling. Returns `None`
    /// for any other id.
    pub fn hosted_shard(&self, id: ShardId) -> Option<&ShardPlacement> {
        self.shards.get(&id).or_else(|| self.hosted_shards().find(|shard| shard.id == id))
    }

    /// Returns the slots of a hosted or retired shard.
    fn slots_of(&self, id: ShardId) -> Option<SlotRange> {
        self.hosted_shard(id).map(|shard| shard.slots).or_else(|| self.retired_shards.get(&id).copied())
    }

    /// Returns the shards that owned the slots of `id` before it, oldest first.
    pub fn ancestors(&self, id: ShardId) -> Vec<ShardId> {
        let Some(slots) = self.slots_of(id) else { return Vec::new() };
        let retired = self.retired_shards.iter().map(|(shard, slots)| (*shard, *slots));
        let current = self.shards.values().map(|shard| (shard.id, shard.slots));
        retired
            .chain(current)
            .filter(|(other, other_slots)| other.keyspace == id.keyspace && *other < id && other_slots.overlaps(slots))
            .map(|(other, _)| other)
            .collect()
    }

    /// Returns the shards in the shard map that now own the slots of a retired shard.
    pub fn successors(&self, retired: ShardId) -> Vec<ShardId> {
        let Some(slots) = self.retired_shards.get(&retired) else { return Vec::new() };
        self.shards_in_keyspace(retired.keyspace)
            .filter(|shard| shard.slots.overlaps(*slots))
            .map(|shard| shard.id)
            .collect()
    }

    /// Returns how far a training snapshot at `positions` reaches into the history of a user slot. Events with a higher
    /// sequence number came after the snapshot, even if the slot's shard has been split since.
    pub fn snapshot_sequence(&self, positions: &[LogPosition], slot: Slot) -> Option<u64> {
        let position = positions.iter().find(|position| {
            position.shard.keyspace == Keyspace::Users
                && self.slots_of(position.shard).is_some_and(|slots| slots.contains(slot))
        })?;
        let generation = u8::try_from(self.ancestors(position.shard).len()).ok()?;
        Some(sequence_base(generation) + position.index)
    }

    /// Replaces a shard with its children in the shard map, and returns its former placement. Does nothing and returns
    /// `None` unless a split of the shard has started.
    pub fn replace_with_children(&mut self, parent: ShardId) -> Option<ShardPlacement> {
        if !self.shard_splits.get(&parent)?.has_started() {
            return None;
        }
        let placement = self.shards.remove(&parent)?;
        let split = self.shard_splits.remove(&parent)?;
        self.retired_shards.insert(parent, placement.slots);
        self.shards.extend(split.children.map(|child| (child.id, child)));
        Some(placement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(index: u16) -> ShardId {
        ShardId::in_default_collection(Keyspace::Users, index)
    }

    fn placement(index: u16, first: u16, end: u16) -> ShardPlacement {
        let slots = SlotRange { first, end };
        ShardPlacement {
            id: users(index),
            slots,
            replicas: Vec::new(),
            membership_index: 0,
            active_move: None,
            serving_replicas: Vec::new(),
        }
    }

    /// Returns a cluster in which shard 0 was split into 2 and 3, and shard 3 into 4 and 5.
    fn split_twice() -> CollectionState {
        let mut metadata = CollectionState::default();
        metadata.shards.extend([placement(0, 0, 2_048), placement(1, 2_048, 4_096)].map(|shard| (shard.id, shard)));
        let splits = [
            (0, [placement(2, 0, 1_024), placement(3, 1_024, 2_048)]),
            (3, [placement(4, 1_024, 1_536), placement(5, 1_536, 2_048)]),
        ];
        for (parent, children) in splits {
            metadata.shard_splits.insert(users(parent), ShardSplit { children, state: SplitState::Running });
            assert!(metadata.replace_with_children(users(parent)).is_some());
        }
        metadata
    }

    #[test]
    fn ancestors_and_successors_follow_the_slots() {
        let metadata = split_twice();
        assert_eq!(metadata.ancestors(users(5)), [users(0), users(3)]);
        assert_eq!(metadata.ancestors(users(1)), []);
        assert_eq!(metadata.successors(users(0)), [users(2), users(4), users(5)]);
        assert_eq!(metadata.successors(users(1)), []);
    }

    #[test]
    fn a_snapshot_of_an_ancestor_is_older_than_any_snapshot_of_its_descendants() {
        let metadata = split_twice();
        let sequence = |shard, index| {
            let positions = [LogPosition { shard: users(1), index: 7 }, LogPosition { shard: users(shard), index }];
            metadata.snapshot_sequence(&positions, Slot(1_600)).unwrap()
        };
        assert_eq!(sequence(0, 900), 900);
        assert!(sequence(0, 900) < sequence(3, 80) && sequence(3, 80) < sequence(5, 2));
    }

    #[test]
    fn a_queued_split_does_not_replace_its_parent() {
        let mut metadata = split_twice();
        let children = [placement(6, 2_048, 3_072), placement(7, 3_072, 4_096)];
        metadata.shard_splits.insert(users(1), ShardSplit { children, state: SplitState::Queued });
        assert_eq!(metadata.replace_with_children(users(1)), None);
        assert_eq!(metadata.hosted_shard(users(6)), None);
    }
}

//! Replica placement: moves in progress, planned moves and operators' requests.

use crate::id::{NodeId, ReplicaId};
use crate::metadata::ReplicaPlacement;
use crate::shard::ShardId;
use crate::split::{SplitStatus, SplitTarget};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Whether a node takes part in the placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node hosts replicas and may lead shards.
    #[default]
    Active,
    /// An operator has asked to move all leaderships and replicas off the node.
    Draining,
    /// An operator has removed the node. Its replicas are rebuilt elsewhere, and then its entry is deleted.
    Removed,
}

/// A change of a shard's replicas: one is added and, unless the shard grows, one is removed.
///
/// The next step always follows from this record and the Raft group's membership, so a move survives a change of either
/// the shard's leader or the coordinators' leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// The replica to add. It starts empty and is filled by the leader.
    pub new: ReplicaPlacement,
    /// The replica to remove.
    pub old: Option<ReplicaId>,
    pub cause: MoveCause,
    /// Whether the move was cancelled. The new replica is then removed instead of the old one, unless it has already
    /// become a voter. A cancelled move is retained only while the new replica's node is alive and can report on it.
    pub is_cancelled: bool,
}

/// The reason for a replica move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveCause {
    /// An operator requested the move.
    Command,
    /// The old replica or its node is lost, or the shard has too few replicas.
    Repair,
    /// The old replica's node is draining.
    Drain,
    /// The target node has fewer replicas than the source node.
    Balance,
}

impl MoveCause {
    /// Returns the name used on the wire.
    pub fn name(self) -> &'static str {
        match self {
            MoveCause::Command => "command",
            MoveCause::Repair => "repair",
            MoveCause::Drain => "drain",
            MoveCause::Balance => "balance",
        }
    }
}

/// The serving groups of a collection, and the replicas that they need besides the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServingPlan {
    /// Disjoint sets of nodes, each of which has a replica of every item shard.
    pub groups: Vec<Vec<NodeId>>,
    /// The shard and the node of each serving replica.
    pub replicas: BTreeSet<(ShardId, NodeId)>,
}

/// A replica that its node must delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDeletion {
    pub shard: ShardId,
    pub node: NodeId,
    /// Whether the replica may have become a voter after its move was cancelled. Its node checks that before deleting
    /// it.
    pub may_vote: bool,
}

impl NodeState {
    /// Returns the name used on the wire.
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Active => "active",
            NodeState::Draining => "draining",
            NodeState::Removed => "removed",
        }
    }
}

/// An operator's request to change replica placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementChange {
    /// Moves all leaderships and replicas off a node.
    Drain(NodeId),
    /// Returns a draining node to service.
    Resume(NodeId),
    /// Permanently removes a drained or dead node.
    Remove(NodeId),
    /// Moves one replica.
    Move { shard: ShardId, from: NodeId, to: NodeId },
    /// Cancels a shard's split or, if it has none, its move in progress.
    Cancel(ShardId),
    /// Splits shards in two.
    Split(SplitTarget),
}

/// The consequences of a [`PlacementChange`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementPlan {
    pub moves: Vec<PlannedMove>,
    pub splits: Vec<SplitStatus>,
    /// An index of the cluster metadata that reflects the change, unless it was a dry run.
    pub metadata_index: u64,
    /// What the operator should know, such as that the join token of a removed node still admits nodes.
    pub warnings: Vec<String>,
}

/// One replica move of a placement plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    pub shard: ShardId,
    /// `None` if the move only adds a replica.
    pub from: Option<NodeId>,
    pub to: NodeId,
    pub cause: MoveCause,
}

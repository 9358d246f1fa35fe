//! Replica placement: changes recorded in the catalog, operator requests and planned moves.

use crate::id::{NodeId, ReplicaId};
use crate::metadata::ReplicaPlacement;
use crate::shard::ShardId;
use serde::{Deserialize, Serialize};

/// Whether a node takes part in the placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Holds and leads replicas.
    #[default]
    Active,
    /// Gives its leaderships and replicas away; by command.
    Draining,
    /// Will not come back: its replicas are made anew elsewhere, then it is forgotten; by command.
    Removed,
}

/// A change of a shard's replicas: one comes and, unless the shard grows, one goes. Every step of it is found again from here and
/// from the group's own membership: whoever leads the shard goes on with it, whoever leads the coordinators sees it done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// The one that comes, opened empty and filled by the leader.
    pub new: ReplicaPlacement,
    /// The one that goes.
    pub old: Option<ReplicaId>,
    pub cause: MoveCause,
    /// Given up: the new one goes instead, unless the group took it in meanwhile. Stands only as long as the new one's node lives and can
    /// say what became of it.
    pub is_cancelled: bool,
}

/// The reason for a replica move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveCause {
    /// An operator said so.
    Command,
    /// The old replica or its node is lost, or there are fewer than there should be.
    Repair,
    /// Its node drains.
    Drain,
    /// Another node has fewer.
    Balance,
}

impl MoveCause {
    /// The name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            MoveCause::Command => "command",
            MoveCause::Repair => "repair",
            MoveCause::Drain => "drain",
            MoveCause::Balance => "balance",
        }
    }
}

/// A replica to be destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDeletion {
    pub shard: ShardId,
    pub node: NodeId,
    /// Whether its group may have given it a vote after its move was given up: its node looks before it destroys it.
    pub may_vote: bool,
}

impl NodeState {
    /// The name on the wire.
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
    /// Give a node's leaderships and replicas away.
    Drain(NodeId),
    /// Take a draining node back.
    Resume(NodeId),
    /// A drained or dead node will not come back.
    Remove(NodeId),
    /// Move one replica.
    Move { shard: ShardId, from: NodeId, to: NodeId },
    /// Give up the change of a shard that is under way.
    Cancel(ShardId),
}

/// One replica's way in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    pub shard: ShardId,
    /// `None` if the move only adds a replica.
    pub from: Option<NodeId>,
    pub to: NodeId,
    pub cause: MoveCause,
}

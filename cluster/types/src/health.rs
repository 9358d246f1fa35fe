//! Problems that need an operator's attention. The lead coordinator detects them and `docent status` shows them.

use crate::id::NodeId;
use crate::shard::ShardId;
use serde::{Deserialize, Serialize};

/// Kinds of problem, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthProblemKind {
    /// A shard takes no writes.
    NoWrites,
    /// A shard or the coordinators stop at the next death.
    UnderReplicated,
    /// A replica lacks what its leader has.
    ReplicaLagging,
    /// A member has not been heard.
    MemberDown,
    /// A move takes long.
    SlowMove,
    /// A node cannot answer with the live version.
    ModelLoadFailed,
    /// A version that was to go live does not.
    HeldBack,
    /// A node refuses or cuts off clients, or takes no writes, because of one of its limits.
    AtLimit,
    /// Events come in whose type the schema does not declare.
    UndeclaredTypes,
}

impl HealthProblemKind {
    /// The name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            HealthProblemKind::NoWrites => "no_writes",
            HealthProblemKind::UnderReplicated => "under_replicated",
            HealthProblemKind::ReplicaLagging => "replica_lagging",
            HealthProblemKind::MemberDown => "member_down",
            HealthProblemKind::SlowMove => "slow_move",
            HealthProblemKind::ModelLoadFailed => "model_load_failed",
            HealthProblemKind::HeldBack => "held_back",
            HealthProblemKind::AtLimit => "at_limit",
            HealthProblemKind::UndeclaredTypes => "undeclared_types",
        }
    }
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HealthProblem {
    pub kind: HealthProblemKind,
    /// The shard, where it is one's.
    pub shard: Option<ShardId>,
    /// The member, where it is one's.
    pub member: Option<NodeId>,
    /// For a person: what it is, and what comes of it.
    pub message: String,
}

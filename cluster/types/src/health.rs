//! Problems that need an operator's attention. The lead coordinator detects them and `docent status` shows them.

use crate::id::NodeId;
use crate::shard::ShardId;
use serde::{Deserialize, Serialize};

/// Kinds of problem, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    /// A shard takes no writes.
    NoWrites,
    /// A shard or the coordinators stop at the next death.
    Endangered,
    /// A replica lacks what its leader has.
    Behind,
    /// A member has not been heard.
    Silent,
    /// A move takes long.
    SlowMove,
    /// A node cannot answer with the live version.
    VersionRefused,
    /// A version that was to go live does not.
    HeldBack,
    /// A node refuses or cuts off clients, or takes no writes, because of one of its limits.
    AtLimit,
    /// Events come in whose type the schema does not declare.
    UndeclaredTypes,
}

impl Trouble {
    /// The name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Trouble::NoWrites => "no_writes",
            Trouble::Endangered => "endangered",
            Trouble::Behind => "behind",
            Trouble::Silent => "silent",
            Trouble::SlowMove => "slow_move",
            Trouble::VersionRefused => "version_refused",
            Trouble::HeldBack => "held_back",
            Trouble::AtLimit => "at_limit",
            Trouble::UndeclaredTypes => "undeclared_types",
        }
    }
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    pub trouble: Trouble,
    /// The shard, where it is one's.
    pub shard: Option<ShardId>,
    /// The member, where it is one's.
    pub member: Option<NodeId>,
    /// For a person: what it is, and what comes of it.
    pub message: String,
}

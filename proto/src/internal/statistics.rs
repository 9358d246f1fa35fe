//! What a node reports about itself for the overview of the cluster. The request has an empty body.

use docent_types::ShardId;
use docent_types::traffic::TrafficHistory;
use serde::{Deserialize, Serialize};

/// A node's recent traffic and the sizes of its shards, all of which it has in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatistics {
    pub traffic: TrafficHistory,
    /// The shards that the node leads. A user shard is left out until it has been counted there.
    pub shards: Vec<(ShardId, ShardStatistics)>,
}

/// The size of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatistics {
    /// The number of users who have events.
    pub users: u64,
    /// The number of stored events.
    pub events: u64,
    /// The number of items that are neither deleted nor taken down.
    pub items: u64,
    /// The milliseconds since these numbers were current.
    pub age_ms: u64,
}

//! What a node's collector has recently not used, for the warnings about the data. The request has an empty body.

use serde::{Deserialize, Serialize};

/// How often one node has not used something, for one reason and name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnusedTotal {
    /// The reason's name in the API. Unlike a number, it keeps its meaning when reasons are added.
    pub reason: String,
    /// The name of the tracked event, the call, the field or the trait, if the reason concerns one.
    pub name: Option<String>,
    /// The number of messages, events or traits.
    pub count: u64,
}

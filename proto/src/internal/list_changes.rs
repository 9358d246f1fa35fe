//! What a node tells those that keep the erasure lists in the backup location current. The request has no body.

use docent_types::ShardId;
use serde::{Deserialize, Serialize};

/// A node's response on [`ServiceId::ListChanges`](super::ServiceId::ListChanges).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListChanges {
    /// For each local replica that has applied a change of the erasure list since it was opened, the last one's log
    /// index.
    pub last_indexes: Vec<(ShardId, u64)>,
    /// True if the node has a `backup_dir`, and its last attempt to write a list there has not failed.
    pub can_write: bool,
}

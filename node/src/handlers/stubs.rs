//! Filters out requests to create items that already exist.
//!
//! Each gateway requests a stub for every item that it has not seen yet, so most requests concern known items. A
//! replica has all item ids in memory, and can drop those requests without a log entry or a read from the store.

use crate::replicas::local_replica::LocalReplicas;
use docent_gateway::state::known_items::LocalItems;
use docent_serving::item_table::ItemTable;
use docent_types::command::ItemCommand;
use docent_types::{ItemId, ShardId};

/// The largest lag behind its leader at which a local replica is trusted to know which items exist.
/// A replica that lags by more may have missed the undo of an import, and still know stubs that have been removed.
const MAX_LAG_MS: u64 = 1_000;

impl LocalItems for LocalReplicas {
    fn knows_all(&self, shard: ShardId, item_ids: &[ItemId]) -> bool {
        let Ok((replica, items)) = self.item_replica(shard) else { return false };
        if !replica.is_fresh_within(MAX_LAG_MS) {
            return false;
        }
        // After the undo of an import, the leader must learn which stubs are in use again, or it would remove them.
        if items.released_stubs.count() > 0 {
            return false;
        }
        items.serving.table().unknown_items(&mut item_ids.iter()).is_empty()
    }
}

/// Removes the items that this replica already knows from a command that creates stubs or tombstones. Returns `None` if
/// nothing is left to propose.
pub fn without_existing_items(items: &ItemTable, mut command: ItemCommand) -> Option<ItemCommand> {
    if let ItemCommand::CreateStubs { item_ids, .. } | ItemCommand::CreateTombstones { item_ids, .. } = &mut command {
        *item_ids = items.unknown_items(&mut item_ids.iter());
        if item_ids.is_empty() {
            return None;
        }
    }
    Some(command)
}

//! Filters out requests to create items that already exist.
//!
//! Each gateway requests a stub for every item that it has not seen yet, so most requests concern known items. A
//! replica has all item ids in memory, and can drop those requests without a log entry or a read from the store.

use docent_serving::item_table::ItemTable;
use docent_types::command::ItemCommand;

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

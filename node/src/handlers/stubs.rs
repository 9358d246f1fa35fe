//! Filters out requests to create items that already exist.
//!
//! Each gateway requests a stub for every item that it has not seen yet, so most requests concern known items. A
//! replica has all item ids in memory, and can drop those requests without a log entry or a read from the store.

use docent_serving::item_table::ItemTable;
use docent_types::command::ItemCommand;

/// Removes the items that this replica already knows from a command that creates stubs or tombstones. Returns `None` if
/// nothing is left to propose.
pub(crate) fn without_existing_items(items: &ItemTable, mut command: ItemCommand) -> Option<ItemCommand> {
    if let ItemCommand::CreateStubs { item_ids, .. } | ItemCommand::CreateTombstones { item_ids, .. } = &mut command {
        *item_ids = items.unknown_items(&mut item_ids.iter());
        if item_ids.is_empty() {
            return None;
        }
    }
    Some(command)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_shard::{ApplyEffects, InMemoryView};
    use docent_types::ItemId;
    use docent_types::item::{Item, ItemState};
    use docent_types::{SLOTS, SlotRange, TenantId};

    #[test]
    fn existing_and_deleted_items_are_not_proposed() {
        let slots = SlotRange { first: 0, end: SLOTS };
        let items = ItemTable::open(slots, Default::default(), &InMemoryView::default(), 0).unwrap();
        let [old, new] = ["old", "new"].map(|id| ItemId::new(id).unwrap());
        let existing = ItemState::new(Item::stub(old.clone()), false);
        items.apply_effects(&[ApplyEffects { items_upserted: vec![existing], ..ApplyEffects::default() }]);
        let create_stubs = |item_ids| ItemCommand::CreateStubs { tenant: TenantId::default(), item_ids };
        assert_eq!(without_existing_items(&items, create_stubs(vec![old.clone()])), None);
        assert_eq!(
            without_existing_items(&items, create_stubs(vec![old.clone(), new.clone()])),
            Some(create_stubs(vec![new.clone()]))
        );
        items.apply_effects(&[ApplyEffects { items_deleted: vec![old.clone()], ..ApplyEffects::default() }]);
        assert_eq!(without_existing_items(&items, create_stubs(vec![old])), None);
    }
}

//! Whether items are there is asked far more often than one is new: each gateway asks for a stub of every item that it has not seen. A replica
//! has the ids in memory, so that an item which is there, or was deleted, costs no entry of the log and no read of the store.

use docent_serving::item_table::ItemTable;
use docent_types::ItemId;
use docent_types::command::ItemCommand;

/// Drops the items that this replica already knows from a command; `None` if nothing is left to propose.
pub(crate) fn without_existing_items(items: &ItemTable, command: ItemCommand) -> Option<ItemCommand> {
    let unknown =
        |ids: &mut dyn Iterator<Item = &ItemId>| Some(items.unknown_items(ids)).filter(|unknown| !unknown.is_empty());
    match command {
        ItemCommand::CreateStubs { tenant, item_ids } => {
            unknown(&mut item_ids.iter()).map(|item_ids| ItemCommand::CreateStubs { tenant, item_ids })
        }
        ItemCommand::CreateTombstones { tenant, item_ids } => {
            unknown(&mut item_ids.iter()).map(|item_ids| ItemCommand::CreateTombstones { tenant, item_ids })
        }
        command => Some(command),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_shard::{ApplyEffects, InMemoryView};
    use docent_types::item::{Item, ItemState};
    use docent_types::{SLOTS, SlotRange, TenantId};

    #[test]
    fn an_item_that_is_there_costs_no_entry_of_the_log_and_no_read() {
        let slots = SlotRange { first: 0, end: SLOTS };
        let items = ItemTable::open(slots, Default::default(), &InMemoryView::default(), 0).unwrap();
        let [old, new] = ["old", "new"].map(|id| ItemId::new(id).unwrap());
        let there = ItemState { item: Item::stub(old.clone()), is_taken_down: false, events: 0 };
        items.apply_effects(&[ApplyEffects { items_upserted: vec![there], ..ApplyEffects::default() }]);
        let tenant = TenantId::default;
        let ensure = |item_ids| ItemCommand::CreateStubs { tenant: tenant(), item_ids };
        assert_eq!(without_existing_items(&items, ensure(vec![old.clone()])), None);
        assert_eq!(
            without_existing_items(&items, ensure(vec![old.clone(), new.clone()])),
            Some(ensure(vec![new.clone()]))
        );
        items.apply_effects(&[ApplyEffects { items_deleted: vec![old.clone()], ..ApplyEffects::default() }]);
        assert_eq!(without_existing_items(&items, ensure(vec![old])), None);
    }
}

//! Tests which requests to create items reach the log.

use docent_node::handlers::stubs::without_existing_items;
use docent_serving::item_table::ItemTable;
use docent_shard::{ApplyEffects, InMemoryView};
use docent_types::command::ItemCommand;
use docent_types::item::{Item, ItemState};
use docent_types::{ItemId, SLOTS, SlotRange};

#[test]
fn existing_and_deleted_items_are_not_proposed() {
    let slots = SlotRange { first: 0, end: SLOTS };
    let items = ItemTable::open(slots, Default::default(), &InMemoryView::default(), 0).unwrap();
    let [old, new] = ["old", "new"].map(|id| ItemId::new(id).unwrap());
    let existing = ItemState::new(Item::stub(old.clone()), false);
    items.apply_effects(&[ApplyEffects { items_upserted: vec![existing], ..ApplyEffects::default() }]);
    let create_stubs = |item_ids| ItemCommand::CreateStubs { item_ids };
    assert_eq!(without_existing_items(&items, create_stubs(vec![old.clone()])), None);
    assert_eq!(
        without_existing_items(&items, create_stubs(vec![old.clone(), new.clone()])),
        Some(create_stubs(vec![new.clone()]))
    );
    items.apply_effects(&[ApplyEffects { items_deleted: vec![old.clone()], ..ApplyEffects::default() }]);
    assert_eq!(without_existing_items(&items, create_stubs(vec![old])), None);
}

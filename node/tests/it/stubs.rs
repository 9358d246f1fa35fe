//! Tests which requests to create items reach the log.

use docent_node::handlers::stubs::without_existing_items;
use docent_placement::SlotHasher;
use docent_serving::item_table::{ItemShardHandle, ItemTable};
use docent_shard::{ApplyEffects, InMemoryView};
use docent_types::command::ItemCommand;
use docent_types::item::{Item, ItemState};
use docent_types::{ItemId, SLOTS, SlotRange};
use std::sync::Arc;

#[test]
fn existing_and_deleted_items_are_not_proposed() {
    let slots = SlotRange { first: 0, end: SLOTS };
    let items =
        Arc::new(ItemTable::new(SlotHasher::new(&[7; 16]), Default::default(), Default::default(), Vec::new(), 0));
    let shard = ItemShardHandle::open(items.clone(), slots, &InMemoryView::default(), Default::default()).unwrap();
    let [old, new] = ["old", "new"].map(|id| ItemId::new(id).unwrap());
    let existing = ItemState::new(Item::stub(old.clone()), false);
    shard.apply_effects(&[ApplyEffects { items_upserted: vec![existing], ..ApplyEffects::default() }]);
    let create_stubs = |item_ids| ItemCommand::CreateStubs { item_ids };
    assert_eq!(without_existing_items(&items, create_stubs(vec![old.clone()])), None);
    assert_eq!(
        without_existing_items(&items, create_stubs(vec![old.clone(), new.clone()])),
        Some(create_stubs(vec![new.clone()]))
    );
    shard.apply_effects(&[ApplyEffects { items_deleted: vec![old.clone()], ..ApplyEffects::default() }]);
    assert_eq!(without_existing_items(&items, create_stubs(vec![old])), None);
}

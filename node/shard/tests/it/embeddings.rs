//! Tests that an item has only embeddings of its current text, whichever way it is written.

use crate::support::{ALL_SLOTS, apply_items, item_id, item_shard};
use docent_placement::hash::{fingerprint, item_revision};
use docent_shard::InMemoryView;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::import::{ItemUpdate, UpdateOptions};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::text_encoder::{EncoderId, ItemEmbedding, TextEmbedding};

const FIRST: EncoderId = EncoderId { hash_prefix: [1; 8], dim: 2 };
const SECOND: EncoderId = EncoderId { hash_prefix: [2; 8], dim: 2 };

/// An item shard in which all commands concern one item.
#[derive(Default)]
struct OneItem(InMemoryView);

impl OneItem {
    fn apply(&mut self, command: ItemCommand) -> ItemOutcome {
        apply_items(&mut self.0, &[command], 1).remove(0).outcome
    }

    fn embed(&mut self, encoder: EncoderId, text: &str, vector: [f32; 2]) {
        let embedding = TextEmbedding::quantize(encoder, &vector);
        let row = ItemEmbedding { item_id: item_id(1), text_fingerprint: fingerprint(text), embedding };
        self.apply(ItemCommand::PutEmbeddings(vec![row]));
    }

    fn undo(&mut self, import: u32) {
        let mut slots = ALL_SLOTS;
        while slots.first < slots.end {
            let command = ItemCommand::UndoImport { import, slots, is_dry_run: false, product_attribute: None };
            let ItemOutcome::Undone(progress) = self.apply(command) else { panic!("the undo was refused") };
            slots.first = progress.next_slot;
        }
    }

    fn state(&self) -> Option<ItemState> {
        item_shard().item(&self.0, &item_id(1)).unwrap()
    }

    fn encoders(&self) -> Vec<EncoderId> {
        self.state().unwrap().item.text_embeddings.iter().map(|embedding| embedding.encoder).collect()
    }
}

fn retitle(title: &str) -> ItemChange {
    ItemChange {
        title: Some(Some(title.to_owned())),
        categories: Some(vec!["new".to_owned()]),
        ..ItemChange::default()
    }
}

fn put(title: &str) -> ItemCommand {
    ItemCommand::Put { items: vec![Item { title: Some(title.to_owned()), ..Item::stub(item_id(1)) }] }
}

fn import(number: u32, replace: bool, title: &str) -> ItemCommand {
    ItemCommand::ImportUpdates {
        updates: vec![ItemUpdate { item_id: item_id(1), change: retitle(title), take_down: false }],
        options: UpdateOptions { replace, restore_deleted: false },
        import: Some(number),
        tracks_listing: true,
        indexes_slots: true,
    }
}

#[test]
fn every_kind_of_write_keeps_the_embeddings_unless_it_changes_the_text() {
    let writes: [fn(&str) -> ItemCommand; 4] = [
        put,
        |title| ItemCommand::Change { changes: vec![(item_id(1), retitle(title))] },
        |title| import(1, false, title),
        |title| import(1, true, title),
    ];
    for write in writes {
        let mut shard = OneItem::default();
        shard.apply(put("tea"));
        shard.embed(FIRST, "tea", [1.0, 0.0]);
        shard.apply(write("tea"));
        assert_eq!(shard.encoders(), [FIRST], "{:?}", write("tea"));
        shard.apply(write("rum"));
        assert_eq!(shard.encoders(), [], "{:?}", write("rum"));
    }
}

#[test]
fn a_late_embedding_neither_replaces_one_nor_describes_another_text_nor_recreates_an_item() {
    let mut shard = OneItem::default();
    shard.apply(put("tea"));
    let revision = item_revision(shard.state().unwrap());
    shard.embed(FIRST, "rum", [1.0, 0.0]);
    assert_eq!(shard.encoders(), []);
    shard.embed(FIRST, "tea", [0.5, -0.25]);
    shard.embed(FIRST, "tea", [0.0, 1.0]);
    assert_eq!(shard.state().unwrap().item.text_embedding(FIRST).unwrap().values(), [127.0, -64.0]);
    assert_eq!(item_revision(shard.state().unwrap()), revision, "a conditional write would fail");

    shard.apply(ItemCommand::Delete { item_id: item_id(1), keep_labels: None });
    shard.embed(FIRST, "tea", [0.0, 1.0]);
    assert_eq!(shard.state(), None);
}

#[test]
fn an_undo_drops_the_embedding_of_the_undone_text_and_still_removes_a_new_item() {
    let mut shard = OneItem::default();
    shard.apply(import(1, false, "tea"));
    shard.apply(import(2, false, "rum"));
    shard.embed(FIRST, "rum", [1.0, 0.0]);
    shard.undo(2);
    assert_eq!(shard.encoders(), []);
    shard.embed(FIRST, "tea", [1.0, 0.0]);
    assert_eq!(shard.encoders(), [FIRST]);
    shard.undo(1);
    assert_eq!(shard.state(), None);
}

#[test]
fn a_removal_spares_the_encoders_that_are_in_use() {
    let mut shard = OneItem::default();
    shard.apply(put("tea"));
    shard.embed(SECOND, "tea", [1.0, 0.0]);
    shard.embed(FIRST, "tea", [0.0, 1.0]);
    assert_eq!(shard.encoders(), [FIRST, SECOND]);
    shard.apply(ItemCommand::RemoveEmbeddings { item_ids: vec![item_id(1), item_id(2)], kept: vec![SECOND] });
    assert_eq!(shard.encoders(), [SECOND]);
}

//! Tests item shards: stubs, metadata, take-downs and deletions.

use crate::support::{ALL_SLOTS, Applied, apply_items, item_id, item_shard};
use docent_shard::items::state_machine;
use docent_shard::{ApplyEffects, InMemoryView};
use docent_types::ItemId;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemChange, ItemState};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

#[derive(Default)]
struct ModelItem {
    title: Option<String>,
    is_taken_down: bool,
    is_deleted: bool,
}

fn titled(item_id: ItemId, title: Option<String>) -> Item {
    Item { title, ..Item::stub(item_id) }
}

/// A minimal reference model of an item shard.
fn model(items: &mut BTreeMap<ItemId, ModelItem>, command: ItemCommand) -> ItemOutcome {
    match command {
        ItemCommand::CreateStubs { item_ids, .. } => {
            for item_id in item_ids {
                items.entry(item_id).or_default();
            }
        }
        ItemCommand::CreateTombstones { item_ids, .. } => {
            for item_id in item_ids {
                items.entry(item_id).or_insert_with(|| ModelItem { is_deleted: true, ..ModelItem::default() });
            }
        }
        ItemCommand::Put { items: new_items, .. } => {
            for item in new_items {
                let stored = items.entry(item.item_id).or_default();
                stored.title = item.title;
                stored.is_deleted = false;
            }
        }
        ItemCommand::Import { items: new_items, restore_deleted, .. } => {
            let mut skipped = Vec::new();
            for (index, ItemState { item, is_taken_down, .. }) in (0..).zip(new_items) {
                let stored = items.entry(item.item_id).or_default();
                if stored.is_deleted && !restore_deleted {
                    skipped.push(index);
                    continue;
                }
                stored.title = item.title;
                stored.is_deleted = false;
                stored.is_taken_down |= is_taken_down;
            }
            if !skipped.is_empty() {
                return ItemOutcome::Skipped(skipped);
            }
        }
        ItemCommand::SetTakenDown { item_id, is_taken_down, .. } => match items.get_mut(&item_id) {
            Some(item) if !item.is_deleted => item.is_taken_down = is_taken_down,
            _ => return ItemOutcome::NotFound,
        },
        ItemCommand::Delete { item_id, .. } => match items.get_mut(&item_id) {
            Some(item) if !item.is_deleted => item.is_deleted = true,
            _ => return ItemOutcome::NotFound,
        },
        ItemCommand::Change { changes, .. } => {
            let mut skipped = Vec::new();
            for (index, (item_id, change)) in (0..).zip(changes) {
                match items.get_mut(&item_id).filter(|item| !item.is_deleted) {
                    Some(item) => item.title = change.title.unwrap_or(item.title.take()),
                    None => skipped.push(index),
                }
            }
            if !skipped.is_empty() {
                return ItemOutcome::Skipped(skipped);
            }
        }
        ItemCommand::ImportUpdates { .. }
        | ItemCommand::UndoImport { .. }
        | ItemCommand::ImportTombstones { .. }
        | ItemCommand::ReleaseStubs { .. }
        | ItemCommand::RemoveStubs { .. } => {
            unreachable!("these commands are tested in imports.rs")
        }
        ItemCommand::Digest => {}
        ItemCommand::PutEmbeddings(_) | ItemCommand::RemoveEmbeddings { .. } => {
            unreachable!("these commands are tested in embeddings.rs")
        }
        ItemCommand::Split(_) => unreachable!("the steps of a split are tested in splits.rs"),
        ItemCommand::Idempotent { command, .. } => return model(items, *command),
        ItemCommand::Restore(_)
        | ItemCommand::RestoreDone(_)
        | ItemCommand::RestoreTakeDowns { .. }
        | ItemCommand::IfRevision { .. } => {
            unreachable!("these commands are tested in restore.rs and users.rs")
        }
    }
    ItemOutcome::Done
}

fn any_command() -> impl Strategy<Value = ItemCommand> {
    let id = || any::<u8>().prop_map(item_id);
    prop_oneof![
        proptest::collection::vec(id(), 0..4).prop_map(|item_ids| ItemCommand::CreateStubs { item_ids }),
        proptest::collection::vec(id(), 0..2).prop_map(|item_ids| ItemCommand::CreateTombstones { item_ids }),
        proptest::collection::vec((id(), proptest::option::of("[ab]{1,2}")), 0..4).prop_map(|items| {
            let items = items.into_iter().map(|(item_id, title)| titled(item_id, title)).collect();
            ItemCommand::Put { items }
        }),
        (id(), any::<[bool; 2]>()).prop_map(|(item_id, [is_taken_down, restore_deleted])| {
            let items = vec![ItemState { events: 7, ..ItemState::new(titled(item_id, None), is_taken_down) }];
            ItemCommand::Import { items, restore_deleted }
        }),
        (id(), any::<bool>()).prop_map(|(item_id, is_taken_down)| ItemCommand::SetTakenDown {
            item_id,
            is_taken_down,
            taken_down_ms: None
        }),
        id().prop_map(|item_id| ItemCommand::Delete { item_id, keep_labels: None }),
        proptest::collection::vec((id(), proptest::option::of(proptest::option::of("[ab]{1,2}"))), 0..4).prop_map(
            |changes| {
                let change = |title| ItemChange { title, ..ItemChange::default() };
                let changes = changes.into_iter().map(|(item_id, title)| (item_id, change(title))).collect();
                ItemCommand::Change { changes }
            }
        ),
    ]
}

fn all_items(state: &InMemoryView) -> BTreeMap<ItemId, ItemState> {
    let mut items = BTreeMap::new();
    let visited = state_machine::scan_items(state, ALL_SLOTS, &mut |item| {
        items.insert(item.item.item_id.clone(), item);
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!(visited, Ok(()));
    items
}

/// Applies effects to a copy of the items, as a node does to its index and popularity list.
fn apply_effects(items: &mut BTreeMap<ItemId, ItemState>, effects: ApplyEffects) {
    items.extend(effects.items_upserted.into_iter().map(|item| (item.item.item_id.clone(), item)));
    for item_id in &effects.items_deleted {
        items.remove(item_id);
    }
    for item_id in &effects.items_taken_down {
        items.get_mut(item_id).unwrap().is_taken_down = true;
    }
    for item_id in &effects.items_restored {
        items.get_mut(item_id).unwrap().is_taken_down = false;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn an_item_shard_matches_the_reference_model(
        commands in proptest::collection::vec(any_command(), 1..30),
        batch_size in 1usize..6,
    ) {
        let mut expected = BTreeMap::new();
        let outcomes: Vec<ItemOutcome> = commands.iter().map(|c| model(&mut expected, c.clone())).collect();
        let mut state = InMemoryView::default();
        let mut single_batch = InMemoryView::default();
        let results = apply_items(&mut state, &commands, batch_size);
        apply_items(&mut single_batch, &commands, commands.len());
        prop_assert_eq!(&state, &single_batch);
        prop_assert_eq!(results.iter().map(|applied| applied.outcome.clone()).collect::<Vec<_>>(), outcomes);
        let existing = expected.into_iter().filter(|(_, item)| !item.is_deleted);
        let expected: BTreeMap<ItemId, ItemState> = existing.map(|(item_id, item)| {
            let is_taken_down = item.is_taken_down;
            (item_id.clone(), ItemState::new(titled(item_id, item.title), is_taken_down))
        }).collect();
        prop_assert_eq!(&all_items(&state), &expected);
        for id in (0..8).map(item_id) {
            let item = item_shard().item(&state, &id).unwrap();
            prop_assert_eq!(item.as_ref(), expected.get(&id));
        }
        let mut copy = BTreeMap::new();
        for Applied { effects, .. } in results {
            apply_effects(&mut copy, effects);
        }
        prop_assert_eq!(copy, expected, "applying the reported effects to a copy should reproduce the state");
    }
}

fn put(title: &str) -> ItemCommand {
    ItemCommand::Put { items: vec![titled(item_id(1), Some(title.into()))] }
}

fn import(title: &str, restore_deleted: bool) -> ItemCommand {
    let item = titled(item_id(1), Some(title.into()));
    let items = vec![ItemState::new(item, false)];
    ItemCommand::Import { items, restore_deleted }
}

fn take_down() -> ItemCommand {
    ItemCommand::SetTakenDown { item_id: item_id(1), is_taken_down: true, taken_down_ms: None }
}

fn delete() -> ItemCommand {
    ItemCommand::Delete { item_id: item_id(1), keep_labels: None }
}

#[test]
fn neither_events_nor_an_import_bring_a_deleted_item_back() {
    let mut state = InMemoryView::default();
    let create_stub = ItemCommand::CreateStubs { item_ids: vec![item_id(1)] };
    let commands = [put("a"), delete(), create_stub, import("b", false)];
    let results = apply_items(&mut state, &commands, 2);
    assert_eq!(results[3].outcome, ItemOutcome::Skipped(vec![0]));
    assert!(results[2..].iter().all(|applied| applied.effects.items_upserted.is_empty()));
    assert_eq!(all_items(&state), BTreeMap::new());
    let mut deleted = Vec::new();
    state_machine::scan_deleted_items(&state, ALL_SLOTS, &mut |item| deleted.push(item.item_id)).unwrap();
    assert_eq!(deleted, [item_id(1)]);
    for recreate in [put("c"), import("d", true)] {
        let results = apply_items(&mut state, &[recreate, delete()], 1);
        assert_eq!(results[0].effects.items_upserted.len(), 1);
    }
}

#[test]
fn a_change_keeps_other_fields_and_an_invalid_batch_is_rejected_entirely() {
    let mut state = InMemoryView::default();
    let attributes = |price: Option<&str>| BTreeMap::from([("price".to_owned(), price.map(str::to_owned))]);
    let change = |change| (item_id(1), change);
    let priced = change(ItemChange { attributes: attributes(Some("9.90")), ..ItemChange::default() });
    let sold_out = change(ItemChange { expires_ms: Some(Some(7)), ..ItemChange::default() });
    let nameless = change(ItemChange { categories: Some(vec![String::new()]), ..ItemChange::default() });
    let changes = |changes| ItemCommand::Change { changes };
    let commands = [put("a"), changes(vec![priced, sold_out.clone()]), changes(vec![sold_out, nameless])];
    let results = apply_items(&mut state, &commands, 3);
    assert!(matches!(&results[2].outcome, ItemOutcome::Rejected(1, _)), "{:?}", results[2].outcome);
    let item = &all_items(&state)[&item_id(1)].item;
    assert_eq!((item.title.as_deref(), &*item.attributes["price"], item.expires_ms), (Some("a"), "9.90", Some(7)));
}

#[test]
fn a_deletion_does_not_lift_a_take_down() {
    let mut state = InMemoryView::default();
    let results = apply_items(&mut state, &[put("a"), take_down(), delete(), take_down(), put("b")], 1);
    assert_eq!(results[3].outcome, ItemOutcome::NotFound);
    assert!(all_items(&state)[&item_id(1)].is_taken_down);
}

#[test]
fn new_metadata_does_not_lift_a_take_down() {
    let mut state = InMemoryView::default();
    let results = apply_items(&mut state, &[put("a"), take_down(), put("b")], 1);
    let expected = ItemState::new(titled(item_id(1), Some("b".into())), true);
    assert_eq!(all_items(&state)[&item_id(1)], expected);
    assert_eq!(results[2].effects.items_upserted, [expected]);
}

#[test]
fn the_time_of_a_take_down_lasts_until_it_is_lifted() {
    let take_down_at =
        |now_ms| ItemCommand::SetTakenDown { item_id: item_id(1), is_taken_down: true, taken_down_ms: Some(now_ms) };
    let restore = || ItemCommand::SetTakenDown { item_id: item_id(1), is_taken_down: false, taken_down_ms: None };
    let cases = [
        (vec![put("a"), take_down()], None),
        (vec![put("a"), take_down_at(5), put("b"), import("c", false), take_down_at(9)], Some(5)),
        (vec![put("a"), take_down_at(5), restore()], None),
        (vec![put("a"), take_down_at(5), restore(), take_down_at(9)], Some(9)),
    ];
    for (commands, expected) in cases {
        let mut state = InMemoryView::default();
        apply_items(&mut state, &commands, 1);
        assert_eq!(all_items(&state)[&item_id(1)].taken_down_ms, expected, "{commands:?}");
    }
}

#[test]
fn a_retried_take_down_does_not_undo_a_later_restore() {
    let mut state = InMemoryView::default();
    let idempotent = |key, is_taken_down| {
        let command = ItemCommand::SetTakenDown { item_id: item_id(1), is_taken_down, taken_down_ms: None };
        ItemCommand::Idempotent { idempotency_key: key, command: Box::new(command), timing: None }
    };
    let put = ItemCommand::Put { items: vec![titled(item_id(1), None)] };
    let results = apply_items(&mut state, &[put, idempotent(1, true), idempotent(2, false), idempotent(1, true)], 4);
    assert_eq!((&results[3].outcome, results[3].effects.items_taken_down.len()), (&ItemOutcome::Done, 0));
    assert!(!all_items(&state)[&item_id(1)].is_taken_down);
}

#[test]
fn an_item_that_a_batch_names_several_times_is_validated_once_at_the_end() {
    let mut state = InMemoryView::default();
    let retitle = |title: String| (item_id(1), ItemChange { title: Some(Some(title)), ..ItemChange::default() });
    let changes = vec![retitle("x".repeat(3_000)), retitle("b".to_owned())];
    let results = apply_items(&mut state, &[put("a"), ItemCommand::Change { changes }], 1);
    assert_eq!(results[1].outcome, ItemOutcome::Done);
    assert_eq!(all_items(&state)[&item_id(1)].item.title.as_deref(), Some("b"));
}

#[test]
fn a_change_of_too_many_large_items_changes_nothing_and_reports_how_many_fit() {
    let mut state = InMemoryView::default();
    let id = |number: usize| ItemId::new(format!("large{number}")).unwrap();
    let large = |number| Item { description: Some("x".repeat(16_000)), ..Item::stub(id(number)) };
    let count = state_machine::MAX_CHANGED_BYTES / 16_000 + 10;
    let retitle = |count: usize| {
        let change = ItemChange { title: Some(Some("new".to_owned())), ..ItemChange::default() };
        ItemCommand::Change { changes: (0..count).map(|number| (id(number), change.clone())).collect() }
    };
    let put = ItemCommand::Put { items: (0..count).map(large).collect() };
    let results = apply_items(&mut state, &[put, retitle(count)], 1);
    let ItemOutcome::Rejected(fitting, _) = results[1].outcome else { panic!("{:?}", results[1].outcome) };
    assert!(all_items(&state).values().all(|state| state.item.title.is_none()));
    assert_eq!(apply_items(&mut state, &[retitle(fitting as usize)], 1)[0].outcome, ItemOutcome::Done);
}

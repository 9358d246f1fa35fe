//! Tests partial updates by imports, and undoing them.

use crate::support::{apply_items, apply_users, item_id, item_shard, user_id, user_shard};
use docent_shard::InMemoryView;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::import::{ItemUpdate, UNDO_DEPTH, UndoProgress, UpdateOptions, UpdateOutcome, UserUpdate};
use docent_types::item::{ItemChange, ItemState};
use docent_types::limits::{MAX_ATTRIBUTES, RecordLimits};
use docent_types::metadata::ClusterMetadata;
use docent_types::user::{Consent, User};
use docent_types::{SLOTS, SlotRange};
use std::collections::BTreeMap;

const MERGE: UpdateOptions = UpdateOptions { replace: false, restore_deleted: false };
const REPLACE: UpdateOptions = UpdateOptions { replace: true, ..MERGE };

/// Parses `a=1 b=`, which sets the attribute `a` and removes `b`.
fn change(text: &str) -> ItemChange {
    let mut change = ItemChange::default();
    for (name, value) in text.split_whitespace().filter_map(|pair| pair.split_once('=')) {
        change.attributes.insert(name.to_owned(), (!value.is_empty()).then(|| value.to_owned()));
    }
    change
}

fn describe(attributes: &BTreeMap<String, String>) -> String {
    attributes.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

/// Returns a line with the maximum number of attributes, so that an item with any other attribute exceeds the limit.
fn too_many_with_one_more() -> String {
    (0..MAX_ATTRIBUTES).map(|number| format!("x{number}=1 ")).collect()
}

/// An item shard in which all commands concern one item.
#[derive(Default)]
struct OneItem(InMemoryView);

impl OneItem {
    fn apply(&mut self, command: ItemCommand) -> ItemOutcome {
        apply_items(&mut self.0, &[command], 1).remove(0).outcome
    }

    fn import_updates(&mut self, import: u32, options: UpdateOptions, updates: Vec<ItemUpdate>) -> UpdateOutcome {
        let command = ItemCommand::ImportUpdates {
            updates,
            options,
            import: Some(import),
            tracks_listing: true,
            indexes_slots: true,
        };
        match self.apply(command) {
            ItemOutcome::Updated(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn import(&mut self, import: u32, options: UpdateOptions, lines: &[&str]) -> UpdateOutcome {
        let update = |line: &&str| ItemUpdate { item_id: item_id(1), change: change(line), take_down: false };
        self.import_updates(import, options, lines.iter().map(update).collect())
    }

    fn import_take_down(&mut self, import: u32) {
        let update = ItemUpdate { item_id: item_id(1), change: ItemChange::default(), take_down: true };
        self.import_updates(import, MERGE, vec![update]);
    }

    /// Returns the numbers of reverted, deleted, changed and expired items.
    fn undo_or_count(&mut self, import: u32, is_dry_run: bool) -> [u64; 4] {
        let mut total = UndoProgress::default();
        while total.next_slot < SLOTS {
            let slots = SlotRange { first: total.next_slot, end: SLOTS };
            let outcome = self.apply(ItemCommand::UndoImport { import, slots, is_dry_run, product_attribute: None });
            let ItemOutcome::Undone(step) = outcome else { panic!("{outcome:?}") };
            total.reverted += step.reverted;
            total.deleted += step.deleted;
            total.changed_since += step.changed_since;
            total.expired += step.expired;
            total.next_slot = step.next_slot;
        }
        [total.reverted, total.deleted, total.changed_since, total.expired]
    }

    fn undo(&mut self, import: u32) -> [u64; 4] {
        self.undo_or_count(import, false)
    }

    fn state(&self) -> Option<ItemState> {
        item_shard().item(&self.0, &item_id(1)).unwrap()
    }

    fn attributes(&self) -> String {
        describe(&self.state().unwrap().item.attributes)
    }
}

#[test]
fn the_limits_of_the_previous_format_hold_until_the_upgrade_is_finalized() {
    let set = |numbers: std::ops::Range<usize>| {
        let line: String = numbers.map(|number| format!("x{number}=1 ")).collect();
        ItemCommand::Change { changes: vec![(item_id(1), change(&line))] }
    };
    for (format, is_raised) in [(35, false), (36, true)] {
        let mut metadata = ClusterMetadata::default();
        metadata.upgrade.finalized_format = Some(format);
        assert_eq!(metadata.check_item_limits(&set(0..65)).is_ok(), is_raised);

        // No command exceeds the limit by itself, so only the shard can tell.
        let mut shard = OneItem::default();
        shard.import(1, MERGE, &["a=1"]);
        let command = set(0..64);
        metadata.check_item_limits(&command).unwrap();
        let machine = item_shard().with_limits(RecordLimits::for_entry(&metadata.encode_with_limits(&command)));
        let (outcome, _) = machine.apply(&mut docent_shard::Transaction::new(&shard.0), 2, command).unwrap();
        assert_eq!(outcome == ItemOutcome::Done, is_raised, "{outcome:?}");
    }
}

#[test]
fn an_update_changes_only_the_fields_that_it_mentions() {
    let mut shard = OneItem::default();
    shard.import(1, MERGE, &["price=3 sale=2 stock=0"]);
    assert_eq!(shard.import(2, MERGE, &["stock=5"]).removals, 0);
    assert_eq!(shard.import(3, MERGE, &["sale="]).removals, 1);
    assert_eq!(shard.attributes(), "price=3 stock=5");
    assert_eq!(shard.import(4, REPLACE, &["stock=6"]).removals, 1);
    assert_eq!(shard.attributes(), "stock=6");

    let outcome = shard.import(5, MERGE, &[&too_many_with_one_more(), "stock=7"]);
    assert_eq!(outcome.rejected.iter().map(|rejected| rejected.index).collect::<Vec<_>>(), [0]);
    assert_eq!(shard.attributes(), "stock=7");
}

#[test]
fn an_undo_restores_every_field_and_can_be_repeated() {
    let mut shard = OneItem::default();
    let change = ItemChange {
        title: Some(Some("Lamp".to_owned())),
        categories: Some(vec!["light".to_owned()]),
        description: Some(Some("Bright".to_owned())),
        published_ms: Some(Some(1)),
        available_from_ms: Some(Some(2)),
        expires_ms: Some(Some(3)),
        ..change("price=3")
    };
    shard.import_updates(1, MERGE, vec![ItemUpdate { item_id: item_id(1), change, take_down: false }]);
    let before = shard.state();
    shard.import(2, REPLACE, &["stock=1", "stock=2 price=9"]);
    assert_eq!(shard.undo_or_count(2, true), [1, 0, 0, 0]);
    assert_eq!(shard.attributes(), "price=9 stock=2");
    assert_eq!(shard.undo(2), [1, 0, 0, 0]);
    assert_eq!(shard.undo(2), [0, 0, 0, 0]);
    assert_eq!(shard.state(), before);
}

#[test]
fn an_undo_keeps_later_writes_in_whatever_order_imports_are_undone() {
    let mut shard = OneItem::default();
    shard.import(1, MERGE, &["a=1 b=1 c=1"]);
    shard.import(2, MERGE, &["a=2 b=2 c=2"]);
    shard.import(3, MERGE, &["b=3"]);
    shard.apply(ItemCommand::Change { changes: vec![(item_id(1), change("c=patched"))] });
    assert_eq!(shard.undo(2), [0, 0, 1, 0]);
    assert_eq!(shard.attributes(), "a=1 b=3 c=patched");
    shard.undo(3);
    assert_eq!(shard.attributes(), "a=1 b=1 c=patched");
}

#[test]
fn an_undo_deletes_created_items_and_only_a_real_deletion_keeps_them_out() {
    let mut shard = OneItem::default();
    shard.import(1, MERGE, &["a=1"]);
    assert_eq!(shard.undo(1), [0, 1, 0, 0]);
    assert_eq!(shard.state(), None);
    assert!(shard.import(2, MERGE, &["a=2"]).skipped.is_empty());

    shard.apply(ItemCommand::Delete { item_id: item_id(1), keep_labels: None });
    assert_eq!(shard.undo(2), [0, 0, 0, 0]);
    assert_eq!(shard.import(3, MERGE, &["a=3"]).skipped, [0]);
    shard.import(4, UpdateOptions { restore_deleted: true, ..MERGE }, &["a=4"]);
    assert_eq!(shard.undo(4), [0, 1, 0, 0]);
    assert_eq!(shard.import(5, MERGE, &["a=5"]).skipped, [0]);
}

#[test]
fn undoing_imports_in_any_order_leaves_what_the_others_say() {
    let lines = ["a=1 b=1", "a=1 b=2", "b=2", "a=1 b=1"];
    for order in [[1, 2, 3, 4], [4, 3, 2, 1], [2, 4, 1, 3], [1, 4, 2, 3], [3, 1, 4, 2]] {
        let mut shard = OneItem::default();
        for (import, line) in (1..).zip(lines) {
            shard.import(import, MERGE, &[line]);
        }
        for count in 1..=order.len() {
            shard.undo(order[count - 1]);
            let mut expected = OneItem::default();
            for (import, line) in (1..).zip(lines).filter(|(import, _)| !order[..count].contains(import)) {
                expected.import(import, MERGE, &[line]);
            }
            assert_eq!(shard.state(), expected.state(), "after undoing {:?}", &order[..count]);
        }
    }
}

#[test]
fn imports_that_change_nothing_do_not_displace_an_entry() {
    let mut shard = OneItem::default();
    shard.import(1, MERGE, &["a=1 wrong=1"]);
    for import in 2..2 * UNDO_DEPTH as u32 {
        shard.import(import, MERGE, &["a=1"]);
    }
    assert_eq!(shard.undo(1), [0, 0, 1, 0]);
    assert_eq!(shard.attributes(), "a=1");
}

#[test]
fn an_undo_lifts_only_the_take_down_of_its_own_import() {
    let mut shard = OneItem::default();
    shard.import(1, MERGE, &["a=1"]);
    shard.import_take_down(2);
    shard.undo(2);
    assert!(!shard.state().unwrap().is_taken_down);

    shard.import_take_down(3);
    shard.apply(ItemCommand::SetTakenDown { item_id: item_id(1), is_taken_down: true, taken_down_ms: None });
    shard.undo(3);
    assert!(shard.state().unwrap().is_taken_down);
}

#[test]
fn an_undo_reports_items_whose_earlier_values_are_no_longer_kept() {
    let mut shard = OneItem::default();
    for import in 1..=UNDO_DEPTH as u32 + 1 {
        shard.import(import, MERGE, &[&format!("a={import}")]);
    }
    assert_eq!(shard.undo(1), [0, 0, 0, 1]);
}

#[test]
fn a_user_update_keeps_other_attributes_and_lifts_no_opt_out() {
    let mut state = InMemoryView::default();
    let opted_out = Consent { train: false, ..Consent::default() };
    let import = |options, line: &str| {
        let mut update = UserUpdate {
            max_valid_time_ms: None,
            user: User {
                user_id: user_id(0),
                attributes: BTreeMap::new(),
                consent: Consent::default(),
                blocks: Vec::new(),
                events: 0,
                merged_into: None,
                merged: Vec::new(),
                last_erased_ms: None,
                opt_out_periods: Default::default(),
            },
            removed_attributes: Vec::new(),
            attribute_times_ms: BTreeMap::new(),
        };
        for (name, value) in change(line).attributes {
            match value {
                Some(value) => {
                    update.user.attributes.insert(name, value);
                }
                None => update.removed_attributes.push(name),
            }
        }
        UserCommand::ImportUpdates { updates: vec![update], options }
    };
    let user = |state: &InMemoryView| user_shard().user(state, &user_id(0)).unwrap();

    let commands = [
        UserCommand::SetConsent { user_id: user_id(0), consent: opted_out, changed_ms: None },
        import(MERGE, "age=30 city=Bonn tier=gold"),
        import(MERGE, "age=31 tier="),
        import(MERGE, &too_many_with_one_more()),
    ];
    let outcomes = apply_users(&mut state, 1, &commands, 2);
    assert!(matches!(&outcomes[3].outcome, UserOutcome::Updated(outcome) if outcome.rejected.len() == 1));
    assert_eq!(describe(&user(&state).unwrap().attributes), "age=31 city=Bonn");
    assert_eq!(user(&state).unwrap().consent, opted_out);

    apply_users(&mut state, 5, &[import(REPLACE, "age=32")], 1);
    assert_eq!(describe(&user(&state).unwrap().attributes), "age=32");

    let erase = UserCommand::DeleteUser { user_id: user_id(0), erased_ms: 1, max_valid_time_ms: None };
    let outcomes = apply_users(&mut state, 6, &[erase, import(MERGE, "age=33")], 1);
    assert!(matches!(&outcomes[1].outcome, UserOutcome::Updated(outcome) if outcome.skipped == [0]));
    assert_eq!(user(&state), None);
}

#[test]
fn small_updates_of_a_large_item_do_not_block_the_shard() {
    let mut shard = OneItem::default();
    let large: String = (0..60).map(|number| format!("x{number}={} ", "v".repeat(2_000))).collect();
    shard.import(1, MERGE, &[&large]);
    let stop = shard.import(2, MERGE, &["stock=1"; 1_000]).rejected.remove(0);
    assert!(stop.index < 50 && stop.error.kind == docent_types::ErrorKind::Overloaded, "{stop:?}");
}

#[test]
fn an_undo_skips_the_indexed_slots_of_other_imports_and_finds_what_was_imported_before_the_index() {
    let item_id = |number: u8| docent_types::ItemId::new(format!("item-{number}")).unwrap();
    let mut shard = OneItem::default();
    let mut import = |import: u32, numbers: std::ops::Range<u8>, text: &str, indexes_slots: bool| {
        let update = |number| ItemUpdate { item_id: item_id(number), change: change(text), take_down: false };
        let updates = numbers.map(update).collect();
        let import = Some(import);
        shard.apply(ItemCommand::ImportUpdates {
            updates,
            options: MERGE,
            import,
            tracks_listing: true,
            indexes_slots,
        });
    };
    import(1, 0..20, "a=1", false);
    import(2, 10..30, "b=1", true);
    // This one only confirms values, and comes from a gateway that has not seen the finalization yet.
    import(3, 25..30, "b=1", false);
    import(4, 12..13, "c=1", true);

    // An undo that read the slot of item 11 would fail on this record.
    let slot = crate::support::hasher().slot(item_id(11).as_str());
    let mut damage = docent_shard::WriteBatch::default();
    let kind = docent_shard::layout::key::RecordKind::ImportUndo;
    damage.put(docent_shard::layout::key::item(slot, kind, &item_id(11)), vec![0].into());
    let mut damaged = OneItem(shard.0.clone());
    damaged.0.commit(damage);
    assert_eq!(damaged.undo(4), [1, 0, 0, 0]);

    assert_eq!(shard.undo(3), [0; 4]);
    assert_eq!(shard.undo(2), [10, 10, 0, 0]);
    assert_eq!(shard.undo(1).iter().sum::<u64>(), 20);
}

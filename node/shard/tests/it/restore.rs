//! Tests backing up and restoring a shard: the content is restored intact, only an empty shard can be restored, and
//! each chunk is applied once and in order.

use crate::support::{
    ALL_SLOTS, Applied, any_event, apply_items, apply_users, event, event_counts_by_item, item_id, item_shard, user_id,
    user_shard,
};
use docent_placement::SlotHasher;
use docent_shard::lifecycle::digest::compute_digest;
use docent_shard::lifecycle::restore::{StoredRestoreStatus, read_backup_page, read_lineage, restore_status};
use docent_shard::reads::export::export_events;
use docent_shard::{InMemoryView, ShardDigest, StateView, Transaction, UserShard, WriteBatch};
use docent_types::command::{
    EventSelector, ItemCommand, ItemOutcome, RestoreChunk, RestoreEnd, RestoreOutcome, UserCommand, UserOutcome,
};
use docent_types::event_source::BrowserMark;
use docent_types::import::{ItemUpdate, UpdateOptions};
use docent_types::item::{Item, ItemChange};
use docent_types::order::{Extent, Line, Order, OrderTime};
use docent_types::user::{Consent, UserProfile};
use docent_types::{EventId, Keyspace};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const BACKUP: [u8; 16] = [1; 16];
const OTHER: [u8; 16] = [2; 16];

fn digest_state(view: &dyn StateView) -> ShardDigest {
    compute_digest(view, &|| false).unwrap().unwrap()
}

/// Returns the backup pages of a state.
fn pages(view: &dyn StateView, max_bytes: usize) -> Vec<Vec<u8>> {
    let mut pages = Vec::new();
    let mut after = None;
    loop {
        let next = read_backup_page(view, after.as_deref(), max_bytes, &mut |_, _| Ok(())).unwrap();
        pages.push(next.records);
        match next.last_key {
            Some(last) => after = Some(last),
            None => return pages,
        }
    }
}

fn chunk(backup: [u8; 16], chunk_number: u64, records: &[u8]) -> RestoreChunk {
    RestoreChunk { backup, chunk_number, records: records.to_vec(), unfiltered: None }
}

fn end(backup: [u8; 16], chunk_count: usize, max_sequence: u64, digest: ShardDigest) -> RestoreEnd {
    RestoreEnd {
        backup,
        chunk_count: chunk_count as u64,
        max_sequence,
        record_count: digest.record_count,
        content_digest: digest.content,
    }
}

/// Applies one command to a user shard at log index `index`.
fn apply_user_command(state: &mut InMemoryView, index: u64, command: UserCommand) -> UserOutcome {
    apply_users(state, index, &[command], 1).remove(0).outcome
}

fn restore_chunk(state: &mut InMemoryView, chunk: RestoreChunk) -> RestoreOutcome {
    match apply_user_command(state, 1, UserCommand::Restore(chunk)) {
        UserOutcome::Restore(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

fn finish(state: &mut InMemoryView, end: RestoreEnd) -> RestoreOutcome {
    match apply_user_command(state, 1, UserCommand::RestoreDone(end)) {
        UserOutcome::Restore(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

/// Restores a user shard from `pages`, sending each chunk once too early and then twice in order.
fn restored(pages: &[Vec<u8>], end: RestoreEnd) -> InMemoryView {
    let mut state = InMemoryView::default();
    for (chunk_number, page) in (0u64..).zip(pages) {
        assert_eq!(
            restore_chunk(&mut state, chunk(BACKUP, chunk_number + 1, page)),
            RestoreOutcome::OutOfOrder(chunk_number)
        );
        for _ in 0..2 {
            assert_eq!(
                restore_chunk(&mut state, chunk(BACKUP, chunk_number, page)),
                RestoreOutcome::NextChunk(chunk_number + 1)
            );
        }
    }
    assert_eq!(finish(&mut state, end), RestoreOutcome::Complete);
    assert_eq!(finish(&mut state, end), RestoreOutcome::Complete, "finishing a restore twice should change nothing");
    state
}

fn append(events: Vec<docent_types::event::Event>) -> UserCommand {
    UserCommand::Append { events, received_ms: 0 }
}

fn some_users() -> InMemoryView {
    let mut state = InMemoryView::default();
    let consent = Consent { train: false, ..Consent::default() };
    let commands = [
        append((0..40).map(|i| event(i, i, i, i, None, i64::from(i))).collect()),
        UserCommand::SetConsent { user_id: user_id(1), consent, changed_ms: None },
        UserCommand::SetBlocks { user_id: user_id(2), blocks: vec![item_id(3)] },
        UserCommand::DeleteUser { user_id: user_id(4), erased_ms: 99, max_valid_time_ms: None },
    ];
    apply_users(&mut state, 100, &commands, 2);
    state
}

#[test]
fn an_event_from_a_browser_is_still_marked_after_a_restore() {
    let mut claim = event(1, 1, 1, 1, None, 1);
    claim.set_browser_mark(BrowserMark { is_dislike: false, is_listed: true, arrival_ms: None });
    let mut source = InMemoryView::default();
    apply_user_command(&mut source, 1, append(vec![claim]));

    let backup = pages(&source, 1 << 20);
    let state = restored(&backup, end(BACKUP, backup.len(), 1, digest_state(&source)));
    let mut stored = export_events(&state, ALL_SLOTS, None, 1 << 20).unwrap().events.remove(0).event;
    stored.present_source();
    assert_eq!(stored.context["docent.source"], "browser");
}

#[test]
fn a_line_that_an_import_has_only_removed_is_found_by_its_undo_also_after_a_restore() {
    let order = |import, items: &[u8]| {
        let lines =
            items.iter().map(|&item| Line::new(EventId::new(format!("ol~{item}")).unwrap(), item_id(item), None));
        let order = Order::new(user_id(1), Some("first".to_owned()), OrderTime::Exact(1), Extent::WholeWithImport);
        UserCommand::WriteOrders(vec![Order { import: Some(import), lines: lines.collect(), ..order }])
    };
    let mut source = InMemoryView::default();
    apply_users(&mut source, 1, &[order(1, &[1, 2]), order(2, &[1])], 1);
    // No event has the second import's number after this.
    let deletion =
        UserCommand::DeleteEvents { user_id: user_id(1), events: EventSelector::Item(item_id(1)), reason: None };
    apply_user_command(&mut source, 3, deletion);

    let backup = pages(&source, 1 << 20);
    let copy = restored(&backup, end(BACKUP, backup.len(), 3, digest_state(&source)));
    for mut state in [source, copy] {
        let undo =
            UserCommand::RestoreReplaced { import: 2, undone_imports: Vec::new(), slots: ALL_SLOTS, is_dry_run: false };
        let outcome = apply_user_command(&mut state, 4, undo);
        assert!(matches!(&outcome, UserOutcome::Restored(restored) if restored.event_count == 1), "{outcome:?}");
    }
}

#[test]
fn while_a_shard_is_being_restored_every_other_write_is_rejected() {
    let source = some_users();
    let mut state = InMemoryView::default();
    assert_eq!(restore_status(&state, Keyspace::Users).unwrap(), StoredRestoreStatus::Empty);
    assert_eq!(restore_chunk(&mut state, chunk(BACKUP, 0, &[])), RestoreOutcome::NextChunk(1));
    assert_eq!(restore_status(&state, Keyspace::Users).unwrap(), StoredRestoreStatus::Restoring(BACKUP, 1));
    for command in [
        append(vec![event(1, 1, 1, 1, None, 1)]),
        UserCommand::PutProfiles { profiles: Vec::new() },
        UserCommand::SetBlocks { user_id: user_id(1), blocks: Vec::new() },
        UserCommand::DeleteUser { user_id: user_id(1), erased_ms: 99, max_valid_time_ms: None },
    ] {
        assert_eq!(apply_user_command(&mut state, 2, command), UserOutcome::Restoring);
    }
    let records = pages(&source, 1 << 20).remove(0);
    assert_eq!(restore_chunk(&mut state, chunk(BACKUP, 1, &records)), RestoreOutcome::NextChunk(2));
    let digest = digest_state(&source);
    let wrong = RestoreEnd { content_digest: [9; 32], ..end(BACKUP, 2, 103, digest) };
    assert_eq!(finish(&mut state, wrong), RestoreOutcome::WrongDigest);
    assert_eq!(
        finish(&mut state, end(BACKUP, 1, 103, digest)),
        RestoreOutcome::WrongDigest,
        "a restore with missing chunks should fail the digest check"
    );
    assert_eq!(finish(&mut state, end(BACKUP, 3, 103, digest)), RestoreOutcome::OutOfOrder(2));
    assert_eq!(
        apply_user_command(&mut state, 9, append(Vec::new())),
        UserOutcome::Restoring,
        "the shard should still reject writes"
    );
    assert_eq!(finish(&mut state, end(BACKUP, 2, 103, digest)), RestoreOutcome::Complete);
    assert_eq!(restore_status(&state, Keyspace::Users).unwrap(), StoredRestoreStatus::Restored(BACKUP));
    assert_eq!(
        apply_user_command(&mut state, 10, append(Vec::new())),
        UserOutcome::Events(Vec::new()),
        "the restored shard should accept writes"
    );
}

#[test]
fn a_shard_with_records_or_with_another_backup_rejects_a_restore() {
    let mut live = some_users();
    let before = live.clone();
    assert_eq!(restore_status(&live, Keyspace::Users).unwrap(), StoredRestoreStatus::Live);
    assert_eq!(restore_chunk(&mut live, chunk(BACKUP, 0, &[])), RestoreOutcome::NotEmpty);
    assert_eq!(finish(&mut live, end(BACKUP, 0, 0, digest_state(&before))), RestoreOutcome::OutOfOrder(0));
    assert_eq!(live, before);

    let records = pages(&before, 1 << 20).remove(0);
    let mut state = InMemoryView::default();
    assert_eq!(restore_chunk(&mut state, chunk(BACKUP, 1, &records)), RestoreOutcome::OutOfOrder(0));
    assert_eq!(restore_chunk(&mut state, chunk(OTHER, 0, &[])), RestoreOutcome::NextChunk(1));
    assert_eq!(
        restore_chunk(&mut state, chunk(BACKUP, 0, &records)),
        RestoreOutcome::NextChunk(1),
        "a restore should be able to replace one that has written no records"
    );
    assert_eq!(restore_chunk(&mut state, chunk(OTHER, 0, &[])), RestoreOutcome::OtherBackup);
    assert_eq!(restore_chunk(&mut state, chunk(OTHER, 1, &records)), RestoreOutcome::OtherBackup);
    assert_eq!(finish(&mut state, end(BACKUP, 1, 103, digest_state(&before))), RestoreOutcome::Complete);
    assert_eq!(
        restore_chunk(&mut state, chunk(OTHER, 0, &[])),
        RestoreOutcome::NotEmpty,
        "a restored shard should reject another restore"
    );
    assert_eq!(restore_chunk(&mut state, chunk(BACKUP, 1, &records)), RestoreOutcome::Complete);
}

#[test]
fn writes_after_a_restore_are_ordered_after_everything_restored() {
    let source = some_users();
    let digest = digest_state(&source);
    let pages = pages(&source, 300);
    let mut state = restored(&pages, end(BACKUP, pages.len(), 103, digest));
    assert_eq!(event_counts_by_item(&state), event_counts_by_item(&source));
    assert_eq!(user_shard().user(&state, &user_id(2)).unwrap().unwrap().blocks, [item_id(3)]);
    // The new log starts at a low index.
    let outcome =
        apply_user_command(&mut state, 5, append(vec![event(0, 200, 7, 0, None, 1), event(0, 0, 0, 0, None, 0)]));
    let expected = [docent_types::event::EventOutcome::Accepted, docent_types::event::EventOutcome::Duplicate];
    assert_eq!(
        outcome,
        UserOutcome::Events(expected.to_vec()),
        "restored events should still be detected as duplicates"
    );
    let erased = apply_user_command(&mut state, 6, append(vec![event(4, 4, 4, 4, None, 4)]));
    assert_eq!(
        erased,
        UserOutcome::Events(vec![docent_types::event::EventOutcome::Erased]),
        "a restored erasure should still reject old events"
    );
    let events = user_shard().user_events(&state, &user_id(0)).unwrap();
    assert_eq!(events.last().unwrap().event.event_id.as_str(), "e200");
    assert_eq!(read_lineage(&state, Keyspace::Users).unwrap().unwrap().sequence_base, 103);
    assert_eq!(event_counts_by_item(&state)["i7"], event_counts_by_item(&source)["i7"] + 1);
}

#[test]
fn a_chunk_with_an_invalid_record_is_rejected_entirely() {
    let source = some_users();
    let records = pages(&source, 1 << 20).remove(0);

    // A shard with a different placement key rejects the records.
    let mut state = InMemoryView::default();
    let mut tx = Transaction::new(&state);
    let other_cluster = UserShard::new(SlotHasher::new(&[8; 16]));
    let (outcome, _) = other_cluster.apply(&mut tx, 1, UserCommand::Restore(chunk(BACKUP, 0, &records))).unwrap();
    assert!(matches!(outcome, UserOutcome::Restore(RestoreOutcome::CorruptRecord(_))));
    let batch = tx.into_batch();
    state.commit(batch);
    assert!(state.is_empty());

    // The shard rejects chunks that are truncated, out of order or not made of records.
    let twice = [&records[..], &records].concat();
    for corrupt in [&records[..records.len() - 1], &twice, b"\x01\0\0\0\0\0x", &[0xff; 40]] {
        let mut state = InMemoryView::default();
        assert!(
            matches!(restore_chunk(&mut state, chunk(BACKUP, 0, corrupt)), RestoreOutcome::CorruptRecord(_)),
            "{corrupt:?}"
        );
        assert!(state.is_empty(), "a rejected chunk should write nothing");
    }

    // A shard of the other keyspace rejects the records.
    let mut items = InMemoryView::default();
    let outcome = apply_items(&mut items, &[ItemCommand::Restore(chunk(BACKUP, 0, &records))], 1).remove(0).outcome;
    assert_eq!(outcome, ItemOutcome::Restore(RestoreOutcome::CorruptRecord(0)));
}

#[test]
fn an_item_shard_is_restored_with_its_take_downs_tombstones_and_undo_logs() {
    let titled_item = |i: u8| Item { title: Some(format!("T{i}")), ..Item::stub(item_id(i)) };
    let mut source = InMemoryView::default();
    let commands = [
        ItemCommand::Put { items: (0..7).map(titled_item).collect() },
        ItemCommand::SetTakenDown { item_id: item_id(2), is_taken_down: true, taken_down_ms: None },
        ItemCommand::Delete { item_id: item_id(6), keep_labels: None },
        // This leaves an undo log, which is part of a backup.
        ItemCommand::ImportUpdates {
            updates: vec![ItemUpdate { item_id: item_id(3), change: ItemChange::default(), take_down: true }],
            options: UpdateOptions::default(),
            import: Some(1),
            tracks_listing: true,
            indexes_slots: true,
        },
    ];
    apply_items(&mut source, &commands, 3);
    let digest = digest_state(&source);
    let pages = pages(&source, 60);
    assert!(pages.len() > 3);
    let mut steps: Vec<ItemCommand> =
        (0..).zip(&pages).map(|(chunk_number, page)| ItemCommand::Restore(chunk(BACKUP, chunk_number, page))).collect();
    steps.insert(2, ItemCommand::CreateStubs { item_ids: vec![item_id(7)] });
    steps.push(ItemCommand::RestoreDone(end(BACKUP, pages.len(), 77, digest)));
    let mut state = InMemoryView::default();
    let outcomes = apply_items(&mut state, &steps, 2);
    assert_eq!(outcomes[2].outcome, ItemOutcome::Restoring);
    let Applied { outcome: last, effects } = outcomes.last().unwrap();
    assert_eq!((last, effects.is_restored), (&ItemOutcome::Restore(RestoreOutcome::Complete), true));
    assert_eq!(digest_state(&state).content, digest.content);
    let item = |state: &InMemoryView, i: u8| item_shard().item(state, &item_id(i)).unwrap();
    assert!(item(&state, 2).unwrap().is_taken_down);
    assert_eq!((item(&state, 6), item(&state, 7)), (None, None), "deleted items should stay deleted after a restore");
}

proptest! {
    #[test]
    fn a_random_state_is_restored_with_the_same_digest(
        batches in proptest::collection::vec(proptest::collection::vec(any_event(), 0..12), 0..12),
        erased in any::<u8>(), max_bytes in 1usize..2_000,
    ) {
        let mut source = InMemoryView::default();
        let mut commands: Vec<UserCommand> = batches.into_iter().map(append).collect();
        commands.push(UserCommand::DeleteUser { user_id: user_id(erased), erased_ms: 4, max_valid_time_ms: None });
        let profile = UserProfile { user_id: user_id(erased.wrapping_add(1)), attributes: BTreeMap::from([("k".into(), "v".into())]) };
        commands.push(UserCommand::PutProfiles { profiles: vec![profile] });
        apply_users(&mut source, 10, &commands, 3);
        let digest = digest_state(&source);
        let max_sequence = 10 + commands.len() as u64;
        let pages = pages(&source, max_bytes);
        let state = restored(&pages, end(BACKUP, pages.len(), max_sequence, digest));
        let found = digest_state(&state);
        prop_assert_eq!((found.content, found.record_count), (digest.content, digest.record_count));
        prop_assert_eq!(event_counts_by_item(&state), event_counts_by_item(&source));
        // A backup of the restored shard equals the backup of the original.
        prop_assert_eq!(self::pages(&state, max_bytes), pages);
    }

    #[test]
    fn the_content_digest_ignores_log_positions_but_covers_every_record(
        events in proptest::collection::vec(any_event(), 1..20), first_index in 1u64..1_000_000, deleted_index in any::<proptest::sample::Index>(),
    ) {
        let state_at = |first: u64, batch_size: usize, events: &[docent_types::event::Event]| {
            let mut state = InMemoryView::default();
            apply_users(&mut state, first, &events.chunks(batch_size).map(|e| append(e.to_vec())).collect::<Vec<_>>(), 2);
            state
        };
        let [a, b] = [state_at(1, 1, &events), state_at(first_index, 7, &events)];
        prop_assert_eq!(digest_state(&a).content, digest_state(&b).content);
        let mut batch = WriteBatch::default();
        let mut keys = Vec::new();
        a.scan(b"", None, &mut |key, _| { keys.push(key.to_vec()); Ok(ControlFlow::Continue(())) }).unwrap();
        let key = keys[deleted_index.index(keys.len())].clone();
        batch.delete(key.clone());
        let mut smaller = a.clone();
        smaller.commit(batch);
        prop_assert_ne!(digest_state(&smaller).state, digest_state(&a).state);
        let is_content = docent_shard::layout::key::parse(&key).unwrap().slot != docent_shard::layout::key::SHARD_WIDE;
        prop_assert_eq!(digest_state(&smaller).content != digest_state(&a).content, is_content);
    }

    #[test]
    fn arbitrary_bytes_are_rejected_as_corrupt(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        let mut state = InMemoryView::default();
        let outcome = restore_chunk(&mut state, chunk(BACKUP, 0, &bytes));
        prop_assert_eq!(matches!(outcome, RestoreOutcome::CorruptRecord(_)), !bytes.is_empty());
    }
}

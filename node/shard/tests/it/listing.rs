//! Tests the pages of a shard's items and users: their order, their limits, and the work that they cost.

use crate::model::erase;
use crate::support::{apply_items, apply_users, event, hasher, item_id, user_id, user_shard};
use bytes::Bytes;
use docent_shard::reads::listing::{ListScope, list_items, list_users};
use docent_shard::state::view::ScanVisitor;
use docent_shard::{InMemoryView, StateView};
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::event::Event;
use docent_types::item::{Item, ItemState};
use docent_types::listing::{ListPosition, PAGE_BYTES, PageBudget, ShardPage};
use docent_types::merge::{MergeLink, MergeStep};
use docent_types::user::User;
use docent_types::{EventId, ItemId, Result, SLOTS, UserId};
use std::sync::atomic::{AtomicUsize, Ordering};

fn item_page(view: &dyn StateView, from: &ListPosition, entries: usize, bytes: usize) -> ShardPage<ItemState> {
    let budget = PageBudget { entries, bytes };
    list_items(view, ListScope { from, end_slot: SLOTS, budget }).unwrap()
}

fn first_user_page(view: &dyn StateView, entries: usize) -> ShardPage<User> {
    let budget = PageBudget { entries, bytes: PAGE_BYTES };
    let scope = ListScope { from: &ListPosition::start_of_slot(0), end_slot: SLOTS, budget };
    list_users(&user_shard(), view, scope).unwrap()
}

fn numbered_item_ids(count: u32) -> Vec<ItemId> {
    (0..count).map(|number| ItemId::new(format!("i{number}")).unwrap()).collect()
}

fn append(events: Vec<Event>) -> UserCommand {
    UserCommand::Append { events, received_ms: 1 }
}

/// Counts the records that scans visit.
struct CountingView {
    state: InMemoryView,
    visited: AtomicUsize,
}

impl StateView for CountingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.state.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()> {
        self.state.scan(from, to, &mut |key, value| {
            self.visited.fetch_add(1, Ordering::Relaxed);
            visit(key, value)
        })
    }
}

#[test]
fn pages_cover_all_items_once_by_slot_and_id_and_read_little_else() {
    // With more items than slots, many pages end inside a slot.
    let mut item_ids = numbered_item_ids(6_000);
    let mut state = InMemoryView::default();
    let commands = [
        ItemCommand::CreateStubs { item_ids: item_ids.clone() },
        ItemCommand::SetTakenDown { item_id: item_id(1), is_taken_down: true, taken_down_ms: None },
        ItemCommand::Delete { item_id: item_id(2), keep_labels: None },
    ];
    apply_items(&mut state, &commands, 1);
    let view = CountingView { state, visited: AtomicUsize::new(0) };

    let mut listed = Vec::new();
    let mut position = ListPosition::start_of_slot(0);
    while position.slot.0 < SLOTS {
        let page = item_page(&view, &position, 7, PAGE_BYTES);
        assert!(!page.is_full || page.entries.len() == 7);
        assert!(view.visited.swap(0, Ordering::Relaxed) < 20);
        listed.extend(page.entries.into_iter().map(|state| state.item.item_id));
        position = page.next;
    }

    item_ids.retain(|id| *id != item_id(2));
    item_ids.sort_by_key(|id| (hasher().slot(id.as_str()), id.clone()));
    assert_eq!(listed, item_ids);
}

#[test]
fn a_page_ends_with_the_item_that_reaches_its_size_limit() {
    let large_item = |item_id| Item { description: Some("x".repeat(1_000)), ..Item::stub(item_id) };
    let items = numbered_item_ids(10).into_iter().map(large_item).collect();
    let mut state = InMemoryView::default();
    apply_items(&mut state, &[ItemCommand::Put { items }], 1);
    for (bytes, expected_count) in [(1, 1), (2_500, 3)] {
        let page = item_page(&state, &ListPosition::start_of_slot(0), 10, bytes);
        assert_eq!(page.entries.len(), expected_count);
        assert!(page.is_full);
    }
}

#[test]
fn long_histories_are_skipped_without_losing_a_user() {
    let mut events = Vec::new();
    for user in 0..5 {
        for number in 0..500 {
            let event_id = EventId::new(format!("e{number}")).unwrap();
            events.push(Event { event_id, ..event(user, 0, 0, 0, None, 1) });
        }
    }
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &[append(events)], 1);
    let view = CountingView { state, visited: AtomicUsize::new(0) };

    let page = first_user_page(&view, 5);
    assert!(!page.is_full, "the page should not be full, because the fifth user is the last");
    assert_eq!(page.entries.iter().map(|user| user.events).collect::<Vec<_>>(), [500; 5]);
    // Each event is read once to be counted, and the search for the next user reads only some of them again.
    assert!(view.visited.load(Ordering::Relaxed) < 5 * 700);
}

#[test]
fn erased_users_and_aliases_are_not_listed() {
    let mut state = InMemoryView::default();
    let events = (0..3).map(|user| event(user, 0, 0, 0, None, 1)).collect();
    apply_users(&mut state, 1, &[append(events), erase(2, 5)], 1);
    let link = MergeLink { visitor: user_id(0), account: user_id(1), merge_id: 7 };
    let profile = user_shard().user(&state, &user_id(0)).unwrap();
    let steps = [
        MergeStep::Freeze,
        MergeStep::AcceptVisitor {
            profile: profile.map(Box::new),
            enrollments: Vec::new(),
            backdates_enrollments: true,
        },
        MergeStep::Commit,
    ];
    let commands = steps.map(|step| UserCommand::Merge { link: link.clone(), step });
    apply_users(&mut state, 3, &commands, 1);

    let users = first_user_page(&state, 10).entries;
    assert_eq!(users.iter().map(|user| user.user_id.clone()).collect::<Vec<UserId>>(), [user_id(1)]);
    assert_eq!(users[0].merged, [user_id(0)]);
}

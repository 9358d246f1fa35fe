//! Tests how the states of an order line replace each other.

use crate::support::{apply_users, event, event_counts_by_item, user_id, user_shard};
use docent_shard::InMemoryView;
use docent_types::ItemId;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome::{Accepted, Duplicate, Erased, NotCollected};
use docent_types::event::{Event, EventOutcome};
use docent_types::legacy::REPLACEMENT_RULES_KEY;
use docent_types::legacy::reserved_keys::{NO_PRODUCT_ID_KEY, ORDERED_MS_KEY, REMOVED_KEY, REVISION_KEY, UNDATED_KEY};
use docent_types::order_line::UNKNOWN_PRODUCT_ID;
use docent_types::user::Consent;

fn with(mut event: Event, key: &str, value: &str) -> Event {
    event.context.insert(key.to_owned(), value.to_owned());
    event
}

fn line(item: u8, revision: &str) -> Event {
    with(event(1, 1, item, 2, Some(5.0), 100), REVISION_KEY, revision)
}

fn removal(revision: &str) -> Event {
    with(line(1, revision), REMOVED_KEY, "")
}

fn send(state: &mut InMemoryView, events: Vec<Event>) -> Vec<EventOutcome> {
    match apply_users(state, 1, &[UserCommand::ReplaceEvents { events }], 1).remove(0).outcome {
        UserOutcome::Events(outcomes) => outcomes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_last_state_wins_and_only_a_change_is_reported_to_the_caches() {
    let mut state = InMemoryView::default();
    let commands = [(1, 1), (1, 2), (2, 3)].map(|(item, import)| UserCommand::ReplaceEvents {
        events: vec![Event { import: Some(import), ..line(item, "") }],
    });
    let results = apply_users(&mut state, 1, &commands, 1);
    assert!(results[0].effects.has_only_added_events);
    assert!(results[1].effects.users_changed.is_empty());
    assert_eq!(results[2].effects.users_changed, [user_id(1)]);
    assert!(!results[2].effects.has_only_added_events);
    assert_eq!(Vec::from_iter(event_counts_by_item(&state)), [("i2".to_owned(), 1)]);
    let (events, _) = user_shard().events_after(&state, &user_id(1), None, (1, usize::MAX)).unwrap();
    assert_eq!(Vec::from_iter(events[0].imports()), [1, 3, 2]);
}

#[test]
fn an_older_revision_neither_replaces_nor_removes_nor_revives_a_line() {
    let mut state = InMemoryView::default();
    let outcomes = send(&mut state, vec![line(1, "1"), line(1, "3"), line(2, "2"), removal("2")]);
    assert_eq!(outcomes, [Accepted, Duplicate, Duplicate, Duplicate]);
    assert_eq!(send(&mut state, vec![removal("4"), removal("4")]), [Accepted, Duplicate]);
    assert_eq!(send(&mut state, vec![line(1, "3")]), [Erased]);
    assert!(event_counts_by_item(&state).is_empty());
    assert_eq!(send(&mut state, vec![line(1, "5")]), [Accepted]);
}

#[test]
fn an_erasure_covers_a_line_that_is_cancelled_later_or_has_no_time() {
    let mut state = InMemoryView::default();
    apply_users(
        &mut state,
        1,
        &[UserCommand::DeleteUser { user_id: user_id(1), erased_ms: 50, max_valid_time_ms: None }],
        1,
    );
    let lines = vec![with(line(1, ""), ORDERED_MS_KEY, "40"), with(line(1, ""), UNDATED_KEY, "1"), line(1, "")];
    assert_eq!(send(&mut state, lines), [Erased, Erased, Accepted]);
}

#[test]
fn after_an_opt_out_a_line_can_be_removed_but_not_changed() {
    let mut state = InMemoryView::default();
    send(&mut state, vec![line(1, "")]);
    let consent = Consent { collect: false, ..Consent::default() };
    apply_users(&mut state, 2, &[UserCommand::SetConsent { user_id: user_id(1), consent, changed_ms: None }], 1);
    assert_eq!(send(&mut state, vec![line(2, ""), removal(""), line(1, "")]), [NotCollected, Accepted, NotCollected]);
}

#[test]
fn only_the_gateways_rules_keep_the_item_of_a_line_and_replace_that_of_another_event() {
    let mut state = InMemoryView::default();
    let without_id = with(line(2, ""), NO_PRODUCT_ID_KEY, "1");
    let events = vec![line(1, ""), with(without_id.clone(), REPLACEMENT_RULES_KEY, ""), without_id];
    assert_eq!(send(&mut state, events), [Accepted, Duplicate, Accepted]);

    let changed = event(1, 1, 3, 2, None, 100);
    let with_rules = with(changed.clone(), REPLACEMENT_RULES_KEY, "");
    assert_eq!(send(&mut state, vec![changed, with_rules.clone(), with_rules]), [Duplicate, Accepted, Duplicate]);
    let (events, _) = user_shard().events_after(&state, &user_id(1), None, (1, usize::MAX)).unwrap();
    assert!(!events[0].context.contains_key(REPLACEMENT_RULES_KEY));
}

#[test]
fn reading_a_line_that_never_had_a_product_again_changes_nothing() {
    let mut unknown = with(with(line(1, ""), NO_PRODUCT_ID_KEY, "1"), REPLACEMENT_RULES_KEY, "");
    unknown.item_id = ItemId::new(UNKNOWN_PRODUCT_ID).unwrap();
    assert_eq!(send(&mut InMemoryView::default(), vec![unknown.clone(), unknown]), [Accepted, Duplicate]);
}

//! Tests that reading a source again brings back nothing that a person has had erased or deleted.

use crate::support::{apply_users, event, user_id};
use docent_shard::InMemoryView;
use docent_types::EventId;
use docent_types::command::{DeletionReason, EventSelector, UserCommand, UserOutcome};
use docent_types::event::EventOutcome::{Accepted, Duplicate, Erased};
use docent_types::event::{Event, EventOutcome};
use docent_types::legacy::SOURCE_APPEND_RECEIVED_MS;
use docent_types::legacy::reserved_keys::UNDATED_KEY;
use docent_types::limits::MAX_ERASED_EVENT_IDS;

fn row(id: usize, item: u8, timestamp_ms: i64) -> Event {
    Event { event_id: EventId::new(format!("row-{id}")).unwrap(), timestamp_ms, ..event(1, 1, item, 2, None, 1) }
}

fn undated_row(id: usize, item: u8, read_ms: i64) -> Event {
    Event { context: [(UNDATED_KEY.to_owned(), "1".to_owned())].into(), ..row(id, item, read_ms) }
}

fn read_source(events: Vec<Event>) -> UserCommand {
    UserCommand::Append { events, received_ms: SOURCE_APPEND_RECEIVED_MS }
}

fn delete_at_50(events: &[Event]) -> UserCommand {
    UserCommand::DeleteEvents {
        user_id: user_id(1),
        events: EventSelector::Ids(events.iter().map(|event| event.event_id.clone()).collect()),
        reason: Some(DeletionReason::Unwanted { deleted_ms: 50, should_mark_rows: true }),
    }
}

fn last_outcomes(commands: &[UserCommand]) -> Vec<EventOutcome> {
    match apply_users(&mut InMemoryView::default(), 1, commands, 1).pop().unwrap().outcome {
        UserOutcome::Events(outcomes) => outcomes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_erasure_covers_undated_rows_and_the_command_of_0_2_0_keeps_its_effect() {
    let erasure = UserCommand::DeleteUser { user_id: user_id(1), erased_ms: 50, max_valid_time_ms: None };
    let events = vec![undated_row(1, 1, 90), row(2, 1, 90)];
    assert_eq!(last_outcomes(&[erasure.clone(), read_source(events.clone())]), [Erased, Accepted]);
    assert_eq!(last_outcomes(&[erasure, UserCommand::Append { events, received_ms: 95 }]), [Accepted, Accepted]);
}

#[test]
fn a_deleted_row_returns_under_no_id_but_a_new_event_on_its_item_is_stored() {
    let stored = vec![undated_row(1, 1, 10), row(2, 2, 10), row(3, 2, 10)];
    for (event, expected) in [
        (undated_row(1, 1, 90), Erased),
        (undated_row(4, 1, 90), Erased),
        (row(4, 1, 5), Erased),
        (row(4, 2, 10), Erased),
        (row(2, 3, 10), Erased),
        (row(2, 3, 90), Accepted),
        (row(3, 2, 10), Duplicate),
        (row(4, 1, 90), Accepted),
        (row(4, 2, 11), Accepted),
        (undated_row(4, 3, 90), Accepted),
    ] {
        let commands = [read_source(stored.clone()), delete_at_50(&stored[..2]), read_source(vec![event.clone()])];
        assert_eq!(last_outcomes(&commands), [expected], "{event:?}");
    }
}

#[test]
fn deleted_rows_stay_out_when_there_are_more_of_them_than_marks() {
    let mut stored = vec![row(0, 1, 10)];
    stored.extend((1..=MAX_ERASED_EVENT_IDS).map(|id| row(id, 2, 10)));
    let reread = read_source(vec![row(0, 1, 10), row(5_000, 1, 90)]);
    assert_eq!(last_outcomes(&[read_source(stored.clone()), delete_at_50(&stored), reread]), [Erased, Accepted]);
}

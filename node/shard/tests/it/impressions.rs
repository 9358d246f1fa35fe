//! Tests that the packed impressions of a list behave like single events.

use crate::support::{Applied, apply_users, event, user_id, user_shard};
use docent_shard::InMemoryView;
use docent_shard::users::purge::read_purge_record;
use docent_types::append::AppendPolicy;
use docent_types::command::{DeletionReason, EventSelector, UserCommand, UserOutcome};
use docent_types::event::{Event, EventKind, EventOutcome, Impression};
use docent_types::event_block::EventBlock;
use docent_types::event_record::EventRecord;
use docent_types::event_source::BrowserMark;
use docent_types::user::Consent;
use docent_types::{EventId, ItemId};
use std::ops::Range;

/// Reports the items at `positions`, which are also their ids.
fn report(list: u32, positions: Range<u32>, browser: Option<BrowserMark>) -> UserCommand {
    let impressions = Vec::from_iter(positions.map(|position| Impression {
        item_id: position.to_string(),
        position,
        timestamp_ms: 5,
        browser,
        ..Impression::default()
    }));
    let list = Event {
        event_id: EventId::new(format!("!{list:016x}")).unwrap(),
        event_type: "impression".into(),
        recommendation_id: Some("list".into()),
        kind: EventKind::Impressions(impressions),
        ..event(0, 0, 0, 0, None, 5)
    };
    UserCommand::append(&[list], AppendPolicy::Keep)
}

fn apply(state: &mut InMemoryView, log_index: u64, command: UserCommand) -> Applied<UserOutcome> {
    apply_users(state, log_index, &[command], 1).remove(0)
}

/// Returns the position and the log index of each event, sorted.
fn stored(state: &InMemoryView) -> Vec<(u32, u64)> {
    let events = user_shard().user_events(state, &user_id(0)).unwrap();
    let mut pairs =
        Vec::from_iter(events.iter().map(|entry| (entry.event.position.unwrap(), entry.sequence.log_index)));
    pairs.sort_unstable();
    pairs
}

#[test]
fn a_later_report_adds_only_its_new_impressions() {
    let mut state = InMemoryView::default();
    apply(&mut state, 1, report(1, 1..3, None));
    let effects = apply(&mut state, 2, report(1, 2..4, None)).effects;
    assert!(effects.has_only_added_events);
    let block = EventBlock::decode(&effects.added_events[0].1).unwrap();
    let record = block.events().next().unwrap().unwrap();
    let mut added = Vec::new();
    let visit = |event: &EventRecord<'_>| {
        added.push((event.position, event.sequence.log_index));
        Ok(())
    };
    record.for_each_event(visit).unwrap();
    assert_eq!(added, [(Some(3), 2)]);

    assert_eq!(apply(&mut state, 3, report(1, 1..4, None)).outcome, UserOutcome::Events(vec![EventOutcome::Duplicate]));
    let overfull = apply(&mut state, 4, report(1, 4..102, None)).outcome;
    assert!(matches!(overfull, UserOutcome::Events(outcomes) if matches!(outcomes[0], EventOutcome::Rejected(_))));
    let consent = Consent { collect: false, ..Consent::default() };
    apply(&mut state, 5, UserCommand::SetConsent { user_id: user_id(0), consent, changed_ms: None });
    apply(&mut state, 6, report(1, 4..5, None));
    assert_eq!(stored(&state), [(1, 1), (2, 1), (3, 2)]);
}

#[test]
fn a_page_of_events_can_end_within_a_list() {
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &[report(1, 1..6, None), report(2, 1..6, None)], 2);
    let read = |after: Option<EventId>, count: usize| {
        user_shard().events_after(&state, &user_id(0), after.as_ref(), (count, usize::MAX)).unwrap()
    };
    for count in 1..10 {
        let (first, next) = read(None, count);
        assert_eq!(first.len(), count);
        assert_eq!([first, read(next, 10).0].concat(), read(None, 10).0);
    }
}

#[test]
fn a_deleted_impression_leaves_the_others_and_does_not_return() {
    let mut state = InMemoryView::default();
    apply(&mut state, 1, report(1, 1..3, None));
    let events = EventSelector::Item(ItemId::new("1").unwrap());
    let reason = Some(DeletionReason::Unwanted { deleted_ms: 9, should_mark_rows: true });
    let deletion = UserCommand::DeleteEvents { user_id: user_id(0), events, reason };
    assert_eq!(apply(&mut state, 2, deletion).outcome, UserOutcome::Deleted(1));
    assert_eq!(read_purge_record(&state).unwrap().needed, 0);
    apply(&mut state, 3, report(1, 1..4, None));
    assert_eq!(read_purge_record(&state).unwrap().needed, 1);
    assert_eq!(stored(&state), [(2, 1), (3, 3)]);
}

#[test]
fn the_quota_counts_each_impression_and_evicts_none_of_the_backend() {
    let mut state = InMemoryView::default();
    let mut commands = vec![report(0, 1..2, None)];
    commands.extend(
        (0..101).map(|list| report(list, 1..101, Some(BrowserMark { is_listed: true, ..BrowserMark::default() }))),
    );
    apply_users(&mut state, 1, &commands, 10);
    let events = stored(&state);
    assert_eq!((events.len(), events[0]), (8_001, (1, 1)));
}

//! The unit tests of `src/import/reconciliation.rs`.

use docent_commands::import::reconciliation::LineTracker;
use docent_ingest::orders::InferredAmounts;
use docent_proto::v1::{ConnectorLine, Event};
use docent_types::DAY_MS;
use docent_types::connector_mark::ConnectorMark;
use docent_types::legacy::reserved_keys::REVISION_KEY;
use docent_types::order::Extent;

fn track(tracker: &LineTracker, day: i64) -> ConnectorLine {
    let time_ms = day * DAY_MS;
    let context = [(REVISION_KEY.to_owned(), String::new())].into();
    let event = tracker.mark(Event { timestamp_ms: Some(time_ms), context, ..Event::default() });
    ConnectorLine { key: ConnectorMark::read(&event.context).expect("a line is marked").line_key, time_ms }
}

/// Stores a line on each of 100 days, and returns the days whose lines a reconciliation would remove.
fn deleted_days(is_returned: impl Fn(i64) -> bool) -> Vec<i64> {
    let stored: Vec<ConnectorLine> =
        (1..=100).map(|day| track(&LineTracker::new(1, Extent::Whole, InferredAmounts::default()), day)).collect();
    let tracker = LineTracker::new(1, Extent::Whole, InferredAmounts::default());
    for day in (1..=100).filter(|day| is_returned(*day)) {
        track(&tracker, day);
    }
    let deleted = tracker.finish().find_deleted(stored.clone(), 100 * DAY_MS);
    stored.iter().filter(|line| deleted.contains(&line.key)).map(|line| line.time_ms / DAY_MS).collect()
}

#[test]
fn deleted_lines_are_found_and_archived_ones_stay() {
    assert_eq!(deleted_days(|day| day != 2 && day != 100), [2, 100]);
    assert_eq!(deleted_days(|day| day > 50 && day != 70), [70]);
    assert_eq!(deleted_days(|day| day == 1 || day == 20 || (day > 50 && day != 70)), [70]);
    assert!(deleted_days(|_| false).is_empty());
}

#[test]
fn the_oldest_line_counts_as_deleted_while_it_is_too_young_to_be_archived() {
    let new_tracker = || LineTracker::new(1, Extent::Whole, InferredAmounts::default());
    let stored = [50, 98, 99].map(|day| track(&new_tracker(), day));
    let tracker = new_tracker();
    track(&tracker, 99);
    let mut returned = tracker.finish();
    returned.cover_recent_lines(100 * DAY_MS);
    assert_eq!(returned.find_deleted(stored.to_vec(), 100 * DAY_MS), [stored[1].key].into());
}

#[test]
fn a_large_removal_or_an_incomplete_read_needs_confirmation() {
    let tracker = LineTracker::new(1, Extent::Whole, InferredAmounts::default());
    for day in 1..=1_000 {
        track(&tracker, day);
    }
    let returned = tracker.finish();
    for (deleted_count, rejected_count, expected) in [(20, 0, false), (21, 0, true), (1, 1, true), (0, 1, false)] {
        assert_eq!(returned.reason_to_confirm(deleted_count, rejected_count).is_some(), expected);
    }
}

#[test]
fn a_keyed_row_is_removed_once_it_is_deleted_or_has_another_user() {
    let read = |rows: &[(&str, &str)]| {
        let tracker = LineTracker::new(1, Extent::Whole, InferredAmounts::default());
        let mut lines = Vec::new();
        for (key, user) in rows {
            let row = Event { event_id: (*key).to_owned(), user_id: (*user).to_owned(), ..Event::default() };
            lines.push(ConnectorLine {
                key: ConnectorMark::read(&tracker.mark(row).context).unwrap().line_key,
                time_ms: 0,
            });
        }
        (lines, tracker.finish())
    };
    let (stored, _) = read(&[("1", "ann"), ("2", "ann"), ("3", "ann")]);
    let (_, returned) = read(&[("1", "ann"), ("2", "bob")]);
    assert_eq!(returned.find_deleted(stored.clone(), DAY_MS), [stored[1].key, stored[2].key].into());
}

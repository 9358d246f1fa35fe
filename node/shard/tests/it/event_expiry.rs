//! Tests what an expiry finds and deletes.

use docent_placement::SlotHasher;
use docent_shard::layout::key::RecordKind;
use docent_shard::layout::record::{UserRecord, encode};
use docent_shard::users::event_expiry::{ExpiredEvents, ExpiryCursor, ExpiryScan, MAX_DELETIONS, read_expiry_progress};
use docent_shard::users::purge;
use docent_shard::{InMemoryView, Transaction, UserShard};
use docent_types::command::{EventSelector, UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::experiment::{Enrollment, ExperimentId};
use docent_types::retention::{AutomaticExpiry, EventRetention, ExpiryPass, ExpiryProgress};
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{DAY_MS, EventId, ItemId, SLOTS, SlotRange, UserId};

const ALL_SLOTS: SlotRange = SlotRange { first: 0, end: SLOTS };
const NOW_MS: i64 = 200 * DAY_MS;

fn shard() -> UserShard {
    UserShard::new(SlotHasher::new(&[1; 16]))
}

fn ann() -> UserId {
    UserId::new("ann").unwrap()
}

fn event(id: &str, event_type: &str, timestamp_ms: i64) -> Event {
    Event {
        event_id: EventId::new(id).unwrap(),
        user_id: ann(),
        item_id: ItemId::new("lamp").unwrap(),
        event_type: event_type.into(),
        value: None,
        timestamp_ms,
        session_id: None,
        recommendation_id: None,
        position: None,
        context: Default::default(),
        import: None,
        origin: Default::default(),
        kind: Default::default(),
    }
}

fn append_command(event: Event) -> UserCommand {
    UserCommand::Append { events: vec![event], received_ms: 0 }
}

fn append(tx: &mut Transaction<'_>, id: &str, event_type: &str, timestamp_ms: i64) {
    shard().apply(tx, 1, append_command(event(id, event_type, timestamp_ms))).unwrap();
}

/// Returns a new pass that keeps views for one day.
fn progress() -> ExpiryProgress {
    let retention = EventRetention { days_by_type: [("view".to_owned(), 1)].into(), default_days: None };
    let pass = ExpiryPass { retention, started_ms: NOW_MS, schema_revision: 1, purge: 0, automatic: None };
    ExpiryProgress::due(None, pass).unwrap()
}

fn automatic_progress() -> ExpiryProgress {
    let mut progress = progress();
    progress.pass.retention = EventRetention::default();
    progress.pass.automatic = AutomaticExpiry::from_schema(&Schema { has_automatic_expiry: true, ..Schema::default() });
    progress
}

fn find(tx: &Transaction<'_>, from: ExpiryCursor) -> ExpiredEvents {
    let scan = ExpiryScan {
        shard: &shard(),
        view: tx,
        pass: &progress().pass,
        is_anonymous: &|_| true,
        is_importing: false,
        max_deletions: MAX_DELETIONS,
    };
    scan.find(ALL_SLOTS, from).unwrap()
}

fn expire(events: Vec<(UserId, Vec<EventId>)>) -> UserCommand {
    UserCommand::ExpireEvents { events, progress: progress(), empty_users: Vec::new() }
}

#[test]
fn bounded_steps_delete_exactly_the_expired_events() {
    let view = InMemoryView::default();
    let mut tx = Transaction::new(&view);
    for number in 0..=MAX_DELETIONS {
        append(&mut tx, &format!("old-{number}"), "view", 5);
    }
    append(&mut tx, "recent", "view", NOW_MS - 5);
    append(&mut tx, "purchase", "purchase", 5);

    let mut outcomes = Vec::new();
    let mut cursor = Some(ExpiryCursor::at_slot(0));
    while let Some(from) = cursor {
        let found = find(&tx, from);
        cursor = found.next;
        let (outcome, effects) = shard().apply(&mut tx, 2, expire(found.events)).unwrap();
        assert_eq!(effects.users_changed, [ann()]);
        outcomes.push(outcome);
    }
    assert_eq!(outcomes, [UserOutcome::Deleted(MAX_DELETIONS as u64), UserOutcome::Deleted(1)]);
    assert_eq!(shard().user(&tx, &ann()).unwrap().unwrap().events, 2);
    assert_eq!(read_expiry_progress(&tx).unwrap(), Some(progress()));
}

#[test]
fn an_event_that_took_the_id_of_an_expired_one_stays() {
    let view = InMemoryView::default();
    let mut tx = Transaction::new(&view);
    append(&mut tx, "1", "view", 5);
    let found = find(&tx, ExpiryCursor::at_slot(0));
    let events = EventSelector::Ids(found.events[0].1.clone());
    shard().apply(&mut tx, 2, UserCommand::DeleteEvents { reason: None, user_id: ann(), events }).unwrap();
    append(&mut tx, "1", "view", NOW_MS);
    assert_eq!(shard().apply(&mut tx, 3, expire(found.events)).unwrap().0, UserOutcome::Deleted(0));
}

#[test]
fn only_a_step_that_names_events_needs_a_purge() {
    assert!(!purge::may_remove_data(&expire(Vec::new())));
    let events = vec![(ann(), vec![EventId::new("1").unwrap()])];
    assert!(purge::may_remove_data(&expire(events)));
}

#[test]
fn an_empty_user_is_removed_unless_something_has_arrived_since_the_scan() {
    let consent = Consent { train: false, ..Consent::default() };
    let arrivals = [
        (UserCommand::Digest, false),
        (append_command(event("2", "view", NOW_MS)), true),
        (UserCommand::SetConsent { user_id: ann(), consent, changed_ms: None }, true),
        (UserCommand::SetBlocks { user_id: ann(), blocks: vec![ItemId::new("lamp").unwrap()] }, true),
    ];
    for (arrival, is_kept) in arrivals {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        append(&mut tx, "1", "view", 5);
        let events = find(&tx, ExpiryCursor::at_slot(0)).events;
        shard().apply(&mut tx, 2, arrival.clone()).unwrap();
        let expiry = UserCommand::ExpireEvents { events, progress: progress(), empty_users: vec![ann()] };
        shard().apply(&mut tx, 3, expiry).unwrap();
        assert_eq!(shard().user_record(&tx, &ann()).unwrap().is_some(), is_kept, "{arrival:?}");
    }
}

/// Gives a user an old view, an old impression and `other`. Returns their events after an automatic expiry in the
/// smallest steps, or `None` if the user is gone.
fn events_after_automatic_expiry(is_anonymous: bool, other: UserCommand) -> Option<u64> {
    let view = InMemoryView::default();
    let mut tx = Transaction::new(&view);
    append(&mut tx, "1", "view", 5);
    append(&mut tx, "2", "impression", 5);
    shard().apply(&mut tx, 2, other).unwrap();

    let progress = automatic_progress();
    let mut cursor = Some(ExpiryCursor::at_slot(0));
    while let Some(from) = cursor {
        let scan = ExpiryScan {
            shard: &shard(),
            view: &tx,
            pass: &progress.pass,
            is_anonymous: &|_| is_anonymous,
            is_importing: false,
            max_deletions: 1,
        };
        let ExpiredEvents { events, empty_users, next } = scan.find(ALL_SLOTS, from).unwrap();
        cursor = next;
        let expiry = UserCommand::ExpireEvents { events, empty_users, progress: progress.clone() };
        shard().apply(&mut tx, 3, expiry).unwrap();
    }
    shard().user(&tx, &ann()).unwrap().map(|user| user.events)
}

#[test]
fn only_an_inactive_anonymous_visitor_without_orders_imports_or_experiments_expires() {
    assert_eq!(events_after_automatic_expiry(false, UserCommand::Digest), Some(1));

    let enrollment = Enrollment { experiment: ExperimentId(1), arm: 0, enrolled_ms: 5, ..Default::default() };
    let consent = Consent { train: false, ..Consent::default() };
    let cases = [
        (append_command(event("3", "view", NOW_MS - 181 * DAY_MS)), None),
        (append_command(event("3", "view", NOW_MS - 179 * DAY_MS)), Some(2)),
        (append_command(event("3", "purchase", 5)), Some(2)),
        (append_command(Event { import: Some(1), ..event("3", "impression", 5) }), Some(2)),
        (UserCommand::Enroll { user_id: ann(), enrollment }, Some(1)),
        (UserCommand::SetConsent { user_id: ann(), consent, changed_ms: None }, Some(0)),
    ];
    for (other, expected) in cases {
        assert_eq!(events_after_automatic_expiry(true, other.clone()), expected, "{other:?}");
    }
}

#[test]
fn a_visitor_who_buys_or_returns_after_the_scan_keeps_their_history() {
    for (event_type, timestamp_ms, deleted_count) in [("view", 5, 1), ("purchase", 5, 0), ("view", NOW_MS, 0)] {
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        append(&mut tx, "1", "view", 5);
        let events = find(&tx, ExpiryCursor::at_slot(0)).events;
        append(&mut tx, "2", event_type, timestamp_ms);
        let expiry = UserCommand::ExpireEvents { events, progress: automatic_progress(), empty_users: vec![ann()] };
        assert_eq!(shard().apply(&mut tx, 2, expiry).unwrap().0, UserOutcome::Deleted(deleted_count));
    }
}

#[test]
fn a_user_without_events_stays_during_an_import() {
    let view = InMemoryView::default();
    let mut tx = Transaction::new(&view);
    tx.put(shard().key(RecordKind::User, &ann()), encode(&UserRecord::default()));
    for is_importing in [false, true] {
        let scan = ExpiryScan {
            shard: &shard(),
            view: &tx,
            pass: &automatic_progress().pass,
            is_anonymous: &|_| false,
            is_importing,
            max_deletions: MAX_DELETIONS,
        };
        assert_eq!(scan.find(ALL_SLOTS, ExpiryCursor::at_slot(0)).unwrap().empty_users.is_empty(), is_importing);
    }
}

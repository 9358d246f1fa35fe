//! Tests that results are exact, however events arrive and leave.

use crate::support::{ALL_SLOTS, apply_users, event, hasher, item_id, user_id, user_shard};
use docent_feedback::activity::UserActivity;
use docent_feedback::results::{ResultCounter, ResultTable, add_stored_results};
use docent_placement::OriginTag;
use docent_shard::InMemoryView;
use docent_shard::lifecycle::restore::read_backup_page;
use docent_types::command::{RestoreChunk, UserCommand};
use docent_types::event::Event;
use docent_types::event_source::BrowserMark;
use docent_types::legacy::mixed_results::mix_kept_results;
use docent_types::results::{
    ListOrigin, OriginId, ResultCounts, ResultKey, ResultsQuery, ServedListBatch, ServedListCount, ShardResults,
};
use docent_types::retention::{EventRetention, ExpiryPass, ExpiryProgress};
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{DAY_MS, ItemId, codec};

fn origin(scenario: &str) -> ListOrigin {
    ListOrigin { scenario: Some(scenario.to_owned()), list: "similar".to_owned() }
}

/// Runs `work` with a counter for which item 7 is a variant of item 1.
fn with_counter<T>(work: impl FnOnce(ResultCounter<'_>) -> T) -> T {
    let product_id = |item: ItemId| if item == item_id(7) { item_id(1) } else { item };
    work(ResultCounter { shard: &user_shard(), schema: &Schema::default(), product_id: &product_id })
}

fn count_all(state: &InMemoryView) -> ResultTable {
    with_counter(|counter| counter.count_slots(state, ALL_SLOTS).unwrap())
}

fn read(state: &InMemoryView) -> ShardResults {
    let query = ResultsQuery {
        first_day: 0,
        last_day: 0,
        by_day: true,
        by_origin: true,
        by_item: true,
        origins: None,
        item_id: None,
    };
    add_stored_results(state, ALL_SLOTS, &query, count_all(state).read(&query)).unwrap()
}

fn total(state: &InMemoryView, origin: OriginId) -> [i64; 6] {
    let ResultCounts { lists, impressions, clicks, orders, purchases, revenue, .. } =
        read(state).totals[&ResultKey::total(0, origin)];
    [lists, impressions, clicks, orders, purchases, revenue]
}

/// Returns clicks in two rows, and one order of both products and a third one, of which a part is refunded.
fn history() -> Vec<Event> {
    let rows = [
        ("impression", 1, Some("home"), None),
        ("click", 1, Some("home"), None),
        ("click", 1, Some("home"), None),
        ("click", 2, Some("cart"), None),
        ("purchase", 7, None, Some(19.99)),
        ("purchase", 2, None, Some(10.0)),
        ("purchase", 3, None, Some(100.0)),
        ("refund", 2, None, Some(4.0)),
    ];
    let mut events = Vec::new();
    for (number, (event_type, item, scenario, value)) in (0u8..).zip(rows) {
        let list_id = scenario.map(|name| OriginTag::append(&hasher(), &"0".repeat(36), origin(name).id()));
        events.push(Event {
            event_type: event_type.into(),
            recommendation_id: list_id.map(Into::into),
            session_id: Some("order".into()),
            ..event(0, number, item, 0, value, i64::from(number))
        });
    }
    events
}

fn state_with(events: Vec<Event>) -> InMemoryView {
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &[UserCommand::Append { events, received_ms: 0 }], 1);
    state
}

#[test]
fn an_order_counts_once_for_each_row_and_once_in_total_net_of_refunds() {
    let state = state_with(history());
    assert_eq!(total(&state, origin("home").id()), [0, 1, 1, 1, 1, 19_990]);
    assert_eq!(total(&state, origin("cart").id()), [0, 0, 1, 1, 1, 6_000]);
    assert_eq!(total(&state, OriginId::ALL_LISTS), [0, 1, 2, 1, 2, 25_990]);
    assert_eq!(total(&state, OriginId::SHOP), [0, 0, 0, 1, 3, 125_990]);
    let clicked_variant = ResultKey { item_id: Some(item_id(1)), ..ResultKey::total(0, origin("home").id()) };
    assert_eq!(read(&state).items[&clicked_variant].revenue, 19_990);
}

#[test]
fn the_unproven_claims_of_a_page_are_reported_and_not_counted() {
    let mut events = history();
    for event in &mut events {
        event.set_browser_mark(BrowserMark { is_dislike: false, is_listed: false, arrival_ms: None });
    }
    let state = state_with(events);
    assert_eq!(total(&state, OriginId::UNCOUNTED), [0, 1, 3, 0, 4, 0]);
    assert_eq!(read(&state).totals.len(), 1);
}

#[test]
fn counting_only_new_events_equals_a_recount_in_either_order() {
    for events in [history(), history().into_iter().rev().collect()] {
        let mut state = InMemoryView::default();
        let mut table = ResultTable::default();
        for (log_index, event) in (1..).zip(events) {
            apply_users(&mut state, log_index, &[UserCommand::Append { events: vec![event], received_ms: 0 }], 1);
            let activity = UserActivity::read_all(&user_shard(), &state, &user_id(0), &Schema::default()).unwrap();
            with_counter(|counter| counter.count_added(&activity, log_index..=log_index, &mut table).unwrap());
            assert_eq!(table, count_all(&state));
        }
    }
}

/// Returns a backend's impression of item 1 in the list with this number.
fn impression(event_number: u32, list_number: u32, timestamp_ms: i64) -> Event {
    let list_id = OriginTag::append(&hasher(), &format!("{list_number:036}"), origin("home").id());
    Event {
        event_id: docent_types::EventId::new(format!("seen-{event_number}")).unwrap(),
        recommendation_id: Some(list_id.into()),
        timestamp_ms,
        ..history().remove(0)
    }
}

#[test]
fn an_impression_counts_once_on_the_day_of_its_earliest_report_also_for_a_user_with_a_trimmed_activity() {
    const LIST_COUNT: u32 = 3_000;
    let mut state = state_with((0..LIST_COUNT).map(|list| impression(list, list, DAY_MS + i64::from(list))).collect());
    let mut table = count_all(&state);
    // The newest arrivals are never trimmed.
    let unlisted = (0..1_000).map(|number| Event { recommendation_id: None, ..impression(10_000 + number, 0, 0) });
    apply_users(&mut state, 2, &[UserCommand::Append { events: unlisted.collect(), received_ms: 0 }], 1);

    let last = LIST_COUNT - 1;
    for (log_index, (list, timestamp_ms)) in (3..).zip([(0, 2 * DAY_MS), (last, 2 * DAY_MS), (1, 5), (last, 5)]) {
        let events = vec![impression(20_000 + log_index, list, timestamp_ms)];
        let log_index = u64::from(log_index);
        apply_users(&mut state, log_index, &[UserCommand::Append { events, received_ms: 0 }], 1);
        let mut activity = UserActivity::read_all(&user_shard(), &state, &user_id(0), &Schema::default()).unwrap();
        activity.trim();
        assert!(activity.event_count() < LIST_COUNT as usize);
        with_counter(|counter| counter.count_added(&activity, log_index..=log_index, &mut table).unwrap());
        assert_eq!(table, count_all(&state));
    }
    assert_eq!(total(&state, OriginId::ALL_LISTS), [0, 2, 0, 0, 0, 0]);
}

#[test]
fn neither_expiry_nor_erasure_changes_the_results_even_if_it_is_repeated() {
    let mut state = state_with(history());
    let expected = read(&state);
    let retention = EventRetention::from_schema(&Schema { default_keep_days: Some(1), ..Schema::default() });
    let pass = ExpiryPass { retention, started_ms: 1_000_000_000, schema_revision: 1, purge: 0, automatic: None };
    let progress = ExpiryProgress::due(None, pass).unwrap();
    let expiries = history().into_iter().take(5).map(|event| UserCommand::ExpireEvents {
        events: vec![(event.user_id, vec![event.event_id])],
        progress: progress.clone(),
        empty_users: Vec::new(),
    });
    let erasure = UserCommand::DeleteUser { user_id: user_id(0), erased_ms: 100, max_valid_time_ms: None };
    for (step, deletion) in (1u64..).zip(expiries.chain([erasure])) {
        let command = with_counter(|counter| counter.keep_results(&state, ALL_SLOTS, deletion).unwrap());
        apply_users(&mut state, 2 * step, &[command.clone(), command], 1);
        assert_eq!(read(&state), expected, "step {step}");
    }
    assert_eq!(count_all(&state), ResultTable::default());
}

#[test]
fn currencies_stay_apart_in_live_and_in_kept_counts() {
    let mut events = history();
    for (index, currency) in [(4, "EUR"), (5, "JPY"), (6, "¥")] {
        events[index].context.insert("currency".into(), currency.into());
    }
    let mut state = state_with(events);
    let expected = read(&state);
    let shop = expected.totals.iter().filter(|(key, _)| key.origin == OriginId::SHOP);
    let revenue = Vec::from_iter(shop.map(|(key, counts)| (key.currency.unwrap().to_string(), counts.revenue)));
    assert_eq!(revenue, [("EUR".into(), 19_990), ("JPY".into(), 6_000), ("¥".into(), 100_000)]);

    let erasure = UserCommand::DeleteUser { user_id: user_id(0), erased_ms: 100, max_valid_time_ms: None };
    let command = with_counter(|counter| counter.keep_results(&state, ALL_SLOTS, erasure).unwrap());
    let mut before_finalization = command.clone();
    mix_kept_results(&mut before_finalization);
    assert!(codec::format_of(&codec::encode(&before_finalization)) <= codec::MIN_PEER_FORMAT);
    apply_users(&mut state, 2, &[command], 1);
    assert_eq!(read(&state), expected);
}

#[test]
fn a_repeated_or_delayed_batch_of_served_lists_counts_once() {
    let commands = [(7, 1), (7, 1), (7, 2), (8, 1), (7, 1)].map(|(writer, number)| {
        let counts = vec![ServedListCount { day: 0, origin: origin("home"), lists: 10 }];
        UserCommand::CountServedLists(ServedListBatch { writer, number, counts })
    });
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &commands, 2);
    assert_eq!(total(&state, origin("home").id()), [30, 0, 0, 0, 0, 0]);
    assert_eq!(read(&state).origins, [origin("home")]);
}

#[test]
fn lists_that_were_served_before_a_restore_neither_prevent_nor_distort_it() {
    let [source, mut target] = ["home", "cart"].map(|scenario| {
        let counts = vec![ServedListCount { day: 0, origin: origin(scenario), lists: 10 }];
        let command = UserCommand::CountServedLists(ServedListBatch { writer: 7, number: 1, counts });
        let mut state = InMemoryView::default();
        apply_users(&mut state, 1, &[command], 1);
        state
    });
    let records = read_backup_page(&source, None, 1 << 20, &mut |_, _| Ok(())).unwrap().records;
    let chunks = [(0, Vec::new()), (1, records), (2, Vec::new())].map(|(chunk_number, records)| {
        UserCommand::Restore(RestoreChunk { backup: [1; 16], chunk_number, records, unfiltered: None })
    });
    apply_users(&mut target, 2, &chunks, 1);
    assert_eq!(read(&target), read(&source));
}

#[test]
fn withdrawing_consent_leaves_past_results_unchanged() {
    let mut state = state_with(history());
    let expected = read(&state);
    let consent = Consent { collect: false, recommend: false, train: false };
    apply_users(&mut state, 2, &[UserCommand::SetConsent { user_id: user_id(0), consent, changed_ms: None }], 1);
    assert_eq!(read(&state), expected);
}

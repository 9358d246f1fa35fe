//! Tests the warnings about a sample of the data.

use docent_handlers::quality::{DAY_MS, DataSample};
use docent_types::ItemId;
use docent_types::item::Item;
use docent_types::listing::{SampledEvent, UserEventSample};
use docent_types::schema::Schema;

const NOW_MS: i64 = 1_800_000_000_000;

/// Returns the kinds of the warnings about 40 users with 5 purchases each and 10 items, after `spoil` changed them.
fn warning_kinds(spoil: impl FnOnce(&mut Vec<UserEventSample>, &mut Vec<Item>)) -> Vec<String> {
    let mut users = Vec::new();
    for user in 0..40 {
        let events = (user..user + 5).map(|number| SampledEvent {
            item_id: number.to_string(),
            event_type: "purchase".to_owned(),
            value: None,
            timestamp_ms: NOW_MS - number,
        });
        users.push(UserEventSample { event_count: 5, events: events.collect() });
    }
    let mut items = vec![Item { title: Some("Lamp".to_owned()), ..Item::stub(ItemId::new("i").unwrap()) }; 10];
    spoil(&mut users, &mut items);
    let events = users.iter().flat_map(|user| &user.events).collect();
    let schema = &Schema::default();
    let sample = DataSample { users: &users, events, items: items.iter().collect(), schema, now_ms: NOW_MS };
    sample.warnings().into_iter().map(|warning| warning.kind).collect()
}

fn kinds_after_changing_events(change: impl Fn(&mut SampledEvent)) -> Vec<String> {
    warning_kinds(|users, _| users.iter_mut().flat_map(|user| &mut user.events).for_each(change))
}

#[test]
fn sound_data_has_no_warning_and_each_defect_has_its_own() {
    assert_eq!(warning_kinds(|_, _| {}), [""; 0]);
    assert_eq!(warning_kinds(|users, _| users.clear()), ["no_events"]);
    assert_eq!(warning_kinds(|users, _| users[0].event_count = 100), ["dominant_user"]);
    assert_eq!(warning_kinds(|users, _| users[0].events[0].event_type = "rating".into()), ["missing_value"]);
    assert_eq!(warning_kinds(|users, _| users[0].events[0].value = Some(-4.5)), ["negative_values"]);
    assert_eq!(warning_kinds(|users, _| users[0].events[0].timestamp_ms /= 1_000), ["timestamp_in_seconds"]);
    assert_eq!(warning_kinds(|users, _| users[0].events[0].timestamp_ms += DAY_MS), ["future_timestamps"]);
    let kinds = warning_kinds(|users, _| users.iter_mut().for_each(|user| user.event_count = 1));
    assert_eq!(kinds, ["single_event_users"]);
    let kinds = warning_kinds(|users, _| users.iter_mut().for_each(|user| user.events[0].item_id = "fee".into()));
    assert_eq!(kinds, ["dominant_item"]);

    let kinds = kinds_after_changing_events(|event| event.event_type = "wish".into());
    assert_eq!(kinds, ["undeclared_type", "few_likes"]);
    assert_eq!(kinds_after_changing_events(|event| event.timestamp_ms = NOW_MS), ["same_timestamp"]);
    assert_eq!(kinds_after_changing_events(|event| event.timestamp_ms -= 31 * DAY_MS), ["no_recent_events"]);

    let kinds = warning_kinds(|_, items| {
        items[..4].iter_mut().for_each(|item| item.title = None);
        items[..2].iter_mut().for_each(|item| item.categories.push("light".to_owned()));
    });
    assert_eq!(kinds, ["items_without_metadata", "items_without_title"]);
}
